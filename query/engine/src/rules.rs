//! Workarounds for the optimizer and the executor of `DataFusion`. None of them decides what a statement means.

pub(crate) mod distinct_rows;
pub(crate) mod equivalence;
pub(crate) mod hidden_values;
pub(crate) mod simplifier;

mod facts;
mod functions;
mod keys;
mod optimized;
mod optimizer;
mod physical;
mod projections;
mod sort_keys;
mod time_limit;

pub(crate) use facts::{OpaqueExec, join_type};
pub(crate) use functions::Helper;
pub(crate) use keys::{ForgetKeys, Keyless};
pub(crate) use optimized::{correct_list, correct_optimized};
pub(crate) use optimizer::optimizer_rules;
pub(crate) use physical::physical_rules;
