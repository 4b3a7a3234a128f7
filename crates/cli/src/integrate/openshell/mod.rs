//! The commands that give an OpenShell gateway one credential of a provider.
//!
//! Its profile is the provider's own, with Evermint as the source of the token. OpenShell binds all
//! credentials of a profile to all of its endpoints, so each credential gets a profile of its own.

mod endpoints;
mod paths;

use anyhow::Result;
use evermint_core::profile::Auth;
use evermint_core::profile::binding::Binding;
use evermint_core::suggest;
use evermint_core::suggestion::quoted;
use evermint_process::exit::advised;
use serde_json::{Value, json};

use super::api::ProviderApi;
use super::template::scalar;

/// OpenShell's longest type of a provider, in bytes.
const PROFILE_ID_MAX: usize = 64;

/// The programs that may call the API, unless the profile or the user names others.
#[rustfmt::skip]
const USUAL_BINARIES: [&str; 7] = [
    "/usr/bin/curl", "/usr/bin/git", "/usr/bin/gh", "/usr/bin/node", "/usr/bin/python3*", "/usr/local/bin/node", "/usr/local/bin/python3*",
];

#[derive(Clone, Copy)]
pub(super) struct Integration<'a> {
    pub(super) api: &'a ProviderApi,
    pub(super) gateway: &'a str,
    pub(super) client_id: &'a str,
    pub(super) provider: &'a str,
    pub(super) key: &'a str,
    /// The name of the provider in OpenShell.
    pub(super) name: &'a str,
    /// Replaces the credential's destinations.
    pub(super) url: Option<&'a Binding>,
    pub(super) binaries: &'a [String],
    pub(super) uses_token_grant: bool,
}

impl Integration<'_> {
    /// Returns a shell script, and adds to `notes` whatever differs from the provider's profile.
    pub(super) fn script(&self, notes: &mut Vec<String>) -> Result<String> {
        let id = profile_id(self.name);
        let [name, key, client_id] = [self.name, self.key, self.client_id].map(quoted);
        let mut script = format!(
"cat > {id}.yaml <<'EOF_PROFILE'
id: {id}
{}EOF_PROFILE
# With this setting, OpenShell 0.0 lets sandboxes reach the endpoints of all their providers. 0.1 always does.
openshell settings set --global --key providers_v2_enabled --value true --yes || true
openshell provider profile import -f {id}.yaml
openshell provider create --name {name} --type {id} --runtime-credentials
", self.profile(notes)?);

        let mut next = String::new();
        if !self.uses_token_grant {
            let rotate = format!("openshell provider refresh rotate {name} --credential-key {key}");
            script += &format!(
                "openshell provider refresh configure {name} --credential-key {key} \\
  --strategy oauth2-client-credentials --material client_id={client_id} \\
  --secret-material-env client_secret=EVERMINT_CLIENT_SECRET
{rotate}
"
            );
            let watch = suggest!(
                "credential file --provider {} --credential-key {} --client-id {} --out {} --exec {}",
                self.provider,
                self.key,
                self.client_id,
                format!("{id}.token"),
                rotate
            );
            next += &format!(
                "Keep this running, so that OpenShell gets each new token immediately:\n  {}\n",
                watch.with("--gateway", self.gateway).line()
            );
        }

        // OpenShell turns settings into variables only for its built-in types.
        next += &format!("Create sandboxes with:\n  openshell sandbox create --provider {name}");
        for (variable, value) in self.api.variables() {
            next += &format!(" --env {}", quoted(&format!("{variable}={value}")));
        }
        for line in next.split(['\n', '\r']) {
            script += &format!("# {line}\n");
        }
        Ok(script)
    }

    fn profile(&self, notes: &mut Vec<String>) -> Result<String> {
        let own = self.api.profile.as_ref();
        let category = own.map_or("other", |profile| profile.category.as_str());
        let mut text = format!(
            "display_name: {}
description: Live tokens from Evermint
category: {category}
credentials:
  - name: token
{}{}endpoints:
",
            scalar(self.name),
            self.placement(notes)?,
            self.source()
        );

        for endpoint in endpoints::convert(self.api, self.key, self.url, notes)? {
            text += &format!("  - {endpoint}\n");
        }

        let carried = |name: &str| serde_json::from_str::<Value>(own?.carried.get(name)?).ok();
        let binaries = match carried("binaries") {
            _ if !self.binaries.is_empty() => json!(self.binaries),
            Some(binaries) => binaries,
            None => {
                notes.push("The profile's binaries are curl, git, gh, node and python3. Name your programs with --binary PATH.".to_owned());
                json!(USUAL_BINARIES)
            }
        };
        text += &format!("binaries: {}\n", flow(&binaries));
        if let Some(files) = carried("files") {
            text += &format!("files: {}\n", flow(&files));
        }
        Ok(text)
    }

    /// The fields that say where a request carries the token.
    fn placement(&self, notes: &mut Vec<String>) -> Result<String> {
        let key = self.key;
        let auth = self.api.auth(key);
        if auth == Auth::Unspecified && self.api.signs_requests() {
            return Err(advised(
                format!(
                    "OpenShell cannot fetch {key}: requests are signed with several values, and its token request returns one"
                ),
                "let OpenShell assume the role itself, or use a Bedrock API key with --credential-key AWS_BEARER_TOKEN_BEDROCK",
            ));
        }
        if let Some(credential) = self.api.credential(key)
            && !credential.outputs.is_empty()
        {
            notes.push(format!(
                "warning: OpenShell gets only {key}, and not the other values of its mints"
            ));
        }

        // With a placeholder, the program builds the request, so any form works.
        let can_be_injected = match &auth {
            Auth::Unspecified | Auth::Bearer { .. } => true,
            Auth::Header { prefix, .. } => prefix.is_empty(),
            Auth::Basic { .. } | Auth::Query { .. } | Auth::Path { .. } => false,
        };
        if self.uses_token_grant && !can_be_injected {
            return Err(advised(
                format!(
                    "OpenShell's token_grant cannot send {key} in the form that its API expects"
                ),
                "leave out --token-grant",
            ));
        }

        let (style, field, value) = match &auth {
            Auth::Bearer { header } if !header.is_empty() => {
                ("bearer", "header_name", header.as_str())
            }
            Auth::Unspecified | Auth::Bearer { .. } => ("bearer", "header_name", "authorization"),
            Auth::Header { name, .. } => ("header", "header_name", name.as_str()),
            Auth::Basic { .. } => ("basic", "header_name", "authorization"),
            Auth::Query { param } => ("query", "query_param", param.as_str()),
            Auth::Path { template } => ("path", "path_template", template.as_str()),
        };
        Ok(format!(
            "    auth_style: {style}\n    {field}: {}\n",
            scalar(value)
        ))
    }

    /// The fields that say where the token comes from.
    fn source(&self) -> String {
        let url = format!("{}/oauth2/token", self.gateway);
        let scope = scalar(&format!("{}/{}", self.provider, self.key));
        if self.uses_token_grant {
            return format!(
"    token_grant:
      token_endpoint: {}
      client_assertion_type: urn:ietf:params:oauth:client-assertion-type:jwt-spiffe
      # The --audience of the client.
      jwt_svid_audience: evermint
      scopes: [{scope}]
      # A sandbox learns of a rotation within this time. It has to be less than the client's --min-ttl.
      cache_ttl_seconds: 60
", scalar(&format!("{url}?client_id={}", self.client_id)));
        }

        // OpenShell looks for due tokens once a minute, so this leaves time for a second attempt.
        format!(
            "    env_vars: [{}]
    required: true
    refresh:
      strategy: oauth2_client_credentials
      token_url: {}
      scopes: [{scope}]
      refresh_before_seconds: 180
      material:
        - {{name: client_id, required: true}}
        - {{name: client_secret, required: true, secret: true}}
",
            scalar(self.key),
            scalar(&url)
        )
    }
}

/// An id that OpenShell accepts: lower-case words with hyphens, and not that of a built-in profile
/// such as `github`.
fn profile_id(provider: &str) -> String {
    let words = provider.split(|c: char| !c.is_ascii_alphanumeric());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let mut id = format!("evermint-{}", words.join("-")).to_ascii_lowercase();
    id.truncate(PROFILE_ID_MAX);
    id.trim_end_matches('-').to_owned()
}

/// Writes a value as YAML on one line.
fn flow(value: &Value) -> String {
    match value {
        Value::String(text) => scalar(text),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(flow)).join(", ")),
        Value::Object(members) => {
            flow_mapping(members.iter().map(|(name, value)| (name.as_str(), value)))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

fn flow_mapping<'a>(members: impl Iterator<Item = (&'a str, &'a Value)>) -> String {
    let members = members.map(|(name, value)| format!("{}: {}", scalar(name), flow(value)));
    format!("{{{}}}", Vec::from_iter(members).join(", "))
}
