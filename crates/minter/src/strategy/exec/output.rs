//! The JSON that a command may print: Evermint's own format, and those of `az`, `aws` and `gcloud`.
//!
//! Each format is parsed into its own type, so that its texts become secrets without a copy.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use evermint_core::mint::Minted;
use evermint_core::secret::Secret;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use serde::Deserialize;
use serde_json::Value;

use crate::host::command::CommandLine;
use crate::oauth::jwt::claims;
use crate::oauth::lifetime;

/// The claims that name an account, the most readable one first. The last two are for accounts
/// without a name.
const ACCOUNT_CLAIMS: [&str; 6] = [
    "upn",
    "email",
    "unique_name",
    "preferred_username",
    "oid",
    "sub",
];

/// How long an AWS session counts as valid if its expiry is unknown, as in `~/.aws/credentials`.
/// The user may replace it at any time.
const UNDATED_SESSION_LIFETIME: Duration = Duration::from_secs(300);

/// Whose token a command has printed, as far as its output says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenOwner {
    /// The account that calls with this token are made as.
    pub account: Option<String>,
    /// The account that is logged in to gcloud. It differs from `account` if gcloud impersonates a
    /// service account.
    pub gcloud_account: Option<String>,
    /// The project that is selected in gcloud.
    pub project: Option<String>,
    /// The Microsoft Entra tenant.
    pub tenant: Option<String>,
    /// The Azure subscription, by which az selects both the user and the tenant.
    pub subscription: Option<String>,
}

/// The parsed output of a command.
pub(super) struct PrintedToken {
    pub(super) minted: Minted,
    pub(super) owner: TokenOwner,
}

/// Why the output has no usable token. The text completes "the command printed …", and never quotes
/// the output.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum UnusableOutput {
    #[error("too much")]
    TooLong,
    #[error(r#"no JSON of the form {{"token": "…", "expires_in": 3600}}, and none that az, aws or gcloud print"#)]
    UnknownFormat,
    #[error("a token that has expired")]
    Expired,
    #[error("an empty token or output")]
    EmptyValue,
    #[error("nothing, or a word such as null; check the names of the secret and its field")]
    Missing,
    #[error("several lines; if the key is the first, use --first-line or the format first-line")]
    SeveralLines,
    #[error("the listing of a folder; name one entry in it")]
    Folder,
    #[error(
        "a document, a notice or a quoted text; run it yourself to see that output, and make it print only the key, for example with `sh -c '… | jq -r .FIELD'`"
    )]
    Structured,
    #[error("something other than one word of ASCII characters")]
    NotOneWord,
}

/// Parses the output of `line`.
pub(super) fn parse(text: &[u8], line: &CommandLine) -> Result<PrintedToken, UnusableOutput> {
    let now = SystemTime::now();

    let printed = if let Ok(output) = serde_json::from_slice::<OwnOutput>(text) {
        output.into_token(now)
    } else {
        let printed = parse_cloud_output(text, line, now).ok_or(UnusableOutput::UnknownFormat)?;
        if printed.minted.lifetime == Some(Duration::ZERO) {
            return Err(UnusableOutput::Expired);
        }
        printed
    };

    let minted = &printed.minted;
    let mut values = std::iter::once(&minted.token).chain(minted.extra_outputs.values());
    if values.any(|value| value.expose().is_empty() || value.expose().contains(&0)) {
        return Err(UnusableOutput::EmptyValue);
    }
    Ok(printed)
}

fn parse_cloud_output(text: &[u8], line: &CommandLine, now: SystemTime) -> Option<PrintedToken> {
    if let Ok(output) = serde_json::from_slice::<AzureOutput>(text) {
        return Some(output.into_token(line, now));
    }
    if let Ok(output) = serde_json::from_slice::<AwsOutput>(text) {
        return Some(output.into_token(now));
    }
    if let Ok(output) = serde_json::from_slice::<GcloudOutput>(text) {
        return Some(output.into_token(now));
    }
    let output = serde_json::from_slice::<DefaultCredentialsOutput>(text).ok()?;
    Some(output.into_token(now))
}

/// Evermint's own format.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OwnOutput {
    token: String,
    #[serde(default)]
    expires_in: Value,
    expires_at: Option<String>,
    #[serde(default)]
    outputs: BTreeMap<String, String>,
}

impl OwnOutput {
    fn into_token(self, now: SystemTime) -> PrintedToken {
        let lifetime = lifetime::earliest([
            lifetime::from_field(&self.expires_in, now),
            until(self.expires_at.as_deref(), now),
        ]);
        let lifetime = lifetime.or_else(|| lifetime::left_in_jwt(&self.token, now));
        let owner = owner_in_jwt(&self.token);

        let mut minted = Minted::new(Secret::from(self.token), lifetime);
        for (name, value) in self.outputs {
            minted.extra_outputs.insert(name, Secret::from(value));
        }
        PrintedToken { minted, owner }
    }
}

/// The output of `az account get-access-token`.
#[derive(Deserialize)]
struct AzureOutput {
    #[serde(rename = "accessToken")]
    token: String,
    /// Seconds since 1970. Versions before 2.54 do not print it.
    #[serde(default)]
    expires_on: Value,
    /// The expiry in local time, without a time zone.
    #[serde(rename = "expiresOn")]
    local_expiry: Option<String>,
    tenant: Option<String>,
    subscription: Option<String>,
}

impl AzureOutput {
    fn into_token(self, line: &CommandLine, now: SystemTime) -> PrintedToken {
        let by_local_time = || until_in_zone(self.local_expiry.as_deref()?, local_zone(line)?, now);
        let by_claims = || lifetime::until(&claims::<Value>(&self.token)?["exp"], now);
        let lifetime = lifetime::from_field(&self.expires_on, now)
            .or_else(by_claims)
            .or_else(by_local_time);

        PrintedToken {
            owner: TokenOwner {
                tenant: self.tenant,
                subscription: self.subscription,
                ..owner_in_jwt(&self.token)
            },
            minted: Minted::new(Secret::from(self.token), lifetime),
        }
    }
}

/// The output of `aws configure export-credentials`, which is also that of any
/// `credential_process`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AwsOutput {
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
    account_id: Option<String>,
}

impl AwsOutput {
    fn into_token(self, now: SystemTime) -> PrintedToken {
        let assumed = self
            .session_token
            .is_some()
            .then_some(UNDATED_SESSION_LIFETIME);
        let lifetime = until(self.expiration.as_deref(), now).or(assumed);
        let mut minted = Minted::new(Secret::from(self.access_key_id), lifetime);

        let outputs = [
            ("secret_access_key", Some(self.secret_access_key)),
            ("session_token", self.session_token),
        ];
        for (name, value) in outputs {
            let output = value.map(|value| (name.to_owned(), Secret::from(value)));
            minted.extra_outputs.extend(output);
        }

        let owner = TokenOwner {
            account: self.account_id,
            ..TokenOwner::default()
        };
        PrintedToken { minted, owner }
    }
}

/// The output of `gcloud config config-helper --format=json`.
#[derive(Deserialize)]
struct GcloudOutput {
    credential: GcloudCredential,
    #[serde(default)]
    configuration: Value,
}

#[derive(Deserialize)]
struct GcloudCredential {
    access_token: String,
    token_expiry: Option<String>,
}

impl GcloudOutput {
    fn into_token(self, now: SystemTime) -> PrintedToken {
        let property = |section: &str, name: &str| {
            let value = &self.configuration["properties"][section][name];
            value.as_str().map(str::to_owned)
        };
        let gcloud_account = property("core", "account");
        let owner = TokenOwner {
            account: property("auth", "impersonate_service_account")
                .or_else(|| gcloud_account.clone()),
            gcloud_account,
            project: property("core", "project"),
            ..TokenOwner::default()
        };

        let lifetime = until(self.credential.token_expiry.as_deref(), now);
        let minted = Minted::new(Secret::from(self.credential.access_token), lifetime);
        PrintedToken { minted, owner }
    }
}

/// The output of `gcloud auth application-default print-access-token --format=json`.
#[derive(Deserialize)]
struct DefaultCredentialsOutput {
    token: String,
    expiry: GcloudTime,
    id_token: Option<String>,
}

#[derive(Deserialize)]
struct GcloudTime {
    /// In UTC, without a time zone.
    datetime: String,
}

impl DefaultCredentialsOutput {
    fn into_token(self, now: SystemTime) -> PrintedToken {
        let lifetime = until_in_zone(&self.expiry.datetime, TimeZone::UTC, now);
        PrintedToken {
            owner: owner_in_jwt(self.id_token.as_deref().unwrap_or_default()),
            minted: Minted::new(Secret::from(self.token), lifetime),
        }
    }
}

pub(super) fn owner_in_jwt(token: &str) -> TokenOwner {
    let claims: Value = claims(token).unwrap_or_default();
    let account = ACCOUNT_CLAIMS.iter().find_map(|name| claims[name].as_str());
    TokenOwner {
        account: account.map(str::to_owned),
        ..TokenOwner::default()
    }
}

fn until(end: Option<&str>, now: SystemTime) -> Option<Duration> {
    lifetime::until_rfc3339(end?, now)
}

fn until_in_zone(end: &str, zone: TimeZone, now: SystemTime) -> Option<Duration> {
    // When the clocks are set back, a local time occurs twice. The earlier one is safe.
    let end = zone.to_ambiguous_timestamp(end.parse::<DateTime>().ok()?);
    lifetime::until(&end.earlier().ok()?.as_second().into(), now)
}

/// The time zone in which the command runs, if it is known.
fn local_zone(line: &CommandLine) -> Option<TimeZone> {
    if let Some(name) = line.environment().get("TZ") {
        let data = std::fs::read(format!("/usr/share/zoneinfo/{name}"));
        return match data {
            Ok(data) => TimeZone::tzif(name, &data).ok(),
            Err(_) => TimeZone::posix(name).ok(),
        };
    }

    match std::fs::read("/etc/localtime") {
        Ok(data) => TimeZone::tzif("localtime", &data).ok(),
        Err(_) => Some(TimeZone::UTC),
    }
}
