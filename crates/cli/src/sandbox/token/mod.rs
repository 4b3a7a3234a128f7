//! `evermint sandbox token` and `evermint sandbox revoke`.

pub mod view;

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use evermint_process::duration::Time;
use evermint_process::input;
use evermint_proto::v1;
use serde_json::json;

use crate::common::context::ClientContext;
use crate::common::output_file::OutputFile;
use crate::sandbox::token::view::IssuedToken;

#[derive(Args, Debug)]
pub struct IssueArgs {
    /// The sandbox's name.
    sandbox: String,
    /// Lifetime of the token; at most a day. A sandbox can renew its token while it is valid.
    #[arg(long = "ttl", value_name = "TIME", default_value = "1h")]
    lifetime: Time,
    /// Accept the token only from an agent with this client certificate, in PEM. Start the agent
    /// with --client-cert and --client-key.
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// Write the token to this file, readable by its owner only, instead of standard output. An
    /// existing file is replaced, unless it holds a key, settings or a backup.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub async fn issue(args: IssueArgs, client: &ClientContext) -> Result<()> {
    let file = OutputFile::for_secret(
        args.out.as_deref(),
        &client.inputs.clone().with(&args.certificate),
    )?;

    let certificate = args.certificate.as_deref().map(input::bundle).transpose()?;
    let request = v1::IssueSandboxTokenRequest {
        workspace: client.workspace.clone(),
        sandbox: args.sandbox,
        lifetime_secs: args.lifetime.as_millis().div_ceil(1_000),
        certificate: certificate.unwrap_or_default(),
    };
    let sandbox = Some(request.sandbox.clone());
    let answer = client.gateways.write(request).await?;
    let token = IssuedToken::new(sandbox, answer.token, answer.expires_at_ms, file)?;
    client.out.show(&token)
}

pub async fn revoke(sandbox: String, client: &ClientContext) -> Result<()> {
    let request = v1::RevokeSandboxTokensRequest {
        workspace: client.workspace.clone(),
        sandbox: sandbox.clone(),
    };
    let position = client.gateways.write(request).await?.position;
    let text =
        format!("all tokens of sandbox {sandbox} are revoked; their open streams are closed");
    let result = json!({ "sandbox": sandbox, "position": position });
    client.out.show_as(&result, |page| page.line(text))
}
