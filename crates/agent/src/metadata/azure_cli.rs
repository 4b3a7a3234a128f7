//! A stand-in for `az`, which gives placeholders to `AzureCliCredential` in an isolated program.
//!
//! That class only runs `az account get-access-token`, and an isolated program has no login for it.
//! The stand-in is a shell script with the placeholders in it, so it needs no HTTP client.

use std::collections::BTreeMap;

use evermint_client::Snapshot;
use evermint_environment::azure::has_default_credentials;
use evermint_environment::files::{FileError, PublicFiles};

use crate::metadata::audience::{choose_azure, known_azure_resources};
use crate::metadata::placeholders::placeholder;

const SCRIPT: &str = include_str!("az.sh");
/// The line of the script that the resources replace.
const RESOURCES: &str = "    # RESOURCES\n";

/// Writes the stand-in if the sandbox has a token for it, and puts it first on the `PATH` in
/// `variables`. `path` is the inherited one.
pub(crate) fn install(
    snapshot: &Snapshot,
    files: &PublicFiles,
    path: &str,
    variables: &mut BTreeMap<String, String>,
) -> Result<(), FileError> {
    if !has_default_credentials(snapshot) {
        return Ok(());
    }

    // A resource is a user's text, and becomes a pattern of the shell.
    let is_plain = |text: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-:/".contains(&byte);
        !text.is_empty() && text.bytes().all(is_allowed)
    };
    let cases = known_azure_resources(snapshot)
        .into_iter()
        .filter_map(|resource| {
            let placeholder = placeholder(snapshot, choose_azure(snapshot, &resource).ok()?)?;
            (is_plain(&resource) && is_plain(&placeholder))
                .then(|| format!("    '{resource}') placeholder='{placeholder}' ;;\n"))
        });
    let script = SCRIPT.replace(RESOURCES, &String::from_iter(cases));

    let stand_ins = PublicFiles::create(&files.dir.join("stand-ins"))?;
    stand_ins.write_with_mode("az", script.as_bytes(), 0o755)?;
    let path = format!("{}:{path}", stand_ins.dir.display());
    variables.insert("PATH".to_owned(), path);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_query_for_the_token_is_printed_as_az_does() {
        let script = SCRIPT.replace(RESOURCES, "management.azure.com) placeholder=P ;;\n");
        for (options, expected) in [
            ("--query accessToken -o tsv", "P\n"),
            ("--output=tsv --query=accessToken", "P\n"),
            ("--query accessToken -otsv", "P\n"),
            ("--query accessToken", "\"P\"\n"),
            ("--query tenant -o tsv", ""),
            (
                "--query accessToken -o tsv --resource https://other.example",
                "",
            ),
        ] {
            let ran = Command::new("/bin/sh")
                .args(["-c", &script, "az", "account", "get-access-token"])
                .args(options.split(' '))
                .env_clear()
                .env("PATH", "/nonexistent")
                .output()
                .unwrap();
            assert_eq!(String::from_utf8_lossy(&ran.stdout), expected, "{options}");
            assert_eq!(ran.status.success(), !expected.is_empty(), "{options}");
        }
    }
}
