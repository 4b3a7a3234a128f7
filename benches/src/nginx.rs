//! Runs nginx as a peer, in one process and without logs.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::process::Process;

const START_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn is_installed() -> bool {
    Command::new("nginx").arg("-v").output().is_ok()
}

/// Starts nginx with `servers` in its `http` block, and waits until it listens at `address`.
pub(crate) async fn start(
    dir: &Path,
    address: SocketAddr,
    servers: &str,
) -> anyhow::Result<Process> {
    let at = dir.display();
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary
        .map(|kind| format!("{kind}_temp_path {at};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; user root root; pid {at}/nginx.pid; events {{}}
         http {{ access_log off; keepalive_requests 1000000000; {temporary} {servers} }}"
    );
    let file = dir.join("nginx.conf");
    std::fs::write(&file, config)?;

    let mut command = Command::new("nginx");
    command.args(["-e", "stderr", "-c"]).arg(file);
    let process = Process::start(&mut command, &dir.join("nginx.log"));

    let listening = async {
        while TcpStream::connect(address).await.is_err() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(START_TIMEOUT, listening)
        .await
        .context("nginx does not start")?;
    Ok(process)
}
