//! The output of `evermint provider test`: one line per step of each credential's dry run.

use evermint_proto::v1;
use evermint_proto::v1::test_step::Outcome;
use evermint_report::page::{Cell, Page, Tone, span};
use evermint_report::refused_key;
use evermint_report::words::{name, text_or};
use serde::Serialize;

use crate::common::hints;
use crate::common::out::Render;

/// The dry run of one credential.
#[derive(Debug, Serialize)]
pub struct DryRunView {
    pub provider: String,
    pub credential_key: String,
    #[serde(flatten)]
    pub answer: v1::TestCredentialResponse,
}

impl DryRunView {
    pub fn has_failed(&self) -> bool {
        let mut steps = self.answer.steps.iter();
        steps.any(|step| step.outcome() == Outcome::Failed)
    }

    fn render(&self, page: &mut Page) {
        let answer = &self.answer;
        let strategy = text_or(&answer.strategy, "static");
        page.line(format!(
            "{}/{} ({strategy}), tried on replica {}",
            self.provider, self.credential_key, answer.replica
        ));
        for step in &answer.steps {
            let tone = match step.outcome() {
                Outcome::Passed => Tone::Good,
                Outcome::Failed => Tone::Bad,
                Outcome::Skipped | Outcome::Unspecified => Tone::Dim,
            };
            let outcome = name(step.outcome());
            let line = format!("  {outcome:7}  {:13}  {}", step.name, step.detail);
            page.line(Cell::new(line, tone));
            if !step.remedy.is_empty() {
                page.line(format!(
                    "    try: {}",
                    hints::target().complete(&step.remedy)
                ));
            }
        }
        for line in answer.request.lines() {
            page.line(format!("  {line}"));
        }
        if let Some(mint) = &answer.mint {
            page.line(match mint.lifetime_ms {
                Some(ms) => format!("  lifetime: {}", span(ms)),
                None if strategy == "exec" => "  lifetime: not reported".to_owned(),
                None => "  lifetime: not reported; the cluster's default applies".to_owned(),
            });
            page.line(if mint.scopes.is_empty() {
                "  scopes: as requested".to_owned()
            } else {
                format!("  scopes: {}", mint.scopes.join(" "))
            });
        }
    }
}

/// The answer of `provider test`, sorted by key.
#[derive(Debug, Default, Serialize)]
pub struct DryRunViews {
    pub credentials: Vec<DryRunView>,
}

impl Render for DryRunViews {
    fn render(&self, page: &mut Page) {
        for trial in &self.credentials {
            trial.render(page);
            refused_key::render(&trial.answer.refusal, &hints::target(), page);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::view::tests::shown;

    fn trial(answer: v1::TestCredentialResponse) -> DryRunView {
        DryRunView {
            provider: "crm".to_owned(),
            credential_key: "TOKEN".to_owned(),
            answer,
        }
    }

    fn step(name: &str, outcome: Outcome, detail: &str, remedy: &str) -> v1::TestStep {
        v1::TestStep {
            name: name.into(),
            outcome: outcome.into(),
            detail: detail.into(),
            remedy: remedy.into(),
        }
    }

    #[test]
    fn a_dry_run_is_told_step_by_step() {
        let answer = v1::TestCredentialResponse {
            steps: vec![
                step("material", Outcome::Passed, "2 secrets open", ""),
                step(
                    "endpoint",
                    Outcome::Failed,
                    "idp.example could not be reached",
                    "check DNS",
                ),
                step(
                    "mint",
                    Outcome::Skipped,
                    "the endpoint cannot be reached",
                    "",
                ),
            ],
            strategy: "oauth2-client-credentials".into(),
            replica: 2,
            ..Default::default()
        };
        let many = DryRunViews {
            credentials: vec![trial(answer)],
        };
        assert!(many.credentials[0].has_failed());
        assert_eq!(
            shown(&many),
            "crm/TOKEN (oauth2-client-credentials), tried on replica 2\n\
             \x20 passed   material       2 secrets open\n\
             \x20 failed   endpoint       idp.example could not be reached\n\
             \x20   try: check DNS\n\
             \x20 skipped  mint           the endpoint cannot be reached\n"
        );
    }

    #[test]
    fn the_token_that_was_thrown_away_is_told_by_lifetime_and_scopes() {
        let answer = v1::TestCredentialResponse {
            steps: vec![step("mint", Outcome::Passed, "the issuer gave a token", "")],
            replica: 1,
            mint: Some(v1::TestMint {
                lifetime_ms: Some(3_600_000),
                scopes: vec!["a".into(), "b".into()],
            }),
            ..Default::default()
        };
        let many = DryRunViews {
            credentials: vec![trial(answer)],
        };
        let text = shown(&many);
        assert!(text.contains("lifetime: 60 min\n  scopes: a b\n"), "{text}");
        let json = serde_json::to_value(&many).unwrap();
        assert_eq!(json["credentials"][0]["mint"]["lifetime_ms"], 3_600_000);
    }
}
