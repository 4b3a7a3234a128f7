//! The output of `evermint connector`: table rows and details of connectors, and of their users'
//! connections.

use evermint_proto::v1;
use evermint_report::connectors::{account, of_connector, remark, remedy, state};
use evermint_report::page::{Cell, Page, Row, Tone, absolute, span};

use crate::common::hints;
use crate::common::out::Render;
use crate::common::view::text_cell;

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

pub(crate) fn row(c: &v1::Connector, _: &Page) -> Row {
    vec![
        ("NAME", c.name.as_str().into()),
        ("WORKSPACE", c.workspace.as_str().into()),
        ("TYPE", c.r#type.as_str().into()),
        ("USERS", c.connections.into()),
        (
            "ENDED",
            problem_count_cell(c.needs_reauthorization, Tone::Bad),
        ),
        ("FAILING", problem_count_cell(c.failing, Tone::Warn)),
    ]
}

fn problem_count_cell(count: u64, tone: Tone) -> Cell {
    Cell::new(
        count.to_string(),
        if count == 0 { Tone::Plain } else { tone },
    )
}

impl Render for v1::Connector {
    fn render(&self, page: &mut Page) {
        let mut fields: Vec<(&str, Cell)> = vec![
            ("name", self.name.as_str().into()),
            ("workspace", self.workspace.as_str().into()),
            ("type", self.r#type.as_str().into()),
            ("variable", self.credential_key.as_str().into()),
            ("scopes", text_cell(&self.scopes.join(" "))),
            ("login page", text_cell(&self.authorization_endpoint)),
            ("token url", text_cell(&self.token_url)),
            ("revoke url", text_cell(&self.revoke_url)),
            ("redirect uri", text_cell(&self.redirect_uri)),
            ("returns to", text_cell(&self.return_to.join(" "))),
            ("connect url", text_cell(&self.connect_url)),
            ("app name", text_cell(&self.app_name)),
            ("keep-alive", span(self.keep_alive_ms).into()),
            ("secrets", text_cell(&self.secret_material.join(", "))),
        ];
        let settings = self.public_material.iter().chain(&self.config);
        let settings = settings.filter(|(key, _)| *key != "authorization_endpoint");
        fields.extend(settings.map(setting));
        fields.extend(
            self.tenant_settings
                .iter()
                .map(|tenant_setting| ("for each user", tenant_setting.name.as_str().into())),
        );
        fields.extend([
            ("users", self.connections.into()),
            (
                "need a login",
                problem_count_cell(self.needs_reauthorization, Tone::Bad),
            ),
            ("failing", problem_count_cell(self.failing, Tone::Warn)),
            ("version", self.version.into()),
            ("created", absolute(self.created_at_ms).into()),
        ]);
        if self.change_pending {
            fields.push(("change", Cell::new("pending", Tone::Warn)));
        }
        if let Some(left) = self.connections_to_reschedule {
            fields.push((
                "rescheduling",
                format!("{left} connections are left").into(),
            ));
        }
        if !self.rejected_change.is_empty() {
            fields.push((
                "rejected change",
                Cell::new(self.rejected_change.clone(), Tone::Bad),
            ));
        }
        if self.user_keys {
            fields.retain(|(name, _)| !OF_LOGINS.contains(name));
            fields.push((
                "refused keys",
                problem_count_cell(self.refused_keys, Tone::Warn),
            ));
        }
        page.fields(&fields);
        for finding in of_connector(self, &hints::target()) {
            page.line(finding.cell());
        }
    }
}

fn setting((key, value): (&String, &String)) -> (&'static str, Cell) {
    ("config", format!("{key}={value}").into())
}

pub(crate) fn connection_row(c: &v1::Connection, page: &Page) -> Row {
    vec![
        ("USER", c.user.as_str().into()),
        ("STATE", state(c)),
        ("CONNECTED", page.when(c.connected_at_ms).into()),
        ("LAST MINT", page.when_any(c.last_mint_at_ms)),
        ("NEXT MINT", page.when_any(c.due_at_ms)),
        ("CAUSE", text_cell(&remark(c))),
    ]
}

impl Render for v1::Connection {
    fn render(&self, page: &mut Page) {
        let mut fields: Vec<(&str, Cell)> = vec![
            ("connector", self.connector.as_str().into()),
            ("user", self.user.as_str().into()),
            ("state", state(self)),
            ("cause", text_cell(&self.cause)),
            ("remedy", text_cell(&remedy(self, &hints::target()))),
            ("account", text_cell(&account(self))),
            ("scopes", text_cell(&self.scopes.join(" "))),
            ("not granted", text_cell(&self.missing_scopes.join(" "))),
            ("connected", absolute(self.connected_at_ms).into()),
            ("last mint", page.when_any(self.last_mint_at_ms)),
            ("next mint", page.when_any(self.due_at_ms)),
            ("grant expires", page.when_any(self.login_expires_at_ms)),
            ("generation", self.generation.into()),
            ("id", self.id.as_str().into()),
        ];
        if self.user_key {
            fields.retain(|(name, _)| !OF_LOGINS.contains(name));
        }
        fields.extend(self.config.iter().map(setting));
        page.fields(&fields);
    }
}
