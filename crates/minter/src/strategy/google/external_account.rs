//! `google-external-account`: Google's workload identity federation. A foreign token is exchanged
//! for a Google token ([RFC 8693](https://www.rfc-editor.org/rfc/rfc8693)). To impersonate a
//! service account, that token is exchanged for one of the service account, in the same mint and
//! before the same deadline ([AIP-4117](https://google.aip.dev/auth/4117)).
//!
//! The foreign token comes from a file, from material, from an access key of AWS, from an identity,
//! or from a URL that `issuers.allow_endpoints` lists: an uploaded file must not decide what a
//! replica calls or runs. A host at Google needs no federation: its own token is served, or is
//! exchanged for that of the service account.
//!
//! Google calls the foreign token the *subject token*, and exchanges it at its Security Token
//! Service (STS). A *universe* is the domain of a cloud with Google's software: `googleapis.com`,
//! or that of a sovereign cloud.

use std::collections::BTreeMap;

use async_trait::async_trait;
use evermint_core::identity::Identity;
use evermint_core::mint::{Failure, FailureClass, Minted};
use evermint_core::profile::google_file::GoogleFileType;
use evermint_core::secret::Secret;
use evermint_core::strategy::Strategy;
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use url::form_urlencoded::byte_serialize;
use zeroize::Zeroizing;

use super::Impersonation;
use super::endpoint::Endpoint;
use crate::context::{Attempt, Setup};
use crate::failure::redact::Redactor;
use crate::host::token_file::unreadable_file;
use crate::http::form::{EncodedForm, basic};
use crate::http::transport::{IssuerRequest, IssuerResponse};
use crate::identity;
use crate::identity::host::request::HostRequest;
use crate::material::{
    FieldError, Material, MaterialError, MaterialField, MaterialFormat, StrategySchema,
    bad_material, ensure, ensure_kind, line,
};
use crate::oauth::exchange::{ExchangeRequest, Proof, TOKEN_EXCHANGE, exchange};
use crate::oauth::response::UnusableResponse;
use crate::oauth::{client, response};
use crate::strategy::aws::assume_role::{AccessKey, KEY_ID};
use crate::strategy::aws::{SECRET_KEY, SESSION_TOKEN};
use crate::strategy::interface::CredentialRefresher;
use crate::strategy::oauth2::token_exchange;
use crate::strategy::{aws, google};

/// Mints Google tokens with workload identity federation.
#[derive(Clone, Copy, Debug)]
pub struct GoogleExternalAccount;

const FILE: &str = GoogleFileType::EXTERNAL_ACCOUNT.material;
const AUDIENCE: &str = "audience";
const TOKEN_TYPE: &str = "subject_token_type";
const TOKEN: &str = "subject_token";
const TOKEN_FILE: &str = "subject_token_file";
const EMAIL: &str = "service_account_email";
const LIFETIME: &str = "impersonation_lifetime_seconds";

/// The only token type that is requested from Google's STS.
const ACCESS_TOKEN: &str = "urn:ietf:params:oauth:token-type:access_token";
const JWT: &str = "urn:ietf:params:oauth:token-type:jwt";

/// The problem of a URL that only the uploaded file names.
const UNLISTED_URL: &str = "takes its token from a URL (credential_source.url), which \
                            is not allowed; use --identity host on Azure, keep the \
                            token in a file, or add the URL to issuers.allow_endpoints";

/// Google's limit for `google.subject`, in bytes.
const SUBJECT_MAX: usize = 127;

/// The access key for files whose source is AWS, unless the host's role signs.
const AWS: &[MaterialField] = &[
    MaterialField::public(KEY_ID, "the id of the access key, if the source is AWS"),
    MaterialField::secret(SECRET_KEY, "the secret of the access key"),
    MaterialField::secret(SESSION_TOKEN, "the session token of the access key"),
    MaterialField::public(aws::REGION, "the region of AWS, such as eu-central-1")
        .checked(aws::check_region),
];

const SCHEMA: StrategySchema = StrategySchema {
    strategy: Strategy::GoogleExternalAccount,
    refused: FailureClass::GrantRefused,
    remedy: "check the workload identity pool: its provider must accept \
             tokens with this issuer and audience, and its attribute \
             condition must accept this subject",
    is_revocable: false,
    parts: &[
        AWS,
        identity::BOTH,
        &[
            MaterialField::secret(FILE, "the configuration file of the external account")
                .format(MaterialFormat::Json)
                .or("audience")
                .checked(|text| ExternalAccount::parse(text).map(drop)),
            MaterialField::public(
                AUDIENCE,
                "the workload identity provider: //iam.googleapis.com/projects/…/providers/…",
            )
            .or(FILE),
            MaterialField::public(
                TOKEN_FILE,
                "a file on the replicas with the token to exchange",
            )
            .format(MaterialFormat::Path)
            .or(TOKEN),
            MaterialField::secret(TOKEN, "the token to exchange").or(TOKEN_FILE),
            MaterialField::public(
                TOKEN_TYPE,
                "the URI of its type; default: urn:ietf:params:oauth:token-type:jwt",
            )
            .checked(token_exchange::uri),
            MaterialField::public(
                EMAIL,
                "the email address of the service account to impersonate",
            )
            .checked(check_email),
            MaterialField::public(
                LIFETIME,
                "validity of the service account's token in seconds, 600 to 43200; default: 3600",
            )
            .format(MaterialFormat::Number)
            .checked(|text| parse_lifetime(text).map(drop)),
        ],
    ],
};

fn check_email(text: &str) -> Result<(), MaterialError> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '@' | '.' | '-' | '_' | ':');
    let expected = "the email address of a service account";
    ensure_kind(text.contains('@') && text.chars().all(is_plain), expected)
}

fn parse_lifetime(text: &str) -> Result<u32, MaterialError> {
    let seconds = text.parse().ok().filter(|s| (600..=43_200).contains(s));
    seconds.ok_or(MaterialError::LifetimeOutOfRange {
        min: 600,
        max: 43_200,
    })
}

/// The external account, from Google's file or from the fields.
#[derive(Default, Deserialize)]
struct ExternalAccount {
    #[serde(rename = "type", default)]
    kind: String,
    #[serde(default)]
    audience: String,
    #[serde(default = "default_token_type")]
    subject_token_type: String,
    token_url: Option<String>,
    #[serde(default)]
    credential_source: SubjectSource,
    service_account_impersonation_url: Option<String>,
    #[serde(default)]
    service_account_impersonation: ImpersonationOptions,
    workforce_pool_user_project: Option<String>,
    client_id: Option<String>,
    #[serde(default, deserialize_with = "google::zeroized")]
    client_secret: Zeroizing<String>,
    universe_domain: Option<String>,
}

fn default_token_type() -> String {
    JWT.to_owned()
}

#[derive(Default, Deserialize)]
struct ImpersonationOptions {
    token_lifetime_seconds: Option<u32>,
}

/// The source of the foreign token.
#[derive(Default, Deserialize)]
struct SubjectSource {
    file: Option<String>,
    #[serde(default)]
    format: TokenFormat,
    url: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    executable: Option<Value>,
    /// `aws1` for AWS.
    environment_id: Option<String>,
    certificate: Option<Value>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "snake_case", tag = "type")]
enum TokenFormat {
    #[default]
    Text,
    Json {
        subject_token_field_name: String,
    },
}

impl ExternalAccount {
    fn parse(text: &str) -> Result<Self, MaterialError> {
        let account: Self = google::parse_file(text)?;
        google::check_kind(&account.kind, GoogleFileType::EXTERNAL_ACCOUNT)?;
        line(&account.audience).map_err(|problem| problem.in_file_field(AUDIENCE))?;

        let forbidden =
            |field, description| MaterialError::ForbiddenTokenSource { field, description };
        let source = &account.credential_source;
        ensure(
            source.executable.is_none(),
            forbidden("executable", "a program"),
        )?;
        ensure(
            source.certificate.is_none(),
            forbidden("certificate", "a certificate"),
        )?;
        Ok(account)
    }

    fn from_material(material: &Material<'_>) -> Result<Self, Failure> {
        let mut account = match material.get(FILE) {
            Some(text) => Self::parse(text).map_err(|problem| bad_material(FILE, problem))?,
            None => Self {
                audience: material.get(AUDIENCE).unwrap_or("").to_owned(),
                subject_token_type: material.get(TOKEN_TYPE).unwrap_or(JWT).to_owned(),
                ..Self::default()
            },
        };

        // Separate items of material override the file.
        if let Some(path) = material.get(TOKEN_FILE) {
            account.credential_source.file = Some(path.to_owned());
        }
        if let Some(email) = material.get(EMAIL) {
            let universe = account
                .universe_domain
                .as_deref()
                .unwrap_or(google::UNIVERSE);
            account.service_account_impersonation_url = Some(format!(
                "https://iamcredentials.{universe}/v1/projects/-/serviceAccounts/{email}:generateAccessToken"
            ));
        }
        if let Some(text) = material.get(LIFETIME) {
            let lifetime =
                parse_lifetime(text).map_err(|problem| bad_material(LIFETIME, problem))?;
            account.service_account_impersonation.token_lifetime_seconds = Some(lifetime);
        }

        Ok(account)
    }

    /// The configured endpoint, or else the file's, or else the STS of the file's universe.
    fn token_endpoint(&self, setup: &Setup<'_>) -> Endpoint {
        let universe = self.universe_domain.as_deref();
        let foreign = universe.filter(|u| google::is_foreign(Some(u)));
        let universe_sts = foreign.map(|universe| format!("https://sts.{universe}/v1/token"));
        let uploaded = self.token_url.clone().or(universe_sts);
        Endpoint::for_tokens(setup, FILE, uploaded, google::STS_URLS)
    }

    /// The endpoints that a mint calls.
    fn all_endpoints(&self, setup: &Setup<'_>) -> Vec<Endpoint> {
        let mut endpoints = Vec::new();

        // A host at Google has a token of Google already, which needs no exchange.
        if !matches!(self.host_request(setup), Some(HostRequest::Google(_))) {
            endpoints.push(self.token_endpoint(setup));
        }
        if let Some(account) = self.impersonation() {
            endpoints.push(account.endpoint(FILE));
        }
        endpoints
    }

    /// The service account to impersonate.
    fn impersonation(&self) -> Option<Impersonation> {
        let lifetime = self.service_account_impersonation.token_lifetime_seconds;
        Some(Impersonation {
            url: self.service_account_impersonation_url.clone()?,
            delegates: Vec::new(),
            lifetime_secs: lifetime.unwrap_or(google::DEFAULT_LIFETIME_SECS),
        })
    }

    /// A signed request for the caller's identity, which Google sends to AWS
    /// ([Google's documentation](https://cloud.google.com/iam/docs/workload-identity-federation-with-other-clouds)).
    fn aws_identity(&self, setup: &Setup<'_>, key: &AccessKey) -> Result<Secret, Failure> {
        const RESOURCE: &str = "x-goog-cloud-target-resource";
        let region = &key.region;
        let domain = aws::domain(region);
        let host = format!("sts.{region}.{domain}");
        let url = format!("https://{host}/?Action=GetCallerIdentity&Version=2011-06-15");
        let resource = (RESOURCE, self.audience.as_str());

        let signature = key.signature(setup, &url, &[resource], b"")?;
        let signature = signature.iter().map(|(name, value)| {
            let value = String::from_utf8_lossy(value.as_bytes());
            json!({"key": name.as_str(), "value": value})
        });
        let fixed = [("host", host.as_str()), resource];
        let fixed = fixed.map(|(key, value)| json!({"key": key, "value": value}));
        let headers: Vec<Value> = fixed.into_iter().chain(signature).collect();

        let request = json!({"url": url, "method": "POST", "headers": headers}).to_string();
        let encoded: String = byte_serialize(request.as_bytes()).collect();
        Ok(Secret::from(encoded.replace('+', "%20")))
    }

    /// Downloads the foreign token from the URL in the file, if the configuration of the replicas
    /// allows it.
    async fn download(&self, attempt: &Attempt<'_>, url: &str) -> Result<Secret, Failure> {
        if !attempt.context.transport.rules.is_listed(url) {
            return Err(bad_material(FILE, UNLISTED_URL));
        }

        let headers = self.credential_source.headers.iter();
        let headers = client::sensitive_headers(headers.map(|(name, text)| (&**name, &**text)));
        let request = IssuerRequest::bare(Method::GET, url).headers(&headers);

        let read = |answer: &IssuerResponse| match &answer.body {
            Some(body) if answer.status.is_success() => Ok(Secret::new(body.trim_ascii())),
            _ => Err(UnusableResponse::Refusal),
        };
        attempt
            .call(request, &Redactor::default(), Proof::FromFile, read)
            .await
    }

    /// What to request from the host's metadata service. A URL in the uploaded file only supplies
    /// parameters; the request never goes to the address in that URL.
    fn host_request(&self, setup: &Setup<'_>) -> Option<HostRequest> {
        if !setup.uses(Identity::Host) {
            return None;
        }

        let source = &self.credential_source;

        // Without an audience there is no federation, so the host must be at Google.
        if self.audience.is_empty() {
            return Some(HostRequest::Google(self.scopes(setup)));
        }
        if source.environment_id.is_some() {
            return Some(HostRequest::Aws);
        }

        // Otherwise the file must name Azure's metadata service, without unknown parameters.
        let url = url::Url::parse(source.url.as_deref()?).ok()?;
        let parameter = |name| {
            url.query_pairs()
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.into_owned())
        };
        let is_known = url
            .query_pairs()
            .all(|(key, _)| ["api-version", "resource", "client_id"].contains(&&*key));
        if !is_known || url.path() != "/metadata/identity/oauth2/token" {
            return None;
        }

        Some(HostRequest::Azure {
            resource: parameter("resource")?,
            client_id: parameter("client_id"),
        })
    }

    /// The scopes of the token from STS or from the host. If it is only used to impersonate a
    /// service account, it needs `cloud-platform`, and the refresh's scopes go into that second
    /// request.
    fn scopes(&self, setup: &Setup<'_>) -> Vec<String> {
        match self.service_account_impersonation_url {
            Some(_) => vec![google::CLOUD_PLATFORM.to_owned()],
            None => setup.config.scopes.clone(),
        }
    }

    /// Checks a refresh that uses the identity of the host or of the cluster.
    fn check_identity(&self, setup: &Setup<'_>) -> Option<FieldError> {
        let problem = if setup.uses(Identity::Host) {
            if self.host_request(setup).is_some() {
                return None;
            }
            "host takes no audience on Google Cloud; on AWS or Azure, it needs the file of \
             `gcloud iam workload-identity-pools create-cred-config` for that cloud"
        } else {
            let subject = setup.config.subject.as_ref()?.to_string();
            if subject.len() <= SUBJECT_MAX {
                return None;
            }
            "would have a subject of over 127 bytes, which Google refuses; give the provider \
             a shorter name"
        };

        Some(FieldError::new("identity", problem))
    }

    /// Checks the source of the foreign token, for a refresh that uses no identity.
    fn check_token_source(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let material = &setup.material;
        let has_token = material.has(TOKEN);
        let mut errors = Vec::new();

        match &self.credential_source.file {
            Some(_) if has_token => {
                let problem = "cannot be combined with a token file: give one of them";
                errors.push(FieldError::new(TOKEN, problem));
            }
            Some(path) => {
                let field = if material.has(TOKEN_FILE) {
                    TOKEN_FILE
                } else {
                    FILE
                };
                let problem = setup.check_token_file(path).err();
                errors.extend(problem.map(|problem| FieldError::new(field, problem.to_string())));
            }
            None if self.credential_source.environment_id.is_some() => {
                let names = [KEY_ID, SECRET_KEY, aws::REGION];
                let missing = names
                    .into_iter()
                    .filter(|name| !has_token && !material.has(name));
                let problem = "is missing: the file takes its token from AWS; give an \
                               access key, or --identity host";
                errors.extend(missing.map(|name| FieldError::new(name, problem)));
            }
            None if let Some(url) = &self.credential_source.url => {
                let is_allowed = has_token || setup.context.transport.rules.is_listed(url);
                let error = (!is_allowed).then(|| FieldError::new(FILE, UNLISTED_URL));
                errors.extend(error);
            }
            None if !has_token => {
                let problem = "is missing; give it, or subject_token";
                errors.push(FieldError::new(TOKEN_FILE, problem));
            }
            None => {}
        }

        errors
    }

    /// Gets the foreign token from the first source that is configured. The [`Proof`] tells the
    /// classification of a refusal where the token came from.
    async fn subject(&self, attempt: &Attempt<'_>) -> Result<(Secret, Proof), Failure> {
        if let Some(token) = attempt.material.secret(TOKEN) {
            return Ok((token.clone(), Proof::Static));
        }
        if attempt.uses(Identity::Cluster) {
            let url = self.token_endpoint(attempt).url;
            let assertion = attempt.cluster_assertion(&url, &self.audience)?;
            return Ok((assertion, Proof::Timestamped));
        }
        if let Some(request @ HostRequest::Azure { .. }) = self.host_request(attempt) {
            return Ok((attempt.host_token(&request).await?.token, Proof::Static));
        }

        let source = &self.credential_source;
        if source.environment_id.is_some() {
            let key = AccessKey::for_attempt(attempt).await?;
            return Ok((self.aws_identity(attempt, &key)?, Proof::Timestamped));
        }
        let content = match (&source.file, &source.url) {
            (Some(path), _) => attempt.read_token_file(TOKEN_FILE, path).await?,
            (None, Some(url)) => self.download(attempt, url).await?,
            (None, None) => return Err(bad_material(TOKEN_FILE, "is missing")),
        };

        let TokenFormat::Json {
            subject_token_field_name: name,
        } = &source.format
        else {
            return Ok((content, Proof::FromFile));
        };
        let object: Value = serde_json::from_slice(content.expose()).unwrap_or_default();
        let problem = "is not JSON with the token in the field named by subject_token_field_name";
        let token = object[name].as_str();
        let token = token.ok_or_else(|| unreadable_file(TOKEN_FILE, problem))?;
        Ok((Secret::from(token), Proof::FromFile))
    }

    /// Exchanges the foreign token at Google's STS.
    async fn federate(&self, attempt: &Attempt<'_>) -> Result<response::Tokens, Failure> {
        let (subject, proof) = self.subject(attempt).await?;

        let scope = self.scopes(attempt).join(" ");
        let mut form = EncodedForm::new(TOKEN_EXCHANGE);
        form.add("audience", &self.audience);
        form.add("scope", scope);
        form.add("requested_token_type", ACCESS_TOKEN);
        form.add("subject_token", subject.expose());
        form.add("subject_token_type", &self.subject_token_type);

        let mut redactor = Redactor::new([&subject]);
        let client = self.client_id.as_deref().map(|id| {
            let secret = Secret::new(self.client_secret.as_bytes());
            redactor.add(secret.expose());
            basic(id, &secret)
        });
        if let (None, Some(project)) = (&client, &self.workforce_pool_user_project) {
            form.add("options", json!({"userProject": project}).to_string());
        }

        let url = self.token_endpoint(attempt).into_checked_url(attempt)?;
        let mut request = ExchangeRequest::new(url, form, redactor);
        request.client.authorization = client;
        request.proof = proof;
        exchange(attempt, request).await
    }
}

#[async_trait]
impl CredentialRefresher for GoogleExternalAccount {
    fn schema(&self) -> &'static StrategySchema {
        &SCHEMA
    }

    fn endpoints(&self, setup: &Setup<'_>) -> Vec<(&'static str, String)> {
        let Ok(account) = ExternalAccount::from_material(&setup.material) else {
            return Vec::new();
        };
        let endpoints = account.all_endpoints(setup).into_iter();
        endpoints.map(Endpoint::into_labelled).collect()
    }

    fn check(&self, setup: &Setup<'_>) -> Vec<FieldError> {
        let material = &setup.material;
        let needed: &[&str] = if setup.uses(Identity::Host) {
            &[]
        } else {
            &[AUDIENCE]
        };
        let mut errors = material.check_either(FILE, needed, &[AUDIENCE, TOKEN_TYPE]);

        if let Ok(account) = ExternalAccount::from_material(material) {
            for endpoint in account.all_endpoints(setup) {
                errors.extend(endpoint.check(setup).err());
            }

            if setup.config.identity().is_some() {
                errors.extend(account.check_identity(setup));
            } else {
                errors.extend(account.check_token_source(setup));
            }
        }

        if setup.config.scopes.is_empty() {
            let problem = format!("are missing; {} includes all", google::CLOUD_PLATFORM);
            errors.push(FieldError::new("scopes", problem));
        }
        errors
    }

    fn host_request(&self, setup: &Setup<'_>) -> Option<HostRequest> {
        ExternalAccount::from_material(&setup.material)
            .ok()?
            .host_request(setup)
    }

    async fn refresh(&self, attempt: &Attempt<'_>) -> Result<Minted, Failure> {
        let account = ExternalAccount::from_material(&attempt.material)?;

        // Check both endpoints before anything is sent.
        let impersonation = google::checked_impersonation(attempt, FILE, account.impersonation())?;

        let first = match account.host_request(attempt) {
            Some(request @ HostRequest::Google(_)) => attempt.host_token(&request).await?,
            _ => account.federate(attempt).await?.minted,
        };

        match impersonation {
            Some(impersonation) => Ok(Minted {
                settings: first.settings,
                ..impersonation.exchange(attempt, &first.token).await?
            }),
            None => Ok(first),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(text: &str) -> String {
        ExternalAccount::parse(text).err().unwrap().to_string()
    }

    #[test]
    fn a_source_that_would_be_called_or_run_is_refused() {
        for (source, why) in [
            (r#"{"executable":{"command":"/bin/sh"}}"#, "a program"),
            (r#"{"certificate":{}}"#, "a certificate"),
            (r#"{"file":"/a","executable":{}}"#, "a program"),
        ] {
            let text = format!(
                r#"{{"type":"external_account","audience":"//a","credential_source":{source}}}"#
            );
            let problem = problem(&text);
            assert!(
                problem.contains(why) && problem.contains("not allowed"),
                "{problem}"
            );
        }
    }

    #[test]
    fn a_file_of_another_kind_is_refused() {
        for (text, why) in [
            ("hunter2", "not a credential file of Google"),
            (r#"{"type":"authorized_user"}"#, "google-authorized-user"),
            (r#"{"type":"external_account"}"#, "audience that is empty"),
        ] {
            let problem = problem(text);
            assert!(
                problem.to_string().contains(why) && !problem.to_string().contains("hunter2"),
                "{problem}"
            );
        }
    }
}
