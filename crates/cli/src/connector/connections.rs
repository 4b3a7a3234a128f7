//! The commands about the grants of a connector's users.

use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_proto::v1::rotate_credential_response::Outcome;

use crate::common::context::ClientContext;
use crate::common::out::parts::ListInParts;
use crate::common::value::{KeyValue, user_id};
use crate::common::view::{Deletion, Deletions};
use crate::common::{GetArgs, PAGE, for_each_page};
use crate::provider::consent::ConsentArgs;
use crate::refresh::mint_outcome::MintOutcome;
use crate::refresh::revocation::{ended, exit_code, find_for_earlier_deletion};

/// How long the gateway waits for a mint. It is shorter than the default of --deadline.
const MINT_WAIT: Time = Time::secs(20);

/// A list is printed whenever it has this many connections.
const PART_LEN: usize = 10_000;

/// One user of a connector.
#[derive(Args, Debug)]
pub struct UserArgs {
    /// The connector's name.
    pub(super) connector: String,
    /// Your app's id for the user, such as u-1042. Avoid email addresses: ids are stored
    /// unencrypted, and stay in the audit trail.
    #[arg(long, value_parser = user_id, value_name = "ID")]
    pub(super) user: String,
}

#[derive(Args, Debug)]
pub struct ListArgs {
    /// The connector's name.
    connector: String,
    /// Only users whose id starts with this text.
    #[arg(long, value_name = "TEXT")]
    user_prefix: Option<String>,
    /// Only connections with a problem or a warning.
    #[arg(long)]
    problems: bool,
}

#[derive(Args, Debug)]
pub struct DisconnectArgs {
    #[command(flatten)]
    of: UserArgs,
    #[command(flatten)]
    consent: ConsentArgs,
    /// Leave the grant valid at the issuer.
    #[arg(long, conflicts_with = "wait")]
    no_revoke: bool,
    /// Wait for the issuer's response, for up to TIME (default 60s). The exit code is 1 if the
    /// grant was not revoked, and 3 if the outcome is not known yet.
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "60s")]
    wait: Option<Time>,
}

pub(super) async fn get(args: GetArgs, user: String, client: &ClientContext) -> Result<()> {
    let request = v1::GetConnectionRequest {
        workspace: client.workspace.clone(),
        connector: args.name,
        user,
        consistent: args.read.consistent,
    };
    client.out.show(&client.gateways.read(request).await?)
}

pub(super) async fn list(args: ListArgs, client: &ClientContext) -> Result<()> {
    let request = |page_token| v1::ListConnectionsRequest {
        workspace: client.workspace.clone(),
        connector: args.connector.clone(),
        page_size: PAGE,
        page_token,
        user_prefix: args.user_prefix.clone().unwrap_or_default(),
        problems: args.problems,
    };

    let mut list = ListInParts::new(client.out);
    let mut part = v1::ListConnectionsResponse::default();
    for_each_page(client, request, |page| {
        // With --problems, a page can be empty, so a full part waits until another one is certain.
        if part.connections.len() >= PART_LEN && !page.connections.is_empty() {
            list.show_part(&part)?;
            part.connections.clear();
        }
        part.connections.extend(page.connections);
        part.server_time_ms = page.server_time_ms;
        Ok(page.next_page_token)
    })
    .await?;
    list.finish(&part)
}

pub(super) async fn rotate(args: UserArgs, client: &ClientContext) -> Result<ExitCode> {
    let what = format!("the token of user {}", args.user);
    let request = v1::RotateConnectionRequest {
        workspace: client.workspace.clone(),
        connector: args.connector,
        user: args.user,
        wait_ms: MINT_WAIT.as_millis(),
    };
    let answer = client.gateways.write(request).await?;
    let outcome = match answer.outcome() {
        Outcome::Minted => MintOutcome::Minted,
        Outcome::Failed => MintOutcome::Failed,
        Outcome::Due | Outcome::Unspecified => MintOutcome::Due,
    };
    client
        .out
        .report(&outcome.told(&what, MINT_WAIT), &answer)?;
    Ok(outcome.code())
}

#[derive(Args, Debug)]
pub struct SetKeyArgs {
    #[command(flatten)]
    of: UserArgs,
    /// The key: @FILE, - (standard input) or env:NAME. The key itself works too, but is visible in
    /// the shell's history and in `ps`.
    #[arg(long, value_name = "SOURCE")]
    key: String,
}

/// Reads the value of `--key`. A mistyped source is refused, because its text would replace a
/// working key. The messages never quote `text`, which may be a real key.
fn read_key(text: &str) -> Result<String> {
    const SOURCES: &str = "give --key @FILE, --key - or --key env:NAME";

    let source: KeyValue = format!("--key={text}").parse()?;
    if source.is_literal() {
        if let Some(mistake) = mistyped_source(text, &source) {
            return Err(usage(format!(
                "the value of --key looks like {mistake}, so it was not stored; {SOURCES}"
            )));
        }
        note(&format!(
            "warning: the key is on the command line, where ps and the shell's history show it; {SOURCES}"
        ));
    }
    source.read(&mut std::io::stdin().lock())
}

/// Describes what a literal value of `--key` resembles, if it is unlikely to be a key.
fn mistyped_source(text: &str, source: &KeyValue) -> Option<&'static str> {
    let is_variable = |name: &str| {
        let is_upper_case = name
            .bytes()
            .all(|b| matches!(b, b'A'..=b'Z' | b'0'..=b'9' | b'_'));
        (is_upper_case && name.contains('_')) || std::env::var_os(name).is_some()
    };
    let is_pair = text.split_once('=').is_some_and(|(name, _)| {
        matches!(name, "key" | "api_key")
            || is_variable(name)
            || text
                .parse::<KeyValue>()
                .is_ok_and(|pair| !pair.is_literal())
    });

    if is_pair {
        Some("NAME=VALUE")
    } else if is_variable(text.trim_start_matches('$')) {
        Some("the name of a variable")
    } else {
        source.resembles_file().then_some("the name of a file")
    }
}

pub(super) async fn set_key(args: SetKeyArgs, client: &ClientContext) -> Result<()> {
    let UserArgs { connector, user } = args.of;
    let key = read_key(&args.key)?;

    let done = format!("key of user {user} stored");
    let request = v1::SetUserKeyRequest {
        workspace: client.workspace.clone(),
        connector,
        user,
        key,
    };
    let answer = client.gateways.write(request).await?;
    let stored = v1::GetConnectionResponse {
        connection: answer.connection,
        position: answer.position,
    };
    client.out.report(&done, &stored)
}

pub(super) async fn disconnect(args: DisconnectArgs, client: &ClientContext) -> Result<ExitCode> {
    let UserArgs { connector, user } = args.of;
    args.consent
        .for_deletion()
        .ask(&format!("the grant of user {user}"), client)?;
    let request = v1::DeleteConnectionRequest {
        keep_grant: args.no_revoke,
        workspace: client.workspace.clone(),
        connector: connector.clone(),
        user: user.clone(),
    };
    let answer = client.gateways.write(request).await?;

    let bound = args.wait.unwrap_or_default().get();
    let revocations = if answer.deleted && answer.revoking {
        ended(answer.position, bound, client).await?
    } else if !answer.deleted && !args.no_revoke && args.wait.is_some() {
        find_for_earlier_deletion(&connector, |r| r.user == user, bound, client).await?
    } else {
        Vec::new()
    };
    let cannot_revoke = answer.deleted && !answer.revoking && !args.no_revoke && !answer.user_key;
    let code = if cannot_revoke {
        ExitCode::FAILURE
    } else {
        exit_code(&revocations)
    };

    client.out.show(&Deletions {
        kind: "connection",
        deletions: vec![Deletion {
            name: user,
            deleted: answer.deleted,
            position: answer.position,
            revocations,
        }],
    })?;
    if answer.deleted && answer.user_key {
        note("the key stays valid at its service until the user revokes it there");
    }
    if cannot_revoke {
        let cause = match answer.cause.as_str() {
            "" => "the connector has no revocation endpoint",
            cause => cause,
        };
        note(&format!(
            "warning: the grant stays valid at the issuer: {cause}"
        ));
    }
    Ok(if args.wait.is_some() {
        code
    } else {
        ExitCode::SUCCESS
    })
}
