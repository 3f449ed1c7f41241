//! The simulated network: connections with delays, resets and lost peers.
//!
//! This models TCP as applications see it, not packets. The bytes of each direction arrive in order and exactly once,
//! as TCP guarantees on real networks. The model covers the effects that TCP cannot hide: latency, reordering between
//! directions and between connections, resets at any byte, peers that lose power without notice, partitions that hold
//! back all traffic until the sender times out, and slow readers.
//!
//! The model has no executor: it stores wakers and returns them when an event occurs. It has no clock: callers pass the
//! current time.
//!
//! The model reproduces these kernel behaviors:
//!
//! - [`Network::close`] resets the connection if the stream has unread bytes. If it has none, data that was already
//!   written is still delivered.
//! - A TCP segment for an unknown or closed connection triggers a reset.
//! - An error is reported once. After that, a read returns the end of the stream and a write fails with a broken pipe.
//! - Bytes that arrived before a reset can be read before the error is reported.

mod arrivals;
mod calls;
mod connection;
mod endpoint;
mod hosts;
mod lane;
mod network_state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::task::{Context, Poll, Waker};

use rustix::io::Errno;

use self::connection::{Connection, Side};
use self::endpoint::{End, State};
use self::hosts::Hosts;
pub(crate) use self::hosts::ListenerId;
use self::lane::{ConnectOutcome, Segment};
use self::network_state::{NetworkEvent, NetworkState};
use super::faults::{NetFault, NetFaults};
use super::trace::{NodeId, TraceKind};

/// Connect timeout in nanoseconds. Linux gives up after 127 s.
const CONNECT_NANOS_MAX: u64 = 120_000_000_000;

/// Maximum size of one TCP segment in bytes. Larger writes arrive in pieces.
const SEGMENT_BYTES_MAX: usize = 64 << 10;

/// The application's handle to one end of a connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct StreamId {
    connection: u64,
    side: Side,
}

/// The simulated network of all hosts. See the module documentation.
pub(crate) struct Network {
    medium: NetworkState,
    hosts: Hosts,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
}

impl Network {
    /// Creates a network without hosts, at time zero.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            medium: NetworkState::new(seed),
            hosts: Hosts::default(),
            connections: BTreeMap::new(),
            next_connection: 0,
        }
    }

    /// Adds a host that is powered on.
    ///
    /// # Panics
    /// Panics if the node or the address was already added.
    pub(crate) fn add_host(&mut self, node: NodeId, address: IpAddr) {
        self.hosts.add(node, address);
    }

    /// Sets the delays and fault rates. Segments already in flight are not affected.
    pub(crate) fn set_faults(&mut self, faults: NetFaults) {
        self.medium.faults = faults;
    }

    /// Returns how often each fault was injected.
    pub(crate) fn fault_counts(&self) -> &BTreeMap<NetFault, u64> {
        self.medium.fault_counts()
    }

    /// Returns the events since the last call, each with its node.
    pub(crate) fn drain_events(&mut self) -> Vec<(Option<NodeId>, TraceKind)> {
        self.medium.drain_events()
    }

    // Time.

    /// Returns the time of the next scheduled event, or the current time if a task has to be woken.
    pub(crate) fn next_event(&self) -> Option<u64> {
        if self.medium.woken.is_empty() { self.medium.next_due() } else { Some(self.medium.now) }
    }

    /// Processes all events that are due by `now`. Returns the wakers to wake, in event order.
    #[must_use]
    pub(crate) fn advance(&mut self, now: u64) -> Vec<Waker> {
        let Self { medium, hosts, connections, .. } = self;
        while let Some((number, due)) = medium.pop_due(now) {
            let connection =
                connections.get_mut(&number).expect("a removed connection has no scheduled events");
            match due {
                NetworkEvent::Arrival(sender) => connection.arrived(medium, hosts, sender),
                NetworkEvent::RetransmitTimeout(sender) => {
                    connection.lane_mut(sender).timeout = None;
                    connection.handle_retransmission_timeout(medium, sender);
                }
                NetworkEvent::WindowUpdate(sender) => {
                    connection.handle_window_update(medium, sender);
                }
                NetworkEvent::Deadline => {
                    connection.deadline = None;
                    connection.fail(medium, Side::Client, Errno::TIMEDOUT);
                }
            }
            if !connection.is_wanted() {
                connection.cancel(medium);
                connections.remove(&number);
            }
        }
        medium.advance_time_to(now);
        std::mem::take(&mut medium.woken)
    }

    // Explicitly injected faults.

    /// Partitions the direction from `from` to `to`. Traffic is held until [`heal`](Self::heal), and a sender times out
    /// after one minute.
    pub(crate) fn cut(&mut self, now: u64, from: NodeId, to: NodeId) {
        self.medium.advance_time_to(now);
        if !self.medium.cut(from, to) {
            return;
        }
        for connection in self.connections.values_mut() {
            for side in Side::BOTH {
                if connection.nodes(side) == (from, to) {
                    connection.hold(&mut self.medium, side);
                }
            }
        }
    }

    /// Ends the partition from `from` to `to` and retransmits the held segments.
    pub(crate) fn heal(&mut self, now: u64, from: NodeId, to: NodeId) {
        self.medium.advance_time_to(now);
        if self.medium.heal(from, to) {
            self.release(from, to);
        }
    }

    /// Returns whether the direction from `from` to `to` is partitioned.
    #[cfg_attr(not(test), expect(dead_code, reason = "for those who draw which cut comes next"))]
    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.medium.is_cut(from, to)
    }

    fn release(&mut self, from: NodeId, to: NodeId) {
        for connection in self.connections.values_mut() {
            for side in Side::BOTH {
                if connection.nodes(side) == (from, to) {
                    connection.release(&mut self.medium, side);
                    connection.resend_window_update(&mut self.medium, side.other());
                }
            }
        }
    }

    /// Crashes the process of a node or, if `power` is set, its whole host.
    ///
    /// In a process crash, the kernel closes every connection as it does for a killed process. A connection with unread
    /// bytes is reset. Any other connection is either reset or closed gracefully. In a power failure, peers are not
    /// notified and some data in flight is lost. Incoming segments are held until the host is [`up`](Self::up) or their
    /// sender times out.
    ///
    /// The node's wakers are dropped without being woken. Closing its streams and listeners afterwards has no effect.
    pub(crate) fn crash(&mut self, now: u64, node: NodeId, power: bool) {
        self.medium.advance_time_to(now);
        self.hosts.unbind_all(node);
        if power {
            self.medium.set_off(node, true);
        }
        for connection in self.connections.values_mut() {
            for side in Side::BOTH {
                if connection.end(side).node != node {
                    continue;
                }
                if power {
                    connection.lose_power(&mut self.medium, side);
                    connection.hold(&mut self.medium, side.other());
                } else {
                    connection.lose_process(&mut self.medium, side);
                }
            }
        }
        self.sweep_all();
    }

    /// Restores power to a host. Does nothing if the host already has power.
    pub(crate) fn up(&mut self, node: NodeId) {
        if !self.medium.set_off(node, false) {
            return;
        }
        for connection in self.connections.values_mut() {
            for side in Side::BOTH {
                if connection.end(side.other()).node == node {
                    connection.release(&mut self.medium, side);
                    connection.resend_window_update(&mut self.medium, side.other());
                }
            }
        }
    }

    /// Removes a connection if neither end will be used again.
    fn sweep(&mut self, number: u64) {
        if let Some(connection) = self.connections.get_mut(&number)
            && !connection.is_wanted()
        {
            connection.cancel(&mut self.medium);
            self.connections.remove(&number);
        }
    }

    fn sweep_all(&mut self) {
        let Self { medium, connections, .. } = self;
        connections.retain(|_, connection| {
            let wanted = connection.is_wanted();
            if !wanted {
                connection.cancel(medium);
            }
            wanted
        });
    }

    // Listeners.

    /// Listens on the host's address, on loopback, or on all addresses. Port 0 selects the first free port from 30000.
    ///
    /// # Errors
    /// Returns `EADDRNOTAVAIL` for an address of another host. Returns `EADDRINUSE` if the address is in use, unless
    /// all of its listeners set `reuse_port`.
    pub(crate) fn bind(
        &mut self,
        node: NodeId,
        address: SocketAddr,
        reuse_port: bool,
        backlog: usize,
    ) -> io::Result<ListenerId> {
        self.hosts.bind(node, address, reuse_port, backlog)
    }

    /// Returns the address of a listener, including its port.
    ///
    /// # Errors
    /// Fails if the listener is closed.
    pub(crate) fn local_addr_of_listener(&self, listener: ListenerId) -> io::Result<SocketAddr> {
        self.hosts.local_addr(listener)
    }

    /// Closes a listener and resets the connections that were not accepted.
    pub(crate) fn unbind(&mut self, listener: ListenerId) {
        for stream in self.hosts.unbind(listener) {
            if let Some(connection) = self.connections.get_mut(&stream.connection) {
                let was_open = connection.end(stream.side).state == State::Open;
                connection.end_mut(stream.side).release_end(State::Closed);
                if was_open {
                    connection.reject(&mut self.medium, stream.side);
                }
            }
            self.sweep(stream.connection);
        }
    }

    /// Accepts the next connection. As in Linux, the connection may already be broken.
    pub(crate) fn poll_accept(
        &mut self,
        listener: ListenerId,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<StreamId>> {
        match self.hosts.accept(listener, context.waker()) {
            Ok(None) => Poll::Pending,
            Ok(Some(stream)) => Poll::Ready(Ok(stream)),
            Err(error) => Poll::Ready(Err(error)),
        }
    }

    // Streams.

    /// Starts a connection attempt; see [`poll_connected`](Self::poll_connected).
    pub(crate) fn connect(&mut self, now: u64, node: NodeId, address: SocketAddr) -> StreamId {
        let medium = &mut self.medium;
        medium.advance_time_to(now);
        let number = self.next_connection;
        self.next_connection += 1;
        let stream = StreamId { connection: number, side: Side::Client };
        let Some((to, from_address, to_address)) = self.hosts.route(node, address) else {
            let mut client = End::new(node, address, State::Broken);
            client.error = Some(Errno::HOSTUNREACH);
            let server = End::new(node, address, State::Closed);
            self.connections.insert(number, Connection::new(number, client, server));
            return stream;
        };
        medium.note(Some(node), TraceKind::Connect { connection: number, to });
        let client = End::new(node, from_address, State::Connecting);
        let server = End::new(to, to_address, State::NotCreated);
        let mut connection = Connection::new(number, client, server);
        let fate = match medium.fails_to_connect(node, number) {
            false => ConnectOutcome::Established,
            true if medium.coin() => ConnectOutcome::Refused,
            true => ConnectOutcome::Reset,
        };
        connection.send(medium, Side::Client, Segment::Syn(fate));
        let deadline = medium.now + CONNECT_NANOS_MAX;
        connection.deadline = Some(medium.schedule(deadline, number, NetworkEvent::Deadline));
        self.connections.insert(number, connection);
        stream
    }

    fn connection(&mut self, stream: StreamId) -> io::Result<(&mut Connection, &mut NetworkState)> {
        let connection = self.connections.get_mut(&stream.connection).ok_or(Errno::BADF)?;
        Ok((connection, &mut self.medium))
    }

    /// Polls whether the connection is established.
    ///
    /// Fails with `ECONNREFUSED` if no socket listens on the address, `ETIMEDOUT` after two minutes without a response,
    /// `EHOSTUNREACH` if no host has the address, or `ECONNRESET` if the connection was reset.
    pub(crate) fn poll_connected(
        &mut self,
        stream: StreamId,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let (connection, _) = self.connection(stream)?;
        let end = connection.end_mut(stream.side);
        Poll::Ready(match end.state {
            State::Connecting => {
                end.connect_waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            State::Open => Ok(()),
            _ => Err(end.error.take().unwrap_or(Errno::NOTCONN).into()),
        })
    }

    /// Reads at least one received byte. Returns 0 at the end of the stream or if `bytes` is empty.
    pub(crate) fn poll_read(
        &mut self,
        stream: StreamId,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let (connection, medium) = self.connection(stream)?;
        let number = connection.number;
        let end = connection.end_mut(stream.side);
        let most = end.unread().min(bytes.len());
        if most > 0 {
            let count = medium.short_read(most, end.node, number);
            end.read(&mut bytes[..count]);
            connection.has_read(medium, stream.side, count);
            return Poll::Ready(Ok(count));
        }
        if bytes.is_empty() || end.finished || end.read_shut {
            return Poll::Ready(Ok(0));
        }
        Poll::Ready(match (end.error.take(), end.state) {
            (Some(error), _) => Err(error.into()),
            (None, State::Open) => {
                end.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            (None, State::Broken) => Ok(0),
            (None, _) => Err(Errno::NOTCONN.into()),
        })
    }

    /// Sends as much of `parts` as fits, and at least one byte. Returns 0 only if all parts are empty.
    pub(crate) fn poll_write(
        &mut self,
        now: u64,
        stream: StreamId,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.medium.advance_time_to(now);
        let (connection, medium) = self.connection(stream)?;
        let (number, side) = (connection.number, stream.side);
        let end = connection.end_mut(side);
        if let Some(error) = end.error.take() {
            return Poll::Ready(Err(error.into()));
        }
        if end.write_shut || end.state == State::Broken {
            return Poll::Ready(Err(Errno::PIPE.into()));
        }
        if end.state != State::Open {
            return Poll::Ready(Err(Errno::NOTCONN.into()));
        }
        let total: usize = parts.iter().map(|part| part.len()).sum();
        if total == 0 {
            return Poll::Ready(Ok(0));
        }
        let node = end.node;
        let room = connection.room(side);
        if room == 0 {
            connection.end_mut(side).writer = Some(context.waker().clone());
            connection.lane_mut(side).is_full = true;
            connection.send_window_update(medium, side);
            connection.probe(medium, side);
            return Poll::Pending;
        }
        let count = medium.short_write(room.min(total), node, number);
        connection.write(medium, side, parts, count);
        Poll::Ready(Ok(count))
    }

    /// Shuts down the given direction, so that the peer or the local reader sees the end of the stream.
    ///
    /// # Errors
    /// Returns `ENOTCONN` if the connection is not open.
    pub(crate) fn shutdown(&mut self, now: u64, stream: StreamId, how: Shutdown) -> io::Result<()> {
        self.medium.advance_time_to(now);
        let (connection, medium) = self.connection(stream)?;
        let end = connection.end_mut(stream.side);
        if end.state != State::Open {
            return Err(Errno::NOTCONN.into());
        }
        if how != Shutdown::Write {
            end.read_shut = true;
            medium.wake(&mut end.reader);
        }
        if how != Shutdown::Read {
            connection.finish(medium, stream.side);
        }
        Ok(())
    }

    /// Closes a stream. Written data is still delivered, unless there is unread data from the peer, in which case the
    /// connection is reset.
    pub(crate) fn close(&mut self, now: u64, stream: StreamId) {
        self.medium.advance_time_to(now);
        if let Ok((connection, medium)) = self.connection(stream) {
            connection.close(medium, stream.side);
            self.sweep(stream.connection);
        }
    }

    /// Returns the address of the peer.
    ///
    /// # Errors
    /// Returns `ENOTCONN` if the connection is not yet or no longer open.
    pub(crate) fn peer_addr(&self, stream: StreamId) -> io::Result<SocketAddr> {
        let connection = self.connections.get(&stream.connection).ok_or(Errno::BADF)?;
        if connection.end(stream.side).state != State::Open {
            return Err(Errno::NOTCONN.into());
        }
        Ok(connection.end(stream.side.other()).address)
    }

    /// Returns the local address.
    ///
    /// # Errors
    /// Fails if the stream is closed.
    pub(crate) fn local_addr(&self, stream: StreamId) -> io::Result<SocketAddr> {
        let connection = self.connections.get(&stream.connection).ok_or(Errno::BADF)?;
        Ok(connection.end(stream.side).address)
    }

    /// Sets the send and receive buffer sizes of a stream in bytes. The default is 256 KiB each. Until the peer reads,
    /// a side can send at most the size of its send buffer plus the size of the peer's receive buffer. Does nothing if
    /// the stream no longer exists.
    pub(crate) fn set_buffers(
        &mut self,
        stream: StreamId,
        send: Option<usize>,
        receive: Option<usize>,
    ) {
        let Ok((connection, medium)) = self.connection(stream) else { return };
        let end = connection.end_mut(stream.side);
        // A buffer needs at least one byte, or no data could be transferred.
        end.send_buffer = send.unwrap_or(end.send_buffer).max(1);
        end.receive_buffer = receive.unwrap_or(end.receive_buffer).max(1);
        for side in Side::BOTH {
            connection.wake_blocked_sender(medium, side);
        }
    }
}
