//! Distributed queries: runs the plan of a large query on several query servers.
//!
//! ```text
//! coordinator                                     worker
//!   Join: the logs, the options, the limits  -->  opens the logs as the same user
//!                                            <--  Ready: the chunks that it has copies of
//!   Stage: a plan, for each stage            -->  runs it when another server fetches its rows
//!   closes the connection                    -->  cancels the stages
//! ```
//!
//! `datafusion-distributed` splits a plan into *stages* at its shuffles. A stage runs as one task on every server, or as a single
//! task on the coordinator. Rows pass between tasks over separate connections, see `exchange`. The query server supplies the
//! members and the authenticated connections as [`Peers`]. The order of their messages is checked by the types in [`protocol`].
//!
//! `docs/operate/scaling-queries.md` is the manual, and `docs/internals/decisions/0049-distributed-queries.md` gives the reasons
//! for the design.

mod codec;
mod connection;
mod coordinator;
mod exchange;
mod placement;
mod planner;
pub mod protocol;
mod worker;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::bridge::SharedCell;
use crate::derived::hash;
use crate::failure::{Failure, Status};
pub(crate) use codec::encode_plan;
pub use connection::PeerConnection;
pub(crate) use coordinator::Coordinator;
use worker::QueryPart;

/// A query server that can take part in a query.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The name of its process in the flock.
    pub name: String,
    /// The `host:port` of its listener. Unlike the name, it survives a restart.
    pub address: String,
    /// The fingerprint of its certificate, if the listener has TLS.
    pub certificate: Option<String>,
}

/// The use of a connection to another query server.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// The other server calls [`Session::work`](crate::session::Session::work) as the user of this session.
    Work,
    /// The other server calls [`DistributedQueries::serve_rows`].
    Exchange,
}

/// The query servers that run the same program as this one.
#[async_trait]
pub trait Peers: Send + Sync {
    /// Returns the current members. This server is the first.
    fn members(&self) -> Vec<Member>;

    /// Opens a connection on which both servers are authenticated.
    async fn connect(&self, member: &Member, purpose: Purpose) -> io::Result<PeerConnection>;

    /// Resolves when a member is no longer in the flock.
    async fn departure(&self, member: &Member);
}

/// The distributed queries in which this process takes part, by id. Clones share their content.
#[derive(Clone, Default)]
pub struct DistributedQueries(SharedCell<BTreeMap<String, Arc<QueryPart>>>);

/// The means with which a session distributes its queries.
#[derive(Clone)]
pub struct Distribution {
    /// The other servers, as the session's user reaches them.
    pub peers: Arc<dyn Peers>,
    /// The queries of all sessions.
    pub queries: DistributedQueries,
    /// The number of records that a query must read from one log to be distributed.
    pub records_min: u64,
}

/// Returns whether the first of `members` does the background work with this key. All members reach the same decision, and a
/// member that joins or leaves moves only its own share (rendezvous hashing).
pub fn is_owner<'a>(
    members: impl IntoIterator<Item = &'a Member>,
    key: impl std::hash::Hash,
) -> bool {
    let key = hash(key);
    let mut weights = members.into_iter().map(|it| (hash((&it.address, key)), &it.name));
    let own = weights.next();
    weights.all(|other| Some(other) < own)
}

fn lost(member: &Member, reason: impl std::fmt::Display) -> Failure {
    let text = format!("the connection to the query server {} failed: {reason}", member.address);
    Failure::new(Status::Unavailable, text).hint("run the query again")
}

/// Returns the failure that a worker has reported, or else the loss of its connection.
fn worker_failure(member: &Member, error: io::Error) -> Failure {
    match error.downcast::<Failure>() {
        Ok(reported) => reported.within(&member.address),
        Err(error) => lost(member, error),
    }
}
