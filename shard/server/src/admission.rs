//! Memory budgets in bytes, which a core shares with its partitions.

pub use pyralog_log::budget::{Budget, BudgetReservation};
