//! The part of `evermint doctor` that checks whether a replica would start: its store opens, and it
//! has the right key.
//!
//! Secrets in the store are encrypted with *data keys*, and those with the KEK, which the replica's
//! settings supply.

use anyhow::{Context as _, Result};
use evermint_cli::common::context::ClientContext;
use evermint_cli::doctor::view::CheckResults;
use evermint_cli::keys;
use evermint_replica::Inspection;
use evermint_seal::Keyring;
use evermint_server::settings::Settings;
use evermint_server::wire;

/// The remedy for a key that does not decrypt the data keys.
const WRONG_KEY: &str = "give this replica the key of the cluster: copy it from another replica or from your backup; \
                         while it is being replaced, give the old one as --kek-former-file";

/// The remedy for settings that name no key.
const NO_KEY: &str = "give doctor the same key and data directory as the replica; if its service \
                      passes --kek-file and --data-dir, add both to the settings file";

/// Checks the store, and tries the key on its data keys. If they cannot be read, as while the
/// replica runs, it asks the cluster which key it uses.
pub(super) async fn check(
    settings: &Settings,
    client: &ClientContext,
    findings: &mut CheckResults,
) {
    let dir = settings.data_dir.display();
    let inspection = inspect(settings).await;
    match &inspection {
        Ok(Inspection::Unused) => findings.ok("store", format!("no replica has used {dir}")),
        Ok(Inspection::Running) => findings.ok("store", format!("a replica is running on {dir}")),
        Ok(Inspection::Intact(_)) => findings.ok("store", format!("the store in {dir} opens")),
        Err(error) => findings.error("store", error, &remedy(error, settings)),
    }
    let keyring = match wire::keyring(settings).await {
        Ok(keyring) => keyring,
        Err(error) if settings.kek_file.is_none() && settings.kek_command.is_empty() => {
            return findings.error("key", &error, NO_KEY);
        }
        Err(error) => return findings.error("key", &error, "restore the key from your backup"),
    };
    match inspection {
        Ok(Inspection::Intact(state)) if !state.data_keys.is_empty() => {
            let name = keyring.kek_name();
            match keyring.follow(&state) {
                Ok(()) => findings.ok("key", format!("the key {name} opens the data in {dir}")),
                Err(error) => {
                    let told = format!("the key {name} does not open the data in {dir}: {error}");
                    findings.problem("key", told, WRONG_KEY);
                }
            }
        }
        Ok(_) | Err(_) => compare_with_cluster(&keyring, client, findings).await,
    }
}

/// Opens a temporary copy of the store, so that the check does not change it.
async fn inspect(settings: &Settings) -> Result<Inspection> {
    if !settings.data_dir.exists() {
        return Ok(Inspection::Unused);
    }

    // In a container, the data directory is often the only writable one.
    let scratch = tempfile::tempdir().or_else(|_| tempfile::tempdir_in(&settings.data_dir));
    let scratch = scratch.context("cannot create a temporary directory")?;
    Ok(evermint_replica::inspect(&settings.data_dir, scratch.path()).await?)
}

fn remedy(error: &anyhow::Error, settings: &Settings) -> String {
    let dir = settings.data_dir.display();
    match error.downcast_ref() {
        Some(evermint_replica::Error::Damaged(_)) => format!(
            "keep {dir}. If a majority of the replicas runs, let this one join with an empty \
             data directory; if not, use `evermint cluster recover DATA_DIR --data-dir NEW_DIR` \
             on another replica's directory, or `evermint cluster restore BACKUP --data-dir \
             NEW_DIR`"
        ),
        Some(evermint_replica::Error::Io { .. }) | None => {
            format!(
                "run doctor as the user of the replica, with room in TMPDIR for a copy of {dir}"
            )
        }
        // The other errors name their remedy.
        Some(_) => String::new(),
    }
}

/// Checks by name that the settings supply every KEK that encrypts a data key of the running
/// cluster.
async fn compare_with_cluster(
    keyring: &Keyring,
    client: &ClientContext,
    findings: &mut CheckResults,
) {
    let (name, given) = (keyring.kek_name(), keyring.kek_names());
    let Ok(status) = keys::status(client, false).await else {
        let told = format!("the key {name} can be read, but was not compared with the cluster's");
        let remedy = "give doctor the --gateway of a running replica, and an admin's credentials";
        return findings.warning("key", told, remedy);
    };
    let used = status.keks.into_iter().filter(|kek| kek.data_keys > 0);
    let used = used.map(|kek| kek.name);
    let lacking: Vec<_> = used.filter(|name| !given.contains(name)).collect();
    if lacking.is_empty() {
        return findings.ok("key", format!("the key {name} opens the cluster's data"));
    }
    let told = format!(
        "the cluster's data need the key {}, but these settings have {}: the replica would not start with them",
        lacking.join(" and "),
        given.join(" and ")
    );
    findings.problem("key", told, WRONG_KEY);
}
