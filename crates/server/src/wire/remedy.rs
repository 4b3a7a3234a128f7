//! Turns the errors that keep a replica from running into messages that tell the operator what to
//! do, with the names of flags and settings.

use std::path::Path;

use evermint_core::suggest;
use evermint_process::exit::{advised, usage};

use crate::settings::Settings;

/// Adds a remedy with the names of settings to an error of the start.
pub(crate) fn explain(error: evermint_replica::Error, settings: &Settings) -> anyhow::Error {
    use evermint_replica::Error;
    let dir = settings.data_dir.display();
    let advice = match &error {
        Error::InUse(_) => {
            format!("stop the replica that uses {dir}, or give this one a --data-dir of its own")
        }
        Error::Removed => return removed(&settings.data_dir),
        Error::WrongKek { lacking, .. } => format!(
            "give this replica KEK {}: copy the key of another replica, or while it is being replaced give that one as --kek-former-file, --kek-former-command or EVERMINT_KEK_FORMER",
            lacking.join(" and ")
        ),
        Error::NeedsMigration(old) => {
            let old = old.components().as_path().display();
            format!(
                "stop all replicas, run {} with the --config or --kek-file of this one, and serve \
                 the new directory; name the directories of the other replicas after {old} \
                 (docs/guides/migration.md)",
                suggest!("cluster recover {} --data-dir {}-new", old, old)
            )
        }
        Error::Config(_) => return usage(error.to_string()),
        _ => {
            return anyhow::Error::new(error)
                .context(format!("the replica in {dir} does not start"));
        }
    };
    advised(error.to_string(), advice)
}

/// The error of a replica that is no longer a member. Its data must not be deleted, because the
/// journal may hold the only copy of a refresh token.
pub(super) fn removed(data_dir: &Path) -> anyhow::Error {
    advised(
        evermint_replica::Error::Removed.to_string(),
        format!(
            "to add this machine again, move {} away, and start the replica with an empty data \
             directory; it then joins as a new replica",
            data_dir.display()
        ),
    )
}

/// The error for an empty data directory and no peers. The usual cause is a start from another
/// working directory.
pub(super) fn no_cluster(settings: &Settings) -> anyhow::Error {
    let dir = std::path::absolute(&settings.data_dir).unwrap_or_else(|_| settings.data_dir.clone());
    usage(format!(
        "this replica is in no cluster, because {} holds no data: name its existing directory with --data-dir, \
         or use `evermint up` for the personal replica in ~/.evermint. \
         To create a new, empty cluster, run `evermint cluster init`; to join one, use --peers",
        dir.display()
    ))
}
