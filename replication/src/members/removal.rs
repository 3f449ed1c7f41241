//! Removes a node from the cluster and reassigns its replicas.

use std::collections::BTreeSet;

use pyralog_log::ids::LogId;

use super::{Command, Members};
use crate::ids::NodeId;
use crate::placement;

/// The reason why a node cannot be removed from the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RemoveNodeError {
    /// The node has the only replica of one of a log's partitions.
    #[error("only this node has the records of log {log}: start the node again, or delete the log")]
    OnlyReplica {
        /// The id of the log.
        log: LogId,
    },
    /// No other node is available to take over the node's replicas of a log.
    #[error("no other node can take over this node's replicas of log {log}: add a node first")]
    TooFewNodes {
        /// The id of the log.
        log: LogId,
    },
}

impl Members {
    /// Returns the commands that remove a permanently lost node and reassign its replicas. The commands must be
    /// committed atomically. The caller must make sure that the node does not hold any log without a placement, because
    /// such a log would be lost. `unavailable` nodes get a replica only if there is no other node.
    ///
    /// # Errors
    /// Returns `RemoveNodeError` if the node's replicas cannot be reassigned.
    pub fn replace(
        &self,
        node: NodeId,
        unavailable: &BTreeSet<NodeId>,
    ) -> Result<Vec<Command>, RemoveNodeError> {
        let mut commands = Vec::new();
        for (log, place) in &self.placements {
            let on_it: Vec<_> =
                place.partitions.iter().filter(|it| it.order.contains(&node)).collect();
            if on_it.iter().any(|partition| partition.order.len() == 1) {
                return Err(RemoveNodeError::OnlyReplica { log: *log });
            }
            if !on_it.is_empty() {
                let place = placement::replace(self, place, node, unavailable);
                let place = place.ok_or(RemoveNodeError::TooFewNodes { log: *log })?;
                commands.push(Command::SetPlacement { log: *log, place });
            }
        }
        commands.push(Command::Remove { node });
        Ok(commands)
    }
}
