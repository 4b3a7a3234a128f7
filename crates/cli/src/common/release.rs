//! Protects against replicas of older releases, which would silently ignore unknown fields of a
//! request.

use anyhow::Result;
use evermint_core::version::LEVEL_5;
use evermint_process::exit::advised;
use evermint_proto::v1;
use tonic::Code;

use crate::common::context::ClientContext;

/// Fails if the cluster may have a replica before release 0.1.4, which does not know `options`.
pub(crate) async fn require_current_replica(client: &ClientContext, options: &str) -> Result<()> {
    require_level(client, LEVEL_5, "0.1.4", options).await
}

/// Fails if the cluster is below the feature `level`, which came with `release`.
pub(crate) async fn require_level(
    client: &ClientContext,
    level: u32,
    release: &str,
    options: &str,
) -> Result<()> {
    // A token with narrow scopes may not read the status. Its request is still checked by a current
    // replica.
    let request = v1::GetClusterStatusRequest::default();
    let status = client
        .gateways
        .read_unless(Code::PermissionDenied, request)
        .await?;

    if status.is_some_and(|status| status.feature_level < level) {
        let problem = format!("the cluster does not support {options} yet, so nothing was changed");
        return Err(advised(
            problem,
            format!("upgrade all replicas to {release} or later"),
        ));
    }
    Ok(())
}
