//! The gRPC API `evermint.v1`, one file for each service. A method validates its request, checks the
//! caller's role, does its work and builds the response. What several methods or APIs share is in
//! [`operations`](crate::operations).

mod audit;
mod backends;
mod bundles;
mod clients;
mod cluster;
mod connectors;
pub(crate) mod encode;
mod identity;
mod inference;
mod keys;
mod page;
mod people;
mod profiles;
mod providers;
mod refreshes;
mod resources;
mod sandboxes;
mod services;
pub(crate) mod status;
pub(crate) mod subscriptions;
mod webhooks;

use std::sync::Arc;
use std::time::Duration;

use evermint_core::id::{Name, Workspace};
use evermint_core::secret::Secret;
use evermint_core::time::CalendarMs;
use tonic::{Request, Status};

use crate::auth::caller::Call;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::validate::RequestValidator;

/// Implements every service.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) operations: Arc<Operations>,
}

/// Separates the message from the call context that the middleware added.
fn split_request<T>(mut request: Request<T>) -> Result<(Call, T), Status> {
    let call = request.extensions_mut().remove::<Call>();
    let call = call.ok_or_else(|| error::internal("the call was not authenticated"))?;
    Ok((call, request.into_inner()))
}

/// The workspace of a request about sandboxes. If a backend names none, it means its own.
fn workspace_or_own<'a>(call: &'a Call, named: &'a str) -> &'a str {
    match call.caller.backend() {
        Some(backend) if named.is_empty() => backend.workspace.as_str(),
        Some(_) | None => named,
    }
}

/// Decodes a duration for which 0 means the default.
fn duration(ms: u64) -> Option<Duration> {
    (ms != 0).then(|| Duration::from_millis(ms))
}

/// Decodes a time for which 0 means that a value does not expire.
fn expiry(at_ms: u64) -> Option<CalendarMs> {
    (at_ms != 0).then_some(CalendarMs(at_ms))
}

/// Encodes a new secret; empty if there is none.
fn secret_text(secret: Option<&Secret>) -> String {
    let text = secret.and_then(Secret::expose_str);
    text.unwrap_or_default().to_owned()
}

/// Decodes the workspace and the name of an object.
fn named(workspace: &str, field: &str, name: &str) -> Result<(Workspace, Name), Error> {
    let mut fields = RequestValidator::default();
    let workspace = fields.workspace(workspace);
    let name = fields.parse(field, name);
    fields.finish(|| Some((workspace?, name?)))
}

/// Decodes a workspace, for a request that has no other field to check.
fn workspace(text: &str) -> Result<Workspace, Error> {
    let mut fields = RequestValidator::default();
    let workspace = fields.workspace(text);
    fields.finish(|| workspace)
}
