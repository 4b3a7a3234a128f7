//! The gRPC service `evermint.v1.Audit`, which lists the records of the audit trail.

use evermint_core::id::Position;
use evermint_proto::v1;
use evermint_proto::v1::audit_server::Audit;
use tonic::{Request, Response, Status};

use super::{Services, encode, split_request};
use crate::operations::cluster::audit::AuditFilter;
use crate::operations::page::PageRequest;
use crate::validate::RequestValidator;

#[tonic::async_trait]
impl Audit for Services {
    async fn list_audit(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> Result<Response<v1::ListAuditResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let provider = fields.optional("provider", &request.provider);
        let key = fields.optional("credential_key", &request.credential_key);
        if request.provider.is_empty() && !request.credential_key.is_empty() {
            fields.problem("provider", "must be given with credential_key");
        }
        let user = fields.optional("user", &request.user);
        let kind = request.kind.parse().ok();
        if kind.is_none() && !request.kind.is_empty() {
            fields.problem("kind", "must be mint, change, revocation or refused");
        }
        let filter = fields.finish(|| {
            Some(AuditFilter {
                workspace: workspace?,
                provider: provider?,
                key: key?,
                user: user?,
                only_workspace: request.only_workspace,
                only_security: request.only_security,
                kind,
                who: request.who,
                since: Position(request.since_position),
            })
        })?;

        self.operations
            .reach_audit_record(request.since_number)
            .await;
        let page = PageRequest::new(Some(request.since_number), request.limit);
        let audit = self
            .operations
            .audit(&call, &filter, page, request.newest)?;
        let state = &audit.state;
        let records = audit.records.iter();

        Ok(Response::new(v1::ListAuditResponse {
            records: records.map(|r| encode::audit(state, r)).collect(),
            position: state.meta.position.0,
            more: audit.has_more,
            head: Some(encode::link(state.meta.audit_head)),
            anchor: Some(encode::link(state.meta.audit_anchor)),
            routine_head: Some(encode::link(state.meta.routine_head)),
            routine_anchor: Some(encode::link(state.meta.routine_anchor)),
        }))
    }
}
