//! Arguments for the commands that errors and remedies suggest.

use evermint_core::provider::Provider;

/// The arguments that select a provider or connector in a command, such as
/// `github --workspace sales`.
///
/// Statuses of several workspaces appear side by side. Without the option, a pasted command would
/// act on a provider of the same name in the reader's own workspace, which need not be `default`.
pub(crate) fn provider_arguments(provider: &Provider) -> String {
    format!("{} --workspace {}", provider.name, provider.workspace)
}
