//! The problems of connectors, and of the webhooks that notify their apps.

use evermint_core::change::ChangeState;
use evermint_core::suggest;
use evermint_core::suggestion::Target;
use evermint_proto::v1;

use super::{Finding, Level};
use crate::words::{placed, text_or};

/// The remedy for a failure that has none of its own.
pub(crate) const RETRIED: &str = "check the issuer; the cluster keeps trying";

/// Checks all connectors of a list.
pub fn check(connectors: &[v1::Connector], target: &Target) -> Vec<Finding> {
    let mut found = Vec::new();
    let is_fine = |c: &v1::Connector| c.needs_reauthorization + c.failing + c.refused_keys == 0;
    if !connectors.is_empty() && connectors.iter().all(is_fine) {
        let users: u64 = connectors.iter().map(|c| c.connections).sum();
        let count = connectors.len();
        let text = format!("connectors: {count}, users: {users}, none with a problem");
        found.push(Finding::new("connectors", Level::Ok, text, ""));
    }

    found.extend(connectors.iter().flat_map(|c| of_connector(c, target)));

    let lacks_address = |c: &v1::Connector| !c.user_keys && c.redirect_uri.is_empty();
    if connectors.iter().any(lacks_address) {
        let text = "users cannot log in, because the replica has no public address";
        let remedy = "set login.public_url on each replica";
        found.push(Finding::new("connectors", Level::Warning, text, remedy));
    }
    found
}

/// One finding for each cause, one for a pending change, and one for refused keys.
pub fn of_connector(connector: &v1::Connector, target: &Target) -> Vec<Finding> {
    let (workspace, name) = (&connector.workspace, &connector.name);
    let (target, all) = (target.in_workspace(workspace), connector.connections);
    let finding = |level, text: &str, remedy: &str| {
        let text = format!("connector {}: {text}", placed(workspace, name));
        Finding::new("connectors", level, text, remedy).about(workspace, name, "")
    };

    let mut found = Vec::new();
    for problem in &connector.problems {
        let state = match problem.verdict() {
            _ if problem.stopped_by_restore => "are stopped",
            v1::Verdict::NeedsReauthorization => "have to log in again",
            _ => "get no new token",
        };
        let (users, example, cause) = (problem.users, &problem.example_user, &problem.cause);
        let text = format!("{users} of {all} users {state}, such as {example}: {cause}");
        let remedy = target.complete(text_or(&problem.remedy, RETRIED));
        found.push(finding(Level::of_fault(problem.serious), &text, &remedy));
    }

    if connector.change_pending {
        let change = ChangeState::Pending;
        found.push(finding(
            Level::Warning,
            change.description(),
            change.remedy(),
        ));
    }

    if let users @ 1.. = connector.refused_keys {
        let text = format!("an API refuses the keys of {users} of {all} users");
        let list = target.aim(suggest!("connector connections {} --problems", name));
        let explain = target.aim(suggest!("explain {} --user USER", name));
        let remedy = format!("{list} lists them, and {explain} shows the remedy");
        found.push(finding(Level::Warning, &text, &remedy));
    }
    found
}

/// The problem of a webhook; `None` if its events are being delivered.
pub fn of_webhook(webhook: &v1::Webhook, target: &Target) -> Option<Finding> {
    let state = match webhook.waiting {
        _ if webhook.disabled => "is disabled, so the app gets no events".to_owned(),
        waiting @ 1.. if !webhook.problem.is_empty() => {
            format!("does not get its events ({waiting} waiting)")
        }
        _ => return None,
    };
    let name = placed(&webhook.workspace, &webhook.name);
    let text = format!("webhook {name} {state}: {}", webhook.problem);

    let update = suggest!("webhook update {}", webhook.name).in_workspace(&webhook.workspace);
    let update = target.aim(update);
    let remedy = format!("repair the receiver; {update} then retries immediately");
    let level = Level::of_fault(webhook.disabled);
    Some(Finding::new("webhooks", level, text, remedy))
}
