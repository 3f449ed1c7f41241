//! A transactional, ordered key-value store on one log. It knows nothing about tables, except that it loads the catalog.

mod commit;
mod database;
mod folder;
mod ingest;
mod loader;
mod read_set;
mod run;
mod store;
mod transaction;
mod tree;
mod write_set;

pub(crate) use database::Database;
pub(crate) use folder::StoreOptions;
pub(crate) use loader::Loader;
pub(crate) use store::Snapshot;
pub use transaction::Isolation;
pub(crate) use transaction::{Entries, Transaction};
