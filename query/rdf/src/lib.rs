//! RDF: SPARQL queries and updates over any [`Store`] of quads, and the formats of RDF data.
//!
//! Nothing here reads a file or an address. The manual is `docs/models/rdf.md`.
#![forbid(unsafe_code)]

pub mod limits;

mod budget;
mod correct;
mod dataset;
mod load;
mod query;
mod syntax;
mod term;
mod update;

use std::fmt;
use std::rc::Rc;

pub use budget::Budget;
pub use load::{LoadOptions, is_format, load};
pub use query::{columns, select, write_result};
pub use syntax::Request;
pub use term::{DATATYPE, GRAPH, OBJECT, Pattern, Quad};
pub use update::update;

/// The result of an operation.
pub type Result<T> = std::result::Result<T, Error>;

/// The reason why an operation has failed.
#[derive(Debug)]
pub enum Error {
    /// A request is not valid SPARQL.
    Syntax(String),
    /// The data is not valid in its format, or does not allow the operation.
    Data(String),
    /// A request needs a feature that does not exist.
    Unsupported(String),
    /// An input exceeds a limit.
    Limit(String),
    /// The evaluation needs more memory than its [`Budget`] has.
    Memory,
    /// The [`Budget`] was cancelled.
    Cancelled,
    /// The store or the receiver of a result has failed.
    External(Box<dyn std::error::Error + Send + Sync>),
}

/// A set of quads that can be read.
pub trait Store {
    /// Returns the quads that match a pattern, in any order.
    fn quads(&self, pattern: Pattern<'_>) -> Box<dyn Iterator<Item = Result<Quad>>>;
}

/// A set of quads that can be changed.
pub trait MutableStore {
    /// Returns the current state, which later changes do not affect.
    fn snapshot(&self) -> Rc<dyn Store>;

    /// Adds or removes a quad, and returns whether that has changed the set.
    ///
    /// # Errors
    /// Fails if the store does.
    fn set(&mut self, quad: &Quad, is_present: bool) -> Result<bool>;
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax(text) | Self::Data(text) | Self::Limit(text) => out.write_str(text),
            Self::Unsupported(feature) => write!(out, "{feature} is not supported"),
            Self::Memory => out.write_str("the SPARQL request exceeds the memory limit"),
            Self::Cancelled => out.write_str("the SPARQL request was cancelled"),
            Self::External(error) => error.fmt(out),
        }
    }
}

impl std::error::Error for Error {}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::External(error.into())
    }
}

impl From<spareval::QueryEvaluationError> for Error {
    fn from(error: spareval::QueryEvaluationError) -> Self {
        use spareval::QueryEvaluationError as Cause;
        match error {
            Cause::Dataset(error) => error.downcast().map_or_else(Self::External, |own| *own),
            Cause::UnsupportedService(_) | Cause::UnboundService => {
                Self::Unsupported("SERVICE".into())
            }
            Cause::UnsupportedCustomFunction(name) => {
                Self::Unsupported(format!("the function {name}"))
            }
            other => Self::Syntax(other.to_string()),
        }
    }
}
