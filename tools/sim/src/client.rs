//! The production client inside a simulation, with a journal of all of the client's requests and responses.
//!
//! ```text
//! workload --> pyralog_client --(host)--> tasks, time, sockets of a simulated core
//!                    \--(every request and its end)--> journal --> history
//! ```
//!
//! A workload calls the production client, and does not need to report anything. [`Producer`] and [`Reader`] cover two
//! things that are not visible on the wire. They add the generated records to the journal, and they check that the
//! application receives the result that the server sent.
//!
//! This module uses no entropy and no clock except the core's, so a seed reproduces a run.

mod host;
mod integrity;
mod journal;
mod producer;
mod raw;
mod reader;
#[cfg(test)]
mod tests;
mod translation;

pub use integrity::TrustedCheckpoints;
pub use producer::Producer;
pub use raw::RawAppend;
pub use reader::{ReadStep, Reader};

use std::cell::{Cell, RefCell};
use std::fmt;
use std::net::SocketAddr;
use std::ops::Deref;
use std::rc::Rc;

use fastrand::Rng;
use pyralog_client::{
    Client, ClientConfig, ClientError, LogDescription, ReplicationMode, Security,
    host as surroundings,
};

use crate::history::{History, RecordId};
use crate::scenario::LogPlan;
use host::{CoreHost, Tasks};
use journal::Journal;

/// The identity of a simulated client, and the seed for its random choices.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The client's number in the history. It must be unique within a history, because records are numbered per client.
    pub number: u32,
    /// The seed for the client's records.
    pub seed: u64,
    /// The client's credentials.
    pub security: Security,
}

/// A client of one database. It is cheap to clone, and all tasks of one core share it.
#[derive(Clone, Debug)]
pub struct SimClient {
    inner: Client,
    shared: Rc<Shared>,
}

struct Shared {
    number: u32,
    /// The addresses of the database's servers.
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
    /// Creates one of the scenario's logs.
    ///
    /// # Errors
    /// Fails in the same cases as [`Client::create_log`].
    pub async fn create_planned(&self, plan: &LogPlan) -> Result<LogDescription, ClientError> {
        let LogPlan { name, config, mode, .. } = plan;
        if *mode == ReplicationMode::Direct {
            return self.create_log(name, *config).await;
        }
        self.create_log_in_mode(name, (*config).into(), *mode).await
    }

    /// Connects to the database at `addresses`, and records all events in `history`.
    ///
    /// # Errors
    /// Fails in the same cases as [`Client::connect`].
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

    /// Returns a copy of this client that has its own connections. Those connections close when `tasks` is dropped, as
    /// if the client's process had died.
    async fn killable_copy(&self, tasks: &Tasks) -> Result<Self, ClientError> {
        Self::start(Rc::clone(&self.shared), self.config().clone(), Some(tasks)).await
    }

    /// Returns a new, unique record id.
    fn new_record(&self) -> RecordId {
        let sequence = self.shared.records.get();
        self.shared.records.set(sequence + 1);
        RecordId { client: self.shared.number, sequence }
    }

    /// Returns an independent random number generator for a component of the client.
    fn fork_rng(&self) -> Rng {
        self.shared.rng.borrow_mut().fork()
    }
}
