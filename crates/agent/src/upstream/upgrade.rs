//! Connections that switch to another protocol, such as WebSocket
//! ([RFC 9110 §7.8](https://www.rfc-editor.org/rfc/rfc9110#section-7.8)).

use bytes::{Bytes, BytesMut};
use http::header::{CONNECTION, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::sync::Notify;

use crate::upstream::echo::{EchoDetector, EchoedToken};
use crate::upstream::lease::{self, Lease};
use crate::upstream::time_limits::{TimeLimits, log_cut};

/// Size in bytes of the buffer of each direction.
const BUFFER_SIZE: usize = 16 << 10;
/// Upgrades that are not passed on, because they carry further requests that the agent could
/// neither check nor add tokens to.
const CARRY_HTTP: [&str; 4] = ["h2c", "h2", "http", "tls"];

/// A program's request to switch protocols.
pub(crate) struct Upgrade {
    protocols: Vec<HeaderValue>,
    program: OnUpgrade,
}

impl Upgrade {
    /// `None` if the request has no upgrade that is passed on.
    pub(crate) fn from_request(head: &Parts) -> Option<Self> {
        let program = head.extensions.get::<OnUpgrade>()?.clone();
        let words = |name| {
            let values = head.headers.get_all(name).into_iter();
            let words = values
                .filter_map(|v| v.to_str().ok())
                .flat_map(|v| v.split([',', '/']));
            words.map(|word| word.trim().to_ascii_lowercase())
        };
        let is_passed_on = words(CONNECTION).any(|word| word == "upgrade")
            && !words(UPGRADE).any(|word| CARRY_HTTP.contains(&word.as_str()));
        let protocols = protocols(&head.headers);
        (is_passed_on && !protocols.is_empty()).then_some(Self { protocols, program })
    }

    /// Asks the upstream for the same protocols.
    pub(crate) fn request(&self, headers: &mut HeaderMap) {
        announce(&self.protocols, headers);
    }

    /// Copies bytes in both directions until both sides are done. Stops early at a time limit, when
    /// the sandbox loses its access (`lease`), or if the API sends back a token that must not reach
    /// the program (`echoes`).
    pub(crate) async fn relay(
        self,
        upstream: OnUpgrade,
        mut echoes: EchoDetector,
        limits: TimeLimits,
        lease: Option<Lease>,
    ) {
        let Ok((program, upstream)) = tokio::try_join!(self.program, upstream) else {
            return;
        };
        let host = echoes.host().to_owned();

        let (from_program, to_program) = split(TokioIo::new(program));
        let (from_upstream, to_upstream) = split(TokioIo::new(upstream));
        let activity = Notify::new();

        let silence = async {
            loop {
                tokio::select! {
                    biased;
                    () = activity.notified() => {}
                    why = limits.silence() => return why,
                }
            }
        };

        let copying = async {
            tokio::try_join!(
                copy(from_program, to_upstream, None, &activity),
                copy(from_upstream, to_program, Some(&mut echoes), &activity),
            )
        };
        tokio::select! {
            // The detector logs the token that it blocks.
            _ = copying => {}
            why = lease::ended(lease.as_ref()) => log_cut(&host, why.message),
            why = silence => log_cut(&host, why),
            why = limits.over() => log_cut(&host, why),
        }
    }
}

/// The values of `Upgrade`.
pub(crate) fn protocols(headers: &HeaderMap) -> Vec<HeaderValue> {
    headers.get_all(UPGRADE).iter().cloned().collect()
}

/// Adds the hop-by-hop headers of an upgrade to these protocols.
pub(crate) fn announce(protocols: &[HeaderValue], headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    for protocol in protocols {
        headers.append(UPGRADE, protocol.clone());
    }
}

/// Copies one direction until either side closes it.
async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut echoes: Option<&mut EchoDetector>,
    activity: &Notify,
) -> Result<(), EchoedToken> {
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(BUFFER_SIZE);
        let is_last = !matches!(from.read_buf(&mut buffer).await, Ok(1..));
        activity.notify_one();
        let data: Bytes = match &mut echoes {
            Some(echoes) if is_last => echoes.rest(),
            Some(echoes) => echoes.pass(buffer.split().freeze())?,
            None => buffer.split().freeze(),
        };
        if to.write_all(&data).await.is_err() || to.flush().await.is_err() || is_last {
            // The other side may be gone already.
            let _ = to.shutdown().await;
            return Ok(());
        }
    }
}
