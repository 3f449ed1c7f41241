//! The messages between the members of partition groups. All messages are one-way, so a member whose disk has stalled
//! holds up no connection.

use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::manifest::RemoteSegment;

use super::entry::{Entry, EntryId, ObjectPiece};
use crate::ids::{NodeId, PartitionKey};
use crate::limits::SENT_ENTRIES_BYTES;
use crate::raft::Malformed;
use crate::raft::encoding::{Encoded, decode, encode, encode_fields, encode_variants};

/// The messages that one core sends to another at the same time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The process that sent the messages.
    pub from: Sender,
    /// The messages, in the order in which they were sent.
    pub messages: Vec<Envelope>,
}

/// The process of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The node.
    pub node: NodeId,
    /// The incarnation of its process.
    pub life: u64,
}

/// A message for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The group's partition.
    pub key: PartitionKey,
    /// The sender's term.
    pub(super) term: u64,
    pub(super) message: Message,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// Asks whether the receiver would vote for the sender in the next term. `has_leader_exited` is true if the sender
    /// knows that the leader's process has exited, which the receiver may not have noticed yet.
    RequestPreVote {
        last: EntryId,
        has_leader_exited: bool,
    },
    /// Grants a pre-vote. A member that refuses a pre-vote or a vote sends nothing.
    PreVote {},
    RequestVote {
        last: EntryId,
    },
    /// Grants a vote, and names the voter's entry.
    Vote {
        last: EntryId,
    },
    /// Replaces the receiver's entry with the leader's.
    Append {
        entry: Entry,
        is_committed: bool,
        piece: Option<ObjectPiece>,
    },
    /// Names the sender's entry. `missing` is the first object that it needs before it can accept the leader's entry.
    Appended {
        last: EntryId,
        is_committed: bool,
        missing: Option<u64>,
    },
    /// Responds to a request from an earlier term.
    Outdated {},
    Propose {
        proposal: Proposal,
    },
}

/// A request to the coordinator of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// Reports that the newest quorum set of an epoch has every committed record.
    Established {
        /// The epoch.
        epoch: Epoch,
    },
    /// Reports that the leader of an epoch has stopped leading it.
    GivenUp {
        /// The epoch.
        epoch: Epoch,
    },
    /// Moves the partition's leadership.
    MoveLeader {
        /// The next leader, or `None` for any other replica.
        to: Option<NodeId>,
    },
    /// Changes the list of objects, if `epoch` is the current epoch.
    SetObjects {
        /// The epoch of the leader that proposes the change.
        epoch: Epoch,
        /// The offset below which records are removed.
        low: Offset,
        /// The newly uploaded objects.
        objects: Vec<RemoteSegment>,
    },
}

encode_fields!(Batch { from, messages });
encode_fields!(Sender { node, life });
encode_fields!(Envelope { key, term, message });
encode_variants!(Message {
    1 => RequestPreVote { last, has_leader_exited },
    2 => PreVote {},
    3 => RequestVote { last },
    4 => Vote { last },
    5 => Append { entry, is_committed, piece },
    6 => Appended { last, is_committed, missing },
    7 => Outdated {},
    8 => Propose { proposal }
});
encode_variants!(Proposal {
    1 => Established { epoch },
    2 => GivenUp { epoch },
    3 => MoveLeader { to },
    4 => SetObjects { epoch, low, objects }
});

impl Batch {
    /// Encodes the messages as one or more batches of about [`SENT_ENTRIES_BYTES`].
    #[must_use]
    pub fn encode(self) -> Vec<Vec<u8>> {
        let (mut encoded, mut messages) = (Vec::new(), self.messages.iter().peekable());
        while messages.peek().is_some() {
            let (mut count, mut body) = (0_u32, Vec::new());
            while let Some(message) = messages.next_if(|_| body.len() < SENT_ENTRIES_BYTES) {
                message.put(&mut body);
                count += 1;
            }
            let mut bytes = encode(&self.from);
            count.put(&mut bytes);
            bytes.append(&mut body);
            encoded.push(bytes);
        }
        encoded
    }

    /// Decodes one batch.
    ///
    /// # Errors
    /// Fails if the bytes are not a batch that this release supports.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        decode(bytes)
    }
}
