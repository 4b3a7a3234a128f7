//! Classification of GitHub's errors. GitHub has no error codes, only a status and a message, see
//! [its documentation](https://docs.github.com/rest/apps/apps#create-an-installation-access-token-for-an-app).

use evermint_core::mint::FailureClass;

use crate::http::transport::IssuerResponse;

/// The class and remedy of an error; `None` if the response has no message of GitHub.
pub(super) fn classify(
    answer: &IssuerResponse,
    message: &str,
) -> Option<(FailureClass, &'static str)> {
    use FailureClass::{ConfigRefused, GrantRefused, Throttled};
    if message.is_empty() {
        return None;
    }

    let message = message.to_ascii_lowercase();
    let remaining = answer.headers.get("x-ratelimit-remaining");
    let is_rate_limited = remaining.is_some_and(|left| left.as_bytes() == b"0");

    Some(match answer.status.as_u16() {
        403 | 429 if is_rate_limited || message.contains("rate limit") => (
            Throttled,
            "wait; if the error persists, mint for fewer installations of this app at once",
        ),
        401 => (
            ConfigRefused,
            "GitHub rejects the app's key: check app_id, and that private_key belongs to this app and was not deleted",
        ),
        403 if message.contains("suspended") => (
            GrantRefused,
            "the installation is suspended: have its owner unsuspend it, then rotate",
        ),
        403 => (
            ConfigRefused,
            "GitHub denies access: check the app's permissions and the organization's IP allow list",
        ),
        404 => (
            GrantRefused,
            "the app has no such installation: it was uninstalled, or installation_id belongs to another app; install it and try again",
        ),
        422 => (
            ConfigRefused,
            "the installation does not have the requested access: correct repositories, repository_ids or permissions, or have its owner accept the new permissions",
        ),
        _ => return None,
    })
}
