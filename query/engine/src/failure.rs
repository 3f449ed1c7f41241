//! Errors as users see them: an exit code, a message, a location in the SQL text, and a hint.

mod sqlstate;

use std::fmt::Write as _;

use datafusion::arrow::error::ArrowError;
use datafusion::common::DataFusionError;
use datafusion::parquet::errors::ParquetError;
use pyralog_client::{ClientError, ErrorCode, ErrorReply};
pub use pyralog_text::exit::Status;
use serde_json::{Value, json};

use crate::error::{TypeMismatch, cause};

/// The parts of a message about files, in lower case, and its hint. These errors can be recognized only by their text.
const FILE_HINTS: [(&[&str], &str); 3] = [
    (
        &["found mixed partition values"],
        "move the files that are not in the directory of a partition, or query the path with a pattern",
    ),
    (
        &["fail to merge schema"],
        "the files differ in the type of a column: declare it in an external table",
    ),
    (
        &[": column `"],
        "declare the column as TEXT; in CSV, format.null_value can name the text that stands for null",
    ),
];

/// A location in the SQL text.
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
    /// Returns the span as a JSON object.
    #[must_use]
    pub fn json(self) -> Value {
        json!({ "line": self.line, "column": self.column, "length": self.length })
    }
}

/// The error of a failed statement.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    status: Status,
    message: String,
    place: Option<SourceSpan>,
    hint: Option<String>,
    /// The error code, if the log server rejected a request.
    code: Option<ErrorCode>,
    sqlstate: Option<[u8; 5]>,
    fields: Box<[(u8, String)]>,
}

impl Failure {
    /// Creates a failure. The message must be a single line without a final period.
    #[must_use]
    pub fn new(status: Status, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
            place: None,
            hint: None,
            code: None,
            sqlstate: None,
            fields: Box::default(),
        }
    }

    /// Creates a failure for an invalid statement or argument.
    #[must_use]
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Status::Usage, message)
    }

    /// Adds a hint on how to fix the problem.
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

    /// Adds a field for `PostgreSQL` clients, such as `b'n'` for the name of a constraint.
    #[must_use]
    pub fn with_field(self, kind: u8, value: impl Into<String>) -> Self {
        Self { fields: self.fields.into_iter().chain([(kind, value.into())]).collect(), ..self }
    }

    /// Returns the fields that [`Self::with_field`] has added.
    pub fn fields(&self) -> impl Iterator<Item = (u8, &str)> {
        self.fields.iter().map(|(kind, value)| (*kind, value.as_str()))
    }

    /// Prefixes the message with the place of the problem, such as a column.
    #[must_use]
    pub fn within(self, place: &str) -> Self {
        Self { message: format!("{place}: {}", self.message), ..self }
    }

    /// Returns whether a log does not exist, or has been replaced by another with the same name.
    #[must_use]
    pub fn is_unknown_log(&self) -> bool {
        self.code == Some(ErrorCode::UnknownLog)
    }

    /// Replaces the location in the SQL text.
    pub(crate) fn at(self, place: Option<SourceSpan>) -> Self {
        Self { place, ..self }
    }

    /// Replaces the message.
    pub(crate) fn renamed(self, message: String) -> Self {
        Self { message, ..self }
    }

    /// Returns the location of the error in the SQL text, if it is known.
    #[must_use]
    pub fn place(&self) -> Option<SourceSpan> {
        self.place
    }

    /// Returns the error code, if the log server rejected a request.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        self.code
    }

    /// Returns whether the login is missing, invalid or expired.
    #[must_use]
    pub fn needs_login(&self) -> bool {
        matches!(self.code, Some(ErrorCode::LoginRequired | ErrorCode::LoginFailed))
    }

    /// Returns whether access was denied for lack of a login, a permission or TLS.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        self.needs_login() || matches!(self.code, Some(ErrorCode::Denied | ErrorCode::TlsRequired))
    }

    /// Returns the exit status.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status
    }

    /// Returns the one-line error message.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the hint, if there is one.
    #[must_use]
    pub fn advice(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// Returns the line of `sql` that has the error, followed by a line of carets under the error.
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

impl From<DataFusionError> for Failure {
    fn from(error: DataFusionError) -> Self {
        explain(&error)
    }
}

impl From<pyralog_values::Error> for Failure {
    fn from(error: pyralog_values::Error) -> Self {
        if error.code == "57014"
            && let Err(ended) = crate::bridge::check_time_limit()
        {
            return ended.into();
        }
        let status = if ["42", "0A"].iter().any(|class| error.code.starts_with(class)) {
            Status::Usage
        } else {
            Status::Failure
        };
        let place = error.place.filter(|it| it.line > 0 && it.column > 0);
        let place = place.map(|it| SourceSpan {
            line: it.line as usize,
            column: it.column as usize,
            length: it.length as usize,
        });
        Self { place, hint: error.hint.map(String::from), ..Self::new(status, error.message) }
            .with_sqlstate(error.code)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        explain_client(&error)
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
        if let Some(failure) = cause::<Self>(&error) {
            return failure.clone();
        }
        if let Some(error) = cause::<pyralog_values::Error>(&error) {
            return error.clone().into();
        }
        let failure = Self::new(
            Status::Failure,
            format!("the result cannot be written in this format: {error}"),
        );
        match error {
            ArrowError::CastError(_) => failure,
            _ => failure.hint("--format json and --format csv support every type"),
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        error.downcast().unwrap_or_else(|error| explain(&DataFusionError::IoError(error)))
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
    if let Some(failure) = cause::<Failure>(error) {
        return failure.clone();
    }
    if let Some(error) = cause::<ClientError>(error) {
        return explain_client(error);
    }
    if let Some(mismatch) = cause::<TypeMismatch>(error) {
        return Failure::new(Status::Failure, mismatch.to_string()).hint("run the query again");
    }
    if let Some(error) = cause::<pyralog_values::Error>(error) {
        return error.clone().into();
    }
    let failure = match error.find_root() {
        DataFusionError::SQL(error, _) => {
            return Failure::usage(error.to_string()).with_sqlstate("42601");
        }
        DataFusionError::ResourcesExhausted(message) => {
            let first = message.lines().next().unwrap_or_default();
            let first = first.split(" with top memory consumers").next().unwrap_or(first);
            Failure::new(Status::Failure, format!("the query exceeded its memory limit: {first}"))
                .hint("raise the limit with --max-memory 4GiB or the setting query.max_memory")
        }
        root => {
            let status = match root {
                DataFusionError::Plan(_) | DataFusionError::NotImplemented(_) => Status::Usage,
                _ => Status::Failure,
            };
            explain_text(status, &root.strip_backtrace())
        }
    };
    failure.with_sqlstate(sqlstate::classify(error).unwrap_or_default())
}

/// Converts the text of a `DataFusion` error: strips its prefix, and uses the lines after the first as the hint.
fn explain_text(status: Status, text: &str) -> Failure {
    if text.contains("does not support logical expression ScalarSubquery") {
        return Failure::usage("a subquery is not supported in this place")
            .hint("run it as a separate query, or rewrite it as a join");
    }
    if text.contains("`retract_batch` is not implemented") {
        return Failure::usage("this aggregate is not supported in a sliding frame");
    }
    if text.contains("Plan: [\"") {
        return Failure::new(status, "the optimizer cannot find a valid plan for this query")
            .hint("compute its sort keys and partition keys in a subquery");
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
    let failure =
        Failure::new(status, lines.next().unwrap_or("the query failed").trim_end_matches('.'));
    let rest: Vec<&str> = lines.map(str::trim).collect();
    match FILE_HINTS
        .iter()
        .find(|it| it.0.iter().all(|part| failure.message.to_lowercase().contains(part)))
    {
        Some((_, hint)) => failure.hint(*hint),
        None if rest.is_empty() => failure,
        None => failure.hint(rest.join(" ")),
    }
}

/// Formats a list of names for a hint. A long list is truncated.
pub(crate) fn listed(names: &[&str]) -> String {
    const SHOWN: usize = 12;
    let shown: Vec<String> = names.iter().take(SHOWN).map(|name| format!("`{name}`")).collect();
    let more = if names.len() > SHOWN { ", …" } else { "" };
    format!("{}{more}", shown.join(", "))
}

/// Returns the name that is most similar to `wanted`, if any is similar enough.
pub(crate) fn nearest<'a>(wanted: &str, names: &[&'a str]) -> Option<&'a str> {
    let lower = wanted.to_lowercase();
    let scored = names.iter().map(|name| {
        let name = name.trim_start_matches('_').to_lowercase();
        strsim::jaro_winkler(lower.trim_start_matches('_'), &name)
    });
    let best = scored.zip(names).max_by(|(a, _), (b, _)| a.total_cmp(b));
    best.filter(|(score, _)| *score > 0.84).map(|(_, name)| *name)
}

fn explain_client(error: &ClientError) -> Failure {
    let status = if error.is_unavailable() { Status::Unavailable } else { Status::Failure };
    let failure = Failure { code: error.code(), ..Failure::new(status, error.to_string()) };
    match error {
        ClientError::Server(reply) if failure.is_refusal() => {
            failure.renamed(reply.message.clone())
        }
        ClientError::UnknownLog { .. } | ClientError::LogReplaced { .. } => {
            Failure { code: Some(ErrorCode::UnknownLog), ..failure }
        }
        ClientError::Connect { .. } => failure.hint(
            "start a server with `pyralog serve`, or name another one with --server HOST:PORT",
        ),
        ClientError::Damaged { offsets, .. } => failure.hint(format!(
            "use `WHERE _offset < {}` or `WHERE _offset >= {}` to skip the corrupt records",
            offsets.start, offsets.end
        )),
        ClientError::OutOfRange { .. } => {
            failure.hint("records were deleted while the query ran: run it again")
        }
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_span_is_marked() {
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
    fn only_similar_names_are_suggested() {
        let names = ["_offset", "status", "userId"];
        assert_eq!(nearest("stauts", &names), Some("status"));
        assert_eq!(nearest("offset", &names), Some("_offset"));
        assert_eq!(nearest("user", &names), Some("userId"));
        assert_eq!(nearest("zebra", &names), None);
    }
}
