//! A per-core cache of descriptors for direct I/O files, so that more files can be in use than the process may keep
//! open.
//!
//! `RLIMIT_NOFILE` is often 1024. A server has thousands of partitions,
//! but only a few are written at a time. A file can therefore opt in to this cache
//! ([`DirectFile::permit_descriptor_release`](super::DirectFile::permit_descriptor_release)). It then keeps its
//! descriptors only until other files need them, and is reopened on its next use.
//!
//! The cache closes a file only if all its writes are on stable storage and none has failed. The kernel reports a
//! writeback error only through open descriptors, so closing the file earlier could lose such an error.

use super::direct::{DirectFileState, OpenedDirectFile};
use crate::backend;
use crate::core_context;
use crate::error::{IoError, IoErrorKind};
use crate::time::{self, Monotonic};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::Path;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// The minimum number of direct I/O files that a core may keep open, however low the process's limit is. It equals the
/// number of files that a core opens concurrently.
const OPEN_FILES_MIN: usize = 8;

/// Returns the number of direct files that each core may keep open. Half of the process's `limit` is left for
/// connections, listeners, rings and briefly opened files. A `limit` of `None` means unlimited.
pub(crate) fn open_files_per_core(limit: Option<u64>, shards: usize) -> usize {
    let share = limit.unwrap_or(u64::MAX) / 2 / shards as u64;
    usize::try_from(share).unwrap_or(usize::MAX).max(OPEN_FILES_MIN)
}

/// Tracks the open direct files of a core.
#[derive(Debug)]
pub(crate) struct Descriptors {
    open: Cell<usize>,
    /// Once this many files are open, an idle file is closed before another file is opened, provided that some idle
    /// file permits being closed.
    open_max: usize,
    /// The open files that may be closed while idle, roughly in least-recently-used order.
    candidates: RefCell<VecDeque<Weak<DirectFileState>>>,
}

impl Descriptors {
    pub(crate) fn new(open_max: usize) -> Self {
        Self { open: Cell::new(0), open_max, candidates: RefCell::default() }
    }

    /// Removes the least recently used idle file from its slot and returns it.
    fn take_idle_file(&self) -> Option<Rc<OpenedDirectFile>> {
        let mut candidates = self.candidates.borrow_mut();
        // Make two passes, because the first visit to a recently used file only clears its used flag.
        for _ in 0..2 * candidates.len() {
            let Some(slot) = candidates.pop_front()?.upgrade() else { continue };
            slot.is_candidate.set(false);
            if !slot.is_open() {
                continue;
            }
            if let Some(opened) = slot.take_if_idle() {
                return Some(opened);
            }
            slot.is_candidate.set(true);
            candidates.push_back(Rc::downgrade(&slot));
        }
        None
    }
}

/// A guard that counts one open file until it is dropped.
#[derive(Debug)]
pub(super) struct OpenFileGuard(());

impl OpenFileGuard {
    fn new() -> Self {
        let descriptors = &core_context::current().descriptors;
        descriptors.open.set(descriptors.open.get() + 1);
        Self(())
    }
}

impl Drop for OpenFileGuard {
    fn drop(&mut self) {
        // `None` means that the core has shut down, so its count of open files no longer exists.
        if let Some(world) = core_context::try_current() {
            let open = &world.descriptors.open;
            open.set(open.get().saturating_sub(1));
        }
    }
}

/// Opens a file. With `create`, creates it and fails if it exists. Closes idle files first if the core has too many
/// open.
pub(super) async fn open(
    path: &Path,
    create: bool,
) -> Result<(backend::DirectFile, OpenFileGuard), IoError> {
    let world = core_context::current();
    let descriptors = &world.descriptors;
    while descriptors.open.get() >= descriptors.open_max && close_one(descriptors).await {}
    let mut patience = DescriptorRetry::new();
    loop {
        match backend::DirectFile::open(path, create).await {
            Err(error) if error.kind() == IoErrorKind::TooManyFiles && patience.wait().await => {}
            opened => return opened.map(|body| (body, OpenFileGuard::new())),
        }
    }
}

/// The maximum time that a call waits for a free descriptor. The wait is normally short, because other calls hold a
/// descriptor only for the duration of a write.
const DESCRIPTOR_WAIT_MAX: Duration = Duration::from_secs(1);

/// The retry state of a call that failed to get a file descriptor. This happens when the process has more open files
/// than the cores keep track of.
pub(super) struct DescriptorRetry {
    until: Monotonic,
}

impl DescriptorRetry {
    pub(super) fn new() -> Self {
        Self { until: time::now() + DESCRIPTOR_WAIT_MAX }
    }

    /// Closes an idle file of this core, or sleeps briefly. Returns `false` if the call has waited long enough.
    pub(super) async fn wait(&mut self) -> bool {
        if close_one(&core_context::current().descriptors).await {
            return true;
        }
        if time::now() >= self.until {
            return false;
        }
        time::sleep(DESCRIPTOR_WAIT_MAX / 100).await;
        true
    }
}

/// Registers an open file that may be closed while idle.
pub(super) fn add(slot: &Rc<DirectFileState>) {
    if slot.is_candidate.replace(true) {
        return;
    }
    let descriptors = &core_context::current().descriptors;
    let mut candidates = descriptors.candidates.borrow_mut();
    if candidates.len() == candidates.capacity() {
        // Nothing else removes dropped files, unless the core reaches its limit of open files. Leaving as much room as
        // is used keeps the cost of these scans proportional to the number of additions.
        candidates.retain(|slot| slot.strong_count() > 0);
        let len = candidates.len();
        candidates.reserve(len);
    }
    candidates.push_back(Rc::downgrade(slot));
}

/// Closes one idle file. Returns `false` if there is none.
async fn close_one(descriptors: &Descriptors) -> bool {
    let Some(opened) = descriptors.take_idle_file() else { return false };
    if let Err(error) = opened.close().await {
        tracing::debug!(%error, "cannot close an idle file");
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::DirectFile;
    use crate::machine::MachineConfig;
    use crate::sim::Simulation;

    #[test]
    fn files_that_are_gone_or_reopened_take_no_memory() {
        // With this seed, a core keeps up to 32 files open.
        let world = Simulation::new(5);
        let node = world.add_node("node");
        let left = Rc::new(Cell::new(usize::MAX));
        let told = Rc::clone(&left);
        world.boot(node, &MachineConfig::default(), move |_core| {
            let told = Rc::clone(&told);
            async move {
                let kept = DirectFile::create_new("/kept", 4096).await.unwrap();
                kept.permit_descriptor_release();
                for number in 0..100 {
                    kept.release_descriptors().await;
                    kept.read(0, 4096).await.unwrap();
                    let file = DirectFile::create_new(format!("/{number}"), 4096).await.unwrap();
                    file.permit_descriptor_release();
                    file.close().await.unwrap();
                }
                told.set(core_context::current().descriptors.candidates.borrow().len());
            }
        });
        assert!(world.run_until(Duration::from_mins(1), || !world.is_running(node)));
        assert!(left.get() < 10, "{} of 100 files", left.get());
    }
}
