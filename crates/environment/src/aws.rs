//! The user's profile of AWS: a program gets its region and its server, but not its credentials.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::files::{FileError, PublicFiles};
use crate::variables::Variables;

/// The setting with a provider's region, and the variable from which most SDKs take it.
pub const REGION: &str = "AWS_REGION";
/// The variable that botocore reads instead.
const DEFAULT_REGION: &str = "AWS_DEFAULT_REGION";

/// The most bytes of a configuration that are read.
const CONFIG_MAX: usize = 1 << 20;

/// Adds the region and the server of the chosen profile, unless a variable has them.
pub(crate) fn add_profile_settings(variables: &mut BTreeMap<String, String>) {
    let in_home = || Some(Path::new(variables.get("HOME")?).join(".aws/config"));
    let file = variables.get("AWS_CONFIG_FILE").map(PathBuf::from);
    let text = file
        .or_else(in_home)
        .and_then(|file| evermint_files::read_text(&file, CONFIG_MAX).ok());
    let text = text.as_ref().map_or("", |text| text.as_str());

    let profile = variables
        .get("AWS_PROFILE")
        .or(variables.get("AWS_DEFAULT_PROFILE"));
    let profile = profile.map_or("default", String::as_str);
    let mut settings = ini_section(text, profile);
    settings.extend(ini_section(text, &format!("profile {profile}")));

    let region = variables.get(REGION).or(variables.get(DEFAULT_REGION));
    let region = region.or(settings.get("region")).cloned();
    for (name, value) in [
        (REGION, region.clone()),
        (DEFAULT_REGION, region),
        ("AWS_ENDPOINT_URL", settings.remove("endpoint_url")),
    ] {
        if let Some(value) = value {
            variables.entry(name.to_owned()).or_insert(value);
        }
    }
}

/// Selects a profile without credentials. SDKs ask the agent's endpoint only if theirs has none.
pub(crate) fn use_empty_profile(
    variables: &mut Variables,
    files: &PublicFiles,
) -> Result<(), FileError> {
    let file = files.write("aws-credentials", b"[evermint-agent]\n")?;
    variables.set("AWS_SHARED_CREDENTIALS_FILE", file);
    variables.set("AWS_PROFILE", "evermint-agent");
    Ok(())
}

/// The settings in one section of a file in `~/.aws`, without those that are nested in another.
pub fn ini_section(text: &str, section: &str) -> BTreeMap<String, String> {
    let (mut is_inside, mut is_nested) = (false, false);
    let mut settings = BTreeMap::new();
    for line in text.lines() {
        is_nested &= line.starts_with([' ', '\t']);
        let line = line.trim();
        if let Some((name, _)) = line.strip_prefix('[').and_then(|l| l.split_once(']')) {
            is_inside = name.trim() == section;
        } else if let Some((name, value)) = line.split_once('=')
            && is_inside
            && !is_nested
            && !line.starts_with(['#', ';'])
        {
            is_nested = value.is_empty();
            if !is_nested {
                settings.insert(name.trim().to_owned(), value.trim().to_owned());
            }
        }
    }
    settings
}
