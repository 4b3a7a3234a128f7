//! Reads the fields of a provider profile that describe how its issuer deviates from the usual
//! ([`IssuerBehavior`]), for example in how it revokes tokens. They are part of a `refresh`, the
//! mapping that says how to get new tokens.

use evermint_core::profile::behavior::{IssuerBehavior, Variant};
use evermint_core::profile::revocation::{Reach, RequestFormat, RevocationRules, TokenKind};
use evermint_core::strategy::ReplayPolicy;

use crate::fields::Fields;

/// `former_replay` is what an earlier version of the profile said about reusing refresh tokens. The
/// caller has read it.
pub(crate) fn read(f: &mut Fields<'_>, former_replay: Option<ReplayPolicy>) -> IssuerBehavior {
    IssuerBehavior {
        ends_old_token: f.flag("ends_old_token"),
        revocation: f.mapping("revocation", revocation).unwrap_or_default(),
        former_replay,
        variants: f.mappings("variants", variant),
        material_env_vars: f.map("material_env_vars", |f, name| f.parse(name)),
    }
}

fn revocation(f: &mut Fields<'_>) -> RevocationRules {
    RevocationRules {
        format: f.one_of("format", &RequestFormat::ALL),
        token: f.one_of("token", &[TokenKind::Refresh, TokenKind::Access]),
        reach: f.one_of("reach", &[Reach::Login, Reach::Account]),
    }
}

/// Reads other URLs and scopes, which apply to providers whose values match `when`.
fn variant(f: &mut Fields<'_>) -> Variant {
    Variant {
        when: f.map("when", |f, name| Some(f.list(name))),
        token_url: f.text("token_url"),
        revoke_url: f.text("revoke_url"),
        authorization_endpoint: f.text("authorization_endpoint"),
        device_authorization_endpoint: f.text("device_authorization_endpoint"),
        scopes: f.list("scopes"),
        authorization_scopes: f.list("authorization_scopes"),
    }
}
