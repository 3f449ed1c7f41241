//! The format of the records in [`POSITIONS_LOG`](crate::name::POSITIONS_LOG), which stores the committed offsets of
//! consumer groups.
//!
//! The log is compacted: the newest record with a key is current, and a record without a value deletes the key. There
//! are two kinds of records. A *reader* record names the consumer that currently reads a log for a group. A *position*
//! record holds the group's committed offset for a partition. Positions are keyed by log id, so a log that was deleted
//! and recreated is read from its start. The create timestamp of a position record is the time of the commit. Integers
//! are little-endian. This module does not decode records of other format versions.
//!
//! ```text
//! key       0 version u8 = 1 | 1 kind u8 | 2 length of the group's name u16 | 4 group | then
//!             kind 1, reader:    name of the log, to the end
//!             kind 2, position:  log id u64 | partition u32
//! value       reader:    0 version u8 = 1 | 1 log id u64 | 9 member u64, 0 if it has left | 17 name of the member, to the end
//!             position:  0 version u8 = 1 | 1 offset of the next record to read u64
//! ```
//!
//! Kafka clients may attach a metadata string to a committed offset. It is stored in the record's [`METADATA`] header.
//!
//! All text is UTF-8. Each partition has its own position record. If there were one record per log, group members that
//! read different partitions would overwrite each other's offsets.

use pyralog_formats::ids::{LogId, Offset, PartitionId};

/// The name of the record header that holds a Kafka client's metadata for a committed offset.
pub const METADATA: &str = "metadata";

const VERSION: u8 = 1;
const READER: u8 = 1;
const POSITION: u8 = 2;

/// The key of a record in the offsets log. Keys are ordered by consumer group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PositionKey {
    /// The name of the consumer group, which must also be valid as a log name.
    pub group: String,
    /// The part of the group's state that the record holds.
    pub subject: Subject,
}

/// The part of a consumer group's state that a [`PositionKey`] refers to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The current consumer of the log with this name. The record's value is a [`Reader`].
    Reader(String),
    /// The committed offset for a partition. The record's value is an [`Offset`].
    Position(LogId, PartitionId),
}

/// The consumer that reads a log for a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reader {
    /// The id of the log that the consumer reads. The group's committed offsets are those stored under this id.
    pub log: LogId,
    /// A number that uniquely identifies the consumer, or 0 if the consumer has left.
    pub member: u64,
    /// The node's human-readable name.
    pub name: String,
}

impl PositionKey {
    /// Encodes the record key.
    ///
    /// # Panics
    /// Panics if the group name is longer than 65,535 bytes. Callers validate names beforehand.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let kind = match self.subject {
            Subject::Reader(_) => READER,
            Subject::Position(..) => POSITION,
        };
        let length = u16::try_from(self.group.len()).expect("group names are short");
        let mut key = vec![VERSION, kind];
        key.extend(length.to_le_bytes());
        key.extend(self.group.as_bytes());
        match &self.subject {
            Subject::Reader(log) => key.extend(log.as_bytes()),
            Subject::Position(log, partition) => {
                key.extend(log.get().to_le_bytes());
                key.extend(partition.get().to_le_bytes());
            }
        }
        key
    }

    /// Decodes a record key. Returns `None` if it is not a valid key of this version.
    #[must_use]
    pub fn decode(key: &[u8]) -> Option<Self> {
        let ([VERSION, kind, short, long], rest) = key.split_first_chunk()? else { return None };
        let length = usize::from(u16::from_le_bytes([*short, *long]));
        let (group, rest) = rest.split_at_checked(length)?;
        let subject = match *kind {
            READER => Subject::Reader(text(rest)?),
            POSITION => {
                let (id, partition) = rest.split_first_chunk()?;
                let partition = u32::from_le_bytes(partition.try_into().ok()?);
                Subject::Position(u64::from_le_bytes(*id).into(), partition.into())
            }
            _ => return None,
        };
        Some(Self { group: text(group)?, subject })
    }
}

impl Reader {
    /// Encodes the value of a reader record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut value = vec![VERSION];
        value.extend(self.log.get().to_le_bytes());
        value.extend(self.member.to_le_bytes());
        value.extend(self.name.as_bytes());
        value
    }

    /// Decodes the value of a reader record. Returns `None` if it is not a valid value of this version.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        let (&VERSION, rest) = value.split_first()? else { return None };
        let (log, rest) = rest.split_first_chunk()?;
        let (member, name) = rest.split_first_chunk()?;
        let (log, member) = (u64::from_le_bytes(*log).into(), u64::from_le_bytes(*member));
        Some(Self { log, member, name: text(name)? })
    }
}

/// Encodes the value of a position record.
#[must_use]
pub fn encode_position(next: Offset) -> [u8; 9] {
    let mut value = [VERSION; 9];
    value[1..].copy_from_slice(&next.get().to_le_bytes());
    value
}

/// Decodes the offset in a position record. Returns `None` if it is not a valid value of this version.
#[must_use]
pub fn decode_position(value: &[u8]) -> Option<Offset> {
    let (&VERSION, next) = value.split_first()? else { return None };
    Some(u64::from_le_bytes(next.try_into().ok()?).into())
}

fn text(bytes: &[u8]) -> Option<String> {
    str::from_utf8(bytes).ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(subject: Subject) -> PositionKey {
        PositionKey { group: "reports".to_owned(), subject }
    }

    fn hex(bytes: &[u8]) -> String {
        format!("{bytes:02x?}").replace(['[', ',', ' ', ']'], "")
    }

    /// These bytes are stored in data directories, and must never change.
    #[test]
    fn the_format_is_what_it_was() {
        let reader = key(Subject::Reader("orders".to_owned()));
        assert_eq!(hex(&reader.encode()), "010107007265706f7274736f7264657273");
        assert_eq!(PositionKey::decode(&reader.encode()), Some(reader));
        let position = key(Subject::Position(LogId::new(0x1234), PartitionId::new(7)));
        let golden = "010207007265706f727473341200000000000007000000";
        assert_eq!(hex(&position.encode()), golden);
        assert_eq!(PositionKey::decode(&position.encode()), Some(position));

        let reader = Reader { log: LogId::new(0x1234), member: 5, name: "p".to_owned() };
        assert_eq!(hex(&reader.encode()), "013412000000000000050000000000000070");
        assert_eq!(Reader::decode(&reader.encode()), Some(reader));
        let value = encode_position(Offset::new(0xabc));
        assert_eq!(hex(&value), "01bc0a000000000000");
        assert_eq!(decode_position(&value), Some(Offset::new(0xabc)));
    }

    #[test]
    fn what_is_not_of_this_version_is_nothing() {
        let sound = key(Subject::Position(LogId::new(1), PartitionId::ZERO)).encode();
        for length in 0..sound.len() {
            assert_eq!(PositionKey::decode(&sound[..length]), None, "{length}");
        }
        let long = [&sound[..], b"x"].concat();
        let mut later = sound.clone();
        later[0] = 2;
        let mut other = sound;
        other[1] = 3;
        for bytes in [long, later, other, b"alice".to_vec()] {
            assert_eq!(PositionKey::decode(&bytes), None, "{bytes:?}");
        }
        for bytes in [&b""[..], b"\x02........", b"\x01.......", b"\x01........."] {
            assert_eq!(decode_position(bytes), None, "{bytes:?}");
        }
        assert_eq!(Reader::decode(b"\x01 and so on"), None);
        assert_eq!(
            Reader::decode(&[1; 20][..]),
            Some(Reader {
                log: LogId::new(0x0101_0101_0101_0101),
                member: 0x0101_0101_0101_0101,
                name: "\u{1}\u{1}\u{1}".to_owned()
            })
        );
    }
}
