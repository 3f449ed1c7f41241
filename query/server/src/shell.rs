//! The interactive shell, with multi-line statements, history and completion.

use std::borrow::Cow;
use std::io::{self, Write as _};
use std::path::PathBuf;

use pyralog_query::output::{Format, Printer, plain};
use pyralog_query::{Bridge, Failure, Settings, Status};
use pyralog_tables::parse;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Editor, Helper};

use crate::client::LocalSession;

const HELP: &str = "\
  SELECT …;        a statement ends with a semicolon
  \\d               list the logs and views
  \\d NAME          show the columns of a log or file
  \\f FORMAT        set the output format: table, json or csv
  \\q               quit; Ctrl-C only cancels the running query";

/// The keywords, functions and system columns that are completed in addition to table and field names.
const WORDS: &str = "SELECT FROM WHERE GROUP BY ORDER LIMIT HAVING JOIN LEFT ON AS AND OR NOT IN IS NULL LIKE BETWEEN CASE WHEN \
THEN ELSE END DISTINCT UNION ALL WITH EXPLAIN ANALYZE COPY TO INTERVAL DESC count sum avg min max date_trunc now _partition _offset \
_time _key _headers value";

/// The line editor's helper, which completes words and detects the end of a statement.
#[derive(Default)]
struct Language {
    names: Vec<String>,
}

impl Helper for Language {}
impl Hinter for Language {
    type Hint = String;
}
impl Highlighter for Language {
    fn highlight_prompt<'b, 's: 'b, 'p: 'b>(&'s self, prompt: &'p str, _: bool) -> Cow<'b, str> {
        Cow::Borrowed(prompt)
    }
}

impl Validator for Language {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(if is_complete(context.input()) {
            ValidationResult::Valid(None)
        } else {
            ValidationResult::Incomplete
        })
    }
}

/// Returns whether the input is a backslash command or ends with a complete statement.
fn is_complete(input: &str) -> bool {
    let input = input.trim();
    input.is_empty() || input.starts_with('\\') || input.ends_with(';')
}

impl Completer for Language {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(completed(&self.names, &line[..at]))
    }
}

/// Returns the start of the last word of a line, and the completions of that word.
fn completed(names: &[String], line: &str) -> (usize, Vec<String>) {
    let start = line
        .rfind(|c: char| !c.is_alphanumeric() && c != '_')
        .map_or(0, |at| at + line[at..].chars().next().map_or(0, char::len_utf8));
    let begun = line[start..].to_lowercase();
    let words = names.iter().map(String::as_str).chain(WORDS.split(' '));
    let mut found: Vec<String> =
        words.filter(|word| word.to_lowercase().starts_with(&begun)).map(str::to_owned).collect();
    found.sort_unstable();
    found.dedup();
    (start, found)
}

/// Returns the path of the history file.
fn history() -> Option<PathBuf> {
    let folder = crate::args::folder("XDG_STATE_HOME", ".local/state")?;
    std::fs::create_dir_all(&folder).ok()?;
    Some(folder.join("sql-history"))
}

/// The state of a running shell.
struct Shell<'a> {
    bridge: Bridge,
    session: LocalSession,
    settings: &'a Settings,
    format: Format,
    width: Option<usize>,
}

/// Reads and runs statements until the input ends. Each failure is passed to `report_failure` with its SQL text.
///
/// # Errors
/// Fails if the terminal cannot be used.
pub(crate) fn run(
    settings: &Settings,
    database: Option<String>,
    (format, width): (Format, Option<usize>),
    report_failure: impl Fn(&Failure, &str),
) -> Result<(), Failure> {
    let unusable = |error: ReadlineError| {
        Failure::new(Status::Failure, format!("cannot read from the terminal: {error}"))
    };
    let mut editor = Editor::<Language, DefaultHistory>::new().map_err(unusable)?;
    let history = history();
    if let Some(path) = &history {
        editor.load_history(path).ok(); // The file does not exist on first use.
    }
    let bridge = crate::bridge(settings)?;
    let session = LocalSession::new(settings, &bridge, database)?;
    let mut shell = Shell { bridge, session, settings, format, width };
    println!("\\? for help, \\q to quit");
    editor.set_helper(Some(Language { names: shell.names() }));
    loop {
        let input = match editor.readline("sql> ") {
            Ok(input) => input,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(unusable(error)),
        };
        let input = input.trim();
        if input.is_empty() {
            continue;
        }
        if matches!(input, "\\q" | "quit;" | "exit;") {
            break;
        }
        editor.add_history_entry(input).map_err(unusable)?;
        if let Some(path) = &history {
            editor.save_history(path).ok(); // The history is not essential.
        }
        if let Err(failure) = shell.execute(input)
            && failure.status() != Status::Ok
        {
            report_failure(&failure, input);
        }
        editor.set_helper(Some(Language { names: shell.names() }));
    }
    shell.bridge.run(None, shell.session.close())
}

impl Shell<'_> {
    fn execute(&mut self, input: &str) -> Result<(), Failure> {
        let command = input.trim_end_matches(';').trim();
        let sql = match command.split_once(' ').unwrap_or((command, "")) {
            ("\\?", _) => {
                println!("{HELP}");
                return Ok(());
            }
            ("\\d", "") => {
                self.tables()?.iter().for_each(|name| println!("{}", plain(name)));
                return Ok(());
            }
            ("\\d", name) => format!("DESCRIBE {}", name.trim()),
            ("\\f", format) => {
                self.format = match format.trim() {
                    "table" => Format::Table,
                    "json" => Format::Json,
                    "csv" => Format::Csv,
                    _ => return Err(Failure::usage("the format must be table, json or csv")),
                };
                return Ok(());
            }
            (other, _) if other.starts_with('\\') => {
                return Err(
                    Failure::usage(format!("unknown command {other}")).hint("type \\? for help")
                );
            }
            _ => input.to_owned(),
        };
        let mut printer =
            Printer::new(io::stdout().lock(), self.format, self.width, self.settings.rows);
        for statement in parse(&sql)? {
            let result =
                self.bridge.run(self.settings.time, self.session.run(&statement, &mut printer));
            crate::report_warnings(&mut self.session.engine, self.format);
            result?;
        }
        io::stdout().flush().ok(); // A closed terminal is detected by the next read.
        Ok(())
    }

    fn tables(&mut self) -> Result<Vec<String>, Failure> {
        let mut tables = Vec::new();
        self.bridge.run(None, async {
            tables = self.session.engine.tables().await?;
            Ok(())
        })?;
        Ok(tables)
    }

    /// Returns the table and field names for completion. Table names are omitted if the server is unavailable.
    fn names(&mut self) -> Vec<String> {
        let mut names = self.tables().unwrap_or_default();
        names.extend(self.session.engine.fields());
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_ends_with_a_semicolon_and_a_command_with_its_line() {
        for complete in ["", "\\d", "SELECT 1;", "SELECT\n1 ; "] {
            assert!(is_complete(complete), "{complete}");
        }
        assert!(!is_complete("SELECT 1\nFROM"));
    }

    #[test]
    fn the_last_word_is_completed_in_any_case() {
        let names = ["access".to_owned(), "userId".to_owned()];
        assert_eq!(completed(&names, "SELECT USER"), (7, vec!["userId".to_owned()]));
        assert_eq!(completed(&names, "select count(dist"), (13, vec!["DISTINCT".to_owned()]));
        assert!(completed(&names, "").1.len() > 40);
    }
}
