//! `evermint explain`: shows the state of a provider's credentials, their last mints, and what
//! happens next.

pub mod view;

use anyhow::Result;
use evermint_core::refused_key::expired_remedy;
use evermint_proto::json::Date;
use evermint_proto::v1;
use evermint_report::explain::Explanation;

use crate::common::context::ClientContext;
use crate::common::value::user_id;
use crate::common::{hints, no_credential, queries};
use crate::refresh::explain::view::Explanations;
use crate::{connector, refresh};

/// Maximum number of shown mints of a credential.
const SHOWN_MINTS_MAX: u32 = 10;

#[derive(clap::Args, Debug)]
pub struct ExplainArgs {
    /// The name of a provider or a connector.
    provider: String,
    /// Key of one credential; all of the provider's if not given.
    #[arg(value_name = "KEY")]
    credential_key: Option<String>,
    /// Explain the connection of this user of the connector.
    #[arg(long, value_parser = user_id, value_name = "ID")]
    user: Option<String>,
}

impl ExplainArgs {
    /// Shows the state, the history and the next steps of credentials.
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        let key = self.credential_key.as_deref().unwrap_or_default();
        let answer = refresh::statuses(client, &self.provider, key, false).await;

        // The name may be that of a connector. If it is neither, report the error about the
        // provider.
        if answer.is_err() || self.user.is_some() {
            match queries::connector(&self.provider, false, client).await {
                Ok(found) => {
                    let found = found.connector.unwrap_or_default();
                    return connector::explain::show(found, self.user, client).await;
                }
                Err(error) if self.user.is_some() => return Err(error),
                Err(_) => {}
            }
        }

        let answer = answer?;
        let provider = queries::provider(&self.provider, false, client).await?;
        let mut static_credentials = provider.credentials;
        static_credentials.retain(|c| !c.refreshed && (key.is_empty() || c.key == key));
        if answer.refreshes.is_empty() && static_credentials.is_empty() {
            return Err(no_credential(&self.provider, key));
        }

        let cluster = queries::cluster(client).await?;
        let mut credentials = Vec::new();
        for status in answer.refreshes {
            let request = v1::ListAuditRequest {
                provider: self.provider.clone(),
                workspace: client.workspace.clone(),
                credential_key: status.credential_key.clone(),
                limit: SHOWN_MINTS_MAX,
                newest: true,
                kind: "mint".to_owned(),
                ..Default::default()
            };
            let mints = client.gateways.read(request).await.map(|list| list.records);
            credentials.push(Explanation::new(status, mints, &cluster, &hints::target()));
        }

        let expired = static_credentials
            .iter()
            .filter(|c| c.verdict() == v1::Verdict::Expired)
            .map(|c| {
                let remedy = expired_remedy(&client.workspace, &self.provider, &c.key);
                (c.key.clone(), hints::target().complete(&remedy))
            })
            .collect();

        client.out.show(&Explanations {
            server_time: Date(cluster.server_time_ms),
            credentials,
            static_credentials,
            expired,
            refused_keys: answer.refused_keys,
            stopped_routes: provider.stopped_routes,
        })
    }
}
