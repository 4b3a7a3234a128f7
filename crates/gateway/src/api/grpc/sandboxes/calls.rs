//! The gRPC service `evermint.v1.Calls`: agents report the API calls of their sandboxes, and
//! operators list them.

use std::time::Duration;

use evermint_proto::reason::Reason;
use evermint_proto::v1;
use evermint_runtime::lock;
use evermint_seal::report_key;
use prost::Message as _;

use crate::api::grpc::{bundles, named, workspace_or_own};
use crate::auth::caller::{Call, Caller};
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::sandboxes::calls::history::{CALLS_MAX, CallHistory};
use crate::operations::sandboxes::ownership::not_its_own;
use crate::validate::RequestValidator;

/// Maximum number of reports in one check-in.
const REPORTS_MAX: usize = 256;
/// Maximum number of totals in a report.
const TOTALS_MAX: usize = 64;
/// Longest text in a report, in bytes.
const TEXT_MAX: usize = 512;

/// How long a check-in waits for the other replicas to have its reports. One of them may be down.
const SHARING_TIMEOUT: Duration = Duration::from_millis(500);

/// A replica counts as cut off after this long without contact to a leader. An election takes much
/// less.
const STALENESS_MAX: Duration = Duration::from_secs(10);

impl Operations {
    pub(crate) async fn report_calls(
        &self,
        call: &Call,
        request: v1::ReportCallsRequest,
    ) -> Result<v1::ReportCallsResponse, Error> {
        let sandbox = bundles::sandbox(call, &request.sandbox, &request.workspace)?;
        let report = request.report.unwrap_or_default();
        let mut fields = RequestValidator::default();
        check_report(&mut fields, &report);
        let report = fields.finish(|| Some(report))?;

        let (sandbox, _) = self.readable_sandbox(call, sandbox.as_ref()).await?;
        self.record_calls(CallHistory::for_sandbox(&sandbox, vec![report]));
        Ok(v1::ReportCallsResponse {})
    }

    /// Records the reports of a shared agent, each of which has a key that proves its sandbox.
    /// Tells the agent whether this replica is in contact with a leader, and so learns of new
    /// sandboxes.
    pub(crate) async fn check_in(
        &self,
        call: &Call,
        request: v1::CheckInRequest,
    ) -> Result<v1::CheckInResponse, Error> {
        let mut fields = RequestValidator::default();
        fields.count("reports", request.reports.len(), REPORTS_MAX);
        for report in request.reports.iter().flat_map(|given| &given.report) {
            check_report(&mut fields, report);
        }
        let reports = fields.finish(|| Some(request.reports))?;

        let serves = |workspace: &str| match &call.caller {
            Caller::Client(agent) => agent.workspace.as_str() == workspace,
            Caller::Anyone => true,
            Caller::Operator(_) | Caller::Sandbox(_) => false,
        };

        let keyring = self.keyring();
        let mut refused = Vec::new();
        let mut sharing = Vec::new();
        for (index, given) in (0..).zip(reports) {
            match report_key::verify(keyring, &given.report_key) {
                Some(sandbox) if serves(sandbox.workspace) => {
                    sharing.extend(self.record_calls(CallHistory {
                        workspace: sandbox.workspace.to_owned(),
                        name: sandbox.name.to_owned(),
                        id: sandbox.id.to_owned(),
                        created_at: sandbox.created_at,
                        agents: Vec::from_iter(given.report),
                        backend: sandbox.backend.to_owned(),
                        known_since: 0,
                    }))
                }
                _ => refused.push(index),
            }
        }

        // The agent forgets these calls when it has the response, so they should survive a crash of
        // this replica by then.
        let _ = tokio::time::timeout(SHARING_TIMEOUT, futures::future::join_all(sharing)).await;

        let staleness = self.replica.check_staleness();
        Ok(v1::CheckInResponse {
            current: staleness.is_ok_and(|staleness| staleness < STALENESS_MAX),
            refused,
        })
    }

    /// Collects the calls of a sandbox from all replicas, also after it was deleted.
    pub(crate) async fn list_calls(
        &self,
        call: &Call,
        request: v1::ListCallsRequest,
    ) -> Result<v1::ListCallsResponse, Error> {
        let (workspace, name) = named(
            workspace_or_own(call, &request.workspace),
            "sandbox",
            &request.sandbox,
        )?;

        call.require_backend_or(Role::Reader, &workspace)?;
        let wanted = CallHistory {
            workspace: workspace.to_string(),
            name: name.to_string(),
            ..CallHistory::default()
        };
        let answers = self.ports.control.share(wanted.encode_to_vec()).await;
        let mut parts = vec![lock(&self.calls.store).get(&wanted)];
        let mut silent = Vec::new();
        for (replica, answer) in answers {
            match answer.and_then(|answer| CallHistory::decode(&*answer).ok()) {
                Some(part) => parts.push(part),
                None => silent.push(replica.0),
            }
        }

        // Each replica gets all reports, so the one that remembers most counts.
        let dates = parts.iter().map(|part| part.known_since);
        let known_since = dates.filter(|date| *date > 0).min().unwrap_or_default();

        if self.state().sandbox_named(&workspace, &name).is_none() {
            // Another replica may have created it a moment ago.
            self.replica.try_catch_up().await;
        }
        let state = self.state();
        let sandbox = state.sandbox_named(&workspace, &name);

        // If the sandbox exists, only its own calls count. Otherwise, merging keeps those of the
        // last sandbox that had the name.
        let mut history = sandbox.map_or(wanted, |s| CallHistory::for_sandbox(s, Vec::new()));
        for part in parts {
            if sandbox.is_none() || part.id == history.id {
                history.merge(part);
            }
        }

        call.caller.check(&*self.replica.view)?;
        if history.id.is_empty() {
            // A sandbox of `agent run` is deleted with its program, and leaves only its calls.
            let seconds = i64::try_from(known_since / 1_000).unwrap_or_default();
            let since = jiff::Timestamp::from_second(seconds).unwrap_or_default();
            let text = format!(
                "sandbox {name} does not exist, and has no call on record since {since}; any \
                 earlier calls were dropped by a restart or to free memory"
            );
            return Err(error::new(Reason::NotFound, text));
        }
        if let Some(backend) = call.caller.backend()
            && history.backend != backend.id.to_string()
        {
            return Err(not_its_own());
        }

        let limit = match request.limit {
            0 => CALLS_MAX,
            limit => limit as usize,
        };
        Ok(v1::ListCallsResponse {
            calls: history.calls(limit),
            totals: history.totals(),
            known_since_ms: (known_since > history.created_at).then_some(known_since),
            deleted: sandbox.is_none(),
            silent_replicas: silent,
        })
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
