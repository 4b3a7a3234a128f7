//! Remembers which placeholders were issued, and which secret each of them stands for.
//!
//! A proxy resolves a program's placeholders only at the endpoints that the secret's *bindings*
//! name. The program keeps its placeholders while the secrets change with each bundle. So each
//! bundle's `Placeholders` are built from the previous ones. There are two kinds:
//! - A minted credential's placeholder contains a *handle*, an opaque id, and always resolves to
//!   the newest token.
//! - A static credential has a placeholder with the *revision* of the environment in which its
//!   value first appeared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use evermint_core::cluster_ca::sha256;
use evermint_core::id::Generation;
use evermint_core::profile::Auth;
use evermint_core::profile::binding::Binding;
use evermint_core::secret::Secret;
use evermint_core::time::UnixMs;

use super::pattern::{Destination, fits};
use super::resolver::{RequestPart, ResolveError, Resolver, redacted};
use super::syntax::{self, Placeholder};

/// Number of values of one static credential that still resolve, including the newest.
pub const RETAINED_MAX: usize = 8;

/// Number of revisions remembered for one static credential.
const ISSUED_MAX: usize = 1024;

/// The headers in which a vendor's own SDKs send an API key, beside the one in its profile.
const OTHER_HEADERS: [(&str, &str); 5] = [
    ("ANTHROPIC_API_KEY", "authorization"),
    // Anthropic's clients
    ("AWS_BEARER_TOKEN_BEDROCK", "x-api-key"),
    ("AZURE_OPENAI_API_KEY", "x-api-key"),
    // OpenAI's plain client
    ("AZURE_OPENAI_API_KEY", "authorization"),
    // The clients for a resource's other services, such as Document Intelligence
    ("AZURE_OPENAI_API_KEY", "ocp-apim-subscription-key"),
];

/// Google takes the key of this header also as a bearer token, and in the parameter `key`.
const GOOGLE_KEY_HEADER: &str = "x-goog-api-key";

/// One secret variable of a bundle.
#[derive(Clone, Copy, Debug)]
pub struct SecretVariable<'a> {
    /// The variable's name.
    pub key: &'a str,
    /// Identifies the source of the value: provider, key and configuration.
    pub identity: &'a str,
    /// 64 hex digits for a minted value; `None` for a static one.
    pub handle: Option<&'a str>,
    /// The endpoints to which the value may be sent.
    pub bindings: &'a [Binding],
    /// The place of the value in requests.
    pub auth: &'a Auth,
    /// The value, if the cluster serves one now.
    pub value: Option<(&'a Secret, Generation)>,
    /// Expiry on the cluster clock.
    pub expires_at: Option<UnixMs>,
}

/// All valid placeholders and their values, for one bundle. Values that stay are shared with the
/// previous instance.
#[derive(Clone, Debug, Default)]
pub struct Placeholders {
    /// Every variable that was ever secret. Never shrinks, so that a plain value cannot take the
    /// name.
    known: BTreeSet<Arc<str>>,
    /// The secret variables of the current bundle, by name. They are boxed, because even a small map has
    /// room for eleven, and a shared agent keeps this for idle sandboxes.
    entries: BTreeMap<Arc<str>, Box<StoreEntry>>,
    /// The variables that are not secret.
    plain: BTreeMap<String, String>,
    /// The endpoints that secrets had when the sandbox's access ended.
    former: Vec<Binding>,
}

/// One secret variable, with the values that its placeholders may resolve to.
#[derive(Clone, Debug)]
struct StoreEntry {
    identity: Arc<str>,
    /// `None` for a static value.
    handle: Option<Arc<str>>,
    /// A handle that stands for the newest value as long as the provider is attached.
    by_provider_id: Option<String>,
    bindings: Arc<[Binding]>,
    auth: Auth,
    /// Fields of request bodies that may have the value.
    token_fields: Vec<String>,
    /// Whether the cluster serves a value now. If not, none of the values resolves.
    live: bool,
    /// The newest is last; a minted credential has only the newest.
    values: Vec<Arc<StoredValue>>,
    /// The revisions under which this identity was issued; the newest is last.
    issued: Vec<u64>,
}

#[derive(Debug)]
struct StoredValue {
    /// The revision in which the value was new.
    revision: u64,
    generation: Generation,
    secret: Secret,
    expires_at: Option<UnixMs>,
}

impl Placeholders {
    /// The placeholders after a bundle whose environment has this revision.
    ///
    /// Skips variables whose name could be mistaken for another placeholder, and duplicate names.
    #[must_use]
    pub fn installed<'a>(
        &self,
        revision: u64,
        given: impl IntoIterator<Item = SecretVariable<'a>>,
        plain: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let mut entries: BTreeMap<Arc<str>, Box<StoreEntry>> = BTreeMap::new();
        for given in given {
            let handle_fits = given.handle.is_none_or(syntax::is_handle);
            if syntax::is_usable_name(given.key) && handle_fits && !entries.contains_key(given.key)
            {
                let before = self.entries.get(given.key).map(Box::as_ref);
                entries.insert(
                    given.key.into(),
                    Box::new(StoreEntry::new(before, revision, given)),
                );
            }
        }

        let identities = |entries: &BTreeMap<Arc<str>, Box<StoreEntry>>| -> Vec<_> {
            let each = entries.iter();
            each.map(|(key, e)| (key.clone(), e.identity.clone()))
                .collect()
        };
        if identities(&entries) != identities(&self.entries) {
            // A credential was added or removed: only the newest values stay valid.
            for entry in entries.values_mut() {
                entry.values.drain(..entry.values.len().saturating_sub(1));
            }
        }

        let mut known = self.known.clone();
        known.extend(entries.keys().cloned());
        let plain = plain
            .into_iter()
            .filter(|(key, _)| syntax::is_usable_name(key) && !known.contains(*key))
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        Self {
            known,
            entries,
            plain,
            former: Vec::new(),
        }
    }

    /// Allows the variable `key` in these `token_fields` of request bodies, and gives it a handle that
    /// depends only on the arguments. So all readers of the sandbox agree on it.
    pub(crate) fn attach(
        &mut self,
        sandbox: &str,
        provider_id: Option<&str>,
        key: &str,
        token_fields: Option<&[String]>,
    ) {
        let Some(entry) = self.entries.get_mut(key) else {
            return;
        };
        if let Some(fields) = token_fields {
            entry.token_fields = fields.to_vec();
        }
        entry.by_provider_id = provider_id.map(|provider| {
            let attachment = format!("evermint-attachment-v1 {sandbox} {provider} {key}");
            hex::encode(sha256(attachment.as_bytes()))
        });
    }

    /// The placeholders after the sandbox was deleted. Names that were secret stay reserved.
    #[must_use]
    pub fn revoked(&self) -> Self {
        Self {
            known: self.known.clone(),
            former: self
                .entries
                .values()
                .flat_map(|e| e.bindings.to_vec())
                .collect(),
            ..Self::default()
        }
    }

    /// The environment of a child process: placeholders for secrets, and plain values. A secret
    /// without a value gets a placeholder, too, which resolves when there is a value.
    pub fn child_environment(&self) -> BTreeMap<String, String> {
        let secret = self
            .entries
            .iter()
            .map(|(key, entry)| (key.to_string(), entry.placeholder(key)));
        secret.chain(self.plain.clone()).collect()
    }

    /// Like [`child_environment`](Self::child_environment), but the placeholder of a JWT is a JWT,
    /// and that of a token whose prefix SDKs test has this prefix. Both forms resolve alike.
    pub fn shaped_environment(&self) -> BTreeMap<String, String> {
        self.shaped(StoreEntry::placeholder)
    }

    /// Like [`shaped_environment`](Self::shaped_environment), with placeholders that stay valid as
    /// long as their provider is attached.
    pub(crate) fn lasting_environment(&self) -> BTreeMap<String, String> {
        self.shaped(|entry, key| match &entry.by_provider_id {
            Some(handle) => syntax::with_handle(handle, key),
            None => entry.placeholder(key),
        })
    }

    /// Whether a secret was bound to this host and port when the sandbox lost its access.
    pub(crate) fn bound_until_end(&self, host: &str, port: u16) -> bool {
        self.former.iter().any(|binding| fits(binding, host, port))
    }

    fn shaped(
        &self,
        placeholder: impl Fn(&StoreEntry, &str) -> String,
    ) -> BTreeMap<String, String> {
        let secret = self.entries.iter().map(|(key, entry)| {
            let value = entry.values.last().map(|newest| newest.secret.expose());
            let shaped = syntax::shaped(placeholder(entry, key), key, value.unwrap_or_default());
            (key.to_string(), shaped)
        });
        secret.chain(self.plain.clone()).collect()
    }

    /// Whether any secret is bound to this host and port, with any path.
    pub fn binds(&self, host: &str, port: u16) -> bool {
        let destination = Destination::new(host, port, String::new());
        let mut bindings = self.entries.values().flat_map(|e| e.bindings.iter());
        bindings.any(|binding| destination.matches_host(binding))
    }

    /// Resolves the placeholders of a request to `target` (path and query) at `host` and `port`, at
    /// `now` on the cluster clock. Without a time, no secret resolves.
    ///
    /// # Errors
    /// [`ResolveError::Misplaced`] if the path contains an incomplete placeholder.
    pub fn resolver(
        &self,
        host: &str,
        port: u16,
        target: &str,
        now: Option<UnixMs>,
    ) -> Result<Resolver<'_>, ResolveError> {
        let destination = Destination::new(host, port, redacted(target)?);
        Ok(Resolver::new(self, destination, now))
    }

    /// Checks the bindings of `key` against `destination`. `None` if the variable is not secret.
    pub(super) fn match_bindings(
        &self,
        key: &str,
        destination: &Destination,
    ) -> Option<BindingMatch> {
        if !self.known.contains(key) {
            return None;
        }
        let entry = self.entries.get(key);
        let bindings = entry.into_iter().flat_map(|e| e.bindings.iter());
        let mut matching = bindings.filter(|b| destination.matches(b)).peekable();
        Some(match matching.peek() {
            None => BindingMatch::NotBound,
            Some(_) => BindingMatch::Bound {
                body: matching.any(|b| b.body_rewrite),
            },
        })
    }

    /// Whether the profile allows the value of `key` in this place of a request.
    pub(super) fn belongs(&self, key: &str, place: RequestPart<'_>) -> bool {
        let Some(entry) = self.entries.get(key) else {
            return true;
        };
        match (&entry.auth, place) {
            (_, RequestPart::Field(name)) => entry.token_fields.iter().any(|field| field == name),
            (Auth::Unspecified, _) | (_, RequestPart::Body) => true,
            (
                Auth::Bearer { header: name } | Auth::Header { name, .. },
                RequestPart::Header(header),
            ) => {
                let name = if name.is_empty() {
                    "authorization"
                } else {
                    name
                };
                let is_header = |other: &str| header.eq_ignore_ascii_case(other);
                is_header(name)
                    || (name == GOOGLE_KEY_HEADER && is_header("authorization"))
                    || OTHER_HEADERS
                        .iter()
                        .any(|(of, other)| *of == key && is_header(other))
            }
            (Auth::Basic { .. }, RequestPart::Header(header)) => {
                header.eq_ignore_ascii_case("authorization")
            }
            (Auth::Header { name, .. }, RequestPart::Query(b"key")) => name == GOOGLE_KEY_HEADER,
            (Auth::Query { param }, RequestPart::Query(name)) => param.as_bytes() == name,
            (Auth::Path { .. }, RequestPart::Path) => true,
            (_, RequestPart::Header(_) | RequestPart::Query(_) | RequestPart::Path) => false,
        }
    }

    /// Whether any secret may be in the body of a request to `destination`.
    pub(super) fn rewrites_bodies_of(&self, destination: &Destination) -> bool {
        let mut keys = self.entries.keys();
        keys.any(|key| {
            self.match_bindings(key, destination) == Some(BindingMatch::Bound { body: true })
        })
    }

    /// The fields of bodies that may have a secret in a request to `destination`.
    pub(super) fn token_fields_of(&self, destination: &Destination) -> BTreeSet<&str> {
        let entries = self.entries.values().filter(|entry| {
            !entry.token_fields.is_empty() && entry.bindings.iter().any(|b| destination.matches(b))
        });
        let fields = entries.flat_map(|entry| &entry.token_fields);
        fields.map(String::as_str).collect()
    }

    /// The value of a secret's placeholder at `now`. The caller checks the bindings. With `newest`,
    /// an older revision of a static value gets the newest value.
    pub(super) fn secret(
        &self,
        form: Placeholder<'_>,
        now: UnixMs,
        newest: bool,
    ) -> Option<&Secret> {
        let entry = self.entries.get(form.key()).filter(|entry| entry.live)?;
        let value = match (form, &entry.handle) {
            (Placeholder::Stable { handle, .. }, own)
                if entry
                    .by_provider_id
                    .iter()
                    .map(String::as_str)
                    .chain(own.as_deref())
                    .any(|own| own == handle) =>
            {
                entry.values.last()?
            }
            (Placeholder::Revisioned { revision, .. }, None)
                if entry.issued.contains(&revision) =>
            {
                let own = entry.values.iter().find(|v| v.revision == revision);
                own.filter(|_| !newest).or(entry.values.last())?
            }
            // A key alone, or a key with a foreign handle or revision, does not authorize.
            _ => return None,
        };
        let ended = value.expires_at.is_some_and(|end| end <= now);
        (!ended).then_some(&value.secret)
    }

    /// The value of a placeholder that names a variable which is not secret.
    pub(super) fn plain(&self, form: Placeholder<'_>) -> Option<&str> {
        match form {
            Placeholder::Canonical { key }
            | Placeholder::Revisioned { key, .. }
            | Placeholder::Alias { key } => self.plain.get(key).map(String::as_str),
            Placeholder::Stable { .. } => None,
        }
    }
}

/// The result of checking the bindings of a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BindingMatch {
    /// The secret may not be sent to this endpoint.
    NotBound,
    /// The secret may be sent in the head, and if `body` is set also in the body.
    Bound { body: bool },
}

impl StoreEntry {
    /// Creates the entry for a variable in a new bundle. It keeps the earlier values and revisions
    /// of `before`, unless the value now comes from another source.
    fn new(before: Option<&Self>, revision: u64, given: SecretVariable<'_>) -> Self {
        let same_source = before.filter(|before| {
            *before.identity == *given.identity && before.handle.as_deref() == given.handle
        });
        let mut values = same_source.map_or_default(|before| before.values.clone());
        let mut issued = same_source.map_or_default(|before| before.issued.clone());

        if let Some((secret, generation)) = given.value {
            let newest = values.last().filter(|newest| {
                newest.generation == generation && newest.secret.expose() == secret.expose()
            });
            let first_revision = newest.map_or(revision, |newest| newest.revision);
            let value = Arc::new(StoredValue {
                revision: first_revision,
                generation,
                secret: secret.clone(),
                expires_at: given.expires_at,
            });
            values.retain(|v| v.revision != first_revision);
            values.push(value);
            let kept = if given.handle.is_some() {
                1
            } else {
                RETAINED_MAX
            };
            values.drain(..values.len().saturating_sub(kept));
        }

        let placeholder_revision = values.last().map_or(revision, |newest| newest.revision);
        if given.handle.is_none() && !issued.contains(&placeholder_revision) {
            issued.push(placeholder_revision);
            issued.drain(..issued.len().saturating_sub(ISSUED_MAX));
        }
        Self {
            identity: given.identity.into(),
            handle: given.handle.map(Into::into),
            bindings: given.bindings.into(),
            auth: given.auth.clone(),
            by_provider_id: before.and_then(|before| before.by_provider_id.clone()),
            token_fields: Vec::new(),
            live: given.value.is_some(),
            values,
            issued,
        }
    }

    fn placeholder(&self, key: &str) -> String {
        match &self.handle {
            Some(handle) => syntax::with_handle(handle, key),
            None => syntax::with_revision(self.issued.last().copied().unwrap_or_default(), key),
        }
    }
}
