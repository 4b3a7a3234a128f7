//! Checks that the personal replica was restarted after an upgrade.

use evermint_proto::v1;

use crate::common::context::ClientContext;
use crate::doctor::view::CheckResults;
use crate::personal::{RESTART_REMEDY, version_mismatch};

/// Warns if `client` is for the personal replica, and that has another version than this program.
pub async fn check_version(client: &ClientContext, findings: &mut CheckResults) {
    let request = v1::GetClusterStatusRequest::default();
    if client.gateways.personal_replica().is_some()
        && let Ok(status) = client.gateways.read(request).await
        && let Some(mismatch) = version_mismatch(&status.version)
    {
        findings.warning("version", mismatch, RESTART_REMEDY);
    }
}
