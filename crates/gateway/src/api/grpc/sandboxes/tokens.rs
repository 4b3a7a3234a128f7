//! The gRPC service `evermint.v1.SandboxTokens`, which issues, renews and revokes the tokens with
//! which agents authenticate as a sandbox.

use std::time::Duration;

use evermint_proto::v1;
use evermint_proto::v1::sandbox_tokens_server::SandboxTokens;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tonic::{Request, Response, Status};

use crate::api::grpc::{Services, named, split_request};
use crate::auth::certificate::Thumbprint;
use crate::auth::sandbox_token::LIFETIME_MAX;
use crate::validate::RequestValidator;

#[tonic::async_trait]
impl SandboxTokens for Services {
    async fn issue_sandbox_token(
        &self,
        request: Request<v1::IssueSandboxTokenRequest>,
    ) -> Result<Response<v1::IssueSandboxTokenResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let sandbox = fields.parse("sandbox", &request.sandbox);
        let lifetime = fields.lifetime("lifetime_secs", request.lifetime_secs, LIFETIME_MAX);
        let certificate = fields.certificate("certificate", &request.certificate);
        let (workspace, sandbox) = fields.finish(|| Some((workspace?, sandbox?)))?;

        let token =
            self.operations
                .issue_sandbox_token(&call, &workspace, &sandbox, lifetime, certificate);
        let token = token.await?;

        Ok(Response::new(v1::IssueSandboxTokenResponse {
            expires_at_ms: token.expires_at.0,
            renewable_until_ms: token.renewable_until.0,
            token: token.text,
            server_time_ms: self.operations.replica.date().0,
        }))
    }

    async fn renew_sandbox_token(
        &self,
        request: Request<v1::RenewSandboxTokenRequest>,
    ) -> Result<Response<v1::RenewSandboxTokenResponse>, Status> {
        let (call, _) = split_request(request)?;
        let token = self.operations.renew_sandbox_token(&call).await?;
        Ok(Response::new(v1::RenewSandboxTokenResponse {
            expires_at_ms: token.expires_at.0,
            renewable_until_ms: token.renewable_until.0,
            token: token.text,
            server_time_ms: self.operations.replica.date().0,
        }))
    }

    async fn revoke_sandbox_tokens(
        &self,
        request: Request<v1::RevokeSandboxTokensRequest>,
    ) -> Result<Response<v1::RevokeSandboxTokensResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, sandbox) = named(&request.workspace, "sandbox", &request.sandbox)?;
        let written = self
            .operations
            .revoke_sandbox_tokens(&call, &workspace, &sandbox);
        let written = written.await?;
        Ok(Response::new(v1::RevokeSandboxTokensResponse {
            position: written.position.0,
        }))
    }
}

impl RequestValidator {
    /// Decodes a lifetime of at most `max`. 0 means the default.
    pub(crate) fn lifetime(&mut self, field: &str, secs: u64, max: Duration) -> Option<Duration> {
        self.at_most(field, secs, max.as_secs());
        (secs != 0).then(|| Duration::from_secs(secs))
    }

    /// Decodes the first certificate in `pem`. An empty text means none.
    fn certificate(&mut self, field: &str, pem: &str) -> Option<Thumbprint> {
        if pem.is_empty() {
            return None;
        }
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes());
        if certificate.is_err() {
            self.problem(field, "contains no certificate in PEM");
        }
        certificate
            .ok()
            .map(|der| Thumbprint::from_certificate(&der))
    }
}
