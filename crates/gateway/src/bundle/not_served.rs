//! Decides whether a credential is served, and tells its reader why not and what to do.

use std::borrow::Cow;

use evermint_core::bundle::{AttachedInput, Inputs};
use evermint_core::connector::MissingGrant;
use evermint_core::credential::{Credential, Verdict};
use evermint_core::profile::catalog::Catalog;
use evermint_core::provider::{Provider, Sandbox};
use evermint_core::strategy::Strategy;
use evermint_core::suggest;
use evermint_core::time::UnixMs;
use evermint_failpoint::{Defect, has_defect};

use crate::login_advice::advice_for_programs;

/// Why a credential is not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NotServed {
    pub(super) verdict: Verdict,
    pub(super) cause: Cow<'static, str>,
}

const NO_VALUE_YET: &str = "there is no value yet";
const NOT_CONNECTED: &str = "the user has not connected";
const GRANT_ENDED: &str = "the user's grant has expired or was revoked";
const OTHER_ACCOUNT: &str = "the user has connected another account";

/// The credentials of a bundle. Each one that is not served comes with the reason, and with what to
/// do about it.
pub(super) fn with_reasons<'a>(
    inputs: &'a Inputs,
    catalog: &'a Catalog,
    now: UnixMs,
) -> impl Iterator<Item = (&'a Credential, Option<NotServed>)> {
    inputs.attached.iter().flat_map(move |attached| {
        attached.credentials.iter().map(move |credential| {
            let mut why = why_not_served(credential, &inputs.sandbox, now);
            if let Some(why) = &mut why
                && let Some(advice) = advice(inputs, catalog, attached, credential, now)
            {
                why.cause = format!("{}; {advice}", why.cause).into();
            }
            (credential.as_ref(), why)
        })
    })
}

/// What to do about a credential that is not served.
fn advice(
    inputs: &Inputs,
    catalog: &Catalog,
    attached: &AttachedInput,
    credential: &Credential,
    now: UnixMs,
) -> Option<String> {
    let provider: &Provider = &attached.provider;
    if provider.is_plain() {
        let profile = catalog.profile_for(&provider.kind, attached.profile.as_deref());
        return advice_for_programs(credential, provider, profile);
    }

    let user = inputs.sandbox.user.as_ref()?;
    let missing = credential.missing_grant_in(&inputs.sandbox, now);
    if missing == Some(MissingGrant::OtherAccount) {
        let command = suggest!("sandbox attach {} {}", inputs.sandbox.name, provider.name)
            .in_workspace(&provider.workspace);
        return Some(format!("{command} lets the sandbox use it"));
    }
    if missing.is_none() {
        let state = match credential.verdict(now) {
            Verdict::Fresh => return None,
            Verdict::Pending
            | Verdict::Retrying
            | Verdict::Throttled
            | Verdict::InDoubt
            | Verdict::Expired => {
                "the issuer has not sent a token yet; Evermint keeps asking, so retry later"
            }
            Verdict::Misconfigured | Verdict::NeedsReauthorization => {
                "an operator has to repair the connection"
            }
        };
        let explain =
            suggest!("explain {} --user {}", provider.name, user).in_workspace(&provider.workspace);
        return Some(format!(
            "the user has logged in, but {state}; {explain} shows why"
        ));
    }
    if provider.takes_user_keys() {
        let command = suggest!(
            "connector set-key {} --user {} --key @FILE",
            provider.name,
            user
        )
        .in_workspace(&provider.workspace);
        return Some(format!("{command} stores the user's key"));
    }
    let command = suggest!("connector link {} --user {}", provider.name, user)
        .in_workspace(&provider.workspace);
    Some(format!("{command} creates a link"))
}

pub(super) fn why_not_served(
    credential: &Credential,
    sandbox: &Sandbox,
    now: UnixMs,
) -> Option<NotServed> {
    let not_served = |verdict, cause| {
        let cause = Cow::Borrowed(cause);
        Some(NotServed { verdict, cause })
    };

    if let Some(missing) = credential.missing_grant_in(sandbox, now) {
        let cause = match missing {
            MissingGrant::Missing => NOT_CONNECTED,
            MissingGrant::Ended => GRANT_ENDED,
            MissingGrant::OtherAccount => OTHER_ACCOUNT,
        };
        return not_served(Verdict::NeedsReauthorization, cause);
    }

    // A connection is minted on demand. Reading it makes it due, so its token is on the way.
    let verdict = credential.verdict(now);
    let has_no_token = credential.value.iter().all(|value| value.is_expired(now));
    let is_idle = credential.is_connection() && has_no_token && verdict == Verdict::Fresh;
    if is_idle || (has_no_token && may_be_logged_in_again(credential, now)) {
        return not_served(Verdict::Pending, NO_VALUE_YET);
    }

    match &credential.value {
        None => not_served(verdict, NO_VALUE_YET),
        Some(value) if value.is_expired(now) && !has_defect(Defect::NoExpiry) => {
            // An expired value takes precedence over temporary problems.
            let verdict = match verdict {
                Verdict::Misconfigured | Verdict::NeedsReauthorization => verdict,
                _ => Verdict::Expired,
            };
            not_served(verdict, "the value has expired")
        }
        Some(_) => None,
    }
}

/// Whether a command has asked for a login, and reading its credential runs it again. That login
/// happens outside Evermint, so only the next run shows whether it is still needed.
fn may_be_logged_in_again(credential: &Credential, now: UnixMs) -> bool {
    credential.refresh.as_ref().is_some_and(|refresh| {
        let is_pause_over = refresh.backoff().is_some_and(|b| b.earliest_retry <= now);
        refresh.config.strategy == Strategy::Exec
            && refresh.refused_since().is_some()
            && !refresh.health().is_final
            && is_pause_over
    })
}
