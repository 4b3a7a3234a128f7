//! The output of `evermint provider profile`: profiles, and the problems that their validation has
//! found.

use std::io::IsTerminal as _;

use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::page::{Cell, Page, Row};
use evermint_report::words::name;

use crate::common::out::Render;
use crate::common::view::text_cell;

pub(crate) fn row(p: &v1::Profile, _: &Page) -> Row {
    vec![
        ("ID", p.id.as_str().into()),
        ("SOURCE", origin(p).into()),
        ("TESTED WITH", text_cell(&p.tested)),
        ("VERIFIED", text_cell(&p.verified)),
        ("DESCRIPTION", text_cell(&p.description)),
    ]
}

/// Whether a text of the profile contains `word`. Ignores case.
pub fn contains(profile: &v1::Profile, word: &str) -> bool {
    let word = word.to_lowercase();
    let texts = [
        &profile.id,
        &profile.display_name,
        &profile.description,
        &profile.category,
    ];
    let lists = [&profile.aliases, &profile.keys, &profile.strategies];
    let mut all = texts.into_iter().chain(lists.into_iter().flatten());
    all.any(|text| text.to_lowercase().contains(&word))
}

/// The source, and whether another profile with the same id hides it.
fn origin(profile: &v1::Profile) -> String {
    let shadowed = if profile.shadowed { " (shadowed)" } else { "" };
    format!("{}{shadowed}", name(profile.source()))
}

impl Render for v1::Profile {
    fn render(&self, page: &mut Page) {
        page.fields(&[
            ("id", self.id.as_str().into()),
            ("source", origin(self).into()),
            ("version", self.version.into()),
        ]);
        page.line("");
        for line in self.yaml.lines() {
            page.line(line);
        }
    }
}

/// Adds one line for each problem in the format of compilers, which editors can parse. The lines
/// are never cut.
fn render_findings(page: &mut Page, findings: &[v1::ProfileFinding]) {
    for finding in findings {
        page.line(finding_line(finding));
    }
}

fn finding_line(p: &v1::ProfileFinding) -> Cell {
    let position = match p.line {
        0 => p.source.clone(),
        line => format!("{}:{line}", p.source),
    };
    let field = match p.field.as_str() {
        "" => String::new(),
        field => format!("{field} "),
    };
    let severity = if p.warning { "warning" } else { "error" };
    format!("{position}: {severity}: {field}{}", p.message).into()
}

/// Repeats the errors for a person who has redirected standard output. They stay there too, because
/// scripts read them.
pub(super) fn note_hidden_errors(findings: &[v1::ProfileFinding]) {
    if std::io::stderr().is_terminal() && !std::io::stdout().is_terminal() {
        for error in findings.iter().filter(|finding| !finding.warning) {
            note(finding_line(error).text());
        }
    }
}

impl Render for v1::LintProfilesResponse {
    fn render(&self, page: &mut Page) {
        render_findings(page, &self.findings);
        let errors = self.findings.iter().filter(|p| !p.warning);
        match (self.valid, errors.count()) {
            (true, _) if self.findings.is_empty() => page.line("valid"),
            (true, _) => page.line("valid, with warnings"),
            (false, 1) => page.line("not valid: 1 error"),
            (false, errors) => page.line(format!("not valid: {errors} errors")),
        }
    }
}

/// Shows changed profiles. `done` is `None` if a text has an error.
fn render_changed(page: &mut Page, done: Option<&str>, profiles: &[v1::Profile]) {
    let Some(done) = done else {
        return page.line("nothing was changed");
    };
    for p in profiles {
        let (id, source) = (&p.id, name(p.source()));
        page.line(format!(
            "profile {id} {done} ({source}, version {})",
            p.version
        ));
    }
}

impl Render for v1::ImportProfilesResponse {
    fn render(&self, page: &mut Page) {
        render_findings(page, &self.findings);
        render_changed(page, self.imported.then_some("imported"), &self.profiles);
    }
}

impl Render for v1::UpdateProfileResponse {
    fn render(&self, page: &mut Page) {
        render_findings(page, &self.findings);
        let done = self.updated.then_some("updated");
        render_changed(page, done, self.profile.as_slice());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_found_by_their_texts() {
        let profile = v1::Profile {
            id: "atlassian".to_owned(),
            aliases: vec!["jira".to_owned()],
            ..v1::Profile::default()
        };
        for (word, found) in [("", true), ("Jira", true), ("slack", false)] {
            assert_eq!(contains(&profile, word), found, "{word}");
        }
    }
}
