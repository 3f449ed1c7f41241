//! The state of a transactional id, and its format in the offsets log.
//!
//! ```text
//! key      0 version u8 = 1 | 1 kind u8 = 3 | 2 transactional id, empty for the epoch of the coordinator
//! value    0 version u8 = 1 | 1 a Transaction in the codec of Kafka's messages, or the epoch alone: u32, little-endian
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use pyralog_formats::batch::Outcome;
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::positions::{METADATA, PositionKey, Subject, encode_position};

use crate::codec::{Field, Malformed, Reader, Writer, messages};
use crate::journal::JournalRecord;
use crate::messages::transactions::{
    AddPartitionsToTxnTopic, DescribedTransaction, ListTransactionsRequest, ListedTransaction,
};

const VERSION: u8 = 1;
const KEY: [u8; 2] = [VERSION, 3];

/// The stage of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// No transaction has begun since the producer was initialized.
    #[default]
    Empty,
    /// The transaction is open, and the producer may write records.
    Ongoing,
    /// The outcome is decided, and markers are being written to the partitions.
    Ending(Outcome),
    /// All partitions have their markers.
    Ended(Outcome),
}

impl Stage {
    /// All stages, with the names that Kafka's tools use.
    const ALL: [(Self, &'static str); 6] = [
        (Self::Empty, "Empty"),
        (Self::Ongoing, "Ongoing"),
        (Self::Ending(Outcome::Aborted), "PrepareAbort"),
        (Self::Ending(Outcome::Committed), "PrepareCommit"),
        (Self::Ended(Outcome::Aborted), "CompleteAbort"),
        (Self::Ended(Outcome::Committed), "CompleteCommit"),
    ];

    fn number(self) -> usize {
        Self::ALL.iter().position(|(stage, _)| *stage == self).expect("every stage is in the list")
    }

    fn name(self) -> &'static str {
        Self::ALL[self.number()].1
    }

    pub(super) fn is_name(name: &str) -> bool {
        Self::ALL.iter().any(|(_, known)| *known == name)
    }

    /// Returns whether the stage with this name has no transaction left to end.
    pub(super) fn is_over(name: &str) -> bool {
        let is_over = |stage| matches!(stage, Self::Empty | Self::Ended(_));
        Self::ALL.iter().any(|(stage, known)| *known == name && is_over(*stage))
    }
}

impl Field for Stage {
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        let number = usize::try_from(i8::read(reader)?).unwrap_or(usize::MAX);
        Self::ALL.get(number).map(|(stage, _)| *stage).ok_or(Malformed("unknown transaction stage"))
    }

    fn write(&self, writer: &mut Writer) {
        i8::try_from(self.number()).expect("there are only six stages").write(writer);
    }
}

messages! {
    /// The state of a transactional id.
    Transaction {
        producer_id: i64 [0..],
        epoch: i16 [0..],
        timeout_ms: i32 [0..],
        stage: Stage [0..],
        /// The time at which the transaction began, or at which the previous one ended.
        changed_ms: i64 [0..],
        /// Whether the producer may still use the previous epoch, because its transaction timed out or it has not
        /// received the new epoch.
        is_expired: bool [0..],
        /// The partitions that the transaction writes to.
        places: Vec<TransactionPartition> [0..],
        /// The offset commits that take effect if the transaction commits.
        positions: Vec<Position> [0..],
    }

    /// A pending offset commit of a group for one partition.
    Position {
        group: String [0..],
        place: TransactionPartition [0..],
        next: i64 [0..],
        /// The client's metadata for the offset.
        metadata: String [0..],
    }
}

/// A partition, identified by its log and its index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TransactionPartition {
    log: i64,
    partition: i32,
}

impl Field for TransactionPartition {
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self { log: i64::read(reader)?, partition: i32::read(reader)? })
    }

    fn write(&self, writer: &mut Writer) {
        self.log.write(writer);
        self.partition.write(writer);
    }
}

impl TransactionPartition {
    pub(super) fn new(log: LogId, partition: PartitionId) -> Self {
        Self { log: log.get().cast_signed(), partition: partition.get().cast_signed() }
    }

    pub(super) fn ids(self) -> (LogId, PartitionId) {
        (LogId::new(self.log.cast_unsigned()), PartitionId::new(self.partition.cast_unsigned()))
    }
}

impl Position {
    /// Builds the record that commits this offset, in the same format as a non-transactional commit.
    pub(super) fn record(&self) -> JournalRecord {
        let (log, partition) = self.place.ids();
        let key =
            PositionKey { group: self.group.clone(), subject: Subject::Position(log, partition) };
        let next = Offset::new(self.next.unsigned_abs());
        let value = Some(encode_position(next).to_vec());
        let header = (!self.metadata.is_empty()).then(|| (METADATA, self.metadata.clone().into()));
        JournalRecord { key: key.encode(), value, header }
    }
}

impl Transaction {
    /// Begins a transaction, unless one is already ongoing.
    pub(super) fn begin(&mut self, now_ms: i64) {
        if self.stage != Stage::Ongoing {
            (self.stage, self.changed_ms, self.is_expired) = (Stage::Ongoing, now_ms, false);
        }
    }

    /// Returns whether a producer with this id and epoch may continue to use the transactional id.
    pub(super) fn is_of(&self, producer_id: i64, epoch: i16) -> bool {
        let is_former = self.is_expired && epoch.checked_add(1) == Some(self.epoch);
        self.producer_id == producer_id && (self.epoch == epoch || is_former)
    }

    pub(super) fn is_wanted(&self, request: &ListTransactionsRequest, now_ms: i64) -> bool {
        let ListTransactionsRequest { state_filters, producer_id_filters, duration_filter_ms } =
            request;
        let is_long =
            self.stage == Stage::Ongoing && now_ms - self.changed_ms > *duration_filter_ms;
        (state_filters.is_empty() || state_filters.iter().any(|name| name == self.stage.name()))
            && (producer_id_filters.is_empty() || producer_id_filters.contains(&self.producer_id))
            && (*duration_filter_ms < 0 || is_long)
    }

    pub(super) fn listed(&self, id: &str) -> ListedTransaction {
        ListedTransaction {
            transactional_id: id.to_owned(),
            producer_id: self.producer_id,
            transaction_state: self.stage.name().to_owned(),
        }
    }

    pub(super) fn missing(id: String, error_code: i16) -> DescribedTransaction {
        DescribedTransaction { error_code, transactional_id: id, ..Default::default() }
    }

    pub(super) fn described(
        &self,
        id: String,
        names: &BTreeMap<LogId, String>,
    ) -> DescribedTransaction {
        let mut topics: Vec<AddPartitionsToTxnTopic> = Vec::new();
        for place in &self.places {
            let Some(name) = names.get(&place.ids().0) else { continue };
            if topics.last().is_none_or(|topic| topic.name != *name) {
                topics.push(AddPartitionsToTxnTopic { name: name.clone(), partitions: Vec::new() });
            }
            topics.last_mut().expect("an element was just added").partitions.push(place.partition);
        }
        DescribedTransaction {
            transactional_id: id,
            transaction_state: self.stage.name().to_owned(),
            transaction_timeout_ms: self.timeout_ms,
            transaction_start_time_ms: self.changed_ms,
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            topics,
            ..Default::default()
        }
    }
}

/// Returns the record key for a transactional id. The key for the empty id stores the coordinator's epoch.
pub(super) fn key_of(id: &str) -> Vec<u8> {
    [&KEY, id.as_bytes()].concat()
}

/// Returns the transactional id in a record key, or `None` for a key of another kind.
pub(super) fn id_of(key: &[u8]) -> Option<&str> {
    str::from_utf8(key.strip_prefix(&KEY)?).ok()
}

pub(super) fn encode(transaction: &Transaction) -> Vec<u8> {
    let mut writer = Writer::new(vec![VERSION], 0, false);
    transaction.write(&mut writer);
    writer.finish()
}

/// Decodes a record value. Returns `None` if it is malformed or has another version.
pub(super) fn decode(value: &[u8]) -> Option<Transaction> {
    let (&VERSION, rest) = value.split_first()? else { return None };
    Transaction::read(&mut Reader::new(Bytes::copy_from_slice(rest), 0, false)).ok()
}
