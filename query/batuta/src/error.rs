//! Source text, positions in it, and the error that stops a program.
//!
//! A program cannot catch an [`Error`]. Failures that a program handles are ordinary values: `{:error e}`.

use std::fmt;
use std::sync::Arc;

use crate::limits::TRACE_CALLS_MAX;

/// The characters of a source line that a report shows on each side of the position.
const EXCERPT_CHARS: usize = 60;

/// The result of an operation that can stop a program.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Creates an [`Error`] from the name of an [`ErrorKind`] and the arguments of `format!`.
macro_rules! error {
    ($kind:ident, $($message:tt)+) => {
        $crate::error::Error::new($crate::error::ErrorKind::$kind, format!($($message)+))
    };
}
pub(crate) use error;

/// The text of a program, with the name under which errors report it.
#[derive(Debug)]
pub struct Source {
    pub(crate) name: String,
    pub(crate) text: String,
}

impl Source {
    /// Creates a source. If the first line of `text` is `#lang infix`, the text has the infix syntax.
    pub fn new(name: impl Into<String>, text: impl Into<String>) -> Self {
        Self { name: name.into(), text: text.into() }
    }
}

/// A position in a source. It prints as `name:line:column`.
#[derive(Clone)]
pub struct Location {
    pub(crate) source: Arc<Source>,
    /// The offset in bytes, at a character boundary.
    pub(crate) offset: usize,
}

impl Location {
    /// Returns the line number, from 1.
    #[must_use]
    pub fn line(&self) -> usize {
        self.source.text[..self.offset].matches('\n').count() + 1
    }

    /// Returns the column in characters, from 1.
    #[must_use]
    pub fn column(&self) -> usize {
        self.split_line().0.chars().count() + 1
    }

    /// Returns the parts of the line before and after the position.
    fn split_line(&self) -> (&str, &str) {
        let (before, after) = self.source.text.split_at(self.offset);
        (before.rsplit('\n').next().unwrap_or(""), after.lines().next().unwrap_or(""))
    }

    fn write_excerpt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (before, after) = self.split_line();
        let indent = before.chars().count().min(EXCERPT_CHARS);
        let shown = before.chars().skip(self.column() - 1 - indent);
        let shown = shown.chain(after.chars().take(EXCERPT_CHARS));
        let line: String = shown.map(|c| if c.is_control() { ' ' } else { c }).collect();
        write!(f, "\n  --> {self}\n   | {line}\n   | {:indent$}^", "")
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.source.name, self.line(), self.column())
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The cause of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The source ends inside a form.
    Incomplete,
    /// The source cannot be read.
    Syntax,
    /// A form is malformed, or refers to an unknown name.
    Compile,
    /// A value has the wrong type for an operation or an annotation.
    Type,
    /// A function received the wrong number of arguments, or an argument that is out of range.
    Argument,
    /// A division by zero, or a number that is too large.
    Arithmetic,
    /// The program called `panic`, an assertion failed, or no pattern matched.
    Panic,
    /// A host function failed, or the host does not provide it.
    Host,
    /// The program exceeded its step limit.
    Steps,
    /// The program exceeded its memory limit.
    Memory,
    /// Calls, forms or values are nested too deeply.
    Depth,
    /// The program exceeded its time limit.
    Time,
    /// The host cancelled the program.
    Cancelled,
}

/// The reason why a program stopped. It prints as a report with the source line and the unfinished calls.
#[derive(Clone, Debug, thiserror::Error)]
pub struct Error(Box<Report>);

#[derive(Clone, Debug)]
struct Report {
    kind: ErrorKind,
    message: String,
    location: Option<Location>,
    trace: Vec<(String, Option<Location>)>,
}

impl Error {
    /// Creates an error from a one-line message without a final period.
    #[cold]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self(Box::new(Report { kind, message: message.into(), location: None, trace: Vec::new() }))
    }

    /// Returns the cause.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the message, without the location and the trace.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns the innermost position in the user's source, never one in the standard library.
    #[must_use]
    pub fn location(&self) -> Option<&Location> {
        self.0.location.as_ref()
    }

    /// Sets the location, unless a more precise one is already known.
    pub(crate) fn at(mut self, location: Option<&Location>) -> Self {
        self.0.location = self.0.location.or_else(|| location.cloned());
        self
    }

    /// Adds an enclosing call or macro expansion to the trace.
    pub(crate) fn within(mut self, what: impl fmt::Display, location: Option<&Location>) -> Self {
        if self.0.trace.len() < TRACE_CALLS_MAX {
            self.0.trace.push((what.to_string(), location.cloned()));
        }
        self.at(location)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())?;
        if let Some(location) = self.location() {
            location.write_excerpt(f)?;
        }
        self.0.trace.iter().try_for_each(|(what, location)| match location {
            Some(location) => write!(f, "\n  in {what}, at {location}"),
            None => write!(f, "\n  in {what}"),
        })
    }
}
