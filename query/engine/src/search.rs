//! Full-text search and the search for nearest neighbors.

pub mod definition;
pub(crate) mod log_index;
pub mod nearest;
mod request;
pub mod settings;
pub mod text;
