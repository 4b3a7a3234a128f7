//! Detects long-lived secrets: private keys, client secrets, refresh tokens and key files.
//!
//! Such a secret can mint tokens, so a sandbox that got it would have access without a time limit.
//! It belongs in the material of a refresh, not in a static credential or a setting.

use Strategy::{
    AwsStsAssumeRole, GitHubAppInstallation, GoogleAuthorizedUser, GoogleExternalAccount,
    GoogleServiceAccountJwt, IbmIamApikey, OAuth2ClientCredentials, OAuth2JwtBearer,
    OAuth2RefreshToken,
};
use evermint_core::field::FieldError;
use evermint_core::id::ProfileId;
use evermint_core::profile::catalog::Catalog;
use evermint_core::profile::google_file::{self, GoogleFileType};
use evermint_core::profile::{MaterialSpec, Profile, RefreshSpec};
use evermint_core::strategy::Strategy;
use evermint_core::suggest;
use evermint_core::suggestion::Suggestion;
use evermint_files::{certificates, certificates_pem};
use serde::Deserialize;
use zeroize::Zeroizing;

/// A kind of long-lived secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LongLived {
    GoogleFile(Strategy),
    PrivateKey,
    ClientSecret,
    RefreshToken,
    AwsKey,
    IbmApiKey,
}

impl LongLived {
    /// Returns the kind of a value; `None` for a token, an API key, or other values that may be
    /// served.
    pub(crate) fn recognize(value: &str) -> Option<Self> {
        let text = plain_text(value);
        let text = text.trim();
        if let Some(file) = GoogleFile::read(text) {
            return Some(Self::GoogleFile(file.strategy()?));
        }
        if is_private_key(text) {
            return Some(Self::PrivateKey);
        }

        if is_json_object(text) {
            let has_field = |name: &str| text.contains(&format!("\"{name}\""));
            // `d` is the private part of a key as a JWK (RFC 7517).
            if has_field("private_key") || has_field("kty") && has_field("d") {
                return Some(Self::PrivateKey);
            }
            if has_field("refresh_token") {
                return Some(Self::RefreshToken);
            }
            return has_field("client_secret").then_some(Self::ClientSecret);
        }

        let is_plain = text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_~.".contains(&b));

        // Client secrets of Microsoft Entra have this format: three characters, a digit, `Q~`.
        let is_entra = is_plain
            && (34..=50).contains(&text.len())
            && text.as_bytes()[3].is_ascii_digit()
            && text[4..].starts_with("Q~");
        let begins = |starts: &[&str]| starts.iter().any(|start| text.starts_with(start));
        let kinds = [
            // `GOCSPX-` is Google's prefix.
            (is_entra || begins(&["GOCSPX-"]), Self::ClientSecret),
            // The prefixes of Google, GitHub and Slack.
            (begins(&["1//0", "ghr_", "xoxe-1-"]), Self::RefreshToken),
            (
                is_plain && text.len() == 20 && begins(&["AKIA"]),
                Self::AwsKey,
            ),
            (is_plain && text.len() == 44, Self::IbmApiKey),
        ];

        kinds
            .into_iter()
            .find(|(matches, _)| *matches)
            .map(|(_, kind)| kind)
    }

    /// Its name in messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::GoogleFile(GoogleServiceAccountJwt) => "the key file of a Google service account",
            Self::GoogleFile(_) => "a credential file of Google",
            Self::PrivateKey => "a private key",
            Self::ClientSecret => "an OAuth client secret",
            Self::RefreshToken => "a refresh token",
            Self::AwsKey => "a long-lived access key of AWS",
            Self::IbmApiKey => "an API key of IBM Cloud",
        }
    }

    /// The strategies that mint with it, by the name of the material.
    fn strategies(self) -> Vec<(Strategy, &'static str)> {
        let all: &[(Strategy, &'static str)] = match self {
            Self::GoogleFile(strategy) => {
                let kind = GoogleFileType::for_strategy(strategy);
                return Vec::from_iter(kind.map(|kind| (strategy, kind.material)));
            }
            Self::PrivateKey => &[
                (GitHubAppInstallation, "private_key"),
                (GoogleServiceAccountJwt, "private_key"),
                (OAuth2ClientCredentials, "client_private_key"),
                (OAuth2JwtBearer, "private_key"),
            ],
            Self::ClientSecret => &[
                (OAuth2ClientCredentials, "client_secret"),
                (GoogleAuthorizedUser, "client_secret"),
            ],
            Self::RefreshToken => &[
                (OAuth2RefreshToken, "refresh_token"),
                (GoogleAuthorizedUser, "refresh_token"),
            ],
            Self::AwsKey => &[(AwsStsAssumeRole, "access_key_id")],
            Self::IbmApiKey => &[(IbmIamApikey, "api_key")],
        };
        all.to_vec()
    }

    /// The built-in profile to suggest if the provider's own cannot mint with this secret. `None`
    /// for the keys of AWS and IBM, which count as long-lived secrets only if the provider's own
    /// profile can mint with them.
    fn other_type(self) -> Option<&'static str> {
        match self {
            Self::GoogleFile(_) => Some("google-cloud"),
            Self::PrivateKey => Some("github-app"),
            Self::ClientSecret | Self::RefreshToken => Some("generic-oauth2"),
            Self::AwsKey | Self::IbmApiKey => None,
        }
    }

    /// Returns the command that registers a provider `name` which mints with this secret. `None` if
    /// the value may be served, because no profile is better.
    pub(crate) fn advice(
        self,
        name: &str,
        profile: Option<&Profile>,
        catalog: &Catalog,
    ) -> Option<Suggestion> {
        let of_provider = profile.and_then(|profile| Some((profile, self.minting_spec(profile)?)));
        let other = || {
            let id = ProfileId::new(self.other_type()?).ok()?;
            let profile = catalog.builtin_named(&id)?.as_ref();
            Some((profile, self.minting_spec(profile)?))
        };
        let (profile, (spec, material)) = of_provider.or_else(other)?;

        let mut command = suggest!("provider create {} --type {}", name, profile.id);
        for needed in &spec.material {
            let is_this_secret = needed.name == material.name;
            let is_waived = material.name == "client_private_key" && needed.name == "client_secret";
            if !is_this_secret && (!needed.required || is_waived || profile.has_default(needed)) {
                continue;
            }
            let name = needed.aliases.first().unwrap_or(&needed.name);
            command = if is_this_secret || needed.secret {
                command.with("--credential", format!("{name}=@FILE"))
            } else {
                command.with("--config", format!("{name}=VALUE"))
            };
        }
        Some(command)
    }

    /// The refresh of `profile` that mints with this kind of secret, and the material that holds
    /// it.
    fn minting_spec(self, profile: &Profile) -> Option<(&RefreshSpec, &MaterialSpec)> {
        self.strategies().iter().find_map(|(strategy, material)| {
            let spec = profile.refresh_spec(None, *strategy)?;
            let material = spec.material.iter().find(|m| m.name == *material)?;
            Some((spec, material))
        })
    }
}

/// The part of Google's credential files that identifies them.
#[derive(Deserialize)]
pub(crate) struct GoogleFile {
    r#type: String,
    project_id: Option<String>,
    quota_project_id: Option<String>,
    /// In a file that impersonates a service account.
    source_credentials: Option<Box<Self>>,
}

impl GoogleFile {
    /// Parses the file; `None` if the text is not such a file.
    pub(crate) fn read(text: &str) -> Option<Self> {
        let file: Self = serde_json::from_str(text).ok()?;
        file.strategy().map(|_| file)
    }

    pub(crate) fn strategy(&self) -> Option<Strategy> {
        match self.r#type.as_str() {
            google_file::IMPERSONATED => {
                let source = self.source_credentials.as_ref()?.strategy();
                source.filter(|strategy| *strategy != GoogleExternalAccount)
            }
            name => GoogleFileType::named(name).map(|kind| kind.strategy),
        }
    }

    /// The project that Google's libraries name in the header `x-goog-user-project`.
    pub(crate) fn quota_project(&self) -> Option<String> {
        self.quota_project_id.clone()
    }

    pub(crate) fn project(self) -> Option<String> {
        self.project_id.or(self.quota_project_id)
    }
}

fn is_json_object(text: &str) -> bool {
    text.starts_with('{') && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

fn is_private_key(text: &str) -> bool {
    (text.contains("-----BEGIN ") && text.contains("PRIVATE KEY"))
        || text.contains("PuTTY-User-Key-File")
        || text.contains("AGE-SECRET-KEY-")
}

/// Returns the original text of a file: without a byte order mark, and decoded if it is a JSON
/// object or PEM in base64, as CI systems store them.
pub(crate) fn plain_text(value: &str) -> Zeroizing<String> {
    let text = value.trim_start_matches('\u{feff}');
    if !text.contains('.') {
        let decoded = evermint_files::decode_base64(text);
        if let Some(decoded) = decoded.as_ref().and_then(|d| str::from_utf8(d).ok()) {
            let decoded = decoded.trim_start_matches('\u{feff}').trim();
            if is_json_object(decoded) || decoded.starts_with("-----BEGIN ") {
                return Zeroizing::new(decoded.to_owned());
            }
        }
    }
    Zeroizing::new(text.to_owned())
}

/// Returns the text of an item of material. Base64 is decoded only for files, because a token may
/// look like base64.
pub(crate) fn material_text(name: &str, value: &str) -> Zeroizing<String> {
    let is_file = name.ends_with("_json")
        || ["private_key", "certificate"]
            .iter()
            .any(|f| name.contains(f));
    if is_file {
        plain_text(value)
    } else {
        Zeroizing::new(value.trim_start_matches('\u{feff}').to_owned())
    }
}

/// Checks a value that is stored as plain text and that every reader of the provider can see. From
/// PEM with a certificate and its private key, only the certificates are kept.
pub(crate) fn public_text(field: &str, value: String) -> Result<String, FieldError> {
    if is_rounded(&value) {
        let problem = "is a number that a template or a spreadsheet has rounded; put it in quotes there, and give all of its digits";
        return Err(FieldError::new(field, problem));
    }
    let found = match LongLived::recognize(&value) {
        // These two are recognized only by their shape, and the id of an AWS key is no secret.
        None | Some(LongLived::AwsKey | LongLived::IbmApiKey) => return Ok(value),
        Some(found) => found,
    };

    if let Ok(found) = certificates(plain_text(&value).as_bytes()) {
        return Ok(certificates_pem(&found));
    }

    let problem = format!(
        "holds {}, and anyone who may see the provider could read it here; give it as a credential or as secret material",
        found.name()
    );
    Err(FieldError {
        is_misplaced_secret: true,
        ..FieldError::new(field, problem)
    })
}

/// Whether a text is a number such as `4.47597e+06`: Helm, YAML and spreadsheets convert long ids
/// without quotes to it.
fn is_rounded(text: &str) -> bool {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    let Some((number, exponent)) = text.trim().split_once(['e', 'E']) else {
        return false;
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let exponent = exponent.strip_prefix('+');
    is_number(whole) && is_number(fraction) && exponent.is_some_and(is_number)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----\n";
    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----
MIG+MHICAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWEwHhcNMjcwMTA4MjE0NzM0WhcN
MjcwMTA5MjE0NzM0WjAMMQowCAYDVQQDDAFhMCowBQYDK2VwAyEAvKFkAdGXZatP
nXEl2D8JHn8xnKlpKFtkIgl+ALkMQm0wBQYDK2VwA0EAtBrOPPh6HZF34GlVwJjx
pdvvq3PRIstM2HcU0+0dsIfbS/+euy5v8jwzjCXEYRY1T5A8YGNDjrrvsqZ34dNJ
CQ==
-----END CERTIFICATE-----
";

    #[test]
    fn long_lived_secrets_are_recognised_and_tokens_are_not() {
        let file = r#"{"type": "service_account", "private_key": "k", "project_id": "p"}"#;
        let google = Some(LongLived::GoogleFile(GoogleServiceAccountJwt));
        let private = Some(LongLived::PrivateKey);
        for (value, expected) in [
            (file.to_owned(), google),
            (format!("\u{feff}{file}\r\n"), google),
            (STANDARD.encode(file), google),
            (KEY.to_owned(), private),
            (KEY.replace('\n', "\\n"), private),
            (KEY.replace("PRIVATE", "ENCRYPTED PRIVATE"), private),
            (KEY.replace("PRIVATE", "OPENSSH PRIVATE"), private),
            (STANDARD.encode(KEY), private),
            (
                r#"{"kty": "EC", "crv": "P-256", "d": "x"}"#.to_owned(),
                private,
            ),
            (
                r#"{"tokens": {"access_token": "a", "refresh_token": "r"}}"#.to_owned(),
                Some(LongLived::RefreshToken),
            ),
            ("1//0gAbCdEf-x".to_owned(), Some(LongLived::RefreshToken)),
            (
                r#"{"installed": {"client_secret": "s"}}"#.to_owned(),
                Some(LongLived::ClientSecret),
            ),
            (
                format!("abc8Q~{}", "x".repeat(34)),
                Some(LongLived::ClientSecret),
            ),
            ("AKIAIOSFODNN7EXAMPLE".to_owned(), Some(LongLived::AwsKey)),
            ("x".repeat(44), Some(LongLived::IbmApiKey)),
            ("ASIAIOSFODNN7EXAMPLE".to_owned(), None),
            ("ya29.a0AfH6SM".to_owned(), None),
            ("eyJhbGciOiJub25lIn0.eyJzdWIiOiJhIn0.".to_owned(), None),
            ("sk-ant-api03-x".to_owned(), None),
            ("ghp_0123456789".to_owned(), None),
            ("{}".to_owned(), None),
            ("é".repeat(20), None),
            (String::new(), None),
        ] {
            assert_eq!(LongLived::recognize(&value), expected, "{value}");
        }
    }

    #[test]
    fn the_advice_names_everything_that_the_mint_needs() {
        let catalog = evermint_profiles::catalog();
        let advice = |kind: LongLived, id: &str| {
            let id = ProfileId::new(id).unwrap();
            let profile = catalog.builtin_named(&id).map(AsRef::as_ref);
            let command = kind.advice("x", profile, &catalog);
            command.map(|c| c.line()).unwrap_or_default()
        };
        let google = LongLived::GoogleFile(GoogleServiceAccountJwt);
        let create = "evermint provider create x --type";
        for (kind, id, expected) in [
            (
                google,
                "google-vertex-ai",
                "google-vertex-ai --credential GOOGLE_SERVICE_ACCOUNT_JSON=@FILE",
            ),
            (
                google,
                "openai",
                "google-cloud --credential GOOGLE_SERVICE_ACCOUNT_JSON=@FILE",
            ),
            (
                LongLived::ClientSecret,
                "azure-openai",
                "azure-openai --config AZURE_TENANT_ID=VALUE --config AZURE_CLIENT_ID=VALUE --credential AZURE_CLIENT_SECRET=@FILE",
            ),
            (
                LongLived::AwsKey,
                "aws",
                "aws --config AWS_ROLE_ARN=VALUE --credential AWS_ACCESS_KEY_ID=@FILE --credential AWS_SECRET_ACCESS_KEY=@FILE",
            ),
        ] {
            assert_eq!(advice(kind, id), format!("{create} {expected}"));
        }
        // No other type is better.
        assert_eq!(advice(LongLived::AwsKey, "github"), "");
    }

    /// dapr/components-contrib#2462: the Azure CLI writes key and certificate into one file.
    #[test]
    fn a_public_value_never_keeps_a_private_key() {
        let both = format!("{CERTIFICATE}{KEY}");
        for value in [
            format!("{KEY}{CERTIFICATE}"),
            both.replace('\n', "\\n"),
            STANDARD.encode(&both),
            both,
            CERTIFICATE.to_owned(),
        ] {
            assert_eq!(public_text("config", value).as_deref(), Ok(CERTIFICATE));
        }
        let chain = public_text("config", format!("{CERTIFICATE}{KEY}{CERTIFICATE}"));
        assert_eq!(chain, Ok(CERTIFICATE.repeat(2)));
        assert_eq!(
            public_text("config", "eu-west4".to_owned()).as_deref(),
            Ok("eu-west4")
        );
        for value in [KEY.to_owned(), STANDARD.encode(KEY)] {
            let problem = public_text("config", value).unwrap_err().problem;
            assert!(problem.contains("a private key"), "{problem}");
            assert!(!problem.contains("hunter2"), "{problem}");
        }
    }

    /// curie-eng/curie#1236.
    #[test]
    fn a_rounded_number_is_no_id() {
        for (text, rounded) in [
            ("4.47597e+06", true),
            ("1E+11", true),
            ("4475970", false),
            ("Iv1.8a61f9b3a7aba766", false),
            ("1e5", false),
            ("deadbeef", false),
            ("e+1", false),
            ("", false),
        ] {
            assert_eq!(is_rounded(text), rounded, "{text}");
        }
    }
}
