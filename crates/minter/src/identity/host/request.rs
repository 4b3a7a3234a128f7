//! Which identity of the host a mint asks for.

use derive_more::Display;

/// What a mint needs of the host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Display)]
pub enum HostRequest {
    /// An access token of the service account, with these scopes.
    #[display("Google Cloud")]
    Google(Vec<String>),
    /// A session of the role.
    #[display("AWS")]
    Aws,
    /// A token of a managed identity.
    #[display("Azure ({}, {resource})", client_id.as_deref().unwrap_or("default identity"))]
    Azure {
        /// The audience of the token.
        resource: String,
        /// Selects a user-assigned identity.
        client_id: Option<String>,
    },
    /// A token of a trusted profile.
    #[display("IBM Cloud ({})", profile.as_ref().map_or("default profile", |(_, value)| value))]
    Ibm {
        /// `id` or `name`, and its value.
        profile: Option<(&'static str, String)>,
        /// The endpoint of IAM, which the rules for token endpoints have allowed.
        token_url: String,
    },
}
