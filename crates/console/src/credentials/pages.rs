//! The data for the templates of the start page and of a credential's page.

use askama::Template;
use evermint_report::page::Cell;

use crate::connectors::problems::Notice;
use crate::html::sheet::Button;
use crate::html::{Class as _, Frame};

/// The cluster and its credentials.
#[derive(Template)]
#[template(path = "overview.html")]
pub(super) struct Overview {
    pub(super) frame: Frame,
    pub(super) cluster: Cell,
    pub(super) warnings: Vec<Cell>,
    /// The problems of connectors and webhooks.
    pub(super) notices: Vec<Notice>,
    pub(super) replicas: Vec<ReplicaRow>,
    pub(super) buttons: Vec<Button>,
    pub(super) query: String,
    /// The chosen group; empty for all.
    pub(super) group: String,
    pub(super) groups: Vec<CredentialGroup>,
    pub(super) credentials: Vec<CredentialRow>,
    /// Position of the first row, from 1.
    pub(super) first: usize,
    /// All credentials that match.
    pub(super) total: usize,
    pub(super) previous: Option<String>,
    pub(super) next: Option<String>,
    /// `None` if the caller may not read the audit trail.
    pub(super) events: Option<Vec<EventRow>>,
}

/// A replica of the cluster.
pub(super) struct ReplicaRow {
    pub(super) id: u64,
    pub(super) role: &'static str,
    pub(super) health: Cell,
    pub(super) details: String,
}

/// A link that filters the credentials by the kind of their state.
pub(super) struct CredentialGroup {
    pub(super) name: &'static str,
    pub(super) link: String,
    pub(super) tone: &'static str,
    pub(super) is_chosen: bool,
    pub(super) count: usize,
}

/// A credential in the list.
pub(super) struct CredentialRow {
    pub(super) id: String,
    pub(super) link: String,
    /// Empty for the default workspace.
    pub(super) workspace: String,
    pub(super) provider: String,
    pub(super) key: String,
    pub(super) state: Cell,
    pub(super) cause: String,
    /// Empty if it does not expire.
    pub(super) expires: String,
    pub(super) lifetime_bar: Option<LifetimeBar>,
    /// Empty if there was none.
    pub(super) last_mint: String,
    /// Empty if none is planned.
    pub(super) next_mint: String,
    /// Empty for a static credential.
    pub(super) owner: String,
    /// The login that it needs, if the caller may begin it.
    pub(super) login: Option<Button>,
}

/// The remaining part of a token's lifetime, in percent.
pub(super) struct LifetimeBar {
    pub(super) left: u64,
    /// The part that is left when the next mint is due.
    pub(super) due: Option<u64>,
}

/// An audit record, or an event in the history of a credential.
pub(super) struct EventRow {
    pub(super) id: String,
    pub(super) when: String,
    /// The time in RFC 3339.
    pub(super) at: String,
    /// Empty in the history of a credential.
    pub(super) object: String,
    /// The link to the credential's history, if there is one.
    pub(super) link: Option<String>,
    pub(super) text: Cell,
}

/// The history of a credential.
#[derive(Template)]
#[template(path = "credential.html")]
pub(super) struct CredentialPage {
    pub(super) frame: Frame,
    pub(super) provider: String,
    pub(super) key: String,
    pub(super) state: Cell,
    /// The cause of the state, and the remedy.
    pub(super) problems: Vec<String>,
    pub(super) buttons: Vec<Button>,
    /// The URL that starts a mint, if the caller may.
    pub(super) rotate: Option<String>,
    pub(super) fields: Vec<(&'static str, String)>,
    /// The upcoming events, the furthest in the future first.
    pub(super) next: Vec<EventRow>,
    /// The recent mints, the newest first.
    pub(super) mints: Vec<EventRow>,
    /// Why the mints cannot be shown; empty if they can.
    pub(super) mints_problem: String,
}
