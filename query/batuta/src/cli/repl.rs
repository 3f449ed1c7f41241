//! The REPL, with multi-line input, history and completion.

use std::env;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Editor, Helper};

use super::Session;
use crate::error::{ErrorKind, Result, Source, error};
use crate::reader::{Reader, is_delimiter};
use crate::{Limits, Meter};

pub(super) fn run(session: &mut Session) -> Result<()> {
    if io::stdin().is_terminal() { interactive(session) } else { piped(session) }
}

fn interactive(session: &mut Session) -> Result<()> {
    let unusable = |cause: ReadlineError| error!(Host, "cannot read from the terminal: {cause}");
    let mut editor = Editor::<Names, DefaultHistory>::new().map_err(unusable)?;
    let history = history_path();
    if let Some(path) = &history {
        editor.load_history(path).ok(); // The file does not exist on first use.
    }
    session.catch_interrupts()?;
    session.console.write("Tab completes a name, Ctrl-C stops an evaluation, Ctrl-D quits\n")?;
    loop {
        editor.set_helper(Some(Names(session.interpreter.names())));
        let input = match editor.readline(&format!("{}> ", session.interpreter.namespace())) {
            Ok(input) => input,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(cause) => return Err(unusable(cause)),
        };
        editor.add_history_entry(&input).map_err(unusable)?;
        if let Some(path) = &history {
            editor.save_history(path).ok(); // The history is not essential.
        }
        session.interpreter.cancellation().reset();
        evaluate(session, input);
    }
}

/// Evaluates standard input without prompts. An error does not end the input, but decides the exit code.
fn piped(session: &mut Session) -> Result<()> {
    let (mut input, mut is_clean) = (String::new(), true);
    while let Some(line) = session.console.read_line()? {
        input.extend([&line, "\n"]);
        if first_error(&input) != Some(ErrorKind::Incomplete) {
            is_clean &= evaluate(session, std::mem::take(&mut input));
        }
    }
    is_clean &= evaluate(session, input);
    if is_clean { Ok(()) } else { Err(error!(Panic, "some forms have failed")) }
}

/// Prints the value or the error of an input. Returns whether it has succeeded.
fn evaluate(session: &mut Session, input: String) -> bool {
    let mut reader = Reader::new(Source::new("repl", input.clone()));
    if matches!(reader.next("", &mut Meter::new(session.limits)), Ok(None)) {
        return true;
    }
    let value = session.interpreter.eval(Source::new("repl", input), &mut session.console);
    let outcome = value.and_then(|value| session.print(&value));
    outcome.inspect_err(|error| session.console.report(error)).is_ok()
}

/// Reads an input without evaluating it.
fn first_error(input: &str) -> Option<ErrorKind> {
    let (mut reader, mut meter) =
        (Reader::new(Source::new("", input)), Meter::new(Limits::default()));
    std::iter::from_fn(|| reader.next("", &mut meter).transpose())
        .find_map(Result::err)
        .map(|error| error.kind())
}

fn history_path() -> Option<PathBuf> {
    let state = env::var_os("XDG_STATE_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
    let directory = state.or_else(|| Some(env::home_dir()?.join(".local/state")))?.join("pyralog");
    std::fs::create_dir_all(&directory).ok()?;
    Some(directory.join("batuta-history"))
}

/// The names that can be completed.
struct Names(Vec<String>);

impl Names {
    /// Returns the start of the last word of a line, and the names that begin with that word.
    fn completions(&self, line: &str) -> (usize, Vec<String>) {
        let word = line.rsplit(|c| is_delimiter(c) || c == '\'').next().unwrap_or(line);
        let names =
            self.0.iter().filter(|name| name.starts_with(word) && !name.starts_with("internal/"));
        (line.len() - word.len(), names.cloned().collect())
    }
}

impl Completer for Names {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.completions(&line[..at]))
    }
}

impl Validator for Names {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(match first_error(context.input()) {
            Some(ErrorKind::Incomplete) => ValidationResult::Incomplete,
            _ => ValidationResult::Valid(None),
        })
    }
}

impl Hinter for Names {
    type Hint = String;
}

impl Highlighter for Names {}

impl Helper for Names {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Interpreter;

    #[test]
    fn the_last_word_is_completed_with_visible_names() {
        let names = Names(Interpreter::new(Limits::default()).names());
        assert_eq!(names.completions("(é (str/upp"), (5, vec!["str/upper-case".to_owned()]));
        assert_eq!(names.completions("(internal"), (1, vec![]));
    }
}
