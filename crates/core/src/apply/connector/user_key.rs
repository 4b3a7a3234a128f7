//! Stores the API keys that the users of a connector bring themselves.
//!
//! Such a connection has a refresh whose values are pushed. It is therefore never minted, its
//! placeholder outlasts a replacement, and a 401 only causes a [warning](crate::refused_key). None
//! of the checks for spent or shared grants apply to it.

use std::collections::{BTreeMap, BTreeSet};

use super::refusal;
use crate::apply::Tx;
use crate::command::{CreateProvider, Done, NewRefresh, Outcome, Refusal, SetUserKey, StaticValue};
use crate::credential::RefreshConfig;
use crate::id::CredentialKey;
use crate::strategy::Strategy;

impl Tx<'_> {
    pub(crate) fn set_user_key(&mut self, command: &SetUserKey) -> Outcome {
        let connector = self.connector(command.connector)?;
        if !connector.takes_user_keys() {
            let rule = "its users log in, so it takes no API keys; create a link instead";
            return Err(refusal(&connector, rule));
        }
        let (mut provider, mut credential) =
            self.prepared_connection(&connector, &command.user, command.id, command.is_new)?;

        if command.is_new {
            let mut refresh = self.user_refresh(&connector, pushed(), None);
            refresh.set_schedule(self.scheduler(&refresh).after_user_key());
            credential.refresh = Some(refresh);
        } else {
            // Older log entries still contain the replaced key.
            self.require_log_purge();
            provider.version += 1;
        }

        let value = StaticValue {
            sealed: command.key.clone(),
            expires_at: None,
        };
        let mut credential = self.with_static_value(credential, &value);
        credential.touched = self.stamp.position;
        if let Some(connection) = &mut provider.connection {
            connection.connected_at = self.date();
        }

        self.audit_connection("set-user-key", &provider);
        self.put_provider(provider);
        self.put_credential(credential);
        if command.is_new {
            self.touch_sandboxes(connector.id, &BTreeSet::from([&command.user]));
        }
        Ok(Done::Ok)
    }
}

/// Adds the template to a new connector that has no credential yet.
pub(super) fn with_template(
    connector: &CreateProvider,
    key: &CredentialKey,
) -> Result<CreateProvider, Refusal> {
    if let Some(minted) = connector.refreshes.keys().next() {
        return Err(Refusal::RefreshManaged(minted.clone()));
    }
    Ok(CreateProvider {
        refreshes: BTreeMap::from([(key.clone(), pushed())]),
        ..connector.clone()
    })
}

fn pushed() -> NewRefresh {
    NewRefresh {
        config: RefreshConfig::new(Strategy::External, ""),
        material: BTreeMap::new(),
    }
}
