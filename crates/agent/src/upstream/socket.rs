//! A TCP connection to an API, which tells a dead network path from a pause.
//!
//! A request that is never acknowledged has to fail within a minute, because a VPN or NAT may have
//! forgotten the pooled connection. The same limit is too short for data that is sent in the middle
//! of an upload, a WebSocket or a gRPC stream: TCP doubles the time between retransmissions, so it
//! can need 90 seconds to recover from a pause of 45.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use evermint_net::tcp;
use http::{Response, StatusCode};
use hyper_util::client::legacy::connect::{Connected, Connection};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// How long data of a running stream may stay unacknowledged.
const STREAM_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(crate) struct UpstreamSocket {
    stream: TcpStream,
    running: RunningResponses,
    /// The socket's current limit for unacknowledged data.
    timeout: Duration,
    upload: Upload,
}

/// What the writes since the last read have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Upload {
    /// The send buffer has taken all data.
    Buffered,
    /// The send buffer is full.
    Blocked,
    /// The full buffer has taken more, so the peer has acknowledged a part of this upload.
    Acknowledged,
}

/// Counts the responses that a connection is delivering. hyper adds it to each response.
#[derive(Clone, Debug, Default)]
struct RunningResponses(Arc<AtomicUsize>);

/// Marks a response as running until it is dropped.
#[derive(Debug)]
pub(crate) struct RunningResponse(RunningResponses);

impl RunningResponse {
    pub(crate) fn begin<B>(response: &Response<B>) -> Option<Self> {
        let running = response.extensions().get::<RunningResponses>()?;
        running.0.fetch_add(1, Ordering::Relaxed);
        Some(Self(running.clone()))
    }

    /// After an upgrade, the stream runs for as long as the connection.
    pub(crate) fn note_upgrade<B>(response: &Response<B>) {
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && let Some(running) = response.extensions().get::<RunningResponses>()
        {
            running.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for RunningResponse {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl UpstreamSocket {
    pub(crate) fn new(stream: TcpStream) -> Self {
        tcp::detect_dead_path(&stream);
        Self {
            stream,
            running: RunningResponses::default(),
            timeout: tcp::DEAD_PATH_TIMEOUT,
            upload: Upload::Buffered,
        }
    }

    fn after_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.upload = match (self.upload, &written) {
            (Upload::Buffered, Poll::Pending) => Upload::Blocked,
            (Upload::Blocked, Poll::Ready(_)) => Upload::Acknowledged,
            (unchanged, _) => unchanged,
        };

        if self.upload == Upload::Acknowledged || self.running.0.load(Ordering::Relaxed) > 0 {
            self.set_timeout(STREAM_TIMEOUT);
        } else {
            self.set_timeout(tcp::DEAD_PATH_TIMEOUT);
        }
        written
    }

    fn set_timeout(&mut self, timeout: Duration) {
        if self.timeout != timeout {
            self.timeout = timeout;
            tcp::set_acknowledgement_timeout(&self.stream, timeout);
        }
    }
}

impl Connection for UpstreamSocket {
    fn connected(&self) -> Connected {
        Connected::new().extra(self.running.clone())
    }
}

impl AsyncRead for UpstreamSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.upload = Upload::Buffered;
        self.set_timeout(tcp::DEAD_PATH_TIMEOUT);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for UpstreamSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, data);
        self.after_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, data);
        self.after_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
