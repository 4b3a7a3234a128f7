//! Completes the commands in a *remedy*, the hint for the operator that is stored with a failed
//! mint.
//!
//! The minter does not know a provider's name, which can also change after a remedy was stored. A
//! stored remedy therefore has a short form, such as `evermint provider login`, and the provider
//! and its workspace are added when the remedy is shown. Every release has to recognize these short
//! forms.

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
        // Matching the closing backtick too leaves a command alone that already has arguments.
        let command = command.in_workspace(workspace).line() + "`";
        remedy = remedy.replace(&format!("evermint {stored}`"), &command);
    }
    remedy
}
