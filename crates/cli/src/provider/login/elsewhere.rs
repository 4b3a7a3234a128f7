//! Advice for a `provider login` that cannot start, because the provider's login or key is kept
//! elsewhere: in gcloud, or in a password manager.

use std::process::ExitCode;

use evermint_core::strategy::Strategy;
use evermint_process::exit::{self, advised, usage};
use evermint_report::explain;

use super::args::LoginArgs;
use crate::common::context::ClientContext;
use crate::common::hints::{self, hint};
use crate::common::queries;

/// Replaces `error` by one that says how this provider is renewed, and keeps its exit code. The error
/// stays if the options show that the user wants to set up another login.
pub(super) async fn advise(
    error: anyhow::Error,
    args: &LoginArgs,
    client: &ClientContext,
) -> anyhow::Error {
    let sets_up_login = !(args.config.is_empty() && args.credential.is_empty())
        || args.r#type.is_some()
        || args.discover.is_some()
        || args.strategy.is_some();
    if sets_up_login {
        return error;
    }
    let Some((source, advice)) = renewal(&args.name, client).await else {
        return error;
    };

    let problem = format!("provider {} {source}, not a login in Evermint", args.name);
    if exit::code(&error) == ExitCode::FAILURE {
        advised(problem, advice)
    } else {
        usage(format!("{problem}; {advice}"))
    }
}

/// Where a provider's only credential comes from, and how to renew it. `None` if that may be a login
/// in Evermint, or is unknown.
async fn renewal(name: &str, client: &ClientContext) -> Option<(&'static str, String)> {
    let refreshes = queries::statuses(client, name, "", false)
        .await
        .ok()?
        .refreshes;
    let [status] = &refreshes[..] else {
        return None;
    };
    let source = match status.strategy.parse().ok()? {
        Strategy::Exec => "uses a command",
        Strategy::GoogleAuthorizedUser => "uses a copy of gcloud's login",
        _ => return None,
    };
    let advice = if status.remedy.is_empty() {
        let rotate = hint!("provider rotate {} --wait", name);
        format!("{rotate} tests it, and says how to log in if that is necessary")
    } else {
        explain::remedy(status, &hints::target())
    };
    Some((source, advice))
}
