//! Issues, renews and revokes the tokens and secrets with which agents authenticate as a sandbox,
//! and rotates the key that signs the tokens.
//!
//! A *sandbox token* is signed by the cluster, and an agent renews it before it expires. The tokens
//! that descend from one issued token form a *chain*. A *sandbox secret* is what a program presents
//! to a shared agent. It is derived from the sandbox's `token_epoch`, so that raising the epoch
//! revokes tokens and secrets alike.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::{
    Access, AddSigningKey, Answer, Command, Kind, RecordAccess, RecordRenewal, Refusal,
    RevokeSandboxTokens,
};
use evermint_core::id::{Name, SandboxId, SigningKeyId, Workspace};
use evermint_core::provider::Sandbox;
use evermint_core::renewal::Renewal;
use evermint_core::secret::Secret;
use evermint_core::signing;
use evermint_proto::reason::Reason;
use evermint_seal::{Context, sandbox_secret};
use uuid::Uuid;

use crate::auth::caller::{Call, Permit};
use crate::auth::certificate::Thumbprint;
use crate::auth::roles::{Role, RoleTarget};
use crate::auth::sandbox_token::{self, LIFETIME, RenewalChain, SignedToken, TokenError};
use crate::error::{self, Error};
use crate::names;
use crate::operations::{Operations, Written};

/// Attempts to create the first signing key while other replicas do the same.
const FIRST_KEY_ATTEMPTS: usize = 3;

impl Operations {
    /// Signs a token for a sandbox, and records that in the audit trail. With a `certificate`, the
    /// token is bound to it.
    pub(crate) async fn issue_sandbox_token(
        &self,
        call: &Call,
        workspace: &Workspace,
        sandbox: &Name,
        lifetime: Option<Duration>,
        certificate: Option<Thumbprint>,
    ) -> Result<SignedToken, Error> {
        call.require(Role::Runner, workspace)?;
        let (permit, sandbox) = self.editable_sandbox(call, workspace, sandbox).await?;
        self.refuse_suspended(&sandbox).await?;
        let lifetime = lifetime.unwrap_or(LIFETIME);
        let chain = RenewalChain {
            issued: self.replica.date(),
            certificate,
        };
        let token = self.sign_token(&permit, &sandbox, lifetime, chain).await?;

        let command = Command::RecordAccess(RecordAccess {
            sandbox: sandbox.id,
            access: Access::TokenIssued,
        });
        let written = self.propose(&permit, command).await?;
        self.audit_exported(written.position).await?;
        Ok(token)
    }

    /// Returns the secret that the sandbox's programs show to an agent.
    pub(crate) async fn issue_sandbox_secret(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
    ) -> Result<Secret, Error> {
        let (permit, sandbox) = self.editable_sandbox(call, workspace, name).await?;
        self.refuse_suspended(&sandbox).await?;
        let sandbox = sandbox.id;
        let access = Access::SecretIssued;
        let written = self
            .propose(
                &permit,
                Command::RecordAccess(RecordAccess { sandbox, access }),
            )
            .await?;
        self.audit_exported(written.position).await?;

        // This state contains every revocation that preceded the call, so the epoch is current.
        let current = written.state.sandboxes.get(&sandbox);
        let epoch = current
            .ok_or_else(|| error::not_found(Kind::Sandbox, name))?
            .token_epoch;

        sandbox_secret::derive(
            self.keyring(),
            written.state.meta.secret_salt,
            sandbox,
            epoch,
        )
        .map_err(|_| error::internal("this replica has no data key"))
    }

    /// A new token or secret of a suspended sandbox would not work.
    async fn refuse_suspended(&self, sandbox: &Sandbox) -> Result<(), Error> {
        if self.state().suspension_of(sandbox).is_none() {
            return Ok(());
        }

        let state = self.replica.read(true).await?;
        let current = state.sandboxes.get(&sandbox.id);
        match current.and_then(|current| state.suspension_of(current)) {
            Some(cause) => Err(error::new(
                Reason::FailedPrecondition,
                TokenError::Suspended("sandbox", cause).to_string(),
            )),
            None => Ok(()),
        }
    }

    /// Creates a new token for the calling sandbox. The old one stays valid until it expires.
    pub(crate) async fn renew_sandbox_token(
        self: &Arc<Self>,
        call: &Call,
    ) -> Result<SignedToken, Error> {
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
        Ok(token)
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
                        { names::SANDBOX } = %sandbox,
                        from = permit.origin().from,
                        "two holders renew the same sandbox token; if it was stolen, run \
                         `evermint sandbox revoke SANDBOX --workspace WORKSPACE`"
                    );
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!({ names::SANDBOX } = %sandbox, %error,
                        "cannot record the renewal of a sandbox token");
                }
            }
        });
    }

    /// Replaces the key that signs sandbox tokens. Tokens of the old key stay valid until they
    /// expire; with `revoke`, they are invalid at once.
    pub(crate) async fn rotate_signing_key(
        &self,
        call: &Call,
        revoke: bool,
    ) -> Result<Written<SigningKeyId>, Error> {
        let permit = call.require(Role::Admin, RoleTarget::Everywhere)?;
        self.replica.catch_up().await?;
        let replaces = signing::newest(&self.state()).map(|key| key.id);
        let (id, command) = self.new_signing_key(replaces, revoke)?;
        let written = self.propose(&permit, command).await?;
        Ok(written.map(|_, _| id))
    }

    fn new_signing_key(
        &self,
        replaces: Option<SigningKeyId>,
        revoke: bool,
    ) -> Result<(SigningKeyId, Command), Error> {
        let id = SigningKeyId(Uuid::new_v4().as_u128());
        let pair = sandbox_token::generate();
        let (public, private) =
            pair.ok_or_else(|| error::internal("cannot generate a signing key"))?;
        let command = Command::AddSigningKey(AddSigningKey {
            id,
            replaces,
            public,
            private: self.seal(&Context::signing_key(id), &private)?,
            revoke,
        });
        Ok((id, command))
    }

    /// Revokes all existing tokens of the sandbox.
    pub(crate) async fn revoke_sandbox_tokens(
        &self,
        call: &Call,
        workspace: &Workspace,
        sandbox: &Name,
    ) -> Result<Written<bool>, Error> {
        call.require(Role::Runner, workspace)?;
        let (permit, sandbox) = self.editable_sandbox(call, workspace, sandbox).await?;
        let id = sandbox.id;
        let command = Command::RevokeSandboxTokens(RevokeSandboxTokens { id });
        let written = self.propose(&permit, command).await?;
        Ok(written)
    }

    async fn sign_token(
        &self,
        permit: &Permit,
        sandbox: &Sandbox,
        lifetime: Duration,
        chain: RenewalChain,
    ) -> Result<SignedToken, Error> {
        let (key, private) = self.signing_key(permit).await?;
        let now = self.replica.date();
        sandbox_token::sign(key, &private, sandbox, now, lifetime, chain).ok_or_else(|| {
            tracing::error!(%key, "cannot sign a sandbox token");
            error::internal("this replica cannot sign tokens; see its log")
        })
    }

    /// The newest signing key. The first token of a cluster creates the first key; if several
    /// replicas do so at the same time, the first one in the log counts.
    async fn signing_key(&self, permit: &Permit) -> Result<(SigningKeyId, Secret), Error> {
        for _ in 0..FIRST_KEY_ATTEMPTS {
            if let Some(key) = signing::newest(&self.state()) {
                let private = self.open(&Context::signing_key(key.id), &key.private)?;
                return Ok((key.id, private));
            }
            let (_, command) = self.new_signing_key(None, false)?;
            let Answer { position, outcome } = self.try_propose(permit, command).await?;
            match outcome {
                Ok(_) | Err(Refusal::SigningKeyReplaced) => self.replica.reach(position).await?,
                Err(refusal) => return Err(refusal.into()),
            }
        }

        Err(error::internal(
            "the signing key was replaced during each attempt",
        ))
    }
}
