//! `evermint cluster identity`: manages the cluster's own OpenID issuer.
//!
//! The cluster signs identity tokens, which providers exchange for cloud credentials. A *verifier*
//! is the service that checks these tokens. It reads the public keys either from the replicas, or
//! from exported files that the operator hosts. In the second case, a new key may sign only after
//! the operator has uploaded it.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use evermint_core::cluster_issuer::{DISCOVERY_PATH, JWKS_PATH};
use evermint_files::{Placement, write_atomically};
use evermint_minter::WebClient;
use evermint_process::duration::Time;
use evermint_process::exit::advised;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Tone, absolute};
use evermint_report::words::text_or;

use crate::common::ReadArgs;
use crate::common::context::ClientContext;
use crate::common::hints::hint;
use crate::common::out::Render;
use crate::common::prompt::{confirm, is_interactive};
use crate::provider::login::discover;

#[derive(Debug, Subcommand)]
pub enum IdentityCommand {
    /// Show the issuer, the workspaces that may use it, and its keys.
    Get(ReadArgs),
    /// Create the issuer, or change it.
    Set(SetArgs),
    /// Write the discovery document and public keys to files that you host or upload. After this,
    /// new keys need `activate`.
    Export {
        /// The directory in which to create .well-known.
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Publish a new signing key, and start using it once verifiers have it.
    Rotate {
        /// How long to wait before signing with the new key (default 1h). Does not apply if the
        /// keys are exported.
        #[arg(long, value_name = "TIME")]
        grace: Option<Time>,
        /// Withdraw all keys, and sign with the new one immediately. Mints fail until verifiers
        /// have it.
        #[arg(long, conflicts_with = "grace")]
        revoke: bool,
    },
    /// Start signing with the published key now.
    Activate {
        /// Activate the key even if it was never exported and is not at the issuer's URL.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub struct SetArgs {
    /// The issuer URL, under which verifiers find /.well-known: the address of the replicas' API,
    /// or of a bucket.
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// A workspace whose providers may use the cluster identity, or * for all (repeatable).
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    allow_workspace: Vec<String>,
    /// A workspace whose providers may no longer use the cluster identity (repeatable).
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    remove_workspace: Vec<String>,
    /// Whether verifiers read copies of the keys. `export` sets it.
    #[arg(long, value_name = "BOOL")]
    exported: Option<bool>,
    /// Change the issuer even if providers use it.
    #[arg(long, requires = "issuer")]
    force: bool,
}

impl IdentityCommand {
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        let rotate = |grace_ms, activate, revoke| {
            client.gateways.write(v1::RotateIdentityKeyRequest {
                grace_ms,
                activate,
                revoke,
            })
        };
        let identity = match self {
            Self::Get(args) => Some(get(args.consistent, client).await?),
            Self::Set(args) => set(args, client).await?,
            Self::Export { out } => Some(export(&out, client).await?),
            Self::Rotate { grace, revoke } => {
                let identity = rotate(grace.map(|time| time.as_millis()), false, revoke)
                    .await?
                    .identity;
                if revoke && identity.iter().any(|identity| identity.exported) {
                    note(&format!(
                        "warning: verifiers trust the old keys until you upload the files of \
                             {}; where you gave a verifier its own copy, {} shows how to replace \
                             it",
                        hint!("cluster identity export --out DIR"),
                        hint!("integrate trust --provider NAME")
                    ));
                }
                identity
            }
            Self::Activate { force } => {
                if !force {
                    check_next_key(client).await?;
                }
                rotate(None, true, false).await?.identity
            }
        };
        client.out.show(&identity.unwrap_or_default())
    }
}

/// Reads the cluster identity. Fails with advice if none is configured.
pub(crate) async fn get(consistent: bool, client: &ClientContext) -> Result<v1::ClusterIdentity> {
    let workspace = client.workspace.clone();
    let advice = hint!(
        "cluster identity set --issuer URL --allow-workspace {}",
        text_or(&workspace, "default")
    )
    .to_string();
    let answer = client
        .gateways
        .read(v1::GetClusterIdentityRequest {
            workspace,
            consistent,
        })
        .await?;
    answer
        .identity
        .ok_or_else(|| advised("the cluster has no identity", &advice))
}

async fn set(args: SetArgs, client: &ClientContext) -> Result<Option<v1::ClusterIdentity>> {
    let request = v1::SetClusterIdentityRequest {
        issuer: args.issuer.unwrap_or_default(),
        allow_workspaces: args.allow_workspace,
        remove_workspaces: args.remove_workspace,
        exported: args.exported,
        force: args.force,
    };
    Ok(client.gateways.write(request).await?.identity)
}

/// Writes the JWKS and the discovery document below `out`, and records in the cluster that its keys
/// are exported.
async fn export(out: &Path, client: &ClientContext) -> Result<v1::ClusterIdentity> {
    let mut identity = get(true, client).await?;
    let write_failed = || format!("cannot write to {}", out.display());
    std::fs::create_dir_all(out.join(".well-known")).with_context(write_failed)?;

    let request = v1::SetClusterIdentityRequest {
        exported: Some(true),
        ..Default::default()
    };
    if !identity.exported {
        let answer = client.gateways.write(request.clone()).await?;
        identity = answer.identity.unwrap_or(identity);
    }

    for (path, text) in [
        (JWKS_PATH, &identity.jwks),
        (DISCOVERY_PATH, &identity.discovery),
    ] {
        // Replace each file atomically, because a web server may be serving the directory.
        let file = out.join(path.trim_start_matches('/'));
        let line = format!("{text}\n");
        write_atomically(&file, line.as_bytes(), 0o644, Placement::Durable)
            .with_context(write_failed)?;
        note(&format!(
            "wrote {} for {}{path}",
            file.display(),
            identity.issuer
        ));
    }

    // A reader may export too, but only an admin can record it.
    if identity.keys.iter().any(|key| key.needs_export) {
        let recorded = client
            .gateways
            .read_unless(tonic::Code::PermissionDenied, request)
            .await?;
        identity = recorded
            .and_then(|answer| answer.identity)
            .unwrap_or(identity);
    }
    Ok(identity)
}

/// Keeps a key from signing before verifiers can have it, which would make every mint fail.
async fn check_next_key(client: &ClientContext) -> Result<()> {
    let identity = get(true, client).await?;
    let Some(next) = identity
        .keys
        .last()
        .filter(|key| key.needs_export && !key.signs)
    else {
        return Ok(());
    };
    if published_keys(&identity)
        .await
        .is_some_and(|ids| ids.contains(&next.id))
    {
        return Ok(());
    }

    let problem = format!(
        "key {} was never exported and is not at {}{JWKS_PATH}, so verifiers would reject it",
        next.id, identity.issuer
    );
    if is_interactive() {
        return confirm(&format!("The {problem}. Activate it anyway?"));
    }
    Err(advised(
        problem,
        format!(
            "run {} and upload the files first, or add --force",
            hint!("cluster identity export --out DIR")
        ),
    ))
}

/// The ids of the keys at the issuer's URL. `None` if they cannot be read from this computer.
async fn published_keys(identity: &v1::ClusterIdentity) -> Option<Vec<String>> {
    let web = WebClient::new(&discover::here().ok()?).ok()?;
    let body = web
        .get(&format!("{}{JWKS_PATH}", identity.issuer))
        .await
        .ok()?;
    let jwks: serde_json::Value = serde_json::from_slice(&body).ok()?;
    jwks["keys"]
        .as_array()?
        .iter()
        .map(|key| Some(key["kid"].as_str()?.to_owned()))
        .collect()
}

impl Render for v1::ClusterIdentity {
    fn render(&self, page: &mut Page) {
        let source = if self.exported {
            "exported files"
        } else {
            "the replicas"
        };
        page.fields(&[
            ("issuer", self.issuer.as_str().into()),
            (
                "workspaces",
                text_or(
                    &self.workspaces.join(", "),
                    "none; add one with --allow-workspace",
                )
                .into(),
            ),
            ("keys from", source.into()),
        ]);
        page.line("");
        page.table(&self.keys, "", |key, _| {
            let status = match key.signs_from_ms {
                _ if key.signs => Cell::new("signs", Tone::Good),
                None => Cell::new("waits: export, upload, then activate", Tone::Warn),
                Some(from) if self.keys.last() == Some(key) => {
                    format!("signs from {}", absolute(from)).into()
                }
                Some(_) => Cell::new("replaced; published for an hour", Tone::Dim),
            };
            vec![("KEY", key.id.as_str().into()), ("STATUS", status)]
        });
    }
}
