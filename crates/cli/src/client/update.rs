//! `evermint client update`: changes what a client may read, and from where.

use anyhow::Result;
use clap::Args;
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_proto::v1;

use super::view::ClientView;
use crate::common::context::ClientContext;
use crate::common::labels;
use crate::common::value::unique;

#[derive(Args, Debug)]
pub struct ClientUpdateArgs {
    /// Name within the workspace.
    name: String,
    /// An additional provider whose tokens the client may read, or one of its credentials
    /// (repeatable). For a backend, one that it may attach.
    #[arg(long, value_name = "NAME[/KEY]")]
    provider: Vec<String>,
    /// A provider or a credential that the client may no longer read (repeatable).
    #[arg(long, value_name = "NAME[/KEY]")]
    remove_provider: Vec<String>,
    /// An additional connector for a backend (repeatable).
    #[arg(long, value_name = "NAME")]
    connector: Vec<String>,
    /// A connector that a backend may no longer use (repeatable).
    #[arg(long, value_name = "NAME")]
    remove_connector: Vec<String>,
    /// A label to add or replace (repeatable). The client may read every provider with all of its
    /// labels.
    #[arg(long, value_parser = labels::label, value_name = "NAME=VALUE")]
    label: Vec<(String, String)>,
    /// A label to delete (repeatable).
    #[arg(long = "remove-label", value_name = "NAME")]
    delete_label: Vec<String>,
    /// An additional network from which the client may connect (repeatable).
    #[arg(long, value_name = "CIDR")]
    allow_network: Vec<String>,
    /// A network to remove (repeatable). Without any, the client may connect from anywhere.
    #[arg(long, value_name = "CIDR")]
    remove_network: Vec<String>,
    /// Replace a token early if it has less than this time left when the client requests it; 0
    /// turns this off.
    #[arg(long = "min-ttl", value_name = "TIME")]
    min_lifetime: Option<Time>,
    /// How long the client stays valid from now, or `never` to remove its expiry.
    #[arg(long = "ttl", value_parser = parse_lifetime_ms, value_name = "TIME")]
    expires: Option<u64>,
}

/// Parses `--ttl`. In the API, 0 removes the expiry, so any real duration is at least 1.
fn parse_lifetime_ms(text: &str) -> Result<u64> {
    match text {
        "never" => Ok(0),
        time => Ok(time.parse::<Time>()?.as_millis().max(1)),
    }
}

impl ClientUpdateArgs {
    pub(super) async fn run(self, client: &ClientContext) -> Result<()> {
        let mut request = v1::UpdateClientRequest {
            add_credentials: [self.provider, self.connector].concat(),
            remove_credentials: [self.remove_provider, self.remove_connector].concat(),
            labels: unique(self.label)?,
            delete_labels: self.delete_label,
            add_networks: self.allow_network,
            remove_networks: self.remove_network,
            min_lifetime_ms: self.min_lifetime.map(Time::as_millis),
            lifetime_ms: self.expires,
            ..Default::default()
        };
        if request == v1::UpdateClientRequest::default() {
            return Err(usage(
                "nothing to change: give --provider, --remove-provider, --label, …",
            ));
        }

        (request.workspace, request.name) = (client.workspace.clone(), self.name.clone());
        let answer = client.gateways.write_again(request).await?;

        let done = if answer.changed {
            "updated"
        } else {
            "is unchanged"
        };
        let updated = ClientView::new(answer.client, String::new(), answer.position);
        client
            .out
            .report(&format!("client {} {done}", self.name), &updated)
    }
}
