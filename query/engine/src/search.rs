//! Full-text search and the search for nearest neighbors.

pub mod definition;
pub(crate) mod log_index;
pub mod nearest;
mod request;
pub mod settings;
pub mod text;

/// Returns whether later steps of planning look for a function, so that it must not be wrapped.
pub(crate) fn is_special(function: &datafusion::logical_expr::ScalarUDF) -> bool {
    ["match", "bm25", "text_statistics", "nearest"].contains(&function.name())
}
