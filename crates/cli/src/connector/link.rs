//! `evermint connector link` and `confirm`: the start and the end of a user's login.
//!
//! `link` creates a URL at which the user logs in at the issuer. The browser then returns to the
//! app with a confirmation code. `confirm` presents this code, which connects the account to the
//! user.

use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use evermint_process::duration::Time;
use evermint_process::exit::NO_OUTCOME;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::page::absolute;
use serde::Serialize;
use url::Url;

use super::connections::UserArgs;
use crate::common::context::ClientContext;
use crate::common::hints::hint;
use crate::common::value::{KeyValue, ValueReader};

#[derive(Args, Debug)]
pub struct LinkArgs {
    #[command(flatten)]
    of: UserArgs,
    /// Where to send the browser after the login: one of the connector's return addresses, with any
    /// query string. Optional if the connector has exactly one. If it has none, this address is
    /// added.
    #[arg(long, value_name = "URL")]
    return_to: Option<String>,
    /// How long the link can be opened, at most 1h.
    #[arg(long, default_value = "10m", value_name = "TIME")]
    ttl: Time,
    /// A scope to ask for besides those of the connector (repeatable).
    #[arg(long, value_name = "SCOPE")]
    scope: Vec<String>,
    /// A setting that selects this user's tenant, such as subdomain=acme (repeatable).
    #[arg(long, value_name = "KEY=VALUE")]
    config: Vec<KeyValue>,
    /// Always begin with a page that names the app and the scopes, for a link sent by email or
    /// chat.
    #[arg(long)]
    show_page: bool,
}

#[derive(Args, Debug)]
pub struct ConfirmArgs {
    #[command(flatten)]
    of: UserArgs,
    /// The `confirmation` parameter of the return address, or that whole address. Accept it only
    /// from the person named by --user, because the account of whoever logged in is connected to
    /// that user.
    #[arg(allow_hyphen_values = true)]
    confirmation: String,
}

/// The response together with its URL. The response's own JSON form omits the URL, because it is a
/// secret.
#[derive(Serialize)]
struct LinkView<'a> {
    url: &'a str,
    #[serde(flatten)]
    link: &'a v1::CreateLinkResponse,
}

/// Creates a link. Standard output has only the link, so that scripts can use it.
pub(super) async fn create(args: LinkArgs, client: &ClientContext) -> Result<()> {
    let UserArgs { connector, user } = args.of;
    let request = v1::CreateLinkRequest {
        workspace: client.workspace.clone(),
        connector: connector.clone(),
        user: user.clone(),
        return_to: args.return_to.unwrap_or_default(),
        ttl_ms: args.ttl.as_millis().max(1),
        scopes: args.scope,
        config: ValueReader::default().plain(&args.config)?,
        show_page: args.show_page,
    };
    let link = &client.gateways.write_again(request).await?;

    if link.return_to_added {
        note(&format!(
            "logins of connector {connector} may return to {}; {} allows more addresses",
            link.return_to,
            hint!("connector update {} --return-to URL", connector)
        ));
    }

    let url = link.url.as_str();
    client
        .out
        .show_as(&LinkView { url, link }, |page| page.line(url))?;
    if !client.out.is_for_programs() {
        let next = match link.return_to.as_str() {
            "" => format!(
                "after the login, the user sees the code for {}",
                hint!("connector confirm {} CODE --user {}", connector, user)
            ),
            app => format!("the app at {app} has to confirm the login"),
        };
        let end = absolute(link.expires_at_ms);
        note(&format!("the link can be opened once, until {end}; {next}"));
    }
    Ok(())
}

pub(super) async fn confirm(args: ConfirmArgs, client: &ClientContext) -> Result<ExitCode> {
    let UserArgs { connector, user } = args.of;
    let code_in_url = Url::parse(&args.confirmation).ok().and_then(|url| {
        let (_, value) = url.query_pairs().find(|(name, _)| name == "confirmation")?;
        Some(value.into_owned())
    });

    let request = v1::ConfirmLinkRequest {
        workspace: client.workspace.clone(),
        connector: connector.clone(),
        user: user.clone(),
        confirmation: code_in_url.unwrap_or(args.confirmation),
    };
    let answer = client.gateways.write(request).await?;

    let (done, code) = if answer.pending {
        (
            "the login is confirmed, and the issuer has not answered yet".to_owned(),
            ExitCode::from(NO_OUTCOME),
        )
    } else {
        (
            format!("user {user} has connected {connector}"),
            ExitCode::SUCCESS,
        )
    };
    client.out.report(&done, &answer)?;

    let missing = answer.connection.unwrap_or_default().missing_scopes;
    if !missing.is_empty() {
        note(&format!(
            "warning: the user has not granted {}",
            missing.join(" ")
        ));
    }
    Ok(code)
}
