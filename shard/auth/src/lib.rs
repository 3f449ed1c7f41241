//! Accounts with their permissions and quotas, and the TLS certificates of all listeners.
//!
//! The query program uses this crate too, so it does not depend on the server's runtime. The server's `access` module
//! applies the accounts to each request.

#![forbid(unsafe_code)]

mod accounts;
pub mod limits;
pub mod tls;

pub use accounts::Accounts;
