//! The [feature level](crate::version) that each command needs. A command can need a higher level
//! if it sets a newer field.
//!
//! During a rolling upgrade, older replicas cannot apply commands or fields that they do not know.
//! So a command may be proposed only once the cluster has reached its level.

use super::{Access, Command, NewRefresh};
use crate::access::AccessLevel;
use crate::client::IdentityRule;
use crate::credential::{Early, RefreshConfig};
use crate::profile::Profile;
use crate::strategy::Strategy;
use crate::version::Feature;
use crate::webhook::EventType;

/// The level that every replica knows.
const FIRST: u32 = 1;

impl Command {
    /// The [feature level](crate::version) that the cluster has to have before this is proposed.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn feature_level(&self) -> u32 {
        match self {
            Self::ClaimIdempotencyKey(_) | Self::SettleIdempotencyKey(_) => {
                Feature::IdempotencyKeys.level()
            }
            Self::CreateProvider(c) => new_refreshes_level(c.refreshes.values()),
            Self::ConfigureRefresh(c) => refresh_level(&c.config),
            Self::AmendConnector(c) => {
                new_refreshes_level(&c.update.template).max(Feature::PendingAmendments.level())
            }
            Self::RescheduleConnections(_) => Feature::BatchedReschedules.level(),
            Self::DropFailedLogin(_) => Feature::ConnectionCleanup.level(),
            Self::ChangeIssuer(_) => Feature::Identities.level(),
            Self::RenewRevocation(_) => Feature::RevocationRetries.level(),
            Self::DeleteConnection(c) if c.keeps_grant || c.endpoint.is_some() => {
                Feature::RevocationRetries.level()
            }
            Self::SetLabels(_) => Feature::Labels.level(),
            Self::UpdateClient(_) => Feature::Apply.level(),
            Self::CreateForSet(c) => Feature::Apply.level().max(c.command.feature_level()),
            Self::ApplyPlan(c) => {
                let has_servers =
                    !c.routes.is_empty() || c.moved.is_some() || !c.based_on.is_empty();
                let own = highest(&[
                    (Feature::Plans, true),
                    (Feature::StoredServers, has_servers),
                    (Feature::UserKeys, c.user_keys_checked.is_some()),
                ]);
                c.steps().map(Self::feature_level).fold(own, u32::max)
            }
            Self::SetServers(_) => Feature::StoredServers.level(),
            Self::RenameProvider(_) | Self::AssignSet(_) => Feature::Plans.level(),
            Self::UseAssertion(_) => Feature::IdentityGuards.level(),
            Self::ReportKey(_) => Feature::ApiKeys.level(),
            Self::RecordLateRead(_) => Feature::CompleteRecords.level(),
            Self::RecordClientReads(_) => Feature::ClientReads.level(),
            Self::ExpireSandboxes(_) => Feature::Attachments.level(),
            Self::SetAttachment(c) => highest(&[
                (Feature::Attachments, true),
                (
                    Feature::ReadCode,
                    c.attachment.rules.access == Some(AccessLevel::ReadCode),
                ),
                (
                    Feature::ToolRules,
                    c.attachment.rules.restrict_tools() || c.attachment.rules.use_segments(),
                ),
            ]),
            Self::RecordAccess(c) => {
                highest(&[(Feature::SharedAgents, c.access == Access::SecretIssued)])
            }
            Self::ChangeCustody(_) | Self::RecordBackup(_) => Feature::Custody.level(),
            Self::RemoveReplica(c) => {
                highest(&[(Feature::Custody, c.keeps_grants || c.keeps_voters)])
            }
            Self::SetUserKey(_) => Feature::UserKeys.level(),
            Self::AddPerson(_) | Self::UpdatePerson(_) | Self::RemovePerson(_) => {
                Feature::People.level()
            }
            Self::CreateConnector(c) if c.connector.user_key.is_some() => Feature::UserKeys.level(),
            Self::CreateConnector(c) => {
                with_details(Feature::Connectors, c.connector.has_details())
                    .max(new_refreshes_level(c.provider.refreshes.values()))
            }
            Self::UpdateConnector(c) => {
                with_details(Feature::Connectors, c.connector.has_details())
                    .max(new_refreshes_level(&c.template))
            }
            Self::Connect(c) => with_details(Feature::Connectors, c.granted.is_some())
                .max(refresh_level(&c.refresh.config)),
            Self::ImportConnections(c) => with_details(
                Feature::Connectors,
                c.grants.iter().any(|g| g.granted.is_some()),
            ),
            Self::MintEarly(c) => {
                highest(&[(Feature::ConnectionDetails, c.early == Early::Irreplaceable)])
            }
            Self::DeleteConnection(_) | Self::MintOnDemand(_) | Self::DropExpiredTokens(_) => {
                Feature::Connectors.level()
            }
            Self::CreateLogin(_) | Self::AdvanceLogin(_) => Feature::HostedLogins.level(),
            Self::CreateWebhook(c) => webhook_level(&c.types),
            Self::UpdateWebhook(c) => webhook_level(c.types.iter().flatten()),
            Self::DeleteWebhook(_) | Self::SettleDeliveries(_) | Self::AnnounceEnds(_) => {
                Feature::Webhooks.level()
            }
            Self::ReplaceGrant(c) => {
                refresh_level(&c.configure.config).max(Feature::GrantTrials.level())
            }
            Self::AmendRefresh(c) => refresh_level(&c.config).max(Feature::GrantTrials.level()),
            Self::NoteClockJump(_) => Feature::ClockChanges.level(),
            Self::PassCredential(_) => Feature::Failover.level(),
            Self::DrainReplica(_) => Feature::Draining.level(),
            Self::CreateClient(c) => highest(&[
                (Feature::Labels, !c.config.labels.is_empty()),
                (Feature::SharedAgents, c.config.agent),
                (Feature::Backends, c.config.backend.is_some()),
                (
                    Feature::IdentityGuards,
                    requires_workspace(c.config.login.identity()),
                ),
                (
                    Feature::Attachments,
                    c.config.credentials.iter().any(|b| b.narrowed.is_some()),
                ),
            ]),
            Self::CreateSandbox(c) => highest(&[
                (
                    Feature::IdentityGuards,
                    requires_workspace(c.identity.as_ref()),
                ),
                (Feature::Attachments, c.ttl_ms.is_some()),
                (Feature::AllowedHosts, !c.allowed_hosts.is_empty()),
                (Feature::Connectors, c.user.is_some()),
                (Feature::Backends, c.backend.is_some()),
            ]),
            Self::SetRoute(c) => highest(&[
                (Feature::Attachments, c.limit_models),
                (Feature::StoredServers, c.is_doubtful),
                (
                    Feature::ModelGateways,
                    !crate::encoding::is_default(&c.upstream),
                ),
            ]),
            Self::ImportProfiles(c) => c.profiles.iter().map(profile_level).fold(FIRST, u32::max),
            Self::UpdateProfile(c) => profile_level(&c.profile),
            #[cfg(feature = "next-version")]
            Self::SetNext(_) => crate::version::FEATURE_LEVEL,
            Self::Bootstrap(_)
            | Self::RegisterReplica(_)
            | Self::ChangeSettings(_)
            | Self::AssignShards(_)
            | Self::UpdateProvider(_)
            | Self::DeleteProvider(_)
            | Self::DeleteProfile(_)
            | Self::ReplaceMaterial(_)
            | Self::RotateCredential(_)
            | Self::DeleteRefresh(_)
            | Self::DeleteRoute(_)
            | Self::DeleteSandbox(_)
            | Self::AttachProvider(_)
            | Self::DetachProvider(_)
            | Self::GrantTicket(_)
            | Self::CommitMint(_)
            | Self::FailMint(_)
            | Self::ExpireTicket(_)
            | Self::AbandonTicket(_)
            | Self::AddSigningKey(_)
            | Self::RevokeSandboxTokens(_)
            | Self::AddClusterCa(_)
            | Self::CreateJoinToken(_)
            | Self::AdmitReplica(_)
            | Self::RevokeProvider(_)
            | Self::RevokeRefresh(_)
            | Self::RevokeValue(_)
            | Self::ClaimRevocation(_)
            | Self::SettleRevocation(_)
            | Self::AddDataKey(_)
            | Self::RewrapDataKeys(_)
            | Self::Reseal(_)
            | Self::RecordDeniedCalls(_)
            | Self::RaiseFeatureLevel(_)
            | Self::RotateClientSecret(_)
            | Self::DeleteClient(_)
            | Self::RecordTokenRead(_)
            | Self::CorrectClock(_)
            | Self::ChooseVoters(_)
            | Self::ReplaceClusterCa(_)
            | Self::AdvanceClusterCa(_)
            | Self::RecordRenewal(_) => FIRST,
        }
    }
}

/// The highest level among the features that are used.
fn highest(features: &[(Feature, bool)]) -> u32 {
    let used = features.iter().filter(|(_, is_used)| *is_used);
    used.map(|(feature, _)| feature.level())
        .fold(FIRST, u32::max)
}

/// The level of `feature`, or of [`Feature::ConnectionDetails`] if the command has such details and
/// that level is higher.
fn with_details(feature: Feature, has_details: bool) -> u32 {
    highest(&[(feature, true), (Feature::ConnectionDetails, has_details)])
}

fn webhook_level<'a>(types: impl IntoIterator<Item = &'a EventType>) -> u32 {
    types
        .into_iter()
        .map(|kind| kind.feature().level())
        .fold(Feature::Webhooks.level(), u32::max)
}

fn new_refreshes_level<'a>(refreshes: impl IntoIterator<Item = &'a NewRefresh>) -> u32 {
    refreshes
        .into_iter()
        .map(|refresh| refresh_level(&refresh.config))
        .fold(FIRST, u32::max)
}

fn refresh_level(config: &RefreshConfig) -> u32 {
    // The pattern has no `..`, so that a new field has to be given its level here.
    let RefreshConfig {
        strategy,
        token_url: _,
        revoke_url: _,
        fixed_urls: _,
        scopes: _,
        material: _,
        outputs: _,
        material_ends: _,
        replay: _,
        timing: _,
        // The code that sets these checks their features.
        revocation: _,
        narrowing: _,
        subject: _,
    } = config;
    strategy_level(*strategy).max(highest(&[(Feature::ApiKeys, config.is_key_command())]))
}

/// A replica cannot decode a strategy that it does not know, so a new one needs a [`Feature`].
#[deny(clippy::wildcard_enum_match_arm)]
fn strategy_level(strategy: Strategy) -> u32 {
    match strategy {
        Strategy::OAuth2RefreshToken
        | Strategy::OAuth2ClientCredentials
        | Strategy::GoogleServiceAccountJwt
        | Strategy::GoogleAuthorizedUser
        | Strategy::GoogleExternalAccount
        | Strategy::OAuth2TokenExchange
        | Strategy::OAuth2JwtBearer
        | Strategy::IbmIamApikey
        | Strategy::AwsStsAssumeRole
        | Strategy::AwsStsWebIdentity
        | Strategy::GitHubAppInstallation
        | Strategy::Exec
        | Strategy::External => FIRST,
    }
}

fn profile_level(profile: &Profile) -> u32 {
    let has_rules = profile.can_narrow()
        || profile.has_issuer_behavior()
        || profile.has_api_rules()
        || profile.has_login_rules();
    let rules_level = highest(&[
        (Feature::ProfileRules, has_rules),
        (Feature::CredentialServers, !profile.servers.is_empty()),
        (Feature::RevocationRetries, profile.has_grant_rules()),
    ]);

    let refreshes = profile.credentials.iter().flat_map(|c| &c.refresh);
    refreshes
        .map(|refresh| strategy_level(refresh.strategy))
        .fold(rules_level, u32::max)
}

fn requires_workspace(rule: Option<&IdentityRule>) -> bool {
    rule.is_some_and(|rule| rule.require_workspace)
}
