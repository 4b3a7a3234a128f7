//! Changes the OAuth client of a connector.
//!
//! A mistyped client secret would cut off all of its users. So the change is normally queued as an
//! *amendment* in the template, and the connections of a few users, the *canaries*, then try it.
//! `apply/refresh/amendment.rs` evaluates those mints, and calls `apply_connector_amendment` when
//! it accepts the amendment.

use std::collections::{BTreeMap, BTreeSet};

use crate::amendment::{Amendment, QUEUE_MAX};
use crate::apply::Tx;
use crate::apply::provider::check_count;
use crate::command::{
    AmendConnector, Done, NewRefresh, Outcome, Refusal, Rollout, UpdateConnector,
};
use crate::connector::{EXAMINED_MAX, UserId};
use crate::credential::Credential;
use crate::id::CredentialId;
use crate::shared_grant::GrantToken;
use crate::version::Feature;

/// The number of connections that are chosen when all canaries have left. With several, one user's
/// revoked grant cannot decide the test.
const REPLACEMENT_CANARIES: usize = 3;

impl Tx<'_> {
    /// Queues the change as an amendment if the command names canaries, and otherwise applies it
    /// immediately.
    pub(crate) fn amend_connector(&mut self, command: &AmendConnector) -> Outcome {
        // Refuse now what could not be applied after its test.
        self.dry_run(|tx| tx.replace_client(command))?;
        let Rollout::TestedBy(canaries) = &command.rollout else {
            return self.replace_client(command);
        };

        let update = &command.update;
        let connector = self.connector(update.id)?;
        let mut template = self.sole_credential(&connector)?;
        check_count(
            "pending changes",
            template.amendments().len() + 1,
            QUEUE_MAX,
        )?;

        // The amendment stores only the secrets that change. A changed name without a new value is
        // a removal.
        let NewRefresh {
            config,
            mut material,
        } = update.template.clone().ok_or(Refusal::NoRefresh)?;
        material.retain(|name, _| command.changed.contains(name));
        let mut removed = command.changed.clone();
        removed.retain(|name| !material.contains_key(name));

        let refresh = template.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
        let mut pending = refresh.pending().cloned().unwrap_or_default();
        pending.canaries.clone_from(canaries);
        pending.restart();
        pending.queue.push(Amendment {
            asked: self.stamp.position,
            by: self.by.cloned(),
            config,
            material,
            removed,
            settings: Some((update.config.clone(), update.connector.clone())),
        });
        refresh
            .change_at(self.stamp.position)
            .begin_amendments(pending);

        let template_id = template.id.clone();
        let name = format!("{}/{}", connector.workspace, connector.name);
        self.put_credential(template);
        self.audit_change("amend-refresh", &template_id);

        // Connections that a restore has stopped cannot test anything, so they are resumed now
        // instead of after the test.
        if update.resume {
            self.audit_change("resume-connector", &name);
            let is_keep_alive_sooner = false;
            self.reschedule_connections(update, is_keep_alive_sooner);
        }
        self.wake_canary(&template_id);
        self.replace_lost_canaries(&template_id, None);
        Ok(Done::Version(connector.version))
    }

    /// Hands the test of a pending amendment to other users if all of its canaries have left. The
    /// amendment would otherwise stay pending for as long as the stored client works.
    ///
    /// Only a limited number of users is examined, from `first_user` on. A command that adds a grant
    /// names its user, so that this grant is among them.
    pub(crate) fn replace_lost_canaries(
        &mut self,
        template_id: &CredentialId,
        first_user: Option<&UserId>,
    ) {
        if self.state.pending_of(template_id).is_none()
            || self.state.canary_of(template_id).is_some()
        {
            return;
        }

        // Replicas of earlier releases examine all users, and have to choose the same ones.
        let (first_user, examined_max) = if self.state.has(Feature::BatchedReschedules) {
            (first_user, EXAMINED_MAX)
        } else {
            (None, usize::MAX)
        };
        let canaries: Vec<_> = self
            .state
            .connections_of(template_id.provider, first_user.map_or("", UserId::as_str))
            .take(examined_max)
            .filter_map(|connection| self.state.sole_credential(connection))
            .filter(|credential| self.can_test(credential))
            .map(|credential| credential.id.provider)
            .take(REPLACEMENT_CANARIES)
            .collect();
        if canaries.is_empty() {
            return;
        }

        self.update_pending(template_id, |pending| {
            pending.canaries = canaries;
            pending.restart();
        });
        self.wake_canary(template_id);
    }

    /// Whether the next mint of a connection sends a refresh token to the issuer, with the
    /// connector's client.
    fn can_test(&self, connection: &Credential) -> bool {
        let Some(refresh) = &connection.refresh else {
            return false;
        };
        let token = refresh.granted.as_ref().and_then(|granted| granted.token);
        let has_refresh_token =
            !refresh.is_logging_in() && !matches!(token, Some(GrantToken::Access(_)));

        // A grant that was issued to an earlier client id cannot test the current client.
        has_refresh_token
            && connection.has_accepted_grant()
            && !self.state.has_former_client(connection)
    }

    /// Applies a changed client without a test.
    fn replace_client(&mut self, command: &AmendConnector) -> Outcome {
        let update = &command.update;
        let mut template = self.sole_credential(&self.connector(update.id)?)?;
        let refresh = template.refresh.as_mut().ok_or(Refusal::NoRefresh)?;
        self.cancel_amendments(refresh);
        refresh.change_at(self.stamp.position).forget_rejection();

        // Evermint has registered a new client itself, because the issuer no longer knows the old
        // one. This is the only case in which the client id may change while there are connections.
        // `write_connector` refuses a client that differs from the stored one, so store the new one
        // first: it then finds no difference.
        if command.rollout == Rollout::Registered
            && let Some(new) = &update.template
            && new.config.token_url == refresh.config.token_url
        {
            refresh.config = new.config.clone().interned();
        }

        self.put_credential(template);
        self.write_connector(update)
    }

    /// Applies an accepted amendment to the connector, and thereby to all its users. If it
    /// conflicts with a later change, it is recorded as rejected. Returns an `Option` only to use
    /// `?`.
    pub(crate) fn apply_connector_amendment(
        &mut self,
        template_id: &CredentialId,
        amendment: &Amendment,
    ) -> Option<()> {
        // The amendments that are still queued were planned without this one. Merge it into them,
        // so that they do not revert it: start from this one, and apply what `later` changes of the
        // `stored` configuration. Secrets need no merge, because each lists only those it changes.
        let stored = self.stored_as_amendment(template_id)?;
        self.update_pending(template_id, |pending| {
            for later in &mut pending.queue {
                let mut merged = amendment.clone();
                merged.merge(&stored, later);
                later.config = merged.config;
                later.settings = merged.settings;
            }
        });

        let mut refresh = self.credential(template_id).ok()?.refresh?;
        amendment.apply_to(&mut refresh);
        let (config, connector) = amendment.settings.clone()?;
        let update = UpdateConnector {
            id: template_id.provider,
            expected_version: self.state.providers.get(&template_id.provider)?.version,
            config,
            connector,
            template: Some(NewRefresh {
                config: amendment.config.clone(),
                material: refresh.material.into(),
            }),
            resume: false,
        };

        // The audit trail names the operator who asked for the change.
        let outcome = self.run_deferred(amendment.by.as_ref(), |tx| tx.write_connector(&update));
        if let Err(refusal) = outcome {
            let mut template = self.credential(template_id).ok()?;
            let cause =
                format!("the issuer accepted it, but it conflicts with a later change: {refusal}");
            self.reject(template.refresh.as_mut()?, amendment.asked, cause);
            self.put_credential(template);
        }
        Some(())
    }

    /// The connector's stored configuration in the form of an amendment, for use as one side of a
    /// three-way merge.
    pub(super) fn stored_as_amendment(&self, template_id: &CredentialId) -> Option<Amendment> {
        let provider = self.state.providers.get(&template_id.provider)?;
        let refresh = self.state.credentials.get(template_id)?.refresh.as_ref()?;
        Some(Amendment {
            asked: refresh.revision(),
            by: None,
            config: refresh.config.as_ref().clone(),
            material: BTreeMap::new(),
            removed: BTreeSet::new(),
            settings: Some((
                provider.config.clone(),
                provider.connector.as_deref()?.clone(),
            )),
        })
    }
}
