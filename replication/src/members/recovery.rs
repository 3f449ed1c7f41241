//! Reduces a cluster to one surviving node.

use std::collections::BTreeSet;

use super::{MemberState, Members};
use crate::ids::NodeId;

impl Members {
    /// Removes every member except `survivor`, which becomes the only replica of every partition, even if it lacks the
    /// partition's records.
    pub fn keep_only(&mut self, survivor: NodeId) {
        while let Some(node) = self.obelisks.keys().next().copied() {
            self.remove_obelisk(node);
        }
        self.removed
            .extend(self.nodes.extract_if(.., |node, _| *node != survivor).map(|(node, _)| node));
        for member in self.nodes.values_mut() {
            member.state = MemberState::Active;
        }
        for (group, nodes) in &mut self.copysets {
            *nodes = BTreeSet::from([survivor]);
            self.bootstrap_nodes.insert(*group, survivor);
        }
        for (log, mut place) in self.placements.clone() {
            place.writes = 1;
            for partition in &mut place.partitions {
                partition.order = vec![survivor];
            }
            self.set_placement(log, place);
        }
        self.first = Some(survivor);
        self.update_level_and_limits();
    }
}
