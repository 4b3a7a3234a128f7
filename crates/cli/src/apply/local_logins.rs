//! Explains a provider whose command exists only on the machine that exported it.
//!
//! `--from-existing` and `--from-command` save a command beside the personal replica. An export
//! contains only its name, because a file must not be able to make a replica run a program.

use evermint_core::suggest;
use evermint_core::suggestion::Target;
use evermint_proto::v1;

use crate::provider::saved_command::{KEY_PREFIX, prefix_of};

/// The field of a refresh that names its command.
const COMMAND_FIELD: &str = r#"material["command"]"#;

/// Replaces the cluster's problem with `field`, if it is about such a command.
pub(super) fn explain(resource: &v1::Resource, field: &str, target: &Target) -> Option<String> {
    let provider = resource.provider.as_ref()?;
    if !field.ends_with(COMMAND_FIELD) {
        return None;
    }

    let mut names = provider
        .refreshes
        .iter()
        .filter_map(|refresh| refresh.material.get("command"));
    let (name, kind) = (&provider.name, &provider.r#type);
    let (source, mut command) = match prefix_of(names.next()?)? {
        tool @ ("gcloud" | "az" | "aws") => (
            format!("a login of {tool}"),
            suggest!("provider create {} --type {} --from-existing", name, kind),
        ),
        prefix if prefix.starts_with(KEY_PREFIX) => (
            "a command that prints its key".to_owned(),
            suggest!(
                "provider create {} --type {} --from-command COMMAND",
                name,
                kind
            ),
        ),
        _ => return None,
    };
    for (setting, value) in &provider.config {
        command = command.with("--config", format_args!("{setting}={value}"));
    }
    for (label, value) in &provider.labels {
        command = command.with("--label", format_args!("{label}={value}"));
    }

    Some(format!(
        "uses {source} on the machine where it was created, which an export does not contain; \
         create the provider with {}, and remove it from this file",
        target.aim(command)
    ))
}
