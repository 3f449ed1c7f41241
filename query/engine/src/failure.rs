//! Errors as users see them: an exit code, a message, a location in the SQL text, and a hint.

mod hints;
mod sqlstate;

use std::fmt::Write as _;

use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::error::ArrowError;
use datafusion::common::{Column, DataFusionError, Diagnostic, SchemaError};
use datafusion::parquet::errors::ParquetError;
use datafusion::sql::sqlparser::parser::ParserError;
use pyralog_client::{ClientError, ErrorCode, ErrorReply};
pub use pyralog_text::exit::Status;
use serde_json::{Value, json};

use crate::error::{StructureConflict, TypeMismatch, cause};
use crate::padded;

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
    if let Some(conflict) = cause::<StructureConflict>(error) {
        let hint = "select its parts with JSON functions, as in x ->> 'name' and x ->> 0";
        return Failure::usage(conflict.to_string()).hint(hint);
    }
    let place = diagnostic(error).and_then(place_of);
    let failure = match error.find_root() {
        DataFusionError::SchemaError(error, _) => explain_schema(error),
        DataFusionError::SQL(error, _) => return explain_parser(error),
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
    Failure { place, ..failure }.with_sqlstate(sqlstate::classify(error).unwrap_or_default())
}

/// Converts the text of a `DataFusion` error: strips its prefix, and uses the lines after the first as the hint.
fn explain_text(status: Status, text: &str) -> Failure {
    // The planner reports this if the function exists but does not accept the argument types.
    const TYPES: &str = "No function matches the given name and argument types '";
    if let Some((call, _)) = text.split_once(TYPES).and_then(|(_, rest)| rest.split_once("'. ")) {
        let failure = Failure::usage(format!("there is no function {}", without_metadata(call)));
        if call.starts_with("date_") && (call.contains("Int64") || call.contains("Float64")) {
            return failure.hint(hints::CAST_NUMBER);
        }
        // A literal is a `Utf8`.
        let has_text = call.replace("List(Utf8View", "").contains("Utf8View");
        return if has_text { failure.hint(hints::CAST_TEXT) } else { failure };
    }
    if text.contains("does not support logical expression ScalarSubquery") {
        return Failure::usage("a subquery is not supported in this place")
            .hint("run it as a separate query, or rewrite it as a join");
    }
    if text.contains("QUALIFY clause requires window functions") {
        return Failure::usage("QUALIFY uses neither a window function nor the alias of one")
            .hint("if a column has the name of the alias, choose another alias");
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
    let padded = [(padded::NUMBER, "numeric"), (DataType::Utf8, "character")];
    let text = padded.into_iter().fold(text.to_owned(), |text, (value, name)| {
        text.replace(&padded::padded_type(value).to_string(), name)
    });
    let text = without_metadata(&with_tensor_names(&text));
    let mut lines = text.lines().filter(|line| !line.trim().is_empty());
    let message = without_debug_output(lines.next().unwrap_or("the query failed"));
    let failure = Failure::new(status, message.trim_end_matches('.'));
    if message.ends_with("operator: PGOverlap") {
        return Failure::usage("`&&` is not supported").hint("write array_has_any(a, b)");
    }
    if message.eq_ignore_ascii_case("Field newaxis not found in struct") {
        return Failure::usage("NEWAXIS alone is taken for a name").hint("write t[NEWAXIS, ...]");
    }
    let rest: Vec<&str> = lines.map(str::trim).collect();
    match hints::find(message) {
        Some(hint) => failure.hint(hint),
        None if rest.is_empty() => failure,
        None => failure.hint(rest.join(" ")),
    }
}

/// Replaces the Arrow types that represent vectors and tensors, such as `Struct("$vector(2)": LargeBinary)`, with their SQL names.
fn with_tensor_names(text: &str) -> String {
    let names = text.split("Struct(\"$").skip(1).filter_map(|it| it.split('"').next());
    names.fold(text.to_owned(), |text, name| {
        text.replace(&format!("Struct(\"${name}\": LargeBinary)"), name)
    })
}

/// Removes the metadata of the fields in Arrow types.
fn without_metadata(text: &str) -> String {
    let mut parts = text.split(", metadata: {");
    let first = parts.next();
    first.into_iter().chain(parts.map(|it| it.split_once('}').map_or(it, |it| it.1))).collect()
}

/// Truncates a message before a syntax tree or an expression in Rust's debug format. The node's name is kept.
fn without_debug_output(message: &str) -> &str {
    let message = message.split(", got Literal(").next().unwrap_or(message);
    let is_debug = ["Ident {", "Span(", "relation: ", ": None", ": Some("];
    if !is_debug.iter().any(|sign| message.contains(sign)) {
        return message;
    }
    message.split(['{', '(', '[']).next().unwrap_or(message).trim_end_matches([' ', ':'])
}

fn explain_schema(error: &SchemaError) -> Failure {
    if let SchemaError::AmbiguousReference { field } = error
        && field.relation.is_some()
    {
        return Failure::usage(format!("two columns are named `{}`", field.name))
            .hint("give one of them another name with AS");
    }
    let SchemaError::FieldNotFound { field, valid_fields } = error else {
        return explain_text(Status::Usage, &error.to_string());
    };
    let failure = Failure::usage(format!("there is no column `{}`", field.name));
    if field.relation.is_none() && field.name.eq_ignore_ascii_case("all") {
        return failure.hint("instead of ORDER BY ALL, write the positions: ORDER BY 1, 2");
    }
    let alike = || valid_fields.iter().filter(|it| it.name.eq_ignore_ascii_case(&field.name));
    if let Some((a, b)) = alike().zip(alike().skip(1)).find(|(a, b)| a.name != b.name) {
        return failure.hint(format!(
            "`{}` and `{}` are different columns: write one of them",
            a.name, b.name
        ));
    }
    let is_meant = |it: &&Column| {
        it.name == field.name || field.relation.is_some() && it.relation != field.relation
    };
    if let Some(other) = alike().filter(is_meant).find(|it| it.relation.is_some()) {
        return failure.hint(format!("did you mean `{}`?", other.flat_name()));
    }
    let names: Vec<&str> = valid_fields.iter().map(Column::name).collect();
    // The parser splits an unquoted name at a dot, a hyphen or a space.
    let written = field.flat_name();
    let is_split = |name: &&&str| {
        name.strip_prefix(&written).is_some_and(|rest| rest.starts_with(['.', '-', ' ']))
            || name.contains('.') && (**name == written || written.ends_with(&format!(".{name}")))
    };
    match names.iter().find(is_split).copied().or_else(|| nearest(&field.name, &names)) {
        Some(name) if name.contains(|it: char| !it.is_alphanumeric() && it != '_') => {
            failure.hint(format!("did you mean \"{name}\"? This name needs double quotes"))
        }
        Some(name) => failure.hint(format!("did you mean `{name}`?")),
        None if names.is_empty() => failure,
        None => failure.hint(format!("available columns: {}", listed(&names))),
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

    #[test]
    fn parser_errors_have_a_span() {
        let error = ParserError::ParserError(
            "Expected: an expression, found: FROM at Line: 1, Column: 8".into(),
        );
        let failure = explain_parser(&error);
        assert_eq!(failure.message(), "Expected: an expression, found: FROM");
        assert_eq!(failure.marked("SELECT FROM a").as_deref(), Some("SELECT FROM a\n       ^^^^"));
    }
}
