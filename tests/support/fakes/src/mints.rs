//! Mints and dry runs of a [`FakeCluster`], for tests that have no actors and no issuer.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::command::{
    Answer, Command, CommitMint, Done, FailMint, GrantTicket, RotateCredential,
};
use evermint_core::credential::Reason;
use evermint_core::id::{CredentialId, TicketId};
use evermint_core::mint::{Failure, FailureClass, MintOrder, Minted, Probed, SealedMint};
use evermint_core::port::{FinishedLogin, NewClient, Prober, Registration, StateView as _};
use evermint_core::profile::login::ConnectionValue;
use evermint_core::secret::Secret;
use evermint_seal::Context;
use uuid::Uuid;

use crate::FakeCluster;

impl FakeCluster {
    /// Mints a credential: grants a ticket, and commits `token` as the value of every output.
    /// Returns the answer to the commit.
    ///
    /// # Panics
    /// If the credential has no refresh or an open ticket: the test is wrong.
    pub fn mint(&self, credential: &CredentialId, token: &str, lifetime: Duration) -> Answer {
        let ticket = self.grant(credential);
        let state = self.state();
        let refresh = state.credentials[credential].refresh.as_ref();
        let outputs = refresh.iter().flat_map(|r| r.config.outputs.values());
        let outputs = outputs.chain([&credential.key]).map(|key| {
            let context = Context::value(credential, key);
            let sealed = self.keyring().seal(&context, &Secret::from(token));
            (key.clone(), sealed.expect("the data key is loaded"))
        });
        self.apply(Command::CommitMint(CommitMint {
            credential: credential.clone(),
            ticket,
            mint: SealedMint {
                outputs: outputs.collect(),
                lifetime_ms: Some(evermint_core::time::millis(lifetime)),
                new_material: BTreeMap::new(),
                material_lifetimes_ms: BTreeMap::new(),
                spent: None,
                unused: None,
                is_unchanged: false,
                excess: None,
                settings: Default::default(),
                granted: None,
            },
        }))
    }

    /// Grants a ticket, and commits a failure.
    ///
    /// # Panics
    /// As [`mint`](Self::mint).
    pub fn fail(&self, credential: &CredentialId, failure: Failure) -> Answer {
        let ticket = self.grant(credential);
        self.apply(Command::FailMint(FailMint {
            credential: credential.clone(),
            ticket,
            failure,
        }))
    }

    /// Grants a ticket; if the credential is not due, rotates it first, as an operator does.
    ///
    /// # Panics
    /// As [`mint`](Self::mint).
    pub fn grant(&self, id: &CredentialId) -> TicketId {
        let due = self.committed().credentials[id].due();
        if due.is_some_and(|(at, _)| at > self.now()) {
            self.apply(Command::RotateCredential(RotateCredential {
                credential: id.clone(),
            }));
        }
        let state = self.committed();
        let credential = &state.credentials[id];
        let next = credential.next_mint().map(|(refresh, ..)| refresh);
        let refresh = next
            .or(credential.refresh.as_ref())
            .expect("it has a refresh");
        let ticket = TicketId(Uuid::new_v4().as_u128());
        let owner = &state.shards[&credential.shard];
        let answer = self.apply(Command::GrantTicket(GrantTicket {
            credential: id.clone(),
            ticket,
            owner: owner.replica,
            session: owner.session,
            shard_epoch: owner.epoch,
            epoch: refresh.epoch,
            expected_generation: credential.generation,
            expected_attempt: credential.attempt,
            reason: Reason::Due,
            budget_ms: 0,
            derived: None,
        }));
        assert!(
            matches!(answer.outcome, Ok(Done::Granted { .. })),
            "{:?}",
            answer.outcome
        );
        ticket
    }
}

/// An issuer that grants every scope, unless the `client_secret` is "wrong". Its authorization
/// codes begin with `code:`.
#[async_trait]
impl Prober for FakeCluster {
    async fn probe(&self, order: MintOrder) -> Probed {
        let secret = order.secrets.get("client_secret");
        let mint = if secret.is_some_and(|s| s.expose() == b"wrong") {
            Err(Failure {
                class: FailureClass::ConfigRefused,
                cause: "the issuer answered invalid_client".to_owned(),
                remedy: "check the client secret".to_owned(),
                kind: Default::default(),
                retry_after_ms: None,
            })
        } else {
            Ok(Minted {
                token: Secret::from("a token to throw away"),
                extra_outputs: BTreeMap::new(),
                lifetime: Some(Duration::from_secs(3600)),
                new_material: BTreeMap::new(),
                material_lifetimes: BTreeMap::new(),
                scopes: Some(order.config.scopes.clone()),
                excess: None,
                settings: Default::default(),
                account: None,
            })
        };
        Probed {
            endpoint: Some(Ok("answers (HTTP 405)".to_owned())),
            mint: (!order.config.strategy.consumes_material()).then_some(mint),
        }
    }

    async fn explain(&self, order: MintOrder) -> Result<String, Failure> {
        Ok(format!("POST {}", order.config.token_url))
    }

    async fn replace_client(
        &self,
        _: MintOrder,
        _: Registration,
    ) -> Result<Option<NewClient>, String> {
        Ok(Some(NewClient {
            id: "registered-again".to_owned(),
            authentication: None,
        }))
    }

    async fn finish_login(
        &self,
        order: MintOrder,
        _: &[ConnectionValue],
    ) -> Result<FinishedLogin, Failure> {
        let refresh_token = match order.secrets.get("refresh_token").map(Secret::expose) {
            Some(b"code:good") => Secret::from("of-the-login"),
            Some(b"code:expired") => {
                return Err(Failure {
                    class: FailureClass::GrantRefused,
                    cause: "the issuer answered invalid_grant".to_owned(),
                    remedy: "log in again".to_owned(),
                    kind: Default::default(),
                    retry_after_ms: None,
                });
            }
            _ => return Ok(FinishedLogin::default()),
        };
        Ok(FinishedLogin {
            material: BTreeMap::from([("refresh_token".to_owned(), refresh_token)]),
            ..FinishedLogin::default()
        })
    }
}
