//! Uses the operator's login only to get the sandbox's token, and keeps it from the command.

use std::collections::BTreeSet;
use std::path::Path;

use evermint_client::{BoxError, Builder, TokenSource};
use evermint_core::secret::Secret;
use evermint_proto::v1;

use crate::common::gateways::{ClientArgs, Gateways};

/// Shorter tokens are in other values by chance.
const TOKEN_MIN: usize = 16;

/// The variables that contain the operator's token, or name its file or the client key. The agent itself removes those
/// that begin with `EVERMINT_`.
pub(super) fn variables(client: &ClientArgs) -> BTreeSet<String> {
    let token_file = client.admin_token_file.as_deref();
    // A pipe has nothing more to read.
    let token = token_file.filter(|path| path.is_file());
    let token = token.and_then(|path| evermint_files::read_token(path).ok());
    let token = token.filter(|token| token.len() >= TOKEN_MIN);
    let files = token_file.into_iter().chain(client.client_key.as_deref());
    let files: Vec<_> = files.filter_map(|path| path.canonicalize().ok()).collect();
    let is_login = |value: &str| {
        token
            .as_ref()
            .is_some_and(|token| value.contains(token.as_str()))
            || Path::new(value)
                .canonicalize()
                .is_ok_and(|path| files.contains(&path))
    };
    let all = std::env::vars_os().filter(|(_, value)| value.to_str().is_some_and(is_login));
    all.filter_map(|(name, _)| name.into_string().ok())
        .collect()
}

/// Logs an agent in with tokens that the operator issues. Does nothing without the operator's token, or if that gives
/// none: the cluster may need no login.
pub(super) async fn as_sandbox(builder: Builder, sandbox: &str, operator: &ClientArgs) -> Builder {
    if operator.admin_token_file.is_none() && operator.client_cert.is_none() {
        return builder;
    }
    let issuer = Issuer {
        operator: operator.clone(),
        sandbox: sandbox.to_owned(),
    };
    match issuer.token().await {
        Ok(token) => builder.sandbox_token(token).sandbox_token_issuer(issuer),
        Err(error) => {
            tracing::warn!("cannot get a token for the sandbox with your credentials: {error}");
            builder
        }
    }
}

struct Issuer {
    operator: ClientArgs,
    sandbox: String,
}

#[tonic::async_trait]
impl TokenSource for Issuer {
    async fn token(&self) -> Result<Secret, BoxError> {
        let request = v1::IssueSandboxTokenRequest {
            workspace: self.operator.workspace.clone(),
            sandbox: self.sandbox.clone(),
            ..Default::default()
        };
        let (gateways, runtime) = (
            Gateways::new(&self.operator)?,
            tokio::runtime::Handle::current(),
        );
        // The future of a call is not `Send`.
        let issued = tokio::task::spawn_blocking(move || runtime.block_on(gateways.write(request)));
        Ok(issued.await??.token.into())
    }
}
