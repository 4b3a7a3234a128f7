//! Imitates the credential endpoints of the metadata server of a Google Cloud virtual machine, so
//! that Google's SDKs fetch a provider's token from the agent
//! ([reference](https://cloud.google.com/compute/docs/metadata/predefined-metadata-keys)).

use http::header::CONTENT_TYPE;
use http::{HeaderName, HeaderValue, Request, Response, StatusCode};
use serde_json::json;

use crate::error_response::{json_response, text};
use crate::metadata::google_scopes::CLOUD_PLATFORM as SCOPE;
use crate::metadata::request::MetadataRequest;
use crate::metadata::{
    DEFAULT_LIFETIME, MetadataProblem, ProviderCredentials, audience, remaining_lifetime,
    secret_text,
};
use crate::upstream::body::{self, Body};
use crate::upstream::request_body::RequestBody;

/// A header that requests and responses must have.
const FLAVOR: (HeaderName, HeaderValue) = (
    HeaderName::from_static("metadata-flavor"),
    HeaderValue::from_static("Google"),
);
/// The prefix of all paths.
const ROOT: &str = "/computeMetadata/v1";

/// The most bytes of the form of a token exchange.
const FORM_MAX: usize = 16 << 10;

/// Converts a token exchange (RFC 8693) to the metadata server's request for the same scopes. `None`
/// for anything else, so that a forged request for a URL gets no token.
pub(crate) async fn from_exchange(request: Request<RequestBody>) -> Option<Request<()>> {
    let form = body::read(request.into_body(), FORM_MAX).await.ok()?;
    let mut fields = std::str::from_utf8(&form).ok()?.split('&');
    fields
        .clone()
        .find(|field| field.starts_with("subject_token="))?;

    let scopes = fields.find_map(|field| field.strip_prefix("scope="));
    let scopes = scopes.unwrap_or_default();
    let path = format!("{ROOT}/instance/service-accounts/default/token?exchange=1&scopes={scopes}");
    let (name, value) = FLAVOR;
    Request::get(path).header(name, value).body(()).ok()
}

/// Whether a path belongs to the metadata server.
pub(crate) fn is_path(path: &str) -> bool {
    matches!(path, "/" | "/computeMetadata" | ROOT) || path.starts_with("/computeMetadata/v1/")
}

/// Answers a request. `provider` may be an error, because the requests by which SDKs detect the
/// server succeed without one.
pub(crate) fn serve(
    provider: Result<ProviderCredentials<'_>, MetadataProblem>,
    request: &MetadataRequest<'_>,
) -> Response<Body> {
    flavored(answer(provider, request))
}

/// Marks a response as one of the metadata server.
pub(super) fn flavored(mut response: Response<Body>) -> Response<Body> {
    let (name, value) = FLAVOR;
    response.headers_mut().insert(name, value);
    response
}

fn answer(
    provider: Result<ProviderCredentials<'_>, MetadataProblem>,
    request: &MetadataRequest<'_>,
) -> Response<Body> {
    // SDKs detect the metadata server with these requests.
    if matches!(request.path, "/" | "/computeMetadata" | ROOT) {
        return plain("computeMetadata/\n");
    }
    if request.header("metadata-flavor") != Some("Google") {
        return text(
            StatusCode::FORBIDDEN,
            "Missing Metadata-Flavor:Google header.\n",
        );
    }
    if request.path == "/computeMetadata/v1/universe/universe-domain" {
        return plain("googleapis.com");
    }
    match provider.and_then(|provider| MetadataServer { provider }.answer(request)) {
        Ok(Some(response)) => response,
        Ok(None) => text(StatusCode::NOT_FOUND, "not found\n"),
        Err(problem) => text(problem.status(), format!("{problem}\n")),
    }
}

/// Presents one provider as the default service account of a virtual machine.
struct MetadataServer<'a> {
    provider: ProviderCredentials<'a>,
}

impl MetadataServer<'_> {
    fn answer(
        &self,
        request: &MetadataRequest<'_>,
    ) -> Result<Option<Response<Body>>, MetadataProblem> {
        let rest = request.path.strip_prefix("/computeMetadata/v1/");
        let rest = rest.unwrap_or_default();
        let is_recursive = request.parameter("recursive") == Some("true");
        let account_path = rest
            .strip_prefix("instance/service-accounts/")
            .and_then(|rest| rest.split_once('/'))
            .filter(|(account, _)| *account == "default" || *account == self.email());
        Ok(Some(match rest {
            "instance" | "instance/" => plain("service-accounts/\n"),
            "project" | "project/" => plain("numeric-project-id\nproject-id\n"),
            "project/project-id" => return Ok(self.project().map(plain)),
            // gcloud uses the metadata server only if this is a number.
            "project/numeric-project-id" => plain(self.setting("PROJECT_NUMBER").unwrap_or("0")),
            "instance/service-accounts" | "instance/service-accounts/" if is_recursive => {
                let both = json!({"default": self.account(), (self.email()): self.account()});
                json_response(StatusCode::OK, &both)
            }
            "instance/service-accounts" | "instance/service-accounts/" => {
                plain(format!("default/\n{}/\n", self.email()))
            }
            _ => match account_path.map(|(_, item)| item) {
                Some("") if is_recursive => json_response(StatusCode::OK, &self.account()),
                Some("") => plain("aliases\nemail\nidentity\nscopes\ntoken\n"),
                Some("aliases") => plain("default\n"),
                Some("email") => plain(self.email()),
                Some("scopes") => plain(format!("{SCOPE}\n")),
                Some("token") => self.token(request)?,
                Some("identity") => return self.identity(request),
                _ => return Ok(None),
            },
        }))
    }

    fn account(&self) -> serde_json::Value {
        json!({"aliases": ["default"], "email": self.email(), "scopes": [SCOPE]})
    }

    fn token(&self, request: &MetadataRequest<'_>) -> Result<Response<Body>, MetadataProblem> {
        let (access_token, lifetime) = match &self.provider.placeholder {
            Some(placeholder) => (placeholder.as_str(), DEFAULT_LIFETIME),
            None => {
                let (value, token) = self.provider.value(|name| !is_identity(name))?;
                (
                    secret_text(self.provider.name, value)?,
                    remaining_lifetime(token),
                )
            }
        };
        let mut body = json!({
            "access_token": access_token,
            "expires_in": lifetime.as_secs(),
            "token_type": "Bearer",
        });
        if request.parameter("exchange").is_some() {
            body["issued_token_type"] = "urn:ietf:params:oauth:token-type:access_token".into();
        }
        Ok(json_response(StatusCode::OK, &body))
    }

    /// The provider's identity token, if it has one and it is not for another audience than the
    /// requested one.
    fn identity(
        &self,
        request: &MetadataRequest<'_>,
    ) -> Result<Option<Response<Body>>, MetadataProblem> {
        let credentials = &self.provider.credentials;
        let mut variables = credentials.iter().flat_map(|c| c.variables());
        if !variables.any(|variable| is_identity(variable.key.as_str())) {
            return Ok(None);
        }
        let (value, _) = self.provider.value(is_identity)?;
        let value = secret_text(self.provider.name, value)?;
        let requested = request.decoded_parameter("audience");
        audience::check_google(self.provider.name, value, &requested)?;
        Ok(Some(plain(value)))
    }

    /// The address of the service account. One is made up if the provider has no such setting.
    fn email(&self) -> String {
        let email = self.setting("EMAIL").map(str::to_owned);
        email.unwrap_or_else(|| format!("{}@evermint.local", self.provider.name))
    }

    fn project(&self) -> Option<&str> {
        self.setting("PROJECT_ID")
            .or_else(|| self.setting("PROJECT"))
    }

    /// A non-secret variable of the provider, by the end of its name.
    fn setting(&self, end: &str) -> Option<&str> {
        let mut plain = self.provider.plain.iter();
        Some(&plain.find(|variable| variable.key.ends_with(end))?.value)
    }
}

/// Whether a variable holds an OpenID identity token, judging by its name.
fn is_identity(name: &str) -> bool {
    name.ends_with("ID_TOKEN") || name.ends_with("IDENTITY_TOKEN")
}

fn plain(content: impl Into<String>) -> Response<Body> {
    let mut response = text(StatusCode::OK, content.into());
    let media_type = HeaderValue::from_static("application/text");
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}
