//! Obelisk nodes: members that issue ids, but store no records and never vote.
//!
//! An obelisk node keeps working without a quorum, so the cluster cannot rely on it to notice its own removal. The node
//! therefore holds a *lease* on its id slots, and issues only ids whose timestamp is before the end of the lease. The
//! next owner of the slots starts at that timestamp. The lease divides the id range and not real time, so uniqueness does
//! not depend on any clock.

use super::{Member, MemberState, Members, NodeInfo};
use crate::ids::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Obelisk {
    pub(super) member: Member,
    /// The end of the lease in milliseconds since 1970, or 0 before the first grant.
    pub(super) lease_until: u64,
}

impl Members {
    /// Returns whether a node is an obelisk node of the cluster.
    #[must_use]
    pub fn is_obelisk(&self, node: NodeId) -> bool {
        self.obelisks.contains_key(&node)
    }

    /// Returns the obelisk nodes, ordered by node id.
    pub fn obelisks(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.obelisks.iter().map(|(node, it)| (*node, &it.member))
    }

    /// Returns the storage nodes and the obelisk nodes, sorted by slot.
    #[must_use]
    pub fn all_by_slot(&self) -> Vec<(NodeId, &Member)> {
        let mut members: Vec<_> = self.all().collect();
        members.sort_by_key(|(_, member)| member.slot);
        members
    }

    /// Returns the end of an obelisk node's lease in milliseconds since 1970, or 0 before the first grant. Returns `None`
    /// for any other node.
    #[must_use]
    pub fn id_lease(&self, node: NodeId) -> Option<u64> {
        self.obelisks.get(&node).map(|it| it.lease_until)
    }

    /// Returns the new end of an obelisk node's lease, if a sixteenth of the lease has been used. Times are in
    /// milliseconds since 1970.
    #[must_use]
    pub fn id_lease_renewal(&self, node: NodeId, now: u64, duration_ms: u64) -> Option<u64> {
        let obelisk = self.obelisks.get(&node)?;
        // Slots that were inherited from a removed node may be ahead of the clock.
        let until = now.max(self.ids_until(obelisk.member.slot)) + duration_ms;
        (obelisk.lease_until <= until - duration_ms / 16).then_some(until)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.nodes.iter().map(|(node, member)| (*node, member)).chain(self.obelisks())
    }

    pub(super) fn join_obelisk(&mut self, node: NodeId, info: NodeInfo) {
        if self.is_compatible(&info)
            && self.get(node).is_none()
            && let Some(slot) = self.allocate_slot(node)
        {
            let member = Member { slot, info, state: MemberState::Active };
            self.obelisks.insert(node, Obelisk { member, lease_until: 0 });
            self.update_level_and_limits();
        }
    }

    pub(super) fn extend_id_lease(&mut self, node: NodeId, until: u64) {
        if let Some(obelisk) = self.obelisks.get_mut(&node) {
            obelisk.lease_until = obelisk.lease_until.max(until);
        }
    }

    /// Removes a node if it is an obelisk node. The next owner of its id slots starts at the end of its lease.
    pub(super) fn remove_obelisk(&mut self, node: NodeId) {
        if let Some(Obelisk { member, lease_until }) = self.obelisks.remove(&node) {
            let mark = self.ids_until.entry(member.slot).or_default();
            *mark = lease_until.max(*mark);
            self.removed.insert(node);
        }
    }
}
