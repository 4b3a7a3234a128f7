//! Refresh tokens that an issuer has replaced. A second use can revoke the whole grant
//! ([RFC 9700 §4.14.2](https://www.rfc-editor.org/rfc/rfc9700#section-4.14.2)), so they are recognized when an
//! operator gives one again.

use imbl::OrdSet;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::credential::{Credential, RefreshConfig};
use crate::id::CredentialId;

/// The name of the refresh token in a refresh's material.
pub const REFRESH_TOKEN: &str = "refresh_token";

/// Maximum number of remembered tokens that operators gave, for each credential.
pub const GIVEN_MAX: usize = 8;

/// Maximum number of remembered tokens that came with the issuer's responses, for each credential.
pub const ISSUED_MAX: usize = 16;

/// A keyed hash of a refresh token and its workspace. Without the key, it does not confirm a guess.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(pub u64);

/// The spent refresh tokens of one credential, the newest last. Scripts and files contain the tokens that operators
/// gave, so mints never displace those.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpentTokens {
    given: Box<[Fingerprint]>,
    issued: Box<[Fingerprint]>,
    /// Whether the current token came with a response.
    holds_issued: bool,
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
        let (list, max) = match self.holds_issued {
            true => (&mut self.issued, ISSUED_MAX),
            false => (&mut self.given, GIVEN_MAX),
        };
        let kept = &list[list.len().saturating_sub(max - 1)..];
        *list = kept.iter().copied().chain([token]).collect();
        self.holds_issued = true;
    }

    /// The same tokens, for a refresh whose current token an operator gave.
    pub(crate) fn inherited(&self) -> Box<Self> {
        Box::new(Self {
            holds_issued: false,
            ..self.clone()
        })
    }
}

/// Finds the credential that has spent a token that an operator gave.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpentIndex(OrdSet<(u64, CredentialId)>);

impl SpentIndex {
    pub(crate) fn update(&mut self, was: Option<&Credential>, is: Option<&Credential>) {
        if was.and_then(given) == is.and_then(given) {
            return;
        }
        for entry in entries(was) {
            self.0.remove(&entry);
        }
        self.0.extend(entries(is));
    }

    /// A credential that has spent `token` with the client and the token endpoint of `config`.
    pub fn find(&self, token: Fingerprint, config: &RefreshConfig) -> Option<&CredentialId> {
        let key = index_key(token, config);
        // Any id finds the place in the order; the entry is on one side of it.
        let probe = (key, self.0.get_min()?.1.clone());
        let neighbours = [self.0.get_prev(&probe), self.0.get_next(&probe)];
        let found = neighbours.into_iter().flatten().find(|(k, _)| *k == key);
        found.map(|(_, credential)| credential)
    }
}

fn given(credential: &Credential) -> Option<(&[Fingerprint], &RefreshConfig)> {
    let refresh = credential.refresh.as_ref()?;
    Some((&refresh.spent.as_ref()?.given, &refresh.config))
}

fn entries(credential: Option<&Credential>) -> Vec<(u64, CredentialId)> {
    let Some((credential, (tokens, config))) = credential.zip(credential.and_then(given)) else {
        return Vec::new();
    };
    let entry = |token: &Fingerprint| (index_key(*token, config), credential.id.clone());
    tokens.iter().map(entry).collect()
}

/// Identifies a token together with its client and its token endpoint.
pub fn index_key(token: Fingerprint, config: &RefreshConfig) -> u64 {
    let client = config.material.get("client_id").map_or("", String::as_str);
    let mut hasher = Xxh3::new();
    hasher.update(&token.0.to_be_bytes());
    hasher.update(config.token_url.as_bytes());
    hasher.update(b"\n");
    hasher.update(client.as_bytes());
    hasher.digest()
}
