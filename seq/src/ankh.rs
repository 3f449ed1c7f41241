//! The Ankh ring: consistent hashing that maps a key to members, as a pure function of the key and the member set.
//!
//! Each member has [`POINTS_PER_WEIGHT`] points per unit of weight, on a circle of 2^64 positions. A key belongs to the
//! members whose points follow the key's position. A joining member takes over only the ranges that precede its points,
//! and a leaving member gives up only its own ranges. With N members, adding or removing one therefore moves about 1/N
//! of the keys. With 160 points each, members of equal weight deviate from their mean share by about 8 percent (the
//! square root of 1/160).
//!
//! The same member set gives the same mapping in every process and release. The hash, its seeds and the hashed bytes
//! are part of the contract, and a test pins them. The order of the members does not matter.
//!
//! The alternative, rendezvous hashing, needs no points but examines every member for every key. A ring examines only
//! as many members as are requested. Source: Karger et al., "Consistent Hashing and Random Trees", 1997.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::limits::RING_WEIGHT_MAX;

/// The number of points on the ring for a member of weight one.
pub const POINTS_PER_WEIGHT: u32 = 160;
/// The hash seed for the positions of points: `AnkhRing` in ASCII.
const POINT_SEED: u64 = 0x416e_6b68_5269_6e67;
/// The hash seed for the positions of keys. It differs from `POINT_SEED`, so that a key cannot be crafted to land on a
/// point.
const KEY_SEED: u64 = 0x416e_6b68_4b65_7973;

/// A member of the ring, which can own keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// A unique id. It must stay the same for as long as the member should keep its keys.
    pub id: u64,
    /// The member's failure domain. Copies go to different racks where possible. `None` counts as a separate rack.
    pub rack: Option<String>,
    /// The member's relative share of the keys. A member with weight zero, such as a draining one, owns no keys.
    pub weight: u32,
}

impl Member {
    /// Creates a member with weight one and no rack.
    #[must_use]
    pub const fn new(id: u64) -> Self {
        Self { id, rack: None, weight: 1 }
    }
}

/// The reason why a ring cannot be built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RingError {
    /// Two members have the same id.
    #[error("two members of the ring have the id {id}")]
    DuplicateMember {
        /// The duplicate id.
        id: u64,
    },
    /// The weights add up to more than [`RING_WEIGHT_MAX`].
    #[error("the total weight of the ring is {weight}, but the limit is {RING_WEIGHT_MAX}")]
    WeightTooLarge {
        /// The sum of the weights.
        weight: u64,
    },
    /// No member has a nonzero weight.
    #[error("the ring has no member with a nonzero weight")]
    Empty,
}

/// A consistent hash ring. Invariant: it has at least one point, and the points are sorted by position, then by member
/// id.
#[derive(Clone, Debug)]
pub struct AnkhRing {
    /// The position of each point and the index of its member.
    points: Vec<(u64, u32)>,
    /// The members with a nonzero weight, sorted by id. Each entry holds the member's id and identifies its rack by the
    /// index of the rack's first member.
    members: Vec<(u64, u32)>,
}

impl AnkhRing {
    /// Builds the ring of these members. Their order does not matter.
    ///
    /// # Errors
    /// Fails if two members have the same id, or if the total weight is zero or exceeds [`RING_WEIGHT_MAX`].
    pub fn new(members: &[Member]) -> Result<Self, RingError> {
        let mut sorted: Vec<_> = members.iter().collect();
        sorted.sort_by_key(|member| member.id);
        if let Some(pair) = sorted.windows(2).find(|pair| pair[0].id == pair[1].id) {
            return Err(RingError::DuplicateMember { id: pair[0].id });
        }
        sorted.retain(|member| member.weight > 0);
        let weight = sorted.iter().map(|member| u64::from(member.weight)).sum();
        match weight {
            0 => return Err(RingError::Empty),
            1..=RING_WEIGHT_MAX => {}
            _ => return Err(RingError::WeightTooLarge { weight }),
        }
        let mut points = Vec::new();
        for (member, index) in sorted.iter().zip(0_u32..) {
            let numbers = 0..member.weight * POINTS_PER_WEIGHT;
            points.extend(numbers.map(|number| (point_position(member.id, number), index)));
        }
        points.sort_unstable();
        let mut first_of_rack = BTreeMap::new();
        let members = sorted.iter().zip(0..).map(|(member, index)| {
            let rack = member.rack.as_deref();
            let first = rack.map_or(index, |rack| *first_of_rack.entry(rack).or_insert(index));
            (member.id, first)
        });
        let members = members.collect();
        Ok(Self { points, members })
    }

    /// Returns the ids of the `copies` distinct members that `key` belongs to, with its owner first. Returns fewer if
    /// the ring has too few members.
    ///
    /// Every rack gets one copy before any rack gets a second, and so on. Subject to that rule, members are chosen in
    /// ring order after the key's position.
    #[must_use]
    pub fn locate(&self, key: &[u8], copies: usize) -> Vec<u64> {
        let place = xxh3_64_with_seed(key, KEY_SEED);
        let start = self.points.partition_point(|(point, _)| *point < place);
        let (passed, coming) = self.points.split_at(start);
        let copies = copies.min(self.members.len());
        let mut seen = vec![false; self.members.len()];
        let mut in_rack = vec![0_u32; self.members.len()];
        let mut racks = 0;
        // Each entry holds two values: the number of earlier members from the same rack, and the member's id.
        let mut found: Vec<(u32, u64)> = Vec::with_capacity(copies);
        for (_, index) in coming.iter().chain(passed) {
            if racks == copies || found.len() == self.members.len() {
                break;
            }
            let index = *index as usize;
            if std::mem::replace(&mut seen[index], true) {
                continue;
            }
            let (id, rack) = self.members[index];
            let before = &mut in_rack[rack as usize];
            racks += usize::from(*before == 0);
            found.push((*before, id));
            *before += 1;
        }
        found.sort_by_key(|(before, _)| *before);
        found.into_iter().take(copies).map(|(_, id)| id).collect()
    }
}

/// Returns the position of a member's point on the ring. This function is part of the contract and must not change.
fn point_position(member: u64, number: u32) -> u64 {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&member.to_le_bytes());
    bytes[8..].copy_from_slice(&number.to_le_bytes());
    xxh3_64_with_seed(&bytes, POINT_SEED)
}

#[cfg(test)]
mod tests;
