//! The binary encoding of Raft data on disk and on the network. Pyralog defines its own, because the encoding of
//! openraft's types may change between openraft versions.
//!
//! Integers are little-endian. A sequence starts with its length as a `u32`, and an optional value starts with 0 or 1.
//! Every top-level value starts with the encoding version; see [`encode`].

use std::collections::{BTreeMap, BTreeSet};

use openraft::impls::leader_id_adv::LeaderId;
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::{EmptyNode, EntryPayload, Membership};
use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId};

use super::type_config::{Command, Types};
use crate::ids::{GroupId, NodeId, PartitionKey};

/// The first byte of every top-level value. Any change to an encoding below requires a new version.
const VERSION: u8 = 1;

/// The first byte of a record of a partition group. Earlier releases recognize it as the work of a newer release.
pub(crate) const PARTITION_RECORD_VERSION: u8 = 2;

/// The reason why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Malformed {
    /// The bytes have an unsupported encoding version, such as that of a newer release.
    #[error("encoding version {found} is not supported, only version {VERSION} is")]
    Version {
        /// The version in the bytes.
        found: u8,
    },
    /// The input is truncated or has trailing bytes.
    #[error("the encoded data is truncated or has trailing bytes")]
    Length,
    /// The named field has an invalid value.
    #[error("{0} has an invalid value")]
    Field(&'static str),
}

/// A type with a stable binary encoding.
pub(crate) trait Encoded: Sized {
    /// Appends the encoded value to `bytes`.
    fn put(&self, bytes: &mut Vec<u8>);

    /// Decodes a value from the start of `bytes`, and advances `bytes` past it.
    ///
    /// # Errors
    /// Returns `Malformed` if the bytes are invalid. `bytes` then starts at an unspecified position within the value.
    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed>;
}

/// Encodes a value, prefixed with the encoding version.
pub(crate) fn encode(value: &impl Encoded) -> Vec<u8> {
    encode_as(VERSION, value)
}

/// Like [`encode`], with the given version.
pub(crate) fn encode_as(version: u8, value: &impl Encoded) -> Vec<u8> {
    let mut bytes = vec![version];
    value.put(&mut bytes);
    bytes
}

/// Decodes the output of [`encode`].
///
/// # Errors
/// Returns `Malformed` if the bytes are invalid or have an unsupported version.
pub(crate) fn decode<T: Encoded>(bytes: &[u8]) -> Result<T, Malformed> {
    decode_as(VERSION, bytes)
}

/// Like [`decode`], with the given version.
pub(crate) fn decode_as<T: Encoded>(version: u8, mut bytes: &[u8]) -> Result<T, Malformed> {
    let found = read_tag(&mut bytes)?;
    if found != version {
        return Err(Malformed::Version { found });
    }
    let value = T::read(&mut bytes)?;
    if bytes.is_empty() { Ok(value) } else { Err(Malformed::Length) }
}

/// Reads a one-byte tag, which identifies the data that follows.
///
/// # Errors
/// Returns `Malformed::Length` if `bytes` is empty.
pub(crate) fn read_tag(bytes: &mut &[u8]) -> Result<u8, Malformed> {
    let (tag, rest) = bytes.split_first().ok_or(Malformed::Length)?;
    *bytes = rest;
    Ok(*tag)
}

fn put_len(len: usize, bytes: &mut Vec<u8>) {
    u32::try_from(len).expect("a sequence has fewer than 4 billion items").put(bytes);
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Encoded for $integer {
            fn put(&self, bytes: &mut Vec<u8>) {
                bytes.extend_from_slice(&self.to_le_bytes());
            }

            fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
                let (value, rest) = bytes.split_first_chunk().ok_or(Malformed::Length)?;
                *bytes = rest;
                Ok(Self::from_le_bytes(*value))
            }
        }
    )*};
}

integers!(u16, u32, u64);

/// Implements [`Encoded`] for a struct by encoding its fields in order.
macro_rules! encode_fields {
    ($type:ident { $($field:ident),+ }) => {
        impl Encoded for $type {
            fn put(&self, bytes: &mut Vec<u8>) {
                $(self.$field.put(bytes);)+
            }

            fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
                Ok(Self { $($field: Encoded::read(bytes)?),+ })
            }
        }
    };
}
pub(crate) use encode_fields;

/// Implements [`Encoded`] for an enum as a variant tag followed by the variant's fields.
macro_rules! encode_variants {
    ($type:ident { $($tag:literal => $variant:ident { $($field:ident),* }),+ }) => {
        impl Encoded for $type {
            fn put(&self, bytes: &mut Vec<u8>) {
                match self {
                    $(Self::$variant { $($field),* } => {
                        bytes.push($tag);
                        $($field.put(bytes);)*
                    })+
                }
            }

            fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
                match $crate::raft::encoding::read_tag(bytes)? {
                    $($tag => Ok(Self::$variant { $($field: Encoded::read(bytes)?),* }),)+
                    _ => Err(Malformed::Field(stringify!($type))),
                }
            }
        }
    };
}
pub(crate) use encode_variants;

/// Implements `Encoded` for a newtype by encoding the inner integer.
macro_rules! encode_integer {
    ($($type:ident),+) => {$(
        impl Encoded for $type {
            fn put(&self, bytes: &mut Vec<u8>) {
                self.get().put(bytes);
            }

            fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
                Encoded::read(bytes).map(Self::new)
            }
        }
    )+};
}

encode_integer!(NodeId, GroupId, LogId, PartitionId, Epoch, Offset);
encode_fields!(PartitionKey { log, partition });

impl Encoded for bool {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(*self));
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        match read_tag(bytes)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed::Field("a boolean")),
        }
    }
}

impl<T: Encoded> Encoded for Option<T> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.is_some().put(bytes);
        if let Some(value) = self {
            value.put(bytes);
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        bool::read(bytes)?.then(|| T::read(bytes)).transpose()
    }
}

/// Encodes the length and the raw bytes. `u8` itself does not implement `Encoded`.
impl Encoded for Vec<u8> {
    fn put(&self, bytes: &mut Vec<u8>) {
        put_len(self.len(), bytes);
        bytes.extend_from_slice(self);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let len = usize::try_from(u32::read(bytes)?).map_err(|_| Malformed::Length)?;
        let (value, rest) = bytes.split_at_checked(len).ok_or(Malformed::Length)?;
        *bytes = rest;
        Ok(value.to_vec())
    }
}

impl<T: Encoded> Encoded for Vec<T> {
    fn put(&self, bytes: &mut Vec<u8>) {
        put_len(self.len(), bytes);
        for item in self {
            item.put(bytes);
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let len = u32::read(bytes)?;
        (0..len).map(|_| T::read(bytes)).collect()
    }
}

impl<T: Encoded + Ord> Encoded for BTreeSet<T> {
    fn put(&self, bytes: &mut Vec<u8>) {
        put_len(self.len(), bytes);
        for item in self {
            item.put(bytes);
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Vec::read(bytes).map(Self::from_iter)
    }
}

impl<K: Encoded + Ord, V: Encoded> Encoded for BTreeMap<K, V> {
    fn put(&self, bytes: &mut Vec<u8>) {
        put_len(self.len(), bytes);
        for (key, value) in self {
            key.put(bytes);
            value.put(bytes);
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let len = u32::read(bytes)?;
        (0..len).map(|_| Ok((K::read(bytes)?, V::read(bytes)?))).collect()
    }
}

impl Encoded for String {
    fn put(&self, bytes: &mut Vec<u8>) {
        put_len(self.len(), bytes);
        bytes.extend_from_slice(self.as_bytes());
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Self::from_utf8(Vec::read(bytes)?).map_err(|_| Malformed::Field("a text"))
    }
}

impl<const LEN: usize> Encoded for [u8; LEN] {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let (value, rest) = bytes.split_first_chunk().ok_or(Malformed::Length)?;
        *bytes = rest;
        Ok(*value)
    }
}

impl Encoded for LeaderId<u64, NodeId> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.term.put(bytes);
        self.node_id.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(Self { term: u64::read(bytes)?, node_id: NodeId::read(bytes)? })
    }
}

impl Encoded for VoteOf<Types> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.leader_id.put(bytes);
        self.committed.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(Self { leader_id: LeaderId::read(bytes)?, committed: bool::read(bytes)? })
    }
}

impl Encoded for LogIdOf<Types> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.leader_id.put(bytes);
        self.index.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(Self { leader_id: LeaderId::read(bytes)?, index: u64::read(bytes)? })
    }
}

/// Encodes the voters and then all nodes. The voters are a list of sets, and a decision needs a majority of each set.
impl Encoded for Membership<NodeId, EmptyNode> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.get_joint_config().put(bytes);
        self.nodes().map(|(node, _)| *node).collect::<BTreeSet<_>>().put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let voters = Vec::<BTreeSet<NodeId>>::read(bytes)?;
        Ok(Self::new_with_defaults(voters, BTreeSet::read(bytes)?))
    }
}

impl Encoded for StoredMembershipOf<Types> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.log_id().put(bytes);
        self.membership().put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(Self::new(Option::read(bytes)?, Membership::read(bytes)?))
    }
}

impl Encoded for SnapshotMetaOf<Types> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.last_log_id.put(bytes);
        self.last_membership.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let last_log_id = Option::read(bytes)?;
        Ok(Self { last_log_id, last_membership: StoredMembershipOf::<Types>::read(bytes)? })
    }
}

impl Encoded for EntryOf<Types> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.log_id.put(bytes);
        match &self.payload {
            EntryPayload::Blank => bytes.push(0),
            EntryPayload::Normal(Command(command)) => {
                bytes.push(1);
                command.put(bytes);
            }
            EntryPayload::Membership(membership) => {
                bytes.push(2);
                membership.put(bytes);
            }
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let log_id = LogIdOf::<Types>::read(bytes)?;
        let payload = match read_tag(bytes)? {
            0 => EntryPayload::Blank,
            1 => EntryPayload::Normal(Command(Vec::read(bytes)?)),
            2 => EntryPayload::Membership(Membership::read(bytes)?),
            _ => return Err(Malformed::Field("the kind of an entry")),
        };
        Ok(Self { log_id, payload })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fmt::{Debug, Write};

    use super::*;

    fn log_id(term: u64, node: u64, index: u64) -> LogIdOf<Types> {
        LogIdOf::<Types>::new(LeaderId { term, node_id: NodeId::new(node) }, index)
    }

    fn membership() -> Membership<NodeId, EmptyNode> {
        let voters = [[1, 2], [2, 3]].map(|set| set.map(NodeId::new).into());
        Membership::new_with_defaults(voters.into(), [NodeId::new(9)])
    }

    pub(crate) fn hex_of(bytes: &[u8]) -> String {
        bytes.iter().fold(String::new(), |mut hex, byte| {
            write!(hex, "{byte:02x}").unwrap();
            hex
        })
    }

    /// Checks that a value encodes to `hex` and decodes again, and that truncated or extended input is rejected.
    fn check<T: Encoded + PartialEq + Debug>(value: &T, hex: &str) {
        let mut bytes = encode(value);
        assert_eq!(hex_of(&bytes), hex.replace(' ', ""));
        assert_eq!(decode::<T>(&bytes).as_ref(), Ok(value));
        for len in 0..bytes.len() {
            assert_eq!(decode::<T>(&bytes[..len]), Err(Malformed::Length), "{len} bytes");
        }
        bytes.push(0);
        assert_eq!(decode::<T>(&bytes), Err(Malformed::Length));
        bytes[0] = 2;
        assert_eq!(decode::<T>(&bytes), Err(Malformed::Version { found: 2 }));
    }

    #[test]
    fn what_is_stored_and_sent_keeps_its_bytes() {
        let vote = VoteOf::<Types>::new_committed(7, NodeId::new(8));
        check(&vote, "01 0700000000000000 0800000000000000 01");
        let id = "0100000000000000 0200000000000000 0300000000000000";
        let entry = |payload| EntryOf::<Types> { log_id: log_id(1, 2, 3), payload };
        check(&entry(EntryPayload::Blank), &format!("01 {id} 00"));
        let command = EntryPayload::Normal(Command(vec![0xaa, 0xbb]));
        check(&entry(command), &format!("01 {id} 01 02000000 aabb"));
        let [one, two, three, nine] =
            [1, 2, 3, 9].map(|node: u64| format!("{:016x}", node.swap_bytes()));
        let members = format!(
            "02000000 02000000 {one}{two} 02000000 {two}{three} 04000000 {one}{two}{three}{nine}"
        );
        check(&entry(EntryPayload::Membership(membership())), &format!("01 {id} 02 {members}"));
        let last_membership = StoredMembershipOf::<Types>::new(None, membership());
        let meta = SnapshotMetaOf::<Types> { last_log_id: Some(log_id(1, 2, 3)), last_membership };
        check(&meta, &format!("01 01 {id} 00 {members}"));
    }
}
