//! Warns about a stored replay policy that an earlier version of the provider's profile had wrong.

use evermint_core::credential::Credential;
use evermint_core::profile::catalog::Catalog;
use evermint_core::state::State;
use evermint_core::strategy::ReplayPolicy;
use evermint_core::suggest;
use evermint_proto::v1;

/// Appends the warning to the cause and the remedy of `status`. A failure is more urgent, so it
/// stays first. Returns `None` if there is nothing to warn about.
pub(super) fn warn(
    state: &State,
    catalog: &Catalog,
    credential: &Credential,
    status: &mut v1::RefreshStatus,
) -> Option<()> {
    let provider = state.providers.get(&credential.id.provider)?;
    let found = catalog.for_type(state, &provider.workspace, &provider.kind)?;
    let corrected = flag_value(found.profile().corrected_replay(credential)?);
    let stored = flag_value(credential.refresh.as_ref()?.config.replay);
    let cause = format!(
        "the replay policy {stored} is wrong for {}, whose profile has {corrected}: a lost response \
         can invalidate the grant",
        provider.kind
    );
    let remedy = suggest!(
        "provider refresh configure {} --credential-key {} --replay-policy {}",
        provider.name,
        credential.id.key,
        corrected
    )
    .in_workspace(&provider.workspace)
    .line();
    for (text, more) in [(&mut status.cause, cause), (&mut status.remedy, remedy)] {
        if !text.is_empty() {
            text.push_str("; also: ");
        }
        text.push_str(&more);
    }
    Some(())
}

/// The value of `--replay-policy`.
fn flag_value(policy: ReplayPolicy) -> String {
    match policy {
        ReplayPolicy::Safe => "reusable".to_owned(),
        ReplayPolicy::Strict => "single-use".to_owned(),
        ReplayPolicy::Grace(ms) if ms % 60_000 == 0 => format!("grace={}m", ms / 60_000),
        ReplayPolicy::Grace(ms) => format!("grace={}s", ms / 1_000),
    }
}
