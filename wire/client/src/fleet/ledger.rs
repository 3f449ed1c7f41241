//! Tracks which node issues ids from each id slot, to detect duplicate ids before they are returned.

use std::collections::BTreeMap;

use pyralog_formats::pharaoh::Block;
use pyralog_formats::scarab::Slot;

use super::Member;
use crate::directory::ClusterId;

/// The identity of a node, as reported in its `Welcome`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity {
    /// The id of the node.
    pub(crate) node: u64,
    /// The cluster that the node belongs to.
    pub(crate) cluster: ClusterId,
}

/// A node, and the configured address at which it was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    /// The configured address.
    pub(crate) member: Member,
    /// The identity of the node.
    pub(crate) identity: Identity,
}

/// A misconfiguration that can cause duplicate ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub(crate) enum Conflict {
    /// Two nodes issue ids from the same slot.
    Slot {
        /// The slot that both nodes use.
        slot: Slot,
        /// The node that first issued ids from the slot.
        first: Claim,
        /// The node that issued ids from the slot afterwards.
        second: Claim,
    },
    /// The nodes belong to two different clusters.
    Clusters {
        /// The node that completed its handshake first.
        first: Claim,
        /// The node that belongs to a different cluster.
        second: Claim,
    },
}

/// The node that most recently issued ids from a slot.
#[derive(Clone, Copy, Debug)]
struct SlotOwner {
    claim: Claim,
    /// The first tick that this node may use. Earlier ticks belong to another node.
    begin: u64,
    /// The tick after the highest one seen in this slot.
    end: u64,
}

/// The known owners of id slots and addresses. The ledger's size is bounded by the 1024 slots and the number of
/// configured addresses.
#[derive(Debug)]
pub(super) struct SlotLedger {
    /// The node at each address, while it is connected.
    members: Vec<Option<Identity>>,
    /// The first node that completed a handshake.
    began: Option<Claim>,
    slots: BTreeMap<Slot, SlotOwner>,
}

impl SlotLedger {
    pub(super) fn new(members: usize) -> Self {
        Self { members: vec![None; members], began: None, slots: BTreeMap::new() }
    }

    pub(super) fn add_member(&mut self) {
        self.members.push(None);
    }

    /// Records a handshake with the node at an address.
    ///
    /// # Errors
    /// Fails if the node belongs to a different cluster than the earlier nodes. Ids are unique only within one cluster.
    pub(super) fn record_handshake(
        &mut self,
        member: Member,
        identity: Identity,
    ) -> Result<(), Conflict> {
        let second = Claim { member, identity };
        let first = *self.began.get_or_insert(second);
        if first.identity.cluster != identity.cluster {
            return Err(Conflict::Clusters { first, second });
        }
        self.members[member.0] = Some(identity);
        Ok(())
    }

    /// Records that the connection to an address has closed.
    pub(super) fn left(&mut self, member: Member) {
        self.members[member.0] = None;
    }

    /// Updates the ledger after the node at an address has issued a block. The node must have completed its handshake.
    ///
    /// When a node is no longer connected, a successor node at any address may take over its id slots. The successor
    /// must issue only ticks above those of its predecessor. If the ticks overlap, one of the two nodes has broken its
    /// guarantee. If the predecessor was only temporarily unreachable, the conflict is detected when the predecessor
    /// reconnects and issues ids.
    ///
    /// # Errors
    /// Fails if the slot belongs to another node.
    pub(super) fn record_issued_block(
        &mut self,
        member: Member,
        block: &Block,
    ) -> Result<(), Conflict> {
        let identity = self.members[member.0].expect("requests are sent only after the handshake");
        let (claim, slot) = (Claim { member, identity }, block.slot());
        let (first, end) = (block.first().get(), block.first().get() + u64::from(block.count()));
        let dealer = self.slots.entry(slot).or_insert(SlotOwner { claim, begin: 0, end });
        let is_heir = dealer.claim.identity.node != identity.node;
        let is_there = |node| self.members.iter().flatten().any(|at| at.node == node);
        let begin = if is_heir { dealer.end } else { dealer.begin };
        if first < begin || is_heir && is_there(dealer.claim.identity.node) {
            return Err(Conflict::Slot { slot, first: dealer.claim, second: claim });
        }
        *dealer = SlotOwner { claim, begin, end: end.max(dealer.end) };
        Ok(())
    }
}
