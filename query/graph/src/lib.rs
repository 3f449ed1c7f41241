//! Property graphs: the query language Cypher, an adjacency index and graph algorithms.
//!
//! ```text
//! syntax --> bind --> plan --> logical --> physical --> run --> reader --> image
//!                                 |                                    \-> store
//!                                 \-> DataFusion's aggregation and sort
//! ```
//!
//! The package does not know where a graph is kept. It reads and changes one through the trait [`Store`].
//!
//! `docs/models/graphs.md` is the manual, and `docs/internals/decisions/0033-graphs.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod limits;

mod algorithms;
mod bind;
mod budget;
mod error;
mod id_map;
mod image;
mod logical;
mod physical;
mod plan;
mod procedure;
mod reader;
mod run;
mod store;
mod syntax;
mod temporal;
mod typing;
mod value;

pub use bind::Environment;
pub use budget::Budget;
pub use error::{Error, ErrorClass, Result};
pub use id_map::IdMap;
pub use image::{Changes, Image, ImageBuilder, Overlay};
pub use physical::Execution;
pub use plan::Plan;
pub use procedure::{Procedure, ProcedureBody};
pub use reader::GraphReader;
pub use store::{Edge, EntityKind, Hop, Node, Side, Store};
pub use syntax::{IndexCommand, Query};
pub use typing::Type;
pub use value::{Name, Nested, Properties, TemporalValue, Value};
