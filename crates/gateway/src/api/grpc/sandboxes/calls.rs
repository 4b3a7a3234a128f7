//! The gRPC service `evermint.v1.Calls`: agents report the API calls of their sandboxes, and
//! operators list them.

use evermint_proto::v1;
use evermint_proto::v1::calls_server::Calls;
use tonic::{Request, Response, Status};

use crate::api::grpc::{Services, bundles, named, split_request, workspace_or_own};
use crate::operations::sandboxes::calls::history::CALLS_MAX;
use crate::validate::RequestValidator;

/// Maximum number of reports in one check-in.
const REPORTS_MAX: usize = 256;
/// Maximum number of totals in a report.
const TOTALS_MAX: usize = 64;
/// Longest text in a report, in bytes.
const TEXT_MAX: usize = 512;

#[tonic::async_trait]
impl Calls for Services {
    async fn report_calls(
        &self,
        request: Request<v1::ReportCallsRequest>,
    ) -> Result<Response<v1::ReportCallsResponse>, Status> {
        let (call, request) = split_request(request)?;
        let sandbox = bundles::sandbox(&call, &request.sandbox, &request.workspace)?;
        let report = request.report.unwrap_or_default();
        let mut fields = RequestValidator::default();
        check_report(&mut fields, &report);
        let report = fields.finish(|| Some(report))?;
        self.operations
            .report_calls(&call, sandbox.as_ref(), report)
            .await?;
        Ok(Response::new(v1::ReportCallsResponse {}))
    }

    async fn check_in(
        &self,
        request: Request<v1::CheckInRequest>,
    ) -> Result<Response<v1::CheckInResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        fields.count("reports", request.reports.len(), REPORTS_MAX);
        for report in request.reports.iter().flat_map(|given| &given.report) {
            check_report(&mut fields, report);
        }
        let reports = fields.finish(|| Some(request.reports))?;

        Ok(Response::new(
            self.operations.check_in(&call, reports).await,
        ))
    }

    async fn list_calls(
        &self,
        request: Request<v1::ListCallsRequest>,
    ) -> Result<Response<v1::ListCallsResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(
            workspace_or_own(&call, &request.workspace),
            "sandbox",
            &request.sandbox,
        )?;
        let found = self.operations.calls(&call, &workspace, &name).await?;
        let limit = match request.limit {
            0 => CALLS_MAX,
            limit => limit as usize,
        };

        Ok(Response::new(v1::ListCallsResponse {
            calls: found.history.calls(limit),
            totals: found.history.totals(),
            known_since_ms: found.known_since.map(|date| date.0),
            deleted: found.is_deleted,
            silent_replicas: found.silent.iter().map(|replica| replica.0).collect(),
        }))
    }
}

fn check_report(fields: &mut RequestValidator, report: &v1::CallReport) {
    fields.count("report.calls", report.calls.len(), CALLS_MAX);
    fields.count("report.totals", report.totals.len(), TOTALS_MAX);
    if report.count < report.calls.len() as u64 {
        fields.problem("report.count", "is less than the number of calls");
    }

    let texts = (report.calls.iter()).flat_map(|c| {
        [
            &c.provider,
            &c.method,
            &c.host,
            &c.path,
            &c.rule,
            &c.reason,
            &c.model,
            &c.user,
            &c.tool,
        ]
    });
    let texts = texts.chain(report.totals.iter().map(|totals| &totals.provider));
    if let Some(long) = texts.map(String::len).find(|length| *length > TEXT_MAX) {
        fields.too_long("report".to_owned(), long, TEXT_MAX);
    }
}
