//! The clients for S3, GCS and Azure that all programs use: for tiering, SQL, Iceberg and the shared cache.
//!
//! [`StoreConfig::connect`] is the only way to get a client. Every use of a store therefore accepts the same URLs and
//! credentials, has the same timeouts, and reports errors that contain no secrets.

#![forbid(unsafe_code)]

pub mod limits;

mod client;
mod config;
mod environment;
mod providers;
mod redaction;
mod transport;

pub use config::StoreConfig;
pub use redaction::without_credentials;

use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode, PutPayload};

/// Checks that a store refuses to create an object that exists. Some stores accept the condition and overwrite anyway.
/// `probe` must be an unused path, which is written and deleted.
///
/// # Errors
/// Fails if the store ignores or rejects the condition, or if a request fails.
pub async fn check_conditional_writes(store: &dyn ObjectStore, probe: &Path) -> Result<(), Error> {
    store.put(probe, PutPayload::from_static(b"1")).await?;
    let again = store.put_opts(probe, PutPayload::from_static(b"2"), PutMode::Create.into()).await;
    let deleted = store.delete(probe).await;
    let problem = match again {
        Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => return deleted,
        Ok(_) => "this store ignores them".to_owned(),
        Err(error) => format!("a test of them failed: {error}"),
    };
    let source = format!("conditional writes are required, but {problem}").into();
    Err(Error::NotSupported { source })
}

/// Returns an error of this package in the form of the clients.
fn failure(problem: impl Into<String>) -> Error {
    let problem: String = problem.into();
    Error::Generic { store: "object store", source: problem.into() }
}
