//! Makes hash joins cheaper: [`estimate`] decides which input is hashed, and [`key_filter`] drops the rows of the other
//! input that cannot match, before they are aggregated or joined with other tables.
//!
//! Tables are joined in the order in which the statement names them. The key filters make that order matter little,
//! because a selective table reduces the scans of all tables that are joined before it.

mod estimate;
mod key_filter;

pub(crate) use estimate::with_join_estimates;
pub(crate) use key_filter::add_key_filters;
