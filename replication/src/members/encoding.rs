//! The binary encoding of the membership state and of its commands.

use super::obelisks::Obelisk;
use super::{
    Command, LogPlacement, Member, MemberState, Members, NodeInfo, NodeLimits, PartitionGroups,
    PartitionPlacement,
};
use crate::raft::Malformed;
use crate::raft::encoding::{Encoded, encode_fields, encode_variants, read_tag};

encode_fields!(NodeInfo { name, rack, address, shards, key, level, limits, has_store });
encode_fields!(NodeLimits { batch_bytes, partitions });
encode_fields!(Member { slot, info, state });
encode_fields!(Obelisk { member, lease_until });
encode_fields!(LogPlacement { writes, origin, partitions });
encode_fields!(PartitionPlacement { group, order });
encode_variants!(Command {
    1 => Join { node, info },
    2 => Drain { node, is_drained },
    3 => Remove { node },
    4 => SetPlacement { log, place },
    5 => RemovePlacement { log },
    6 => Token { token },
    7 => Ids { until },
    8 => Imported { node },
    16 => JoinObelisk { node, info },
    17 => LeaseIds { node, until },
    18 => FixReplicas { log }
});

impl Encoded for (String, u16) {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.0.put(bytes);
        self.1.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok((String::read(bytes)?, u16::read(bytes)?))
    }
}

impl Encoded for MemberState {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.push(match self {
            Self::Active => 1,
            Self::Draining => 2,
        });
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        match read_tag(bytes)? {
            1 => Ok(Self::Active),
            2 => Ok(Self::Draining),
            _ => Err(Malformed::Field("the state of a member")),
        }
    }
}

/// The fields of feature levels 8 and 10 are omitted from the end while they are empty, so that earlier releases can read the
/// state until the cluster has reached that level.
impl Encoded for Members {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.nodes.put(bytes);
        self.next_slot.put(bytes);
        self.copysets.put(bytes);
        self.bootstrap_nodes.put(bytes);
        self.placements.put(bytes);
        self.token.put(bytes);
        self.removed.put(bytes);
        self.ids_until.put(bytes);
        self.first.put(bytes);
        self.level.put(bytes);
        self.limits.put(bytes);
        let has_fixed = !self.fixed_replicas.is_empty();
        let has_obelisks = has_fixed || !self.obelisks.is_empty();
        if has_obelisks || self.groups != PartitionGroups::default() {
            self.groups.put(bytes);
        }
        if has_obelisks {
            self.obelisks.put(bytes);
        }
        if has_fixed {
            self.fixed_replicas.put(bytes);
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(Self {
            nodes: Encoded::read(bytes)?,
            next_slot: Encoded::read(bytes)?,
            copysets: Encoded::read(bytes)?,
            bootstrap_nodes: Encoded::read(bytes)?,
            placements: Encoded::read(bytes)?,
            token: Encoded::read(bytes)?,
            removed: Encoded::read(bytes)?,
            ids_until: Encoded::read(bytes)?,
            first: Encoded::read(bytes)?,
            level: Encoded::read(bytes)?,
            limits: Encoded::read(bytes)?,
            groups: read_or_default(bytes)?,
            obelisks: read_or_default(bytes)?,
            fixed_replicas: read_or_default(bytes)?,
        })
    }
}

fn read_or_default<T: Encoded + Default>(bytes: &mut &[u8]) -> Result<T, Malformed> {
    if bytes.is_empty() { Ok(T::default()) } else { T::read(bytes) }
}
