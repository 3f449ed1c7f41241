//! Queries of a node's local state after it has lost its quorum, so that it can still be backed up.

use pyralog_catalog::LogEntry;
use pyralog_links::Health;
use pyralog_replication::counters::CounterReservation;
use pyralog_replication::ids::{NodeId, PartitionKey};

use super::Controller;
use super::health::is_majority;

impl Controller {
    fn responds(&self, node: NodeId) -> bool {
        matches!(self.health(node), Health::Alive { .. })
    }

    /// Returns whether a majority of the global Raft group's voters is known to respond to this node.
    ///
    /// This check is stricter than [`HealthView::has_quorum`](crate::HealthView::has_quorum), which holds until a
    /// majority is known to be unreachable. The stricter check keeps a backup from waiting for a leader that may never
    /// be elected.
    pub fn has_live_quorum(&self) -> bool {
        is_majority(&self.global.status().voters, |node| self.responds(node))
    }

    /// Returns the partitions of a log whose replicas are all on unresponsive nodes.
    pub fn without_live_replica(&self, entry: &LogEntry) -> Vec<u32> {
        let members = self.directory().members();
        let is_live = |number: &u32| match members
            .partition(PartitionKey { log: entry.id, partition: (*number).into() })
        {
            Some(place) => place.order.iter().any(|node| self.responds(*node)),
            None => members.first().is_some_and(|node| self.responds(node)),
        };
        (0..entry.config.partitions).filter(|number| !is_live(number)).collect()
    }

    /// Returns up to `count` counters whose names sort after `after`, from this node's applied state.
    pub fn counters_after(&self, after: &str, count: usize) -> Vec<(String, CounterReservation)> {
        let counters = self.machine.counters.borrow();
        let names = counters.names().skip_while(|name| *name <= after).take(count);
        names.filter_map(|name| Some((name.to_owned(), counters.get(name)?))).collect()
    }
}
