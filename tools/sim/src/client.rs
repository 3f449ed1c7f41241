//! The client that ships, in a simulated world, with a journal of everything that it asks and is answered.
//!
//! ```text
//! workload --> pyralog_client --(host)--> tasks, time, sockets of a simulated core
//!                    \--(every request and its end)--> journal --> history
//! ```
//!
//! A workload calls the shipped client and need not report anything. [`Producer`] and [`Reader`] add what the wire does not show:
//! which records are made, and that a program is told what the server has said.
//!
//! Nothing here draws entropy or looks at a clock other than the core's, so a seed repeats a run.

mod host;
mod journal;
mod lives;
mod producer;
mod raw;
mod reader;
#[cfg(test)]
mod tests;
mod translation;

pub use lives::Believed;
pub use producer::Producer;
pub use raw::RawAppend;
pub use reader::{ReadStep, Reader};

use std::cell::{Cell, RefCell};
use std::fmt;
use std::net::SocketAddr;
use std::ops::Deref;
use std::rc::Rc;

use fastrand::Rng;
use pyralog_client::{Client, ClientConfig, ClientError, Security, host as surroundings};

use crate::history::{History, RecordId};
use host::{CoreHost, Tasks};
use journal::Journal;

/// Who a client is, and what its random choices repeat from.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Its number in the history. No two clients of a history have the same, because the records of a client are counted.
    pub number: u32,
    /// Seed of its records.
    pub seed: u64,
    /// Its login.
    pub security: Security,
}

/// A client of one database: cheap to clone, shared by all tasks of one core.
#[derive(Clone, Debug)]
pub struct SimClient {
    inner: Client,
    shared: Rc<Shared>,
}

struct Shared {
    number: u32,
    /// Where servers of the database are.
    addresses: Vec<String>,
    security: Security,
    journal: Rc<Journal>,
    rng: RefCell<Rng>,
    records: Cell<u64>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("number", &self.number).finish_non_exhaustive()
    }
}

impl Deref for SimClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.inner
    }
}

impl SimClient {
    /// Connects to the database at `addresses`; what happens goes into `history`.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub async fn connect(
        addresses: &[SocketAddr],
        config: ClientConfig,
        identity: Identity,
        history: Rc<RefCell<History>>,
    ) -> Result<Self, ClientError> {
        let shared = Shared {
            number: identity.number,
            addresses: addresses.iter().map(ToString::to_string).collect(),
            security: identity.security,
            journal: Rc::new(Journal::new(history, identity.number)),
            rng: RefCell::new(Rng::with_seed(identity.seed)),
            records: Cell::new(0),
        };
        Self::start(Rc::new(shared), config, None).await
    }

    async fn start(
        shared: Rc<Shared>,
        config: ClientConfig,
        tasks: Option<&Tasks>,
    ) -> Result<Self, ClientError> {
        let host = CoreHost::shared(&shared.journal, shared.security.clone(), tasks);
        let addresses = shared.addresses.clone();
        let inner = surroundings::connect(host, addresses, config).await?;
        Ok(Self { inner, shared })
    }

    /// The same client with connections of its own, all of which end when `tasks` are dropped, as with the death of a process.
    async fn mortal(&self, tasks: &Tasks) -> Result<Self, ClientError> {
        Self::start(Rc::clone(&self.shared), self.config().clone(), Some(tasks)).await
    }

    /// The identity of a record that nobody has made before.
    fn new_record(&self) -> RecordId {
        let sequence = self.shared.records.get();
        self.shared.records.set(sequence + 1);
        RecordId { client: self.shared.number, sequence }
    }

    /// A generator of its own for a part of the client.
    fn fork_rng(&self) -> Rng {
        self.shared.rng.borrow_mut().fork()
    }
}
