//! Decides which sandboxes share a part of their bundles (guarantee G22).
//!
//! A part is built from its key and the state alone. Nothing else of a sandbox can get into it, so it
//! cannot carry one user's token to the sandbox of another.

use std::collections::BTreeMap;
use std::sync::Arc;

use evermint_core::attachment::Attachment;
use evermint_core::bundle::{Inputs, inputs_of};
use evermint_core::connector::UserId;
use evermint_core::custody::Custody;
use evermint_core::hosts::NO_HOST;
use evermint_core::id::{
    ClientId, CredentialKey, Name, Position, ProviderId, SandboxId, Workspace,
};
use evermint_core::provider::{Provider, Sandbox};
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_failpoint::{Defect, has_defect};

/// A provider, and the terms on which a sandbox uses it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PartKey {
    pub(super) workspace: Workspace,
    /// `None` for the part that has only the generation of the workspace's routes. A changed route
    /// thereby leaves the parts of other providers alone.
    pub(super) provider: Option<ProviderId>,
    pub(super) attachment: Attachment,
    /// Only for a connector.
    pub(super) user: Option<UserId>,
    /// The account to which the sandbox is kept, and the sandbox's name for the advice about that.
    pub(super) kept_account: Option<(String, Name)>,
    pub(super) has_backend: bool,
    pub(super) has_allowed_hosts: bool,
    /// The variables that earlier providers have taken, with the names of these providers.
    pub(super) lost: BTreeMap<CredentialKey, Name>,
}

impl PartKey {
    pub(super) fn of_routes(workspace: &Workspace) -> Self {
        Self {
            workspace: workspace.clone(),
            provider: None,
            attachment: Attachment::default(),
            user: None,
            kept_account: None,
            has_backend: false,
            has_allowed_hosts: false,
            lost: BTreeMap::new(),
        }
    }

    /// The key of an attached provider that has lost no variable.
    pub(super) fn new(sandbox: &Sandbox, provider: &Provider) -> Self {
        let without = |defect| !has_defect(defect);
        let attachment = sandbox.attachments.get(&provider.id);
        let user = sandbox.user.as_ref().filter(|_| provider.is_connector());
        let account = sandbox.accounts.get(&provider.id);
        let account = account.map(|account| (account.clone(), sandbox.name.clone()));
        Self {
            workspace: sandbox.workspace.clone(),
            provider: Some(provider.id),
            attachment: attachment
                .filter(|_| without(Defect::PartLacksAttachment))
                .cloned()
                .unwrap_or_default(),
            user: user.filter(|_| without(Defect::PartLacksUser)).cloned(),
            kept_account: account.filter(|_| without(Defect::PartLacksAccount)),
            has_backend: sandbox.backend.is_some() && without(Defect::PartLacksBackend),
            has_allowed_hosts: !sandbox.allowed_hosts.is_empty() && without(Defect::PartLacksHosts),
            lost: BTreeMap::new(),
        }
    }

    /// The inputs of a made-up sandbox that has only what is in the key.
    pub(super) fn inputs(&self, state: &State) -> Inputs {
        let (account, name) = self.kept_account.clone().unzip();
        let no_host = || NO_HOST.parse().expect("it is a valid pattern");
        let stand_in = Sandbox {
            workspace: self.workspace.clone(),
            providers: Vec::from_iter(self.provider),
            attachments: self
                .provider
                .into_iter()
                .zip([self.attachment.clone()])
                .collect(),
            user: self.user.clone(),
            accounts: self.provider.into_iter().zip(account).collect(),
            name: name.unwrap_or_else(Name::least),
            backend: self.has_backend.then_some(ClientId(0)),
            allowed_hosts: Vec::from_iter(self.has_allowed_hosts.then(no_host)),
            // A field on which a part depends belongs in the key.
            id: SandboxId(0),
            token_epoch: 0,
            version: 0,
            created_at: CalendarMs(0),
            touched: Position(0),
            renewals: Vec::new(),
            identity: None,
            revoked_at: None,
            expires_at: None,
            ttl_from: UnixMs(0),
            is_suspended: false,
            creator: String::new(),
            custody: Custody::default(),
            set: String::new(),
        };
        inputs_of(state, Arc::new(stand_in))
    }
}
