//! Sends the user's browser to the login page, and receives its redirect: on a port of this
//! computer, or pasted into the terminal.

use std::io::IsTerminal;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use evermint_core::profile::login::LoginRules;
use evermint_minter::{BrowserLogin, LoginError, LoginGrant, RedirectUri};
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use url::Url;

use super::args::PageOpener;

/// Maximum size of a redirected request in bytes, and the time to read it. Browsers send all
/// cookies of `localhost`.
const REQUEST_MAX: usize = 64 * 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

type RedirectResult<E> = Result<<E as PendingLogin>::Outcome, LoginError>;

/// A login that waits for its redirect.
pub(super) trait PendingLogin: Send + Sync + 'static {
    type Outcome: Send;

    /// Fails with [`LoginError::Foreign`] if the URL does not belong to this login.
    fn redirected(&self, url: &Url) -> Result<Self::Outcome, LoginError>;
}

impl PendingLogin for BrowserLogin {
    type Outcome = LoginGrant;

    fn redirected(&self, url: &Url) -> Result<LoginGrant, LoginError> {
        Ok(LoginGrant {
            material: self.material(url)?,
            connection: self.connection(url),
        })
    }
}

/// A redirect URI, with its open port if it is on this computer.
pub(super) struct Redirect {
    pub uri: RedirectUri,
    listener: Option<TcpListener>,
}

impl Redirect {
    /// The URI that the user has `chosen`, or one that the service accepts.
    pub(super) fn select(chosen: Option<&str>, rules: &LoginRules) -> Result<RedirectUri> {
        let Some(chosen) = chosen else {
            return RedirectUri::usual(rules).ok_or_else(|| {
                advised(
                    "this service accepts only https redirect URIs",
                    "set login.public_url on the replicas; or register the URL of any page of \
                     yours there and add --redirect-uri URL; after the login, paste the browser's \
                     address here",
                )
            });
        };
        let uri: RedirectUri = chosen.parse().context("the stored redirect URI")?;
        if let Some(objection) = uri.objection(rules) {
            note(&format!("warning: this service {objection}"));
        }
        Ok(uri)
    }

    /// A URI at which another program receives the redirect.
    pub(super) fn remote(uri: RedirectUri) -> Self {
        let listener = None;
        Self { uri, listener }
    }

    /// Opens the port of a URI on this computer; a free one if it has none.
    pub(super) async fn open(uri: RedirectUri) -> Result<Self> {
        if !uri.is_local() {
            return Ok(Self::remote(uri));
        }

        let port = uri.url().port().unwrap_or(0);
        let host = match uri.url().host_str().unwrap_or_default() {
            "localhost" => "127.0.0.1",
            host => host.trim_matches(['[', ']']),
        };
        let listener = TcpListener::bind((host, port)).await.map_err(|error| {
            advised(
                format!("cannot listen on {host}:{port} for the redirect: {error}"),
                "stop the program that uses the port, or register another port and add \
                 --redirect-uri",
            )
        })?;
        Ok(Self {
            uri: uri.or_port(listener.local_addr()?.port()),
            listener: Some(listener),
        })
    }

    /// Like [`open`](Self::open), for a client that the user has registered: says which URI it
    /// needs.
    pub(super) async fn announce(uri: RedirectUri) -> Result<Self> {
        let any_port = if uri.is_local() && uri.url().port().is_none() {
            " (with any port; if the issuer needs a fixed one, add --redirect-uri)"
        } else {
            ""
        };
        note(&format!(
            "register this redirect URI for the client at the issuer: {uri}{any_port}"
        ));
        Self::open(uri).await
    }

    /// Shows the login page, and waits for the redirect. The local port and the terminal are
    /// watched at the same time, and the first valid redirect wins.
    pub(super) async fn receive<E: PendingLogin>(
        self,
        login: E,
        page: &Url,
        opener: PageOpener,
    ) -> Result<E::Outcome> {
        let can_paste = self.listener.is_none() || std::io::stdin().is_terminal();
        note(&format!("log in at {page}"));
        if opener == PageOpener::Evermint {
            open(page);
        }

        let login = Arc::new(login);
        let (outcomes, mut redirected) = mpsc::channel(1);
        if can_paste {
            note(match self.listener {
                Some(_) => {
                    "if the browser runs on another computer, it cannot load the last page: paste its address here"
                }
                None => "then paste the address of the last page here",
            });
            // The runtime would wait for a blocking task before the program ends.
            let (login, outcomes) = (Arc::clone(&login), outcomes.clone());
            std::thread::spawn(move || read_pasted(&*login, &outcomes));
        }
        match self.listener {
            Some(listener) => drop(tokio::spawn(listen(listener, login, self.uri, outcomes))),
            None => drop(outcomes),
        }

        let grant = redirected.recv().await.ok_or_else(|| {
            usage(
                "nothing can receive the redirect: paste the address of the last page into \
                 standard input",
            )
        })?;
        Ok(grant?)
    }
}

/// Opens the page in the user's browser, if there is a screen.
fn open(page: &Url) {
    let has_screen = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    let program = if cfg!(target_os = "macos") {
        "open"
    } else if has_screen {
        "xdg-open"
    } else {
        return;
    };
    let mut command = std::process::Command::new(program);
    command.arg(page.as_str()).stdin(Stdio::null());
    // The address is printed, too, so a missing browser is no problem.
    let _ = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
}

/// Serves the browser when the issuer redirects it back. Each connection has its own task, because
/// browsers open several, and send nothing on some of them.
async fn listen<E: PendingLogin>(
    listener: TcpListener,
    login: Arc<E>,
    base: RedirectUri,
    outcomes: mpsc::Sender<RedirectResult<E>>,
) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (login, base, outcomes) = (Arc::clone(&login), base.url().clone(), outcomes.clone());
        tokio::spawn(async move {
            let serving = serve_request(stream, &*login, &base);
            if let Ok(Some(result)) = tokio::time::timeout(REQUEST_TIMEOUT, serving).await {
                let _ = outcomes.send(result).await;
            }
        });
    }
}

/// Answers one request. `None` if it has nothing to do with this login.
async fn serve_request<E: PendingLogin>(
    mut stream: TcpStream,
    login: &E,
    base: &Url,
) -> Option<RedirectResult<E>> {
    let mut head = Vec::new();
    while !head.windows(4).any(|w| w == b"\r\n\r\n") {
        if head.len() > REQUEST_MAX || stream.read_buf(&mut head).await.ok()? == 0 {
            return None;
        }
    }

    let head = String::from_utf8_lossy(&head);
    let target = head.strip_prefix("GET ")?.split(' ').next()?;
    let url = base.join(target).ok()?;
    let result = match login.redirected(&url) {
        _ if url.path() != base.path() => None,
        Err(LoginError::Foreign) => None,
        result => Some(result),
    };

    let (status, text) = match &result {
        Some(Ok(_)) => ("200 OK", "You are logged in. You can close this window."),
        Some(Err(_)) => ("200 OK", "The login was refused. The terminal says why."),
        None => ("404 Not Found", "This page does not belong to the login."),
    };
    let length = text.len();
    let answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{text}"
    );
    // The login counts even if the browser is gone.
    let _ = stream.write_all(answer.as_bytes()).await;
    let _ = stream.shutdown().await;
    result
}

/// Reads the address to which the browser was redirected from standard input.
fn read_pasted<E: PendingLogin>(login: &E, outcomes: &mpsc::Sender<RedirectResult<E>>) {
    for line in std::io::stdin().lines().map_while(std::io::Result::ok) {
        let Ok(url) = line.trim().parse::<Url>() else {
            continue;
        };
        match login.redirected(&url) {
            Err(error @ LoginError::Foreign) => note(&error.to_string()),
            result => return drop(outcomes.blocking_send(result)),
        }
    }
}
