//! `evermint provider refresh`: configures and rotates credentials.

pub mod dry_run;
pub mod explain;
pub mod mint_outcome;
pub mod refresh_status;
pub mod revocation;
pub mod rotate_many;
pub mod view;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, anyhow};
use clap::{Args, Subcommand};
use evermint_core::strategy::Strategy;
use evermint_minter::refresher;
use evermint_process::duration::Time;
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_proto::v1::replay_policy::Kind;
use mint_outcome::{KNOWN_TOKEN, MintOutcome, wait_for_mint, warn_if_failing};
use refresh_status::{RefreshStatusArgs, status};
use revocation::CleanupArgs;
use rotate_many::SelectionArgs;
use serde_json::json;

use crate::common::context::ClientContext;
use crate::common::deletion::delete_each;
use crate::common::hints::warn;
use crate::common::hints::{hint, note_destinations};
use crate::common::only_key;
use crate::common::queries::statuses;
use crate::common::value::{KeyValue, ValueReader, end, moment, unique};
use crate::provider::consent::{ConsentArgs, is_without_grant};
use crate::provider::discover::GoogleArgs;
use crate::refresh::mint_outcome::WAIT;
use crate::refresh::view::RefreshView;

pub const CONFIGURE_EXAMPLES: &str = "\
Examples:
  evermint provider refresh configure graph --credential-key MS_GRAPH_ACCESS_TOKEN \\
      --strategy oauth2-refresh-token --material tenant_id=contoso.example \\
      --material client_id=0oa1 --secret-material refresh_token=@refresh-token.txt
  evermint provider refresh configure graph --credential-key MS_GRAPH_ACCESS_TOKEN --refresh-before 10m
  evermint provider refresh configure crm --credential-key CRM_TOKEN \\
      --strategy oauth2-client-credentials --token-url https://idp.example/oauth2/token \\
      --scope crm.read --material client_id=0oa2 --secret-material client_secret=env:CRM_SECRET
  evermint provider refresh configure vertex --credential-key VERTEX_AI_TOKEN \\
      --from-service-account key.json
  evermint provider refresh configure vertex --credential-key VERTEX_AI_TOKEN --from-gcloud-adc
  evermint provider refresh configure aws --credential-key AWS_ACCESS_KEY_ID \\
      --strategy aws-sts-assume-role --material role_arn=arn:aws:iam::123456789012:role/agent \\
      --material region=eu-central-1 --material access_key_id=AKIA1 \\
      --secret-material secret_access_key=- --mint-output secret_access_key=AWS_SECRET_ACCESS_KEY \\
      --mint-output session_token=AWS_SESSION_TOKEN";

#[derive(Debug, Subcommand)]
pub enum RefreshCommand {
    /// Configure how a credential is refreshed, or change settings and keep the material.
    #[command(visible_alias = "config", after_help = CONFIGURE_EXAMPLES)]
    Configure(Box<ConfigureArgs>),
    /// Show the status of refreshes: verdict, generation, expiry, next mint, owner.
    Status(RefreshStatusArgs),
    /// The same as `provider rotate`.
    #[command(hide = true)]
    Rotate(RefreshRotateArgs),
    /// Stop refreshing a credential and delete its material. The current token is served until it
    /// expires.
    #[command(visible_alias = "rm")]
    Delete(RefreshDeleteArgs),
    /// Show a response of the issuer that could not be read. It may contain a new refresh token.
    Response(ResponseArgs),
    /// Show the results of revocations at issuers (`--revoke`).
    Revocations {
        /// Name of the provider, which may be deleted; all of the workspace if not given.
        provider: Option<String>,
    },
}

#[derive(Args, Debug)]
pub struct ConfigureArgs {
    /// The provider's name.
    provider: String,
    /// The credential: the environment variable that sandboxes use.
    #[arg(long, value_name = "KEY")]
    credential_key: String,
    /// Strategy: one of the provider's profile, such as oauth2-refresh-token (see
    /// `provider profile show`); the profile's default if not given.
    #[arg(long, value_name = "STRATEGY", conflicts_with = "google")]
    strategy: Option<String>,
    #[command(flatten)]
    google: GoogleArgs,
    /// The issuer's token endpoint, for profiles without one, such as generic-oauth2.
    #[arg(long, value_name = "URL")]
    token_url: Option<String>,
    /// The issuer's revocation endpoint (RFC 7009) for --revoke, for profiles without one.
    #[arg(long, value_name = "URL")]
    revoke_url: Option<String>,
    /// A scope to request (repeatable); by default, the profile's scopes.
    #[arg(long, value_name = "SCOPE")]
    scope: Vec<String>,
    /// Material, such as client_id=… (repeatable): KEY=VALUE, or a source as for --secret-material.
    /// Known secrets are also treated as secret here.
    #[arg(long, value_name = "KEY=VALUE")]
    material: Vec<KeyValue>,
    /// Secret material (repeatable): KEY=@FILE, KEY=- (standard input, once), KEY=env:NAME, or KEY
    /// alone for the variable of that name. A line break at the end is removed. KEY=VALUE works
    /// too, but is visible in the shell's history and in `ps`.
    #[arg(long, value_name = "KEY=SOURCE")]
    secret_material: Vec<KeyValue>,
    /// Secret material from the environment (repeatable); by default, the variable has the name of
    /// the key.
    #[arg(long, value_name = "KEY[=VARIABLE]")]
    secret_material_env: Vec<String>,
    /// Treat this --material as secret (repeatable).
    #[arg(long, value_name = "KEY")]
    secret_material_key: Vec<String>,
    /// An additional output of each mint, and its environment variable in sandboxes (repeatable):
    /// secret_access_key=AWS_SECRET_ACCESS_KEY.
    #[arg(long, value_name = "OUTPUT=KEY")]
    mint_output: Vec<KeyValue>,
    /// Expiry of an item of material, such as a client secret (repeatable). The status warns before
    /// it: client_secret=2027-01-31T00:00:00Z.
    #[arg(long, value_parser = end, value_name = "KEY=TIME")]
    material_expires_at: Vec<(String, u64)>,
    /// Expiry of the current value, if known: 2026-07-16T00:00:00Z, milliseconds, or +1h.
    #[arg(long, value_parser = moment, value_name = "TIME")]
    credential_expires_at: Option<u64>,
    /// How the issuer treats a reused refresh token: `single-use` (a second use may revoke the
    /// grant), `reusable` (it keeps working), or `grace=30s` (it works that long). The default
    /// comes from the profile.
    #[arg(long, value_parser = replay_policy, value_name = "POLICY")]
    replay_policy: Option<v1::ReplayPolicy>,
    /// How long before its expiry a token is replaced; calculated from its lifetime if not given.
    #[arg(long, value_name = "TIME")]
    refresh_before: Option<Time>,
    /// Minimum age of a token before it is replaced, for issuers that refuse early refreshes.
    #[arg(long, value_name = "TIME")]
    not_before: Option<Time>,
    /// Maximum token lifetime.
    #[arg(long, value_name = "TIME")]
    max_lifetime: Option<Time>,
    /// Wait for the first mint; the exit codes are those of `rotate`. The replacement of a working
    /// grant always waits.
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "60s"
    )]
    wait: Option<Time>,
    #[command(flatten)]
    consent: ConsentArgs,
}

#[derive(Args, Debug)]
struct RefreshName {
    /// The provider's name.
    provider: String,
    /// Key of the credential; may be omitted if the provider has only one refresh.
    #[arg(long, value_name = "KEY")]
    credential_key: Option<String>,
}

#[derive(Args, Debug)]
pub struct RefreshRotateArgs {
    /// The provider's name.
    #[arg(required_unless_present = "selection", conflicts_with_all = ["selection", "all_workspaces"])]
    provider: Option<String>,
    /// Key of the credential; may be omitted if the provider has only one refresh.
    #[arg(long, value_name = "KEY", conflicts_with = "selection")]
    credential_key: Option<String>,
    #[command(flatten)]
    selection: SelectionArgs,
    /// Wait for the outcome, for up to TIME. The exit code is 0 if a value was minted, 1 if the
    /// mint or a revocation failed, and 3 if there was no outcome in time or the mint is in doubt.
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "60s"
    )]
    wait: Option<Time>,
    /// Revoke the old token at the issuer (RFC 7009) this long after the new one is available
    /// (default 5m). The delay gives sandboxes time to switch.
    #[arg(
        long,
        value_name = "AFTER",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "5m",
        conflicts_with = "selection"
    )]
    revoke: Option<Time>,
}

#[derive(Args, Debug)]
pub struct RefreshDeleteArgs {
    /// The provider's name.
    provider: String,
    /// The credential whose refresh is deleted.
    #[arg(long, value_name = "KEY")]
    credential_key: String,
    #[command(flatten)]
    cleanup: CleanupArgs,
}

#[derive(Args, Debug)]
pub struct ResponseArgs {
    #[command(flatten)]
    name: RefreshName,
    /// Show the response with its secrets. Otherwise only its length is shown.
    #[arg(long)]
    reveal: bool,
}

/// Parses `single-use`, `reusable` or `grace=30s`. The API calls the first two `strict` and `safe`.
pub fn replay_policy(text: &str) -> Result<v1::ReplayPolicy> {
    let (kind, grace_ms) = match text.split_once(['=', ':']) {
        None if matches!(text, "single-use" | "strict") => (Kind::Strict, 0),
        None if matches!(text, "reusable" | "safe") => (Kind::Safe, 0),
        Some(("grace", time)) => (Kind::Grace, time.parse::<Time>()?.as_millis()),
        None | Some(_) => return Err(anyhow!("expected single-use, reusable or grace=30s")),
    };
    Ok(v1::ReplayPolicy {
        kind: kind.into(),
        grace_ms,
    })
}

impl RefreshCommand {
    pub async fn run(self, client: &ClientContext) -> Result<ExitCode> {
        match self {
            Self::Configure(args) => return configure(*args, client).await,
            Self::Status(args) => status(args, client).await?,
            Self::Rotate(args) => return rotate(args, client).await,
            Self::Delete(args) => return delete(args, client).await,
            Self::Response(args) => show_unread_response(args, client).await?,
            Self::Revocations { provider } => revocation::show(provider, client).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Public and secret material of a configuration.
type EnteredMaterial = (BTreeMap<String, String>, BTreeMap<String, String>);

impl ConfigureArgs {
    /// Reads the material from the options, and splits it into public and secret items.
    fn material(&self, strategy: &str) -> Result<EnteredMaterial> {
        let mut reader = ValueReader::default();
        let is_secret = |key: &str| {
            let marked = self.secret_material_key.iter().any(|marked| marked == key);
            marked || knows_as_secret(strategy, key)
        };
        reader.record_exposed(&self.material, is_secret);
        let mut public = reader.plain(&self.material)?;

        let mut secrets = self.secret_material.clone();
        for given in &self.secret_material_env {
            let (key, variable) = given.split_once('=').unwrap_or((given, given));
            secrets.push(KeyValue::from_env(key, variable));
        }
        let mut secret = reader.secret(&secrets)?;

        for key in &self.secret_material_key {
            if secret.contains_key(key) {
                continue;
            }
            let value = public.remove(key).ok_or_else(|| {
                usage(format!(
                    "--secret-material-key {key}: there is no --material of that name"
                ))
            })?;
            secret.insert(key.clone(), value);
        }
        if let Some(key) = secret.keys().find(|key| public.contains_key(*key)) {
            return Err(usage(format!("{key} is given as public and as secret")));
        }
        reader.warn();
        Ok((public, secret))
    }

    fn request(self, workspace: &str) -> Result<v1::ConfigureRefreshRequest> {
        let outputs = ValueReader::default().plain(&self.mint_output)?;
        let found = self.google.find()?;
        let strategy = match &found {
            Some(grant) => grant.strategy.to_string(),
            // Some tools write the names with underscores.
            None => self.strategy.clone().unwrap_or_default().replace('_', "-"),
        };
        let (material, mut secret_material) = self.material(&strategy)?;
        let ends = self.material_expires_at.into_iter();
        let ends = unique(ends.filter(|(_, at_ms)| *at_ms > 0))?;
        let mut scopes = self.scope;
        if let Some(grant) = found {
            secret_material = grant.secret.into_iter().chain(secret_material).collect();
            if scopes.is_empty() && !material.contains_key("target_audience") {
                scopes = grant.scopes;
            }
        }
        Ok(v1::ConfigureRefreshRequest {
            workspace: workspace.to_owned(),
            provider: self.provider,
            credential_key: self.credential_key,
            strategy,
            token_url: self.token_url.unwrap_or_default(),
            revoke_url: self.revoke_url.unwrap_or_default(),
            scopes,
            outputs,
            material_expires_at_ms: ends,
            material,
            secret_material,
            replay: self.replay_policy,
            refresh_before_ms: self.refresh_before.map(Time::as_millis),
            not_before_ms: self.not_before.map(Time::as_millis),
            max_lifetime_ms: self.max_lifetime.map(Time::as_millis),
            ignore_profile_timing: false,
            expires_at_ms: self.credential_expires_at,
        })
    }
}

/// Whether the strategy treats this material as secret.
fn knows_as_secret(strategy: &str, material: &str) -> bool {
    let field = |strategy: Strategy| refresher(strategy).schema().field(material);
    matches!(strategy.parse().map(field), Ok(Some(field)) if field.secret)
}

pub async fn configure(args: ConfigureArgs, client: &ClientContext) -> Result<ExitCode> {
    let (wait, consent) = (args.wait, args.consent);
    let request = args.request(&client.workspace)?;
    if is_without_grant(&request.strategy) {
        consent
            .ask_for(
                std::slice::from_ref(&request.provider),
                &request.credential_key,
                client,
            )
            .await?;
    }
    let answer = client.gateways.write(request).await?;
    note_destinations(&answer.destinations);
    warn(&answer.warnings);
    if answer.known_refresh_token {
        note(KNOWN_TOKEN);
    }

    let view = RefreshView::new(answer.status, answer.position);
    if answer.unchanged_material {
        client
            .out
            .report(&format!("refresh of {} configured", view.name()), &view)?;
        warn_if_failing(&view.refresh);
        return Ok(ExitCode::SUCCESS);
    }

    let is_tested = mint_outcome::is_tested(&view.refresh, view.position);
    let wait = wait.or(is_tested.then_some(WAIT));
    let next = match (view.refresh.wanted(), wait) {
        // Only times have changed, or the operator gave the expiry of the current value.
        (v1::Reason::Due, _) if !is_tested => "",
        (_, Some(wait)) => return await_mint(client, view, wait, None).await,
        (v1::Reason::First, None) => "; its first mint is due",
        (_, None) => "",
    };
    let done = format!("refresh of {} configured{next}", view.name());
    client.out.report(&done, &view)?;
    Ok(ExitCode::SUCCESS)
}

/// Waits for the mint that was requested at the position of `view`, and for the revocations that
/// are due within `wait`. Shows their outcome.
async fn await_mint(
    client: &ClientContext,
    mut view: RefreshView,
    wait: Time,
    revoke_after: Option<Time>,
) -> Result<ExitCode> {
    let started = Instant::now();
    let (end, newest) = wait_for_mint(client, &view.refresh, view.position, wait).await?;
    let left = wait.get().saturating_sub(started.elapsed());
    let revoke_after = revoke_after.filter(|_| end == MintOutcome::Minted);
    if revoke_after.is_some() {
        view.revocations = revocation::ended(view.position, left, client).await?;
    }

    view.refresh = newest;
    view.outcome = Some(end.into());
    client.out.report(&end.told(&view.name(), wait), &view)?;
    let Some(delay) = revoke_after else {
        return Ok(end.code());
    };

    // Each generation before the new one had a token.
    if (view.revocations.len() as u64) < view.refresh.generation.saturating_sub(1) {
        let which = if view.revocations.is_empty() {
            "no token was revoked; earlier"
        } else {
            "other earlier"
        };
        note(&format!(
            "warning: {which} tokens of {} may stay valid until they expire",
            view.name()
        ));
    }

    // A revocation that is meant to come later than the wait is not late.
    let is_due = delay.get() < left;
    let awaited = view
        .revocations
        .iter()
        .filter(|r| is_due || revocation::has_failed(r));
    Ok(revocation::exit_code(awaited))
}

/// Returns the given credential, or the only one of the provider with a refresh.
async fn key_or_only(client: &ClientContext, name: &RefreshName) -> Result<String> {
    if let Some(key) = &name.credential_key {
        return Ok(key.clone());
    }
    let all = statuses(client, &name.provider, "", false).await?.refreshes;
    if all.is_empty() {
        return Err(advised(
            format!("provider {} has no refreshed credential", name.provider),
            format!(
                "{} replaces a static key, and {} shows how to add a refresh",
                hint!("provider update {} --credential KEY=@FILE", name.provider),
                hint!("provider refresh configure --help")
            ),
        ));
    }
    only_key(&name.provider, all.into_iter().map(|r| r.credential_key))
}

pub async fn rotate(args: RefreshRotateArgs, client: &ClientContext) -> Result<ExitCode> {
    let Some(provider) = args.provider else {
        return rotate_many::run(&args.selection, args.wait, client).await;
    };
    let name = RefreshName {
        provider,
        credential_key: args.credential_key,
    };
    let request = v1::RotateCredentialRequest {
        workspace: client.workspace.clone(),
        credential_key: key_or_only(client, &name).await?,
        provider: name.provider,
        wait_ms: 0,
        revoke_after_ms: args.revoke.map(Time::as_millis),
    };
    let answer = client.gateways.write(request).await?;
    if args.revoke.is_some() {
        client.gateways.report_target(&client.workspace);
    }

    let mut view = RefreshView::new(answer.status, answer.position);
    if let Some(wait) = args.wait {
        return await_mint(client, view, wait, args.revoke).await;
    }
    view.outcome = Some(MintOutcome::Due.into());
    let done = format!("{} is due now", view.name());
    client.out.report(&done, &view)?;

    if view.refresh.doubt.is_some() {
        note("an earlier mint is in doubt, so the next one may have to wait for `doubt_wait`");
    } else if view.refresh.ticket.is_some() && view.refresh.wanted() == v1::Reason::Rotate {
        note(
            "another mint is running; if that one ends in doubt, repeat this command to start its retry",
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Shows an issuer's response that the cluster could not parse. Only the replica that received it
/// has it, so every gateway is asked, whatever error the previous one returned.
async fn show_unread_response(args: ResponseArgs, client: &ClientContext) -> Result<()> {
    let request = v1::GetUnreadResponseRequest {
        workspace: client.workspace.clone(),
        credential_key: key_or_only(client, &args.name).await?,
        provider: args.name.provider,
    };
    let mut last_error = None;
    for gateway in client.gateways.each() {
        match gateway.read(request.clone()).await {
            Ok(answer) => return print_responses(&answer, args.reveal, client),
            Err(error) => last_error = Some(error),
        }
    }
    let last_error = last_error.unwrap_or_else(|| anyhow!("no gateway answers"));
    Err(advised(
        format!("{last_error:#}"),
        format!(
            "{} names the replica with the response: give its address as --gateway",
            hint!("provider refresh status")
        ),
    ))
}

/// Prints the oldest response first, and each on a line of its own.
fn print_responses(
    stored: &v1::GetUnreadResponseResponse,
    reveal: bool,
    client: &ClientContext,
) -> Result<()> {
    let mut lines = Vec::new();
    let mut describe = |ticket: &str, body: &[u8]| {
        let length = body.len();
        let response = reveal.then(|| String::from_utf8_lossy(body).into_owned());
        let hidden = || format!("response of mint {ticket}: {length} bytes; --reveal shows it");
        lines.push(response.clone().unwrap_or_else(hidden));
        json!({ "ticket": ticket, "length": length, "response": response })
    };

    let mut result = describe(&stored.ticket, &stored.body);
    let later = stored.later.iter();
    result["later"] = later
        .map(|next| describe(&next.ticket, &next.body))
        .collect();
    client.out.show_as(&result, |page| {
        for line in lines {
            page.line(line);
        }
    })
}

async fn delete(args: RefreshDeleteArgs, client: &ClientContext) -> Result<ExitCode> {
    let name = format!("{}/{}", args.provider, args.credential_key);
    let provider = std::slice::from_ref(&args.provider);
    args.cleanup
        .consent
        .for_deletion()
        .ask_for(provider, &args.credential_key, client)
        .await?;
    let request = v1::DeleteRefreshRequest {
        workspace: client.workspace.clone(),
        provider: args.provider.clone(),
        credential_key: args.credential_key.clone(),
        revoke: args.cleanup.revoke,
    };
    let attempted = delete_each("refresh of", vec![name], async |_| {
        let answer = client.gateways.write(request.clone()).await?;
        Ok((answer.deleted, answer.position))
    });
    args.cleanup.finish(attempted.await, client).await
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: ConfigureArgs,
    }

    fn request(line: &[&str]) -> Result<v1::ConfigureRefreshRequest> {
        let fixed = ["x", "idp", "--credential-key", "TOKEN"];
        let strategy = ["--strategy", "oauth2-refresh-token"];
        let strategy = strategy.iter().filter(|_| !line.contains(&"--strategy"));
        let line = Line::try_parse_from(fixed.iter().chain(strategy).chain(line))?;
        line.args.request("default")
    }

    #[test]
    fn replay_policies_are_read() {
        for (text, kind, grace_ms) in [
            ("strict", Kind::Strict, 0),
            ("safe", Kind::Safe, 0),
            ("single-use", Kind::Strict, 0),
            ("reusable", Kind::Safe, 0),
            ("grace=30s", Kind::Grace, 30_000),
            ("grace:1m", Kind::Grace, 60_000),
        ] {
            let policy = replay_policy(text).unwrap();
            assert_eq!((policy.kind(), policy.grace_ms), (kind, grace_ms));
        }
        for text in ["grace", "grace=", "lax", "strict=1s"] {
            assert!(replay_policy(text).is_err(), "{text}");
        }
    }

    #[test]
    fn secrets_may_be_marked_in_either_way() {
        let a = request(&[
            "--material",
            "client_id=a",
            "--secret-material",
            "client_secret=env:CARGO_PKG_NAME",
        ]);
        let b = request(&[
            "--material",
            "client_id=a",
            "--material",
            "client_secret=env:CARGO_PKG_NAME",
            "--secret-material-key",
            "client_secret",
        ]);
        assert_eq!(a.unwrap(), b.unwrap());
        let c = request(&["--secret-material-env", "who=CARGO_PKG_NAME"]).unwrap();
        assert_eq!(c.secret_material["who"], env!("CARGO_PKG_NAME"));
    }

    #[test]
    fn contradictions_are_named() {
        for (line, named) in [
            (&["--secret-material-key", "x"][..], "no --material"),
            (
                &["--material", "x=1", "--secret-material", "x=2"],
                "as public and as secret",
            ),
            (&["--material", "x=1", "--material", "x=2"], "twice"),
            (&["--refresh-before", "5"], "1h30m"),
        ] {
            let error = format!("{:#}", request(line).unwrap_err());
            assert!(error.contains(named), "{error}");
        }
    }
}
