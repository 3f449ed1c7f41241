//! Prints the output of commands. Tables, lines and JSON go to standard output. Notes and errors go to standard
//! error, so that a pipe carries only the requested data.
//!
//! Names, keys, paths and server messages are untrusted, so all text passes through [`escape`](fn@visible), [`plain`]
//! or [`for_terminal`]. Characters that could move the cursor, clear the screen or change the text direction are
//! printed as numeric escapes. Only the colours of [`TextStyle`] pass through.

mod escape;

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use pyralog_text::exit::{Failure, Status};
use pyralog_text::table::{self, GAP};
use serde_json::{Value, json};
use terminal_size::{Height, Width, terminal_size_of};

use crate::args::ColorWhen;
pub(crate) use escape::plain;
use escape::{for_terminal, json_text, message, visible, wrapped};

/// The semantic style of a piece of text. The terminal determines its appearance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextStyle {
    /// A heading or an important number.
    Strong,
    /// A success.
    Good,
    /// A warning.
    Caution,
    /// An error.
    Bad,
    /// Secondary information.
    Faint,
    /// A command or other text to type.
    Code,
}

/// The output format: text for people, or JSON for programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutputMode {
    Text,
    Json,
}

/// The output format and terminal properties of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    form: OutputMode,
    stdout_color: bool,
    stderr_color: bool,
    stderr_terminal: bool,
    /// The terminal width of standard output in columns, if it is a terminal.
    width: Option<u16>,
    /// The terminal width of standard error in columns, if it is a terminal.
    note_width: Option<u16>,
}

#[expect(
    clippy::unused_self,
    reason = "all printing goes through an `Output`, which holds the format"
)]
impl Output {
    /// Creates an `Output` from the flags, the environment and the terminal's properties.
    pub(crate) fn new(json: bool, color: ColorWhen) -> Self {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let decide = |terminal: bool| match color {
            ColorWhen::Always => true,
            ColorWhen::Never => false,
            ColorWhen::Auto => terminal && !no_color && !dumb,
        };
        let stderr_terminal = io::stderr().is_terminal();
        Self {
            form: if json { OutputMode::Json } else { OutputMode::Text },
            stdout_color: decide(io::stdout().is_terminal()),
            stderr_color: decide(stderr_terminal),
            stderr_terminal: stderr_terminal && !dumb,
            width: columns(terminal_size_of(io::stdout())),
            note_width: columns(terminal_size_of(io::stderr())),
        }
    }

    /// Returns whether JSON output was requested.
    pub(crate) fn json(self) -> bool {
        self.form == OutputMode::Json
    }

    /// Returns whether standard error is a terminal in text mode, so that a progress bar is useful.
    pub(crate) fn is_interactive(self) -> bool {
        self.stderr_terminal && self.form == OutputMode::Text
    }

    /// Returns whether colours are enabled for standard error.
    pub(crate) fn stderr_color(self) -> bool {
        self.stderr_color
    }

    /// Writes `text` and a newline to standard output and flushes. On a terminal, long lines wrap at word boundaries.
    ///
    /// # Errors
    /// Fails if standard output cannot be written. A closed pipe ends the command silently.
    pub(crate) fn line(self, text: &str) -> Result<(), Failure> {
        self.put(&wrapped(&visible(text), self.width))
    }

    fn put(self, text: &str) -> Result<(), Failure> {
        let mut out = stdout();
        writeln!(out, "{text}").and_then(|()| out.flush()).map_err(|error| Failure::output(&error))
    }

    /// Writes `bytes` to standard output and flushes. A pipe or file receives them unmodified. On a terminal, control
    /// characters other than newline and tab are escaped.
    ///
    /// # Errors
    /// Fails like [`Output::line`].
    pub(crate) fn bytes(self, bytes: &[u8]) -> Result<(), Failure> {
        let mut out = stdout();
        let bytes = if out.is_terminal() { for_terminal(bytes) } else { Cow::Borrowed(bytes) };
        out.write_all(&bytes).and_then(|()| out.flush()).map_err(|error| Failure::output(&error))
    }

    /// Writes `value` as one JSON document: on a single line to a pipe, or indented on a terminal.
    ///
    /// # Errors
    /// Fails like [`Output::line`].
    pub(crate) fn document(self, value: &Value) -> Result<(), Failure> {
        let is_terminal = io::stdout().is_terminal();
        let text = if is_terminal { format!("{value:#}") } else { value.to_string() };
        self.put(&json_text(&text))
    }

    /// Writes an informational line to standard error. Write errors are ignored.
    pub(crate) fn note(self, text: &str) {
        // A closed standard error must not abort the command.
        writeln!(io::stderr().lock(), "{}", wrapped(&visible(text), self.note_width)).ok();
    }

    /// Writes `text` to standard error after a highlighted `label`, such as `note:`.
    pub(crate) fn caution(self, label: &str, text: &str) {
        self.note(&format!("{} {text}", self.paint_note(TextStyle::Caution, label)));
    }

    /// Checks that the user can be asked to confirm `action`, unless `--yes` has already confirmed it.
    ///
    /// # Errors
    /// Fails with a usage error if standard input is not a terminal, or with `--json`.
    pub(crate) fn require_confirmable(self, action: &str, yes: bool) -> Result<(), Failure> {
        if yes || (!self.json() && io::stdin().is_terminal()) {
            return Ok(());
        }
        Err(Failure::usage(format!("{action} requires --yes in non-interactive mode"))
            .hint("confirmation cannot be requested without a terminal or with --json"))
    }

    /// Writes `prompt` to standard error, and returns whether the user then types `expected`.
    ///
    /// # Errors
    /// Fails if standard input cannot be read.
    pub(crate) fn confirm(self, prompt: &str, expected: &str) -> Result<bool, Failure> {
        self.note(prompt);
        let mut answer = String::new();
        io::stdin()
            .read_line(&mut answer)
            .map_err(|error| Failure::failed(format!("cannot read the confirmation: {error}")))?;
        Ok(answer.trim() == expected)
    }

    /// Writes a table with a header, aligned columns and right-aligned numbers. Text wraps if the terminal is too
    /// narrow.
    ///
    /// # Errors
    /// Fails like [`Output::line`].
    pub(crate) fn table(self, header: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
        self.table_without(&[], header, rows)
    }

    /// Writes a table like [`Output::table`]. If the terminal is too narrow, the columns in `optional` are omitted, in
    /// that order, before any text is wrapped. A note below the table names the omitted columns.
    ///
    /// # Errors
    /// Fails like [`Output::line`].
    pub(crate) fn table_without(
        self,
        optional: &[&str],
        header: &[&str],
        rows: &[Vec<String>],
    ) -> Result<(), Failure> {
        let columns = self.columns(optional, header, rows);
        let pick = |cells: &[String]| columns.iter().map(|at| plain(&cells[*at])).collect();
        let rows: Vec<Vec<String>> = rows.iter().map(|row| pick(row)).collect();
        let titles: Vec<&str> = columns.iter().map(|at| header[*at]).collect();
        self.line(&self.table_text(&titles, &rows))?;
        let hidden = (0..header.len()).filter(|at| !columns.contains(at));
        let hidden: Vec<&str> = hidden.map(|at| header[at]).collect();
        if hidden.is_empty() {
            return Ok(());
        }
        let note = format!("not shown: {}; use --json to see all columns", hidden.join(", "));
        self.line(&self.paint(TextStyle::Faint, &note))
    }

    /// Returns the indexes of the columns to show, omitting as few optional columns as possible to fit the terminal.
    fn columns(self, optional: &[&str], header: &[&str], rows: &[Vec<String>]) -> Vec<usize> {
        let mut columns: Vec<usize> = (0..header.len()).collect();
        let Some(width) = self.width else { return columns };
        let gap = usize::from(GAP);
        let width_of = |at: usize| {
            let cells = rows.iter().map(|row| plain(&row[at]).chars().count());
            cells.chain([header[at].len()]).max().unwrap_or(0) + gap
        };
        for title in optional {
            if columns.iter().map(|at| width_of(*at)).sum::<usize>() <= usize::from(width) + gap {
                break;
            }
            columns.retain(|at| header[*at] != *title);
        }
        columns
    }

    /// Returns `text` styled with `tone` for standard output.
    pub(crate) fn paint(self, tone: TextStyle, text: &str) -> String {
        painted(self.stdout_color, tone, text)
    }

    /// Returns `text` styled with `tone` for standard error.
    pub(crate) fn paint_note(self, tone: TextStyle, text: &str) -> String {
        painted(self.stderr_color, tone, text)
    }

    /// Prints a command's final error to standard error, as text with a hint or as a JSON object.
    pub(crate) fn failure(self, failure: &Failure) {
        if failure.status() == Status::Ok {
            return;
        }
        if self.form == OutputMode::Json {
            let error = json!({ "error": {
                "status": failure.status().word(),
                "exit_code": failure.status() as u8,
                "message": failure.message(),
                "hint": failure.advice(),
            }});
            writeln!(io::stderr().lock(), "{}", json_text(&error.to_string())).ok(); // Ignored, as in `note`.
            return;
        }
        let text = message(failure.message());
        self.note(&format!("{} {text}", self.paint_note(TextStyle::Bad, "error:")));
        if let Some(hint) = failure.advice() {
            self.note(&format!("{}  {}", self.paint_note(TextStyle::Code, "hint:"), message(hint)));
        }
    }

    fn table_text(self, header: &[&str], rows: &[Vec<String>]) -> String {
        let is_numeric = |column: usize| {
            !rows.is_empty()
                && rows.iter().all(|row| row.get(column).is_some_and(|cell| numeric(cell)))
        };
        let mut lines = table::lines(header, rows, self.width, is_numeric);
        if let Some(first) = lines.first_mut() {
            *first = self.paint(TextStyle::Strong, first);
        }
        lines.join("\n")
    }
}

/// Returns the terminal's width, or `None` if there is no terminal or it reports no width.
fn columns(size: Option<(Width, Height)>) -> Option<u16> {
    size.map(|(Width(columns), _)| columns).filter(|columns| *columns > 0)
}

/// Returns whether a cell is a quantity, which starts with a digit and ends with a digit or a unit.
fn numeric(cell: &str) -> bool {
    let mut words = cell.split(' ');
    let number = words.next().unwrap_or_default();
    let digits = number.trim_start_matches(['-', '≤']);
    let digits = digits.trim_end_matches("/s");
    let counts = |c: char| c.is_ascii_digit() || matches!(c, ',' | '.' | '%');
    (cell == "-" || (!digits.is_empty() && digits.chars().all(counts))) && words.count() <= 1
}

fn painted(color: bool, tone: TextStyle, text: &str) -> String {
    if !color {
        return text.to_owned();
    }
    let code = match tone {
        TextStyle::Strong => "1",
        TextStyle::Good => "32",
        TextStyle::Caution => "33",
        TextStyle::Bad => "1;31",
        TextStyle::Faint => "2",
        TextStyle::Code => "36",
    };
    format!("\u{1b}[{code}m{text}\u{1b}[0m")
}

/// Whether the command has started to print its result.
static HAS_PRINTED: AtomicBool = AtomicBool::new(false);

fn stdout() -> io::StdoutLock<'static> {
    HAS_PRINTED.store(true, Ordering::Relaxed);
    io::stdout().lock()
}

/// Returns whether anything has been written to standard output.
pub(crate) fn has_printed() -> bool {
    HAS_PRINTED.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Output = Output {
        form: OutputMode::Text,
        stdout_color: false,
        stderr_color: false,
        stderr_terminal: false,
        width: None,
        note_width: None,
    };

    fn longest(text: &str) -> usize {
        text.lines().map(|line| line.chars().count()).max().unwrap_or(0)
    }

    #[test]
    fn a_table_leaves_out_what_is_optional_before_it_wraps_and_never_cuts_a_number() {
        let name = "a-log-with-a-long-name.".repeat(3);
        let rows = [vec![name.clone(), "12,345,678".into(), "2026-01-01 00:00:00".into()]];
        let header = ["NAME", "RECORDS", "CREATED"];
        let columns = |width| Output { width, ..PLAIN }.columns(&["CREATED"], &header, &rows);
        assert_eq!(columns(None), [0, 1, 2]);
        assert_eq!(columns(Some(102)), [0, 1, 2]);
        assert_eq!(columns(Some(101)), [0, 1]);
        let narrow = Output { width: Some(40), ..PLAIN };
        let picked = [rows[0][..2].to_vec()];
        let text = narrow.table_text(&header[..2], &picked);
        assert!(longest(&text) <= 40 && text.contains("12,345,678"), "{text}");
        let letters: String =
            text.lines().skip(1).map(|line| line.get(..24).unwrap_or(line).trim()).collect();
        assert!(letters.starts_with("a-log-with-a-long-name.") && letters.len() > 60, "{text}");
    }

    #[test]
    fn a_table_aligns_words_left_and_numbers_right() {
        let rows = [
            vec!["access".to_owned(), "1,200".to_owned(), "4.00 MB".to_owned()],
            vec!["a".to_owned(), "3".to_owned(), "12 B".to_owned()],
        ];
        assert_eq!(
            PLAIN.table_text(&["NAME", "RECORDS", "SIZE"], &rows),
            "NAME    RECORDS     SIZE\naccess    1,200  4.00 MB\na             3     12 B"
        );
    }

    #[test]
    fn a_table_without_rows_is_its_header() {
        assert_eq!(PLAIN.table_text(&["NAME", "SIZE"], &[]), "NAME  SIZE");
    }

    #[test]
    fn colour_is_added_only_where_asked() {
        assert_eq!(painted(false, TextStyle::Bad, "x"), "x");
        assert_eq!(painted(true, TextStyle::Good, "x"), "\u{1b}[32mx\u{1b}[0m");
    }
}
