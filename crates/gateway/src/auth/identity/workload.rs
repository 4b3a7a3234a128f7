//! Identifies workloads: finds the client or sandbox that accepts the identity token of a platform.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use evermint_core::client::{IdentityRule, matches};
use evermint_core::id::Workspace;
use evermint_core::port::StateView;
use evermint_core::state::State;
use evermint_runtime::lock;

use crate::auth::caller::Caller;
use crate::auth::client_session::{ClientSession, Proof};
use crate::auth::identity::identity_rules;
use crate::auth::identity::identity_rules::Owner;
use crate::auth::identity::identity_token::{
    Expected, LEEWAY, VerifiedClaims, issuer_of, unverified_audiences,
};
use crate::auth::identity::jwks::Keys;
use crate::auth::sandbox_token::SandboxClaims;
use crate::error::{self, Error};
use crate::ports::Web;

/// How often the keys of a platform are fetched while its tokens are used.
const KEYS_TTL: Duration = Duration::from_secs(300);

/// When the keys of this many issuers are cached, those that no rule names are dropped.
const ISSUERS_KEPT: usize = 256;

/// What a request says about its caller, apart from the token.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) purpose: Purpose,
    pub(crate) workspace: Option<Workspace>,
    pub(crate) client_id: Option<String>,
}

/// What a request asks for. It decides whether a workload is identified as a client or as a
/// sandbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// No tokens.
    #[default]
    Other,
    /// A bundle, which is for sandboxes.
    Bundle,
    /// One token over HTTP, which is for clients and sandboxes.
    Token,
    /// The token endpoint, which is for clients.
    OAuth,
    /// A method for sandboxes, which backends may call.
    Backend,
}

/// The issuers of the identity tokens of workloads. Clients and sandboxes name them.
pub(crate) struct Issuers {
    web: Arc<dyn Web>,
    known: Mutex<BTreeMap<String, Arc<Keys>>>,
}

impl Issuers {
    pub(crate) fn new(web: Arc<dyn Web>) -> Self {
        Self {
            web,
            known: Mutex::default(),
        }
    }

    /// The client or sandbox that logs in with an identity token. `None` if no rule that the
    /// request can meet names the token's issuer.
    ///
    /// # Errors
    /// See [`Keys::verify`]; also `UNAUTHENTICATED` if none or several accept it, or if it was
    /// revoked.
    pub(crate) async fn identify(
        &self,
        view: &dyn StateView,
        token: &[u8],
        wanted: &Wanted,
        from: Option<IpAddr>,
    ) -> Result<Option<Caller>, Error> {
        let Some(issuer) = issuer_of(token) else {
            return Ok(None);
        };
        let state = view.state();
        let workspace = wanted.workspace.as_ref();
        let id = wanted.client_id.as_deref();
        let is_in_scope = |other: &Workspace| workspace.is_none_or(|named| other == named);
        let rules = identity_rules::of_clients(&state).filter(|rule| {
            let has_id = |id| matches!(rule.owner, Owner::Client(c) if c.id.to_string() == id);
            rule.identity.issuer == issuer && is_in_scope(rule.workspace) && id.is_none_or(has_id)
        });
        let mut rules: Vec<_> = rules.collect();
        let shapes = match id {
            Some(_) => Vec::new(),
            None => identity_rules::shapes(&state, &issuer, is_in_scope),
        };
        if rules.is_empty() && shapes.is_empty() {
            return Ok(None);
        }

        // Each sandbox may have an audience of its own, so this starts from those of the token.
        let is_expected = |audience: &String| {
            let mut sandboxes = shapes
                .iter()
                .flat_map(|shape| state.sandboxes_with_audience(shape, Some(audience)));
            rules.iter().any(|r| r.identity.audience == *audience) || sandboxes.next().is_some()
        };
        let audience = unverified_audiences(token).into_iter().find(is_expected);
        let expected = Expected {
            audiences: Vec::from_iter(audience),
            issuer,
            leeway: LEEWAY,
        };
        let keys = self.keys(&state, &expected.issuer);
        keys.renew().await;
        let claims = keys.verify(token, &expected, view.wall()).await?;

        let values = |claim: &str| Some(claims.values(claim, false));
        if wanted.purpose != Purpose::OAuth {
            rules.extend(identity_rules::of_sandboxes(&state, &shapes, &values));
        }
        rules.retain(|rule| is_for(rule.owner, wanted.purpose) && accepts(rule.identity, &claims));
        if workspace.is_none() && id.is_none() {
            identity_rules::keep_one_workspace(&mut rules)?;
        }

        let mut clients = Vec::new();
        let mut sandboxes = Vec::new();
        for rule in rules {
            match rule.owner {
                Owner::Client(client) => clients.push(client),
                Owner::Sandbox(sandbox) => sandboxes.push(sandbox),
            }
        }
        let as_client = match clients[..] {
            [client] => {
                let proof = Proof::Until(claims.expires_at);
                ClientSession::begin(Arc::clone(client), proof, from, view.now())
            }
            [] => Err(error::unauthenticated(
                "the claims of the identity token do not match those of any client or sandbox for this \
                 request; if they have --require-workspace, name the workspace or the client_id",
            )),
            [..] => Err(error::unauthenticated(
                "several clients accept this identity token; name one of them with client_id",
            )),
        };

        // A client has priority over a sandbox that accepts the same token.
        let caller = match (as_client, &sandboxes[..]) {
            (Ok(client), _) => Caller::Client(client),
            (Err(_), [sandbox]) => {
                let (issued, end) = (claims.issued_at(), claims.expires_at);
                let claims = SandboxClaims::from_identity(sandbox, view.wall(), issued, end)?;
                Caller::Sandbox(claims)
            }
            (Err(_), [_, _, ..]) if clients.is_empty() => {
                return Err(error::unauthenticated(
                    "several sandboxes accept this identity token; give them different claims",
                ));
            }
            (Err(refused), _) => return Err(refused),
        };
        Ok(Some(caller))
    }

    /// Returns the key cache of an issuer. That of an issuer which a rule names is never dropped,
    /// because its keys are needed while the issuer is down.
    fn keys(&self, state: &State, name: &str) -> Arc<Keys> {
        let mut known = lock(&self.known);
        if known.len() >= ISSUERS_KEPT && !known.contains_key(name) {
            let named = identity_rules::issuers(state).map(|(issuer, _)| issuer);
            let named: BTreeSet<_> = named.collect();
            known.retain(|issuer, _| named.contains(issuer));
        }
        let new = || Arc::new(Keys::new(Arc::clone(&self.web), name.to_owned(), KEYS_TTL));
        Arc::clone(known.entry(name.to_owned()).or_insert_with(new))
    }
}

/// Whether the owner of a rule can make requests with this purpose.
fn is_for(owner: Owner<'_>, purpose: Purpose) -> bool {
    match owner {
        Owner::Client(client) if purpose == Purpose::Backend => client.config.backend.is_some(),
        Owner::Client(_) => matches!(purpose, Purpose::Token | Purpose::OAuth),
        Owner::Sandbox(_) => purpose != Purpose::OAuth,
    }
}

/// Whether a token has the audience and all claims that a rule requires.
fn accepts(rule: &IdentityRule, claims: &VerifiedClaims) -> bool {
    let has = |(claim, pattern): (&String, &String)| {
        let values = claims.values(claim, false);
        values.iter().any(|value| matches(pattern, value))
    };
    rule.claims.iter().all(has) && claims.values("aud", false).contains(&rule.audience)
}
