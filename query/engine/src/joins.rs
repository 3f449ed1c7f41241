//! Makes hash joins cheaper: [`order`] chooses the order of inner joins, [`estimate`] also decides which input is hashed, and
//! [`key_filter`] drops the rows of the other input that cannot match, before they are aggregated or joined with other tables.
//!
//! The key filters apply all selective tables to the scan of the large one, so an imprecise estimate costs little. The order
//! mainly has to keep the large table on the probe side, and to put off the joins that multiply rows.

mod estimate;
mod key_filter;
mod order;

pub(crate) use estimate::{IntegerBounds, with_join_estimates};
pub(crate) use key_filter::add_key_filters;
pub(crate) use order::OrderJoins;
