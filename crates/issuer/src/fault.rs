//! Faults that a test scripts for the test issuer's token endpoint, to see how Evermint handles
//! slow, lost and malformed responses.
//!
//! What matters most about a fault is whether it strikes before or after the request is
//! *processed*. Processing spends the refresh token, so a response that is lost afterwards takes
//! the only copy of the next one with it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A fault for matching token requests.
///
/// In JSON (`POST /admin/fault`):
/// `{"client":"rt-007","grant":"refresh_token","mode":"drop_after","count":1}`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fault {
    /// Only requests of this client; `None` matches any.
    #[serde(default)]
    pub client: Option<String>,
    /// Only this `grant_type`; `None` matches any.
    #[serde(default)]
    pub grant: Option<String>,
    /// Number of requests; `None` means until the fault is cleared.
    #[serde(default)]
    pub count: Option<u32>,
    /// Effect of the fault.
    #[serde(flatten)]
    pub mode: Mode,
}

impl Fault {
    /// A fault for the next request of `client`.
    pub fn once(client: impl Into<String>, mode: Mode) -> Self {
        Self {
            client: Some(client.into()),
            grant: None,
            count: Some(1),
            mode,
        }
    }

    /// A fault for every request of `client` until it is cleared.
    pub fn always(client: impl Into<String>, mode: Mode) -> Self {
        Self {
            count: None,
            ..Self::once(client, mode)
        }
    }

    /// A fault for every request of every client until it is cleared.
    pub fn everybody(mode: Mode) -> Self {
        Self {
            client: None,
            grant: None,
            count: None,
            mode,
        }
    }
}

/// Effect on a request. `DropBefore` and `Status` do not process the request; all other modes do,
/// so that its refresh token is spent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "mode", rename_all = "snake_case")]
pub enum Mode {
    /// Holds the request until it is released, then processes it, also if the client has
    /// disconnected.
    HoldBefore,
    /// Processes the request, then holds the response until it is released.
    HoldAfter,
    /// Closes the connection without processing the request.
    DropBefore,
    /// Processes the request, then closes the connection without a response.
    DropAfter,
    /// Processes the request, then delays the response.
    DelayAfter {
        /// Milliseconds.
        ms: u64,
    },
    /// Returns this response without processing the request.
    Status {
        /// The HTTP status.
        status: u16,
        /// More headers, such as `retry-after`.
        #[serde(default)]
        headers: BTreeMap<String, String>,
        /// The body: a JSON string is sent as text, anything else as JSON.
        #[serde(default = "unavailable")]
        body: serde_json::Value,
    },
    /// Processes the request, then sends half of the body and closes the connection.
    Torn,
}

impl Mode {
    /// A response with this status, no extra headers, and the OAuth error
    /// `temporarily_unavailable`.
    pub fn status(status: u16) -> Self {
        Self::Status {
            status,
            headers: BTreeMap::new(),
            body: unavailable(),
        }
    }

    /// 429 with `Retry-After` in seconds.
    pub fn too_many_requests(retry_after_seconds: u64) -> Self {
        let headers = BTreeMap::from([("retry-after".to_owned(), retry_after_seconds.to_string())]);
        Self::Status {
            status: 429,
            headers,
            body: serde_json::json!({ "error": "slow_down" }),
        }
    }

    /// The name in JSON.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::HoldBefore => "hold_before",
            Self::HoldAfter => "hold_after",
            Self::DropBefore => "drop_before",
            Self::DropAfter => "drop_after",
            Self::DelayAfter { .. } => "delay_after",
            Self::Status { .. } => "status",
            Self::Torn => "torn",
        }
    }
}

fn unavailable() -> serde_json::Value {
    serde_json::json!({ "error": "temporarily_unavailable" })
}

/// How a held request continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Release {
    /// The request is processed, or its response is sent.
    #[default]
    Answer,
    /// The connection is closed; a request that was held before its processing stays unprocessed.
    Drop,
}

/// Faults that wait for a request, in order.
#[derive(Default)]
pub(crate) struct Script(Vec<Fault>);

impl Script {
    pub(crate) fn add(&mut self, fault: Fault) {
        self.0.push(fault);
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Removes the faults for one client. With `None`, removes those that name no client.
    pub(crate) fn clear_of(&mut self, client: Option<&str>) {
        self.0.retain(|fault| fault.client.as_deref() != client);
    }

    /// Returns the first matching fault, and reduces its count.
    pub(crate) fn take(&mut self, client: Option<&str>, grant: Option<&str>) -> Option<Mode> {
        let fits = |wanted: &Option<String>, got: Option<&str>| {
            wanted.is_none() || wanted.as_deref() == got
        };
        let at = self
            .0
            .iter()
            .position(|fault| fits(&fault.client, client) && fits(&fault.grant, grant))?;
        let fault = &mut self.0[at];
        let mode = fault.mode.clone();
        match &mut fault.count {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) => drop(self.0.remove(at)),
            None => {}
        }
        Some(mode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_applies_to_its_client_and_grant_as_often_as_it_says() {
        let mut script = Script::default();
        let json =
            r#"{"client":"a","grant":"refresh_token","mode":"delay_after","ms":5,"count":2}"#;
        script.add(serde_json::from_str(json).unwrap());
        assert_eq!(script.take(Some("b"), Some("refresh_token")), None);
        assert_eq!(script.take(Some("a"), Some("client_credentials")), None);
        for _ in 0..2 {
            assert_eq!(
                script.take(Some("a"), Some("refresh_token")),
                Some(Mode::DelayAfter { ms: 5 })
            );
        }
        assert_eq!(script.take(Some("a"), Some("refresh_token")), None);
    }

    #[test]
    fn the_faults_of_one_client_are_forgotten_and_no_others() {
        let mut script = Script::default();
        script.add(Fault::once("a", Mode::HoldBefore));
        script.add(Fault::once("b", Mode::HoldBefore));
        script.add(Fault::everybody(Mode::Torn));
        script.clear_of(Some("a"));
        assert_eq!(script.take(Some("a"), None), Some(Mode::Torn));
        script.clear_of(None);
        assert_eq!(script.take(Some("a"), None), None);
        assert_eq!(script.take(Some("b"), None), Some(Mode::HoldBefore));
    }

    #[test]
    fn a_name_is_the_same_in_json_and_in_history() {
        for mode in [Mode::HoldBefore, Mode::Torn, Mode::status(503)] {
            assert_eq!(serde_json::to_value(&mode).unwrap()["mode"], mode.name());
        }
    }
}
