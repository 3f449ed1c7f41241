//! The trace of a simulation: its events, and a hash that is equal for two runs with the same seed.

use std::fmt;
use std::hash::Hasher;
use std::path::PathBuf;

use super::faults::{DiskFault, NetFault};
use crate::rng::mix;

/// The index of a simulated node. Nodes are numbered from zero in the order in which they were added.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct NodeId(pub usize);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// One event in the trace of a simulation.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct TraceEvent {
    /// Virtual time of the event, in nanoseconds since the simulation started.
    pub at: u64,
    /// The node on which the event happened, or `None` for an action of the simulation itself.
    pub node: Option<NodeId>,
    /// The core that caused the event, if any.
    pub shard: Option<usize>,
    /// The kind of event and its details.
    pub kind: TraceKind,
}

/// The kind of a trace event.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum TraceKind {
    /// The node's cores started.
    Boot {
        /// The number of cores.
        shards: usize,
    },
    /// The node crashed.
    Crash {
        /// Whether the power failed, in which case the disk may have lost unsynced data.
        power: bool,
    },
    /// All cores of the node shut down cleanly.
    Ended,
    /// The node's disk was replaced with an empty one.
    Wiped,
    /// The node was paused while time keeps advancing.
    Paused {
        /// Virtual time in nanoseconds at which the pause ends.
        until: u64,
    },
    /// The node resumed after a pause.
    Resumed,
    /// The node's wall clock jumped.
    ClockJumped {
        /// Size of the jump in microseconds.
        by_us: i64,
    },
    /// The node started a connection attempt.
    Connect {
        /// The connection number, which is the same at both ends.
        connection: u64,
        /// The destination node.
        to: NodeId,
    },
    /// The node sent bytes.
    Send {
        /// The connection number.
        connection: u64,
        /// The destination node.
        to: NodeId,
        /// The number of bytes.
        bytes: usize,
        /// The arrival time, or `None` if the network holds the bytes back.
        arrives: Option<u64>,
    },
    /// The node received bytes.
    Receive {
        /// The connection number.
        connection: u64,
        /// The sending node.
        from: NodeId,
        /// The number of bytes.
        bytes: usize,
    },
    /// One direction of a connection was closed gracefully.
    Closed {
        /// The connection number.
        connection: u64,
    },
    /// A connection was reset or aborted.
    Reset {
        /// The connection number.
        connection: u64,
    },
    /// The network between two nodes was partitioned in this direction.
    Cut {
        /// The sending node.
        from: NodeId,
        /// The receiving node.
        to: NodeId,
    },
    /// The partition of this direction ended.
    Healed {
        /// The sending node.
        from: NodeId,
        /// The receiving node.
        to: NodeId,
    },
    /// A write to a direct file finished.
    Write {
        /// The path of the file.
        path: PathBuf,
        /// The byte offset in the file.
        position: u64,
        /// The number of bytes requested.
        len: usize,
        /// Whether the write was a synced write.
        sync: bool,
        /// Duration of the operation in nanoseconds.
        took: u64,
        /// Whether the operation succeeded.
        ok: bool,
    },
    /// A sync of a file or directory finished.
    Sync {
        /// The path of the file or directory.
        path: PathBuf,
        /// Duration of the operation in nanoseconds.
        took: u64,
        /// Whether the operation succeeded.
        ok: bool,
    },
    /// A read from a direct file finished.
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The byte offset in the file.
        position: u64,
        /// The number of bytes read.
        len: usize,
        /// Whether the operation succeeded.
        ok: bool,
    },
    /// An operation on a path or a whole file finished, such as `create`, `rename` or `remove`.
    File {
        /// The name of the operation.
        call: &'static str,
        /// The path of the file or directory.
        path: PathBuf,
        /// Whether the operation succeeded.
        ok: bool,
    },
    /// A disk fault was injected.
    DiskFault {
        /// The kind of disk fault.
        fault: DiskFault,
        /// The path of the file.
        path: PathBuf,
    },
    /// A network fault was injected.
    NetFault {
        /// The kind of network fault.
        fault: NetFault,
        /// The affected connection, if any.
        connection: Option<u64>,
    },
    /// A task panicked.
    Panicked {
        /// The panic message.
        message: String,
        /// The name of the task if it is a durable task, whose panic aborts the process.
        durable: Option<&'static str>,
    },
    /// A note that the workload added to the trace; see [`note`](super::note).
    Note(String),
}

/// The running hash of a trace. It uses a custom hasher so that the result is the same on every host and with every
/// toolchain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TraceHash {
    state: u64,
}

impl TraceHash {
    pub(crate) fn new(seed: u64) -> Self {
        Self { state: mix(seed) }
    }

    pub(crate) fn add(&mut self, value: u64) {
        self.state = mix(self.state ^ value);
    }
}

impl Hasher for TraceHash {
    fn finish(&self) -> u64 {
        self.state
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.add(u64::from_le_bytes(word) ^ (chunk.len() as u64) << 56);
        }
    }

    fn write_u8(&mut self, value: u8) {
        self.add(value.into());
    }

    fn write_u64(&mut self, value: u64) {
        self.add(value);
    }

    fn write_usize(&mut self, value: usize) {
        self.add(value as u64);
    }
}
