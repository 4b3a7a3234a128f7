//! Describes connectors, and their users' connections.

use evermint_core::suggestion::Target;
use evermint_proto::v1;

use crate::findings::connectors::RETRIED;
use crate::page::{Cell, Page, Row, Tone, absolute, span};
use crate::words::{name, text_cell, text_or, verdict_cell};

/// The fields that say nothing about users' own keys.
const OF_LOGINS: [&str; 15] = [
    "scopes",
    "login page",
    "token url",
    "revoke url",
    "redirect uri",
    "returns to",
    "keep-alive",
    "secrets",
    "need a login",
    "failing",
    "account",
    "not granted",
    "last mint",
    "next mint",
    "grant expires",
];

/// The row in a list of connectors.
pub fn row(c: &v1::Connector, _: &Page) -> Row {
    vec![
        ("NAME", c.name.as_str().into()),
        ("WORKSPACE", c.workspace.as_str().into()),
        ("TYPE", c.r#type.as_str().into()),
        ("USERS", c.connections.into()),
        ("ENDED", troubled(c.needs_reauthorization, Tone::Bad)),
        ("FAILING", troubled(c.failing, Tone::Warn)),
    ]
}

/// A number of users with a problem.
fn troubled(users: u64, tone: Tone) -> Cell {
    let tone = if users == 0 { Tone::Plain } else { tone };
    Cell::new(users.to_string(), tone)
}

/// The details of a connector.
pub fn fields(c: &v1::Connector) -> Row {
    let mut fields = vec![
        ("name", c.name.as_str().into()),
        ("workspace", c.workspace.as_str().into()),
        ("type", c.r#type.as_str().into()),
        ("variable", c.credential_key.as_str().into()),
        ("scopes", text_cell(&c.scopes.join(" "))),
        ("login page", text_cell(&c.authorization_endpoint)),
        ("token url", text_cell(&c.token_url)),
        ("revoke url", text_cell(&c.revoke_url)),
        ("redirect uri", text_cell(&c.redirect_uri)),
        ("returns to", text_cell(&c.return_to.join(" "))),
        ("connect url", text_cell(&c.connect_url)),
        ("app name", text_cell(&c.app_name)),
        ("keep-alive", span(c.keep_alive_ms).into()),
        ("secrets", text_cell(&c.secret_material.join(", "))),
    ];
    let settings = c.public_material.iter().chain(&c.config);
    let settings = settings.filter(|(key, _)| *key != "authorization_endpoint");
    fields.extend(settings.map(setting));
    for setting in &c.tenant_settings {
        fields.push(("for each user", setting.name.as_str().into()));
    }
    fields.extend([
        ("users", c.connections.into()),
        ("need a login", troubled(c.needs_reauthorization, Tone::Bad)),
        ("failing", troubled(c.failing, Tone::Warn)),
        ("version", c.version.into()),
        ("created", absolute(c.created_at_ms).into()),
    ]);

    if c.change_pending {
        fields.push(("change", Cell::new("pending", Tone::Warn)));
    }
    if let Some(left) = c.connections_to_reschedule {
        let progress = format!("{left} connections are left");
        fields.push(("rescheduling", progress.into()));
    }
    if !c.rejected_change.is_empty() {
        fields.push(("rejected change", Cell::new(&c.rejected_change, Tone::Bad)));
    }
    if c.user_keys {
        fields.retain(|(name, _)| !OF_LOGINS.contains(name));
        fields.push(("refused keys", troubled(c.refused_keys, Tone::Warn)));
    }
    fields
}

fn setting((key, value): (&String, &String)) -> (&'static str, Cell) {
    ("config", format!("{key}={value}").into())
}

/// The row in a list of connections.
pub fn connection_row(c: &v1::Connection, page: &Page) -> Row {
    let cause = if c.cause.is_empty() && !c.missing_scopes.is_empty() {
        format!("not granted: {}", c.missing_scopes.join(" ")).into()
    } else {
        text_cell(&c.cause)
    };
    vec![
        ("USER", c.user.as_str().into()),
        ("STATE", state(c)),
        ("CONNECTED", page.when(c.connected_at_ms).into()),
        ("LAST MINT", page.when_any(c.last_mint_at_ms)),
        ("NEXT MINT", page.when_any(c.due_at_ms)),
        ("CAUSE", cause),
    ]
}

/// The details of a connection.
pub fn connection_fields(c: &v1::Connection, target: &Target, page: &Page) -> Row {
    let remedy = match c.verdict() {
        v1::Verdict::Fresh | v1::Verdict::Pending => &c.remedy,
        _ => text_or(&c.remedy, RETRIED),
    };
    let account = match c.account_name.as_str() {
        "" => text_cell(&c.account),
        name => format!("{name} ({})", c.account).into(),
    };

    let mut fields = vec![
        ("connector", c.connector.as_str().into()),
        ("user", c.user.as_str().into()),
        ("state", state(c)),
        ("cause", text_cell(&c.cause)),
        ("remedy", text_cell(&target.complete(remedy))),
        ("account", account),
        ("scopes", text_cell(&c.scopes.join(" "))),
        ("not granted", text_cell(&c.missing_scopes.join(" "))),
        ("connected", absolute(c.connected_at_ms).into()),
        ("last mint", page.when_any(c.last_mint_at_ms)),
        ("next mint", page.when_any(c.due_at_ms)),
        ("grant expires", page.when_any(c.login_expires_at_ms)),
        ("generation", c.generation.into()),
        ("id", c.id.as_str().into()),
    ];
    if c.user_key {
        fields.retain(|(name, _)| !OF_LOGINS.contains(name));
    }
    fields.extend(c.config.iter().map(setting));
    fields
}

/// The state of a connection in one word.
pub fn state(connection: &v1::Connection) -> Cell {
    match connection.verdict() {
        _ if connection.stopped_by_restore => Cell::new("stopped", Tone::Warn),
        _ if connection.user_key && !connection.cause.is_empty() => {
            Cell::new("refused", Tone::Warn)
        }
        _ if connection.user_key => "stored".into(),
        v1::Verdict::Fresh | v1::Verdict::Pending if connection.idle => "idle".into(),
        verdict => verdict_cell(&name(verdict)),
    }
}
