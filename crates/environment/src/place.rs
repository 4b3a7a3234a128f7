//! Keeps the project, the region and the server that the user has chosen in variables.
//!
//! A value that was given for a provider takes precedence over them, and a default does not. The
//! profiles name the variables of each setting.

use std::collections::BTreeMap;

use evermint_client::Snapshot;

use crate::aws;
use crate::env_file::EnvFile;
use crate::rivals::rival_switches;
use crate::variables::Variables;

/// Is followed by a model in the variables with which Claude Code chooses a region per model.
pub const CLAUDE_REGIONS: &str = "VERTEX_REGION_CLAUDE_";

/// For the types with a setting, the beginnings of further variables that choose where calls go.
/// They are no names of a setting, so no profile has them.
const FURTHER: [(&str, &[&str]); 2] = [
    (
        "VERTEX_AI_REGION",
        &[
            CLAUDE_REGIONS,
            "CLAUDE_CODE_USE_VERTEX",
            "GOOGLE_GENAI_USE_VERTEXAI",
            "ANTHROPIC_VERTEX_BASE_URL",
            "GOOGLE_VERTEX_BASE_URL",
        ],
    ),
    (
        aws::REGION,
        &[
            "AWS_ENDPOINT_URL",
            "CLAUDE_CODE_USE_BEDROCK",
            "ANTHROPIC_BEDROCK_BASE_URL",
            "ANTHROPIC_SMALL_FAST_MODEL_AWS_REGION",
        ],
    ),
];

/// The user's settings for the services of the attached providers, by variable.
#[derive(Debug, Default)]
pub struct Choices(BTreeMap<String, String>);

impl Choices {
    /// Takes them from `inherited`, and from the file that the program may load by itself.
    pub(crate) fn new(
        snapshot: &Snapshot,
        inherited: &BTreeMap<String, String>,
        env_file: &EnvFile,
    ) -> Self {
        // A value in the file may need a shell's expansion, or end with a comment.
        let in_file = env_file.variables().filter_map(|(name, value)| {
            let value = value.split(" #").next()?.trim().trim_matches(['"', '\'']);
            (!value.contains('$')).then(|| (name.to_owned(), value.to_owned()))
        });
        let mut all = BTreeMap::from_iter(in_file);
        all.extend(inherited.clone());
        all.retain(|name, value| !value.is_empty() && is_setting(snapshot, name));
        Self(all)
    }

    /// The variable and the value with which the user has chosen a provider's setting. `preferred` is
    /// the variable that the calling SDK reads.
    pub fn get(
        &self,
        snapshot: &Snapshot,
        provider: &str,
        preferred: &str,
    ) -> Option<(&str, &str)> {
        let mut settings = snapshot.settings().iter();
        let setting =
            settings.find(|s| s.provider == provider && s.variables.iter().any(|v| v == preferred));
        let others = setting.iter().flat_map(|setting| &setting.variables);

        let mut names = std::iter::once(preferred).chain(others.map(String::as_str));
        let (name, value) = names.find_map(|name| self.0.get_key_value(name))?;
        Some((name, value))
    }

    /// All variables and their values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }
}

/// Those of the user's variables that are settings for an attached provider's service, with those of
/// the user's AWS profile. An isolated program inherits them, because its calls would otherwise go
/// elsewhere without notice.
pub fn users_settings(
    snapshot: &Snapshot,
    mut variables: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let switches = rival_switches(snapshot);
    variables.retain(|name, value| !value.is_empty() && !switches.contains(name));
    if is_setting(snapshot, aws::REGION) {
        aws::add_profile_settings(&mut variables);
    }

    // A URL with a password stays outside.
    let has_login = |value: &str| value.contains("://") && value.contains('@');
    variables.retain(|name, value| is_setting(snapshot, name) && !has_login(value));
    variables
}

fn is_setting(snapshot: &Snapshot, name: &str) -> bool {
    let has_further = |setting: &str| {
        let further = FURTHER.iter().filter(|(of, _)| *of == setting);
        further
            .flat_map(|(_, starts)| *starts)
            .any(|start| name.starts_with(start))
    };
    let mut settings = snapshot.settings().iter();
    settings.any(|s| s.variables.iter().any(|v| v == name) || has_further(&s.name))
        || snapshot.plain().iter().any(|plain| plain.key == name)
}

/// Puts the user's choices in the place of the providers' defaults.
pub(crate) fn configure(variables: &mut Variables, snapshot: &Snapshot, choices: &Choices) {
    for plain in snapshot.plain() {
        let (name, provider, value) = (&plain.key, &plain.provider, &plain.value);
        if snapshot.is_default_variable(name) {
            if let Some((_, chosen)) = choices.get(snapshot, provider, name) {
                variables.set(name, chosen);
            }
        } else if name.ends_with("_REGION")
            && let Some(users) = variables.inherited(name).filter(|users| users != value)
        {
            tracing::warn!(
                "{name} is {users}, but provider {provider} has the region {value}, so the program \
                 gets {name}={value}"
            );
        }
    }
}

/// The value that was given for a provider's setting, such as a region. `None` for a default.
pub fn given_setting<'a>(snapshot: &'a Snapshot, provider: &str, name: &str) -> Option<&'a str> {
    let mut settings = snapshot.settings().iter();
    if let Some(setting) = settings.find(|s| s.provider == provider && s.name == name) {
        return (!setting.is_default).then_some(&setting.value);
    }

    // A replica of the previous release sends only the variables.
    let mut variables = snapshot.plain().iter();
    let variable = variables.find(|plain| plain.provider == provider && plain.key == name)?;
    (!snapshot.is_default_variable(name)).then_some(&variable.value)
}
