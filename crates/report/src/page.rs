//! Text output: tables that fit the terminal, lists of fields, and relative times such as "in 41
//! min".
//!
//! A [`Page`] only collects the text, so tests need no terminal.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::IsTerminal;
use std::time::{SystemTime, UNIX_EPOCH};

/// The minimum width of a column that is cut to fit the terminal.
const COLUMN_MIN: usize = 8;

/// The meaning of a text, shown as a colour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tone {
    /// Neutral.
    #[default]
    Plain,
    /// Everything works.
    Good,
    /// Evermint recovers by itself.
    Warn,
    /// An operator has to act.
    Bad,
    /// Less important.
    Dim,
}

impl Tone {
    fn paint(self, text: &str, color: bool) -> String {
        let code = match self {
            _ if !color || text.trim().is_empty() => return text.to_owned(),
            Self::Plain => return text.to_owned(),
            Self::Good => "32",
            Self::Warn => "33",
            Self::Bad => "31",
            Self::Dim => "2",
        };
        format!("\x1b[{code}m{text}\x1b[0m")
    }
}

/// One cell of a table, or one value of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cell {
    text: String,
    tone: Tone,
}

impl Cell {
    /// Control characters are replaced with `\u{FFFD}`, because a malicious issuer can send them.
    pub fn new(text: impl Into<String>, tone: Tone) -> Self {
        let text = text.into().replace(char::is_control, "\u{FFFD}");
        Self { text, tone }
    }

    /// An empty cell: `-`.
    pub fn none() -> Self {
        Self::new("-", Tone::Dim)
    }

    /// The content without colors.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Its colour.
    pub fn tone(&self) -> Tone {
        self.tone
    }

    fn width(&self) -> usize {
        self.text.chars().count()
    }

    /// The text with `width` characters; a longer text is cut and ends in `…`.
    fn fitted(&self, width: usize, pad: bool, color: bool) -> String {
        let length = self.width();
        let text = if length > width {
            let cut: String = self.text.chars().take(width.saturating_sub(1)).collect();
            format!("{cut}…")
        } else if pad {
            format!("{}{}", self.text, " ".repeat(width - length))
        } else {
            self.text.clone()
        };
        self.tone.paint(&text, color)
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Self::new(text, Tone::Plain)
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self::new(text, Tone::Plain)
    }
}

impl From<u64> for Cell {
    fn from(number: u64) -> Self {
        number.to_string().into()
    }
}

impl<T: Into<Cell>> From<Option<T>> for Cell {
    fn from(value: Option<T>) -> Self {
        value.map_or_else(Self::none, Into::into)
    }
}

/// The cells of a row, each with the title of its column.
pub type Row = Vec<(&'static str, Cell)>;

fn cells(row: Row) -> Vec<Cell> {
    row.into_iter().map(|(_, cell)| cell).collect()
}

fn remove_empty_columns(rows: &mut [Row]) {
    let filled = rows.iter().flatten().filter(|(_, c)| *c != Cell::none());
    let titles = BTreeSet::from_iter(filled.map(|(title, _)| *title));
    for row in rows {
        row.retain(|(title, _)| titles.contains(title));
    }
}

/// The format of a page.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style {
    /// The width of the terminal in characters. `None`: tables are not cut.
    pub width: Option<usize>,
    /// Whether tones are shown as colours.
    pub color: bool,
}

impl Style {
    /// The style for standard output. Without a terminal, there are neither colours nor a width;
    /// `NO_COLOR` turns colours off.
    pub fn of_stdout() -> Self {
        let stdout = std::io::stdout();
        let terminal = stdout.is_terminal();
        let columns = rustix::termios::tcgetwinsize(&stdout).map_or(0, |size| size.ws_col);
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|v| v == "dumb");
        Self {
            width: (terminal && columns > 0).then_some(columns.into()),
            color: terminal && !no_color && !dumb,
        }
    }
}

/// How much a page says. A view describes all forms at once, with [`Page::details`] and
/// [`Page::summary`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// Everything, in the layout on which scripts rely.
    #[default]
    Full,
    /// Only the result and the next step, at a terminal.
    Short,
}

/// A text that grows line by line.
#[derive(Clone, Debug)]
pub struct Page {
    style: Style,
    form: Form,
    now_ms: u64,
    text: String,
}

impl Page {
    /// An empty page. Relative times are relative to `now_ms`.
    pub fn new(style: Style, now_ms: u64) -> Self {
        Self {
            style,
            form: Form::Full,
            now_ms,
            text: String::new(),
        }
    }

    /// The same page in another form.
    #[must_use]
    pub fn in_form(self, form: Form) -> Self {
        Self { form, ..self }
    }

    /// How much it says.
    pub fn form(&self) -> Form {
        self.form
    }

    /// Adds what the short form leaves out.
    pub fn details(&mut self, render: impl FnOnce(&mut Self)) {
        if self.form != Form::Short {
            render(self);
        }
    }

    /// Adds a line that only the short form has, in place of the details.
    pub fn summary(&mut self, line: impl Into<Cell>) {
        if self.form == Form::Short {
            self.line(line);
        }
    }

    /// A cell that is empty in the short form, which leaves out its column or its field.
    pub fn detail(&self, cell: impl Into<Cell>) -> Cell {
        if self.form == Form::Short {
            Cell::none()
        } else {
            cell.into()
        }
    }

    /// Like [`fields`](Self::fields), but the short form leaves out the empty ones.
    pub fn filled_fields(&mut self, mut fields: Row) {
        if self.form == Form::Short {
            fields.retain(|(_, cell)| *cell != Cell::none());
        }
        self.fields(&fields);
    }

    /// Sets the time to which relative times are relative, usually the cluster clock.
    pub fn set_now(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    /// All that was written.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Adds a line.
    pub fn line(&mut self, line: impl Into<Cell>) {
        let cell: Cell = line.into();
        let text = cell.tone.paint(&cell.text, self.style.color);
        let _ = writeln!(self.text, "{text}");
    }

    /// Adds a list of names and aligned values.
    pub fn fields(&mut self, fields: &[(&str, Cell)]) {
        let names = fields.iter().map(|(name, _)| name.chars().count());
        let width = names.max().unwrap_or(0);
        for (name, cell) in fields {
            let value = cell.tone.paint(&cell.text, self.style.color);
            let line = format!("{name:width$}  {value}");
            let _ = writeln!(self.text, "{}", line.trim_end());
        }
    }

    /// Adds a table that fits the terminal, with one row for each item, or the text `empty` if
    /// there are none. The short form has no column that is empty in every row.
    pub fn table<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        empty: &str,
        row: impl Fn(T, &Self) -> Row,
    ) {
        let mut rows: Vec<Row> = items.into_iter().map(|item| row(item, self)).collect();
        if self.form == Form::Short {
            remove_empty_columns(&mut rows);
        }

        let Some(first) = rows.first() else {
            return self.line(Cell::new(empty, Tone::Dim));
        };
        let titles = first.iter().map(|(title, _)| Cell::new(*title, Tone::Dim));
        let mut lines: Vec<Vec<Cell>> = vec![titles.collect()];
        lines.extend(rows.into_iter().map(cells));
        let widths = self.widths(&lines);
        for line in &lines {
            self.row(line, &widths);
        }
    }

    /// Adds a single row without titles and alignment, for output that is written continuously.
    pub fn single_row(&mut self, row: Row) {
        let cells = cells(row);
        let widths: Vec<usize> = cells.iter().map(Cell::width).collect();
        self.row(&cells, &widths);
    }

    /// The width of each column.
    fn widths(&self, lines: &[Vec<Cell>]) -> Vec<usize> {
        let mut widths = vec![0; lines[0].len()];
        for line in lines {
            for (width, cell) in widths.iter_mut().zip(line) {
                *width = (*width).max(cell.width());
            }
        }
        let Some(terminal) = self.style.width else {
            return widths;
        };
        let gaps = 2 * widths.len().saturating_sub(1);
        while widths.iter().sum::<usize>() + gaps > terminal {
            let widest = widths.iter_mut().max_by_key(|width| **width);
            match widest {
                Some(width) if *width > COLUMN_MIN => *width -= 1,
                Some(_) | None => break,
            }
        }
        widths
    }

    fn row(&mut self, cells: &[Cell], widths: &[usize]) {
        let last = cells.len().saturating_sub(1);
        for (i, (cell, width)) in cells.iter().zip(widths).enumerate() {
            let gap = if i == last { "\n" } else { "  " };
            let text = cell.fitted(*width, i != last, self.style.color);
            let _ = write!(self.text, "{text}{gap}");
        }
    }

    /// A relative time: "in 41 min", "3 s ago".
    pub fn when(&self, at_ms: u64) -> String {
        if at_ms.abs_diff(self.now_ms) < 1_000 {
            "now".to_owned()
        } else if at_ms > self.now_ms {
            format!("in {}", span(at_ms - self.now_ms))
        } else {
            format!("{} ago", span(self.now_ms - at_ms))
        }
    }

    /// Time since `at_ms` in milliseconds; 0 if it is in the future.
    pub fn age(&self, at_ms: u64) -> u64 {
        self.now_ms.saturating_sub(at_ms)
    }

    /// A relative time, or `-` for `None`.
    pub fn when_any(&self, at_ms: Option<u64>) -> Cell {
        at_ms.map(|at| self.when(at)).into()
    }

    /// The expiry of a value as a relative time, or "never" for `None`.
    pub fn end(&self, at_ms: Option<u64>) -> Cell {
        match at_ms {
            None => "never".into(),
            Some(at) if at <= self.now_ms => Cell::new(self.when(at), Tone::Bad),
            Some(at) => self.when(at).into(),
        }
    }
}

/// A duration in one or two units: "30 s", "2 h 5 min".
pub fn span(ms: u64) -> String {
    let (s, m, h, d) = (ms / 1_000, ms / 60_000, ms / 3_600_000, ms / 86_400_000);
    match () {
        () if s < 1 => format!("{ms} ms"),
        () if s < 120 => format!("{s} s"),
        () if m < 90 => format!("{m} min"),
        () if h < 48 && m % 60 > 0 => format!("{h} h {} min", m % 60),
        () if h < 48 => format!("{h} h"),
        () => format!("{d} days"),
    }
}

/// The time in RFC 3339, UTC, in seconds.
pub fn absolute(at_ms: u64) -> String {
    let seconds = i64::try_from(at_ms / 1_000).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).map_or_else(|_| at_ms.to_string(), |at| at.to_string())
}

/// The wall clock in milliseconds since 1970.
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, evermint_core::time::millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(width: Option<usize>, color: bool) -> Page {
        Page::new(Style { width, color }, 10_000_000)
    }

    fn add_table(page: &mut Page) {
        let rows = [
            ("a", Cell::new("fresh", Tone::Good), "short"),
            (
                "longer-name",
                Cell::new("retrying", Tone::Warn),
                "the issuer answered 503 Service Unavailable",
            ),
        ];
        page.table(rows, "none", |(name, verdict, cause), _| {
            vec![
                ("NAME", name.into()),
                ("VERDICT", verdict),
                ("CAUSE", cause.into()),
            ]
        });
    }

    #[test]
    fn a_table_aligns_its_columns() {
        let mut page = page(None, false);
        add_table(&mut page);
        assert_eq!(
            page.text(),
            "NAME         VERDICT   CAUSE\n\
             a            fresh     short\n\
             longer-name  retrying  the issuer answered 503 Service Unavailable\n"
        );
    }

    #[test]
    fn a_table_is_cut_to_the_terminal() {
        let mut page = page(Some(40), false);
        add_table(&mut page);
        assert_eq!(
            page.text(),
            "NAME         VERDICT   CAUSE\n\
             a            fresh     short\n\
             longer-name  retrying  the issuer answe…\n"
        );
        assert!(page.text().lines().all(|l| l.chars().count() <= 40));
    }

    #[test]
    fn colours_do_not_disturb_the_columns() {
        let (mut plain, mut colored) = (page(Some(40), false), page(Some(40), true));
        for page in [&mut plain, &mut colored] {
            add_table(page);
        }
        assert!(colored.text().contains("\x1b[32mfresh   \x1b[0m"));
        let mut stripped = colored.text().to_owned();
        for code in ["\x1b[32m", "\x1b[33m", "\x1b[2m", "\x1b[0m"] {
            stripped = stripped.replace(code, "");
        }
        assert_eq!(stripped, plain.text());
    }

    #[test]
    fn an_empty_table_says_so() {
        let mut page = page(None, false);
        page.table([(); 0], "no providers", |(), _| Row::new());
        assert_eq!(page.text(), "no providers\n");
    }

    #[test]
    fn fields_are_aligned() {
        let mut page = page(None, false);
        page.fields(&[("name", "x".into()), ("workspace", Cell::none())]);
        assert_eq!(page.text(), "name       x\nworkspace  -\n");
    }

    #[test]
    fn only_the_short_form_has_the_summary_in_place_of_the_details() {
        for (form, expected) in [
            (Form::Full, "done\ndetail\n"),
            (Form::Short, "done\nsummary\n"),
        ] {
            let mut page = page(None, false).in_form(form);
            page.line("done");
            page.details(|page| page.line("detail"));
            page.summary("summary");
            assert_eq!(page.text(), expected, "{form:?}");
        }
    }

    #[test]
    fn only_the_short_form_leaves_out_details_and_empty_columns() {
        for (form, expected) in [
            (
                Form::Full,
                "NAME  ID  RULE\na     7   -\nname  a\nid    7\n",
            ),
            (Form::Short, "NAME\na\nname  a\n"),
        ] {
            let mut page = page(None, false).in_form(form);
            page.table(["a"], "", |name, page| {
                vec![
                    ("NAME", name.into()),
                    ("ID", page.detail(7)),
                    ("RULE", Cell::none()),
                ]
            });
            page.filled_fields(vec![("name", "a".into()), ("id", page.detail(7))]);
            assert_eq!(page.text(), expected, "{form:?}");
        }
    }

    #[test]
    fn an_issuers_words_cannot_steer_the_terminal() {
        let mut page = page(None, true);
        page.line("evil \x1b[2J\r\n");
        assert_eq!(page.text(), "evil \u{FFFD}[2J\u{FFFD}\u{FFFD}\n");
    }

    #[test]
    fn times_are_told_as_people_tell_them() {
        let page = page(None, false);
        for (at, told) in [
            (10_000_400, "now"),
            (10_030_000, "in 30 s"),
            (12_460_000, "in 41 min"),
            (9_997_000, "3 s ago"),
            (17_200_000, "in 2 h"),
            (17_500_000, "in 2 h 5 min"),
            (300_000_000, "in 3 days"),
        ] {
            assert_eq!(page.when(at), told);
        }
        assert_eq!(page.end(None), "never".into());
        assert_eq!(page.end(Some(9_990_000)), Cell::new("10 s ago", Tone::Bad));
        assert_eq!(absolute(1_784_160_000_123), "2026-07-16T00:00:00Z");
    }
}
