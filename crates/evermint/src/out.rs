//! Output of commands: text for people, or JSON or YAML for programs.

use std::io::{ErrorKind, Write};

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde::Serialize;

use crate::page::{Page, Style, wall_ms};

/// The values of `--output`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Tables for people: long names may be cut, times are relative.
    #[default]
    Table,
    /// One JSON object, with stable field names and times in RFC 3339; secrets only with --reveal.
    Json,
    /// The same content as YAML; one document for each answer.
    Yaml,
}

/// A result that can be shown.
pub trait Render {
    /// Writes it as text.
    fn render(&self, page: &mut Page);
}

/// Standard output.
#[derive(Clone, Copy, Debug)]
pub struct Out {
    format: OutputFormat,
}

impl Out {
    /// Writes in `format`.
    pub fn new(format: OutputFormat) -> Self {
        Self { format }
    }

    /// Whether the format is for programs.
    pub fn is_for_programs(self) -> bool {
        self.format != OutputFormat::Table
    }

    /// Shows one result.
    pub fn show<T: Render + Serialize>(self, answer: &T) -> Result<()> {
        self.show_as(answer, |page| answer.render(page))
    }

    /// Shows one result, which `render` writes as text.
    pub fn show_as(self, answer: &impl Serialize, render: impl FnOnce(&mut Page)) -> Result<()> {
        write(&match self.format {
            OutputFormat::Json => serde_json::to_string_pretty(answer)? + "\n",
            OutputFormat::Yaml => yaml(answer)?,
            OutputFormat::Table => text(render),
        })
    }

    /// Writes a line in the text format only. For programs, the result contains the same information.
    pub fn say(self, line: &str) -> Result<()> {
        match self.is_for_programs() {
            true => Ok(()),
            false => write(&text(|page| page.line(line))),
        }
    }

    /// Shows one of many results: one line each in JSON, documents after `---` in YAML.
    pub fn show_next<T: Render + Serialize>(self, answer: &T) -> Result<()> {
        write(&match self.format {
            OutputFormat::Json => serde_json::to_string(answer)? + "\n",
            OutputFormat::Yaml => format!("---\n{}", yaml(answer)?),
            OutputFormat::Table => text(|page| answer.render(page)),
        })
    }
}

/// Converts the JSON form to YAML.
fn yaml<T: Serialize>(answer: &T) -> Result<String> {
    let tree = serde_json::to_value(answer)?;
    Ok(serde_saphyr::to_string(&tree)?)
}

fn text(render: impl FnOnce(&mut Page)) -> String {
    let mut page = Page::new(Style::of_stdout(), wall_ms());
    render(&mut page);
    page.text().to_owned()
}

/// Writes to standard output.
pub fn write(text: &str) -> Result<()> {
    let mut stdout = std::io::stdout().lock();
    match stdout
        .write_all(text.as_bytes())
        .and_then(|()| stdout.flush())
    {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        result => result.context("cannot write to standard output"),
    }
}

/// Writes a line to standard error.
pub fn note(text: &str) {
    // If this fails, there is no other place for the message.
    let _ = writeln!(std::io::stderr().lock(), "{text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_says_what_json_says() {
        let answer = serde_json::json!({
            "name": "no", "ends": null, "list": ["a: b", "- c"],
            "empty": [], "version": 3, "live": true, "lines": "a\nb\n", "colon": "x: 'y' #z",
        });
        let yaml = yaml(&answer).unwrap();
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
