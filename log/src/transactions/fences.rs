//! Rejects the delayed markers of transaction coordinators that have been replaced.
//!
//! The coordinators of a cluster count their epochs independently, so a partition remembers one epoch for each. A
//! marker without a coordinator's slot comes from the only coordinator of a single server, or from the one that
//! preceded the cluster's coordinators. Those start above its last epoch, so any of their markers fences it.

use std::collections::BTreeMap;

use crate::batch::{coordinator_fence, split_fence};
use crate::layout::{Builder, Fields, FormatError};

/// The highest coordinator epochs in the markers of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CoordinatorFences {
    /// The highest epoch of any coordinator.
    pub(super) highest: u32,
    by_slot: BTreeMap<u8, u32>,
}

impl CoordinatorFences {
    pub(super) fn note(&mut self, fence: u32) {
        let (slot, epoch) = split_fence(fence);
        self.highest = self.highest.max(epoch);
        if let Some(slot) = slot {
            let known = self.by_slot.entry(slot).or_default();
            *known = epoch.max(*known);
        }
    }

    pub(super) fn is_outdated(&self, fence: u32) -> bool {
        match split_fence(fence) {
            // A key-value space writes the highest epoch to keep every coordinator out of its log.
            (Some(_), _) if self.highest == u32::MAX => true,
            (Some(slot), epoch) => self.by_slot.get(&slot).is_some_and(|known| epoch < *known),
            (None, epoch) => epoch < self.highest,
        }
    }

    /// Appends the fence of each slot, and then the highest epoch, which has no slot and so ends the list.
    pub(super) fn encode(&self, builder: &mut Builder) {
        for (slot, epoch) in &self.by_slot {
            builder.u32(coordinator_fence(Some(*slot), *epoch));
        }
        builder.u32(self.highest);
    }

    pub(super) fn decode(fields: &mut Fields<'_>) -> Result<Self, FormatError> {
        let mut fences = Self::default();
        loop {
            let fence = fields.u32()?;
            fences.note(fence);
            if split_fence(fence).0.is_none() {
                return Ok(fences);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_fences_its_predecessors_and_no_other_coordinator() {
        let mut fences = CoordinatorFences::default();
        for (slot, epoch) in [(None, 4), (Some(0), 5), (Some(7), 9)] {
            fences.note(coordinator_fence(slot, epoch));
        }
        let markers = [(None, 4), (Some(0), 4), (Some(0), 5), (Some(1), 5), (Some(7), 8)];
        let outdated =
            markers.map(|(slot, epoch)| fences.is_outdated(coordinator_fence(slot, epoch)));
        assert_eq!(outdated, [true, true, false, false, true]);
    }
}
