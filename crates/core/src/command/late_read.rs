//! The command that records an operator's read of a secret after the first attempt has failed.
//!
//! A replica serves an operator's read of a secret even without a leader, and cannot write the
//! audit record then. It keeps a `RecordLateRead` instead, which includes the time of the read, and
//! proposes that later.

use serde::{Deserialize, Serialize};

use super::{Access, Command};
use crate::involved::Involved;
use crate::state::State;
use crate::time::CalendarMs;

/// Writes the audit record of an earlier read. It contains names, because the provider or the
/// sandbox may have been deleted since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLateRead {
    /// What the operator has received.
    pub secret: ReadSecret,
    /// The name of the token or the sandbox, as the audit record shows it.
    pub object: String,
    /// The providers and the user whose tokens were read, and the time of the read.
    pub involved: Involved,
}

/// The secrets that a replica serves without a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadSecret {
    /// The live token of one credential.
    Token,
    /// A stored response of an issuer.
    IssuerResponse,
    /// The live tokens of a sandbox.
    Bundle,
    /// The live tokens of a sandbox with a limited lifetime.
    TaskBundle,
}

impl RecordLateRead {
    /// Builds the command that can later replace `command`, an ordinary record of a read, with the
    /// names from `state`. `None` if `command` records no read, or its object does not exist.
    pub fn in_place_of(command: &Command, state: &State, read_at: CalendarMs) -> Option<Self> {
        let mut late = match command {
            Command::RecordTokenRead(read) => {
                let provider = state.providers.get(&read.credential.provider)?;
                Self {
                    secret: if read.is_response {
                        ReadSecret::IssuerResponse
                    } else {
                        ReadSecret::Token
                    },
                    object: provider.audited_token(&read.credential.key),
                    involved: Involved::from_provider(provider),
                }
            }
            Command::RecordAccess(read) if read.access == Access::BundleRead => {
                let sandbox = state.sandboxes.get(&read.sandbox)?;
                Self {
                    secret: if sandbox.expires_at.is_some() {
                        ReadSecret::TaskBundle
                    } else {
                        ReadSecret::Bundle
                    },
                    object: format!("{}/{}", sandbox.workspace, sandbox.name),
                    involved: Involved::from_sandbox(state, sandbox, &sandbox.providers),
                }
            }
            _ => return None,
        };
        late.involved.read_at = Some(read_at);
        Some(late)
    }
}
