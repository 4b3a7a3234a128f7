//! The output about revocations at issuers: a table, and a summary line per revocation.

use evermint_proto::v1;
use evermint_proto::v1::revocation::State;
use evermint_report::page::{Cell, Page, Row, Tone};
use evermint_report::words::name;

use crate::common::out::Render;

fn row(r: &v1::Revocation, page: &Page) -> Row {
    let tone = match r.state() {
        State::Revoked | State::EndedByItself => Tone::Good,
        State::Open => Tone::Plain,
        State::NotRevoked | State::Unspecified => Tone::Bad,
    };
    vec![
        ("PROVIDER", r.provider.as_str().into()),
        ("CREDENTIAL", r.credential_key.as_str().into()),
        ("TARGET", target(r).into()),
        ("STATE", Cell::new(name(r.state()), tone)),
        ("ATTEMPTS", u64::from(r.tries).into()),
        ("WHEN", page.when_any(r.due_at_ms.or(r.ended_at_ms))),
    ]
}

fn target(revocation: &v1::Revocation) -> &'static str {
    if revocation.grant { "grant" } else { "value" }
}

/// Adds a line with the state, and the remedy if the revocation failed.
pub(crate) fn summary(revocation: &v1::Revocation, page: &mut Page) {
    let (provider, key) = (&revocation.provider, &revocation.credential_key);
    let what = match revocation.user.as_str() {
        "" => format!("{} of {provider}/{key}", target(revocation)),
        user => format!("grant of user {user} of {provider}"),
    };
    let attempts = match revocation.tries {
        1 => "1 attempt".to_owned(),
        attempts => format!("{attempts} attempts"),
    };
    let line = match revocation.state() {
        State::NotRevoked | State::Open
            if revocation.tries == 0 && !revocation.cause.is_empty() =>
        {
            format!("{what} was not revoked: {}", revocation.cause)
        }
        State::NotRevoked => {
            let cause = &revocation.cause;
            let text = format!("{what} was not revoked: {cause} ({attempts})");
            page.line(Cell::new(text, Tone::Bad));
            "  try: revoke it in the issuer's console; Evermint has deleted its copy".to_owned()
        }
        State::Revoked if revocation.generation > 0 => {
            format!(
                "{what} was revoked at the issuer (generation {})",
                revocation.generation
            )
        }
        State::Revoked => format!("{what} was revoked at the issuer"),
        State::EndedByItself => format!("{what} expired before it was revoked"),
        State::Open | State::Unspecified => {
            let next = revocation.due_at_ms.map(|at| page.when(at));
            let next = next.unwrap_or_default();
            let cause = if revocation.cause.is_empty() {
                String::new()
            } else {
                format!(": {}", revocation.cause)
            };
            format!("{what} is not revoked yet{cause}; next attempt {next} ({attempts} so far)")
        }
    };
    page.line(line);

    if revocation.mint_in_doubt {
        let warning = "  warning: a mint in doubt may have produced a newer refresh token; check in the issuer's console that the grant is gone";
        page.line(Cell::new(warning, Tone::Warn));
    }
}

impl Render for v1::ListRevocationsResponse {
    fn render(&self, page: &mut Page) {
        page.set_now(self.server_time_ms);
        page.table(
            &self.revocations,
            "no revocations; request one with --revoke when you delete or rotate a credential",
            row,
        );
        let failed = self.revocations.iter();
        for failed in failed.filter(|r| !r.cause.is_empty() || r.mint_in_doubt) {
            summary(failed, page);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::view::tests::{NOW, shown};

    fn given(state: State, cause: &str) -> v1::Revocation {
        v1::Revocation {
            provider: "idp".to_owned(),
            credential_key: "TOKEN".to_owned(),
            position: 9,
            state: state.into(),
            grant: true,
            asked_at_ms: NOW - 5_000,
            tries: 2,
            cause: cause.to_owned(),
            due_at_ms: (state == State::Open).then_some(NOW + 60_000),
            ended_at_ms: (state != State::Open).then_some(NOW - 1_000),
            ended_position: 12,
            user: String::new(),
            generation: 0,
            ..Default::default()
        }
    }

    #[test]
    fn an_issuer_that_was_not_told_is_named_with_the_cause() {
        let many = v1::ListRevocationsResponse {
            next_page_token: String::new(),
            revocations: vec![given(State::Open, ""), given(State::NotRevoked, "503")],
            server_time_ms: NOW,
            applied: 12,
        };
        assert_eq!(
            shown(&many),
            "PROVIDER  CREDENTIAL  TARGET  STATE        ATTEMPTS  WHEN\n\
             idp       TOKEN       grant   open         2         in 60 s\n\
             idp       TOKEN       grant   not-revoked  2         1 s ago\n\
             grant of idp/TOKEN was not revoked: 503 (2 attempts)\n\
             \x20 try: revoke it in the issuer's console; Evermint has deleted its copy\n"
        );
    }
}
