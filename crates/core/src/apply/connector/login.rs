//! Applies the steps of [hosted logins](crate::connector::login): OAuth logins in a user's browser
//! that the replicas serve.
//!
//! A login is `Created` with its link, `Opened` when the browser follows the link, and `Returned`
//! when the issuer redirects back with a code. Each step can reach another replica, so the stage is
//! replicated. The code is then exchanged as the credential's next mint.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::apply::Tx;
use crate::apply::provider::check_count;
use crate::command::{AdvanceLogin, CreateLogin, Done, Kind, Outcome, Refusal};
use crate::connector::login::{LOGIN_VALUES, LOGINS_MAX, Login, LoginStage};
use crate::credential::{Credential, Refresh};
use crate::mint::SealedMint;
use crate::provider::Provider;
use crate::record::Key;
use crate::version::Feature;

/// Maximum number of expired logins that one command removes, to limit its duration.
const EXPIRIES_MAX: usize = 128;

impl Tx<'_> {
    /// Stores the record of a new login link, and removes some expired ones.
    pub(crate) fn create_login(&mut self, CreateLogin { login, user }: &CreateLogin) -> Outcome {
        let (logins, now) = (self.state.logins.clone(), self.stamp.at);
        if logins.contains_key(&login.id) {
            return Err(Refusal::AlreadyExists(Kind::Login));
        }

        // The limit is per workspace. The total is checked first to avoid counting in the usual
        // case.
        if logins.len() >= LOGINS_MAX {
            let others = logins.values().filter(|other| {
                other.workspace == login.workspace && !self.state.has_login_expired(other, now)
            });
            check_count("unfinished logins", others.count() + 1, LOGINS_MAX)?;
        }

        // Remove expired logins. Their ids sort by expiry, so the loop can stop at the first one
        // that may still be valid.
        for id in logins.keys().take(EXPIRIES_MAX) {
            let deadline = id.deadline(LoginStage::Returned);
            if now < deadline + self.state.meta.clock_changes.jumped_since(deadline) {
                break;
            }
            self.state.logins.remove(id);
            self.touched.insert(Key::Login(*id));
        }

        let user = user.as_ref().map(|user| format!(" user={user}"));
        let (workspace, target, user) = (&login.workspace, &login.target, user.unwrap_or_default());
        self.audit_change("create-link", format_args!("{workspace}/{target}{user}"));
        self.put_login(login.clone());
        Ok(Done::Ok)
    }

    /// Moves a login on from the stage `from`. Removes it if no stage follows, or if the command
    /// has no content for the next one. Each step therefore succeeds only once.
    pub(crate) fn advance_login(&mut self, command: &AdvanceLogin) -> Outcome {
        let AdvanceLogin { id, from, .. } = *command;
        let login = self.state.logins.get(&id).cloned();
        let login =
            login.filter(|l| l.stage == from && !self.state.has_login_expired(l, self.stamp.at));
        let login = login.ok_or(Refusal::NotFound(Kind::Login))?;

        let next = match from {
            LoginStage::Created => Some(LoginStage::Opened),
            LoginStage::Opened => Some(LoginStage::Returned),
            LoginStage::Returned => None,
        };
        match next.zip(command.sealed.as_ref()) {
            Some((stage, sealed)) => self.put_login(Login {
                stage,
                sealed: sealed.to_vec(),
                ..login.as_ref().clone()
            }),
            None => {
                self.state.logins.remove(&id);
                self.touched.insert(Key::Login(id));
            }
        }
        Ok(Done::Ok)
    }

    /// Stores in the provider the settings that came with the exchange of a login's code. Does
    /// nothing for any other mint.
    pub(crate) fn finish_login(
        &mut self,
        credential: &Credential,
        refresh: &mut Refresh,
        mint: &SealedMint,
    ) {
        if !refresh.is_logging_in() {
            return;
        }

        refresh.material.retain(|name, _| name != LOGIN_VALUES);
        let Ok(mut provider) = self.provider(credential.id.provider) else {
            return;
        };

        self.add_settings(&mut provider, &mint.settings);
        if let Some(connection) = &mut provider.connection {
            connection.connected_at = self.date();
        }
        provider.version += 1;
        provider.touched = self.stamp.position;
        self.put_provider(provider);
    }

    /// Adds settings to a provider or a connection. A connection stores them in a field of its own
    /// once all replicas know that field.
    pub(super) fn add_settings(&self, provider: &mut Provider, added: &BTreeMap<String, String>) {
        provider.config = provider.user_settings();
        provider.config.extend(added.clone());
        if let Some(connection) = &mut provider.connection
            && !provider.config.is_empty()
            && self.state.has(Feature::ConnectionDetails)
        {
            connection.settings = Some(std::mem::take(&mut provider.config).into());
        }
    }

    fn put_login(&mut self, login: Login) {
        self.touched.insert(Key::Login(login.id));
        self.state.logins.insert(login.id, Arc::new(login));
    }
}
