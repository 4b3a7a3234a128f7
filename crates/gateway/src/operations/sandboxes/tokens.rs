//! Signs the tokens, and derives the secrets, with which agents authenticate as a sandbox.
//!
//! A *sandbox token* is signed by the cluster, and an agent renews it before it expires. The tokens
//! that descend from one issued token form a *chain*. A *sandbox secret* is what a program presents
//! to a shared agent. It is derived from the sandbox's `token_epoch`, so that raising the epoch
//! revokes tokens and secrets alike.

use std::time::Duration;

use evermint_core::command::{Access, AddSigningKey, Answer, Command, Kind, RecordAccess, Refusal};
use evermint_core::id::{Name, SigningKeyId, Workspace};
use evermint_core::provider::Sandbox;
use evermint_core::secret::Secret;
use evermint_core::signing;
use evermint_proto::reason::Reason;
use evermint_seal::{Context, sandbox_secret};
use uuid::Uuid;

use crate::auth::caller::{Call, Permit};
use crate::auth::sandbox_token::{self, RenewalChain, SignedToken, TokenError};
use crate::error::{self, Error};
use crate::operations::Operations;

/// Attempts to create the first signing key while other replicas do the same.
const FIRST_KEY_ATTEMPTS: usize = 3;

impl Operations {
    /// Returns the secret that the sandbox's programs show to an agent.
    pub(crate) async fn sandbox_secret(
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
    pub(crate) async fn refuse_suspended(&self, sandbox: &Sandbox) -> Result<(), Error> {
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

    pub(crate) fn new_signing_key(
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

    pub(crate) async fn sign_token(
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
    pub(crate) async fn signing_key(
        &self,
        permit: &Permit,
    ) -> Result<(SigningKeyId, Secret), Error> {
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
