//! Errors of a Raft group and of its proposals.

use std::fmt;

use openraft::errors::Fatal;

use super::type_config::Types;
use crate::ids::NodeId;
use crate::limits::COMMAND_BYTES_MAX;

/// The reason why a Raft group cannot run on this node.
#[derive(Debug)]
#[non_exhaustive]
pub enum GroupError {
    /// The group's log, snapshot or state machine failed. The group stays stopped until the node restarts.
    Failed(Fatal<Types>),
    /// This node is not one of the group's initial voters.
    NotMember,
}

impl fmt::Display for GroupError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(error) => write!(formatter, "the Raft group has stopped: {error}"),
            Self::NotMember => {
                formatter.write_str("this node is not one of the Raft group's initial voters")
            }
        }
    }
}

impl std::error::Error for GroupError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Failed(error) => Some(error),
            Self::NotMember => None,
        }
    }
}

/// The reason why a proposal did not return a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProposeError {
    /// This node is not the Raft leader, or no quorum confirms that it still is. Nothing was changed.
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The outcome is unknown. The proposal may have been applied, or may be applied later.
    Unknown,
    /// The Raft group has stopped on this node. Nothing was changed.
    Stopped,
    /// The command is longer than [`COMMAND_BYTES_MAX`]. Nothing was changed.
    TooLong {
        /// The length of the command, in bytes.
        bytes: usize,
    },
    /// Another membership change is in progress. Retry after it has finished.
    Busy,
    /// The node is not a voter in the Raft group.
    NotVoter {
        /// The node to send the request to.
        node: NodeId,
    },
}

impl fmt::Display for ProposeError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => {
                write!(formatter, "the Raft leader is node {leader}")
            }
            Self::NotLeader { leader: None } => {
                formatter.write_str("the Raft group currently has no leader")
            }
            Self::Unknown => formatter.write_str("no quorum responded in time"),
            Self::Stopped => formatter.write_str("the Raft group has stopped on this node"),
            Self::TooLong { bytes } => {
                write!(
                    formatter,
                    "the Raft command has {bytes} bytes, but the limit is {COMMAND_BYTES_MAX}"
                )
            }
            Self::Busy => formatter.write_str("another membership change is in progress"),
            Self::NotVoter { node } => {
                write!(formatter, "node {node} is not a voter in the Raft group")
            }
        }
    }
}

impl std::error::Error for ProposeError {}
