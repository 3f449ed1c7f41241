//! Tests of the membership of obelisk nodes, and of gossip.
#![expect(clippy::unwrap_used, reason = "a test binary")]

#[path = "membership/gossip.rs"]
mod gossip;

use std::collections::BTreeSet;

use pyralog_replication::ids::NodeId;
use pyralog_replication::limits::MEMBERS_MAX;
use pyralog_replication::members::{Command, FEATURE_LEVEL, Members, NodeInfo};
use pyralog_replication::placement::voters;

const OBELISK: NodeId = NodeId::new(100);

fn info() -> NodeInfo {
    NodeInfo { level: FEATURE_LEVEL, address: "host:7500".into(), ..NodeInfo::default() }
}

/// Applies a command, and passes the state through a snapshot.
fn apply(members: &mut Members, command: &Command) {
    members.apply(&command.encode()).unwrap();
    assert_eq!(Members::restore(&members.save()).as_ref(), Ok(&*members));
}

/// Returns a cluster of two storage nodes and an obelisk node whose lease ends at 5000.
fn two_tiers() -> Members {
    let mut members = Members::default();
    apply(&mut members, &Command::Join { node: 1.into(), info: info() });
    apply(&mut members, &Command::JoinObelisk { node: OBELISK, info: info() });
    apply(&mut members, &Command::Join { node: 2.into(), info: info() });
    // A restarted node announces itself with the command of a storage node.
    apply(&mut members, &Command::Join { node: OBELISK, info: info() });
    for until in [5000, 4000] {
        apply(&mut members, &Command::LeaseIds { node: OBELISK, until });
    }
    members
}

#[test]
fn an_obelisk_node_neither_votes_nor_stores() {
    let members = two_tiers();
    assert_eq!(voters(&members), [1.into()].into());
    assert!(members.copysets().all(|(_, nodes)| !nodes.contains(&OBELISK)));
    assert_eq!(members.compute_placement(None, 1, (3, 2), &BTreeSet::new()), Err(2));
    let slots: Vec<_> = members.all_by_slot().iter().map(|(_, it)| it.slot).collect();
    assert_eq!(slots, [0, 1, 2]);
}

#[test]
fn the_next_owner_of_the_slots_starts_at_the_end_of_the_lease() {
    let (mut members, mut recovered) = (two_tiers(), two_tiers());
    recovered.keep_only(1.into());
    assert_eq!((recovered.ids_until(1), recovered.id_lease(OBELISK)), (5000, None));

    apply(&mut members, &Command::Remove { node: OBELISK });
    apply(&mut members, &Command::JoinObelisk { node: OBELISK, info: info() });
    assert_eq!(members.get(OBELISK), None);
    let heir = NodeId::new(MEMBERS_MAX.into());
    for node in 3..=heir.get() {
        apply(&mut members, &Command::JoinObelisk { node: node.into(), info: info() });
    }
    assert_eq!((members.get(heir).unwrap().slot, members.ids_until(1)), (1, 5000));
    assert_eq!(members.id_lease_renewal(heir, 100, 1600), Some(6600));
}

#[test]
fn a_lease_is_renewed_once_a_sixteenth_is_used() {
    let renewal = |now| two_tiers().id_lease_renewal(OBELISK, now, 1600);
    assert_eq!((renewal(3499), renewal(3500)), (None, Some(5100)));
}
