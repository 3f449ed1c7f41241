//! RDF: SPARQL queries and updates over any [`Store`] of quads, and the formats of RDF data.
//!
//! ```text
//! query, update --> syntax --> algebra
//!               \-> evaluation --> value
//!                             \--> dataset, entailment --> Store
//! ```
//!
//! Nothing here reads a file, a clock or an address. The manual is `docs/models/rdf.md`, and
//! `docs/internals/decisions/0032-rdf.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod limits;

mod algebra;
mod budget;
mod dataset;
mod dump;
mod entailment;
mod evaluation;
mod format;
mod image;
mod load;
mod query;
mod results;
mod syntax;
mod term;
mod update;
mod value;

pub use budget::Environment;
pub use dump::{dump, negotiate_dump};
pub use format::Format;
pub use image::Image;
pub use load::{LoadOptions, load};
pub use query::{columns, select, write_result};
pub use syntax::Request;
pub use term::{GRAPH, OBJECT, Pattern, Quad};
pub use update::{GraphChange, change_graph, update};

/// The result of an operation.
pub type Result<T> = std::result::Result<T, Error>;

/// The reason why an operation has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request is not valid.
    #[error("{0}")]
    Syntax(String),
    /// The data is not valid in its format, or does not allow the operation.
    #[error("{0}")]
    Data(String),
    /// The graph with this name has no triples.
    #[error("the graph <{0}> does not exist")]
    MissingGraph(String),
    /// The client accepts none of these media types.
    #[error("the result is available only as {}", .0.join(", "))]
    NotAcceptable(Vec<&'static str>),
    /// A request needs a feature that does not exist.
    #[error("{0} is not supported")]
    Unsupported(String),
    /// An input exceeds a limit.
    #[error("{0}")]
    Limit(String),
    /// The request needs more memory than its [`Environment`] has.
    #[error("the SPARQL request exceeds the memory limit")]
    Memory,
    /// The request was cancelled, or the receiver of its result needs no more.
    #[error("the SPARQL request was cancelled")]
    Cancelled,
    /// The store or the receiver of a result has failed.
    #[error("{0}")]
    External(Box<dyn std::error::Error + Send + Sync>),
}

/// A set of quads that can be read.
pub trait Store {
    /// Visits each quad that matches a pattern once, in any order. It may also visit other quads.
    ///
    /// # Errors
    /// Fails if the store does. Returns an error of `visit` unchanged.
    fn scan(
        &self,
        pattern: Pattern<'_>,
        visit: &mut dyn FnMut(Quad<'_>) -> Result<()>,
    ) -> Result<()>;

    /// Returns the number of quads that a scan would visit, or `limit` if that is less. No result depends on this number.
    fn count(&self, pattern: Pattern<'_>, limit: usize) -> usize;

    /// Returns whether the scans within a pattern are as fast as lookups in a hash table.
    fn is_in_memory(&self, _pattern: Pattern<'_>) -> bool {
        false
    }

    /// Returns whether patterns also match the triples that follow from the rules of RDFS.
    fn has_rdfs_entailment(&self) -> bool;
}

/// A set of quads that can be changed.
pub trait MutableStore {
    /// Returns the current state, which later changes do not affect.
    fn snapshot(&self) -> Box<dyn Store>;

    /// Adds a quad, and returns whether it is new.
    ///
    /// # Errors
    /// Fails if the store does.
    fn insert(&mut self, quad: Quad<'_>) -> Result<bool>;

    /// Removes a quad, and returns whether the store had it.
    ///
    /// # Errors
    /// Fails if the store does.
    fn remove(&mut self, quad: Quad<'_>) -> Result<bool>;
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        error.downcast().unwrap_or_else(|other| Self::External(other.into()))
    }
}
