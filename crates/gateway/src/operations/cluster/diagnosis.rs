//! Reads that look at a whole workspace or cluster, for `doctor` and `refresh status`.

use std::collections::BTreeMap;

use evermint_core::client::ClientAuthMethod;
use evermint_core::credential::Credential;
use evermint_core::id::{CredentialId, Workspace};
use evermint_core::state::State;

use crate::auth::caller::Call;
use crate::auth::identity::jwks;
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::page::{List, PageRequest};

/// Maximum number of issuers that one call tests.
const ISSUERS_MAX: usize = 64;

/// An issuer of identity tokens, and the rules that name it.
pub(crate) struct IdentityIssuer {
    pub(crate) issuer: String,
    pub(crate) rules: u32,
    /// The client or sandbox of one rule.
    pub(crate) example: String,
    /// Why its tokens cannot be verified.
    pub(crate) problem: Option<String>,
}

impl Operations {
    /// Lists the credentials of one workspace, or with `None` of all, by id. All pages together
    /// read each credential once.
    pub(crate) async fn list_credentials(
        &self,
        call: &Call,
        workspace: Option<&Workspace>,
        page: PageRequest<CredentialId>,
        consistent: bool,
    ) -> Result<List<Credential, CredentialId>, Error> {
        let target = workspace.map_or(RoleTarget::Everywhere, RoleTarget::from);
        call.require(Role::Reader, target)?;
        let state = self.replica.read(consistent).await?;
        let rest = state
            .credentials_of_named_providers_after(page.after.clone())
            .filter(|credential| workspace.is_none_or(|w| *w == credential.workspace))
            // Connectors have their own list.
            .filter(|credential| !credential.is_template());
        let (items, has_more) = page.take(rest.cloned());
        let next = items.last().filter(|_| has_more).map(|c| c.id.clone());
        Ok(List { items, next, state })
    }

    /// Fetches the keys of each issuer of identity rules. Also returns the number of issuers that
    /// were not tested.
    pub(crate) async fn test_identity_issuers(
        &self,
        call: &Call,
        workspace: Option<&Workspace>,
    ) -> Result<(Vec<IdentityIssuer>, usize), Error> {
        let target = workspace.map_or(RoleTarget::Everywhere, RoleTarget::from);
        call.require(Role::Editor, target)?;
        let _permit = self.dry_runs.try_acquire().map_err(|_| error::busy())?;
        let mut issuers = identity_issuers(&self.state(), workspace);
        let untested = issuers.len().saturating_sub(ISSUERS_MAX);
        issuers.truncate(ISSUERS_MAX);
        let tests = issuers
            .iter()
            .map(|i| jwks::check_keys(&self.ports.web, &i.issuer));
        let results = futures::future::join_all(tests).await;
        for (issuer, result) in issuers.iter_mut().zip(results) {
            issuer.problem = result.err().map(|error| error.to_string());
        }
        Ok((issuers, untested))
    }
}

/// Groups the identity rules of one workspace, or of all, by their issuer.
fn identity_issuers(state: &State, workspace: Option<&Workspace>) -> Vec<IdentityIssuer> {
    let clients = state.clients.values().filter_map(|c| {
        let ClientAuthMethod::Identity(rule) = &c.config.login else {
            return None;
        };
        Some((&rule.issuer, 1, "client", &c.workspace, &c.name))
    });

    let sandboxes = state.rule_shapes().filter_map(|(shape, count)| {
        let s = state.sandboxes_with_audience(shape, None).next()?;
        Some((&shape.issuer, count, "sandbox", &s.workspace, &s.name))
    });

    let mut issuers = BTreeMap::new();
    for (issuer, count, kind, owner_workspace, name) in clients.chain(sandboxes) {
        if workspace.is_none_or(|workspace| workspace == owner_workspace) {
            let new = || IdentityIssuer {
                issuer: issuer.clone(),
                rules: 0,
                example: format!("{kind} {owner_workspace}/{name}"),
                problem: None,
            };
            issuers.entry(issuer).or_insert_with(new).rules += count;
        }
    }
    issuers.into_values().collect()
}
