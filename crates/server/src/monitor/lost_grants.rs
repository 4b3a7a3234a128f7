//! The check `lost-grants`: single-use grants that were lost with the responses of their issuers.

use evermint_core::losses::LostGrants;
use evermint_core::state::State;
use evermint_core::time::UnixMs;

use super::{ClusterCheck, suggest, warning};

/// The number of connectors and endpoints that the check names.
const NAMED_MAX: usize = 5;

pub(super) fn check(state: &State, now: UnixMs) -> ClusterCheck {
    let describe = |lost: &LostGrants<'_>| {
        let mut text = format!("{} at {}", lost.count, issuer(lost));
        if lost.after_crash > 0 {
            text += &format!(" ({} because a replica failed)", lost.after_crash);
        }
        text
    };
    let lost = state.lost_grants(now);
    let named = Vec::from_iter(lost.iter().take(NAMED_MAX).map(describe));

    warning(
        "lost-grants",
        (!lost.is_empty()).then(|| {
            format!(
                "in the last hour, grants were lost because the response with their new refresh \
                 token did not arrive: {}",
                named.join(", ")
            )
        }),
        &format!(
            "unless a replica has failed, have the issuer repaired; {} lists the users who have to \
             log in again",
            suggest!("connector connections NAME --problems")
        ),
    )
}

/// The host and the port at which the last of these grants was lost.
pub(crate) fn issuer(lost: &LostGrants<'_>) -> String {
    let refresh = lost.example.refresh.as_ref();
    let url = refresh.and_then(|refresh| reqwest::Url::parse(&refresh.config.token_url).ok());
    url.map(|url| url.authority().to_owned())
        .unwrap_or_default()
}
