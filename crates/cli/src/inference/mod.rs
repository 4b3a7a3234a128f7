//! `evermint inference`: manages routes.

pub mod route_check;
pub mod view;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use clap::builder::FalseyValueParser;
use clap::{Args, Subcommand};
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use evermint_proto::v1;
use tonic::Code;

use crate::common::context::ClientContext;
use crate::common::hints::{hint, note_destinations};
use crate::common::{DeleteArgs, PAGE, ReadArgs, all_pages, delete_all, queries};
use crate::provider::own_server::host_of;

const SET_EXAMPLES: &str = "\
A request that names the model of a route uses that route; any other name goes to inference.local.

The command checks the route with one small call from this machine, with the provider's live token and
through HTTPS_PROXY if it is set. If the API refuses that call, the route that the command has replaced is
restored. Any other failed check is a warning.

An existing route keeps its time limit and --limit-models, and its headers if it keeps its provider and host.

Examples:
  evermint inference set --provider vertex --model gemini-3.8-flash
  evermint inference set fast.local --provider openai --credential-key OPENAI_API_KEY \\
      --model gpt-5.6-luna --timeout 60s
  evermint inference set --provider corp --model chat-1 --url https://corp.azure-api.net/openai/v1 \\
      --header 'Ocp-Apim-Subscription-Key: {SUBSCRIPTION_KEY}'";

/// Name of the default route.
const DEFAULT_ROUTE: &str = "inference.local";

#[derive(Debug, Subcommand)]
pub enum InferenceCommand {
    /// Create a route, or change it. Sandboxes use it if its provider is attached to them.
    #[command(after_help = SET_EXAMPLES)]
    Set(InferenceSetArgs),
    /// Show a route.
    Get {
        /// The route's name.
        #[arg(default_value = DEFAULT_ROUTE)]
        name: String,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// List the routes of the workspace.
    #[command(visible_alias = "ls")]
    List,
    /// Delete routes.
    #[command(visible_alias = "rm")]
    Delete(DeleteArgs),
}

#[derive(Args, Debug)]
pub struct InferenceSetArgs {
    /// The route's name.
    #[arg(default_value = DEFAULT_ROUTE)]
    name: String,
    /// The provider whose credential it uses.
    #[arg(long, value_name = "NAME")]
    provider: String,
    /// The model that calls are sent to.
    #[arg(long, value_name = "MODEL")]
    model: String,
    /// Key of the provider's credential. Without it, an existing route keeps its credential, and a
    /// new one gets the credential that belongs to its server.
    #[arg(long, value_name = "KEY")]
    credential_key: Option<String>,
    /// Send calls to this model gateway or server instead of the provider's own API. Give its base
    /// URL, or the URL of a call as the vendor's console shows it. Repeat it whenever you change
    /// the route.
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// The API that --url serves. By default, the URL or the provider's type decides.
    #[arg(long, requires = "url", value_parser = ["openai", "anthropic"], value_name = "API")]
    protocol: Option<String>,
    /// Add a header to each call (repeatable). For a secret, end the value with {KEY}, the key of a
    /// credential of the provider.
    #[arg(long, value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// Remove the headers that the route has.
    #[arg(long, conflicts_with = "header")]
    no_headers: bool,
    /// Time limit of one call, in whole seconds; by default, the agent's --call-timeout applies.
    #[arg(long, value_name = "TIME")]
    timeout: Option<Time>,
    /// Remove the route's own time limit.
    #[arg(long, conflicts_with = "timeout")]
    no_timeout: bool,
    /// Restrict sandboxes to the models in this provider's routes, even when they call its API
    /// directly with a placeholder.
    #[arg(long)]
    limit_models: bool,
    /// Lift that restriction.
    #[arg(long, conflicts_with = "limit_models")]
    no_limit_models: bool,
    /// Skip the test call to the route's model.
    #[arg(long, env = "EVERMINT_NO_CHECK", value_parser = FalseyValueParser::new())]
    no_check: bool,
    /// Certificate authorities of the upstream in PEM for the check, in addition to the system's.
    #[arg(long, value_name = "FILE")]
    upstream_ca: Option<PathBuf>,
}

impl InferenceCommand {
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        match self {
            Self::Set(args) => set(args, client).await,
            Self::Get { name, read } => get(name, read, client).await,
            Self::List => client.out.show(&v1::ListRoutesResponse {
                routes: all(client).await?,
                next_page_token: String::new(),
            }),
            Self::Delete(args) => delete(args, client).await,
        }
    }
}

impl InferenceSetArgs {
    /// The request that replaces the route `old`, and keeps what the options do not mention.
    fn request(&self, workspace: &str, old: v1::Route) -> Result<v1::SetRouteRequest> {
        let url = self.url.clone().unwrap_or_default();

        // A header can have a secret, which must not follow the route to another server.
        let stays = old.provider == self.provider && host_of(&old.url) == host_of(&url);
        let mut headers = parse_headers(&self.header)?;
        if stays && headers.is_empty() && !self.no_headers {
            headers = old.headers;
        }

        let timeout_secs = match self.timeout {
            // Rounded up: 0 would mean no limit at all.
            Some(timeout) => timeout.as_millis().div_ceil(1_000),
            None if self.no_timeout => 0,
            None => old.timeout_secs,
        };
        Ok(v1::SetRouteRequest {
            workspace: workspace.to_owned(),
            name: self.name.clone(),
            provider: self.provider.clone(),
            credential_key: self.credential_key.clone().unwrap_or_default(),
            model: self.model.clone(),
            timeout_secs,
            limit_models: self.limit_models || (old.limit_models && !self.no_limit_models),
            url,
            protocol: self.protocol.clone().unwrap_or_default(),
            headers,
            refuse_doubtful_credential: true,
        })
    }

    /// The options that would remove what `request` has only from the old route.
    fn kept_options(&self, request: &v1::SetRouteRequest) -> Vec<&'static str> {
        let kept = [
            (self.header.is_empty() && !request.headers.is_empty()).then_some("--no-headers"),
            (self.timeout.is_none() && request.timeout_secs > 0).then_some("--no-timeout"),
            (!self.limit_models && request.limit_models).then_some("--no-limit-models"),
        ];
        kept.into_iter().flatten().collect()
    }
}

async fn set(args: InferenceSetArgs, client: &ClientContext) -> Result<()> {
    let authorities = args
        .upstream_ca
        .as_deref()
        .map(evermint_process::input::bundle)
        .transpose()?;
    let (name, provider) = (args.name.clone(), args.provider.clone());
    let url = args.url.clone().unwrap_or_default();
    let lookup = v1::GetRouteRequest {
        workspace: client.workspace.clone(),
        name: name.clone(),
        consistent: true,
    };
    let old = client.gateways.read_unless(Code::NotFound, lookup).await?;
    let old = old.and_then(|found| found.route);

    let request = args.request(&client.workspace, old.clone().unwrap_or_default())?;
    let kept = args.kept_options(&request);
    let fallback = match old {
        Some(old) if !args.no_check => route_check::fallback(old, client).await,
        Some(_) | None => None,
    };
    let answer = client.gateways.write(request).await?;

    client.out.report(&format!("route {name} set"), &answer)?;
    if let (Some(old), Some(new)) = (&answer.replaced, &answer.route)
        && let Some(text) = view::replacement(old, new)
    {
        note(&text);
    }
    if !kept.is_empty() {
        note(&format!(
            "earlier options were kept; to remove them, add {}",
            kept.join(" ")
        ));
    }
    note_destinations(&answer.destinations);
    for warning in &answer.warnings {
        note(&format!("warning: {warning}"));
    }

    if !answer.problem.is_empty() {
        note(&format!(
            "warning: calls cannot use the route yet: {}; {} adds a setting, and --credential a \
             credential",
            answer.problem,
            hint!("provider update {} --config KEY=VALUE", provider)
        ));
    } else if answer.credential_is_doubtful && !args.no_check {
        note("the check was skipped, because it would have sent that credential");
    } else if !args.no_check {
        if queries::connector(&provider, false, client).await.is_ok() {
            note("the check was skipped, because only the users of a connector have credentials");
            return Ok(());
        }
        let authorities = authorities.unwrap_or_default();
        let fallback = fallback.filter(|old| {
            let mut new = answer.route.iter();
            new.any(|new| route_check::request_for(new.clone()) != *old)
        });
        return route_check::report(&name, &url, authorities.as_bytes(), fallback, client).await;
    }
    Ok(())
}

/// Splits each `NAME: VALUE` or `NAME=VALUE`. This is not a parser for clap, whose errors would
/// repeat a secret value.
fn parse_headers(lines: &[String]) -> Result<BTreeMap<String, String>> {
    let mut headers = BTreeMap::new();
    for line in lines {
        let (name, value) = line
            .split_once([':', '='])
            .ok_or_else(|| usage("--header must have the form 'NAME: VALUE'"))?;
        if headers.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(usage(format!("--header {name:?} is given twice")));
        }
    }
    Ok(headers)
}

async fn get(name: String, read: ReadArgs, client: &ClientContext) -> Result<()> {
    let request = v1::GetRouteRequest {
        workspace: client.workspace.clone(),
        name,
        consistent: read.consistent,
    };
    let answer = client.gateways.read(request).await?;
    client.out.show(&answer)?;

    // The route of a connector has no provider of that name, and never stops.
    if let Some(route) = &answer.route
        && let Ok(found) = queries::provider(&route.provider, read.consistent, client).await
        && let Some(v1::StoppedRoute { name, problem }) =
            found.stopped_routes.iter().find(|s| s.name == route.name)
    {
        note(&format!("warning: route {name} does not work: {problem}"));
    }
    Ok(())
}

/// Every route of the workspace.
pub async fn all(client: &ClientContext) -> Result<Vec<v1::Route>> {
    let request = |page_token| v1::ListRoutesRequest {
        workspace: client.workspace.clone(),
        page_size: PAGE,
        page_token,
    };
    all_pages(client, request, |page| (page.routes, page.next_page_token)).await
}

async fn delete(args: DeleteArgs, client: &ClientContext) -> Result<()> {
    let request = |name| v1::DeleteRouteRequest {
        workspace: client.workspace.clone(),
        name,
    };
    delete_all(client, "route", args.names, request, |answer| {
        note_destinations(&answer.destinations);
        (answer.deleted, answer.position)
    })
    .await
}
