//! The simulation backend: the types that this crate's public types wrap inside a simulation.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::disk::{Handle as OpenFile, OpenMode, SyncId, WriteId};
use super::net::{ListenerId, StreamId};
use super::state::{self, Node, ScheduledEvent, SimulationState};
use super::trace::{NodeId, TraceKind};
use crate::core_context;
use crate::error::IoError;
use crate::glommio_backend::{FrozenBuffer, Memory};
use crate::limits::ALIGNMENT_BYTES;
use crate::net::{ListenOptions, StreamOptions};

/// Maximum lateness of a timer in nanoseconds, which models the lateness of reactor timers.
const TIMER_LATE_MAX: u64 = 50_000;
/// Minimum and maximum duration of one disk access in nanoseconds.
const ACCESS: (u64, u64) = (40_000, 400_000);
/// Minimum and maximum duration of a sync in nanoseconds.
const SYNC: (u64, u64) = (100_000, 1_500_000);
/// Disk throughput in bytes per microsecond.
const BYTES_PER_MICROSECOND: u64 = 1_000;
/// Factor by which a slow operation takes longer.
const SLOW_FACTOR: u64 = 1_000;
/// Minimum and maximum duration in nanoseconds of a call on the blocking pool.
const BLOCKING: (u64, u64) = (10_000, 200_000);
/// Minimum and maximum duration in nanoseconds of a blocking call that waits for the disk, such as a sync.
const BLOCKING_LONG: (u64, u64) = (200_000, 4_500_000);
/// One in this many blocking calls waits for the disk.
const BLOCKING_LONG_ONE_IN: u64 = 4;

/// A core of a simulated node.
pub(crate) struct Core {
    pub(super) node: usize,
    /// The incarnation of the node that this core belongs to.
    pub(super) incarnation: u64,
}

impl Core {
    pub(crate) fn node(&self) -> usize {
        self.node
    }

    pub(crate) fn life(&self) -> u64 {
        self.incarnation
    }

    /// Queues `future` as a task of the current core.
    pub(crate) fn spawn(future: impl Future<Output = ()> + 'static) -> Handle {
        let world = core_context::current();
        let node = world.body.node().expect("simulated tasks are spawned on a simulated core");
        let number = state::current().spawn(world, node, future);
        Handle { number, armed: true }
    }
}

/// A spawned task. Dropping the handle cancels the task.
pub(crate) struct Handle {
    number: u64,
    armed: bool,
}

impl Handle {
    /// Cancels the task and waits until its future is dropped.
    pub(crate) async fn cancel(mut self) {
        self.armed = false;
        let universe = state::current();
        universe.cancel(self.number);
        poll_fn(|context| {
            if universe.has_ended(self.number, context.waker()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Detaches the task, which keeps running.
    pub(crate) fn forget(mut self) {
        self.armed = false;
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.armed
            && let Some(universe) = state::try_current()
        {
            universe.cancel(self.number);
        }
    }
}

/// A timer that fires at a point in virtual time.
#[derive(Debug)]
pub(crate) struct Timer {
    deadline: u64,
    key: Option<(u64, u64)>,
}

impl Timer {
    pub(crate) fn after(duration: Duration) -> Self {
        let universe = state::current();
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let late = universe.between(0, TIMER_LATE_MAX);
        let deadline = universe.now.get().saturating_add(nanos).saturating_add(late);
        Self { deadline, key: None }
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let universe = state::current();
        if universe.now.get() >= self.deadline {
            return Poll::Ready(());
        }
        let waits = self.key.is_some_and(|key| universe.rewake(key, context.waker()));
        if !waits {
            let due = ScheduledEvent::Wake(context.waker().clone());
            self.key = Some(universe.schedule_at(self.deadline, due));
        }
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some(key) = self.key
            && let Some(universe) = state::try_current()
        {
            universe.cancel_event(key);
        }
    }
}

/// Waits until all events that are currently due have been processed.
pub(crate) async fn yield_to_reactor() {
    let mut yielded = false;
    poll_fn(|context| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        let universe = state::current();
        universe.schedule_at(universe.now.get() + 1, ScheduledEvent::Wake(context.waker().clone()));
        Poll::Pending
    })
    .await;
}

/// Runs `call` on the current thread after a simulated delay.
pub(crate) async fn blocking<R>(call: impl FnOnce() -> R) -> R {
    let universe = state::current();
    let (least, most) =
        if universe.between(1, BLOCKING_LONG_ONE_IN) == 1 { BLOCKING_LONG } else { BLOCKING };
    let delay =
        universe.current_node_index().map_or(0, |node| universe.node(node).disk_delay.get());
    Timer::after(Duration::from_nanos(universe.between(least, most) + delay)).await;
    call()
}

/// The result of a device operation, and the waker of the task that waits for it.
struct OperationResult<T> {
    value: Cell<Option<T>>,
    waker: RefCell<Option<Waker>>,
}

/// Runs `act` on the device of `node` after `nanos` nanoseconds, even if the caller no longer waits. The trace events
/// of `act` are attributed to the requesting core.
async fn run_device_operation<T: 'static>(
    node: usize,
    nanos: u64,
    act: impl FnOnce(&SimulationState) -> T + 'static,
) -> T {
    let universe = state::current();
    let answer = Rc::new(OperationResult { value: Cell::new(None), waker: RefCell::new(None) });
    let told = Rc::clone(&answer);
    let shard = core_context::try_current().map(|world| world.shard);
    let act = move |universe: &SimulationState| {
        universe.requesting_core.set(shard);
        told.value.set(Some(act(universe)));
        universe.requesting_core.set(None);
        let waker = told.waker.borrow_mut().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    };
    let nanos = nanos + universe.node(node).disk_delay.get();
    universe
        .schedule_at(universe.now.get() + nanos, ScheduledEvent::CompleteIo(node, Box::new(act)));
    poll_fn(|context| {
        if let Some(value) = answer.value.take() {
            return Poll::Ready(value);
        }
        *answer.waker.borrow_mut() = Some(context.waker().clone());
        Poll::Pending
    })
    .await
}

/// A direct file on a simulated disk.
pub(crate) struct DirectFile {
    node: usize,
    file: OpenFile,
    path: PathBuf,
}

impl std::fmt::Debug for DirectFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DirectFile({})", self.path.display())
    }
}

impl DirectFile {
    /// Opens an existing file. With `create`, creates the file instead and fails if it exists.
    pub(crate) async fn open(path: &Path, create: bool) -> Result<Self, IoError> {
        let universe = state::current();
        let index = universe.current_node_index().expect("files must be opened on a core");
        let nanos = universe.between(BLOCKING.0, BLOCKING.1);
        Timer::after(Duration::from_nanos(nanos)).await;
        let node = universe.node(index);
        let how = if create { OpenMode::CreateNew } else { OpenMode::Existing };
        let opened = node.disk.borrow_mut().open(path, how);
        let call = if create { "create" } else { "open" };
        let ok = opened.is_ok();
        universe.trace(Some(index), TraceKind::File { call, path: path.to_owned(), ok });
        let file = opened.map_err(|error| IoError::new(call, Some(path), error))?;
        Ok(Self { node: index, file, path: path.to_owned() })
    }

    fn node(&self) -> Rc<Node> {
        state::current().node(self.node)
    }

    /// Returns a random duration in nanoseconds for an operation of `len` bytes.
    fn nanos(&self, (least, most): (u64, u64), len: usize) -> u64 {
        let universe = state::current();
        let nanos = universe.between(least, most) + len as u64 * 1000 / BYTES_PER_MICROSECOND;
        let slow = self.node().disk.borrow_mut().is_slow();
        universe.trace_disk(self.node);
        if slow { nanos * SLOW_FACTOR } else { nanos }
    }

    /// Writes the bytes of `frozen` after the first `skip` at `position`. Returns the number of bytes written.
    pub(crate) async fn write_once(
        &self,
        position: u64,
        frozen: &FrozenBuffer,
        skip: usize,
        sync: bool,
    ) -> io::Result<usize> {
        let bytes = &frozen.bytes()[skip..];
        let id = self.node().disk.borrow_mut().begin_write(self.file, position, bytes, sync);
        let (base, len) = (self.nanos(ACCESS, bytes.len()), bytes.len());
        let took = if sync { base + self.nanos(SYNC, 0) } else { base };
        let (node, path) = (self.node, self.path.clone());
        run_device_operation(node, took, move |universe| {
            let result = finish_write(universe, node, id);
            let ok = result.is_ok();
            universe.trace(Some(node), TraceKind::Write { path, position, len, sync, took, ok });
            result
        })
        .await
    }

    /// Reads up to `len` bytes at `position`.
    pub(crate) async fn read_once(&self, position: u64, len: usize) -> io::Result<ReadBytes> {
        let (node, file, path) = (self.node, self.file, self.path.clone());
        run_device_operation(node, self.nanos(ACCESS, len), move |universe| {
            let result = universe.node(node).disk.borrow_mut().read(file, position, len);
            universe.trace_disk(node);
            let (ok, len) = (result.is_ok(), result.as_ref().map_or(0, Vec::len));
            universe.trace(Some(node), TraceKind::Read { path, position, len, ok });
            result.map(|bytes| ReadBytes::of(&bytes))
        })
        .await
    }

    /// Returns the file length in bytes.
    pub(crate) fn len(&self) -> io::Result<u64> {
        self.node().disk.borrow_mut().len(self.file)
    }

    /// Allocates the blocks of `0..len`.
    pub(crate) async fn preallocate(&self, len: u64) -> io::Result<()> {
        let (node, file) = (self.node, self.file);
        run_device_operation(node, self.nanos(BLOCKING, 0), move |universe| {
            universe.node(node).disk.borrow_mut().preallocate(file, len)
        })
        .await
    }

    /// Returns the index of the file's node and the file's inode number.
    pub(crate) fn identity(&self) -> io::Result<(u64, u64)> {
        let number = self.node().disk.borrow().number(self.file)?;
        Ok((self.node as u64, number))
    }

    /// Truncates or extends the file to `len` bytes.
    pub(crate) async fn set_len(&self, len: u64) -> io::Result<()> {
        let (node, file) = (self.node, self.file);
        run_device_operation(node, self.nanos(BLOCKING, 0), move |universe| {
            universe.node(node).disk.borrow_mut().set_len(file, len)
        })
        .await
    }

    /// Flushes the written data to stable storage.
    pub(crate) async fn sync_data(&self) -> io::Result<()> {
        let id = self.node().disk.borrow_mut().begin_sync(self.file);
        let took = self.nanos(SYNC, 0);
        let (node, path) = (self.node, self.path.clone());
        run_device_operation(node, took, move |universe| {
            let result = finish_sync(universe, node, id);
            universe.trace(Some(node), TraceKind::Sync { path, took, ok: result.is_ok() });
            result
        })
        .await
    }
}

impl Drop for DirectFile {
    fn drop(&mut self) {
        if let Some(universe) = state::try_current() {
            // This has no effect if the node has crashed since the file was opened: the crash closed the file, and
            // handles are never reused.
            universe.node(self.node).disk.borrow_mut().close(self.file);
        }
    }
}

fn finish_write(universe: &SimulationState, node: usize, id: WriteId) -> io::Result<usize> {
    let result = universe.node(node).disk.borrow_mut().finish_write(id);
    universe.trace_disk(node);
    result
}

fn finish_sync(universe: &SimulationState, node: usize, id: SyncId) -> io::Result<()> {
    let result = universe.node(node).disk.borrow_mut().finish_sync(id);
    universe.trace_disk(node);
    result
}

/// The bytes returned by a read of a simulated file.
#[derive(Clone, Debug)]
pub(crate) struct ReadBytes {
    bytes: FrozenBuffer,
    range: Range<usize>,
}

impl ReadBytes {
    /// Copies `bytes` into a buffer with the alignment of direct I/O.
    fn of(bytes: &[u8]) -> Self {
        let mut memory = Memory::heap(bytes.len().max(1).next_multiple_of(ALIGNMENT_BYTES));
        memory.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        let whole = memory.bytes().len();
        Self { bytes: memory.freeze(whole), range: 0..bytes.len() }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes.bytes()[self.range.clone()]
    }
}

/// A listening socket.
pub(crate) struct Listener {
    id: ListenerId,
}

impl Listener {
    pub(crate) fn bind(address: SocketAddr, options: &ListenOptions) -> io::Result<Self> {
        let universe = state::current();
        let node =
            NodeId(universe.current_node_index().expect("sockets must be created on a core"));
        let backlog = usize::try_from(options.backlog).unwrap_or(usize::MAX);
        let bound = universe.net.borrow_mut().bind(node, address, options.reuse_port, backlog);
        bound.map(|id| Self { id })
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        state::current().net.borrow().local_addr_of_listener(self.id)
    }

    pub(crate) async fn accept(&self) -> io::Result<End> {
        let accepted =
            poll_fn(|context| state::current().net.borrow_mut().poll_accept(self.id, context));
        accepted.await.map(|id| End { id })
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(universe) = state::try_current() {
            universe.net.borrow_mut().unbind(self.id);
        }
    }
}

/// A connection, shared by its two halves. It is closed when the last half is dropped.
#[derive(Clone)]
pub(crate) struct Stream {
    end: Rc<End>,
}

/// One end of a connection. Dropping it closes that end.
#[derive(Debug)]
pub(crate) struct End {
    id: StreamId,
}

impl Drop for End {
    fn drop(&mut self) {
        if let Some(universe) = state::try_current() {
            let now = universe.now.get();
            universe.net.borrow_mut().close(now, self.id);
            universe.trace_net();
        }
    }
}

impl Stream {
    pub(crate) fn adopt(end: End) -> Self {
        Self { end: Rc::new(end) }
    }

    pub(crate) async fn connect(address: SocketAddr) -> io::Result<Self> {
        let universe = state::current();
        let node =
            NodeId(universe.current_node_index().expect("sockets must be created on a core"));
        let now = universe.now.get();
        let id = universe.net.borrow_mut().connect(now, node, address);
        universe.trace_net();
        let stream = Self::adopt(End { id });
        poll_fn(|context| universe.net.borrow_mut().poll_connected(id, context)).await?;
        Ok(stream)
    }

    pub(crate) fn set_options(&self, options: &StreamOptions) {
        let universe = state::current();
        let (send, receive) = (options.send_buffer, options.receive_buffer);
        universe.net.borrow_mut().set_buffers(self.end.id, send, receive);
    }

    pub(crate) fn poll_read(
        &self,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        state::current().net.borrow_mut().poll_read(self.end.id, context, bytes)
    }

    pub(crate) fn poll_write(
        &self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let universe = state::current();
        let now = universe.now.get();
        let poll = universe.net.borrow_mut().poll_write(now, self.end.id, context, parts);
        universe.trace_net();
        poll
    }

    pub(crate) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        let universe = state::current();
        let now = universe.now.get();
        universe.net.borrow_mut().shutdown(now, self.end.id, how)
    }

    pub(crate) fn peer_addr(&self) -> io::Result<SocketAddr> {
        state::current().net.borrow().peer_addr(self.end.id)
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        state::current().net.borrow().local_addr(self.end.id)
    }
}
