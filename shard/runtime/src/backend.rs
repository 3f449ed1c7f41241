//! Dispatches each runtime operation to one of the two backends: glommio or the simulator.
//!
//! The dispatch uses enums instead of a type parameter, so that the backend never appears in another crate's
//! signatures. Production only uses the first variant, and a branch that always goes the same way costs nothing.

use std::future::Future;
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::error::IoError;
use crate::glommio_backend::FrozenBuffer;
use crate::net::{ListenOptions, StreamOptions};
use crate::sim::is_simulated;
use crate::{glommio_backend, sim};

/// A core's executor.
pub(crate) enum Core {
    Glommio(glommio_backend::Core),
    Sim(sim::Core),
}

impl Core {
    /// Spawns `future` as a task of this core, which must be the current one.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + 'static) -> Handle {
        match self {
            Self::Glommio(core) => Handle::Glommio(core.spawn(future)),
            Self::Sim(_) => Handle::Sim(sim::Core::spawn(future)),
        }
    }
}

/// A handle to a spawned task. Dropping it cancels the task.
pub(crate) enum Handle {
    Glommio(glommio_backend::Handle),
    Sim(sim::Handle),
}

impl Core {
    /// Returns the simulated node that this core belongs to, or `None` for a real core.
    pub(crate) fn node(&self) -> Option<usize> {
        match self {
            Self::Glommio(_) => None,
            Self::Sim(core) => Some(core.node()),
        }
    }

    /// Returns the incarnation of the simulated node, or `None` for a real core.
    pub(crate) fn node_incarnation(&self) -> Option<u64> {
        match self {
            Self::Glommio(_) => None,
            Self::Sim(core) => Some(core.life()),
        }
    }
}

impl Handle {
    /// Cancels the task, and waits until its future has been dropped.
    pub(crate) async fn cancel(self) {
        match self {
            Self::Glommio(handle) => handle.cancel().await,
            Self::Sim(handle) => handle.cancel().await,
        }
    }

    /// Detaches the task, which keeps running.
    pub(crate) fn forget(self) {
        match self {
            Self::Glommio(handle) => handle.forget(),
            Self::Sim(handle) => handle.forget(),
        }
    }
}

/// A timer.
#[derive(Debug)]
pub(crate) enum Timer {
    Glommio(glommio_backend::Timer),
    Sim(sim::Timer),
}

impl Timer {
    pub(crate) fn after(duration: Duration) -> Self {
        if is_simulated() {
            Self::Sim(sim::Timer::after(duration))
        } else {
            Self::Glommio(glommio_backend::Timer::after(duration))
        }
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match &mut *self {
            Self::Glommio(timer) => Pin::new(timer).poll(context),
            Self::Sim(timer) => Pin::new(timer).poll(context),
        }
    }
}

/// Yields until the reactor has processed the I/O and timers that are due.
pub(crate) async fn yield_to_reactor() {
    if is_simulated() {
        sim::yield_to_reactor().await;
    } else {
        glommio_backend::yield_to_reactor().await;
    }
}

/// Runs `call` on a thread that may block. `call` must not panic.
pub(crate) async fn blocking<R: Send + 'static>(call: impl FnOnce() -> R + Send + 'static) -> R {
    if is_simulated() { sim::blocking(call).await } else { glommio_backend::blocking(call).await }
}

/// The bytes returned by a direct I/O read.
#[derive(Clone, Debug)]
pub(crate) enum ReadBytes {
    Glommio(FrozenBuffer),
    Sim(sim::ReadBytes),
}

impl ReadBytes {
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Glommio(bytes) => bytes.bytes(),
            Self::Sim(bytes) => bytes.bytes(),
        }
    }
}

/// A listening socket.
pub(crate) enum Listener {
    Glommio(glommio_backend::Listener),
    Sim(sim::Listener),
}

impl Listener {
    pub(crate) fn bind(address: SocketAddr, options: &ListenOptions) -> io::Result<Self> {
        if is_simulated() {
            sim::Listener::bind(address, options).map(Self::Sim)
        } else {
            glommio_backend::Listener::bind(address, options).map(Self::Glommio)
        }
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Glommio(listener) => listener.local_addr(),
            Self::Sim(listener) => listener.local_addr(),
        }
    }

    pub(crate) async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Self::Glommio(listener) => listener.accept().await.map(Accepted::Glommio),
            Self::Sim(listener) => listener.accept().await.map(Accepted::Sim),
        }
    }
}

/// An accepted connection that belongs to no core yet.
#[derive(Debug)]
pub(crate) enum Accepted {
    Glommio(TcpStream),
    Sim(sim::End),
}

impl Accepted {
    pub(crate) fn attach(self) -> Stream {
        match self {
            Self::Glommio(socket) => Stream::Glommio(glommio_backend::Stream::adopt(socket)),
            Self::Sim(end) => Stream::Sim(sim::Stream::adopt(end)),
        }
    }
}

/// A connection, shared by its read and write halves.
#[derive(Clone)]
pub(crate) enum Stream {
    Glommio(glommio_backend::Stream),
    Sim(sim::Stream),
}

impl Stream {
    pub(crate) async fn connect(address: SocketAddr) -> io::Result<Self> {
        if is_simulated() {
            sim::Stream::connect(address).await.map(Self::Sim)
        } else {
            glommio_backend::Stream::connect(address).await.map(Self::Glommio)
        }
    }

    pub(crate) fn set_options(&self, options: &StreamOptions) -> io::Result<()> {
        match self {
            Self::Glommio(stream) => stream.set_options(options),
            Self::Sim(stream) => {
                stream.set_options(options);
                Ok(())
            }
        }
    }

    pub(crate) fn poll_read(
        &self,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Glommio(stream) => stream.poll_read(context, bytes),
            Self::Sim(stream) => stream.poll_read(context, bytes),
        }
    }

    /// Sends as much of `parts` as the socket accepts now, and waits if it accepts nothing.
    pub(crate) fn poll_write(
        &self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Glommio(stream) => stream.poll_write(context, parts),
            Self::Sim(stream) => stream.poll_write(context, parts),
        }
    }

    pub(crate) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match self {
            Self::Glommio(stream) => stream.shutdown(how),
            Self::Sim(stream) => stream.shutdown(how),
        }
    }

    pub(crate) fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Glommio(stream) => stream.peer_addr(),
            Self::Sim(stream) => stream.peer_addr(),
        }
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Glommio(stream) => stream.local_addr(),
            Self::Sim(stream) => stream.local_addr(),
        }
    }
}

/// A file open for direct I/O.
#[derive(Debug)]
pub(crate) enum DirectFile {
    Glommio(glommio_backend::DirectFile),
    Sim(sim::DirectFile),
}

impl DirectFile {
    /// Opens a file. With `create`, creates it and fails if it exists.
    pub(crate) async fn open(path: &Path, create: bool) -> Result<Self, IoError> {
        if is_simulated() {
            sim::DirectFile::open(path, create).await.map(Self::Sim)
        } else {
            glommio_backend::DirectFile::open(path, create).await.map(Self::Glommio)
        }
    }

    /// Writes `frozen` at `position` in one transfer, skipping the first `skip` bytes of the buffer. All offsets and
    /// lengths must be multiples of 4 KiB. Returns the number of bytes written.
    pub(crate) async fn write_once(
        &self,
        position: u64,
        frozen: &FrozenBuffer,
        skip: usize,
        sync: bool,
    ) -> io::Result<usize> {
        match self {
            Self::Glommio(file) => file.write_once(position, frozen, skip, sync).await,
            Self::Sim(file) => file.write_once(position, frozen, skip, sync).await,
        }
    }

    /// Reads at most `len` bytes at `position` in one transfer. Both values must be multiples of 4 KiB.
    pub(crate) async fn read_once(&self, position: u64, len: usize) -> io::Result<ReadBytes> {
        match self {
            Self::Glommio(file) => file.read_once(position, len).await.map(ReadBytes::Glommio),
            Self::Sim(file) => file.read_once(position, len).await.map(ReadBytes::Sim),
        }
    }

    /// Returns the file length in bytes.
    pub(crate) fn len(&self) -> io::Result<u64> {
        match self {
            Self::Glommio(file) => file.len(),
            Self::Sim(file) => file.len(),
        }
    }

    /// Returns the device and inode numbers, which are unique while the file exists.
    pub(crate) fn identity(&self) -> io::Result<(u64, u64)> {
        match self {
            Self::Glommio(file) => file.identity(),
            Self::Sim(file) => file.identity(),
        }
    }

    /// Allocates the blocks of `0..len`, and extends the file to at least that length.
    pub(crate) async fn preallocate(&self, len: u64) -> io::Result<()> {
        match self {
            Self::Glommio(file) => file.preallocate(len).await,
            Self::Sim(file) => file.preallocate(len).await,
        }
    }

    /// Truncates or extends the file to `len` bytes.
    pub(crate) async fn set_len(&self, len: u64) -> io::Result<()> {
        match self {
            Self::Glommio(file) => file.set_len(len).await,
            Self::Sim(file) => file.set_len(len).await,
        }
    }

    /// Flushes the written data to stable storage.
    pub(crate) async fn sync_data(&self) -> io::Result<()> {
        match self {
            Self::Glommio(file) => file.sync_data().await,
            Self::Sim(file) => file.sync_data().await,
        }
    }

    /// Closes the file.
    pub(crate) async fn close(self) -> io::Result<()> {
        match self {
            Self::Glommio(file) => file.close().await,
            Self::Sim(_closed_when_dropped) => Ok(()),
        }
    }
}
