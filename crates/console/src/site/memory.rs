//! What the console keeps in memory between a submitted form and the next request: its outcome, its
//! note, a new secret, or a draft.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::secret::Secret;

use super::expiring::Expiring;

/// Time for which a form that is sent again has no effect.
const OUTCOME_KEPT: Duration = Duration::from_secs(3_600);
/// Time for which the page after a form says what was done.
const NOTE_KEPT: Duration = Duration::from_secs(600);
/// Time for the browser to fetch a new secret.
const SECRET_KEPT: Duration = Duration::from_secs(60);
/// Time for which the values of a form are kept while the user signs in or logs in elsewhere.
pub(crate) const DRAFT_KEPT: Duration = Duration::from_secs(900);

pub(crate) struct FormMemory {
    /// The outcome of each form, by the digest of its request. The lock is held while the form
    /// runs.
    pub(crate) outcomes: Expiring<Arc<tokio::sync::Mutex<Option<Outcome>>>>,
    pub(crate) notes: Expiring<String>,
    pub(crate) secrets: Expiring<NewSecret>,
    pub(crate) drafts: Expiring<Draft>,
}

impl Default for FormMemory {
    fn default() -> Self {
        Self {
            outcomes: Expiring::new(OUTCOME_KEPT),
            notes: Expiring::new(NOTE_KEPT),
            secrets: Expiring::new(SECRET_KEPT),
            drafts: Expiring::new(DRAFT_KEPT),
        }
    }
}

/// A form that could not be completed yet.
pub(crate) struct Draft {
    /// The URL of the form.
    pub(crate) page: String,
    /// Its values without the secrets, URL-encoded.
    pub(crate) values: String,
    /// Why it is shown again.
    pub(crate) problem: String,
}

/// Where the browser goes after a form has succeeded.
#[derive(Clone)]
pub(crate) enum Outcome {
    /// A page of the console.
    Page(String),
    /// A URL of another site.
    Leave(String),
}

/// A secret that the cluster has just created, and never reveals again.
pub(crate) struct NewSecret {
    pub(crate) title: String,
    /// How to use it, with commands in backticks.
    pub(crate) advice: String,
    /// Values that belong to it, and are not secret.
    pub(crate) fields: Vec<(&'static str, String)>,
    pub(crate) label: &'static str,
    pub(crate) secret: Secret,
    /// The page to go on with.
    pub(crate) next: String,
}
