//! `evermint credential git`: the protocol of git credential helpers, as `git help credential` and
//! `git help gitcredentials` describe it.

use anyhow::{Result, bail};
use evermint_process::stdio;

use super::source::{CredentialSource, host_of, read_request, username};
use crate::common::gateways::ClientArgs;
use crate::helpers::tokens::FetchedToken;
use crate::personal::is_local;

#[derive(clap::Args, Debug)]
pub struct GitArgs {
    #[command(flatten)]
    source: CredentialSource,
    /// The host that gets the token, with its port if that is not 443. Other hosts get nothing.
    #[arg(long, default_value = "github.com", value_name = "HOST")]
    host: String,
    /// User name for the token. The default fits the host.
    #[arg(long, value_name = "NAME")]
    username: Option<String>,
    /// The operation that git asks for.
    #[arg(value_name = "get|store|erase")]
    operation: String,
}

/// The attributes of a request that matter here.
#[derive(Debug, Default, PartialEq, Eq)]
struct GitRequest {
    protocol: String,
    host: String,
    username: Option<String>,
}

impl GitRequest {
    /// Reads `KEY=VALUE` lines up to an empty line.
    fn parse(text: &str) -> Self {
        let mut request = Self::default();
        let lines = text.lines().take_while(|line| !line.is_empty());
        for (key, value) in lines.filter_map(|line| line.split_once('=')) {
            match key {
                "protocol" => value.clone_into(&mut request.protocol),
                "host" => value.clone_into(&mut request.host),
                "username" => request.username = Some(value.to_owned()),
                _ => {}
            }
        }
        request
    }

    /// Whether the request is for `host`, and the connection to it is encrypted.
    fn is_for(&self, host: &str) -> bool {
        let is_private =
            self.protocol == "https" || is_local(&format!("{}://{}", self.protocol, self.host));
        let plain = |host: &str| host_of(host).trim_end_matches(":443").to_owned();
        is_private && !has_path(host) && plain(&self.host) == plain(host)
    }
}

impl GitArgs {
    /// Answers `get`. `store` and `erase` do nothing, and git expects helpers to ignore other
    /// operations.
    pub async fn run(self, client: &ClientArgs) -> Result<()> {
        let request = GitRequest::parse(&read_request("git")?);
        if self.operation != "get" || !request.is_for(&self.host) {
            return Ok(());
        }

        let token = self.source.token(client).await?;
        let name = self.username.or(request.username);
        let name = name
            .as_deref()
            .unwrap_or_else(|| username(&host_of(&self.host)));
        stdio::write(&answer(name, &token)?)
    }
}

/// Whether an address has a path after its host. Git does not pass the path to helpers, so a helper
/// cannot limit a token to it.
pub(super) fn has_path(address: &str) -> bool {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    rest.trim_end_matches('/').contains('/')
}

fn answer(username: &str, token: &FetchedToken) -> Result<String> {
    if token.value().contains(['\n', '\r', '\0']) {
        bail!(
            "the credential {} is not a password: it has several lines",
            token.key
        );
    }
    let mut answer = format!("username={username}\npassword={}\n", token.value());
    if let Some(end) = token.expires_at {
        answer.push_str(&format!("password_expiry_utc={}\n", end.as_second()));
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_host_gets_the_token_and_not_in_clear_text() {
        for (text, expected) in [
            ("protocol=https\nhost=github.com\n\n", true),
            (
                "protocol=https\nhost=GitHub.com\nwwwauth[]=Basic realm=\"x\"\n",
                true,
            ),
            ("protocol=https\nhost=github.com:443\n", true),
            ("protocol=http\nhost=github.com\n", false),
            ("protocol=https\nhost=github.com.evil.example\n", false),
            ("protocol=https\nhost=github.com:8443\n", false),
            ("protocol=https\n\nhost=github.com\n", false),
            ("", false),
        ] {
            assert_eq!(
                GitRequest::parse(text).is_for("github.com"),
                expected,
                "{text}"
            );
        }
        let local = GitRequest::parse("protocol=http\nhost=127.0.0.1:8080\nusername=me\n");
        assert!(local.is_for("127.0.0.1:8080"));
        assert_eq!(local.username.as_deref(), Some("me"));
    }
}
