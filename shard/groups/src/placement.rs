//! Assigns each group and each transactional id to a coordinator.
//!
//! A coordinator runs on the core that leads its *home*, the partition that stores its state. A single server has one
//! coordinator, whose home is the offsets log. A cluster has one for each partition of the coordinators log. Committed
//! offsets stay in the offsets log in both cases, because native clients read and write them there directly.

use pyralog_formats::ids::{LogId, PartitionId};
use pyralog_wire::ErrorReply;
use pyralog_wire::message::AskCoordinator;

use crate::{Host, PartitionKey};

/// The logs that the coordinators use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The offsets log.
    pub offsets: LogId,
    /// The coordinators log and its number of partitions, if it exists. It is never deleted or resized.
    pub spread: Option<(LogId, u32)>,
}

/// The place of one coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Home {
    /// The partition that stores the coordinator's state.
    pub partition: AskCoordinator,
    /// The placement of all coordinators.
    pub placement: Placement,
}

impl Placement {
    /// Returns the partition of the offsets log.
    #[must_use]
    pub const fn offsets_partition(self) -> AskCoordinator {
        AskCoordinator { log: self.offsets, partition: PartitionId::ZERO }
    }

    /// Returns the home of the coordinator of a group or transactional id. Stored state depends on this function, so it
    /// must never change.
    #[must_use]
    pub fn home_of(self, name: &str) -> AskCoordinator {
        let Some((log, count)) = self.spread else { return self.offsets_partition() };
        let &[a, b, c, d, ..] = blake3::hash(name.as_bytes()).as_bytes();
        AskCoordinator { log, partition: (u32::from_le_bytes([a, b, c, d]) % count).into() }
    }

    /// Returns the homes of all coordinators of groups and transactions.
    pub fn homes(self) -> impl Iterator<Item = AskCoordinator> {
        let (log, count) = self.spread.unwrap_or((self.offsets, 1));
        (0..count).map(move |number| AskCoordinator { log, partition: number.into() })
    }
}

impl Home {
    /// Returns the home of the only coordinator of a single server.
    #[must_use]
    pub const fn single(offsets: LogId) -> Self {
        let placement = Placement { offsets, spread: None };
        Self { partition: placement.offsets_partition(), placement }
    }

    /// Returns the coordinator's partition number in the coordinators log, or `None` if its home is the offsets log.
    #[must_use]
    pub fn slot(self) -> Option<u8> {
        let slot = u8::try_from(self.partition.partition.get()).ok();
        slot.filter(|_| self.partition.log != self.placement.offsets)
    }

    /// Returns whether the home is the offsets log, and its groups and transactions have moved to the coordinators log.
    #[must_use]
    pub fn is_retired(self) -> bool {
        self.slot().is_none() && self.placement.spread.is_some()
    }

    /// Returns whether this coordinator serves a group or transactional id.
    #[must_use]
    pub fn serves(self, name: &str) -> bool {
        self.placement.home_of(name) == self.partition
    }

    pub(crate) const fn key(self) -> PartitionKey {
        (self.partition.log, self.partition.partition.get())
    }
}

impl dyn Host {
    /// Returns the placement of the coordinators, and creates their logs on first use.
    ///
    /// # Errors
    /// Fails if the catalog is unavailable.
    pub async fn placement(&self) -> Result<Placement, ErrorReply> {
        Ok(Placement { offsets: self.offsets_log().await?, spread: self.coordinators_log().await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Data directories store each group's state in the partition that this function selects.
    #[test]
    fn the_home_of_a_name_is_unchanged() {
        let placement = Placement { offsets: LogId::new(1), spread: Some((LogId::new(2), 12)) };
        let homes = ["", "billing", "open"].map(|it| placement.home_of(it).partition.get());
        assert_eq!(homes, [11, 7, 9]);
    }
}
