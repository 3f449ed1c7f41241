//! The protocols of a connection between two query servers, as [session types](pyralog_actors::session).
//!
//! A connection begins with the [`Handshake`]. It continues either with [`Coordination`], or with an exchange of rows, in which each
//! direction has messages of a single type after the request.
//!
//! ```
//! # use pyralog_actors::session::Channel;
//! # use pyralog_engine::distributed::{PeerConnection, protocol::*};
//! async fn call(channel: Channel<Handshake, PeerConnection>, intent: SealedIntent) -> std::io::Result<PeerConnection> {
//!     let (_greeting, channel) = channel.send(&[7; 16]).await?.receive().await?;
//!     Ok(channel.send(&intent).await?.into_transport())
//! }
//!
//! async fn coordinate(channel: Channel<Coordination, PeerConnection>, join: Join, stage: Stage) -> std::io::Result<Report> {
//!     let (_copies, channel) = channel.send(&join).await?.receive().await?;
//!     Ok(channel.send(&stage).await?.finish().await?.receive().await?.0)
//! }
//! ```
//!
//! A caller cannot send the credentials of a user before it has received the greeting:
//!
//! ```compile_fail,E0599
//! # use pyralog_actors::session::Channel;
//! # use pyralog_engine::distributed::{PeerConnection, protocol::*};
//! async fn call(channel: Channel<Handshake, PeerConnection>, intent: SealedIntent) -> std::io::Result<PeerConnection> {
//!     Ok(channel.send(&[7; 16]).await?.send(&intent).await?.into_transport())
//! }
//! ```
//!
//! Nor can it use the connection before the end of the handshake:
//!
//! ```compile_fail,E0599
//! # use pyralog_actors::session::Channel;
//! # use pyralog_engine::distributed::{PeerConnection, protocol::*};
//! async fn call(channel: Channel<Handshake, PeerConnection>) -> std::io::Result<PeerConnection> {
//!     Ok(channel.send(&[7; 16]).await?.receive().await?.1.into_transport())
//! }
//! ```
//!
//! A coordinator cannot send a plan to a worker that has not joined:
//!
//! ```compile_fail,E0308
//! # use pyralog_actors::session::Channel;
//! # use pyralog_engine::distributed::{PeerConnection, protocol::*};
//! async fn coordinate(channel: Channel<Coordination, PeerConnection>, stage: Stage) {
//!     channel.send(&stage).await;
//! }
//! ```
//!
//! Nor can it wait for a report that it has not requested:
//!
//! ```compile_fail,E0599
//! # use pyralog_actors::session::Channel;
//! # use pyralog_engine::distributed::{PeerConnection, protocol::*};
//! async fn coordinate(channel: Channel<Coordination, PeerConnection>, join: Join, stage: Stage) -> std::io::Result<Report> {
//!     let (_copies, channel) = channel.send(&join).await?.receive().await?;
//!     Ok(channel.send(&stage).await?.receive().await?.0)
//! }
//! ```

use std::collections::{BTreeMap, BTreeSet};

use pyralog_actors::session::{End, Receives, Sends, SendsMany};
use serde::{Deserialize, Serialize};

use super::Member;

/// The steps of the caller, with which both servers prove that they have the key of the flock.
pub type Handshake = Sends<Challenge, Receives<SealedGreeting, Sends<SealedIntent, End>>>;

/// The steps of a coordinator with one worker. The worker can fail any step with a reason.
pub type Coordination = Sends<Join, Receives<CopiedLogs, Delivery>>;

/// The steps while a query runs. Only `EXPLAIN ANALYZE` finishes them: any other query ends by closing the connection.
pub type Delivery = SendsMany<Stage, Receives<Report, End>>;

/// Random bytes, which the next sealed message of the other server must contain.
pub type Challenge = [u8; 16];

/// The partition and the first offset of each chunk that a server has a copy of, by the identity of its log.
pub type CopiedLogs = BTreeMap<String, BTreeSet<(u32, u64)>>;

/// The name and the build of the listener, and its challenge.
#[derive(Serialize, Deserialize)]
pub struct SealedGreeting(pub String);

/// The purpose of the connection, with the credentials of the user if it has one.
#[derive(Serialize, Deserialize)]
pub struct SealedIntent(pub String);

/// The invitation to a query.
#[derive(Clone, Serialize, Deserialize)]
pub struct Join {
    /// A random id. Only those who know it can fetch the rows of the query.
    pub(super) query: String,
    /// The invited servers. The coordinator is the first.
    pub(super) members: Vec<Member>,
    /// The index of the receiver in `members`.
    pub(super) own: usize,
    /// The `DataFusion` options of the session, such as its time zone.
    pub(super) options: Vec<(String, String)>,
    pub(super) memory: usize,
    /// The names of the logs, by identity.
    pub(super) logs: BTreeMap<String, String>,
    /// The identities of the logs whose records can have columnar copies.
    pub(super) copyable: Vec<String>,
}

/// The task of one worker in a stage.
#[derive(Serialize, Deserialize)]
pub struct Stage {
    pub(super) task: TaskId,
    pub(super) plan: Vec<u8>,
}

/// The part of `EXPLAIN ANALYZE` that one server contributes.
#[derive(Serialize, Deserialize)]
pub struct Report {
    /// The plan of each stage, with its metrics.
    pub(super) stages: BTreeMap<usize, String>,
    /// The bytes of rows that the server has received from others.
    pub(super) bytes: usize,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct TaskId {
    pub(super) stage: usize,
    pub(super) index: usize,
    /// The number of tasks of the stage.
    pub(super) count: usize,
}
