//! Tells whether a revocation still speaks for the name of its provider.
//!
//! A deletion without `--revoke` leaves no revocation, so only the audit trail shows that a name
//! has had another grant.

use evermint_core::audit::{AuditEvent, Trail};
use evermint_core::revocation::Revocation;
use evermint_core::state::State;

/// Whether another provider has had the name since the revocation was requested, or its credential
/// another grant. Also true if the audit trail does not reach back far enough to rule that out.
pub(crate) fn is_outdated(state: &State, revocation: &Revocation) -> bool {
    let name = format!("{}/{}", revocation.workspace, revocation.provider);
    let credential = revocation.id.credential.to_string();
    let is_renamed_to_it = |object: &str| {
        object.starts_with(&format!("{}/", revocation.workspace))
            && object.ends_with(&format!(" to {}", revocation.provider))
    };

    let newest_first = state.audit.values().rev();
    for record in newest_first.filter(|record| record.trail == Trail::Security) {
        if record.position <= revocation.position() {
            return false;
        }
        let AuditEvent::Change { command, object } = &record.event else {
            continue;
        };

        let is_newer_grant = match command.as_str() {
            "create-provider" | "create-connector" => *object == name,
            "rename-provider" => is_renamed_to_it(object),
            "configure-refresh" => *object == credential,
            _ => false,
        };
        if is_newer_grant {
            return true;
        }
    }
    true
}
