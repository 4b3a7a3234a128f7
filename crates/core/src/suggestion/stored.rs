//! Fills in the commands of stored remedies.
//!
//! The minter does not know a provider's name, which can also change after a remedy was stored.
//! Stored remedies therefore have short forms, which every release has to recognize.

use crate::suggest;

/// Replaces the short forms in `remedy` with the commands for one credential.
pub fn name_credential(remedy: &str, workspace: &str, provider: &str, key: &str) -> String {
    let mut remedy = remedy.to_owned();
    if !remedy.contains('`') {
        return remedy;
    }

    for (stored, command) in [
        ("provider login", suggest!("provider login {}", provider)),
        (
            "provider refresh status",
            suggest!("provider refresh status {}", provider),
        ),
        (
            "provider refresh rotate",
            suggest!("provider rotate {} --credential-key {}", provider, key),
        ),
        (
            "provider refresh response",
            suggest!(
                "provider refresh response {} --credential-key {}",
                provider,
                key
            ),
        ),
        (
            "provider update NAME --from-existing",
            suggest!("provider update {} --from-existing", provider),
        ),
        (
            "integrate trust --provider NAME",
            suggest!("integrate trust --provider {}", provider),
        ),
    ] {
        let command = command.in_workspace(workspace).line() + "`";
        remedy = remedy.replace(&format!("evermint {stored}`"), &command);
    }
    remedy
}
