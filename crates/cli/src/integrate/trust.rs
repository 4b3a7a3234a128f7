//! Prints the shell commands that make a cloud trust the cluster's identity tokens for one
//! provider.
//!
//! A cloud administrator runs these commands, but any editor of the workspace may have chosen the
//! values in them, so every value is quoted. A value that the provider lacks is taken from a shell
//! variable.

use std::collections::BTreeMap;

use anyhow::Result;
use evermint_core::identity::{AUDIENCE, ENTRA_AUDIENCE, IdentitySubject, default_audience};
use evermint_core::origin::Origin;
use evermint_core::strategy::Strategy;
use evermint_core::suggestion::quoted;
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::words::text_or;
use serde_json::{Value, json};

use crate::cluster::identity;
use crate::common::context::ClientContext;
use crate::common::queries;
use crate::provider::calls;

#[derive(Clone, Copy, Debug)]
pub(super) enum Verifier {
    Aws,
    Google,
    Azure,
    Anthropic,
    Openai,
}

/// The values that a verifier has to be configured with.
struct Trust {
    identity: v1::ClusterIdentity,
    subject: String,
    token_url: String,
    material: BTreeMap<String, String>,
}

pub(super) async fn commands(
    verifier: Option<Verifier>,
    provider: &str,
    key: &str,
    client: &ClientContext,
) -> Result<String> {
    let identity = identity::get(true, client).await?;
    let found = match verifier {
        Some(_) => queries::find_refreshes(client, &client.workspace, provider, key).await?,
        None => Some(
            queries::statuses(client, provider, key, true)
                .await?
                .refreshes,
        ),
    };
    let exists = found.is_some();
    if !exists {
        note(&format!(
            "There is no provider {provider} yet; these steps set up trust for a provider \
             with that name."
        ));
    }

    let refresh = found
        .unwrap_or_default()
        .into_iter()
        .min_by_key(|r| r.identity_subject.is_empty())
        .unwrap_or_default();
    let by_name = IdentitySubject {
        workspace: text_or(&client.workspace, "default").parse()?,
        provider: provider.parse()?,
    };
    let verifier = verifier.or_else(|| Verifier::for_refresh(&refresh));
    let trust = Trust {
        identity,
        subject: text_or(&refresh.identity_subject, &by_name.to_string()).to_owned(),
        token_url: refresh.token_url,
        material: refresh.public_material,
    };

    match verifier {
        Some(Verifier::Aws) => trust.aws(),
        Some(Verifier::Google) => {
            let project = if exists {
                google_project(provider, client).await?
            } else {
                None
            };
            Ok(trust.google(project.as_deref()))
        }
        Some(Verifier::Azure) => Ok(trust.azure()),
        Some(Verifier::Anthropic) => trust.anthropic(),
        Some(Verifier::Openai) => Ok(trust.values(
            "In the settings of your OpenAI organization, add a workload identity provider, and \
             one mapping of sub to a service account",
            audience_at("https://auth.openai.com"),
        )),
        None => Ok(trust.values(
            "Let the issuer accept RS256 tokens with exactly these claims",
            default_audience(
                refresh
                    .strategy
                    .parse()
                    .unwrap_or(Strategy::OAuth2JwtBearer),
                &trust.token_url,
            ),
        )),
    }
}

/// The project whose APIs a provider calls. Google recommends keeping the identity pool in another
/// one.
async fn google_project(provider: &str, client: &ClientContext) -> Result<Option<String>> {
    let provider = queries::provider(provider, true, client).await?;
    let profile = calls::profile(&provider.r#type, client).await?;
    let key = profile
        .config
        .iter()
        .find(|key| key.is_called("project_id"));
    Ok(key
        .and_then(|key| key.value(&provider.config))
        .map(str::to_owned))
}

fn audience_at(url: &str) -> &str {
    default_audience(Strategy::OAuth2JwtBearer, url)
}

impl Verifier {
    fn for_refresh(refresh: &v1::RefreshStatus) -> Option<Self> {
        match Origin::parse(&refresh.token_url).as_ref().map(Origin::host) {
            None if refresh.strategy.starts_with("aws-") => Some(Self::Aws),
            Some("api.anthropic.com") => Some(Self::Anthropic),
            Some("auth.openai.com") => Some(Self::Openai),
            _ if refresh.strategy.starts_with("google-") => Some(Self::Google),
            _ => refresh
                .public_material
                .contains_key("tenant_id")
                .then_some(Self::Azure),
        }
    }
}

impl Trust {
    fn audience<'a>(&'a self, default: &'a str) -> &'a str {
        self.material.get(AUDIENCE).map_or(default, String::as_str)
    }

    /// Sets a variable to an item of material, or requires that the shell has it.
    fn variable(&self, name: &str, material: &str, example: &str) -> String {
        self.material.get(material).map_or_else(
            || format!(": \"${{{name}:?set it to {example}}}\""),
            |value| format!("{name}={}", quoted(value)),
        )
    }

    /// A name that all clouds accept.
    fn name(&self) -> String {
        let parts = Vec::from_iter(self.subject.split(':').skip(1).step_by(2));
        format!(
            "evermint-{:.100}",
            parts.join("-").to_lowercase().replace(['_', '.'], "-")
        )
    }

    fn aws(&self) -> Result<String> {
        let url = &self.identity.issuer;
        let name = url
            .strip_prefix("https://")
            .filter(|name| !name.contains(':'));
        let name = name.ok_or_else(|| {
            usage(format!(
                "AWS needs an issuer with https and without a port, and the cluster's is {url}"
            ))
        })?;
        let audience = self.audience(default_audience(Strategy::AwsStsWebIdentity, ""));
        let policy = json!({"Version": "2012-10-17", "Statement": [{
            "Effect": "Allow",
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Principal": {"Federated": format!("{SLOT}:oidc-provider/{name}")},
            "Condition": {"StringEquals": {format!("{name}:aud"): audience, format!("{name}:sub"): self.subject}},
        }]});
        let role = self.variable("ROLE_ARN", "role_arn", "arn:aws:iam::ACCOUNT:role/NAME");
        let (url, audience, policy) = (
            quoted(url),
            quoted(audience),
            json_shell_word(&policy, "${ROLE_ARN%%:role/*}"),
        );
        Ok(format!(
            r#"{role}
ROLE=/${{ROLE_ARN#*:role/}}
# Once for each account.
aws iam create-open-id-connect-provider --url {url} --client-id-list {audience}
# If the role exists, add this statement to its trust policy instead. Then attach the permissions that sandboxes need.
aws iam create-role --path "${{ROLE%/*}}/" --role-name "${{ROLE##*/}}" \
  --assume-role-policy-document {policy}
"#
        ))
    }

    fn google(&self, project: Option<&str>) -> String {
        let pool = self.variable(
            "AUDIENCE",
            "audience",
            "//iam.googleapis.com/projects/NUMBER/locations/global/workloadIdentityPools/POOL/\
             providers/NAME",
        );
        let (issuer, subject) = (quoted(&self.identity.issuer), quoted(&self.subject));
        let (mut keys, mut options) = (String::new(), String::new());
        let mut replacement = "";
        if self.identity.exported {
            replacement = GOOGLE_KEY_REPLACEMENT;
            keys = format!(
                "printf %s {} > evermint-jwks.json\n",
                quoted(&self.identity.jwks)
            );
            options += " --jwk-json-path=evermint-jwks.json";
        }
        options.extend(
            self.material
                .get(AUDIENCE)
                .map(|own| format!(" --allowed-audiences={}", quoted(own))),
        );

        let project =
            project.map_or_else(|| "\"$PROJECT\"".to_owned(), |id| quoted(id).to_string());
        let grant = self.material.get("service_account_email").map_or_else(
            || {
                format!(
                    "# The role that sandboxes need; this one is for Vertex AI.\n\
                     gcloud projects add-iam-policy-binding {project} \
                     --role=roles/aiplatform.user"
                )
            },
            |email| {
                format!(
                    "gcloud iam service-accounts add-iam-policy-binding {} \
                     --role=roles/iam.workloadIdentityUser",
                    quoted(email)
                )
            },
        );
        format!(
            r#"{pool}
POOL=${{AUDIENCE%/providers/*}} NUMBER=${{AUDIENCE#*/projects/}}
PROJECT=$(gcloud projects describe "${{NUMBER%%/*}}" --format='value(projectId)')
# Once for each pool.
{keys}gcloud iam workload-identity-pools create "${{POOL##*/}}" --project="$PROJECT" --location=global
gcloud iam workload-identity-pools providers create-oidc "${{AUDIENCE##*/}}" --project="$PROJECT" --location=global \
  --workload-identity-pool="${{POOL##*/}}" --issuer-uri={issuer} --attribute-mapping=google.subject=assertion.sub{options}
{replacement}{grant} \
  --member="principal:$POOL/subject/"{subject}
"#
        )
    }

    fn azure(&self) -> String {
        let audience = self.audience(text_or(audience_at(&self.token_url), ENTRA_AUDIENCE));
        let credential = json!({"name": self.name(), "issuer": self.identity.issuer, "subject": self.subject, "audiences": [audience]});
        let client = self.variable("CLIENT_ID", "client_id", "the id of the application");
        format!(
            "{client}\n# It can take a few minutes to take effect.\naz ad app federated-credential create --id \"$CLIENT_ID\" \\\n  --parameters {}\n",
            quoted(&credential.to_string())
        )
    }

    fn anthropic(&self) -> Result<String> {
        let mut jwks = json!({"type": "discovery"});
        if self.identity.exported {
            jwks = json!({"type": "inline", "keys": serde_json::from_str::<Value>(&self.identity.jwks)?["keys"]});
        }
        let rule = json!({"subject_prefix": self.subject, "audience": self.audience(audience_at("https://api.anthropic.com"))});
        let target = json!({"type": "service_account", "service_account_id": SLOT});
        let [jwks, rule, target] =
            [jwks, rule, target].map(|value| json_shell_word(&value, "$SERVICE_ACCOUNT_ID"));
        let account = self.variable(
            "SERVICE_ACCOUNT_ID",
            "param.service_account_id",
            "the id of a service account",
        );
        let workspace = self.variable(
            "WORKSPACE_ID",
            "param.workspace_id",
            "the id of a workspace at Anthropic",
        );
        let replacement = if self.identity.exported {
            "# Anthropic keeps this copy of the keys. After each key rotation, update the issuer with the new --jwks.\n"
        } else {
            ""
        };
        let (issuer, name) = (quoted(&self.identity.issuer), self.name());
        Ok(format!(
            r#"{account}
{workspace}
# Once for each organization, after `ant auth login --scope org:admin`.
ant beta:organization:federation:issuers create --name evermint --issuer-url {issuer} --jwks {jwks}
{replacement}# Its id is the provider's federation_rule_id.
ant beta:organization:federation:rules create --name {name} --issuer-id "${{ISSUER_ID:?set it to the id of the issuer}}" \
  --workspace-id "$WORKSPACE_ID" --oauth-scope workspace:inference \
  --match {rule} --target {target}
"#
        ))
    }

    /// Prints the claims as plain values, for a verifier that has no command line tool. `step` says
    /// where to enter them.
    fn values(&self, step: &str, audience: &str) -> String {
        let values = [
            ("iss", self.identity.issuer.as_str()),
            ("sub", &self.subject),
            ("aud", self.audience(audience)),
        ];
        let keys = self
            .identity
            .exported
            .then_some(("jwks", self.identity.jwks.as_str()));
        let lines = values
            .into_iter()
            .chain(keys)
            .map(|(name, value)| format!("{name}={}", quoted(value)));
        format!("# {step}.\n{}\n", Vec::from_iter(lines).join("\n"))
    }
}

/// Google never reads the issuer's URL once it has a copy of the keys, so a revoked key stays valid
/// until this is run.
const GOOGLE_KEY_REPLACEMENT: &str = r#"# Google uses this copy of the keys instead of the issuer's URL. If that URL is public, leave out --jwk-json-path.
# Otherwise, print these commands again after each key rotation, and replace the copy:
#   gcloud iam workload-identity-pools providers update-oidc "${AUDIENCE##*/}" --project="$PROJECT" --location=global \
#     --workload-identity-pool="${POOL##*/}" --jwk-json-path=evermint-jwks.json
"#;

/// Marks the place of a variable in JSON. No material has control characters.
const SLOT: &str = "\x7f";

/// JSON as one word of a shell, with `expansion` in place of [`SLOT`].
fn json_shell_word(value: &Value, expansion: &str) -> String {
    Vec::from_iter(value.to_string().split(SLOT).map(quoted)).join(&format!("\"{expansion}\""))
}
