//! Model calls to the vendor's own host, through the agent's proxy. The proxy terminates TLS, adds
//! the token, and uses TLS again. nginx does the same as a reverse proxy, which saves the `CONNECT`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use evermint_mocks::{Gateway, TlsFront, bundle, credential, token};
use evermint_proto::v1;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Request, StatusCode};
use http_body_util::Full;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::agent::Agent;
use crate::calls::TOKEN;
use crate::cluster::{evermint, free};
use crate::measure::{closed_loop, say};
use crate::model_calls::{
    CALLERS, Workload, median_text, read_response, reverse_proxy, start_api, workloads,
};
use crate::nginx;
use crate::process::Process;

/// The name in the API's certificate.
const API_HOST: &str = "localhost";
const PLACEHOLDER: &str = "Bearer openshell:resolve:env:v1_API_TOKEN";

/// Whether a caller uses its connection again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Connections {
    Kept,
    OnePerCall,
}

pub(crate) async fn run(step: Duration, rounds: usize, baseline: Option<&Path>) -> Result<()> {
    say(format_args!(
        "\nModel calls through the proxy, with TLS on both sides and {CALLERS} callers"
    ));
    say("workload        calls/s  / nginx  goal  CPU / nginx  / baseline");

    let [small, prompt, events] = workloads();
    let new_connection = Workload {
        name: "new connection",
        ..small.clone()
    };
    for (workload, connections, goal) in [
        (small, Connections::Kept, 0.9),
        (prompt, Connections::Kept, 0.95),
        (events, Connections::Kept, 0.9),
        (new_connection, Connections::OnePerCall, 1.0),
    ] {
        let workload = Workload { goal, ..workload };
        compare(&workload, connections, step, rounds, baseline).await?;
    }
    Ok(())
}

/// Measures the agent and its peers in turn, and prints the median of each ratio.
async fn compare(
    workload: &Workload,
    connections: Connections,
    step: Duration,
    rounds: usize,
    baseline: Option<&Path>,
) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let api = TlsFront::before(start_api(workload).await?).await;
    let gateway = start_gateway(&api).await;

    let (agent, to_agent) = start_agent(evermint()?, &gateway, &api, dir.path()).await?;
    let other = match baseline {
        Some(program) => {
            Some(start_agent(Command::new(program), &gateway, &api, dir.path()).await?)
        }
        None => None,
    };
    let peer = if nginx::is_installed() {
        Some(start_nginx(&api, dir.path()).await?)
    } else {
        None
    };

    let (mut rates, mut to_nginx, mut to_baseline) = (Vec::new(), Vec::new(), Vec::new());
    let (mut our_cost, mut nginx_cost) = (Cost::default(), Cost::default());
    let measure = async |process: &Process, way: &Way, cost: &mut Cost| {
        rate(process, way, workload, connections, step, cost).await
    };
    for _ in 0..rounds {
        let ours = measure(&agent.process, &to_agent, &mut our_cost).await?;
        rates.push(ours);
        if let Some((process, way)) = &peer {
            to_nginx.push(ours / measure(process, way, &mut nginx_cost).await?);
        }
        if let Some((other, way)) = &other {
            to_baseline.push(ours / measure(&other.process, way, &mut Cost::default()).await?);
        }
    }

    // The kernel counts CPU time in steps of 10 ms, so the ratio is taken from all rounds together.
    let cpu = match peer {
        Some(_) => format!("{:.2}", our_cost.per_call() / nginx_cost.per_call()),
        None => "-".to_owned(),
    };
    say(format_args!(
        "{:<14}  {:>7}  {:>7}  {:>4}  {cpu:>11}  {:>10}",
        workload.name,
        median_text(rates, 0),
        median_text(to_nginx, 2),
        workload.goal,
        median_text(to_baseline, 2),
    ));
    Ok(())
}

/// A proxy's CPU time for a number of calls.
#[derive(Default)]
struct Cost {
    cpu: Duration,
    calls: u32,
}

impl Cost {
    fn per_call(&self) -> f64 {
        self.cpu.as_secs_f64() / f64::from(self.calls)
    }
}

/// Returns the calls per second through the proxy in `process`, and adds them to `cost`.
async fn rate(
    process: &Process,
    way: &Way,
    workload: &Workload,
    connections: Connections,
    step: Duration,
    cost: &mut Cost,
) -> Result<f64> {
    let mut callers = Vec::new();
    for _ in 0..CALLERS {
        callers.push(way.connect().await?);
    }
    let request = Request::post("/v1/chat/completions")
        .header(HOST, &way.authority)
        .header(AUTHORIZATION, PLACEHOLDER)
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(workload.request.clone()))?;

    let calls = Arc::new(AtomicU32::new(0));
    let (way, counter, expected_size) = (way.clone(), Arc::clone(&calls), workload.response.len());
    let cpu_before = process.cpu()?;
    let sample = closed_loop(callers, step, move |mut connection| {
        let (way, request, counter) = (way.clone(), request.clone(), Arc::clone(&counter));
        async move {
            connection.ready().await?;
            read_response(connection.send_request(request).await?, expected_size).await?;
            counter.fetch_add(1, Ordering::Relaxed);

            match connections {
                Connections::Kept => Ok(connection),
                Connections::OnePerCall => way.connect().await,
            }
        }
    })
    .await?;

    cost.cpu += process.cpu()? - cpu_before;
    cost.calls += calls.load(Ordering::Relaxed);
    Ok(sample.per_second)
}

/// How a caller reaches the API through one proxy.
#[derive(Clone)]
struct Way {
    proxy: SocketAddr,
    /// The API's host and port.
    authority: String,
    needs_tunnel: bool,
    tls: TlsConnector,
}

impl Way {
    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>> {
        let mut stream = TcpStream::connect(self.proxy).await?;
        stream.set_nodelay(true)?;
        if self.needs_tunnel {
            open_tunnel(&mut stream, &self.authority).await?;
        }

        let stream = self.tls.connect(API_HOST.try_into()?, stream).await?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

async fn open_tunnel(stream: &mut TcpStream, authority: &str) -> Result<()> {
    let request = format!("CONNECT {authority} HTTP/1.1\r\nhost: {authority}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;

    // The client speaks first in TLS, so nothing follows the response's head.
    let mut head = Vec::with_capacity(256);
    while !head.ends_with(b"\r\n\r\n") {
        ensure!(
            stream.read_buf(&mut head).await? > 0,
            "the proxy has closed"
        );
    }
    let status = head.split(|byte| *byte == b' ').nth(1);
    ensure!(
        status == Some(StatusCode::OK.as_str().as_bytes()),
        "{}",
        String::from_utf8_lossy(&head)
    );
    Ok(())
}

/// A client that trusts `pem`. Like Python's and Node's, it resumes no session.
fn connector(pem: &[u8]) -> Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pem)?)?;

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config).into())
}

async fn start_gateway(api: &TlsFront) -> Gateway {
    let mut served = credential("api", "API_TOKEN", token("API_TOKEN", TOKEN, 1, None));
    served.endpoints.push(v1::EndpointBinding {
        host: API_HOST.to_owned(),
        port: api.port().into(),
        ..v1::EndpointBinding::default()
    });

    let gateway = Gateway::start().await;
    gateway.serve(bundle(1, Vec::new(), vec![served]));
    gateway
}

async fn start_agent(
    program: Command,
    gateway: &Gateway,
    api: &TlsFront,
    dir: &Path,
) -> Result<(Agent, Way)> {
    let api_certificate = dir.join("api.pem");
    std::fs::write(&api_certificate, api.certificate())?;
    let trust = format!("--upstream-ca={}", api_certificate.display());
    let agent = Agent::start(program, gateway, &[&trust]).await?;

    let way = Way {
        proxy: agent.address,
        authority: format!("{API_HOST}:{}", api.port()),
        needs_tunnel: true,
        tls: connector(&agent.certificate()?)?,
    };
    Ok((agent, way))
}

async fn start_nginx(api: &TlsFront, dir: &Path) -> Result<(Process, Way)> {
    // The same curve as in the agent's certificates.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = rcgen::CertificateParams::new([API_HOST.to_owned()])?.self_signed(&key)?;
    let pem = dir.join("nginx.pem");
    std::fs::write(&pem, certificate.pem() + &key.serialize_pem())?;

    let address = free()?;
    let servers = format!(
        "ssl_protocols TLSv1.3; proxy_ssl_protocols TLSv1.3; ssl_certificate {pem}; ssl_certificate_key {pem}; {}",
        reverse_proxy(
            &format!("{address} ssl"),
            "https",
            &format!("127.0.0.1:{}", api.port())
        ),
        pem = pem.display(),
    );
    let way = Way {
        proxy: address,
        authority: format!("{API_HOST}:{}", api.port()),
        needs_tunnel: false,
        tls: connector(certificate.pem().as_bytes())?,
    };
    Ok((nginx::start(dir, address, &servers).await?, way))
}
