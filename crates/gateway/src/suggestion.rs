//! Arguments for the commands that errors and remedies suggest.

use evermint_core::provider::Provider;

/// The arguments that select a provider or connector in a command, such as `github --workspace sales`.
///
/// Statuses of several workspaces appear side by side. Without the option, a pasted command would act on a provider of
/// the same name in the reader's own workspace.
pub(crate) fn provider_arguments(provider: &Provider) -> String {
    match provider.workspace.as_str() {
        "default" => provider.name.to_string(),
        workspace => format!("{} --workspace {workspace}", provider.name),
    }
}
