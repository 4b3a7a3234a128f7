//! Reads the field `login` of a provider profile: what the issuer requires of the browser login
//! that yields the first refresh token.

use evermint_core::profile::login::{ConnectionValue, LoginRules, RedirectKind, ValueSource};

use crate::fields::Fields;

pub(crate) fn read(f: &mut Fields<'_>) -> LoginRules {
    let mut redirect_uris = Vec::new();
    for name in f.list::<String>("redirect_uris") {
        match RedirectKind::ALL.into_iter().find(|k| k.as_str() == name) {
            Some(kind) => redirect_uris.push(kind),
            None => f.wrong("redirect_uris", "can contain loopback-ip, localhost, https"),
        }
    }
    let port = f.text("redirect_port");
    if !["", "any", "exact"].contains(&port.as_str()) {
        f.wrong("redirect_port", "must be one of any, exact");
    }

    // PKCE is used by default, so a missing field must not count as `false`.
    let has_pkce = f.has("pkce");
    let takes_pkce = f.flag("pkce");
    let connection = f.mappings("connection", connection_value);
    LoginRules {
        redirect_uris,
        has_exact_port: port == "exact",
        refuses_pkce: has_pkce && !takes_pkce,
        scope_separator: f.text("scope_separator"),
        parameters: f.text_map("parameters"),
        connection,
    }
}

/// Reads the description of a value that a login stores as a setting of the provider, such as the
/// account's API host.
fn connection_value(f: &mut Fields<'_>) -> ConnectionValue {
    let source = match f.text("from").as_str() {
        "redirect" => ValueSource::Redirect,
        "token" => ValueSource::Token,
        "api" => ValueSource::Api(f.text("url")),
        _ => {
            f.wrong("from", "must be one of redirect, token, api");
            ValueSource::Token
        }
    };
    ConnectionValue {
        setting: f.text("setting"),
        source,
        field: f.text("field"),
        hosts: f.list("hosts"),
    }
}
