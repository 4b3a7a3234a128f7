//! Imports the grants of a connector's users as connections.
//!
//! The connector's own credential, its *template*, has the configuration that each connection
//! starts from. Refresh tokens are compared by their *fingerprints*, which are keyed hashes.

use std::collections::BTreeMap;
use std::sync::Arc;

use evermint_core::command::{
    ApplyPlan, Command, Done, ImportConnections, ImportedGrant, Kind, Refusal,
};
use evermint_core::connector::{NO_LOGINS, UserId};
use evermint_core::credential::Credential;
use evermint_core::granted::Granted;
use evermint_core::id::{CredentialId, Position, ProviderId};
use evermint_core::login_material::LoginMaterial;
use evermint_core::provider::Provider;
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, millis};
use evermint_seal::Context;
use uuid::Uuid;

use super::ConnectorName;
use super::tenants::UserSettings;
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::plan::grant::known_elsewhere;
use crate::validate::RequestValidator;

/// A grant that the connector's app got elsewhere.
pub(crate) struct Grant {
    pub(crate) user: UserId,
    pub(crate) refresh_token: Secret,
    pub(crate) last_used_at: Option<CalendarMs>,
    pub(crate) settings: BTreeMap<String, String>,
    pub(crate) granted: Granted,
}

impl Operations {
    /// Stores the grants of users who have no connection. Returns their number, and the position.
    pub(crate) async fn import_grants(
        &self,
        call: &Call,
        named: &ConnectorName,
        grants: Vec<Grant>,
    ) -> Result<(u32, Position), Error> {
        let (permit, connector) = self.permitted_connector(call, named, Role::Editor).await?;
        require_logins(&connector)?;
        let consistent = true;
        let state = self.replica.read(consistent).await?;
        let date = self.replica.date();
        let template = credential_of(&state, &connector)?;

        let mut fields = RequestValidator::default();
        let mut imported = Vec::new();
        let mut users_by_token = BTreeMap::new();
        let mut plan = ApplyPlan::default();
        let found = self.profile_of(&connector);
        let rules = UserSettings::for_connector(&state, found.as_ref(), &connector);
        // Check and seal each grant. Problems are collected, and any one refuses the whole import.
        for (i, grant) in grants.into_iter().enumerate() {
            let field = format!("grants[{i}]");
            let settings = rules.check(
                &mut fields,
                &format!("{field}.config"),
                BTreeMap::new(),
                grant.settings,
            );
            let config = self.connection_config(&connector, template, &settings)?;

            let token = &grant.refresh_token;
            let id = ProviderId(Uuid::new_v4().as_u128());
            let workspace = &connector.workspace;
            let credential = CredentialId {
                provider: id,
                key: template.id.key.clone(),
            };
            let fingerprints = self.sealer().fingerprints(&state, &config, token)?;

            // Repeating an import must not bring back a user who has disconnected since.
            if state.was_disconnected(connector.id, &grant.user, &fingerprints) {
                continue;
            }

            // A user who already has a grant keeps it, so the imported token would not be used, and
            // it does not matter whether the cluster knows it.
            let existing = state
                .connection(connector.id, &grant.user)
                .and_then(|connection| state.sole_credential(connection));
            let problem = if matches!(LoginMaterial::parse(token), LoginMaterial::Code(_)) {
                Some("is not a valid refresh token".to_owned())
            } else if users_by_token
                .insert(fingerprints[0].0, grant.user.clone())
                .is_some_and(|u| u != grant.user)
            {
                Some("is the same as that of another user".to_owned())
            } else if existing.is_none_or(|existing| existing.is_failed_login()) {
                known_elsewhere(&state, workspace, &credential, &config, &fingerprints)
                    .map(|why| format!("is refused: {why}"))
            } else {
                None
            };
            if let Some(problem) = problem {
                fields.problem(format!("{field}.refresh_token"), problem);
            }

            plan.tokens.push((credential.clone(), fingerprints[0]));
            imported.push(ImportedGrant {
                id,
                user: grant.user,
                granted: grant.granted.stored(),
                refresh_token: self.seal(&Context::material(&credential, REFRESH_TOKEN), token)?,
                unused_ms: grant.last_used_at.map_or(0, |at| millis(date.since(at))),
                config: (!settings.is_empty()).then(|| Box::new(config)),
                settings,
            });
        }
        fields.finish(|| Some(()))?;

        // Only a plan can carry the fingerprints of the tokens, which the cluster then remembers.
        plan.edits
            .push(Command::ImportConnections(ImportConnections {
                connector: connector.id,
                grants: imported,
            }));
        let command = Command::ApplyPlan(Box::new(plan));
        if !command.fits_into_log() {
            let problem = "take more than 1 MiB once they are encrypted; send fewer at a time";
            return Err(error::invalid_field("grants", problem));
        }

        let answer = self.try_propose(&permit, command).await?;
        let count = match answer.outcome? {
            Done::Imported(count) => count,
            _ => 0,
        };
        let reached = self.replica.reach(answer.position).await;
        reached.map_err(|_| error::not_applied_yet(answer.position))?;
        Ok((count, answer.position))
    }
}

/// Refuses a request about logins or mints if the connector has none.
pub(crate) fn require_logins(connector: &Provider) -> Result<(), Error> {
    if connector.takes_user_keys() {
        let (name, rule) = (connector.name.clone(), NO_LOGINS.to_owned());
        return Err(Refusal::Connector { name, rule }.into());
    }
    Ok(())
}

/// The one credential of a connector or a connection.
pub(crate) fn credential_of<'a>(
    state: &'a State,
    provider: &Provider,
) -> Result<&'a Arc<Credential>, Error> {
    let credential = state.sole_credential(provider);
    credential.ok_or_else(|| error::not_found(Kind::Connector, &provider.name))
}
