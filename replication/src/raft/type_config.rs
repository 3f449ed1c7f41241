//! The type configuration for openraft. All Raft groups use the same one, so that openraft is compiled only once.

use std::any::Any;
use std::fmt;

use openraft::EmptyNode;

use super::runtime::CoreRuntime;
use crate::ids::NodeId;

openraft::declare_raft_types!(
    /// The openraft types. Commands are opaque bytes, which only a group's state machine decodes.
    pub Types:
        D = Command,
        R = Outcome,
        NodeId = NodeId,
        Node = EmptyNode,
        AsyncRuntime = CoreRuntime,
);

/// A Raft command: bytes that the group's state machine decodes.
#[derive(Clone, PartialEq, Eq)]
pub struct Command(pub Vec<u8>);

impl fmt::Debug for Command {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Command({} bytes)", self.0.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a command of {} bytes", self.0.len())
    }
}

/// The result of a command, as the `Outcome` type of the state machine that applied it. `None` for an entry without a
/// command.
#[derive(Debug)]
pub struct Outcome(pub Option<Box<dyn Any>>);
