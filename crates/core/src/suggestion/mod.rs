//! The commands that errors, warnings and remedies suggest.
//!
//! People paste them, often into a shell with other defaults, where the same name can mean another
//! object. A [`Suggestion`] therefore names its workspace, and the front end that shows it adds the
//! cluster, with its [`Target`]. A replica cannot do that: it does not know the reader's contexts.

mod command;
mod stored;
mod target;

pub use command::{GCLOUD_LOGIN, Suggestion, quoted};
pub use stored::name_credential;
pub use target::{Target, inert, origin};

#[cfg(test)]
mod tests;
