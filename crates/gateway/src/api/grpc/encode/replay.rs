//! The warning about a replay policy that an earlier version of the provider's profile had wrong.

use evermint_core::credential::Credential;
use evermint_core::profile::catalog::Catalog;
use evermint_core::state::State;
use evermint_core::strategy::ReplayPolicy;
use evermint_proto::v1;

/// Adds the warning to a status. A failure is more urgent, so it stays first.
pub(super) fn warn(
    state: &State,
    catalog: &Catalog,
    credential: &Credential,
    status: &mut v1::RefreshStatus,
) -> Option<()> {
    let provider = state.providers.get(&credential.id.provider)?;
    let found = catalog.for_type(state, &provider.workspace, &provider.kind)?;
    let right = option(found.profile().corrected_replay(credential)?);
    let stored = option(credential.refresh.as_ref()?.config.replay);
    let cause = format!(
        "the replay policy {stored} is wrong for {}, whose profile has {right}: a lost response \
         can invalidate the grant",
        provider.kind
    );
    let workspace = match provider.workspace.as_str() {
        "default" => String::new(),
        name => format!(" --workspace {name}"),
    };
    let remedy = format!(
        "evermint provider refresh configure {}{workspace} --credential-key {} --replay-policy {right}",
        provider.name, credential.id.key
    );
    for (text, more) in [(&mut status.cause, cause), (&mut status.remedy, remedy)] {
        if !text.is_empty() {
            text.push_str("; also: ");
        }
        text.push_str(&more);
    }
    Some(())
}

/// The value of `--replay-policy`.
fn option(policy: ReplayPolicy) -> String {
    match policy {
        ReplayPolicy::Safe => "reusable".to_owned(),
        ReplayPolicy::Strict => "single-use".to_owned(),
        ReplayPolicy::Grace(ms) if ms % 60_000 == 0 => format!("grace={}m", ms / 60_000),
        ReplayPolicy::Grace(ms) => format!("grace={}s", ms / 1_000),
    }
}
