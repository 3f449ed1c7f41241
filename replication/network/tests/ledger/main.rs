//! Runs ledgers of real services and servers.

mod failures;
mod manual;
mod organization;
