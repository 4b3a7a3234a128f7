//! `evermint webhook`: manages the URLs to which the cluster posts the events of a workspace.

mod view;

use anyhow::Result;
use clap::{Args, Subcommand};
use evermint_process::duration::Time;
use evermint_proto::v1;
use view::WebhookView;

use crate::common::context::ClientContext;
use crate::common::{DeleteArgs, delete_all};

pub const EXAMPLES: &str = "\
Types of events: credential.connected, credential.needs_reauthorization, credential.ends_soon,
credential.failing, credential.deleted, credential.recovered, credential.extended,
credential.refused, credential.refusal_ended.
The replicas need the receiver in issuers.allow_endpoints.

Examples:
  evermint webhook create app --url https://app.example/events
  evermint webhook create pager --url https://pager.example/in --event credential.failing
  evermint webhook update app --rotate-secret";

#[derive(Debug, Subcommand)]
pub enum WebhookCommand {
    /// Send this workspace's events to a URL. The signing secret is shown once.
    Create {
        /// Name within the workspace.
        name: String,
        /// Where events are posted.
        #[arg(long)]
        url: String,
        /// An event type to send (repeatable). Default: all.
        #[arg(long = "event", value_name = "TYPE")]
        events: Vec<String>,
    },
    /// List the webhooks of the workspace, with their waiting events and failures.
    #[command(visible_alias = "ls")]
    List,
    /// Change a webhook, enable it, and retry its queued events immediately.
    Update(WebhookUpdateArgs),
    /// Delete webhooks with their waiting events.
    #[command(visible_alias = "rm")]
    Delete(DeleteArgs),
}

#[derive(Args, Debug)]
pub struct WebhookUpdateArgs {
    /// Name within the workspace.
    name: String,
    /// Where events are posted.
    #[arg(long)]
    url: Option<String>,
    /// An event type to send (repeatable), replacing the current list.
    #[arg(long = "event", value_name = "TYPE")]
    events: Vec<String>,
    /// Create a new secret, and show it once.
    #[arg(long)]
    rotate_secret: bool,
    /// How long events are also signed with the old secret; use 0s if it leaked.
    #[arg(
        long,
        value_name = "TIME",
        default_value = "24h",
        requires = "rotate_secret"
    )]
    grace: Time,
}

impl WebhookCommand {
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        let workspace = client.workspace.clone();
        match self {
            Self::Create { name, url, events } => {
                let done = format!("webhook {name} created");
                let request = v1::CreateWebhookRequest {
                    workspace,
                    name,
                    url,
                    events,
                };
                let answer = client.gateways.write(request).await?;
                let view = WebhookView::new(answer.webhook, answer.secret, answer.position);
                client.out.report(&done, &view)
            }
            Self::List => {
                let request = v1::ListWebhooksRequest {
                    workspace,
                    ..Default::default()
                };
                client.out.show(&client.gateways.read(request).await?)
            }
            Self::Update(args) => {
                let done = format!("webhook {} updated", args.name);
                let grace = args.rotate_secret.then_some(args.grace);
                let request = v1::UpdateWebhookRequest {
                    workspace,
                    name: args.name,
                    url: args.url.unwrap_or_default(),
                    events: args.events,
                    rotate_secret: args.rotate_secret,
                    grace_ms: grace.map(|grace| grace.as_millis()),
                };
                let answer = client.gateways.write(request).await?;
                let view = WebhookView::new(answer.webhook, answer.secret, answer.position);
                client.out.report(&done, &view)
            }
            Self::Delete(args) => {
                let request = |name| v1::DeleteWebhookRequest {
                    workspace: workspace.clone(),
                    name,
                };
                delete_all(client, "webhook", args.names, request, |answer| {
                    (answer.deleted, answer.position)
                })
                .await
            }
        }
    }
}
