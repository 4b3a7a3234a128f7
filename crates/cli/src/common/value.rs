//! Parses option values that several commands share: `KEY=VALUE` pairs, whose value may come from a
//! file, a variable or standard input, and points in time.

use std::collections::BTreeMap;
use std::env::VarError;
use std::fmt;
use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, Result, anyhow, bail};
use evermint_files::{TEXT_MAX, binary_as_pem, decode, read_from, shown, trim};
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;

/// Smaller numbers are refused as a time in milliseconds, because they are probably seconds. The
/// limit is March 1973.
const MOMENT_MIN: u64 = 100_000_000_000;

/// Variables with the path of a file, as the tools of Google, Microsoft and GitHub use them. The
/// value is the file's content.
const PATH_VARIABLES: [&str; 3] = [
    "GOOGLE_APPLICATION_CREDENTIALS",
    "AZURE_CLIENT_CERTIFICATE_PATH",
    "GITHUB_APP_PRIVATE_KEY_PATH",
];

#[derive(Clone, PartialEq, Eq)]
enum ValueSource {
    Literal(String),
    File(PathBuf),
    Stdin,
    Env(String),
}

/// A key with a value, as given to an option: `KEY=@FILE`, `KEY=-` (standard input),
/// `KEY=env:NAME`, or `KEY=VALUE`, which is visible in `ps` and in the shell's history. `KEY` alone
/// reads the variable of that name; `KEY=@@VALUE` is the value `@VALUE`.
///
/// `Debug` shows only the key.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// The text before the first `=`.
    pub key: String,
    source: ValueSource,
}

impl KeyValue {
    /// The file that has the value, if it comes from one.
    pub(crate) fn file(&self) -> Option<&PathBuf> {
        match &self.source {
            ValueSource::File(path) => Some(path),
            _ => None,
        }
    }

    /// The value of the environment variable `variable` under `key`.
    pub fn from_env(key: impl Into<String>, variable: impl Into<String>) -> Self {
        Self {
            key: key.into(),
            source: ValueSource::Env(variable.into()),
        }
    }

    /// The content of a file under `key`.
    pub(crate) fn from_file(key: &str, path: PathBuf) -> Self {
        Self {
            key: key.to_owned(),
            source: ValueSource::File(path),
        }
    }

    /// Reads the value of `key` from the output of `program`.
    pub(crate) fn printed(key: &str, program: &str, output: impl Read) -> Result<String> {
        let origin = PathBuf::from(format!("the output of {program}"));
        Self::from_file(key, origin.clone()).read_value(output, Some(&origin))
    }

    /// Whether `value` is the path of a file whose content is the real value.
    fn is_path(&self, value: &str) -> bool {
        let is_content = value.trim_start().starts_with(['{', '-']) || value.contains('\n');
        PATH_VARIABLES.contains(&self.key.as_str()) && !value.is_empty() && !is_content
    }

    pub(crate) fn read(&self, stdin: &mut dyn Read) -> Result<String> {
        let key = &self.key;
        match &self.source {
            ValueSource::Literal(value) if self.is_path(value) => self.read_file(value.as_ref()),
            ValueSource::Literal(value) => Ok(value.clone()),
            ValueSource::Env(name) => match std::env::var(name) {
                Ok(value) if self.is_path(&value) => self.read_file(value.as_ref()),
                Ok(value) => {
                    let origin = format!("the environment variable {name}");
                    self.not_empty(without_line_break(&value), &origin)
                }
                Err(VarError::NotPresent) => Err(usage(format!(
                    "{key}: the environment variable {name} is not set, or is not exported"
                ))),
                Err(VarError::NotUnicode(_)) => Err(usage(format!(
                    "{key}: the environment variable {name} is not valid text"
                ))),
            },
            ValueSource::File(path) => self.read_file(path),
            ValueSource::Stdin => {
                if std::io::stdin().is_terminal() {
                    note(&format!(
                        "{key}: type the value, then press Enter and Ctrl-D"
                    ));
                }
                self.read_value(stdin, None)
            }
        }
    }

    /// Whether the value itself is on the command line.
    pub(crate) fn is_literal(&self) -> bool {
        matches!(self.source, ValueSource::Literal(_))
    }

    /// Whether the value is plain text that names a file, as if its `@` had been forgotten.
    pub(crate) fn resembles_file(&self) -> bool {
        let ValueSource::Literal(value) = &self.source else {
            return false;
        };
        let has_prefix = ["~/", "./", "../"]
            .iter()
            .any(|start| value.starts_with(start));
        let has_punctuation = value.contains(['/', '.']);
        !self.is_path(value) && (has_prefix || (has_punctuation && Path::new(value).is_file()))
    }

    fn read_file(&self, path: &Path) -> Result<String> {
        let path = &in_home(path);
        let cannot = || format!("{}: cannot read {}", self.key, shown(path));
        self.read_value(std::fs::File::open(path).with_context(cannot)?, Some(path))
    }

    /// Reads a value, without the space and the empty lines that editors and `echo` add. A key or a
    /// certificate in DER becomes PEM.
    fn read_value(&self, from: impl Read, path: Option<&Path>) -> Result<String> {
        let (key, origin) = (&self.key, path.map_or("standard input".to_owned(), shown));
        let bytes = read_from(from, TEXT_MAX);
        let bytes = bytes.with_context(|| format!("{key}: cannot read {origin}"))?;
        let text = binary_as_pem(&bytes).and_then(|pem| pem.map_or_else(|| decode(&bytes), Ok));
        let text = text.map_err(|problem| {
            let problem = path.map_or_else(|| problem.to_string(), |path| problem.with_path(path));
            anyhow!("{key}: {origin} {problem}")
        })?;
        match trim(&text) {
            // The indentation of the first line may have a meaning.
            lines if lines.contains('\n') => Ok(text.trim_end().to_owned()),
            line => self.not_empty(line, &origin),
        }
    }

    fn not_empty(&self, text: &str, origin: &str) -> Result<String> {
        match text {
            "" => Err(usage(format!("{}: {origin} is empty", self.key))),
            text => Ok(text.to_owned()),
        }
    }
}

/// Expands a leading `~/`, which shells leave alone after `KEY=@`.
fn in_home(path: &Path) -> PathBuf {
    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) if !path.exists() => home.join(rest),
        _ => path.to_owned(),
    }
}

/// Removes the trailing line break that a one-line variable has if it was set from a file. Spaces
/// are kept, so that a variable can hold a secret that ends in one.
fn without_line_break(value: &str) -> &str {
    let line = value.trim_start_matches('\u{feff}');
    match line.trim_end_matches(['\r', '\n']) {
        line if line.contains('\n') => value,
        line => line,
    }
}

impl FromStr for KeyValue {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (key, value) = match text.split_once('=') {
            // The text is not repeated: it may be a misplaced secret.
            Some(("", _)) => bail!("expected KEY=VALUE, KEY=@FILE, KEY=env:NAME or KEY=-"),
            Some(pair) => pair,
            None => return Ok(Self::from_env(text, text)),
        };
        let source = if value == "-" {
            ValueSource::Stdin
        } else if value.starts_with("@@") {
            ValueSource::Literal(value[1..].to_owned())
        } else if let Some(path) = value.strip_prefix('@') {
            ValueSource::File(path.into())
        } else if let Some(name) = value.strip_prefix("env:") {
            ValueSource::Env(name.to_owned())
        } else {
            ValueSource::Literal(value.to_owned())
        };
        Ok(Self {
            key: key.to_owned(),
            source,
        })
    }
}

impl fmt::Debug for KeyValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}=…", self.key)
    }
}

/// Reads the values of one command, and collects the secrets that are visible on its command line.
#[derive(Debug, Default)]
pub struct ValueReader {
    /// The key whose value comes from standard input.
    stdin: Option<String>,
    /// The keys of the secrets that were typed on the command line.
    exposed: Vec<String>,
}

impl ValueReader {
    /// Reads values that are not secret, in order.
    pub fn plain(&mut self, given: &[KeyValue]) -> Result<BTreeMap<String, String>> {
        self.check_stdin(given)?;
        let read = given
            .iter()
            .map(|given| Ok((given.key.clone(), given.read(&mut std::io::stdin().lock())?)));
        unique(read.collect::<Result<Vec<_>>>()?)
    }

    /// Reads secrets, in order.
    pub fn secret(&mut self, given: &[KeyValue]) -> Result<BTreeMap<String, String>> {
        if let Some(KeyValue { key, .. }) = given.iter().find(|given| given.resembles_file()) {
            return Err(usage(format!(
                "the value of {key} is the name of a file; to use its content, give {key}=@FILE"
            )));
        }
        self.record_exposed(given, |_| true);
        self.plain(given)
    }

    /// Collects the secrets that are given as plain text on the command line.
    pub fn record_exposed(&mut self, given: &[KeyValue], is_secret: impl Fn(&str) -> bool) {
        let exposed = given
            .iter()
            .filter(|given| matches!(&given.source, ValueSource::Literal(v) if !given.is_path(v)))
            .filter(|given| is_secret(&given.key));
        self.exposed.extend(exposed.map(|given| given.key.clone()));
    }

    /// Warns once about secrets that others could see.
    pub fn warn(&self) {
        if let Some(key) = self.exposed.first() {
            note(&format!(
                "warning: {} on the command line, where ps and the shell's history show it; give {key}=@FILE, {key}=- or {key}=env:NAME",
                self.exposed.join(", ")
            ));
        }
    }

    /// Standard input can be read only once, so a second use is refused before the first one reads.
    fn check_stdin(&mut self, given: &[KeyValue]) -> Result<()> {
        for given in given.iter().filter(|g| g.source == ValueSource::Stdin) {
            if let Some(first) = self.stdin.replace(given.key.clone()) {
                return Err(usage(format!(
                    "{first} and {} both read standard input: give one as KEY=@FILE or KEY=env:NAME",
                    given.key
                )));
            }
        }
        Ok(())
    }
}

/// Collects pairs into a map, and fails if a key is repeated.
pub fn unique<V>(pairs: impl IntoIterator<Item = (String, V)>) -> Result<BTreeMap<String, V>> {
    let mut map = BTreeMap::new();
    for (key, value) in pairs {
        if map.contains_key(&key) {
            return Err(usage(format!("{key} is given twice")));
        }
        map.insert(key, value);
    }
    Ok(map)
}

/// Parses a point in time, in milliseconds since 1970: RFC 3339 (`2026-07-16T00:00:00Z`), a
/// date, milliseconds, or `+1h` from now.
pub fn moment(text: &str) -> Result<u64> {
    moment_after(text, evermint_report::page::wall_ms()).ok_or_else(|| {
        anyhow!(
            "expected a time as 2026-07-16T00:00:00Z, as milliseconds (not seconds) since 1970, \
             or as +1h from now"
        )
    })
}

fn moment_after(text: &str, now_ms: u64) -> Option<u64> {
    if let Some(time) = text.strip_prefix('+') {
        return Some(now_ms + time.parse::<Time>().ok()?.as_millis());
    }
    if let Ok(ms) = text.parse::<u64>() {
        return (ms >= MOMENT_MIN).then_some(ms);
    }
    absolute_moment(text)
}

/// Parses RFC 3339, or a date without a time, which stands for the start of that day in UTC.
pub(crate) fn absolute_moment(text: &str) -> Option<u64> {
    // A date would also be read from a time without an offset, whose hour must not be lost.
    let at = if text.len() == "2026-07-16".len() {
        let date: Date = text.parse().ok()?;
        date.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp()
    } else {
        text.parse::<Timestamp>().ok()?
    };
    u64::try_from(at.as_millisecond()).ok()
}

/// Parses `KEY=TIME`, an expiry. `KEY=never` removes it, and has the time 0.
pub fn end(text: &str) -> Result<(String, u64)> {
    match text.split_once('=') {
        None | Some(("", _)) => bail!("expected KEY=TIME or KEY=never"),
        Some((key, "never")) => Ok((key.to_owned(), 0)),
        Some((key, time)) => Ok((key.to_owned(), moment(time)?)),
    }
}

/// Parses the id of a user. In a request, an empty one would mean no user.
pub fn user_id(text: &str) -> Result<String> {
    if text.is_empty() {
        bail!("expected your app's id for the user, such as u-1042")
    } else {
        Ok(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn read(text: &str, stdin: &str) -> Result<(String, String)> {
        let pair: KeyValue = text.parse()?;
        let value = pair.read(&mut stdin.as_bytes())?;
        Ok((pair.key, value))
    }

    #[test]
    fn a_secret_is_read_from_where_it_is_said_to_be() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"from a file\n").unwrap();
        let from_file = format!("a=@{}", file.path().display());
        for (text, value) in [
            ("a=plain", "plain"),
            ("a=with=equals", "with=equals"),
            ("a=", ""),
            ("a=@@plain", "@plain"),
            ("a=-", "from stdin"),
            ("a=env:CARGO_PKG_NAME", env!("CARGO_PKG_NAME")),
            (&from_file, "from a file"),
        ] {
            let (key, got) = read(text, "from stdin\r\n").unwrap();
            assert_eq!((key.as_str(), got.as_str()), ("a", value), "{text}");
        }
        assert_eq!(
            read("CARGO_PKG_NAME", "").unwrap().1,
            env!("CARGO_PKG_NAME")
        );
    }

    #[test]
    fn space_around_a_value_is_removed_and_space_within_it_stays() {
        for (given, value) in [
            ("key \n", "key"),
            ("key\n\n", "key"),
            ("\u{feff}\r\n\tpass word\u{a0}\r\n", "pass word"),
            ("  a: 1\n  b: 2\n\n", "  a: 1\n  b: 2"),
        ] {
            assert_eq!(read("a=-", given).unwrap().1, value, "{given:?}");
        }
        let without_mark = read("a=-", "k\0e\0y\0").unwrap_err();
        assert!(format!("{without_mark:#}").contains("save it as UTF-8"));
        assert_eq!(without_line_break("\u{feff}key \r\n"), "key ");
        assert_eq!(without_line_break("a\nb\n"), "a\nb\n");
    }

    #[test]
    fn a_variable_that_names_a_file_stands_for_its_content() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"{}\n").unwrap();
        let path = file.path().display();
        for (text, value) in [
            (format!("GOOGLE_APPLICATION_CREDENTIALS={path}"), "{}"),
            (format!("GOOGLE_APPLICATION_CREDENTIALS=@{path}"), "{}"),
            (
                "GOOGLE_APPLICATION_CREDENTIALS={\"a\": 1}".to_owned(),
                "{\"a\": 1}",
            ),
            ("OTHER=/nonexistent".to_owned(), "/nonexistent"),
        ] {
            assert_eq!(read(&text, "").unwrap().1, value, "{text}");
        }
        let missing = read("GOOGLE_APPLICATION_CREDENTIALS=/nonexistent", "");
        assert!(format!("{:#}", missing.unwrap_err()).contains("cannot read /nonexistent"));
    }

    #[test]
    fn a_source_that_is_not_there_is_named() {
        for (text, named) in [
            ("a=@/nonexistent/x", "/nonexistent/x"),
            ("a=env:EVERMINT_TEST_NOT_SET", "EVERMINT_TEST_NOT_SET"),
            ("a=-", "standard input is empty"),
            ("a=@/dev/null", "/dev/null is empty"),
            ("a=@/dev/zero", "more than 1048576 bytes"),
            ("a=@/proc/self", "/proc/self"),
            ("=x", "KEY=@FILE"),
        ] {
            let error = format!("{:#}", read(text, "").unwrap_err());
            assert!(error.contains(named), "{error}");
        }
    }

    #[test]
    fn debug_shows_no_secret() {
        let pair: KeyValue = "refresh_token=hunter2".parse().unwrap();
        assert_eq!(format!("{pair:?}"), "refresh_token=…");
    }

    #[test]
    fn a_key_given_twice_and_standard_input_read_twice_are_refused() {
        for (pairs, named) in [
            (["a=1", "a=2"], "a is given twice"),
            (["a=-", "b=-"], "a and b both read standard input"),
        ] {
            let pairs = pairs.map(|p| p.parse::<KeyValue>().unwrap());
            let error = ValueReader::default().secret(&pairs);
            let error = error.unwrap_err().to_string();
            assert!(error.contains(named), "{error}");
        }
    }

    #[test]
    fn secrets_on_the_line_are_remembered_by_their_keys() {
        let pairs = ["a=plain", "b=env:CARGO_PKG_NAME"].map(|p| p.parse::<KeyValue>().unwrap());
        let mut reader = ValueReader::default();
        reader.secret(&pairs).unwrap();
        assert_eq!(reader.exposed, ["a"]);
        assert!(!format!("{reader:?} {pairs:?}").contains("plain"));
    }

    #[test]
    fn points_in_time_are_read_in_four_forms() {
        for (text, at) in [
            ("2026-07-16T00:00:00Z", 1_784_160_000_000),
            ("2026-07-16", 1_784_160_000_000),
            ("1784160000000", 1_784_160_000_000),
            ("+1h", 3_601_000),
        ] {
            assert_eq!(moment_after(text, 1_000), Some(at), "{text}");
        }
        assert_eq!(moment_after("tomorrow", 0), None);
        assert_eq!(moment_after("2026-07-16T12:00:00", 0), None, "no offset");
        assert_eq!(moment_after("1784160000", 0), None, "seconds");
        assert_eq!(end("A=never").unwrap(), ("A".to_owned(), 0));
    }
}
