//! TCP sockets on the ring.
//!
//! Small messages cost no system call of their own. A multishot receive delivers them in provided buffers, and replies
//! are queued for the end of the turn. Both need a copy, which costs more than a system call for large transfers.
//! Those therefore move directly between the socket and the caller's memory, and the ring only reports readiness. A
//! kernel before Linux 6.1 uses the second way for everything.

use super::executor::reactor;
use super::reactor::Reactor;
use super::ring::{Completion, MSG_NOSIGNAL, Operation, OperationKey, Owner, Received};
use crate::limits::{CLOSING_TIME_MAX, QUEUED_SEND_BYTES_MAX, RECEIVE_BUFFER_BYTES};
use crate::net::{ListenOptions, StreamOptions};
use rustix::event::PollFlags;
use rustix::io::Errno;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, IoSlice, Read};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// A connection starts a multishot receive after this many small reads in a row. A bulk transfer has fewer.
const SMALL_READS_MIN: u32 = 8;
/// A connection that holds this many unread buffers stops receiving, so that TCP slows its peer down.
const HELD_BUFFERS_MAX: usize = 16;

/// A listening socket.
pub(crate) struct Listener {
    socket: Rc<TcpListener>,
}

/// A TCP connection, shared by its two halves. Reads and writes wait independently.
#[derive(Clone)]
pub(crate) struct Stream {
    open: Rc<CloseOnDrop>,
}

/// Ends the operations of a connection, which would otherwise keep it open.
struct CloseOnDrop(Rc<Connection>);

struct Connection {
    socket: TcpStream,
    reactor: Rc<Reactor>,
    input: RefCell<Input>,
    output: RefCell<Output>,
}

/// Invariant: the socket is read directly only if `received` is empty and no operation is pending.
#[derive(Default)]
struct Input {
    /// The poll or multishot receive in progress.
    pending: Option<OperationKey>,
    received: VecDeque<Received>,
    error: Option<io::Error>,
    /// Whether the last direct read emptied the socket.
    is_drained: bool,
    small_reads: u32,
    reader: Option<Waker>,
}

/// Invariant: bytes are queued only while an operation is pending, and the socket is written directly only if none is.
#[derive(Default)]
struct Output {
    /// The send in progress, or the wait for room in the socket.
    pending: Option<OperationKey>,
    /// The number of bytes that the send in progress holds.
    sending_bytes: usize,
    /// The bytes that follow those of the send in progress.
    queued: Vec<u8>,
    error: Option<io::Error>,
    /// Whether the write direction is shut down, or will be once the queued bytes are sent.
    is_shut_down: bool,
    writer: Option<Waker>,
}

impl Listener {
    pub(crate) fn bind(address: SocketAddr, options: &ListenOptions) -> io::Result<Self> {
        let socket = new_socket(address)?;
        // This lets a restart bind without waiting for the previous process's connections to time out. Two listeners on
        // one address still conflict unless both set `SO_REUSEPORT`.
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(options.reuse_port)?;
        if let Some(bytes) = options.stream.receive_buffer {
            // Set this before `listen`, because the window scale is negotiated in the handshake.
            socket.set_recv_buffer_size(bytes)?;
        }
        socket.bind(&address.into())?;
        socket.listen(i32::try_from(options.backlog).unwrap_or(i32::MAX))?;
        Ok(Self { socket: Rc::new(socket.into()) })
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Accepts a connection. Waiting connections stay in the kernel's bounded backlog, where a dropped future cannot
    /// lose them. A multishot accept would take them regardless of the caller.
    pub(crate) async fn accept(&self) -> io::Result<TcpStream> {
        loop {
            // Poll first, so that a flood of connections cannot keep the other tasks from running.
            reactor()
                .execute(Rc::clone(&self.socket), Operation::Poll(PollFlags::IN))
                .await
                .result?;
            match self.socket.accept() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                accepted => {
                    let (socket, _) = accepted?;
                    socket.set_nonblocking(true)?;
                    return Ok(socket);
                }
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // Free the port now, because a cancelled poll keeps the socket open until the end of the turn.
        SockRef::from(&*self.socket).shutdown(Shutdown::Read).ok();
    }
}

impl Stream {
    /// Makes a nonblocking socket a connection of this core.
    pub(crate) fn adopt(socket: TcpStream) -> Self {
        let (input, output) = Default::default();
        let connection = Connection { socket, reactor: reactor(), input, output };
        Self { open: Rc::new(CloseOnDrop(Rc::new(connection))) }
    }

    pub(crate) async fn connect(address: SocketAddr) -> io::Result<Self> {
        let socket = new_socket(address)?;
        match socket.connect(&address.into()) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::INPROGRESS) => {}
            connected => connected?,
        }
        let stream = Self::adopt(socket.into());
        reactor()
            .execute(Rc::clone(&stream.open.0), Operation::Poll(PollFlags::OUT))
            .await
            .result?;
        stream.open.0.socket.take_error()?.map_or(Ok(()), Err)?;
        Ok(stream)
    }

    pub(crate) fn set_options(&self, options: &StreamOptions) -> io::Result<()> {
        let socket = SockRef::from(&self.open.0.socket);
        socket.set_tcp_nodelay(options.nodelay)?;
        if let Some(bytes) = options.send_buffer {
            socket.set_send_buffer_size(bytes)?;
        }
        if let Some(bytes) = options.receive_buffer {
            socket.set_recv_buffer_size(bytes)?;
        }
        Ok(())
    }

    pub(crate) fn poll_read(
        &self,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let connection = &self.open.0;
        let mut input = connection.input.borrow_mut();
        let count = input.read_received(bytes);
        if count > 0 || bytes.is_empty() {
            return Poll::Ready(Ok(count));
        }
        if let Some(error) = input.error.take() {
            return Poll::Ready(Err(error));
        }
        if input.pending.is_none() {
            if !input.is_drained {
                match (&connection.socket).read(bytes) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    read => {
                        return Poll::Ready(read.inspect(|count| input.count_read(*count, bytes)));
                    }
                }
            }
            let ring = &connection.reactor.ring;
            let is_small = ring.serves_sockets() && input.small_reads >= SMALL_READS_MIN;
            let operation =
                if is_small { Operation::Receive } else { Operation::Poll(PollFlags::IN) };
            input.pending = Some(ring.start(operation, Rc::<Connection>::clone(connection)));
        }
        park(&mut input.reader, context)
    }

    /// Queues `parts` if they are small. Otherwise sends as much as the socket accepts now, and waits if it accepts
    /// nothing.
    pub(crate) fn poll_write(
        &self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let connection = &self.open.0;
        let (ring, mut output) = (&connection.reactor.ring, connection.output.borrow_mut());
        if let Some(error) = output.error.take() {
            return Poll::Ready(Err(error));
        }
        if output.is_shut_down {
            return Poll::Ready(Err(Errno::PIPE.into()));
        }
        let len = parts.iter().map(|part| part.len()).sum::<usize>();
        if ring.serves_sockets() && output.queued.len() + len <= QUEUED_SEND_BYTES_MAX {
            for part in parts {
                output.queued.extend_from_slice(part);
            }
            connection.send_queued(&mut output);
            return Poll::Ready(Ok(len));
        }
        if output.pending.is_none() {
            match SockRef::from(&connection.socket).send_vectored_with_flags(parts, MSG_NOSIGNAL) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
            connection.start_output(&mut output, Operation::Poll(PollFlags::OUT));
        }
        park(&mut output.writer, context)
    }

    /// Shuts down a direction. The peer sees the end of the stream after the queued bytes.
    pub(crate) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        let (socket, mut output) = (&self.open.0.socket, self.open.0.output.borrow_mut());
        output.is_shut_down |= how != Shutdown::Read;
        match how {
            Shutdown::Write if output.has_unsent_bytes() => Ok(()),
            Shutdown::Both if output.has_unsent_bytes() => {
                output.writer.take().into_iter().for_each(Waker::wake);
                socket.shutdown(Shutdown::Read)
            }
            _ => socket.shutdown(how),
        }
    }

    pub(crate) fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.open.0.socket.peer_addr()
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.open.0.socket.local_addr()
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let Connection { socket, reactor, input, output } = &*self.0;
        let (input, mut output) = (input.take(), output.borrow_mut());
        let idle_wait = output.pending.filter(|_| !output.has_unsent_bytes());
        for key in input.pending.into_iter().chain(idle_wait) {
            reactor.ring.cancel(key);
        }
        output.writer = None;
        if output.has_unsent_bytes() {
            // The send keeps the socket open, so a peer that reads nothing must not make it last forever. An error means
            // that the connection is already closed.
            SockRef::from(socket).set_tcp_user_timeout(Some(CLOSING_TIME_MAX)).ok();
        }
    }
}

impl Input {
    /// Moves received bytes into `bytes`, and returns their number.
    fn read_received(&mut self, bytes: &mut [u8]) -> usize {
        let mut count = 0;
        while let Some(first) = self.received.front_mut() {
            count += first.read(&mut bytes[count..]);
            if !first.is_empty() {
                break;
            }
            self.received.pop_front();
        }
        count
    }

    /// Records that a direct read put `count` bytes into `bytes`.
    fn count_read(&mut self, count: usize, bytes: &[u8]) {
        self.is_drained = (1..bytes.len()).contains(&count);
        let is_small = count < RECEIVE_BUFFER_BYTES;
        self.small_reads = if is_small { self.small_reads.saturating_add(1) } else { 0 };
    }
}

impl Output {
    fn has_unsent_bytes(&self) -> bool {
        self.sending_bytes + self.queued.len() > 0
    }
}

impl Connection {
    fn start_output(self: &Rc<Self>, output: &mut Output, operation: Operation) {
        output.pending = Some(self.reactor.ring.start(operation, Rc::<Self>::clone(self)));
    }

    fn send_queued(self: &Rc<Self>, output: &mut Output) {
        if output.pending.is_none() && !output.queued.is_empty() {
            let bytes = std::mem::take(&mut output.queued);
            output.sending_bytes = bytes.len();
            self.start_output(output, Operation::Send(bytes));
        }
    }

    fn complete_output(self: &Rc<Self>, operation: Operation, result: io::Result<usize>) {
        let mut output = self.output.borrow_mut();
        let had_unsent_bytes = output.has_unsent_bytes();
        (output.pending, output.sending_bytes) = (None, 0);
        let room = usize::from((PollFlags::OUT | PollFlags::ERR | PollFlags::HUP).bits());
        match operation {
            Operation::Send(mut bytes) => {
                bytes.drain(..*result.as_ref().unwrap_or(&0));
                bytes.append(&mut output.queued);
                output.queued = bytes;
            }
            // The peer has shut down its sending direction, so every poll would end at once.
            Operation::Poll(_) if result.as_ref().is_ok_and(|events| events & room == 0) => {
                return self.start_output(&mut output, Operation::Pause);
            }
            _ => {}
        }
        match result.map_err(|error| (Errno::from_io_error(&error), error)) {
            Ok(_) | Err((Some(Errno::TIME | Errno::INTR), _)) => self.send_queued(&mut output),
            Err((Some(Errno::AGAIN), _)) => {
                self.start_output(&mut output, Operation::Poll(PollFlags::OUT));
            }
            // No later bytes may follow the lost ones.
            Err((_, error)) => {
                (output.error, output.is_shut_down) = (Some(error), true);
                output.queued.clear();
            }
        }
        if output.is_shut_down && had_unsent_bytes && !output.has_unsent_bytes() {
            self.socket.shutdown(Shutdown::Write).ok(); // An error means that the peer has disconnected.
        }
        output.writer.take().into_iter().for_each(Waker::wake);
    }

    fn complete_read(&self, Completion { result, received, ended }: Completion) {
        let mut input = self.input.borrow_mut();
        input.received.extend(received);
        let is_excessive = match result {
            Ok(count) => count >= RECEIVE_BUFFER_BYTES || input.received.len() >= HELD_BUFFERS_MAX,
            // Without a free buffer, the next receive would fail at once.
            Err(error)
                if matches!(
                    Errno::from_io_error(&error),
                    Some(Errno::NOBUFS | Errno::CANCELED | Errno::AGAIN | Errno::INTR)
                ) =>
            {
                true
            }
            Err(error) => {
                input.error = Some(error);
                false
            }
        };
        if ended.is_some() {
            (input.pending, input.is_drained) = (None, false);
        }
        if is_excessive && std::mem::take(&mut input.small_reads) > 0 {
            input.pending.into_iter().for_each(|key| self.reactor.ring.cancel(key));
        }
        input.reader.take().into_iter().for_each(Waker::wake);
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Owner for Connection {
    fn complete(self: Rc<Self>, completion: Completion) {
        match completion.ended {
            Some(
                operation @ (Operation::Send(_)
                | Operation::Poll(PollFlags::OUT)
                | Operation::Pause),
            ) => self.complete_output(operation, completion.result),
            // The result of a poll is a set of events, and the next read reports any error.
            Some(Operation::Poll(_)) => {
                self.complete_read(Completion { result: Ok(0), ..completion });
            }
            _ => self.complete_read(completion),
        }
    }
}

fn new_socket(address: SocketAddr) -> io::Result<Socket> {
    Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), Some(Protocol::TCP))
}

fn park<T>(slot: &mut Option<Waker>, context: &Context<'_>) -> Poll<T> {
    if !slot.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
        *slot = Some(context.waker().clone());
    }
    Poll::Pending
}
