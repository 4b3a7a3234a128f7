//! The login of an operator for a provider. Nothing of the provider changes before the operator has
//! confirmed it.
//!
//! In a *local* login, the caller, such as the command line, receives the issuer's redirect itself
//! and passes the code on. In a *hosted* login, the cluster receives it: the operator gets a link,
//! and later confirms the result.

use evermint_core::command::{Command, DeleteProvider};
use evermint_core::id::{Name, Workspace};
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use evermint_proto::reason::Reason;

use super::steps::{Target, invalid, login_end};
use crate::auth::caller::Call;
use crate::auth::roles::Role;
use crate::error::{self, Error};
use crate::operations::commit::{Probe, Verification, Wait};
use crate::operations::plan::Planned;
use crate::operations::plan::change::{Mode, PlainValue, ProviderChange, SecretSource, Subject};
use crate::operations::{Operations, Written};

impl Operations {
    /// Validates or completes a local login, which is one whose redirect the caller receives
    /// itself.
    pub(crate) async fn log_in_locally(
        &self,
        call: &Call,
        subject: &Subject,
        mut change: ProviderChange,
    ) -> Result<Written<Planned>, Error> {
        self.replica.catch_up().await?;
        let days = self.plan(call, subject, &change)?.login.lifetime_days;
        if let Some(grant) = change.credentials.get_mut(REFRESH_TOKEN) {
            grant.expires_at = login_end(days, self.replica.date());
        }

        // In a login, `refresh_token` may hold the authorization code, which the probe exchanges.
        let probe = if change.mode == Mode::Login {
            Probe::First
        } else {
            Probe::Never
        };
        let verification = Verification::new(probe, Wait::ForEdits);
        self.change(call, subject, change, verification).await
    }

    /// Completes a hosted login. `decode` parses the stored request that created its link. The flag
    /// in the result is set if the issuer has not answered yet.
    pub(crate) async fn complete_hosted_login(
        &self,
        call: &Call,
        workspace: &Workspace,
        name: &Name,
        confirmation: &str,
        decode: impl Fn(&[u8]) -> Result<(Subject, ProviderChange), Error>,
    ) -> Result<Written<(Planned, bool)>, Error> {
        let permit = call.require(Role::Maintainer, workspace)?;
        let is_expected = |target: &Target| matches!(target, Target::Provider { .. });
        let pending = self.end_login(&permit, workspace, name, confirmation, is_expected);
        let pending = pending.await?;
        let Target::Provider {
            id,
            operator,
            request,
        } = &pending.target
        else {
            return Err(invalid());
        };
        if *operator != call.caller.to_string() {
            let message = "the link was created by another operator, so the login was discarded";
            return Err(error::new(Reason::WrongUser, message));
        }

        let (subject, mut change) = decode(request)?;
        let planned = self.plan(call, &subject, &change)?;
        if (!planned.is_new).then_some(planned.provider.id) != *id {
            let message =
                "the provider was created or deleted since the link was made; log in again";
            return Err(error::new(Reason::LinkInvalid, message));
        }

        let refresh = planned.login_refresh()?;
        pending.check_client(&refresh.plan.config)?;
        let code = PlainValue {
            secret: SecretSource::Given(Secret::from(pending.code.as_str())),
            expires_at: pending.ends_at(self.replica.date()),
        };

        // The code is stored in place of a refresh token, and the first mint exchanges it, so there
        // is no probe. `deferred` tells that mint which settings to read from the response. Its
        // `known` ones have already come with the link or the redirect.
        change.credentials.insert(REFRESH_TOKEN.to_owned(), code);
        change.mode = Mode::Login;
        change.deferred = Some(pending.deferred.clone());

        // The code was checked against the token endpoint of this version, so refuse the change if
        // the provider has another version by then. No stored provider has version 0. Only the
        // values from the issuer's redirect may still select another endpoint.
        change.expected_version = Some(if planned.is_new {
            0
        } else {
            planned.provider.version
        });
        change.config.extend(pending.deferred.values.known.clone());
        let verification = Verification::new(Probe::Never, Wait::Never);
        let written = Box::pin(self.change(call, &subject, change, verification)).await?;

        let outcome = self.await_login(&refresh.id, written.position).await;
        if outcome.is_err() && planned.is_new {
            // A failed local login leaves no provider behind, so delete the one that this login has
            // created. It stays if its refresh has been replaced since, or if something uses it,
            // which makes the deletion fail. A refresh's epoch is the position that configured it.
            let id = planned.provider.id;
            let has_this_login = self
                .state()
                .credentials
                .get(&refresh.id)
                .is_some_and(|c| c.refresh.iter().any(|r| r.epoch.0 == written.position.0));
            if has_this_login {
                let command = Command::DeleteProvider(DeleteProvider { id });
                drop(self.propose(&permit, command).await);
            }
        }

        Ok(self.written((written.result, outcome?), self.state().meta.position))
    }
}
