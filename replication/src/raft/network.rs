//! Implements openraft's network layer on top of a byte transport.

use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{Either, LocalBoxFuture, select};
use openraft::errors::{self, NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{SnapshotResponse, TransferLeaderResponse};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{EmptyNode, RaftNetworkFactory, RaftNetworkV2};
use pyralog_runtime::time;

use super::encoding::{Encoded, decode, encode};
use super::messages::{
    Append, LeaderTransfer, RaftAppendResponse, RaftVoteRequest, RaftVoteResponse, Request,
    SnapshotChunk,
};
use super::type_config::Types;
use crate::ids::{GroupId, NodeId};
use crate::limits::SNAPSHOT_PIECE_BYTES;

/// Delivers messages to the members of the same Raft group on other nodes.
pub trait Transport: 'static {
    /// Delivers `message` to [`Group::receive`](super::Group::receive) of `group` on the node `to`, and returns the
    /// response. The message has at most [`MESSAGE_BYTES_MAX`](crate::limits::MESSAGE_BYTES_MAX) bytes. Dropping the
    /// future abandons the call. Implementations do not need their own timeout.
    fn call(
        &self,
        to: NodeId,
        group: GroupId,
        message: Vec<u8>,
    ) -> LocalBoxFuture<'static, Result<Vec<u8>, Unreachable>>;
}

/// The error for a node that is currently unreachable. It contains the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreachable(pub String);

/// The connection to the other members of a Raft group.
#[derive(Clone)]
pub(super) struct Network {
    pub(super) group: GroupId,
    pub(super) transport: Rc<dyn Transport>,
    /// The time that a member may take to respond.
    pub(super) timeout: Duration,
}

/// A client for one remote member of a Raft group.
pub(super) struct Peer {
    network: Network,
    node: NodeId,
}

impl Network {
    /// Returns a client for the member on `node`.
    pub(super) fn peer(&self, node: NodeId) -> Peer {
        Peer { network: self.clone(), node }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, _node: &EmptyNode) -> Peer {
        self.peer(target)
    }
}

impl Peer {
    /// Sends a request to the member and waits for the response. `A` must be the response type of `request`.
    pub(super) async fn send_request<A: Encoded>(
        &self,
        request: Request,
    ) -> Result<A, RPCError<Types>> {
        self.send_request_with_timeout(self.network.timeout, request).await
    }

    async fn send_request_with_timeout<A: Encoded>(
        &self,
        patience: Duration,
        request: Request,
    ) -> Result<A, RPCError<Types>> {
        let Network { group, transport, .. } = &self.network;
        let message = encode(&request);
        drop(request);
        let call = transport.call(self.node, *group, message);
        let unreachable = |why: &dyn fmt::Display| {
            errors::Unreachable::new(&Unreachable(format!("node {}: {why}", self.node)))
        };
        let answer = match time::timeout(patience, call).await {
            Ok(answer) => answer.map_err(|error| unreachable(&error))?,
            // The timeout has already served as a backoff, so openraft may retry immediately.
            Err(elapsed) => return Err(NetworkError::new(&elapsed).into()),
        };
        match decode::<Option<A>>(&answer) {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => Err(unreachable(&"the member cannot process the request").into()),
            Err(malformed) => Err(unreachable(&malformed).into()),
        }
    }

    /// Sends a snapshot in chunks, and returns the member's vote.
    async fn send_snapshot(
        &self,
        vote: VoteOf<Types>,
        snapshot: &SnapshotOf<Types, Vec<u8>>,
        patience: Duration,
    ) -> Result<VoteOf<Types>, RPCError<Types>> {
        let state = &snapshot.snapshot;
        let mut offset = 0;
        loop {
            let end = state.len().min(offset + SNAPSHOT_PIECE_BYTES);
            let is_last = end == state.len();
            let piece = SnapshotChunk {
                vote,
                meta: snapshot.meta.clone(),
                offset: offset as u64,
                is_last,
                bytes: state[offset..end].to_vec(),
            };
            match self.send_request_with_timeout(patience, Request::Snapshot { piece }).await? {
                Some(vote) => return Ok(vote),
                None if is_last => {
                    let error = "the snapshot is incomplete after its last chunk";
                    return Err(NetworkError::from_string(error).into());
                }
                None => offset = end,
            }
        }
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        append: Append,
        _option: RPCOption,
    ) -> Result<RaftAppendResponse, RPCError<Types>> {
        self.send_request(Request::Append { append }).await // The store limits the entries to one message.
    }

    async fn vote(
        &mut self,
        ask: RaftVoteRequest,
        _option: RPCOption,
    ) -> Result<RaftVoteResponse, RPCError<Types>> {
        self.send_request(Request::Vote { ask }).await
    }

    async fn pre_vote(
        &mut self,
        ask: RaftVoteRequest,
        _option: RPCOption,
    ) -> Result<RaftVoteResponse, RPCError<Types>> {
        self.send_request(Request::PreVote { ask }).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Vec<u8>>,
        cancel: impl Future<Output = ReplicationClosed> + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sending = pin!(self.send_snapshot(vote, &snapshot, option.hard_ttl()));
        match select(pin!(cancel), sending).await {
            Either::Left((closed, _)) => Err(closed.into()),
            Either::Right((sent, _)) => Ok(SnapshotResponse::new(sent?)),
        }
    }

    async fn transfer_leader(
        &mut self,
        consent: LeaderTransfer,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        // openraft ignores the response.
        self.send_request::<bool>(Request::TransferLeader { consent }).await.map(|_| Ok(()))
    }
}
