//! Full-text search and the search for nearest neighbors.

pub mod definition;
pub mod nearest;
pub mod settings;
pub mod text;
