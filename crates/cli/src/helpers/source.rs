//! What the credential helpers share: the options that select a credential, and functions that
//! format hosts, times and shell commands.

use std::io::Read;
use std::path::PathBuf;

use anyhow::{Context, Result};
use evermint_client::TokenFile;
use evermint_core::secret::Secret;
use evermint_core::suggestion::quoted;
use evermint_process::exit::usage;
use jiff::Timestamp;

use super::program;
use crate::common::gateways::{ClientArgs, absolute};
use crate::common::output_file::Inputs;
use crate::common::value::user_id;
use crate::helpers::tokens::{FetchedToken, TokenLogin, TokenReader};

/// The variable that may contain the client's secret. It is not an option: `ps` shows options.
pub(super) const SECRET: &str = "EVERMINT_CLIENT_SECRET";

/// Longest request of a program in bytes.
const REQUEST_MAX: u64 = 64 << 10;

/// The credential to read, and the client that reads it.
#[derive(clap::Args, Clone, Debug)]
pub struct CredentialSource {
    /// Name of the provider.
    #[arg(long, value_name = "NAME")]
    pub(super) provider: String,
    /// Key of the credential. Needed only if the provider has several.
    #[arg(long, value_name = "KEY")]
    pub(super) credential_key: Option<String>,
    /// The user whose token is read, if the provider is a connector.
    #[arg(long = "user", alias = "for-user", value_parser = user_id, value_name = "ID")]
    pub(super) for_user: Option<String>,
    /// Id of the client that reads the token. Its secret is in the variable EVERMINT_CLIENT_SECRET
    /// or in --client-secret-file. Without a client, your operator credentials are used.
    #[arg(long, env = "EVERMINT_CLIENT_ID", value_name = "ID")]
    pub(super) client_id: Option<String>,
    /// File with the client's secret.
    #[arg(long, env = "EVERMINT_CLIENT_SECRET_FILE", value_name = "FILE")]
    pub(super) client_secret_file: Option<PathBuf>,
    /// File with a token that the platform gives to this program, such as a Kubernetes service
    /// account token. It replaces a client's secret, and is read for each request.
    #[arg(long, env = "EVERMINT_TOKEN_FILE", value_name = "FILE")]
    pub(super) token_file: Option<PathBuf>,
}

impl CredentialSource {
    /// The first of these that is given: a token file, a client id with its secret, or the
    /// operator's credentials.
    pub(super) fn login(&self, client: &ClientArgs) -> Result<TokenLogin> {
        let bearer = |file: &PathBuf| TokenLogin::Bearer {
            file: file.clone(),
            client: self.client_id.clone(),
        };
        Ok(match (&self.token_file, &self.client_id) {
            (Some(file), _) => bearer(file),
            (None, Some(id)) => TokenLogin::Client {
                id: id.clone(),
                secret: self.secret()?,
            },
            (None, None) => client
                .admin_token_file
                .as_ref()
                .map_or(TokenLogin::None, bearer),
        })
    }

    /// Whether the [login](Self::login) uses the operator's credentials.
    pub(super) fn is_operator(&self) -> bool {
        self.token_file.is_none() && self.client_id.is_none()
    }

    /// The files that the [login](Self::login) uses.
    pub(super) fn inputs(&self, client: &ClientArgs) -> Inputs {
        let login = match (&self.token_file, &self.client_id) {
            (Some(_), _) => &self.token_file,
            (None, Some(_)) => &self.client_secret_file,
            (None, None) => &client.admin_token_file,
        };
        Inputs::for_tls(client).with(login)
    }

    fn secret(&self) -> Result<Secret> {
        match (&self.client_secret_file, std::env::var(SECRET)) {
            (Some(path), _) => TokenFile::new(path).read().with_context(|| {
                let file = evermint_files::shown(path);
                format!("cannot read the client's secret from {file}")
            }),
            (None, Ok(secret)) => Ok(Secret::from(evermint_files::trim(&secret))),
            (None, Err(_)) => Err(usage(format!(
                "the client's secret is missing: set {SECRET} or --client-secret-file"
            ))),
        }
    }

    pub(super) async fn token(&self, client: &ClientArgs) -> Result<FetchedToken> {
        TokenReader::new(client, self)?.read().await
    }

    /// Returns the command line of a helper with the same source, for the configuration of other
    /// programs. The client's secret is omitted.
    pub(super) fn command(
        &self,
        tool: &str,
        more: &[(&str, Option<&str>)],
        client: &ClientArgs,
    ) -> Result<Vec<String>> {
        let program = program::path()?;
        let mut words = vec![program.display().to_string()];
        words.extend(["credential", tool, "--provider", &self.provider].map(str::to_owned));
        let mut option = |name: &str, value: String| words.extend([name.to_owned(), value]);

        if let Some(key) = &self.credential_key {
            option("--credential-key", key.clone());
        }
        if let Some(user) = &self.for_user {
            option("--for-user", user.clone());
        }
        if let Some(id) = &self.client_id {
            option("--client-id", id.clone());
        }
        for (name, path) in [
            ("--client-secret-file", &self.client_secret_file),
            ("--token-file", &self.token_file),
        ] {
            if let Some(path) = path {
                option(name, absolute(path)?);
            }
        }

        words.extend(client.options()?);
        for (name, value) in more {
            words.extend(
                value
                    .iter()
                    .flat_map(|v| [(*name).to_owned(), (*v).to_owned()]),
            );
        }
        // Paths that are not UTF-8 have a replacement character here.
        let is_unfit = |c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER;
        if let Some(word) = words.iter().find(|word| word.contains(is_unfit)) {
            return Err(usage(format!(
                "{:?} cannot be written into a configuration: it contains a control character, or is not UTF-8",
                evermint_files::shown(word.as_ref())
            )));
        }
        Ok(words)
    }

    /// Whether helpers need [`SECRET`] in the environment of the program that calls them.
    pub(super) fn needs_variable(&self) -> bool {
        let has_file = self.client_secret_file.is_some() || self.token_file.is_some();
        self.client_id.is_some() && !has_file
    }
}

/// Reads the request that the calling program writes to standard input. `program` is its name, for
/// errors.
pub(super) fn read_request(program: &str) -> Result<String> {
    let text = std::io::read_to_string(std::io::stdin().lock().take(REQUEST_MAX));
    text.with_context(|| format!("cannot read {program}'s request from standard input"))
}

/// The host and port of an address that may have a scheme and a path, in lower case.
pub(super) fn host_of(address: &str) -> String {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let host = rest.split('/').next().unwrap_or_default();
    host.trim().to_ascii_lowercase()
}

/// The user name with which a host accepts a token as the password.
pub(super) fn username(host: &str) -> &'static str {
    let host = host.split(':').next().unwrap_or_default();
    if host.ends_with(".pkg.dev") || host == "gcr.io" || host.ends_with(".gcr.io") {
        "oauth2accesstoken"
    } else if host == "bitbucket.org" {
        "x-token-auth"
    } else if host.split('.').any(|label| label == "gitlab") {
        "oauth2"
    } else {
        "x-access-token"
    }
}

/// A time in RFC 3339, in whole seconds.
pub(super) fn rfc3339(at: Timestamp) -> String {
    Timestamp::from_second(at.as_second())
        .unwrap_or(at)
        .to_string()
}

/// Quotes a command line for a POSIX shell.
pub(super) fn command_line(words: &[String]) -> String {
    let words: Vec<_> = words.iter().map(|word| quoted(word)).collect();
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_for_a_shell() {
        for (word, expected) in [
            ("plain-1.2/x:y", "plain-1.2/x:y"),
            ("", "''"),
            ("two words", "'two words'"),
            ("it's $HOME", r"'it'\''s $HOME'"),
        ] {
            assert_eq!(quoted(word), expected);
        }
    }

    #[test]
    fn each_host_has_its_user_name_for_tokens() {
        for (host, expected) in [
            ("github.com", "x-access-token"),
            ("gitlab.example.com:8443", "oauth2"),
            ("bitbucket.org", "x-token-auth"),
            ("europe-docker.pkg.dev", "oauth2accesstoken"),
        ] {
            assert_eq!(username(host), expected, "{host}");
        }
    }
}
