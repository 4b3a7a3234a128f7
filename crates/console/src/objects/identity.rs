//! The form fields for the identity tokens of a platform, such as Kubernetes, with which a sandbox
//! or a client can authenticate.

use evermint_proto::v1;

use crate::form::{Rejected, Typed};
use crate::html::field::Field;

pub(crate) fn fields() -> [Field; 3] {
    [
        Field::text("identity.issuer", "Issuer of identity tokens").hint(
            "To authenticate with a token from Kubernetes or a CI system, without a stored secret.",
        ),
        Field::text("identity.audience", "Audience of identity tokens"),
        Field::lines("identity.claims", "Claims of identity tokens")
            .hint("One NAME=VALUE per line. A trailing * matches any suffix."),
    ]
    .map(|field| field.rare(true))
}

/// Reads the submitted fields; `None` if all of them are empty.
pub(crate) fn read(typed: &Typed) -> Result<Option<v1::IdentityLogin>, Rejected> {
    let login = v1::IdentityLogin {
        issuer: typed.text("identity.issuer"),
        audience: typed.text("identity.audience"),
        claims: typed.pairs("identity.claims")?,
        require_workspace: false,
    };
    Ok(Some(login).filter(|login| *login != v1::IdentityLogin::default()))
}
