//! The least HTTP/1.1 client that works, so that the load leaves the CPU to the servers.

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// One connection, with one request at a time.
pub(crate) struct Connection {
    stream: TcpStream,
    response: Vec<u8>,
}

/// The text of a request to the server at `url`, with one more header.
pub(crate) fn request(method: &str, url: &str, path: &str, header: &str, body: &str) -> String {
    let host = url.trim_start_matches("http://");
    let length = match body.len() {
        0 => String::new(),
        length => format!("content-length: {length}\r\n"),
    };
    format!("{method} {path} HTTP/1.1\r\nhost: {host}\r\n{header}\r\n{length}\r\n{body}")
}

impl Connection {
    pub(crate) async fn open(url: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(url.trim_start_matches("http://")).await?;
        stream.set_nodelay(true)?;
        let response = Vec::with_capacity(4_096);
        Ok(Self { stream, response })
    }

    /// Returns the body of a successful response, which must not be chunked.
    pub(crate) async fn send(&mut self, request: &str) -> anyhow::Result<&[u8]> {
        self.stream.write_all(request.as_bytes()).await?;
        self.response.clear();
        let start = loop {
            self.fill().await?;
            if let Some(end) = self.response.windows(4).position(|w| w == b"\r\n\r\n") {
                break end + 4;
            }
        };
        let head = std::str::from_utf8(&self.response[..start])?;
        ensure!(head.starts_with("HTTP/1.1 2"), "{head}");
        let mut fields = head.lines().filter_map(|line| line.split_once(": "));
        let length = fields.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
        let length: usize = if head.starts_with("HTTP/1.1 204") {
            0
        } else {
            length.context("a response without a length")?.1.parse()?
        };
        while self.response.len() < start + length {
            self.fill().await?;
        }
        Ok(&self.response[start..])
    }

    async fn fill(&mut self) -> anyhow::Result<()> {
        let read = self.stream.read_buf(&mut self.response).await?;
        ensure!(read > 0, "the server closed the connection");
        Ok(())
    }
}
