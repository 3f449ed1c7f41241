//! Errors of a Raft group and of its proposals.

use openraft::errors::Fatal;

use super::type_config::Types;
use crate::ids::NodeId;
use crate::limits::COMMAND_BYTES_MAX;

/// The reason why a Raft group cannot run on this node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The group's log, snapshot or state machine failed. The group stays stopped until the node restarts.
    #[error("the Raft group has stopped: {0}")]
    Failed(#[source] Fatal<Types>),
    /// This node is not one of the group's initial voters.
    #[error("this node is not one of the Raft group's initial voters")]
    NotMember,
}

/// The reason why a proposal did not return a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// This node is not the Raft leader, or no quorum confirms that it still is. Nothing was changed.
    #[error("{}", match .leader {
        Some(leader) => format!("the Raft leader is node {leader}"),
        None => "the Raft group currently has no leader".to_owned(),
    })]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The outcome is unknown. The proposal may have been applied, or may be applied later.
    #[error("no quorum responded in time")]
    Unknown,
    /// The Raft group has stopped on this node. Nothing was changed.
    #[error("the Raft group has stopped on this node")]
    Stopped,
    /// The command is longer than [`COMMAND_BYTES_MAX`]. Nothing was changed.
    #[error("the Raft command has {bytes} bytes, but the limit is {COMMAND_BYTES_MAX}")]
    TooLong {
        /// The length of the command, in bytes.
        bytes: usize,
    },
    /// Another membership change is in progress. Retry after it has finished.
    #[error("another membership change is in progress")]
    Busy,
    /// The node is not a voter in the Raft group.
    #[error("node {node} is not a voter in the Raft group")]
    NotVoter {
        /// The node to send the request to.
        node: NodeId,
    },
}
