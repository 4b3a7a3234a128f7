//! Incoming TLS connections.

use std::io;

use futures::{Stream, StreamExt as _, stream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::{ConnectionLimiter, LimitedStream, ServerConfigs};

/// Accepts TLS on the connections of `tcp`, each with the newest configuration. Handshakes run in
/// parallel; the limiter limits their number and duration.
pub fn incoming(
    tcp: ConnectionLimiter,
    configs: ServerConfigs,
) -> impl Stream<Item = io::Result<TlsStream<LimitedStream>>> {
    let server = (tcp, configs, JoinSet::new());
    stream::unfold(server, |(mut tcp, configs, mut handshakes)| async move {
        loop {
            tokio::select! {
                accepted = tcp.next() => match accepted? {
                    Ok(mut stream) => {
                        stream.begin_handshake();
                        let acceptor = TlsAcceptor::from(configs.borrow().clone());
                        handshakes.spawn(async move {
                            let mut stream = acceptor.accept(stream).await?;
                            let (limited, tls) = stream.get_mut();
                            let state = tls.process_new_packets().map_err(io::Error::other)?;
                            limited.end_handshake(state.plaintext_bytes_to_read());
                            io::Result::Ok(stream)
                        });
                    }
                    Err(error) => return Some((Err(error), (tcp, configs, handshakes))),
                },
                Some(ended) = handshakes.join_next() => match ended {
                    Ok(Ok(stream)) => return Some((Ok(stream), (tcp, configs, handshakes))),
                    Ok(Err(error)) => {
                        tracing::debug!(%error, "TLS handshake failed");
                        // A health check over TCP only closes its connection.
                        let is_refusal = error.kind() == io::ErrorKind::InvalidData;
                        if let Some(report) = tcp.on_drop.as_ref().filter(|_| is_refusal) {
                            report("tls");
                        }
                    }
                    Err(error) => tracing::error!(%error, "TLS handshake task failed"),
                },
            }
        }
    })
}
