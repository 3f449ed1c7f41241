//! Object storage for closed segments: a local directory, S3, GCS or Azure, selected by URL and accessed on dedicated
//! threads.
//!
//! A node has one [`Store`], which owns a small Tokio runtime and one `object_store` client. [`Store::join`] gives each
//! core a handle, a [`CoreStore`], which implements the log's [`RemoteStore`](pyralog_log::remote::RemoteStore). A core
//! submits a job to the Tokio runtime, and receives the result as one message through a lane of the inter-core mesh. A
//! core's wakers therefore never cross threads, and a core never blocks on the network. A core has at most
//! [`limits::CALLS_IN_FLIGHT_MAX`] jobs in flight, and further jobs wait.

#![forbid(unsafe_code)]

pub mod limits;

mod core_store;
mod directory;
mod errors;
mod job;
mod location;
mod upload;

pub use core_store::CoreStore;
pub use location::OpenError;
pub use pyralog_objects::{StoreConfig, without_credentials};

use std::fmt;
use std::sync::Arc;

use pyralog_runtime::mesh::{ExternalSender, Mesh};
use pyralog_runtime::{Core, spawn};
use tokio::runtime::{Builder, Handle, Runtime};

use job::JobResult;
use limits::{CALLS_IN_FLIGHT_MAX, THREADS};
use location::Location;

/// The state shared by the handles of all cores.
#[derive(Debug)]
struct Shared {
    location: Location,
    sender: ExternalSender<JobResult>,
}

/// The Tokio runtime. Its threads stop when the last handle is dropped, without waiting for jobs in flight.
#[derive(Debug)]
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// The object store of a node. Clones share the same store.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
    mesh: Mesh<JobResult>,
    handle: Handle,
    /// Stops the threads when the last clone is dropped.
    _threads: Arc<Threads>,
}

impl fmt::Debug for Store {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Store({})", self.shared.location.name())
    }
}

impl Store {
    /// Opens the store at the configured URL, for a node with `shards` cores. Sends no request to the store, but checks
    /// that a local directory exists.
    ///
    /// # Errors
    /// Fails if the URL or its related settings are invalid, or if the threads cannot be started.
    pub fn open(config: &StoreConfig, shards: usize) -> Result<Self, OpenError> {
        let location = Location::open(config)?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("store")
            .enable_all()
            .build()
            .map_err(|error| OpenError::Threads(error.to_string()))?;
        let handle = runtime.handle().clone();
        let mesh = Mesh::new(shards, CALLS_IN_FLIGHT_MAX);
        let shared = Arc::new(Shared { location, sender: mesh.outside() });
        Ok(Self { shared, mesh, handle, _threads: Arc::new(Threads(Some(runtime))) })
    }

    /// Returns the store's name, which is its URL.
    #[must_use]
    pub fn name(&self) -> &str {
        self.shared.location.name()
    }

    /// Creates the handle for `core`. Call this once per core, on that core.
    ///
    /// # Panics
    /// Panics if the core has already joined, or if the node's number of cores differs from the number given to `open`.
    #[must_use]
    pub fn join(&self, core: &Core) -> CoreStore {
        let (_, inbox) = self.mesh.join(core);
        let end = CoreStore::new(self.clone(), core.shard);
        spawn(end.clone().receive(inbox)).detach(); // stops with the core
        end
    }
}
