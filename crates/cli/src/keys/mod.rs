//! `evermint keys`: shows and rotates the cluster's keys.
//!
//! *Data keys* encrypt the secrets, and are themselves encrypted with the KEK. The *signing key*
//! signs sandbox tokens, and the *certificate authority* issues the certificates of the replicas.

pub mod view;

use anyhow::Result;
use clap::Subcommand;
use evermint_process::duration::Time;
use evermint_process::exit::advised;
use evermint_proto::v1;
use serde_json::json;

use crate::common::context::ClientContext;
use crate::common::hints::hint;
use crate::common::{ReadArgs, wait_until_none};

const EXAMPLES: &str = "\
Examples:
  evermint keys rotate --wait
      Creates a data key, and returns when all secrets are encrypted with it.
  evermint keys rotate-signing-key --revoke
      Somebody may have copied the key that signs sandbox tokens: every sandbox needs a new token.
  evermint keys replace-authority --wait
      Replaces the certificate authority of the replicas.

To replace the key-encryption key, create a new one and restart the replicas one by one, with the
new key as --kek-file and the old key as --kek-former-file. When all replicas have the new key, the
leader encrypts the data keys with it. `evermint keys status` shows when the old key can be removed.";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum KeysCommand {
    /// Show key-encryption keys and data keys by name, and the progress of a rotation.
    Status(ReadArgs),
    /// Create a new data key, and encrypt every secret with it in the background.
    Rotate {
        /// Wait until all secrets are encrypted with the new key, for up to TIME (default 5m).
        #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "5m")]
        wait: Option<Time>,
    },
    /// Create a new key for signing sandbox tokens. Tokens of the old one stay valid until they
    /// expire.
    RotateSigningKey {
        /// Immediately invalidate all sandbox secrets, and all tokens signed with older keys. Every
        /// sandbox then needs a new one.
        #[arg(long)]
        revoke: bool,
    },
    /// Replace the certificate authority of the replicas while the cluster runs.
    ReplaceAuthority {
        /// Wait until the old authority is no longer trusted, for up to TIME (default 5m).
        #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "5m")]
        wait: Option<Time>,
    },
}

impl KeysCommand {
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        match self {
            Self::Status(args) => client.out.show(&status(client, args.consistent).await?),
            Self::Rotate { wait } => rotate(wait, client).await,
            Self::RotateSigningKey { revoke } => rotate_signing_key(revoke, client).await,
            Self::ReplaceAuthority { wait } => replace_authority(wait, client).await,
        }
    }
}

async fn rotate_signing_key(revoke: bool, client: &ClientContext) -> Result<()> {
    let request = v1::RotateSigningKeyRequest { revoke };
    let answer = client.gateways.write(request).await?;
    let (key, position) = (answer.signing_key, answer.position);
    let older = if revoke {
        "all older tokens are invalid"
    } else {
        "older tokens are valid until they expire"
    };
    let text = format!("key {key} signs sandbox tokens; {older}");
    let result = json!({ "signing_key": key, "position": position, "revoked": revoke });
    client.out.show_as(&result, |page| page.line(text))
}

async fn replace_authority(wait: Option<Time>, client: &ClientContext) -> Result<()> {
    let request = v1::ReplaceAuthorityRequest {};
    client.gateways.write(request).await?;

    let authority = async || anyhow::Ok(status(client, true).await?.authority.unwrap_or_default());
    if let Some(bound) = wait {
        let waits_for = async || {
            let waits_for = authority().await?.waits_for;
            anyhow::Ok((!waits_for.is_empty()).then_some(waits_for))
        };
        let timeout_error = |waits_for| {
            advised(
                format!("the old certificate authority is still trusted: waits for {waits_for}"),
                format!(
                    "the change continues; start the replicas that are missing, or remove those \
                     that will not return: {}",
                    hint!("cluster remove REPLICA")
                ),
            )
        };
        wait_until_none(bound, waits_for, timeout_error).await?;
    }
    client.out.show(&authority().await?)
}

pub async fn status(client: &ClientContext, consistent: bool) -> Result<v1::GetKeyStatusResponse> {
    let request = v1::GetKeyStatusRequest { consistent };
    client.gateways.read(request).await
}

async fn rotate(wait: Option<Time>, client: &ClientContext) -> Result<()> {
    let request = v1::RotateDataKeyRequest {};
    let v1::RotateDataKeyResponse { data_key, position } = client.gateways.write(request).await?;
    if let Some(bound) = wait {
        let secrets_left = async || {
            let now = status(client, false).await?;
            // A replica that has not applied the rotation yet would report that nothing is left.
            let is_done = now.position >= position && now.secrets_to_reseal == 0;
            anyhow::Ok((!is_done).then_some(now.secrets_to_reseal))
        };
        let timeout_error = |secrets_left| {
            advised(
                format!("{secrets_left} secrets are still encrypted with older keys"),
                format!(
                    "the rotation continues; {} shows its progress, and the leader's log shows \
                     errors",
                    hint!("keys status")
                ),
            )
        };
        wait_until_none(bound, secrets_left, timeout_error).await?;
    }

    let text = match wait {
        Some(_) => format!("all secrets are encrypted with data key {data_key}"),
        None => format!(
            "data key {data_key} encrypts new secrets; {} shows how many secrets are not \
             re-encrypted yet",
            hint!("keys status")
        ),
    };
    // Without --wait, the number of secrets under older keys is unknown.
    let secrets_left = wait.map(|_| 0);
    let result =
        json!({ "data_key": data_key, "position": position, "secrets_to_reseal": secrets_left });
    client.out.show_as(&result, |page| page.line(text))
}
