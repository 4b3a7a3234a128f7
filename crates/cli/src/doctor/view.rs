//! Findings of `doctor`.

use evermint_process::exit::advice;
use evermint_report::findings::Finding;
pub use evermint_report::findings::Level as CheckLevel;
use evermint_report::page::{Cell, Form, Page, Tone};
use evermint_report::words::name;
use serde::Serialize;

use crate::common::out::Render;

/// The answer of `doctor`.
#[derive(Debug, Default, Serialize)]
pub struct CheckResults(pub Vec<Finding>);

impl CheckResults {
    /// Adds a check that passed.
    pub fn ok(&mut self, check: &'static str, finding: impl Into<String>) {
        self.add(check, CheckLevel::Ok, finding, "");
    }

    /// See [`CheckLevel::Warning`].
    pub fn warning(&mut self, check: &'static str, finding: impl Into<String>, remedy: &str) {
        self.add(check, CheckLevel::Warning, finding, remedy);
    }

    /// See [`CheckLevel::Problem`].
    pub fn problem(&mut self, check: &'static str, finding: impl Into<String>, remedy: &str) {
        self.add(check, CheckLevel::Problem, finding, remedy);
    }

    /// Adds an error as a problem. `otherwise` is the remedy if the error has none.
    pub fn error(&mut self, check: &'static str, error: &anyhow::Error, otherwise: &str) {
        let remedy = advice(error).unwrap_or(otherwise);
        self.problem(check, format!("{error:#}"), remedy);
    }

    fn add(
        &mut self,
        check: &'static str,
        level: CheckLevel,
        text: impl Into<String>,
        remedy: &str,
    ) {
        self.0.push(Finding::new(check, level, text, remedy));
    }

    /// Whether something does not work.
    pub fn has_problem(&self) -> bool {
        self.0
            .iter()
            .any(|finding| finding.level == CheckLevel::Problem)
    }
}

impl Render for CheckResults {
    fn render(&self, page: &mut Page) {
        if self.0.is_empty() {
            page.line("no problem was found");
        }
        let mut findings: Vec<&Finding> = self.0.iter().collect();
        if page.form() == Form::Short {
            findings.retain(|finding| finding.level != CheckLevel::Ok);
        }
        if findings.is_empty() && !self.0.is_empty() {
            let line = "no problem was found; -v shows what was checked";
            page.line(Cell::new(line, Tone::Good));
        }

        findings.sort_by_key(|finding| std::cmp::Reverse(finding.level));
        for finding in findings {
            let word = name(finding.level);

            // These findings are complete sentences, and include a replica that is not running.
            let line = if page.form() == Form::Short && finding.check == "quorum" {
                format!("{word:7}  {}", finding.text)
            } else {
                format!("{word:7}  {}: {}", finding.check, finding.text)
            };
            page.line(Cell::new(line, finding.level.tone()));
            if !finding.remedy.is_empty() {
                page.line(format!("         try: {}", finding.remedy));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use evermint_report::page::Style;

    use super::*;
    use crate::common::view::tests::shown;

    #[test]
    fn the_short_form_leaves_out_the_checks_that_pass() {
        let short = |findings: &CheckResults| {
            let style = Style {
                width: None,
                color: false,
            };
            let mut page = Page::new(style, 0).in_form(Form::Short);
            findings.render(&mut page);
            page.text().to_owned()
        };

        let mut findings = CheckResults::default();
        findings.ok("disk", "90 MiB are free");
        assert_eq!(
            short(&findings),
            "no problem was found; -v shows what was checked\n"
        );

        findings.warning("clocks", "they differ", "");
        assert_eq!(short(&findings), "warning  clocks: they differ\n");
    }

    #[test]
    fn problems_come_first_with_their_remedy() {
        let mut findings = CheckResults::default();
        findings.ok("disk", "90 MiB are free");
        findings.problem("quorum", "there is no leader", "start the replicas");
        assert_eq!(
            shown(&findings),
            "problem  quorum: there is no leader\n\
             \x20        try: start the replicas\n\
             ok       disk: 90 MiB are free\n"
        );
        assert!(findings.has_problem());
    }
}
