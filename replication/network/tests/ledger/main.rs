//! Runs ledgers of real services and servers.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod failures;
mod manual;
mod organization;
