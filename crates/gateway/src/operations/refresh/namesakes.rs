//! Tells whether a revocation is about the latest grant that was stored under its provider's name.
//!
//! For example, an operator deletes `crm` with `--revoke`, creates `crm` again, and deletes it
//! without `--revoke`. The first revocation says nothing about the second grant, which is still
//! valid. That second deletion leaves no revocation, so only the audit trail shows that the name
//! has had another grant.

use evermint_core::audit::{AuditEvent, Trail};
use evermint_core::revocation::Revocation;
use evermint_core::state::State;

/// Whether, since the revocation was requested, another provider has had the name, or the same
/// credential has been given another grant. Also true if the audit trail does not reach back far
/// enough to rule that out.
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
