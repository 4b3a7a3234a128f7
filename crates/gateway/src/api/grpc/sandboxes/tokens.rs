//! The gRPC service `evermint.v1.SandboxTokens`, which issues, renews and revokes the tokens with
//! which agents authenticate as a sandbox.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{Access, Command, RecordAccess, RecordRenewal, RevokeSandboxTokens};
use evermint_core::id::SandboxId;
use evermint_core::renewal::Renewal;
use evermint_proto::v1;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::api::grpc::named;
use crate::auth::caller::{Call, Permit};
use crate::auth::certificate::Thumbprint;
use crate::auth::roles::Role;
use crate::auth::sandbox_token::{LIFETIME, LIFETIME_MAX, RenewalChain, TokenError};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::validate::RequestValidator;

impl Operations {
    /// Signs a token for a sandbox, and records that in the audit trail. With a `certificate`, the
    /// token is bound to it.
    pub(crate) async fn issue_sandbox_token(
        &self,
        call: &Call,
        request: v1::IssueSandboxTokenRequest,
    ) -> Result<v1::IssueSandboxTokenResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let sandbox = fields.parse("sandbox", &request.sandbox);
        let lifetime = fields.lifetime("lifetime_secs", request.lifetime_secs, LIFETIME_MAX);
        let certificate = fields.certificate("certificate", &request.certificate);
        let (workspace, sandbox) = fields.finish(|| Some((workspace?, sandbox?)))?;

        call.require(Role::Runner, &workspace)?;
        let (permit, sandbox) = self.editable_sandbox(call, &workspace, &sandbox).await?;
        self.refuse_suspended(&sandbox).await?;
        // The first token creates the key, which a backup with the token's record has to contain.
        self.signing_key(&permit).await?;

        let command = Command::RecordAccess(RecordAccess {
            sandbox: sandbox.id,
            access: Access::TokenIssued,
        });
        let written = self.propose(&permit, command).await?;
        self.audit_exported(written.position).await?;

        let lifetime = lifetime.unwrap_or(LIFETIME);
        let chain = RenewalChain {
            issued: self.replica.date(),
            recorded: written.position,
            certificate,
        };
        let token = self.sign_token(&permit, &sandbox, lifetime, chain).await?;
        Ok(v1::IssueSandboxTokenResponse {
            expires_at_ms: token.expires_at.0,
            renewable_until_ms: token.renewable_until.0,
            token: token.text,
            server_time_ms: self.replica.date().0,
        })
    }

    /// Creates a new token for the calling sandbox. The old one stays valid until it expires.
    pub(crate) async fn renew_sandbox_token(
        self: &Arc<Self>,
        call: &Call,
        _: v1::RenewSandboxTokenRequest,
    ) -> Result<v1::RenewSandboxTokenResponse, Error> {
        let (claims, permit) = call.require_sandbox()?;
        let signed = claims.signed.ok_or_else(|| {
            error::denied(
                "an identity token is renewed by the sandbox's platform, not by the cluster",
            )
        })?;
        let sandbox = self.state().sandboxes.get(&claims.sandbox).cloned();
        let sandbox = sandbox.ok_or(TokenError::Unknown)?;
        let token = self.sign_token(&permit, &sandbox, LIFETIME, signed.chain);
        let token = token.await?;
        let renewal = Renewal {
            issued: signed.chain.issued,
            old: signed.token,
            new: token.id,
        };
        self.record_renewal(permit, claims.sandbox, renewal);
        Ok(v1::RenewSandboxTokenResponse {
            expires_at_ms: token.expires_at.0,
            renewable_until_ms: token.renewable_until.0,
            token: token.text,
            server_time_ms: self.replica.date().0,
        })
    }

    pub(crate) async fn revoke_sandbox_tokens(
        &self,
        call: &Call,
        request: v1::RevokeSandboxTokensRequest,
    ) -> Result<v1::RevokeSandboxTokensResponse, Error> {
        let (workspace, sandbox) = named(&request.workspace, "sandbox", &request.sandbox)?;
        call.require(Role::Runner, &workspace)?;
        let (permit, sandbox) = self.editable_sandbox(call, &workspace, &sandbox).await?;
        let id = sandbox.id;
        let command = Command::RevokeSandboxTokens(RevokeSandboxTokens { id });
        let written = self.propose(&permit, command).await?;
        Ok(v1::RevokeSandboxTokensResponse {
            position: written.position.0,
        })
    }

    /// Records a renewal. It does not wait: sandboxes can renew their tokens while the cluster has
    /// no leader.
    fn record_renewal(self: &Arc<Self>, permit: Permit, sandbox: SandboxId, renewal: Renewal) {
        let operations = Arc::clone(self);
        tokio::spawn(async move {
            let command = Command::RecordRenewal(RecordRenewal { sandbox, renewal });
            match operations.propose(&permit, command).await {
                // The command reports a change only if it finds a second holder.
                Ok(written) if written.result => {
                    tracing::warn!(
                        %sandbox,
                        from = permit.origin().from,
                        "two holders renew the same sandbox token; if it was stolen, run \
                         `evermint sandbox revoke SANDBOX --workspace WORKSPACE`"
                    );
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(%sandbox, %error,
                        "cannot record the renewal of a sandbox token");
                }
            }
        });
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
