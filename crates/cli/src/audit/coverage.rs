//! Tells the reader which part of the audit trail a search or an export has covered.

use anyhow::Result;
use evermint_core::apply::is_after_restart;
use evermint_core::id::Position;
use evermint_process::exit::advised;
use evermint_process::stdio::note;
use evermint_proto::v1;

use crate::common::context::ClientContext;

/// The text for a search that has found nothing.
pub(super) fn no_match(request: &v1::ListAuditRequest, answer: &v1::ListAuditResponse) -> String {
    let has_workspace =
        request.only_workspace || !request.provider.is_empty() || !request.user.is_empty();
    let mut text = if has_workspace {
        format!("no audit records match in workspace {}", request.workspace)
    } else {
        "no audit records match in any workspace".to_owned()
    };
    if request.since_position > 0 {
        text += &format!(" after position {}", request.since_position);
    }

    if highest([answer.anchor.clone(), answer.routine_anchor.clone()]) > 0 {
        text += "; the cluster has dropped its oldest records";
    }
    text
}

/// Checks that an export that continues after the record `after` leaves nothing out.
pub(super) async fn check_continuation(after: u64, client: &ClientContext) -> Result<()> {
    if after == 0 {
        return Ok(());
    }
    let request = v1::ListAuditRequest {
        since_number: after,
        limit: 1,
        ..Default::default()
    };
    let answer = client.gateways.read(request).await?;

    let dropped = highest([answer.anchor, answer.routine_anchor]);
    if dropped > after {
        note(&format!(
            "warning: the cluster has already dropped records after {after}, up to {dropped}; \
             export more often, or raise audit_retention and audit_routine_retention"
        ));
    }

    let newest = highest([answer.head, answer.routine_head]);
    if after > newest {
        let problem = format!("there is no record {after}: the trail ends at {newest}");
        if is_after_restart(Position(answer.position)) {
            return Err(advised(
                format!("{problem}, and the cluster was restored"),
                "export the whole trail once, without --after, and continue from its last record",
            ));
        }
        note(&format!(
            "warning: {problem}; check the number and the cluster"
        ));
    }
    Ok(())
}

fn highest(links: [Option<v1::AuditLink>; 2]) -> u64 {
    links
        .iter()
        .flatten()
        .map(|link| link.number)
        .max()
        .unwrap_or(0)
}
