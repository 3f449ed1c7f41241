//! The overview of the cluster that `pyralog cluster status` shows. It uses only this node's state.

use std::collections::BTreeMap;

use pyralog_catalog::LogEntry;
use pyralog_replication::gossip::{Liveness, NodeLoad};
use pyralog_replication::ids::NodeId;
use pyralog_wire::ReplicationMode;
use pyralog_wire::message::{Gauge, GossipState, RingDescription, RingMember};
use pyralog_wire::name::{POSITIONS_LOG, is_internal};

use super::Controller;

impl Controller {
    pub(super) fn describe_ring(&self) -> RingDescription {
        let members = self.directory().members();
        let gossip = self.gossip.borrow();
        let mut replicas = BTreeMap::<NodeId, u64>::new();
        for node in members.partitions().flat_map(|(_, place)| &place.order) {
            *replicas.entry(*node).or_default() += 1;
        }
        let member = |node: NodeId| RingMember {
            node: node.get(),
            replicas: replicas.get(&node).copied().unwrap_or_default(),
            id_lease_unix_ms: members.id_lease(node),
            gossip: match gossip.liveness(node) {
                Liveness::Alive => GossipState::Alive,
                Liveness::Suspect => GossipState::Suspect,
                Liveness::Down => GossipState::Down,
            },
            load: gossip.load(node).map_or_default(gauges),
        };
        let catalog = self.core.catalog.borrow();
        let logs = || catalog.iter().filter(|log| !is_internal(&log.name));
        let is_chain = |log: &&LogEntry| {
            ReplicationMode::of_log(catalog.properties(log.id)) == ReplicationMode::Chain
        };
        RingDescription {
            members: members.all_by_slot().into_iter().map(|(node, _)| member(node)).collect(),
            logs: logs().count() as u64,
            partitions: logs().map(|log| u64::from(log.config.partitions)).sum(),
            chain_logs: logs().filter(is_chain).count() as u64,
            has_lease_log: catalog.by_name(POSITIONS_LOG).is_some(),
        }
    }
}

/// Returns a load as named values. Once a name has been released, its meaning must not change.
fn gauges(load: NodeLoad) -> Vec<Gauge> {
    let values = [
        ("partitions_led", load.partitions_led),
        ("connections", load.connections),
        ("disk_free_bytes", load.disk_free_bytes),
        ("records_per_second", load.records_per_second),
        ("bytes_per_second", load.bytes_per_second),
    ];
    values.map(|(name, value)| Gauge { name: name.to_owned(), value }).into()
}
