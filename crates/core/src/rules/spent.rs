//! Remembers fingerprints of the refresh tokens that the cluster holds or has *spent*, that is,
//! exchanged for new ones.
//!
//! A second use of a spent token can make the issuer revoke the whole grant
//! ([RFC 9700 §4.14.2](https://www.rfc-editor.org/rfc/rfc9700#section-4.14.2)). The cluster
//! therefore recognizes such a token when an operator enters it again, in any workspace. The tokens
//! of a deleted refresh are kept for a while as *retired* tokens.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::connector::UserId;
use crate::credential::{Credential, RefreshConfig, Verdict};
use crate::id::ProviderId;
use crate::id::{CredentialId, Workspace};
use crate::indexes::recount;
use crate::shared_grant;
use crate::state::State;
use crate::strategy::ReplayPolicy;
use crate::time::UnixMs;

/// How long the spent tokens of a deleted refresh are remembered.
pub const RETIRED_FOR: Duration = Duration::from_secs(30 * 86_400);

/// Maximum number of deleted refreshes whose tokens are remembered.
pub const RETIRED_MAX: usize = 20_000;

/// The name of the [`LoginMaterial`](crate::login_material::LoginMaterial) in a refresh's material.
pub const REFRESH_TOKEN: &str = "refresh_token";

/// Maximum number of remembered tokens that operators gave, for each credential.
pub const GIVEN_MAX: usize = 8;

/// Maximum number of remembered tokens that came with the issuer's responses, for each credential.
pub const ISSUED_MAX: usize = 16;

/// A keyed hash of a refresh token; below feature level 4, also of its workspace. Without the key,
/// it does not confirm a guess.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(pub u64);

/// The spent refresh tokens of one credential, the newest last.
///
/// Tokens that operators entered (`given`) are kept apart from those that the issuer returned
/// (`issued`). The former remain in scripts and files and are the most likely to be entered again,
/// so frequent mints must not displace them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpentTokens {
    given: Box<[Fingerprint]>,
    issued: Box<[Fingerprint]>,
    /// Whether the current token came from the issuer's response to a mint, and not from an
    /// operator.
    holds_issued: bool,
    /// The current token, until a mint has used it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unused: Option<Fingerprint>,
}

impl SpentTokens {
    /// Whether the issuer has replaced this token.
    pub fn contains(&self, token: Fingerprint) -> bool {
        self.given.contains(&token) || self.issued.contains(&token)
    }

    /// Whether the current token came with a response.
    pub(crate) fn holds_issued(&self) -> bool {
        self.holds_issued
    }

    /// Records that the issuer replaced the current token.
    pub(crate) fn record(&mut self, token: Fingerprint) {
        let (list, max) = if self.holds_issued {
            (&mut self.issued, ISSUED_MAX)
        } else {
            (&mut self.given, GIVEN_MAX)
        };
        let kept = &list[list.len().saturating_sub(max - 1)..];
        *list = kept.iter().copied().chain([token]).collect();
        self.holds_issued = true;
    }

    /// A copy for a new configuration of the refresh, whose current token comes from an operator.
    pub(crate) fn inherited(&self) -> Box<Self> {
        Box::new(Self {
            holds_issued: false,
            unused: None,
            ..self.clone()
        })
    }
}

/// The spent tokens of a deleted refresh. Its grant may still be in use elsewhere, such as in a
/// cluster that was restored from a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredTokens {
    workspace: Workspace,
    /// The hash of the token endpoint.
    issuer: u64,
    /// The [`index_key`] of each token.
    keys: Vec<u64>,
}

impl RetiredTokens {
    /// The token that a new login replaces. An old import file may still contain it after the user
    /// has disconnected.
    pub(crate) fn from_replaced_login(credential: &Credential, user: &UserId) -> Option<Self> {
        let refresh = credential.refresh.as_ref()?;
        let key = disconnect_key(credential.non_rotating_token()?, refresh.connector()?, user);
        Some(Self {
            workspace: credential.workspace.clone(),
            issuer: issuer_hash(&refresh.config),
            keys: vec![key],
        })
    }

    /// The tokens to remember when the refresh of `credential` is deleted; `None` if there are
    /// none. `user` is set for a connection.
    pub(crate) fn from_credential(credential: &Credential, user: Option<&UserId>) -> Option<Self> {
        let refresh = credential.refresh.as_ref()?;
        let spent = tokens(credential).filter(|(token, _)| refresh.has_spent(*token));
        let mut keys: Vec<_> = spent
            .map(|(token, config)| index_key(token, config))
            .collect();

        // Also remember the tokens with which a user connected, so that importing an old file does
        // not connect them again. A token that the issuer returned later can only come from a
        // deliberate export.
        if let Some((connector, user)) = refresh.connector().zip(user) {
            let given = refresh.spent.iter().flat_map(|spent| &spent.given).copied();
            let known = given.chain(credential.non_rotating_token());
            keys.extend(known.map(|token| disconnect_key(token, connector, user)));
        }

        (!keys.is_empty()).then(|| Self {
            workspace: credential.workspace.clone(),
            issuer: issuer_hash(&refresh.config),
            keys,
        })
    }
}

/// Who has or had a refresh token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KnownToken<'s> {
    /// This credential is going to use the token.
    StoredIn(&'s Credential),
    /// This credential has spent the token.
    SpentBy(&'s Credential),
    /// A deleted refresh of this workspace has spent the token.
    DeletedFrom(&'s Workspace),
}

/// An index of all known tokens, which finds their holders without scanning the credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpentIndex {
    /// Counts the tokens of credentials by the upper half of their [`index_key`] and the prefix of
    /// their provider's id. That saves memory, but a match has to be checked at the credential.
    tokens: OrdMap<(u32, u32), u32>,
    /// Counts the tokens in `retired` by the upper half of their key.
    retired_tokens: OrdMap<u32, u32>,
    /// Counts the holders by token endpoint and workspace.
    workspaces: OrdMap<(u64, Option<Workspace>), u32>,
    /// Finds the holders of an account or a token; see [`shared_grant::index_entries`].
    pub(crate) holders: OrdMap<(u32, u32), u32>,
    /// The tokens of deleted refreshes, by the time until which they are remembered. Unlike the
    /// indices, these are stored.
    pub(crate) retired: OrdMap<(UnixMs, CredentialId), Arc<RetiredTokens>>,
}

impl SpentIndex {
    /// Updates the indices for the change of a credential from `old` to `new`.
    pub(crate) fn update(&mut self, old: Option<&Credential>, new: Option<&Credential>) {
        let keys = |credential: Option<&Credential>| {
            let Some(credential) = credential else {
                return Vec::new();
            };
            let holder = shared_grant::id_prefix(credential.id.provider);
            tokens(credential)
                .map(|(token, config)| (upper_half(index_key(token, config)), holder))
                .collect()
        };
        let issuer_and_workspace = |credential: &Credential| {
            let (_, config) = tokens(credential).next()?;
            Some((issuer_hash(config), Some(credential.workspace.clone())))
        };

        recount(&mut self.tokens, keys(old), keys(new));
        recount(
            &mut self.holders,
            shared_grant::index_entries(old),
            shared_grant::index_entries(new),
        );
        let [old, new] =
            [old, new].map(|credential| Vec::from_iter(credential.and_then(issuer_and_workspace)));
        recount(&mut self.workspaces, old, new);
    }

    /// Stores the retired tokens under `id`, or with `None` removes them, and updates the indices.
    pub(crate) fn set_retired(&mut self, id: (UnixMs, CredentialId), new: Option<RetiredTokens>) {
        let (old, new) = (self.retired.remove(&id), new.map(Arc::new));
        let [(old_keys, old_places), (keys, places)] = [&old, &new].map(|record| {
            let keys = record
                .iter()
                .flat_map(|r| &r.keys)
                .map(|key| upper_half(*key));
            let places = record.iter().map(|r| (r.issuer, Some(r.workspace.clone())));
            (keys.collect(), places.collect())
        });
        recount(&mut self.retired_tokens, old_keys, keys);
        recount(&mut self.workspaces, old_places, places);
        self.retired.extend(new.map(|new| (id, new)));
    }

    /// Whether `retired` may contain this key.
    fn may_be_retired(&self, key: u64) -> bool {
        self.retired_tokens.contains_key(&upper_half(key))
    }

    /// The prefixes of the ids of the providers that may have the token with this key.
    fn possible_holders(&self, key: u64) -> impl Iterator<Item = u32> {
        let half = upper_half(key);
        let entries = self.tokens.range((half, 0)..=(half, u32::MAX));
        entries.map(|((_, prefix), _)| *prefix)
    }

    /// The workspaces with tokens of this token endpoint. Fingerprints from below feature level 4
    /// include the workspace, so a lookup has to compute one for each of these.
    pub fn workspaces(&self, config: &RefreshConfig) -> impl Iterator<Item = &Workspace> {
        let issuer = issuer_hash(config);
        let rest = self.workspaces.range((issuer, None)..);
        rest.map_while(move |((of, workspace), _)| workspace.as_ref().filter(|_| *of == issuer))
    }
}

impl State {
    /// Whether a user had the token with these fingerprints in a connection that was deleted since.
    pub fn was_disconnected(
        &self,
        connector: ProviderId,
        user: &UserId,
        fingerprints: &[Fingerprint],
    ) -> bool {
        let keys = fingerprints
            .iter()
            .map(|token| disconnect_key(*token, connector, user));
        keys.filter(|key| self.spent.may_be_retired(*key))
            .any(|key| {
                let mut retired = self.spent.retired.iter();
                retired.any(|((until, _), tokens)| {
                    self.meta.clock < *until && tokens.keys.contains(&key)
                })
            })
    }

    /// Finds who, other than `except`, has or had the token with these fingerprints, for the client
    /// and the token endpoint of `config`. Returns `None` if `config` says that tokens are
    /// reusable.
    pub fn find_known_token(
        &self,
        fingerprints: &[Fingerprint],
        config: &RefreshConfig,
        except: &CredentialId,
    ) -> Option<KnownToken<'_>> {
        if config.replay == ReplayPolicy::Safe {
            return None;
        }

        let keys: Vec<_> = fingerprints
            .iter()
            .map(|token| index_key(*token, config))
            .collect();
        let prefixes: BTreeSet<_> = keys
            .iter()
            .flat_map(|key| self.spent.possible_holders(*key))
            .collect();
        let mut others = prefixes
            .into_iter()
            .flat_map(|prefix| self.credentials_in_range(shared_grant::ids_with_prefix(prefix)))
            .filter(|credential| credential.id != *except);
        let live = others.find_map(|other| {
            let (token, _) =
                tokens(other).find(|(token, config)| keys.contains(&index_key(*token, config)))?;
            let refresh = other.refresh.as_ref()?;
            if refresh.has_spent(token) {
                return Some(KnownToken::SpentBy(other));
            }

            // A credential whose grant the issuer has refused will not send its token again.
            let has_ended = refresh.health().verdict == Verdict::NeedsReauthorization
                && !refresh.is_restored()
                && refresh.trial().is_none();
            (!has_ended).then_some(KnownToken::StoredIn(other))
        });

        live.or_else(|| {
            if !keys.iter().any(|key| self.spent.may_be_retired(*key)) {
                return None;
            }
            let mut retired = self
                .spent
                .retired
                .iter()
                .filter(|((until, _), _)| self.meta.clock < *until);
            let (_, found) = retired.find(|(_, r)| r.keys.iter().any(|key| keys.contains(key)))?;
            Some(KnownToken::DeletedFrom(&found.workspace))
        })
    }
}

/// All tokens that a credential has or had, each with its configuration.
fn tokens(credential: &Credential) -> impl Iterator<Item = (Fingerprint, &RefreshConfig)> {
    credential.refresh.iter().flat_map(|refresh| {
        let stored = refresh
            .spent
            .iter()
            .flat_map(|s| s.given.iter().chain(&s.issued).chain(&s.unused));
        let on_trial = refresh
            .trial()
            .and_then(|t| Some((t.token?, &*t.refresh.config)));
        stored
            .map(|token| (*token, &*refresh.config))
            .chain(on_trial)
    })
}

/// Identifies a token together with the user who had it. It is stored in [`RetiredTokens`].
fn disconnect_key(token: Fingerprint, connector: ProviderId, user: &UserId) -> u64 {
    xxh3_64_with_seed(
        user.as_str().as_bytes(),
        token.0 ^ xxh3_64(&connector.0.to_be_bytes()),
    )
}

fn upper_half(key: u64) -> u32 {
    (key >> 32) as u32
}

fn issuer_hash(config: &RefreshConfig) -> u64 {
    xxh3_64(config.token_url.as_bytes())
}

/// Identifies a token together with its client and its token endpoint. It is stored in
/// [`RetiredTokens`].
pub fn index_key(token: Fingerprint, config: &RefreshConfig) -> u64 {
    let client = config.material.get("client_id").map_or("", String::as_str);
    xxh3_64_with_seed(client.as_bytes(), token.0 ^ issuer_hash(config))
}
