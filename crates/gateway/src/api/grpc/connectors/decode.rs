//! Decodes the fields of requests about connectors and links.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use evermint_core::connector::{RETURN_TO_MAX, UserId};
use evermint_core::granted::{Account, Granted, Scopes};
use evermint_core::profile::login::setting;
use evermint_core::provider::limit;
use evermint_core::secret::Secret;
use evermint_core::time::CalendarMs;
use evermint_proto::v1;
use url::Url;
use zeroize::Zeroizing;

use crate::api::grpc::duration;
use crate::api::http::login_pages::LINK_TTL_MAX;
use crate::error::Error;
use crate::operations::connectors::ConnectorName;
use crate::operations::connectors::connections::Grant;
use crate::operations::login::address::{InvalidAddress, web_address};
use crate::validate::RequestValidator;

/// Maximum number of scopes that a login can request.
const SCOPES_MAX: usize = 64;

/// Decodes the name of a connector, and its workspace if the request has one.
pub(super) fn connector(
    fields: &mut RequestValidator,
    workspace: &str,
    name: &str,
) -> Option<ConnectorName> {
    let workspace = fields.optional("workspace", workspace);
    let name = fields.parse("connector", name);
    Some(ConnectorName {
        workspace: workspace?,
        name: name?,
    })
}

/// Decodes a connector and a user as the last fields of a request, and fails with all problems that
/// `fields` has found.
pub(super) fn user(
    mut fields: RequestValidator,
    workspace: &str,
    name: &str,
    user: &str,
) -> Result<(ConnectorName, UserId), Error> {
    let connector = connector(&mut fields, workspace, name);
    let user = fields.parse("user", user);
    fields.finish(|| connector.zip(user))
}

/// Decodes a request that has only a connector and a user.
pub(super) fn connection(
    workspace: &str,
    name: &str,
    id: &str,
) -> Result<(ConnectorName, UserId), Error> {
    user(RequestValidator::default(), workspace, name, id)
}

/// Decodes an API key that a user has pasted. No problem quotes any part of it.
pub(super) fn user_key(fields: &mut RequestValidator, pasted: String) -> Secret {
    let pasted = Zeroizing::new(pasted);
    let key = pasted.trim();

    if key.is_empty() {
        fields.problem("key", "must not be empty");
    } else if key.len() > limit::MAP_VALUE {
        fields.problem(
            "key",
            format_args!("is longer than {} bytes", limit::MAP_VALUE),
        );
    } else if !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        fields.problem(
            "key",
            "must be one line of printable ASCII characters without spaces",
        );
    }
    Secret::from(key)
}

/// Puts the scopes of a login into its settings, unless there are none.
pub(super) fn scopes(
    fields: &mut RequestValidator,
    scopes: &[String],
    config: &mut BTreeMap<String, String>,
) {
    check_scopes(fields, "scopes", scopes);
    if !scopes.is_empty() {
        config.insert(setting::SCOPES.to_owned(), scopes.join(" "));
    }
}

pub(super) fn check_scopes(fields: &mut RequestValidator, field: &str, scopes: &[String]) {
    fields.count(field, scopes.len(), SCOPES_MAX);
    for (i, scope) in scopes.iter().take(SCOPES_MAX).enumerate() {
        fields.text(format!("{field}[{i}]"), scope, limit::MAP_KEY);
    }
}

/// Decodes the return addresses of a connector, in the form in which they are compared.
pub(super) fn addresses(
    fields: &mut RequestValidator,
    field: &str,
    given: &[String],
) -> Vec<String> {
    fields.count(field, given.len(), RETURN_TO_MAX);
    let mut addresses = Vec::new();
    for (i, text) in given.iter().take(RETURN_TO_MAX).enumerate() {
        let field = format!("{field}[{i}]");
        match web_address(text) {
            Ok(url) if url.query().is_some() => {
                fields.problem(field, "must have no query; each link can add one");
            }
            Ok(url) if addresses.contains(&url.to_string()) => {}
            Ok(url) => addresses.push(url.to_string()),
            Err(problem) => fields.problem(field, problem),
        }
    }
    addresses
}

/// Decodes the address to which the browser returns after a login. An empty text means none.
pub(super) fn return_to(
    fields: &mut RequestValidator,
    text: &str,
    parse: fn(&str) -> Result<Url, InvalidAddress>,
) -> Option<Url> {
    if text.is_empty() {
        return None;
    }
    parse(text)
        .map_err(|problem| fields.problem("return_to", problem))
        .ok()
}

/// Decodes the lifetime of a link. 0 means the default.
pub(super) fn ttl(fields: &mut RequestValidator, ms: u64) -> Option<Duration> {
    let ttl = duration(ms);
    if ttl.is_some_and(|ttl| !(Duration::from_secs(1)..=LINK_TTL_MAX).contains(&ttl)) {
        fields.problem("ttl_ms", "must be between one second and one hour");
    }
    ttl
}

/// Decodes the last user of the previous page.
pub(super) fn page_token(token: &str) -> Option<UserId> {
    let decoded = URL_SAFE_NO_PAD.decode(token).ok()?;
    String::from_utf8(decoded).ok()?.parse().ok()
}

/// Decodes the grant at index `i` of an import.
pub(super) fn grant(
    fields: &mut RequestValidator,
    i: usize,
    given: v1::ImportedGrant,
) -> Option<Grant> {
    let user = fields.parse(format!("grants[{i}].user"), &given.user);
    let refresh_token = fields.secret(format!("grants[{i}].refresh_token"), given.refresh_token);
    fields.map(&format!("grants[{i}].config"), &given.config, limit::CONFIG);
    check_scopes(fields, &format!("grants[{i}].scopes"), &given.scopes);
    let account = Account::new(&given.account, &given.account_name);
    // A name is stored only with an id, because an empty id would link all such users.
    if account.is_none() && !given.account.is_empty() {
        fields.problem(
            format!("grants[{i}].account"),
            "must be one line of 1 to 256 bytes, like its account_name",
        );
    }

    Some(Grant {
        granted: Granted {
            scopes: Scopes::new(&given.scopes),
            account,
            ..Granted::default()
        },
        user: user?,
        refresh_token,
        last_used_at: given.last_used_at_ms.map(CalendarMs),
        settings: given.config,
    })
}
