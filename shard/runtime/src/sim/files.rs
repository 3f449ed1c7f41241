//! Operations on paths and whole files, executed by the simulated disk of the current node.
//!
//! This is the simulated counterpart of [`file::host`](crate::file), which tries these functions before it makes a real
//! system call. Every function returns `None` outside a simulation.

use std::io;
use std::path::{Path, PathBuf};

use super::disk::{Disk, Handle, OpenMode};
use super::state;
use super::trace::TraceKind;
use crate::file::host::Access;

/// Runs `act` on the disk and records a trace event named `call`.
fn run_traced<R>(
    call: &'static str,
    path: &Path,
    act: impl FnOnce(&mut Disk) -> io::Result<R>,
) -> Option<io::Result<R>> {
    let universe = state::try_current()?;
    let index = universe
        .current_node_index()
        .expect("file operations need a current node: see Simulation::on_node");
    let result = act(&mut universe.node(index).disk.borrow_mut());
    universe.trace_disk(index);
    let kind = match call {
        "sync" => TraceKind::Sync { path: path.to_owned(), took: 0, ok: result.is_ok() },
        _ => TraceKind::File { call, path: path.to_owned(), ok: result.is_ok() },
    };
    universe.trace(Some(index), kind);
    Some(result)
}

/// Runs a read-only query on the disk without recording a trace event.
fn query_disk<R>(act: impl FnOnce(&Disk) -> R) -> Option<R> {
    let universe = state::try_current()?;
    let index = universe
        .current_node_index()
        .expect("file operations need a current node: see Simulation::on_node");
    let result = act(&universe.node(index).disk.borrow());
    Some(result)
}

/// Returns the length of the entry at `path` and whether it is a directory.
pub(crate) fn metadata(path: &Path) -> Option<io::Result<(u64, bool)>> {
    query_disk(|disk| disk.metadata(path))
}

/// Returns the entries of a directory, sorted by name, as `(name, length, is a directory)`.
pub(crate) fn list(path: &Path) -> Option<io::Result<Vec<(String, u64, bool)>>> {
    query_disk(|disk| disk.list(path))
}

/// Returns the number of bytes that can still be written.
pub(crate) fn free_space() -> Option<u64> {
    query_disk(Disk::free_space)
}

pub(crate) fn create_dir(path: &Path) -> Option<io::Result<()>> {
    run_traced("create directory", path, |disk| disk.create_dir(path))
}

pub(crate) fn rename(from: &Path, to: &Path) -> Option<io::Result<()>> {
    run_traced("rename", to, |disk| disk.rename(from, to))
}

pub(crate) fn remove_file(path: &Path) -> Option<io::Result<()>> {
    run_traced("remove", path, |disk| disk.remove_file(path))
}

pub(crate) fn remove_dir_all(path: &Path) -> Option<io::Result<()>> {
    run_traced("remove directory", path, |disk| disk.remove_dir_all(path))
}

pub(crate) fn sync_dir(path: &Path) -> Option<io::Result<()>> {
    run_traced("sync", path, |disk| disk.sync_dir(path))
}

/// A file opened for whole-file operations. Dropping it closes the file and releases its lock.
#[derive(Debug)]
pub(crate) struct File {
    node: usize,
    handle: Handle,
    path: PathBuf,
}

impl File {
    /// Opens or creates a file according to `access`.
    pub(crate) fn open(path: &Path, access: Access) -> Option<io::Result<Self>> {
        let universe = state::try_current()?;
        let how = match access {
            Access::Read | Access::Write => OpenMode::Existing,
            Access::Append => OpenMode::OpenOrCreate,
            Access::CreateNew | Access::CreatePrivate => OpenMode::CreateNew,
        };
        let opened = run_traced("open", path, |disk| disk.open(path, how))?;
        let node =
            universe.current_node_index().expect("opening the file has found the current node");
        let file = |handle| Self { node, handle, path: path.to_owned() };
        Some(opened.map(file))
    }

    fn on_disk<R>(&self, act: impl FnOnce(&mut Disk) -> io::Result<R>) -> io::Result<R> {
        let universe = state::current();
        let result = act(&mut universe.node(self.node).disk.borrow_mut());
        universe.trace_disk(self.node);
        result
    }

    pub(crate) fn read_start(&self, max: usize) -> io::Result<Vec<u8>> {
        self.on_disk(|disk| disk.read_all(self.handle, max))
    }

    pub(crate) fn append_once(&self, bytes: &[u8]) -> io::Result<usize> {
        self.on_disk(|disk| disk.append_bytes(self.handle, bytes))
    }

    pub(crate) fn write_once(&self, position: u64, bytes: &[u8]) -> io::Result<usize> {
        self.on_disk(|disk| disk.write_bytes(self.handle, position, bytes))
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        self.on_disk(|disk| disk.len(self.handle))
    }

    pub(crate) fn allocated(&self) -> io::Result<u64> {
        self.on_disk(|disk| disk.allocated(self.handle))
    }

    pub(crate) fn set_len(&self, len: u64) -> io::Result<()> {
        self.on_disk(|disk| disk.set_len(self.handle, len))
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        let synced = run_traced("sync", &self.path, |disk| disk.sync_now(self.handle));
        synced.expect("a simulated file is only used inside a simulation")
    }

    pub(crate) fn try_lock(&self) -> io::Result<bool> {
        self.on_disk(|disk| Ok(disk.lock(self.handle)))
    }
}

impl Drop for File {
    fn drop(&mut self) {
        if let Some(universe) = state::try_current() {
            // This has no effect if the node has crashed since the file was opened: the crash closed the file, and
            // handles are never reused.
            universe.node(self.node).disk.borrow_mut().close(self.handle);
        }
    }
}
