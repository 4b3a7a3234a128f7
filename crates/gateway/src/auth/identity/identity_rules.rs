//! The identity rules of all clients and sandboxes, and the checks that keep those of different
//! workspaces apart.
//!
//! An identity rule lets a workload log in with an identity token that has a given issuer, audience
//! and claims. All workspaces share the issuers, so rules of several workspaces could accept the
//! same token. A request that names a workspace or a client is matched only against the rules
//! there. For other requests the token has to identify the workspace, so [`check_new`] refuses a
//! rule that could share a token with a rule of another workspace.

use std::collections::BTreeSet;
use std::sync::Arc;

use evermint_core::client::{IdentityRule, OAuthClient, limit};
use evermint_core::id::Workspace;
use evermint_core::identity_index::RuleShape;
use evermint_core::network::is_loopback;
use evermint_core::provider::Sandbox;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;
use evermint_proto::reason::Reason;
use url::Url;

use crate::auth::identity::overlap::{Overlap, only_value, overlap};
use crate::error::{self, Error};

/// An identity rule, with the client or sandbox that it logs in.
#[derive(Clone, Copy)]
pub(crate) struct Rule<'a> {
    pub(crate) identity: &'a IdentityRule,
    pub(crate) workspace: &'a Workspace,
    pub(crate) owner: Owner<'a>,
    pub(crate) created: CalendarMs,
}

#[derive(Clone, Copy)]
pub(crate) enum Owner<'a> {
    Client(&'a Arc<OAuthClient>),
    Sandbox(&'a Sandbox),
}

/// The rules of the clients of all workspaces.
pub(crate) fn of_clients(state: &State) -> impl Iterator<Item = Rule<'_>> {
    state.clients.values().filter_map(|client| {
        Some(Rule {
            identity: client.config.login.identity()?,
            workspace: &client.workspace,
            owner: Owner::Client(client),
            created: state.date(client.created_at),
        })
    })
}

/// The rules of the sandboxes with one of `shapes` that may accept a token with these `values`: see
/// [`State::sandboxes_for_claims`].
pub(crate) fn of_sandboxes<'a>(
    state: &'a State,
    shapes: &[&RuleShape],
    values: &dyn Fn(&str) -> Option<Vec<String>>,
) -> impl Iterator<Item = Rule<'a>> + use<'a> {
    let mut sandboxes: Vec<_> = shapes
        .iter()
        .flat_map(|shape| state.sandboxes_for_claims(shape, values))
        .collect();
    sandboxes.sort_unstable_by_key(|sandbox| sandbox.id);
    sandboxes.dedup_by_key(|sandbox| sandbox.id);

    sandboxes.into_iter().filter_map(|sandbox| {
        Some(Rule {
            identity: sandbox.identity.as_ref()?,
            workspace: &sandbox.workspace,
            owner: Owner::Sandbox(sandbox),
            created: sandbox.created_at,
        })
    })
}

/// The shapes of the sandboxes' rules for `issuer` in the workspaces that are `wanted`.
pub(crate) fn shapes<'a>(
    state: &'a State,
    issuer: &str,
    wanted: impl Fn(&Workspace) -> bool,
) -> Vec<&'a RuleShape> {
    state
        .rule_shapes()
        .map(|(shape, _)| shape)
        .filter(|shape| shape.issuer == issuer && wanted(&shape.workspace))
        .collect()
}

/// The issuers that rules name, each with the rule's workspace. A pair can appear several times.
pub(crate) fn issuers(state: &State) -> impl Iterator<Item = (&String, &Workspace)> {
    let of_clients = of_clients(state).map(|rule| (&rule.identity.issuer, rule.workspace));
    let of_sandboxes = state
        .rule_shapes()
        .map(|(shape, _)| (&shape.issuer, &shape.workspace));
    of_clients.chain(of_sandboxes)
}

/// Of the rules that accept a token, keeps those for a request that names neither a workspace nor a
/// client. If an editor of several workspaces gave the token a rule in each, the oldest one counts.
///
/// # Errors
/// `UNAUTHENTICATED` for rules that [`check_new`] would refuse to any editor. Release 0.1.1 stored
/// such rules.
pub(crate) fn keep_one_workspace(accepting: &mut Vec<Rule<'_>>) -> Result<(), Error> {
    accepting.retain(|rule| !rule.identity.require_workspace);
    let oldest = accepting.iter().min_by_key(|r| (r.created, r.workspace));
    let Some(oldest) = oldest.copied() else {
        return Ok(());
    };

    let is_conflicting =
        |rule: &Rule<'_>| conflicts(rule, oldest.workspace, oldest.identity, |_| true);
    if accepting.iter().any(is_conflicting) {
        return Err(error::unauthenticated(
            "clients or sandboxes of several workspaces accept this identity token; name the workspace \
             (?workspace=NAME) or the client_id",
        ));
    }
    accepting.retain(|rule| rule.workspace == oldest.workspace);
    Ok(())
}

/// Whether `rule` and the rule `new` of `workspace` could accept the same token.
///
/// `can_edit` tells whether the caller is an editor of a workspace. An editor of both may repeat a
/// rule exactly, and may keep two rules apart only by their audiences or by claims that can be
/// lists.
fn conflicts(
    rule: &Rule<'_>,
    workspace: &Workspace,
    new: &IdentityRule,
    can_edit: impl Fn(&Workspace) -> bool,
) -> bool {
    let old = rule.identity;
    if rule.workspace == workspace || old.require_workspace || new.require_workspace {
        return false;
    }
    match overlap(old, new) {
        Overlap::Never => false,
        Overlap::ByLists => !can_edit(rule.workspace),
        Overlap::Possible => old != new || !can_edit(rule.workspace),
    }
}

/// Checks a new rule of `workspace`, so that no workload gets the tokens of another workspace
/// unnoticed.
///
/// # Errors
/// `FAILED_PRECONDITION` if a token could also satisfy a rule of another workspace;
/// `RESOURCE_EXHAUSTED` if the workspace has too many issuers.
pub(crate) fn check_new(
    state: &State,
    workspace: &Workspace,
    new: &IdentityRule,
    can_edit: impl Fn(&Workspace) -> bool,
) -> Result<(), Error> {
    let own = issuers(state).filter(|(_, of)| *of == workspace);
    let issuers: BTreeSet<_> = own.map(|(issuer, _)| issuer).collect();
    if issuers.len() >= limit::ISSUERS && !issuers.contains(&new.issuer) {
        let max = limit::ISSUERS;
        let message = format!(
            "the identity rules of a workspace may use at most {max} issuers; delete the \
             clients and sandboxes that use one of them"
        );
        return Err(error::new(Reason::WorkspaceFull, message));
    }

    let others = similar(state, new, |other| other != workspace);
    check_against(others, workspace, new, can_edit)
}

/// Checks a rule again after it was stored. Two replicas may have checked conflicting rules at the
/// same time: the later rule fails here.
///
/// # Errors
/// `FAILED_PRECONDITION`, as for [`check_new`].
pub(crate) fn check_stored(
    state: &State,
    workspace: &Workspace,
    new: &IdentityRule,
    can_edit: impl Fn(&Workspace) -> bool,
) -> Result<(), Error> {
    let mut others = similar(state, new, |other| other != workspace).peekable();
    if others.peek().is_none() {
        return Ok(());
    }

    // The stored rule has exactly these claims, so one that no other sandbox has finds it quickly.
    let own_shapes = shapes(state, &new.issuer, |other| other == workspace);
    let own_values = |claim: &str| {
        let mut values = Vec::from_iter(new.claims.get(claim).cloned());
        if claim == "aud" {
            values.push(new.audience.clone());
        }
        Some(values)
    };
    let created = of_clients(state)
        .chain(of_sandboxes(state, &own_shapes, &own_values))
        .filter(|rule| rule.workspace == workspace && rule.identity == new)
        .map(|rule| rule.created)
        .max();

    let earlier = others.filter(|rule| Some(rule.created) <= created);
    check_against(earlier, workspace, new, can_edit)
}

/// The rules in the `wanted` workspaces that may share a token with `new`.
fn similar<'a>(
    state: &'a State,
    new: &IdentityRule,
    wanted: impl Fn(&Workspace) -> bool,
) -> impl Iterator<Item = Rule<'a>> {
    let shapes = shapes(state, &new.issuer, &wanted);
    let values = |claim: &str| only_value(new, claim).map(|value| vec![value.clone()]);
    let of_sandboxes = of_sandboxes(state, &shapes, &values);

    let of_clients = of_clients(state).filter(move |rule| wanted(rule.workspace));
    of_clients.chain(of_sandboxes)
}

fn check_against<'a>(
    mut rules: impl Iterator<Item = Rule<'a>>,
    workspace: &Workspace,
    new: &IdentityRule,
    can_edit: impl Fn(&Workspace) -> bool,
) -> Result<(), Error> {
    let Some(other) = rules.find(|rule| conflicts(rule, workspace, new, &can_edit)) else {
        return Ok(());
    };

    let other = match (can_edit(other.workspace), other.owner) {
        (true, Owner::Client(c)) => format!("the client {} of workspace {}", c.name, c.workspace),
        (true, Owner::Sandbox(s)) => format!("the sandbox {} of workspace {}", s.name, s.workspace),
        (false, _) => "a client or sandbox of another workspace".to_owned(),
    };
    let message = format!(
        "{other} may accept the same identity tokens as this rule; give both rules a --claim sub=… that \
         excludes the other, or add --require-workspace and name the workspace in every request"
    );
    Err(error::new(Reason::IdentityTaken, message))
}

/// Why a text cannot be the issuer of identity tokens. The message follows the name of the field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidIssuer {
    /// It is no URL, or uses plain HTTP outside of loopback.
    #[error(
        "must be an https URL, exactly as in the claim iss, such as https://kubernetes.default.svc"
    )]
    NotHttps,
    /// It has more than a host, a port and a path.
    #[error("must not have a user, a query or a fragment")]
    ExtraParts,
    /// It is the URL of the issuer's discovery document.
    #[error("must be the issuer itself, without /.well-known/openid-configuration")]
    DiscoveryUrl,
}

/// Checks that keys can be fetched from an issuer
/// ([OpenID Connect Discovery 1.0 §3](https://openid.net/specs/openid-connect-discovery-1_0.html#ProviderMetadata)).
///
/// # Errors
/// [`InvalidIssuer`].
pub fn check_issuer(issuer: &str) -> Result<(), InvalidIssuer> {
    let is_allowed = |url: &Url| {
        let is_loopback = url.host_str().is_some_and(is_loopback);
        issuer.starts_with("https://") || issuer.starts_with("http://") && is_loopback
    };
    let Some(url) = Url::parse(issuer).ok().filter(is_allowed) else {
        return Err(InvalidIssuer::NotHttps);
    };

    if issuer.contains(char::is_whitespace) {
        return Err(InvalidIssuer::NotHttps);
    }
    if url.query().or(url.fragment()).is_some() || url.authority().contains('@') {
        return Err(InvalidIssuer::ExtraParts);
    }
    if url.path().ends_with("/.well-known/openid-configuration") {
        return Err(InvalidIssuer::DiscoveryUrl);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_issuer_is_a_url_from_which_keys_can_be_fetched() {
        for (issuer, is_valid) in [
            ("https://kubernetes.default.svc", true),
            ("https://login.microsoftonline.com/contoso/v2.0/", true),
            ("http://127.0.0.1:8080/realms/test", true),
            ("http://[::1]", true),
            ("not a url", false),
            ("gitlab.com", false),
            ("https:gitlab.com", false),
            ("https://", false),
            ("https://gitlab.com ", false),
            ("http://gitlab.com", false),
            ("https://me:secret@gitlab.com", false),
            ("https://gitlab.com?tenant=1", false),
            ("https://gitlab.com/.well-known/openid-configuration", false),
        ] {
            assert_eq!(check_issuer(issuer).is_ok(), is_valid, "{issuer}");
        }
    }
}
