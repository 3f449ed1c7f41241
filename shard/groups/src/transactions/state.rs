//! The state of a transactional id, and its stored format.
//!
//! ```text
//! key      0 version u8 = 1 | 1 kind u8 = 3 | 2 transactional id, empty for the epoch of the coordinator
//! value    0 version u8 = 1 | 1 a Transaction in the field encoding, or the epoch alone: u32, little-endian
//! ```

use bytes::Bytes;
use pyralog_formats::batch::Outcome;
use pyralog_formats::ids::{LogId, Offset};
use pyralog_state::StateRecord;
use pyralog_wire::fields::{Field, Malformed, Reader, Writer};
use pyralog_wire::positions::{METADATA, encode_position};

use super::ProducerEpoch;
use crate::PartitionKey;
use crate::offsets::offset_key;
use crate::producer_id::successor;

const VERSION: u8 = 1;
const KEY: [u8; 2] = [VERSION, 3];

/// The stage of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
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

    /// Returns the name that tools display.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::ALL[self.number()].1
    }

    /// Returns the stage with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(_, known)| *known == name).map(|(stage, _)| *stage)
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

pyralog_wire::structures! {
    /// The state of a transactional id.
    pub struct Transaction {
        /// The id of the producer that owns the transactional id.
        producer_id: i64 [0..],
        /// The current epoch of that producer.
        epoch: i16 [0..],
        /// The time after which an open transaction is aborted.
        timeout_ms: i32 [0..],
        /// The stage of the current transaction.
        stage: Stage [0..],
        /// The time at which the current transaction began. If no transaction is open, the time at which the previous
        /// one ended.
        changed_ms: i64 [0..],
        /// Whether the producer may still present the previous epoch. This is the case if its transaction timed out, or
        /// if it has not received the new epoch.
        is_expired: bool [0..],
        /// The partitions that the transaction writes to.
        partitions: Vec<TransactionPartition> [0..],
        /// The offset commits that take effect if the transaction commits.
        offsets: Vec<PendingOffset> [0..],
    }

    /// A pending offset commit of a group for one partition.
    pub struct PendingOffset {
        /// The group id.
        group: String [0..],
        /// The partition that the group has read.
        partition: TransactionPartition [0..],
        /// The offset of the next record to read. A negative value deletes the committed offset.
        next: i64 [0..],
        /// The client's metadata for the offset.
        metadata: String [0..],
    }
}

/// A partition in a transaction's stored state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionPartition(pub PartitionKey);

impl Field for TransactionPartition {
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        let log = LogId::new(i64::read(reader)?.cast_unsigned());
        Ok(Self((log, i32::read(reader)?.cast_unsigned())))
    }

    fn write(&self, writer: &mut Writer) {
        let (log, partition) = self.0;
        log.get().cast_signed().write(writer);
        partition.cast_signed().write(writer);
    }
}

impl PendingOffset {
    /// Builds the record that commits this offset, in the same format as a non-transactional commit.
    pub(super) fn record(&self) -> StateRecord {
        let key = offset_key(&self.group, self.partition.0);
        let next = u64::try_from(self.next).ok().map(Offset::new);
        let value = next.map(|next| encode_position(next).to_vec());
        let header = (!self.metadata.is_empty()).then(|| (METADATA, self.metadata.clone().into()));
        StateRecord { key: key.encode(), value, header }
    }
}

impl Transaction {
    /// Begins a transaction, unless one is already ongoing.
    pub(super) fn begin(&mut self, now_ms: i64) {
        if self.stage != Stage::Ongoing {
            (self.stage, self.changed_ms, self.is_expired) = (Stage::Ongoing, now_ms, false);
        }
    }

    pub(super) fn add_partitions(&mut self, partitions: &[PartitionKey]) {
        self.partitions.extend(partitions.iter().copied().map(TransactionPartition));
        self.partitions.sort_unstable();
        self.partitions.dedup();
    }

    /// Adds offset commits, which replace earlier ones for the same group and partition.
    pub(super) fn add_offsets(&mut self, offsets: Vec<PendingOffset>) {
        self.offsets.retain(|old| {
            !offsets.iter().any(|new| (&new.group, new.partition) == (&old.group, old.partition))
        });
        self.offsets.extend(offsets);
    }

    /// Returns whether a producer with this id and epoch may continue to use the transactional id.
    pub(super) fn is_of(&self, ProducerEpoch { id, epoch }: ProducerEpoch) -> bool {
        let is_former = self.is_expired && epoch.checked_add(1) == Some(self.epoch);
        // Only the producer that had the last epoch of a producer id gets the successor id. Producers with earlier
        // epochs were fenced.
        let is_last = epoch >= i16::MAX - 2;
        let is_replaced =
            || self.is_expired && self.epoch == 0 && self.producer_id == successor(id) && is_last;
        self.producer_id == id && (self.epoch == epoch || is_former) || is_replaced()
    }

    /// Returns the current producer id and epoch.
    pub(super) fn producer(&self) -> ProducerEpoch {
        ProducerEpoch { id: self.producer_id, epoch: self.epoch }
    }
}

/// Returns the record key for a transactional id. The key for the empty id stores the coordinator's epoch.
pub(super) fn key_of(id: &str) -> Vec<u8> {
    [&KEY, id.as_bytes()].concat()
}

/// Returns the transactional id in a record key, or `None` for a key of another kind.
pub(crate) fn id_of(key: &[u8]) -> Option<&str> {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are stored in data directories, and must never change.
    #[test]
    fn the_stored_format_is_unchanged() {
        let mut transaction =
            Transaction { producer_id: 7, epoch: 2, timeout_ms: 9, ..Default::default() };
        transaction.begin(5);
        let partition = TransactionPartition((LogId::new(0x1234), 3));
        transaction.partitions.push(partition);
        let (group, metadata) = ("g".to_owned(), "m".to_owned());
        transaction.offsets.push(PendingOffset { group, partition, next: 8, metadata });
        let bytes = encode(&transaction);
        let hex = format!("{bytes:02x?}").replace(['[', ',', ' ', ']'], "");
        let golden = "0100000000000000070002000000090100000000000000050000000001000000000000123400000003\
                      00000001000167000000000000123400000003000000000000000800016d";
        assert_eq!(hex, golden);
        assert_eq!(decode(&bytes), Some(transaction));
        assert!((0..bytes.len()).all(|len| decode(&bytes[..len]).is_none()));
    }
}
