//! The credential endpoints of Google's metadata server
//! ([reference](https://cloud.google.com/compute/docs/metadata/predefined-metadata-keys)).

use http::header::CONTENT_TYPE;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use serde_json::json;

use crate::body::Body;
use crate::error_response::{json_response, text};
use crate::local::MetadataRequest;
use crate::metadata::{MetadataProblem, ProviderCredentials, remaining_lifetime, shown};

/// A header that requests and responses must have.
const FLAVOR: (HeaderName, HeaderValue) = (
    HeaderName::from_static("metadata-flavor"),
    HeaderValue::from_static("Google"),
);
/// The scope in responses to SDKs.
const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// The prefix of all paths.
const ROOT: &str = "/computeMetadata/v1";

/// Whether a path belongs to the metadata server.
pub(crate) fn is_path(path: &str) -> bool {
    path == "/"
        || path == "/computeMetadata"
        || path == ROOT
        || path.starts_with("/computeMetadata/v1/")
}

pub(crate) fn serve(
    provider: Result<ProviderCredentials<'_>, MetadataProblem>,
    request: &MetadataRequest<'_>,
) -> Response<Body> {
    let mut response = answer(provider, request);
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
    let answered = provider.and_then(|provider| {
        let about = MetadataServer { provider };
        about.answer(request)
    });
    match answered {
        Ok(Some(response)) => response,
        Ok(None) => text(StatusCode::NOT_FOUND, "not found\n"),
        Err(problem) => {
            let status = if problem.is_temporary() {
                StatusCode::SERVICE_UNAVAILABLE
            } else {
                StatusCode::NOT_FOUND
            };
            text(status, format!("{problem}\n"))
        }
    }
}

struct MetadataServer<'a> {
    provider: ProviderCredentials<'a>,
}

impl MetadataServer<'_> {
    fn answer(
        &self,
        request: &MetadataRequest<'_>,
    ) -> Result<Option<Response<Body>>, MetadataProblem> {
        let rest = request
            .path
            .strip_prefix("/computeMetadata/v1/")
            .unwrap_or_default();
        match rest {
            "instance" | "instance/" => return Ok(Some(plain("service-accounts/\n"))),
            "project" | "project/" => {
                return Ok(Some(plain("numeric-project-id\nproject-id\n")));
            }
            "project/project-id" => return Ok(self.project().map(plain)),
            // gcloud uses the metadata server only if this is a number.
            "project/numeric-project-id" => {
                let number = self.setting("PROJECT_NUMBER");
                return Ok(Some(plain(number.unwrap_or_else(|| "0".to_owned()))));
            }
            "instance/service-accounts" | "instance/service-accounts/" => {
                return Ok(Some(if request.parameter("recursive") == Some("true") {
                    let account = self.account();
                    let both = json!({"default": account, (self.email()): account});
                    json_response(StatusCode::OK, &both)
                } else {
                    plain(format!("default/\n{}/\n", self.email()))
                }));
            }
            _ => {}
        }
        let Some((account, what)) = rest
            .strip_prefix("instance/service-accounts/")
            .and_then(|rest| rest.split_once('/'))
        else {
            return Ok(None);
        };
        if account != "default" && account != self.email() {
            return Ok(None);
        }
        Ok(match what {
            "" => Some(if request.parameter("recursive") == Some("true") {
                json_response(StatusCode::OK, &self.account())
            } else {
                plain("aliases\nemail\nidentity\nscopes\ntoken\n")
            }),
            "aliases" => Some(plain("default\n")),
            "email" => Some(plain(self.email())),
            "scopes" => Some(plain(format!("{SCOPE}\n"))),
            "token" => Some(self.token()?),
            "identity" => self.identity()?,
            _ => None,
        })
    }

    fn account(&self) -> serde_json::Value {
        json!({"aliases": ["default"], "email": self.email(), "scopes": [SCOPE]})
    }

    fn token(&self) -> Result<Response<Body>, MetadataProblem> {
        let (value, token) = self.provider.value(|name| !is_identity(name))?;
        let body = json!({
            "access_token": shown(self.provider.name, value)?,
            "expires_in": remaining_lifetime(token).as_secs(),
            "token_type": "Bearer",
        });
        Ok(json_response(StatusCode::OK, &body))
    }

    /// The provider's identity token, if it has one. The requested audience has no effect: it is fixed
    /// when the token is minted.
    fn identity(&self) -> Result<Option<Response<Body>>, MetadataProblem> {
        let credentials = &self.provider.credentials;
        let mut variables = credentials.iter().flat_map(|c| c.variables());
        if !variables.any(|variable| is_identity(variable.key.as_str())) {
            return Ok(None);
        }
        let (value, _) = self.provider.value(is_identity)?;
        Ok(Some(plain(shown(self.provider.name, value)?.to_owned())))
    }

    fn email(&self) -> String {
        self.setting("EMAIL")
            .unwrap_or_else(|| format!("{}@evermint.local", self.provider.name))
    }

    fn project(&self) -> Option<String> {
        self.setting("PROJECT_ID")
            .or_else(|| self.setting("PROJECT"))
    }

    /// A plain variable of the provider, by the end of its name.
    fn setting(&self, end: &str) -> Option<String> {
        let mut plain = self.provider.plain.iter();
        plain
            .find(|variable| variable.key.ends_with(end))
            .map(|variable| variable.value.clone())
    }
}

fn is_identity(name: &str) -> bool {
    name.ends_with("ID_TOKEN") || name.ends_with("IDENTITY_TOKEN")
}

fn plain(content: impl Into<String>) -> Response<Body> {
    let mut response = text(StatusCode::OK, content.into());
    let media_type = HeaderValue::from_static("application/text");
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}
