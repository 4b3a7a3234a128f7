//! A *hosted* login: the issuer redirects the browser to the cluster's public HTTPS address instead
//! of this computer.
//!
//! The cluster then sends the browser on to a local port of this program, with a confirmation code.
//! Only this code completes the login, so somebody else who opens the link cannot complete it.

use std::process::ExitCode;

use anyhow::{Context, Result, anyhow};
use evermint_minter::{LoginError, RedirectUri};
use evermint_process::exit::advised;
use evermint_process::stdio::note;
use evermint_proto::v1;
use url::Url;

use super::args::{Flow, LoginArgs};
use super::browser::{PendingLogin, Redirect};
use super::cluster;
use super::draft::{Draft, setting};
use crate::common::context::ClientContext;
use crate::provider::minted::show_minted;
use crate::refresh::mint_outcome::WAIT;

/// Any free port of this computer.
const RETURN_TO: &str = "http://127.0.0.1/";

/// The cluster's redirect URI; `None` if it hosts no logins.
pub(super) async fn redirect_uri(client: &ClientContext) -> Result<Option<String>> {
    let request = v1::GetLoginSettingsRequest::default();
    let uri = client.gateways.read(request).await?.redirect_uri;
    Ok(Some(uri).filter(|uri| !uri.is_empty()))
}

pub(super) fn not_hosted() -> anyhow::Error {
    advised(
        "the cluster has no redirect URI, because its replicas have no public address",
        "set login.public_url on each replica to the HTTPS address at which browsers reach the cluster",
    )
}

/// Uses the cluster's redirect URI if the operator asks for it, the last login had it, or the
/// service accepts no other.
pub(super) async fn select(
    args: &LoginArgs,
    draft: &mut Draft,
    client: &ClientContext,
) -> Result<()> {
    let chosen = if args.hosted {
        None
    } else {
        draft.setting(setting::REDIRECT_URI)
    };
    let can_be_local = RedirectUri::usual(&draft.spec.login).is_some();
    if !args.hosted && chosen.is_none() && can_be_local {
        return Ok(());
    }

    match redirect_uri(client).await? {
        Some(uri) if chosen.is_none_or(|chosen| chosen == uri) => draft.host(uri),
        None if args.hosted => return Err(not_hosted()),
        Some(_) | None => {}
    }
    Ok(())
}

/// Lets the operator log in with a link, and confirms the login.
pub(super) async fn log_in(
    args: &LoginArgs,
    draft: Draft,
    client: &ClientContext,
) -> Result<ExitCode> {
    cluster::plan(&args.name, &draft, Flow::Redirect, client).await?;

    let name = &args.name;
    let is_registered_by_hand = draft.setting(setting::SERVER).is_none();
    let redirect = Redirect::open(RETURN_TO.parse()?).await?;
    let request = v1::CreateProviderLinkRequest {
        return_to: redirect.uri.to_string(),
        ..draft.request(name, client)
    };
    let link = client.gateways.write_again(request).await?;
    if is_registered_by_hand {
        let uri = &link.redirect_uri;
        note(&format!(
            "register this redirect URI for the client at the issuer: {uri}"
        ));
    }

    let page: Url = link.url.parse().context("the cluster's link")?;
    let returned = redirect.receive(Confirmation, &page, args.page_opener());
    let returned = tokio::time::timeout(args.timeout.get(), returned).await;

    let request = v1::ConfirmProviderLinkRequest {
        workspace: client.workspace.clone(),
        provider: name.clone(),
        confirmation: returned
            .map_err(|_| anyhow!("there was no login within {}", args.timeout))??,
    };
    let answer = client.gateways.write(request).await?;

    let written = v1::GetProviderResponse {
        provider: answer.provider,
        position: answer.position,
    };
    let done = if answer.created { "created" } else { "updated" };
    let minting = if answer.pending {
        Vec::from_iter(answer.status)
    } else {
        Vec::new()
    };
    show_minted(done, written, &[], minting, Some(WAIT), client).await
}

/// The parameter with which the cluster sends the browser back.
struct Confirmation;

impl PendingLogin for Confirmation {
    type Outcome = String;

    fn redirected(&self, url: &Url) -> Result<String, LoginError> {
        let parameter = |name: &str| {
            let (_, value) = url.query_pairs().find(|(other, _)| other == name)?;
            Some(value.into_owned())
        };
        match (parameter("error"), parameter("confirmation")) {
            (Some(error), _) => Err(LoginError::Denied(error.replace(char::is_control, ""))),
            (None, Some(confirmation)) => Ok(confirmation),
            (None, None) => Err(LoginError::Foreign),
        }
    }
}
