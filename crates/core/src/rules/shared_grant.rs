//! Finds the providers and connections that would lose access if a grant were revoked (guarantee
//! G23).
//!
//! Two grants of one app depend on each other if they have the same token, or if they belong to the
//! same account and the profile does not say that revocation stops at one login.
//!
//! `apply` uses this to postpone or drop a revocation that would disconnect somebody else. To avoid
//! a scan of all credentials, an in-memory index maps a *mark*, a 32-bit hash of an account or a
//! token, to the providers that have it. The numbered guarantees are in
//! `docs/internals/invariants.md`.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::credential::Credential;
use crate::granted::may_be_same_account;
use crate::id::{CredentialId, ProviderId};
use crate::profile::revocation::Reach;
use crate::revocation::{Revocation, Target};
use crate::spent::Fingerprint;
use crate::state::State;

/// The number of bits that the index omits from a provider's id. It stores only the first 32 of the
/// 128 bits.
const ID_SUFFIX_BITS: u32 = 96;

/// A token that the issuer may have given to several logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantToken {
    /// The access token of a login that gave no refresh token.
    Access(Fingerprint),
    /// The refresh token of a login, or one that mints do not replace.
    Refresh(Fingerprint),
}

impl Credential {
    /// The fingerprint of the token that another holder of the same grant would have too: the
    /// login's token, or one that no mint has replaced.
    pub(crate) fn non_rotating_token(&self) -> Option<Fingerprint> {
        let refresh = self.refresh.as_ref()?;
        match refresh.granted.as_ref().and_then(|granted| granted.token) {
            Some(GrantToken::Access(token) | GrantToken::Refresh(token)) => Some(token),
            None => {
                refresh
                    .spent
                    .as_ref()
                    .filter(|spent| !spent.holds_issued())?
                    .unused
            }
        }
    }
}

impl State {
    /// A credential other than `leaving` that would lose access through this revocation.
    pub(crate) fn dependent_of(
        &self,
        revocation: &Revocation,
        leaving: Option<&CredentialId>,
    ) -> Option<&Credential> {
        let work = revocation.work()?;
        if revocation.target != Target::Grant || !work.config.strategy.has_long_lived_grant() {
            return None;
        }

        // The candidates are the providers with the same account or token, and the same user's
        // connections at any connector.
        let indexed = marks(work.account.as_deref(), work.token)
            .flat_map(|mark| self.spent.holders.range((mark, 0)..=(mark, u32::MAX)))
            .flat_map(|((_, prefix), _)| self.providers.range(ids_with_prefix(*prefix)))
            .map(|(_, provider)| provider);
        let of_same_user = revocation.user.iter().flat_map(|user| {
            self.provider_names
                .values()
                .filter_map(|connector| self.connection(*connector, user))
        });

        indexed
            .chain(of_same_user)
            .flat_map(|provider| self.credentials_of(provider))
            .map(AsRef::as_ref)
            .find(|other: &&Credential| {
                // A credential whose refresh has stopped without a working grant has nothing to
                // lose.
                let is_alive = other.has_working_grant()
                    || other
                        .refresh
                        .iter()
                        .any(|refresh| !refresh.health().is_final);
                is_alive && Some(&other.id) != leaving && self.depends_on(other, revocation)
            })
    }

    /// Whether the revocation may invalidate the grant of `other`.
    pub(crate) fn depends_on(&self, other: &Credential, revocation: &Revocation) -> bool {
        let Some((refresh, work)) = other.refresh.as_ref().zip(revocation.work()) else {
            return false;
        };
        if !refresh.config.has_app_of(&work.config) {
            return false;
        }
        if work.token.is_some() && other.non_rotating_token() == work.token {
            return true;
        }

        // The profile's *reach* says whether the issuer revokes one login, or all that the account
        // has granted to the app. It is `None` if that is unknown.
        let reach = work.config.revocation.reach;
        if reach == Some(Reach::Login) {
            return false;
        }
        if let Some((account, revoked)) = refresh.account().zip(work.account.as_deref()) {
            return may_be_same_account(self, account, revoked);
        }

        // Without the issuer's account ids, only the app's own user id can link two grants. A user
        // who disconnects and starts over at the same connector often does so to change accounts.
        let user = self
            .providers
            .get(&other.id.provider)
            .and_then(|provider| provider.user());
        let is_same_user = user.is_some()
            && user == revocation.user.as_ref()
            && other.workspace == revocation.workspace;
        is_same_user && (reach == Some(Reach::Account) || other.connector() != work.connector)
    }
}

/// The index entries of a credential: the marks of its account and of its token, each with the
/// first 32 bits of its provider's id.
///
/// Eight bytes per entry keep the index small with very many users. Lookups verify each candidate.
pub(crate) fn index_entries(credential: Option<&Credential>) -> Vec<(u32, u32)> {
    let Some(credential) = credential.filter(|credential| !credential.is_derived()) else {
        return Vec::new();
    };

    let account = credential
        .refresh
        .as_ref()
        .and_then(|refresh| refresh.account());
    let prefix = id_prefix(credential.id.provider);
    marks(account, credential.non_rotating_token())
        .map(|mark| (mark, prefix))
        .collect()
}

/// The part of a provider's id that the indexes of tokens store.
pub(crate) fn id_prefix(id: ProviderId) -> u32 {
    (id.0 >> ID_SUFFIX_BITS) as u32
}

/// All ids that have this [`id_prefix`].
pub(crate) fn ids_with_prefix(prefix: u32) -> std::ops::RangeInclusive<ProviderId> {
    let first = u128::from(prefix) << ID_SUFFIX_BITS;
    ProviderId(first)..=ProviderId(first | ((1 << ID_SUFFIX_BITS) - 1))
}

fn marks(account: Option<&str>, token: Option<Fingerprint>) -> impl Iterator<Item = u32> {
    // Only the last segment of a URL counts, because a stored id may have a masked host.
    let account = account.and_then(|id| {
        id.rsplit('/')
            .find(|segment| !segment.is_empty())
            .or(Some(id))
    });
    let hashes = [
        account.map(|id| xxh3_64(id.as_bytes())),
        token.map(|token| token.0),
    ];
    hashes.into_iter().flatten().map(|hash| (hash >> 32) as u32)
}
