//! A simulated disk: the data of one node, its durability, and the ways in which the disk fails.
//!
//! The disk is a plain value without a clock, wakers or an executor. An operation that takes time has a begin call and
//! a finish call, and the caller decides how much time passes between them. Errors use the kernel's error numbers.
//!
//! The model gives these guarantees:
//!
//! | event | state afterwards |
//! |---|---|
//! | a write completes | reads see it; a power failure may keep any subset of its sectors |
//! | a synced write completes | its pages and the length needed to read them are durable; other pages are unaffected |
//! | a sync completes | writes that completed before it began are durable, including the length; directory entries are not |
//! | a directory is synced | its entries are durable; a rename between two directories needs a sync of both |
//! | the process crashes | completed writes remain; writes in flight remain partially; handles and locks are released |
//! | the power fails | each sector, length and directory entry has its durable version or a later one |
//! | a sync fails | reads see the writes that it covered, but no later sync makes them durable |
//! | a directory sync fails | nothing changes; a later sync makes the entries durable |
//!
//! A rename is atomic: the old or the new name always exists. [`power_failure`] randomly chooses which unsynced
//! versions survive.
//!
//! | module | purpose |
//! |---|---|
//! | `content` | the content of one file and its versions |
//! | `names` | the directory tree and its durable state |
//! | `extents` | the allocated pages of a file |
//! | `power_failure` | the choice of changes that survive a power failure |
//! | `fault_injection` | random fault injection |
//! | `transfer` | writes, reads and syncs |
//! | `calls` | operations on paths |

mod calls;
mod content;
mod directory_tree;
mod extents;
mod fault_injection;
mod power_failure;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::io::Errno;

use super::faults::{DiskFault, DiskFaults, MisdirectedWrite};
use super::trace::TraceKind;
use crate::rng::{Rng, mix};
use content::{Content, PAGE, Payload, SECTOR};
use directory_tree::{DirectoryTree, Inode, Kind};
use extents::Extents;
pub use fault_injection::FaultFilter;
use fault_injection::FaultInjector;
use power_failure::{CrashOutcomes, CrashPolicy};

/// Free space in bytes that a disk without a capacity limit reports.
const FREE_UNLIMITED: u64 = 1 << 50;

/// A predicate that selects paths.
pub(crate) type PathFilter = Rc<dyn Fn(&Path) -> bool>;

/// The kind of crash of a node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Crash {
    /// The process crashes. The operating system keeps running and retains all completed writes.
    Process,
    /// The power fails. Unsynced changes may be lost.
    Power,
}

/// The mode in which a file is opened.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum OpenMode {
    /// Opening fails unless the target already exists.
    Existing,
    /// The file is created and must not exist yet.
    CreateNew,
    /// The file is created if it does not exist.
    OpenOrCreate,
}

/// The handle of an open file.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct Handle(u64);

/// The id of a write in flight.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct WriteId(u64);

/// The id of a sync in flight.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) struct SyncId(u64);

/// A file on the simulated disk. It exists as long as a directory entry, handle or operation refers to it, or a power
/// failure could restore its directory entry.
struct File {
    content: Content,
    extents: Extents,
    /// Number of open handles and operations in flight.
    users: u32,
    /// The path with which the file was last opened. It identifies the file after the file is unlinked.
    opened_as: PathBuf,
}

struct Open {
    inode: Inode,
    path: PathBuf,
}

/// A write in flight.
struct Write {
    inode: Inode,
    position: u64,
    len: u64,
    payload: Payload,
    sync: bool,
}

/// A sync in flight.
struct Flush {
    inode: Inode,
    /// Sequence number of the last change that the sync covers.
    seq: u64,
}

/// The disk of one node.
pub(crate) struct Disk {
    names: DirectoryTree,
    files: BTreeMap<Inode, File>,
    handles: BTreeMap<Handle, Open>,
    /// The handle that holds the lock of each locked file.
    locks: BTreeMap<Inode, Handle>,
    /// Writes in flight. As in the kernel, a write that could not start reports its error only on completion.
    writes: BTreeMap<WriteId, Result<Write, Errno>>,
    flushes: BTreeMap<SyncId, Result<Flush, Errno>>,
    injector: FaultInjector,
    /// Random source for the effects of crashes.
    rng: Rng,
    capacity: Option<u64>,
    file_size_limit: Option<u64>,
    open_files_limit: Option<usize>,
    /// Whether the file system supports preallocation.
    has_fallocate: bool,
    /// Number of mutating calls left before a scheduled crash.
    calls_left: Option<u64>,
    /// The countdown of `calls_left` starts at the first call whose path matches this filter. With `None`, any call
    /// starts it.
    crash_filter: Option<PathFilter>,
    /// The path of the last mutating call.
    changed: PathBuf,
    /// Sequence number of the last change.
    seq: u64,
    /// The last id allocated to a handle or operation.
    last_id: u64,
}

impl Disk {
    /// Creates an empty disk.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            names: DirectoryTree::new(),
            files: BTreeMap::new(),
            handles: BTreeMap::new(),
            locks: BTreeMap::new(),
            writes: BTreeMap::new(),
            flushes: BTreeMap::new(),
            injector: FaultInjector::new(seed),
            rng: Rng::with_seed(mix(seed)),
            capacity: None,
            file_size_limit: None,
            open_files_limit: None,
            has_fallocate: true,
            calls_left: None,
            crash_filter: None,
            changed: PathBuf::new(),
            seq: 0,
            last_id: 0,
        }
    }

    /// Sets the fault rates for subsequent operations.
    pub(crate) fn set_faults(&mut self, faults: DiskFaults) {
        self.injector.set_rates(faults);
    }

    /// Sets the filter that decides which faults may affect a file, based on the file's path at the time of the fault.
    /// `None` allows all faults. The filter does not apply to data loss in a crash, which is normal disk behavior.
    pub(crate) fn set_fault_filter(&mut self, shield: Option<FaultFilter>) {
        self.injector.set_fault_filter(shield);
    }

    /// Sets the capacity in bytes. `None` means unlimited. Existing data is kept.
    pub(crate) fn set_capacity(&mut self, bytes: Option<u64>) {
        self.capacity = bytes;
    }

    /// Sets the maximum file size in bytes, rounded down to whole sectors. `None` means unlimited.
    pub(crate) fn set_file_size_limit(&mut self, bytes: Option<u64>) {
        self.file_size_limit = bytes;
    }

    /// Sets the maximum number of open files. `None` means unlimited.
    pub(crate) fn set_open_files_limit(&mut self, files: Option<usize>) {
        self.open_files_limit = files;
    }

    /// Sets whether the file system supports preallocation.
    pub(crate) fn set_fallocate(&mut self, has_fallocate: bool) {
        self.has_fallocate = has_fallocate;
    }

    /// Returns how often each fault was injected.
    pub(crate) fn fault_counts(&self) -> &BTreeMap<DiskFault, u64> {
        self.injector.fault_counts()
    }

    /// Returns the faults injected since the last call.
    pub(crate) fn drain_events(&mut self) -> Vec<TraceKind> {
        self.injector.take_events()
    }

    /// Returns whether the current operation is very slow. Each call makes a new random choice.
    pub(crate) fn is_slow(&mut self) -> bool {
        self.injector.is_slow()
    }

    /// Opens a file.
    pub(crate) fn open(&mut self, path: &Path, how: OpenMode) -> io::Result<Handle> {
        self.alive()?;
        if self.open_files_limit.is_some_and(|limit| self.handles.len() >= limit) {
            return Err(Errno::MFILE.into());
        }
        let inode = match (self.names.find(path), how) {
            (Ok(_), OpenMode::CreateNew) => return Err(Errno::EXIST.into()),
            (Ok((_, Kind::Directory)), _) => return Err(Errno::ISDIR.into()),
            (Ok((inode, Kind::File)), _) => inode,
            (Err(Errno::NOENT), OpenMode::CreateNew | OpenMode::OpenOrCreate) => {
                self.mutate(|_| path.to_owned())?;
                let seq = self.next_seq();
                let inode = self.names.create(path, Kind::File, seq)?;
                let (content, extents) = (Content::default(), Extents::default());
                let file = File { content, extents, users: 0, opened_as: path.to_owned() };
                self.files.insert(inode, file);
                inode
            }
            (Err(error), _) => return Err(error.into()),
        };
        let handle = Handle(self.next_id());
        let file = self.file(inode);
        file.users += 1;
        path.clone_into(&mut file.opened_as);
        self.handles.insert(handle, Open { inode, path: path.to_owned() });
        Ok(handle)
    }

    /// Closes a file and releases its lock. Does nothing if a crash has already closed the handle.
    pub(crate) fn close(&mut self, handle: Handle) {
        if let Some(open) = self.handles.remove(&handle) {
            self.locks.retain(|_, holder| *holder != handle);
            self.release_file(open.inode);
        }
    }

    /// Returns the path with which a file was opened, or an empty path if the handle is closed.
    pub(crate) fn path_of(&self, handle: Handle) -> PathBuf {
        self.handles.get(&handle).map_or_default(|open| open.path.clone())
    }

    /// Returns the inode number of a file, which is unique on this disk.
    pub(crate) fn number(&self, handle: Handle) -> io::Result<u64> {
        Ok(self.inode(handle)?)
    }

    /// Locks a file exclusively until `handle` is closed. Returns `false` if another handle holds the lock.
    pub(crate) fn lock(&mut self, handle: Handle) -> bool {
        self.inode(handle).is_ok_and(|inode| *self.locks.entry(inode).or_insert(handle) == handle)
    }

    /// Returns the number of bytes that can still be preallocated or written.
    pub(crate) fn free_space(&self) -> u64 {
        self.capacity.map_or(FREE_UNLIMITED, |capacity| capacity.saturating_sub(self.used()))
    }

    /// Allows `calls` more mutating calls, and then makes every call fail without effect until [`Disk::crash`] is
    /// called. This simulates a crash in the middle of a sequence of calls, even if the caller never yields between
    /// them.
    pub(crate) fn crash_after(&mut self, calls: u64) {
        (self.calls_left, self.crash_filter) = (Some(calls), None);
    }

    /// Like `crash_after`, but starts counting at the first call whose path matches `aim`.
    pub(crate) fn crash_after_calls_to(&mut self, aim: PathFilter, calls: u64) {
        (self.calls_left, self.crash_filter) = (Some(calls), Some(aim));
    }

    /// Returns the path of the last mutating call.
    pub(crate) fn last_changed(&self) -> &Path {
        &self.changed
    }

    /// Returns whether calls are failing because a scheduled crash is due.
    pub(crate) fn is_dying(&self) -> bool {
        self.calls_left == Some(0)
    }

    /// Simulates an immediate process crash or power failure.
    pub(crate) fn crash(&mut self, crash: Crash) {
        (self.calls_left, self.crash_filter) = (None, None);
        self.handles.clear();
        self.locks.clear();
        self.flushes.clear();
        self.end_writes(crash);
        for file in self.files.values_mut() {
            file.users = 0;
            file.content.forget_syncs();
        }
        if crash == Crash::Power {
            self.lose_power();
        }
        self.names.take_unlinked();
        self.files.retain(|inode, _| self.names.contains_inode(*inode));
    }

    /// Replaces the disk with an empty one that has the same fault settings.
    pub(crate) fn wipe(&mut self) {
        self.crash(Crash::Process);
        self.names = DirectoryTree::new();
        self.files.clear();
    }

    /// Injects bit rot into a file that the filter `may` allows. Returns the path and byte range, or `None` if no such
    /// file contains data. The corruption covers one bit, one sector or one page. It is placed either at a random
    /// position or at the end of the file, where it is hardest to distinguish from data that was never written.
    pub(crate) fn corrupt(&mut self, may: &dyn Fn(&Path) -> bool) -> Option<(PathBuf, Range<u64>)> {
        let mut allowed = self.written(may);
        if allowed.is_empty() {
            return None;
        }
        let written = |inode: &Inode| self.files[inode].content.written();
        let rng = self.injector.stream(DiskFault::BitRot);
        let (nth, page) = if rng.below(2) == 0 {
            let nth = content::index(rng.below(allowed.len() as u64));
            (nth, written(&allowed[nth].0) - 1)
        } else {
            let pages: usize = allowed.iter().map(|(inode, _)| written(inode)).sum();
            let mut page = content::index(rng.below(pages as u64));
            let holds = |(inode, _): &(Inode, PathBuf)| {
                let pages = written(inode);
                let here = page < pages;
                page -= if here { 0 } else { pages };
                here
            };
            (allowed.iter().position(holds)?, page)
        };
        let (inode, path) = allowed.swap_remove(nth);
        let content = &mut self.files.get_mut(&inode)?.content;
        let start = content.written_in(0..u64::MAX).nth(page)? * PAGE;
        let end = content.len().min(start + PAGE);
        let position = start + rng.below(end - start);
        let sector = position - position % SECTOR;
        let range = match rng.below(3) {
            0 => position..position + 1,
            1 => sector..end.min(sector + SECTOR),
            _ => start..end,
        };
        if range.end - range.start == 1 {
            content.flip(position, rng.next_u64().to_le_bytes()[0]);
        } else {
            content.garble(range.clone(), rng);
        }
        self.injector.note(DiskFault::BitRot, path.clone());
        Some((path, range))
    }

    /// Copies some pages of a file over other pages of the same file. This simulates a misdirected write that was then
    /// repeated at the right position. The file is one that the filter `may` allows. `choose` receives the file's
    /// content and returns the source pages and the first target page. Returns the file's path.
    pub(crate) fn misplace(
        &mut self,
        may: &dyn Fn(&Path) -> bool,
        choose: &mut dyn FnMut(&[u8]) -> Option<MisdirectedWrite>,
    ) -> Option<PathBuf> {
        let mut allowed = self.written(may);
        let count = allowed.len() as u64;
        let nth = (count > 0).then(|| self.injector.below(DiskFault::Misdirected, count))?;
        let (inode, path) = allowed.swap_remove(content::index(nth));
        let content = &mut self.files.get_mut(&inode)?.content;
        let MisdirectedWrite { pages, over } = choose(&content.read(0, usize::MAX))?;
        content.misplace(pages, over);
        self.injector.note(DiskFault::Misdirected, path.clone());
        Some(path)
    }

    /// Returns the files that contain data and that `may` allows.
    fn written(&self, may: &dyn Fn(&Path) -> bool) -> Vec<(Inode, PathBuf)> {
        let written = self.files.iter().filter(|(_, file)| file.content.written() > 0);
        let named = written.filter_map(|(inode, _)| Some((*inode, self.names.path_of(*inode)?)));
        named.filter(|(_, path)| may(path)).collect()
    }

    /// Resolves the writes in flight at a crash. A process crash applies each write fully, partially or not at all. A
    /// power failure applies each write as unsynced data, which then survives or is lost like any other unsynced write.
    fn end_writes(&mut self, crash: Crash) {
        let mut writes: Vec<Write> =
            std::mem::take(&mut self.writes).into_values().flatten().collect();
        while !writes.is_empty() {
            // The order of overlapping writes is unspecified.
            let nth = content::index(self.rng.below(writes.len() as u64));
            let write = writes.swap_remove(nth);
            let seq = self.next_seq();
            let file = self
                .files
                .get_mut(&write.inode)
                .expect("a file exists while an operation on it is in flight");
            match crash {
                Crash::Process if !self.injector.completes_writes() => {
                    file.apply_random_part(write, seq, &mut self.rng);
                }
                Crash::Process | Crash::Power => file.apply_whole_write(&write, seq),
            }
        }
    }

    fn lose_power(&mut self) {
        let mut unsynced = BTreeSet::new();
        self.files.values().for_each(|file| file.content.unsynced(&mut unsynced));
        self.names.unsynced(&mut unsynced);
        let keep = CrashPolicy::draw(&mut self.rng, &unsynced);
        let mut fates = CrashOutcomes::new(keep, &mut self.rng);
        for (inode, file) in &mut self.files {
            if file.content.is_durable() {
                continue;
            }
            for fault in file.lose_power(&mut fates) {
                self.injector.note(fault, file.path(&self.names, *inode));
            }
        }
        for path in self.names.lose_power(&mut fates) {
            self.injector.note(DiskFault::NameLost, path);
        }
    }

    /// Returns the bytes preallocated or written in files that are linked or in use.
    pub(crate) fn used(&self) -> u64 {
        let files = self.files.iter();
        let taken = files.filter(|(inode, file)| file.users > 0 || self.names.is_linked(**inode));
        taken.map(|(_, file)| file.extents.count() * PAGE).sum()
    }

    /// Allocates the next sequence number in the order of changes.
    fn next_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn alive(&self) -> Result<(), Errno> {
        if self.is_dying() { Err(Errno::IO) } else { Ok(()) }
    }

    /// Counts a mutating call towards the limit set by [`Disk::crash_after`].
    fn mutate(&mut self, path: impl FnOnce(&Self) -> PathBuf) -> Result<(), Errno> {
        self.alive()?;
        let path = path(self);
        self.changed.clone_from(&path);
        if let Some(left) = &mut self.calls_left
            && self.crash_filter.as_ref().is_none_or(|aim| aim(&path))
        {
            self.crash_filter = None;
            *left -= 1;
            if *left == 0 {
                self.injector.note(DiskFault::CrashBetweenCalls, path);
            }
        }
        Ok(())
    }

    fn inode(&self, handle: Handle) -> Result<Inode, Errno> {
        self.handles.get(&handle).map(|open| open.inode).ok_or(Errno::BADF)
    }

    fn file(&mut self, inode: Inode) -> &mut File {
        self.files.get_mut(&inode).expect("a file exists while it is linked or in use")
    }

    /// Releases the reference that a handle or operation holds on a file.
    fn release_file(&mut self, inode: Inode) {
        let file = self.file(inode);
        file.users -= 1;
        if file.users == 0 && !self.names.contains_inode(inode) {
            self.files.remove(&inode);
        }
    }

    /// Deletes the files that are not in use and can never have a directory entry again.
    fn delete_unreachable_files(&mut self) {
        for inode in self.names.take_unlinked() {
            if self.files.get(&inode).is_some_and(|file| file.users == 0) {
                self.files.remove(&inode);
            }
        }
    }
}

impl File {
    fn lose_power(&mut self, fates: &mut CrashOutcomes) -> Vec<DiskFault> {
        let before = self.content.len();
        let losses = self.content.lose_power(fates);
        let len = self.content.len();
        self.extents.cut(len.div_ceil(PAGE));
        if len > before {
            // The power failure undid a truncation, so the restored pages are allocated again.
            let pages = before / PAGE..len.div_ceil(PAGE);
            self.content.written_in(pages).for_each(|page| self.extents.insert(page..page + 1));
        }
        losses
    }

    /// Returns the file's current path or, if it is unlinked, the path with which it was opened.
    fn path(&self, names: &DirectoryTree, inode: Inode) -> PathBuf {
        names.path_of(inode).unwrap_or_else(|| self.opened_as.clone())
    }
}
