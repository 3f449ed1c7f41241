//! The errors of Cypher, classified as in openCypher's Technology Compatibility Kit (TCK).

use std::fmt::{self, Display};

use datafusion::arrow::error::ArrowError;
use datafusion::common::DataFusionError;

use crate::temporal::TemporalError;

/// The result of an operation on a graph.
pub type Result<T, E = Error> = std::result::Result<T, E>;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The kind of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorClass {
    /// The query is invalid.
    Syntax,
    /// The query is valid, but cannot do what it requests.
    Semantic,
    /// A value has the wrong type.
    Type,
    /// An argument has the right type, but is invalid.
    Argument,
    /// A number is out of range, or is divided by zero.
    Arithmetic,
    /// A node or relationship has been deleted.
    EntityNotFound,
    /// A change would make the graph inconsistent.
    Constraint,
    /// A parameter has no value.
    ParameterMissing,
    /// A procedure does not exist.
    Procedure,
    /// The query uses a feature that is not implemented.
    Unsupported,
    /// The query exceeds one of the [`limits`](crate::limits).
    Limit,
    /// The store or the query engine has failed. The error has a source.
    External,
}

/// The failure of a query. It is boxed, so that a result has the size of a value.
#[derive(Debug)]
pub struct Error(Box<ErrorFields>);

#[derive(Debug)]
struct ErrorFields {
    class: ErrorClass,
    detail: &'static str,
    message: String,
    /// The position in the text of the query, in bytes.
    offset: Option<usize>,
    source: Option<Cause>,
}

impl Error {
    pub(crate) fn new(class: ErrorClass, detail: &'static str, message: impl Display) -> Self {
        let message = message.to_string();
        Self(Box::new(ErrorFields { class, detail, message, offset: None, source: None }))
    }

    /// Wraps the failure of a store.
    pub fn external(source: impl std::error::Error + Send + Sync + 'static) -> Self {
        let mut error = Self::new(ErrorClass::External, "", &source);
        error.0.source = Some(Box::new(source));
        error
    }

    pub(crate) fn syntax(detail: &'static str, message: impl Display) -> Self {
        Self::new(ErrorClass::Syntax, detail, message)
    }

    pub(crate) fn wrong_type(message: impl Display) -> Self {
        Self::new(ErrorClass::Type, "InvalidArgumentType", message)
    }

    pub(crate) fn argument(message: impl Display) -> Self {
        Self::new(ErrorClass::Argument, "InvalidArgumentValue", message)
    }

    pub(crate) fn out_of_range(message: impl Display) -> Self {
        Self::new(ErrorClass::Argument, "NumberOutOfRange", message)
    }

    pub(crate) fn overflow() -> Self {
        Self::new(ErrorClass::Arithmetic, "IntegerOverflow", "an integer exceeds 64 bits")
    }

    pub(crate) fn unsupported(feature: impl Display) -> Self {
        Self::new(ErrorClass::Unsupported, "", format_args!("{feature} is not supported"))
    }

    /// Returns the error for more than `limit` of something.
    pub(crate) fn limit(subject: &str, limit: usize, unit: &str) -> Self {
        Self::new(ErrorClass::Limit, "", format_args!("{subject} has more than {limit} {unit}"))
    }

    /// Sets the position in the query, unless a more precise one is known.
    pub(crate) fn at(mut self, offset: usize) -> Self {
        self.0.offset.get_or_insert(offset);
        self
    }

    /// Appends the line and column of the position to the message.
    pub(crate) fn locate(mut self, query: &str) -> Self {
        if let Some(before) = self.0.offset.take().and_then(|offset| query.get(..offset)) {
            let line = before.matches('\n').count() + 1;
            let column = before.chars().rev().take_while(|it| *it != '\n').count() + 1;
            self.0.message =
                format!("{} at line {line}, column {column} of the Cypher query", self.0.message);
        }
        self
    }

    /// Returns the kind of the error.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        self.0.class
    }

    /// Returns the name that the TCK has for the error, such as `UndefinedVariable`, or an empty string.
    #[must_use]
    pub fn detail(&self) -> &'static str {
        self.0.detail
    }

    /// Returns the error of this package that has caused a plan to fail, if there is one.
    #[must_use]
    pub fn within(error: &DataFusionError) -> Option<&Self> {
        let DataFusionError::External(cause) = error.find_root() else { return None };
        cause.downcast_ref()
    }
}

impl Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0.message)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source.as_deref().map(|it| it as _)
    }
}

impl From<TemporalError> for Error {
    fn from(error: TemporalError) -> Self {
        if error.is_type_error() {
            Self::wrong_type(error)
        } else if error.is_overflow() {
            Self::new(ErrorClass::Arithmetic, "", error)
        } else {
            Self::argument(error)
        }
    }
}

impl From<DataFusionError> for Error {
    fn from(error: DataFusionError) -> Self {
        Self::external(error)
    }
}

impl From<ArrowError> for Error {
    fn from(error: ArrowError) -> Self {
        DataFusionError::from(error).into()
    }
}

impl From<Error> for DataFusionError {
    fn from(mut error: Error) -> Self {
        match error.0.source.take() {
            Some(source) => source.downcast().map_or_else(Self::External, |it| *it),
            None => Self::External(Box::new(error)),
        }
    }
}
