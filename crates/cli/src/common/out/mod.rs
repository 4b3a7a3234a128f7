//! Output of commands: text for people, or JSON or YAML for programs.

pub(crate) mod parts;

use std::io::IsTerminal as _;

use anyhow::Result;
use clap::ValueEnum;
use evermint_process::stdio::write;
use evermint_report::page::{Form, Page, Style, wall_ms};
use serde::Serialize;

/// The values of `--output`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Tables for people: long names may be cut, times are relative.
    #[default]
    Table,
    /// One JSON object, with stable field names and times in RFC 3339; secrets only with --reveal.
    Json,
    /// The same content as YAML; one document per response.
    Yaml,
}

/// A result that can be shown.
pub trait Render {
    /// Writes it as text.
    fn render(&self, page: &mut Page);
}

impl OutputFormat {
    /// Whether the output is JSON or YAML, so that standard output must contain nothing else.
    pub fn is_for_programs(self) -> bool {
        self != Self::Table
    }

    /// Shows one result.
    pub fn show<T: Render + Serialize>(self, result: &T) -> Result<()> {
        self.show_as(result, |page| result.render(page))
    }

    /// Shows one result, which `render` writes as text.
    pub fn show_as(self, result: &impl Serialize, render: impl FnOnce(&mut Page)) -> Result<()> {
        write(&match self {
            Self::Json => to_json(result, true)?,
            Self::Yaml => to_yaml(result)?,
            Self::Table => text(render),
        })
    }

    /// Writes a line in the text format only. For programs, the result contains the same
    /// information.
    pub fn say(self, line: &str) -> Result<()> {
        if self.is_for_programs() {
            Ok(())
        } else {
            write(&text(|page| page.line(line)))
        }
    }

    /// Shows the result of a change; in the text format, after the line `done`. A terminal gets the
    /// short form.
    pub fn report<T: Render + Serialize>(self, done: &str, result: &T) -> Result<()> {
        self.say(done)?;
        self.show_short(result)
    }

    /// Shows one result; at a terminal, in its short form.
    pub fn show_short<T: Render + Serialize>(self, result: &T) -> Result<()> {
        self.show_short_as(result, |page| result.render(page))
    }

    /// Like [`show_as`](Self::show_as); at a terminal, in the short form.
    pub fn show_short_as(
        self,
        result: &impl Serialize,
        render: impl FnOnce(&mut Page),
    ) -> Result<()> {
        if self.is_for_programs() {
            return self.show_as(result, render);
        }
        write(&text_in(Form::Short, render))
    }

    /// Suggests what to do next, only at a terminal.
    pub(crate) fn suggest_next(self, step: &str) -> Result<()> {
        if self.is_for_programs() {
            return Ok(());
        }
        write(&text_in(Form::Short, |page| {
            page.summary(format!("next: {step}"))
        }))
    }

    /// Shows one of many results: one line each in JSON, documents after `---` in YAML.
    pub fn show_next<T: Render + Serialize>(self, result: &T) -> Result<()> {
        write(&match self {
            Self::Json => to_json(result, false)?,
            Self::Yaml => format!("---\n{}", to_yaml(result)?),
            Self::Table => text(|page| result.render(page)),
        })
    }
}

/// The JSON form, with a line end. Fields keep the order of their Rust type.
fn to_json<T: Serialize>(result: &T, is_pretty: bool) -> Result<String> {
    let text = if is_pretty {
        serde_json::to_string_pretty(result)
    } else {
        serde_json::to_string(result)
    };
    Ok(text? + "\n")
}

/// Converts the JSON form to YAML.
fn to_yaml<T: Serialize>(result: &T) -> Result<String> {
    Ok(serde_saphyr::to_string(&serde_json::to_value(result)?)?)
}

/// Renders a page in the style of standard output.
pub fn text(render: impl FnOnce(&mut Page)) -> String {
    text_in(Form::Full, render)
}

/// Like [`text`]. `form` applies only if standard output is a terminal.
fn text_in(form: Form, render: impl FnOnce(&mut Page)) -> String {
    let mut page = Page::new(Style::of_stdout(), wall_ms());
    if std::io::stdout().is_terminal() {
        page = page.in_form(form);
    }
    render(&mut page);
    page.text().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_says_what_json_says() {
        let result = serde_json::json!({
            "name": "no", "ends": null, "list": ["a: b", "- c"],
            "empty": [], "version": 3, "live": true, "lines": "a\nb\n", "colon": "x: 'y' #z",
        });
        let yaml = to_yaml(&result).unwrap();
        let expected = "\
colon: \"x: 'y' #z\"
empty: []
ends: null
lines: |
  a
  b
list:
- \"a: b\"
- \"- c\"
live: true
name: \"no\"
version: 3
";
        assert_eq!(yaml, expected);
    }
}
