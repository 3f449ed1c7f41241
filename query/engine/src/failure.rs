//! Why a statement did not succeed: exit code, message, the place in the SQL, and what to do.

mod sqlstate;

use std::fmt::Write as _;

use datafusion::arrow::error::ArrowError;
use datafusion::common::{Column, DataFusionError, Diagnostic, SchemaError};
use datafusion::parquet::errors::ParquetError;
use datafusion::sql::sqlparser::parser::ParserError;
use pyralog_client::{ClientError, ErrorCode, ErrorReply};
pub use pyralog_text::exit::Status;
use serde_json::{Value, json};

use crate::error::{Misfit, cause};

/// A place in the SQL: line and column from 1, and how many characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceSpan {
    /// The line, counted from 1.
    pub line: usize,
    /// The column, counted from 1.
    pub column: usize,
    /// The number of characters.
    pub length: usize,
}

impl SourceSpan {
    /// For programs.
    #[must_use]
    pub fn json(self) -> Value {
        json!({ "line": self.line, "column": self.column, "length": self.length })
    }
}

/// Why a statement did not succeed.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    status: Status,
    message: String,
    place: Option<SourceSpan>,
    hint: Option<String>,
    /// Why the log server has refused, if it has.
    code: Option<ErrorCode>,
    sqlstate: Option<[u8; 5]>,
}

impl Failure {
    /// A failure with a message in one line, without a full stop.
    #[must_use]
    pub fn new(status: Status, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
            place: None,
            hint: None,
            code: None,
            sqlstate: None,
        }
    }

    /// A mistake in what was asked.
    #[must_use]
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Status::Usage, message)
    }

    /// Adds what to do about it.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Sets the five-character SQLSTATE code (appendix A of the `PostgreSQL` manual). An empty code removes it.
    #[must_use]
    pub fn with_sqlstate(self, code: &str) -> Self {
        Self { sqlstate: code.as_bytes().try_into().ok(), ..self }
    }

    /// Returns the SQLSTATE code, if the failure has a more specific code than its status implies.
    #[must_use]
    pub fn sqlstate(&self) -> Option<&str> {
        str::from_utf8(self.sqlstate.as_ref()?).ok()
    }

    /// The same with a place.
    pub(crate) fn at(self, place: Option<SourceSpan>) -> Self {
        Self { place, ..self }
    }

    /// The same with other words.
    pub(crate) fn renamed(self, message: String) -> Self {
        Self { message, ..self }
    }

    /// Where the SQL is wrong, if it is known.
    #[must_use]
    pub fn place(&self) -> Option<SourceSpan> {
        self.place
    }

    /// Why the log server has refused, if it has.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        self.code
    }

    /// Whether there is no login, or it is wrong or has ended.
    #[must_use]
    pub fn needs_login(&self) -> bool {
        matches!(self.code, Some(ErrorCode::LoginRequired | ErrorCode::LoginFailed))
    }

    /// Whether the caller may not do this: for lack of a login, a permission or TLS.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        self.needs_login() || matches!(self.code, Some(ErrorCode::Denied | ErrorCode::TlsRequired))
    }

    /// The exit code.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status
    }

    /// What went wrong, in one line.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// What to do about it, if there is something to say.
    #[must_use]
    pub fn advice(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// The line of `sql` that is wrong, and marks below the place.
    #[must_use]
    pub fn marked(&self, sql: &str) -> Option<String> {
        let SourceSpan { line, column, length } = self.place?;
        let text = sql.lines().nth(line - 1)?;
        let before: String = text.chars().take(column - 1).collect();
        let indent: String = before.chars().map(|c| if c == '\t' { c } else { ' ' }).collect();
        let mut marked = format!("{text}\n{indent}");
        let left = text.chars().count().saturating_sub(column - 1);
        write!(marked, "{}", "^".repeat(length.clamp(1, left.max(1)))).expect("it is a String");
        Some(marked)
    }
}

impl From<ErrorReply> for Failure {
    fn from(reply: ErrorReply) -> Self {
        explain_client(&ClientError::Server(reply))
    }
}

/// Converts an error of the log server's client.
#[must_use]
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub fn refused(error: ClientError) -> Failure {
    explain_client(&error)
}

impl From<ArrowError> for Failure {
    fn from(error: ArrowError) -> Self {
        Self::new(Status::Failure, format!("the result cannot be written in this format: {error}"))
            .hint("--format json and --format csv support every type")
    }
}

impl From<ParquetError> for Failure {
    fn from(error: ParquetError) -> Self {
        ArrowError::from(error).into()
    }
}

/// Converts an error of `DataFusion`.
#[must_use]
pub fn explain(error: &DataFusionError) -> Failure {
    if let Some(error) = cause::<ClientError>(error) {
        return explain_client(error);
    }
    if let Some(misfit) = cause::<Misfit>(error) {
        let hint = "part of the answer was printed already; run the query again: what the records are like is known now";
        return Failure::new(Status::Failure, misfit.to_string()).hint(hint);
    }
    let place = diagnostic(error).and_then(place_of);
    let failure = match error.find_root() {
        DataFusionError::SchemaError(error, _) => explain_schema(error),
        DataFusionError::SQL(error, _) => return explain_parser(error),
        DataFusionError::ResourcesExhausted(message) => {
            let first = message.lines().next().unwrap_or_default();
            Failure::new(
                Status::Failure,
                format!("the query needs more memory than it may have: {first}"),
            )
            .hint("--max-memory 4GiB, or the setting query.max_memory, gives it more")
        }
        root => {
            let status = match root {
                DataFusionError::Plan(_) | DataFusionError::NotImplemented(_) => Status::Usage,
                _ => Status::Failure,
            };
            explain_text(status, &root.strip_backtrace())
        }
    };
    Failure { place, ..failure }.with_sqlstate(sqlstate::classify(error).unwrap_or_default())
}

/// What the planner says, without its prefix, and its suggestion as the hint.
fn explain_text(status: Status, text: &str) -> Failure {
    // Said of a function that is there, but not for these types.
    const TYPES: &str = "No function matches the given name and argument types '";
    if let Some((call, _)) = text.split_once(TYPES).and_then(|(_, rest)| rest.split_once('\'')) {
        return Failure::usage(format!("there is no function {call}"))
            .hint("TRY_CAST(column AS DOUBLE) takes text as a number, where it is one");
    }
    let prefixes = [
        "Error during planning: ",
        "Execution error: ",
        "Arrow error: ",
        "External error: ",
        "IO error: ",
    ];
    let text = prefixes.iter().fold(text, |text, prefix| text.strip_prefix(prefix).unwrap_or(text));
    let mut lines = text.lines().filter(|line| !line.trim().is_empty());
    let message = lines.next().unwrap_or("it failed").trim_end_matches('.').to_owned();
    let failure = Failure::new(status, message);
    let rest: Vec<&str> = lines.map(str::trim).collect();
    if rest.is_empty() { failure } else { failure.hint(rest.join(" ")) }
}

fn explain_schema(error: &SchemaError) -> Failure {
    let SchemaError::FieldNotFound { field, valid_fields } = error else {
        return explain_text(Status::Usage, &error.to_string());
    };
    let failure = Failure::usage(format!("there is no column `{}`", field.name));
    let names: Vec<&str> = valid_fields.iter().map(Column::name).collect();
    match nearest(&field.name, &names) {
        Some(name) => failure.hint(format!("did you mean `{name}`?")),
        None if names.is_empty() => failure,
        None => failure.hint(format!("there are {}", listed(&names))),
    }
}

/// The first names of a list.
pub(crate) fn listed(names: &[&str]) -> String {
    const SHOWN: usize = 12;
    let shown: Vec<String> = names.iter().take(SHOWN).map(|name| format!("`{name}`")).collect();
    let more = if names.len() > SHOWN { ", …" } else { "" };
    format!("{}{more}", shown.join(", "))
}

/// The name that is most like `wanted`, if one is.
pub(crate) fn nearest<'a>(wanted: &str, names: &[&'a str]) -> Option<&'a str> {
    let lower = wanted.to_lowercase();
    let scored = names.iter().map(|name| {
        let name = name.trim_start_matches('_').to_lowercase();
        strsim::jaro_winkler(lower.trim_start_matches('_'), &name)
    });
    let best = scored.zip(names).max_by(|(a, _), (b, _)| a.total_cmp(b));
    best.filter(|(score, _)| *score > 0.84).map(|(_, name)| *name)
}

fn explain_parser(error: &ParserError) -> Failure {
    let text = match error {
        ParserError::TokenizerError(text) | ParserError::ParserError(text) => text,
        ParserError::RecursionLimitExceeded => "the statement is nested too deeply",
    };
    let Some((message, place)) = text.rsplit_once(" at Line: ") else {
        return Failure::usage(text);
    };
    let numbers =
        place.split_once(", Column: ").map(|(line, column)| (line.parse(), column.parse()));
    let place = match numbers {
        Some((Ok(line), Ok(column))) if line > 0 && column > 0 => {
            let found =
                message.rsplit_once("found: ").map_or(1, |(_, found)| found.chars().count());
            Some(SourceSpan { line, column, length: found })
        }
        _ => None,
    };
    Failure { place, ..Failure::usage(message) }
}

fn explain_client(error: &ClientError) -> Failure {
    let status = if error.is_unavailable() { Status::Unavailable } else { Status::Failure };
    let failure = Failure { code: error.code(), ..Failure::new(status, error.to_string()) };
    match error {
        ClientError::Server(reply) if failure.is_refusal() => {
            failure.renamed(reply.message.clone())
        }
        ClientError::Connect { .. } => failure.hint(
            "start a server with `pyralog serve`, or name another one with --server HOST:PORT",
        ),
        ClientError::Damaged { offsets, .. } => failure.hint(format!(
            "`WHERE _offset < {}` and `WHERE _offset >= {}` read what is around it",
            offsets.start, offsets.end
        )),
        ClientError::OutOfRange { .. } => {
            failure.hint("records were deleted while the query ran: run it again")
        }
        _ => failure,
    }
}

fn diagnostic(error: &DataFusionError) -> Option<&Diagnostic> {
    match error {
        DataFusionError::Diagnostic(diagnostic, _) => Some(diagnostic),
        DataFusionError::Context(_, error) => diagnostic(error),
        DataFusionError::Collection(errors) => errors.first().and_then(diagnostic),
        DataFusionError::Shared(error) => diagnostic(error),
        _ => None,
    }
}

fn place_of(diagnostic: &Diagnostic) -> Option<SourceSpan> {
    let span = diagnostic.span?;
    let number = |number: u64| usize::try_from(number).ok().filter(|number| *number > 0);
    let (line, column) = (number(span.start.line)?, number(span.start.column)?);
    let end = if span.end.line == span.start.line { number(span.end.column)? } else { usize::MAX };
    Some(SourceSpan { line, column, length: end.saturating_sub(column).max(1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_place_is_marked() {
        let place = Some(SourceSpan { line: 2, column: 2, length: 4 });
        let failure = Failure { place, ..Failure::usage("x") };
        assert_eq!(
            failure.marked("SELECT\n\tstat FROM a").as_deref(),
            Some("\tstat FROM a\n\t^^^^")
        );
        assert_eq!(failure.marked("SELECT"), None);
        assert_eq!(Failure::usage("x").marked("SELECT"), None);
    }

    #[test]
    fn the_nearest_name_is_one_that_is_near() {
        let names = ["_offset", "status", "userId"];
        assert_eq!(nearest("stauts", &names), Some("status"));
        assert_eq!(nearest("offset", &names), Some("_offset"));
        assert_eq!(nearest("user", &names), Some("userId"));
        assert_eq!(nearest("zebra", &names), None);
    }

    #[test]
    fn a_parser_says_where_it_stopped() {
        let error = ParserError::ParserError(
            "Expected: an expression, found: FROM at Line: 1, Column: 8".into(),
        );
        let failure = explain_parser(&error);
        assert_eq!(failure.message(), "Expected: an expression, found: FROM");
        assert_eq!(failure.marked("SELECT FROM a").as_deref(), Some("SELECT FROM a\n       ^^^^"));
    }
}
