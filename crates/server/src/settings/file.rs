//! Parses and edits the TOML of a settings file. Errors name the place, but quote no line: it may
//! contain a secret.

use anyhow::Result;
use evermint_process::exit::usage;
use toml::{Table, Value};
use toml_edit::{DocumentMut, Item};

use super::SECTIONS;

/// Maximum length of a name, in bytes.
const NAME_MAX: usize = 255;
/// Maximum length of a text, in bytes: that of a path on Linux.
const TEXT_MAX: usize = 4096;
/// Maximum length of a parser's message, in characters.
const MESSAGE_MAX: usize = 300;

/// Maximum number of lines that are searched for an error.
const SEARCHED_LINES_MAX: usize = 1000;

/// Parses the file, and refuses names and values that are too long to be shown in other messages.
pub(crate) fn table(text: &str) -> Result<Table> {
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start));
        let place = before.map(|before| {
            let line = before.split('\n').count();
            let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
            let mut place = format!(" at line {line}, column {column}");
            if text
                .lines()
                .nth(line - 1)
                .is_some_and(|line| line.contains('\u{a0}'))
            {
                place += " (that line has a no-break space, U+00A0)";
            }
            place
        });
        let (place, problem) = (place.unwrap_or_default(), shortened(error.message()));
        usage(format!("not valid TOML{place}: {problem}"))
    })?;
    check_lengths("", &table)?;
    Ok(table)
}

/// The settings in `text` by their names: `listen` under `[api]` is `api_listen`.
///
/// # Errors
/// If the text is not TOML.
pub fn flat(text: &str) -> Result<Table> {
    let mut flat = Table::new();
    for (key, value) in table(text)? {
        match value {
            Value::Table(section) if SECTIONS.contains(&key.as_str()) => {
                flat.extend(
                    section
                        .into_iter()
                        .map(|(name, value)| (format!("{key}_{name}"), value)),
                );
            }
            value => drop(flat.insert(key, value)),
        }
    }
    Ok(flat)
}

/// The opposite of [`flat`].
///
/// # Errors
/// As [`edited`].
pub fn text(flat: &Table) -> Result<String> {
    edited(
        "",
        flat.iter()
            .map(|(name, value)| (name.as_str(), Some(value))),
    )
}

/// Changes or removes settings where `text` has them, and keeps its comments.
///
/// # Errors
/// If the text is not TOML.
pub fn edited<'a>(
    text: &str,
    changes: impl IntoIterator<Item = (&'a str, Option<&'a Value>)>,
) -> Result<String> {
    table(text)?;
    let mut document: DocumentMut = text.parse()?;
    for (name, value) in changes {
        let is_at_top = document.contains_key(name)
            || name == "admin_token_file" && !document.contains_key("admin");
        let (place, key) = match name.split_once('_') {
            Some((section, key)) if SECTIONS.contains(&section) && !is_at_top => (
                document.entry(section).or_insert_with(toml_edit::table),
                key,
            ),
            _ => (document.as_item_mut(), name),
        };
        let place = place
            .as_table_like_mut()
            .ok_or_else(|| usage(format!("{name} is not in a section")))?;
        match value {
            Some(value) => {
                *place.entry(key).or_insert(Item::None) = Item::Value(value.to_string().parse()?)
            }
            None => drop(place.remove(key)),
        }
    }
    Ok(document.to_string())
}

/// The error for a value that does not fit its setting.
pub(crate) fn wrong_value(error: toml::de::Error) -> anyhow::Error {
    let (whole, message) = (error.to_string(), error.message());
    let setting = whole.strip_prefix(message).unwrap_or_default().trim();
    // Serde quotes the value: `invalid type: string "…", expected a sequence`.
    let problem = match message.rsplit_once(", expected ") {
        Some((_, "usize" | "u64" | "u32" | "u16" | "u8"))
            if message.starts_with("invalid type") =>
        {
            "expected a whole number, without quotes".to_owned()
        }
        Some((_, "a boolean")) => "expected true or false, without quotes".to_owned(),
        Some((_, expected)) if message.starts_with("invalid ") => format!("expected {expected}"),
        _ => message.to_owned(),
    };
    usage(format!("wrong value {setting}: {}", shortened(&problem)))
}

/// The line of the setting that causes `error`: the first one up to which `check` finds that error in
/// `text`. `None` for an error of syntax, which has its own place.
pub(crate) fn line_of(
    error: &anyhow::Error,
    text: &str,
    check: impl Fn(&str) -> Option<anyhow::Error>,
) -> Option<usize> {
    text.parse::<Table>().ok()?;
    let message = error.to_string();

    let mut end = 0;
    let mut lines = text.split_inclusive('\n').take(SEARCHED_LINES_MAX);
    let index = lines.position(|line| {
        end += line.len();
        check(&text[..end]).is_some_and(|found| found.to_string() == message)
    })?;
    Some(index + 1)
}

fn shortened(message: &str) -> String {
    match message.char_indices().nth(MESSAGE_MAX) {
        Some((end, _)) => format!("{}…", &message[..end]),
        None => message.trim_end().to_owned(),
    }
}

fn check_lengths(section: &str, table: &Table) -> Result<()> {
    for (name, value) in table {
        if name.len() > NAME_MAX {
            let problem = format!("a name is longer than {NAME_MAX} bytes");
            return Err(usage(problem));
        }
        check_length(&format!("{section}{name}"), value)?;
    }
    Ok(())
}

fn check_length(name: &str, value: &Value) -> Result<()> {
    match value {
        Value::Table(table) => check_lengths(&format!("{name}."), table),
        // The arguments and variables of a command may be scripts or certificates; no message shows
        // them.
        Value::Array(all) if name.contains("command") => all
            .first()
            .map_or(Ok(()), |program| check_length(name, program)),
        Value::String(_) if name.contains(".env.") => Ok(()),
        Value::Array(all) => all.iter().try_for_each(|value| check_length(name, value)),
        Value::String(text) if text.len() > TEXT_MAX => Err(usage(format!(
            "{name} is {} bytes long; at most {TEXT_MAX} are allowed",
            text.len()
        ))),
        _ => Ok(()),
    }
}
