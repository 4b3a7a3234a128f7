//! Exports one trace for each mint by OTLP. The ticket of the mint is the id of the trace, so each
//! replica adds its spans without a message to the others.
//!
//! | span | replica | time |
//! | --- | --- | --- |
//! | `ticket` | owner | from the request for the ticket to the answer of the leader; the parent of the others |
//! | `mint` | owner | the request to the issuer |
//! | `commit` | owner | until a majority has stored the result |
//! | `serve` | each | the moment at which it has the new token |

use std::sync::Arc;
use std::time::SystemTime;

use anyhow::Result;
use evermint_core::command::Command;
use evermint_core::credential::TicketEnd;
use evermint_core::id::{CredentialId, ReplicaId, TicketId};
use evermint_core::port::{StateView, Touched};
use evermint_core::record::Key;
use evermint_process::otlp::start_export;
use futures::StreamExt as _;
use opentelemetry::trace::{
    SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::SpanData;
use tokio::sync::mpsc;
use uuid::Uuid;

/// Adds spans of this replica. The export never delays a mint.
#[derive(Clone)]
pub(crate) struct Traces(mpsc::Sender<SpanData>);

/// A part of a mint.
pub(crate) struct MintStep {
    name: &'static str,
    ticket: TicketId,
    credential: CredentialId,
    start: SystemTime,
}

impl MintStep {
    /// A step that begins now.
    pub(crate) fn new(name: &'static str, credential: &CredentialId, ticket: TicketId) -> Self {
        Self {
            name,
            ticket,
            credential: credential.clone(),
            start: SystemTime::now(),
        }
    }

    /// The step that a command belongs to, if it is one of a mint.
    pub(crate) fn from_command(command: &Command) -> Option<Self> {
        match command {
            Command::GrantTicket(c) => Some(Self::new("ticket", &c.credential, c.ticket)),
            Command::CommitMint(c) => Some(Self::new("commit", &c.credential, c.ticket)),
            Command::FailMint(c) => Some(Self::new("commit", &c.credential, c.ticket)),
            _ => None,
        }
    }
}

impl Traces {
    /// Exports to `endpoint` as long as there is a clone.
    ///
    /// # Errors
    /// If the endpoint is not a URL.
    pub(crate) fn start(endpoint: &str, replica: ReplicaId) -> Result<Self> {
        let (spans, _) = start_export(endpoint, "evermint", replica.to_string())?;
        Ok(Self(spans))
    }

    /// Ends a step now.
    pub(crate) fn add(&self, step: MintStep, problem: Option<String>) {
        // The ids of the trace and of its root span come from the ticket, so every replica derives
        // the same ones.
        let ticket = step.ticket.0.to_be_bytes();
        let trace = TraceId::from_bytes(ticket);
        let [.., a, b, c, d, e, f, g, h] = ticket;
        let root = SpanId::from_bytes([a, b, c, d, e, f, g, h]);
        let (id, parent) = match step.name {
            "ticket" => (root, SpanId::INVALID),
            _ => {
                let (_, random) = Uuid::new_v4().as_u64_pair();
                (SpanId::from_bytes(random.to_be_bytes()), root)
            }
        };

        let flags = TraceFlags::SAMPLED;
        let span = SpanData {
            span_context: SpanContext::new(trace, id, flags, false, TraceState::NONE),
            parent_span_id: parent,
            parent_span_is_remote: step.name == "serve",
            span_kind: SpanKind::Internal,
            name: step.name.into(),
            start_time: step.start,
            end_time: SystemTime::now(),
            attributes: vec![KeyValue::new("credential", step.credential.to_string())],
            dropped_attributes_count: 0,
            events: Default::default(),
            links: Default::default(),
            status: problem.map_or(Status::Unset, Status::error),
            instrumentation_scope: InstrumentationScope::builder("evermint").build(),
        };

        // Drops the span if the export queue is full.
        let _ = self.0.try_send(span);
    }

    /// Adds a span for each new token that this replica gets.
    pub(crate) async fn follow(self, view: Arc<dyn StateView>) {
        let mut changes = view.changes();
        let mut position = view.state().meta.position;
        while let Some(change) = changes.next().await {
            let keys = match &change.touched {
                Touched::Keys(keys) => keys.as_slice(),
                Touched::Everything => &[],
            };
            for key in keys {
                if let Key::Credential(id) = key
                    && let Some(credential) = change.state.credentials.get(id)
                    && let Some(value) = &credential.value
                    && value.position > position
                    && let Some(settled) = &credential.settled
                    && matches!(settled.end, TicketEnd::Committed(_))
                {
                    self.add(MintStep::new("serve", id, settled.ticket), None);
                }
            }
            position = change.state.meta.position;
        }
    }
}
