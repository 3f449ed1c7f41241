//! The requests that coordinators send to each other.
//!
//! A request is the payload of `AskCoordinator`. Its first byte distinguishes it from a Kafka request, whose API key is
//! never negative.
//!
//! ```text
//! request    0 0xff | 1 kind u8 | 2 the message, in the flexible field encoding
//! response   0 the message, in the flexible field encoding
//! ```

use bytes::Bytes;
use pyralog_wire::fields::{Field, Malformed, Reader, Writer};
use pyralog_wire::message::AskCoordinator;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::transactions::TransactionPartition;
use crate::{CoordinatorError, Host, ask};

const PREFIX: u8 = 0xff;

/// The errors that a response can hold, by their position. Any other error is sent as the first one.
const ERRORS: [CoordinatorError; 11] = [
    CoordinatorError::Unavailable,
    CoordinatorError::ConcurrentTransaction,
    CoordinatorError::FencedInstance,
    CoordinatorError::FencedMemberEpoch,
    CoordinatorError::IllegalGeneration,
    CoordinatorError::InvalidGroupId,
    CoordinatorError::RebalanceInProgress,
    CoordinatorError::StaleMemberEpoch,
    CoordinatorError::UnknownMember,
    CoordinatorError::UnknownProducer,
    CoordinatorError::WrongGroupKind,
];

/// A request from another coordinator. The receiver confirms that it is still the coordinator before it responds.
#[derive(Clone, Debug)]
pub enum PeerRequest {
    /// Asks the leader of the offsets log whether it has stopped serving groups and transactions.
    Retire,
    /// Asks a group's coordinator whether a member may commit offsets.
    CheckMember(CheckMember),
    /// Asks whether offset commits are pending in a transaction.
    FindPending(FindPending),
    /// Asks whether a transaction is hanging.
    CheckHanging(CheckHanging),
    /// Asks for the commit activity on the logs of a snapshot.
    WatchLogs(WatchLogs),
}

pyralog_wire::structures! {
    /// The fields of a [`MemberRef`](crate::membership::MemberRef), and the partitions of its commit.
    pub struct CheckMember {
        /// The group id.
        group: String [0..],
        /// The member id.
        id: String [0..],
        /// The instance id of a static member.
        instance: Option<String> [0..],
        /// The member's epoch or generation.
        epoch: i32 [0..],
        /// The partitions whose offsets the member commits.
        partitions: Vec<TransactionPartition> [0..],
    }

    /// A filter for pending offset commits.
    pub struct FindPending {
        /// The groups whose commits match.
        groups: Vec<String> [0..],
        /// The id of the log whose offsets match, or -1 for all logs.
        log: i64 [0..] = -1,
        /// A transactional id whose commits do not match.
        except: String [0..],
    }

    /// An open transaction in a partition.
    pub struct CheckHanging {
        /// The producer id, or the [session](crate::producer_id::from_session).
        producer_id: i64 [0..],
        /// The partition.
        partition: TransactionPartition [0..],
        /// Whether the coordinator that knows the producer aborts a hanging transaction. The other coordinators then
        /// respond with `UnknownProducer`.
        aborts: bool [0..],
    }

    /// The logs of a snapshot that is being taken.
    pub struct WatchLogs {
        /// A random number that identifies the snapshot.
        snapshot: i64 [0..],
        /// The ids of the logs, in ascending order.
        logs: Vec<i64> [0..],
        /// Whether new transactions on the logs are delayed from now on.
        holds: bool [0..],
    }
}

/// The result of a check, as a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Verdict(pub(crate) Result<(), CoordinatorError>);

impl PeerRequest {
    /// Decodes the payload of `AskCoordinator`. Returns `None` for a Kafka request.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Result<Self, Malformed>> {
        let (&[PREFIX, kind], message) = payload.split_first_chunk()? else { return None };
        let reader = &mut Reader::new(Bytes::copy_from_slice(message), 0, true);
        Some(match kind {
            0 => Ok(Self::Retire),
            1 => Field::read(reader).map(Self::CheckMember),
            2 => Field::read(reader).map(Self::FindPending),
            3 => Field::read(reader).map(Self::CheckHanging),
            4 => Field::read(reader).map(Self::WatchLogs),
            _ => Err(Malformed("unknown request from another coordinator")),
        })
    }

    fn encode(&self) -> Vec<u8> {
        let (kind, message) = match self {
            Self::Retire => (0, Vec::new()),
            Self::CheckMember(it) => (1, encode(it)),
            Self::FindPending(it) => (2, encode(it)),
            Self::CheckHanging(it) => (3, encode(it)),
            Self::WatchLogs(it) => (4, encode(it)),
        };
        [&[PREFIX, kind], &message[..]].concat()
    }
}

impl Field for Verdict {
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        let Ok(index) = usize::try_from(i8::read(reader)?) else { return Ok(Self(Ok(()))) };
        Ok(Self(Err(*ERRORS.get(index).unwrap_or(&ERRORS[0]))))
    }

    fn write(&self, writer: &mut Writer) {
        let index = |error| (0..).zip(ERRORS).find(|it| it.1 == error).map_or(0_i8, |it| it.0);
        self.0.map_or_else(index, |()| -1).write(writer);
    }
}

impl dyn Host {
    /// Sends a request to the coordinator at `home`, and decodes its response.
    pub(crate) async fn ask_peer<T: Field>(
        &self,
        home: AskCoordinator,
        request: &PeerRequest,
    ) -> Result<T, ErrorReply> {
        decode(ask!(self, AskCoordinator, home, request.encode())?.1)
    }
}

/// Encodes a message.
pub fn encode(message: &impl Field) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new(), 0, true);
    message.write(&mut writer);
    writer.finish()
}

pub(crate) fn decode<T: Field>(message: Bytes) -> Result<T, ErrorReply> {
    T::read(&mut Reader::new(message, 0, true))
        .map_err(|error| ErrorReply::new(ErrorCode::Internal, error.to_string()))
}
