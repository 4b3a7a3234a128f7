//! Reads an API key from the text that an operator gives for it.
//!
//! Agents put such a key into a header. A text that cannot be one, such as a whole `.env`, would
//! replace a key that works, and could show the API other secrets.

use evermint_core::destinations::server_setting;
use evermint_core::id::CredentialKey;
use evermint_core::key_command::{NoKey, check_key};
use evermint_core::profile::{Auth, Profile};
use evermint_core::provider::Provider;

/// The schemes that can precede a token in a header that the operator has to fill completely.
const SCHEMES: [&str; 4] = ["Basic ", "Bearer ", "FlyV1 ", "Token "];

/// The value to store for the static credential `key`: the key in `text` if a header carries it,
/// and otherwise the whole text.
///
/// # Errors
/// Says what the text is instead of a key, without quoting it.
pub(crate) fn read<'t>(
    profile: &Profile,
    provider: &Provider,
    key: &CredentialKey,
    text: &'t str,
) -> Result<&'t str, &'static str> {
    let declared = profile.credential_for(key);
    let takes_scheme = match declared.or(profile.credentials.first()).map(|c| &c.auth) {
        _ if !has_host(profile, provider, key) => return Ok(text),
        Some(Auth::Bearer { .. }) => declared.is_none(),
        Some(Auth::Header { name, prefix }) => {
            declared.is_none() || (prefix.is_empty() && name.eq_ignore_ascii_case("authorization"))
        }
        Some(_) | None => return Ok(text),
    };

    let mut text = unquoted(text.trim_start_matches('\u{feff}').trim());
    if text.contains('\n') {
        return Err(
            "has several lines; if the key is the first one, pass it through `head -n 1`, \
                    and if it is a .env file, load that in your shell and give the key's name alone",
        );
    }

    let line = text.strip_prefix("export ").unwrap_or(text);
    if let Some((name, value)) = assignment(line) {
        let mut names = declared.iter().flat_map(|c| &c.env_vars).chain([key]);
        if !names.any(|own| own.as_str().eq_ignore_ascii_case(name)) {
            return Err("has the form NAME=VALUE, with the name of another variable");
        }
        let without_comment = value.split_once(" #").map_or(value, |(value, _)| value);
        text = unquoted(without_comment.trim_end());
    }

    let scheme = SCHEMES.iter().find_map(|scheme| text.strip_prefix(scheme));
    check(scheme.filter(|_| takes_scheme).unwrap_or(text))?;
    Ok(text)
}

fn check(word: &str) -> Result<(), &'static str> {
    if word.starts_with("op://") {
        return Err("is a reference to 1Password; use --from-command 'op read REFERENCE'");
    }
    if word.contains("://") {
        return Err("is a URL");
    }
    let variable = word.strip_prefix('$');
    if variable.is_some_and(|name| name.starts_with(['{', '(']) || is_name(name)) {
        return Err("is the name of a variable; give it as KEY=env:NAME");
    }

    check_key(word).map_err(|problem| match problem {
        NoKey::Missing => {
            "is what tools print for a missing value; for a server without keys, use the word unused"
        }
        NoKey::TooLong => "is too long for a header",
        NoKey::Structured => "begins with a bracket or a quote, like a document or a message",
        NoKey::SeveralLines | NoKey::NotOneWord => "is not one word of letters, digits and signs",
    })
}

/// Whether agents can send the credential anywhere. If not, only programs read it.
fn has_host(profile: &Profile, provider: &Provider, key: &CredentialKey) -> bool {
    let mut settings = provider.config.keys();
    !profile.bindings(&provider.config).is_empty()
        || settings.any(|name| profile.is_base_url(name) || *name == server_setting(key))
        || (provider.servers.get(key)).is_some_and(|server| !server.hosts.is_empty())
}

/// Splits `NAME=VALUE`. Neither the padding of base64 nor a signed query is an assignment.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=')?;
    let is_value = !value.is_empty() && !value.starts_with('=') && !value.contains("&sig=");
    (is_name(name) && is_value).then_some((name, value))
}

/// Whether a text is the name of a variable. Keys with an equals sign inside, such as Atlassian's,
/// have letters of both cases before it.
fn is_name(text: &str) -> bool {
    let has = |test: fn(&u8) -> bool| text.as_bytes().iter().any(test);
    text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
        && has(u8::is_ascii_uppercase) != has(u8::is_ascii_lowercase)
}

fn unquoted(text: &str) -> &str {
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or(inside('\'')).unwrap_or(text)
}
