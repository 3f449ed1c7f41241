//! The messages between the members of a Raft group, and their encoding.
//!
//! A response is an optional value whose type depends on the request. `None` means that the member cannot process the
//! request.

use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotMetaOf, VoteOf};

use super::encoding::{Encoded, Malformed, encode_fields, encode_variants, read_tag};
use super::type_config::Types;

/// A request to append entries to a member's log. Without entries it is a heartbeat.
pub(super) type Append = AppendEntriesRequest<Types>;

/// The response to an append request.
pub(super) type RaftAppendResponse = AppendEntriesResponse<Types>;

/// A candidate's request for a vote.
pub(super) type RaftVoteRequest = VoteRequest<Types>;

/// The response to a vote request.
pub(super) type RaftVoteResponse = VoteResponse<Types>;

/// A leadership transfer request, by which the leader allows another member to start an election.
pub(super) type LeaderTransfer = TransferLeaderRequest<Types>;

/// A request from one member to another.
#[derive(Debug)]
pub(super) enum Request {
    /// Appends entries to the member's log. Response: [`RaftAppendResponse`].
    Append { append: Append },
    /// Requests a vote. Response: [`RaftVoteResponse`].
    Vote { ask: RaftVoteRequest },
    /// Asks whether the member would grant a vote. Response: [`RaftVoteResponse`].
    PreVote { ask: RaftVoteRequest },
    /// Transfers a snapshot chunk. Response: the member's vote once it has the whole snapshot, and `None` before that.
    Snapshot { piece: SnapshotChunk },
    /// Requests that the member start an election immediately. Response: `true` if it did.
    TransferLeader { consent: LeaderTransfer },
    /// Forwards a proposal to the leader. Response: `true` if the command was committed.
    Propose { command: Vec<u8> },
}

/// A chunk of a snapshot.
#[derive(Debug, PartialEq)]
pub(super) struct SnapshotChunk {
    /// The vote of the leader that sends the snapshot.
    pub(super) vote: VoteOf<Types>,
    /// The metadata of the whole snapshot.
    pub(super) meta: SnapshotMetaOf<Types>,
    /// The byte offset of this chunk within the snapshot.
    pub(super) offset: u64,
    /// Whether this is the last chunk.
    pub(super) is_last: bool,
    /// The data of the chunk.
    pub(super) bytes: Vec<u8>,
}

encode_variants!(Request {
    0 => Append { append },
    1 => Vote { ask },
    2 => PreVote { ask },
    3 => Snapshot { piece },
    4 => TransferLeader { consent },
    5 => Propose { command }
});
encode_fields!(Append { vote, prev_log_id, entries, leader_commit });
encode_fields!(RaftVoteRequest { vote, last_log_id, leadership_transfer });
encode_fields!(RaftVoteResponse { vote, vote_granted, last_log_id });
encode_fields!(SnapshotChunk { vote, meta, offset, is_last, bytes });

impl Encoded for RaftAppendResponse {
    fn put(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Success => bytes.push(0),
            Self::PartialSuccess(last) => {
                bytes.push(1);
                last.put(bytes);
            }
            Self::Conflict => bytes.push(2),
            Self::HigherVote(vote) => {
                bytes.push(3);
                vote.put(bytes);
            }
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match read_tag(bytes)? {
            0 => Self::Success,
            1 => Self::PartialSuccess(Encoded::read(bytes)?),
            2 => Self::Conflict,
            3 => Self::HigherVote(Encoded::read(bytes)?),
            _ => return Err(Malformed::Field("the outcome of an append")),
        })
    }
}

impl Encoded for LeaderTransfer {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.from_leader().put(bytes);
        self.to_node_id().put(bytes);
        self.last_log_id().copied().put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let from = Encoded::read(bytes)?;
        Ok(Self::new(from, Encoded::read(bytes)?, Encoded::read(bytes)?))
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::{Debug, Write};

    use openraft::EntryPayload;
    use openraft::impls::leader_id_adv::LeaderId;
    use openraft::type_config::alias::{EntryOf, LogIdOf};

    use super::*;
    use crate::ids::NodeId;
    use crate::raft::encoding::{decode, encode};

    const VOTE: &str = "0700000000000000 0800000000000000 01";
    const LOG_ID: &str = "0100000000000000 0200000000000000 0300000000000000";

    fn vote() -> VoteOf<Types> {
        VoteOf::<Types>::new_committed(7, NodeId::new(8))
    }

    fn log_id() -> LogIdOf<Types> {
        LogIdOf::<Types>::new(LeaderId { term: 1, node_id: NodeId::new(2) }, 3)
    }

    /// Checks the encoded bytes after the version byte, and that they decode to the same value.
    fn check<T: Encoded + Debug>(value: &T, hex: &str) {
        let bytes = encode(value);
        let found = bytes[1..].iter().fold(String::new(), |mut hex, byte| {
            write!(hex, "{byte:02x}").unwrap();
            hex
        });
        assert_eq!(found, hex.replace(' ', ""), "{value:?}");
        assert_eq!(format!("{:?}", decode::<T>(&bytes).unwrap()), format!("{value:?}"));
        assert!(decode::<T>(&bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn what_members_send_keeps_its_bytes() {
        let append = Append {
            vote: vote(),
            prev_log_id: None,
            entries: vec![EntryOf::<Types> { log_id: log_id(), payload: EntryPayload::Blank }],
            leader_commit: Some(log_id()),
        };
        let hex = format!("00 {VOTE} 00 01000000 {LOG_ID} 00 01 {LOG_ID}");
        check(&Request::Append { append }, &hex);
        let ask = RaftVoteRequest { vote: vote(), last_log_id: None, leadership_transfer: true };
        check(&Request::Vote { ask: ask.clone() }, &format!("01 {VOTE} 00 01"));
        check(&Request::PreVote { ask }, &format!("02 {VOTE} 00 01"));
        let piece = SnapshotChunk {
            vote: vote(),
            meta: SnapshotMetaOf::<Types>::default(),
            offset: 9,
            is_last: true,
            bytes: vec![0xaa],
        };
        let meta = "00 00 00000000 00000000";
        let hex = format!("03 {VOTE} {meta} 0900000000000000 01 01000000 aa");
        check(&Request::Snapshot { piece }, &hex);
        let consent = LeaderTransfer::new(vote(), NodeId::new(5), Some(log_id()));
        check(
            &Request::TransferLeader { consent },
            &format!("04 {VOTE} 0500000000000000 01 {LOG_ID}"),
        );
        check(&Request::Propose { command: vec![0xaa] }, "05 01000000 aa");
    }

    #[test]
    fn what_members_answer_keeps_its_bytes() {
        check(&RaftAppendResponse::Success, "00");
        check(&RaftAppendResponse::PartialSuccess(Some(log_id())), &format!("01 01 {LOG_ID}"));
        check(&RaftAppendResponse::Conflict, "02");
        check(&RaftAppendResponse::HigherVote(vote()), &format!("03 {VOTE}"));
        let answer = RaftVoteResponse { vote: vote(), vote_granted: true, last_log_id: None };
        check(&answer, &format!("{VOTE} 01 00"));
    }
}
