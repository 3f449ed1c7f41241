//! The kernel state of one end of a connection.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::task::Waker;

use rustix::io::Errno;

use super::ListenerId;
use super::network_state::NetworkState;
use crate::sim::trace::NodeId;

/// Default size of a send or receive buffer in bytes.
const BUFFER_BYTES: usize = 256 << 10;

/// The state of one end of a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum State {
    /// The end does not exist yet.
    NotCreated,
    /// The client has sent a SYN.
    Connecting,
    /// The server has sent a SYN-ACK. The given listener is notified when the client acknowledges the SYN-ACK.
    SynReceived(ListenerId),
    /// The connection is established. This end either belongs to the application or is still waiting to be accepted.
    Open,
    /// The application still owns this end, but the kernel has dropped the connection.
    Broken,
    /// The application has closed this end gracefully. The kernel still sends the buffered data.
    Orphan,
    /// The end no longer exists.
    Closed,
}

/// One end of a simulated connection.
#[derive(Debug)]
pub(super) struct End {
    pub(super) node: NodeId,
    pub(super) address: SocketAddr,
    pub(super) state: State,
    /// The pending error, which is reported once, to the next call.
    pub(super) error: Option<Errno>,
    /// Received data that has not been read. The first `consumed` bytes of the first piece were already read.
    received: VecDeque<Vec<u8>>,
    consumed: usize,
    unread: usize,
    /// Whether the peer has finished sending.
    pub(super) finished: bool,
    /// Whether this end has shut down reading.
    pub(super) read_shut: bool,
    /// Whether this end has shut down writing.
    pub(super) write_shut: bool,
    pub(super) send_buffer: usize,
    pub(super) receive_buffer: usize,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
    /// The waker of the task that waits for the connection to be established.
    pub(super) connect_waker: Option<Waker>,
}

impl End {
    pub(super) fn new(node: NodeId, address: SocketAddr, state: State) -> Self {
        Self {
            node,
            address,
            state,
            error: None,
            received: VecDeque::new(),
            consumed: 0,
            unread: 0,
            finished: false,
            read_shut: false,
            write_shut: false,
            send_buffer: BUFFER_BYTES,
            receive_buffer: BUFFER_BYTES,
            reader: None,
            writer: None,
            connect_waker: None,
        }
    }

    /// Returns whether this end may still be used.
    pub(super) fn is_wanted(&self) -> bool {
        use State::{Broken, Closed, Connecting, NotCreated, Open, Orphan, SynReceived};
        match self.state {
            Connecting | SynReceived(_) | Open | Broken => true,
            NotCreated | Orphan | Closed => false,
        }
    }

    /// Returns the number of received bytes that have not been read.
    pub(super) fn unread(&self) -> usize {
        self.unread
    }

    /// Appends received bytes to the receive buffer.
    pub(super) fn receive(&mut self, bytes: Vec<u8>) {
        self.unread += bytes.len();
        self.received.push_back(bytes);
    }

    /// Fills `bytes`, which must not be longer than the unread data.
    pub(super) fn read(&mut self, mut bytes: &mut [u8]) {
        assert!(
            bytes.len() <= self.unread,
            "cannot read {} bytes: only {} are unread",
            bytes.len(),
            self.unread
        );
        self.unread -= bytes.len();
        while !bytes.is_empty() {
            let piece = self.received.front().expect("the receive buffer holds all unread bytes");
            let count = bytes.len().min(piece.len() - self.consumed);
            bytes[..count].copy_from_slice(&piece[self.consumed..self.consumed + count]);
            bytes = &mut bytes[count..];
            self.consumed += count;
            if self.consumed == piece.len() {
                self.consumed = 0;
                self.received.pop_front();
            }
        }
    }

    /// Wakes all tasks that wait for this end.
    pub(super) fn wake_all(&mut self, medium: &mut NetworkState) {
        for waker in [&mut self.reader, &mut self.writer, &mut self.connect_waker] {
            medium.wake(waker);
        }
    }

    /// Releases this end: enters `state` and discards the unread data and the wakers.
    pub(super) fn release_end(&mut self, state: State) {
        self.state = state;
        self.received.clear();
        (self.consumed, self.unread) = (0, 0);
        (self.reader, self.writer, self.connect_waker) = (None, None, None);
    }
}
