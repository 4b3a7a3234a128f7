//! The log entries of release 0.1.0. These types must never change; [`records`](super::records)
//! explains their conventions.

use super::records::{
    CredentialId, Map, Notes, Origin, Profile, Reason, RefreshConfig, RefusedCalls, RevocationId,
    Scope, Sealed, SealedMint, Settings, WrappedKey, frozen,
};

frozen! {
    struct Batch { pub(super) at: u64, pub(super) proposals: Vec<Proposal> }
    struct Proposal { pub(super) request: u128, by: Option<Origin>, pub(super) command: Command }
    enum Command {
        Bootstrap {
            settings: Settings, data_key: u32, wrapped: WrappedKey, installation: u128, peer_address: String,
            api_address: String,
        },
        RegisterReplica { installation: u128, peer_address: String, api_address: String },
        RemoveReplica { replica: u64 },
        AssignShards { based_on: u64, moves: Vec<(u16, u64, u128)> },
        CreateProvider {
            id: u128, workspace: String, name: String, kind: String, config: Map<String>,
            #[serde(skip_serializing)] notes: Notes,
            credentials: Map<StaticValue>,
            #[serde(skip_deserializing)] refreshes: Map<()>,
        },
        UpdateProvider {
            id: u128, expected_version: Option<u64>, config: Map<Option<String>>,
            credentials: Map<Option<StaticValue>>, expires_at: Map<Option<u64>>,
        },
        DeleteProvider { id: u128 },
        ImportProfiles { scope: Scope, profiles: Vec<Profile> },
        UpdateProfile { scope: Scope, profile: Profile, expected_version: Option<u64> },
        DeleteProfile { scope: Scope, id: String },
        ConfigureRefresh {
            credential: CredentialId, config: RefreshConfig, material: Map<Sealed>, expires_at: Option<ValueEnd>,
        },
        RotateCredential { credential: CredentialId },
        DeleteRefresh { credential: CredentialId },
        SetRoute {
            workspace: String, name: String, provider: u128, credential: Option<String>, model: String, timeout_secs: u64,
        },
        DeleteRoute { workspace: String, name: String },
        CreateSandbox { id: u128, workspace: String, name: String, providers: Vec<u128> },
        DeleteSandbox { id: u128 },
        AttachProvider { sandbox: u128, provider: u128, expected_version: Option<u64> },
        DetachProvider { sandbox: u128, provider: u128, expected_version: Option<u64> },
        GrantTicket {
            credential: CredentialId, ticket: u128, owner: u64, session: u128, shard_epoch: u64, epoch: u64,
            expected_generation: u64, expected_attempt: u64, reason: Reason,
            #[serde(skip_deserializing)] budget_ms: u64,
        },
        CommitMint { credential: CredentialId, ticket: u128, mint: SealedMint },
        FailMint { credential: CredentialId, ticket: u128, failure: Failure },
        ExpireTicket { credential: CredentialId, ticket: u128 },
        AbandonTicket { credential: CredentialId, ticket: u128 },
        AddSigningKey { id: u128, replaces: Option<u128>, public: Vec<u8>, private: Sealed },
        RevokeSandboxTokens { id: u128 },
        MintEarly { credential: CredentialId, generation: u64, early: Early },
        CreateWorkspace { id: u128, name: String, notes: Notes },
        SetPlatformSetting { key: String, value: Option<SettingValue> },
        AddAuthority { certificate: Vec<u8>, key: Sealed },
        CreateJoinToken { id: [u8; 32], lifetime_ms: u64 },
        AdmitReplica { token: [u8; 32], installation: u128, key: [u8; 32], peer_address: String, api_address: String },
        RevokeProvider { id: u128 },
        RevokeRefresh { credential: CredentialId },
        RevokeValue { credential: CredentialId, grace_ms: u64 },
        ClaimRevocation { revocation: RevocationId, owner: u64, session: u128, shard_epoch: u64, expected_tries: u32 },
        SettleRevocation { revocation: RevocationId, tries: u32, failure: Option<Failure> },
        AddDataKey { id: u32, wrapped: WrappedKey },
        RewrapDataKeys { joined: u64, keys: Vec<Rewrapped> },
        Reseal { items: Vec<Resealed> },
        RecordRefusals { calls: Vec<(Origin, RefusedCalls)> },
    }
    struct StaticValue { sealed: Sealed, expires_at: Option<u64> }
    /// An `Option<u64>` in the release, with the same bytes.
    enum ValueEnd { Never, At(u64) }
    struct Failure { class: FailureClass, cause: String, remedy: String, retry_after_ms: Option<u64> }
    enum FailureClass { Unsent, Transient, Throttled, Unclear, UnknownRefusal, GrantRefused, ConfigRefused }
    enum Early { Rejected, ShortLived }
    enum SettingValue { Text(String), Bool(bool), Int(i64), Bytes(Vec<u8>) }
    struct Rewrapped { key: u32, from: [u8; 12], to: WrappedKey }
    struct Resealed { place: Place, from: SealId, to: Sealed }
    struct SealId { key: u32, nonce: [u8; 12] }
    enum Place {
        Value { credential: CredentialId, output: String },
        Material { credential: CredentialId, name: String },
        SigningKey(u128),
        Authority,
        RevokedMaterial { revocation: RevocationId, name: String },
        RevokedToken { revocation: RevocationId, index: usize },
    }
}
