//! `evermint explain` for a connector or one of its users.

use anyhow::Result;
use evermint_process::exit::advised;
use evermint_proto::v1;
use evermint_report::findings::connectors::of_webhook;
use evermint_report::page::{Cell, Page, Tone};
use serde::Serialize;
use tonic::Code;

use crate::common::context::ClientContext;
use crate::common::hints::{self, hint};
use crate::common::out::Render;
use crate::doctor::connectors::webhooks;

#[derive(Serialize)]
struct ConnectorExplanation {
    connector: v1::Connector,
    connection: Option<v1::Connection>,
    /// `None` if the caller may not list them.
    webhooks: Option<Vec<v1::Webhook>>,
}

/// Shows the problems of a connector, or of one user's connection, and those of the workspace's
/// webhooks.
pub(crate) async fn show(
    connector: v1::Connector,
    user: Option<String>,
    client: &ClientContext,
) -> Result<()> {
    let mut connection = None;
    if let Some(user) = user {
        let request = v1::GetConnectionRequest {
            workspace: client.workspace.clone(),
            connector: connector.name.clone(),
            user: user.clone(),
            consistent: false,
        };
        let response = if connector.user_keys {
            let found = client.gateways.read_unless(Code::NotFound, request).await?;
            found.ok_or_else(|| missing_key(&connector.name, &user))?
        } else {
            client.gateways.read(request).await?
        };
        connection = response.connection;
    }
    let webhooks = webhooks(&client.workspace, client).await?;
    client.out.show(&ConnectorExplanation {
        connector,
        connection,
        webhooks,
    })
}

fn missing_key(connector: &str, user: &str) -> anyhow::Error {
    advised(
        format!("user {user} has no key at connector {connector}"),
        format!(
            "ask the user to enter one in your app, or store it with {}",
            hint!(
                "connector set-key {} --user {} --key @FILE",
                connector,
                user
            )
        ),
    )
}

impl Render for ConnectorExplanation {
    fn render(&self, page: &mut Page) {
        match &self.connection {
            Some(connection) => connection.render(page),
            None => self.connector.render(page),
        }
        if self.connector.problems.is_empty() && self.connector.refused_keys == 0 {
            page.line(Cell::new(
                "no user of this connector has a problem",
                Tone::Good,
            ));
        }
        if self.webhooks.as_ref().is_some_and(Vec::is_empty) {
            let effect = if self.connector.user_keys {
                "a refused key only when it reads the connection"
            } else {
                "an expired or revoked grant only when it reads the token"
            };
            page.line(format!(
                "the workspace has no webhook, so the app learns of {effect}"
            ));
        }
        for finding in self
            .webhooks
            .iter()
            .flatten()
            .filter_map(|webhook| of_webhook(webhook, &hints::target()))
        {
            page.line(finding.cell());
        }
    }
}
