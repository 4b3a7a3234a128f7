//! The output of `evermint provider refresh`: the settings and the state of minted credentials.

use evermint_proto::v1;
use evermint_report::changes;
use evermint_report::explain::remedy;
use evermint_report::page::{Cell, Page, Row, Tone};
use evermint_report::refreshes::setting_fields;
use evermint_report::refused_key;
use evermint_report::words::{name, verdict_cell, verdict_tone};
use serde::Serialize;

use super::revocation::view as revocation;
use crate::common::hints::{self, hint};
use crate::common::out::Render;

fn row(r: &v1::RefreshStatus, page: &Page) -> Row {
    vec![
        ("PROVIDER", r.provider.as_str().into()),
        ("CREDENTIAL", r.credential_key.as_str().into()),
        ("VERDICT", verdict_cell(&name(r.verdict()))),
        ("GEN", r.generation.into()),
        ("EXPIRES", expires(r, page)),
        ("NEXT MINT", next_mint(r, page)),
        ("OWNER", r.owner.as_ref().map(|o| o.replica).into()),
    ]
}

fn next_mint(refresh: &v1::RefreshStatus, page: &Page) -> Cell {
    if let Some(ticket) = &refresh.ticket {
        return Cell::new(format!("minting on {}", ticket.replica), Tone::Plain);
    }
    let in_doubt = refresh.doubt.as_ref().map(|doubt| doubt.until_ms);
    page.when_any(in_doubt.or(refresh.due_at_ms))
}

fn expires(refresh: &v1::RefreshStatus, page: &Page) -> Cell {
    match (refresh.issued_at_ms, refresh.expires_at_ms) {
        (None, None) => Cell::none(),
        (_, end) => page.end(end),
    }
}

/// Adds the cause or else the end of the login, the lost mint and the remedy, if there are any.
fn render_notes(refresh: &v1::RefreshStatus, page: &mut Page) {
    let (provider, key, cause) = (
        &refresh.provider,
        &refresh.credential_key,
        changes::problem(refresh),
    );
    if let Some(state) = changes::untested(refresh) {
        page.line(changes::notice(&format!("{provider}/{key}"), state));
    }

    if !cause.is_empty() {
        let tone = match verdict_tone(&name(refresh.verdict())) {
            Tone::Good => Tone::Plain,
            tone => tone,
        };
        page.details(|page| page.line(Cell::new(format!("{provider}/{key}: {cause}"), tone)));
        page.summary(Cell::new(format!("  {cause}"), tone));
    } else if let Some(end) = refresh.login_expires_at_ms {
        let end = page.when(end);
        page.line(format!("{provider}/{key}: the login expires {end}"));
    }
    if let Some(lost) = &refresh.lost {
        let at = page.when(lost.at_ms);
        page.line(format!(
            "  lost: the answer to ticket {} on replica {}, {at}",
            lost.ticket, lost.replica
        ));
    }
    if !refresh.remedy.is_empty() {
        page.line(format!("  try: {}", remedy(refresh, &hints::target())));
    } else if !cause.is_empty() {
        page.summary(format!("  try: {}", hint!("explain {}", provider)));
    }
}

impl Render for v1::RefreshStatus {
    fn render(&self, page: &mut Page) {
        let mut fields = vec![
            ("provider", Cell::from(self.provider.as_str())),
            ("credential", self.credential_key.as_str().into()),
            ("verdict", verdict_cell(&name(self.verdict()))),
            ("since", page.when(self.since_ms).into()),
        ];
        fields.extend(setting_fields(self, page));
        fields.extend([
            ("generation", self.generation.into()),
            ("issued", page.when_any(self.issued_at_ms)),
            ("expires", expires(self, page)),
            ("next mint", next_mint(self, page)),
            ("last mint", page.when_any(self.last_mint_at_ms)),
            ("failures", u64::from(self.failures).into()),
            ("owner", self.owner.as_ref().map(|o| o.replica).into()),
        ]);
        if let Some(ticket) = self.doubt.as_ref().and_then(|doubt| doubt.ticket.as_ref()) {
            let ticket = format!("ticket {} on replica {}", ticket.id, ticket.replica);
            fields.push(("in doubt", ticket.into()));
        }
        page.details(|page| page.fields(&fields));
        render_summary(self, page);
        render_notes(self, page);
    }
}

/// Adds to the short form what the notes do not say.
fn render_summary(refresh: &v1::RefreshStatus, page: &mut Page) {
    if refresh.verdict() == v1::Verdict::Fresh
        && changes::problem(refresh).is_empty()
        && let Some(end) = refresh.expires_at_ms
    {
        page.summary(format!("the current token expires {}", page.when(end)));
    }
}

impl Render for v1::GetRefreshStatusResponse {
    fn render(&self, page: &mut Page) {
        page.set_now(self.server_time_ms);
        page.table(
            &self.refreshes,
            &format!(
                "no refreshes; {} shows how to add one",
                hint!("provider refresh configure --help")
            ),
            row,
        );
        for refresh in &self.refreshes {
            render_notes(refresh, page);
        }
        // One provider has few refreshes, so there is room for their settings.
        let providers = self.refreshes.iter().map(|refresh| &refresh.provider);
        if providers.clone().min() == providers.max() {
            for refresh in &self.refreshes {
                page.line("");
                let mut fields = vec![("credential", refresh.credential_key.as_str().into())];
                fields.extend(setting_fields(refresh, page));
                page.fields(&fields);
            }
        }
    }
}

/// The answer of `provider refresh status`.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct RefreshList {
    pub answer: v1::GetRefreshStatusResponse,
    #[serde(skip)]
    pub with_workspaces: bool,
    #[serde(skip)]
    pub only_problems: bool,
}

impl Render for RefreshList {
    fn render(&self, page: &mut Page) {
        self.render_refreshes(page);
        refused_key::render(&self.answer.refused_keys, &hints::target(), page);
    }
}

impl RefreshList {
    fn render_refreshes(&self, page: &mut Page) {
        let refreshes = &self.answer.refreshes;
        if refreshes.is_empty() && self.only_problems {
            return page.line("no refresh has a problem");
        }
        if refreshes.is_empty() || !self.with_workspaces {
            return self.answer.render(page);
        }
        page.set_now(self.answer.server_time_ms);
        page.table(refreshes, "", |refresh, page| {
            let mut row = row(refresh, page);
            row.insert(0, ("WORKSPACE", refresh.workspace.as_str().into()));
            row
        });
        for refresh in refreshes.iter().filter(|r| r.has_problem()) {
            let named = v1::RefreshStatus {
                provider: format!("{}/{}", refresh.workspace, refresh.provider),
                ..refresh.clone()
            };
            render_notes(&named, page);
        }
    }
}

/// The answer of `provider refresh configure` and `rotate`.
#[derive(Debug, Serialize)]
pub struct RefreshView {
    /// The outcome of a requested mint: `due`, `minted`, `failed`, `in-doubt` or `voided`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<&'static str>,
    /// The revocation of the replaced value, if requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revocations: Vec<v1::Revocation>,
    pub refresh: v1::RefreshStatus,
    pub position: u64,
}

impl RefreshView {
    pub fn new(refresh: Option<v1::RefreshStatus>, position: u64) -> Self {
        Self {
            outcome: None,
            revocations: Vec::new(),
            refresh: refresh.unwrap_or_default(),
            position,
        }
    }

    pub fn name(&self) -> String {
        format!("{}/{}", self.refresh.provider, self.refresh.credential_key)
    }
}

impl Render for RefreshView {
    fn render(&self, page: &mut Page) {
        self.refresh.render(page);
        for revocation in &self.revocations {
            revocation::summary(revocation, page);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::view::tests::{NOW, shown};

    fn status() -> v1::RefreshStatus {
        v1::RefreshStatus {
            provider: "idp".into(),
            credential_key: "TOKEN".into(),
            verdict: v1::Verdict::Fresh as i32,
            since_ms: NOW - 60_000,
            strategy: "oauth2-refresh-token".into(),
            token_url: "https://idp.example/token".into(),
            replay: Some(v1::ReplayPolicy {
                kind: v1::replay_policy::Kind::Grace as i32,
                grace_ms: 30_000,
            }),
            material: vec!["client_id".into(), "refresh_token".into()],
            generation: 7,
            login_expires_at_ms: Some(NOW + 90 * 86_400_000),
            attempt: 8,
            issued_at_ms: Some(NOW - 60_000),
            expires_at_ms: Some(NOW + 41 * 60_000),
            due_at_ms: Some(NOW + 26 * 60_000),
            due_reason: v1::Reason::Due as i32,
            owner: Some(v1::Owner {
                replica: 2,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn many(refreshes: Vec<v1::RefreshStatus>) -> v1::GetRefreshStatusResponse {
        v1::GetRefreshStatusResponse {
            refreshes,
            server_time_ms: NOW,
            ..Default::default()
        }
    }

    #[test]
    fn refreshes_are_told_with_their_troubles() {
        let failed = v1::RefreshStatus {
            verdict: v1::Verdict::NeedsReauthorization as i32,
            cause: "the issuer refused the grant: invalid_grant".into(),
            remedy: "authorize again and reconfigure the refresh".into(),
            credential_key: "OLD".into(),
            expires_at_ms: Some(NOW - 5_000),
            due_at_ms: None,
            login_expires_at_ms: None,
            lost: Some(v1::LostMint {
                ticket: "0f3c".into(),
                replica: 2,
                at_ms: NOW - 600_000,
            }),
            ..status()
        };
        let text = shown(&many(vec![status(), failed]));
        let (table, settings) = text.split_once("\n\n").unwrap();
        assert!(
            settings.contains("replay policy        grace=30s"),
            "{text}"
        );
        assert_eq!(
            format!("{table}\n"),
            "PROVIDER  CREDENTIAL  VERDICT                GEN  EXPIRES    NEXT MINT  OWNER\n\
             idp       TOKEN       fresh                  7    in 41 min  in 26 min  2\n\
             idp       OLD         needs-reauthorization  7    5 s ago    -          2\n\
             idp/TOKEN: the login expires in 90 days\n\
             idp/OLD: the issuer refused the grant: invalid_grant\n\
             \x20 lost: the answer to ticket 0f3c on replica 2, 10 min ago\n\
             \x20 try: authorize again and reconfigure the refresh\n"
        );
    }

    #[test]
    fn a_mint_under_way_is_shown_as_what_comes_next() {
        let minting = v1::RefreshStatus {
            ticket: Some(v1::Ticket {
                replica: 3,
                ..Default::default()
            }),
            due_at_ms: None,
            ..status()
        };
        let text = shown(&many(vec![minting]));
        assert!(text.contains("minting on 3"), "{text}");
    }

    #[test]
    fn a_replay_policy_is_shown_only_where_it_applies() {
        let refresh = v1::RefreshStatus {
            strategy: "oauth2-client-credentials".into(),
            ..status()
        };
        assert!(shown(&refresh).contains("replay policy        -\n"));
        assert!(shown(&status()).contains("replay policy        grace=30s\n"));
    }

    #[test]
    fn json_names_times_and_policies() {
        let json = serde_json::to_value(status()).unwrap();
        assert_eq!(json["provider"], "idp");
        assert_eq!(json["replay"]["kind"], "grace");
        assert_eq!(json["expires_at"], "2026-07-16T00:41:00.000Z");
        assert_eq!(json["ticket"], serde_json::Value::Null);
        assert_eq!(json["owner"]["replica"], 2);
    }
}
