//! The stored types of release 0.1.0, which must never change.
//!
//! They are read as postcard, so the order and the types of their fields are those of that release.
//! They are written as MessagePack, so their names are those of feature level 1.
//!
//! Ids are `u128`; counters, positions and times are `u64`; names are strings. `skip_serializing`
//! marks what feature level 1 does not have, and `skip_deserializing` what it added.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Declares types that are read as postcard and written as MessagePack.
macro_rules! frozen {
    ($($(#[$meta:meta])* $kind:ident $name:ident $body:tt)*) => {$(
        #[derive(Debug, serde::Serialize, serde::Deserialize)]
        #[allow(dead_code, clippy::enum_variant_names, clippy::large_enum_variant, reason = "the layout of the release")]
        $(#[$meta])*
        pub(super) $kind $name $body
    )*};
}
pub(super) use frozen;

pub(super) type Map<V> = BTreeMap<String, V>;
/// Term, leader and index.
type LogId = (u64, u64, u64);

/// The guard record.
#[derive(Deserialize)]
pub(super) struct Claims {
    _format: u32,
    _vote: Option<(u64, u64, bool)>,
    pub(super) last: Option<LogId>,
    _purged: Option<LogId>,
}

/// The summary of a table with the state.
#[derive(Default, Deserialize)]
pub(super) struct Summary {
    pub(super) applied: Option<LogId>,
    _members_set_by: Option<LogId>,
    _voters: Vec<BTreeSet<u64>>,
    _addresses: BTreeMap<u64, String>,
    /// Number and sum of the chunks.
    pub(super) digest: (u64, u64),
}

// The cluster, its keys and its audit trail.
frozen! {
    enum Key {
        Meta, DataKey(u32), Replica(u64), Shard(u16), Provider(u128), Credential(CredentialId), Route(String, String),
        Workspace(String), Sandbox(u128), Audit(u64), Answer(u128), SigningKey(u128), Profile(Scope, String), Platform,
        Authority, JoinToken([u8; 32]), Revocation(RevocationId),
    }
    struct Meta {
        #[serde(skip_serializing)] format: u16,
        feature_level: u32, position: u64, clock: u64, next_replica: u64, placement_version: u64, destroyed: u64,
        rewrapped: u64, audit_head: Link, audit_anchor: Link, settings: Option<Settings>,
    }
    struct Settings {
        shards: u16, ticket_ttl_ms: u64, ticket_margin_ms: u64, doubt_wait_ms: u64, backoff_base_ms: u64,
        backoff_cap_ms: u64, default_lifetime_ms: u64, audit_retention: u32, audit_max_age_ms: u64,
    }
    struct Replica { id: u64, installation: u128, peer_address: String, api_address: String, joined_at: u64 }
    struct Assignment { replica: u64, session: u128, epoch: u64 }
    struct Authority { certificate: Vec<u8>, key: Sealed, since: u64 }
    struct JoinToken { expires_at: u64, used: Option<Admission> }
    struct Admission { installation: u128, key: [u8; 32], replica: u64 }
    struct Sealed { key: u32, nonce: [u8; 12], #[serde(with = "serde_bytes")] ciphertext: Vec<u8> }
    struct WrappedKey { kek: String, nonce: [u8; 12], ciphertext: Vec<u8> }
    struct SigningKey { id: u128, public: Vec<u8>, private: Sealed, added: u64, since: u64 }

    struct Link { number: u64, digest: [u8; 32] }
    struct Origin { who: String, from: String, replica: u64 }
    struct AuditRecord { number: u64, position: u64, at: u64, by: Option<Origin>, event: AuditEvent, previous: [u8; 32] }
    enum AuditEvent {
        Mint { credential: CredentialId, ticket: u128, replica: u64, reason: Reason, granted_at: u64, end: MintEnd },
        Change { command: String, object: String },
        Revocation { credential: CredentialId, target: Target, replica: Option<u64>, tries: u32, end: End },
        Refused(RefusedCalls),
    }
    struct RefusedCalls { method: String, reason: String, count: u64, since: u64 }
    enum MintEnd { Committed(u64), Failed(String), InDoubt, Abandoned, Voided }
}

// Providers, routes and sandboxes.
frozen! {
    struct Provider {
        id: u128, workspace: String, pub(super) name: String, kind: String, config: Map<String>,
        #[serde(skip_serializing)] notes: Notes,
        pub(super) credentials: Vec<String>, version: u64, created_at: u64, touched: u64,
    }
    /// Only OpenShell's API wrote and read these.
    struct Notes { labels: Map<String>, annotations: Map<String>, profile_workspace: Option<String> }
    struct Route {
        workspace: String, name: String, provider: u128, credential: Option<String>, model: String, timeout_secs: u64,
        version: u64, touched: u64,
    }
    struct Sandbox {
        id: u128, workspace: String, name: String, providers: Vec<u128>, token_epoch: u64, version: u64,
        created_at: u64, touched: u64,
    }
    struct WorkspaceMarks { route_deleted: u64, #[serde(skip_serializing)] object: Option<(u128, Notes, u64)> }
}

// Credentials, mints and revocations.
frozen! {
    struct CredentialId { provider: u128, pub(super) key: String }
    struct Credential {
        id: CredentialId, workspace: String, shard: u16, value: Option<Value>, generation: u64, refresh: Option<Refresh>,
        attempt: u64, phase: Phase, settled: Option<Settled>, touched: u64,
    }
    struct Value { outputs: Map<Sealed>, issued_at: u64, expires_at: Option<u64>, generation: u64, position: u64 }
    struct Refresh {
        config: RefreshConfig, material: Map<Sealed>, epoch: u64, due_at: u64, early_from: u64, due_reason: Reason,
        failures: u32, #[serde(serialize_with = "with_finality")] health: Health, last_mint_at: Option<u64>,
        lost: Option<LostMint>, learned_expiries: Map<LearnedExpiry>, pending_revocation: Option<PendingRevocation>,
    }
    struct LearnedExpiry { at: u64, is_fixed: bool }
    struct PendingRevocation { generation: u64, asked: u64, asked_at: u64, grace_ms: u64 }
    struct RefreshConfig {
        strategy: Strategy, token_url: String, revoke_url: String, fixed_urls: BTreeSet<String>, scopes: Vec<String>,
        material: Map<String>, outputs: Map<String>, material_ends: Map<u64>, replay: ReplayPolicy,
        refresh_before_ms: Option<u64>, not_before_ms: Option<u64>, max_lifetime_ms: Option<u64>,
    }
    #[serde(rename_all = "kebab-case")]
    enum Strategy {
        Oauth2RefreshToken, Oauth2ClientCredentials, GoogleServiceAccountJwt, GoogleAuthorizedUser, GoogleExternalAccount,
        Oauth2TokenExchange, Oauth2JwtBearer, IbmIamApikey, AwsStsAssumeRole, AwsStsWebIdentity, GithubAppInstallation,
        Exec, External,
    }
    enum ReplayPolicy { Safe, Grace(u64), Strict }
    enum Phase { Idle, Ticketed(Ticket), InDoubt(Doubt) }
    struct Ticket {
        id: u128, attempt: u64, owner: u64, session: u128, shard_epoch: u64, epoch: u64, reason: Reason, granted_at: u64,
        ttl_ms: u64,
    }
    struct Doubt { ticket: Ticket, since: u64, until: u64 }
    struct LostMint { ticket: u128, replica: u64, at: u64 }
    struct Settled { ticket: u128, end: TicketEnd }
    enum TicketEnd { Committed(u64), Failed, Abandoned, Voided, Superseded }
    enum Reason { First, Due, Retry, Rotate, AfterDoubt, Rejected, ShortLived }
    struct Health { verdict: Verdict, cause: String, remedy: String, since: u64 }
    enum Verdict { Pending, Fresh, Retrying, Throttled, InDoubt, Misconfigured, NeedsReauthorization, Expired }

    struct JournalEntry { credential: CredentialId, ticket: u128, granted: u64, progress: Progress }
    enum Progress { Sending, Response(SealedMint) }
    struct SealedMint {
        outputs: Map<Sealed>, lifetime_ms: Option<u64>, new_material: Map<Sealed>, material_lifetimes_ms: Map<u64>,
    }

    struct RevocationId { credential: CredentialId, asked: u64 }
    struct Revocation {
        id: RevocationId, workspace: String, provider: String, shard: u16, target: Target, asked_at: u64, stage: Stage,
    }
    enum Target { Grant, Value(u64) }
    enum Stage { Open(Work), Ended(Ended) }
    struct Work {
        config: RefreshConfig, material: Map<Sealed>, tokens: Vec<Sealed>, awaits: Option<u128>,
        needless_from: Option<u64>, due_at: u64, until: u64, tries: u32, claim: Option<Claim>, cause: String,
    }
    struct Claim { owner: u64, session: u128, ends_at: u64, is_outdated: bool }
    struct Ended { at: u64, position: u64, tries: u32, end: End }
    enum End { Told, NotTold(String), Needless }
}

// Imported profiles.
frozen! {
    enum Scope { Platform, Workspace(String) }
    struct CustomProfile { scope: Scope, profile: Profile, version: u64, created_at: u64, touched: u64 }
    struct Profile {
        id: String, aliases: Vec<String>, display_name: String, description: String, category: Category,
        credentials: Vec<ProfileCredential>, config: Vec<ConfigKey>, endpoints: Vec<Endpoint>, discovery: Discovery,
        inference: Vec<Api>, annotations: Map<String>, carried: Map<String>,
    }
    enum Category { Other, Inference, Agent, SourceControl, Messaging, Data, Knowledge }
    struct ProfileCredential {
        name: String, description: String, env_vars: Vec<String>, required: bool, auth: Auth, refresh: Vec<RefreshSpec>,
        token_grant: Option<TokenGrant>,
    }
    enum Auth {
        Unspecified, Bearer { header: String }, Header { name: String, prefix: String }, Basic { user: String },
        Query { param: String }, Path { template: String },
    }
    struct RefreshSpec {
        strategy: Strategy, token_url: TokenUrl, scopes: Vec<String>, material: Vec<MaterialSpec>, outputs: Map<String>,
        refresh_before_secs: Option<u64>, not_before_secs: Option<u64>, max_lifetime_secs: Option<u64>,
        replay: ReplayPolicy, revoke_url: String,
        #[serde(skip_deserializing)] authorization_endpoint: String,
        #[serde(skip_deserializing)] device_authorization_endpoint: String,
        #[serde(skip_deserializing)] authorization_scopes: Vec<String>,
    }
    enum TokenUrl { None, FromOperator, Template(String) }
    struct MaterialSpec {
        name: String, #[serde(skip_deserializing)] aliases: Vec<String>, description: String, required: bool,
        secret: bool, format: Format, default: Option<String>,
    }
    struct ConfigKey {
        name: String, aliases: Vec<String>, description: String, required: bool, format: Format, default: Option<String>,
        env_vars: Vec<String>,
    }
    enum Format { Text, Segment, Label, Uuid, Host, Url, Integer, OneOf(Vec<String>) }
    struct Endpoint {
        host: String, ports: Vec<u16>, path: String, protocol: String, tls: String, signing: Option<Signing>,
        websocket_rewrite: bool, body_rewrite: bool, uninspected: bool, policy: Map<String>,
    }
    struct Signing { scheme: String, service: String, region: String }
    struct Discovery { credentials: Vec<String>, files: Vec<DiscoveryFile> }
    struct DiscoveryFile { env_var: String, path: String, kind: String }
    struct Api {
        models: Vec<String>, when: Map<Vec<String>>, base_url: String, base_url_from: Vec<String>, protocols: Vec<String>,
        auth: Auth, headers: Map<String>, passthrough_headers: Vec<String>, model_in_path: bool,
        request_path: Option<String>, default_model: String,
    }
    struct TokenGrant {
        token_endpoint: String, audience: String, jwt_svid_audience: String, client_assertion_type: String,
        scopes: Vec<String>, cache_ttl_seconds: i64, audience_overrides: Vec<AudienceOverride>,
    }
    struct AudienceOverride { host: String, port: u16, path: String, audience: String, scopes: Vec<String> }
}

/// Adds `is_final`, which the release took from the verdict.
fn with_finality<S: serde::Serializer>(health: &Health, to: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Level1<'a> {
        verdict: &'a Verdict,
        cause: &'a str,
        remedy: &'a str,
        since: u64,
        is_final: bool,
    }
    let verdict = &health.verdict;
    let level_1 = Level1 {
        verdict,
        cause: &health.cause,
        remedy: &health.remedy,
        since: health.since,
        is_final: matches!(
            verdict,
            Verdict::Misconfigured | Verdict::NeedsReauthorization
        ),
    };
    level_1.serialize(to)
}
