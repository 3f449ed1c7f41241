//! Writes, reads and syncs of one file. Direct I/O writes and syncs have a begin and a finish call, while whole-file
//! operations complete immediately.

use std::io;
use std::ops::Range;

use rustix::io::Errno;

use super::content::{PAGE, Payload, SECTOR, WHOLE, WriteDurability, WriteStamp, index};
use super::directory_tree::Inode;
use super::fault_injection::FaultInjector;
use super::{Disk, File, Flush, Handle, SyncId, Write, WriteId};
use crate::rng::Rng;
use crate::sim::faults::DiskFault;

impl Disk {
    /// Begins a write. From now on, a crash may keep any part of it. Position and length must be multiples of 512.
    pub(crate) fn begin_write(
        &mut self,
        handle: Handle,
        position: u64,
        bytes: &[u8],
        sync: bool,
    ) -> WriteId {
        let len = bytes.len() as u64;
        let begun = self.inode(handle).and_then(|inode| {
            if !position.is_multiple_of(SECTOR) || !len.is_multiple_of(SECTOR) || len == 0 {
                return Err(Errno::INVAL);
            }
            self.mutate(|disk| disk.path_of(handle))?;
            self.file(inode).users += 1;
            let payload = Payload::new(position, bytes);
            Ok(Write { inode, position, len, payload, sync })
        });
        let id = WriteId(self.next_id());
        self.writes.insert(id, begun);
        id
    }

    /// Finishes a write, which becomes visible and, if it is a synced write, durable. Returns the number of bytes
    /// written.
    pub(crate) fn finish_write(&mut self, id: WriteId) -> io::Result<usize> {
        self.alive()?;
        let write = self.writes.remove(&id).ok_or(Errno::BADF)??;
        let inode = write.inode;
        let landed = self.apply_write_with_faults(write, SECTOR);
        self.release_file(inode);
        Ok(landed?)
    }

    /// Begins a sync that covers all finished writes.
    pub(crate) fn begin_sync(&mut self, handle: Handle) -> SyncId {
        let begun = self.inode(handle).and_then(|inode| {
            self.mutate(|disk| disk.path_of(handle))?;
            let seq = self.seq;
            let file = self.file(inode);
            file.users += 1;
            file.content.begin_sync();
            Ok(Flush { inode, seq })
        });
        let id = SyncId(self.next_id());
        self.flushes.insert(id, begun);
        id
    }

    /// Finishes a sync and makes the writes that it covers durable.
    pub(crate) fn finish_sync(&mut self, id: SyncId) -> io::Result<()> {
        self.alive()?;
        let flush = self.flushes.remove(&id).ok_or(Errno::BADF)??;
        let inode = flush.inode;
        let result = self.flush(&flush);
        self.release_file(inode);
        Ok(result?)
    }

    /// Reads up to `len` bytes at `position`, stopping at the end of the file. An injected short read returns fewer
    /// pages.
    pub(crate) fn read(
        &mut self,
        handle: Handle,
        position: u64,
        len: usize,
    ) -> io::Result<Vec<u8>> {
        let mut bytes = self.read_with_faults(handle, position, len)?;
        let inode = self.inode(handle)?;
        let file = self.files.get(&inode).expect("a file exists while a handle to it is open");
        let short = bytes.len() as u64 > PAGE
            && self
                .injector
                .inject_at_random(DiskFault::ShortRead, || file.path(&self.names, inode));
        if short {
            let pages = (bytes.len() as u64 - 1) / PAGE;
            let kept = 1 + self.injector.below(DiskFault::ShortRead, pages);
            bytes.truncate(index(kept * PAGE));
        }
        Ok(bytes)
    }

    /// Reads the first `max` bytes of a file, or the whole file if it is shorter.
    pub(crate) fn read_all(&mut self, handle: Handle, max: usize) -> io::Result<Vec<u8>> {
        self.read_with_faults(handle, 0, max)
    }

    /// Reads the stored bytes, subject to injected read errors and bit rot.
    fn read_with_faults(
        &mut self,
        handle: Handle,
        position: u64,
        len: usize,
    ) -> io::Result<Vec<u8>> {
        self.alive()?;
        let inode = self.inode(handle)?;
        let file = self.files.get_mut(&inode).expect("a file exists while a handle to it is open");
        if self.injector.inject_at_random(DiskFault::ReadError, || file.path(&self.names, inode)) {
            return Err(Errno::IO.into());
        }
        let end = file.content.len().min(position.saturating_add(len as u64));
        let something = position < end;
        if something
            && self.injector.inject_at_random(DiskFault::BitRot, || file.path(&self.names, inode))
        {
            file.rot(position..end, self.injector.stream(DiskFault::BitRot));
        }
        Ok(file.content.read(position, len))
    }

    /// Returns the length of a file in bytes.
    pub(crate) fn len(&self, handle: Handle) -> io::Result<u64> {
        self.alive()?;
        let inode = self.inode(handle)?;
        Ok(self.files.get(&inode).ok_or(Errno::BADF)?.content.len())
    }

    /// Returns the disk space of a file in bytes, whether preallocated or written.
    pub(crate) fn allocated(&self, handle: Handle) -> io::Result<u64> {
        self.alive()?;
        let inode = self.inode(handle)?;
        Ok(self.files.get(&inode).ok_or(Errno::BADF)?.extents.count() * PAGE)
    }

    /// Allocates the space for `0..len` and extends the file to at least that length. If the disk is full, the file may
    /// have grown partially.
    pub(crate) fn preallocate(&mut self, handle: Handle, len: u64) -> io::Result<()> {
        let inode = self.inode(handle)?;
        if len == 0 {
            return Err(Errno::INVAL.into());
        }
        if !self.has_fallocate {
            return Err(Errno::OPNOTSUPP.into());
        }
        self.mutate(|disk| disk.path_of(handle))?;
        self.within_limit(inode, len)?;
        let pages = 0..len.div_ceil(PAGE);
        let reached = self.reach(inode, &pages);
        let (reserved, result) = if reached == pages.end {
            (len, Ok(()))
        } else {
            let part = self.injector.below(DiskFault::NoSpace, reached + 1);
            (part * PAGE, Err(self.no_space(inode)))
        };
        let seq = self.next_seq();
        let file = self.file(inode);
        file.extents.insert(0..reserved.div_ceil(PAGE));
        file.content.extend(reserved, WriteStamp { seq, persist: WriteDurability::Later });
        Ok(result?)
    }

    /// Truncates a file, or extends it with zeros that use no disk space.
    pub(crate) fn set_len(&mut self, handle: Handle, len: u64) -> io::Result<()> {
        let inode = self.inode(handle)?;
        self.mutate(|disk| disk.path_of(handle))?;
        self.within_limit(inode, len)?;
        let seq = self.next_seq();
        let file = self.file(inode);
        file.content.set_len(len, seq);
        file.extents.cut(len.div_ceil(PAGE));
        Ok(())
    }

    /// Appends to a file immediately. Returns the number of bytes written.
    pub(crate) fn append_bytes(&mut self, handle: Handle, bytes: &[u8]) -> io::Result<usize> {
        let position = self.len(handle)?;
        self.write_bytes(handle, position, bytes)
    }

    /// Writes to a file immediately. Returns the number of bytes written.
    pub(crate) fn write_bytes(
        &mut self,
        handle: Handle,
        position: u64,
        bytes: &[u8],
    ) -> io::Result<usize> {
        let inode = self.inode(handle)?;
        self.mutate(|disk| disk.path_of(handle))?;
        if bytes.is_empty() {
            return Ok(0);
        }
        let payload = Payload::new(position, bytes);
        let len = bytes.len() as u64;
        Ok(self.apply_write_with_faults(Write { inode, position, len, payload, sync: false }, 1)?)
    }

    /// Syncs a file immediately.
    pub(crate) fn sync_now(&mut self, handle: Handle) -> io::Result<()> {
        let inode = self.inode(handle)?;
        self.mutate(|disk| disk.path_of(handle))?;
        Ok(self.sync_inode(inode)?)
    }

    pub(super) fn sync_inode(&mut self, inode: Inode) -> Result<(), Errno> {
        let seq = self.seq;
        self.file(inode).content.begin_sync();
        self.flush(&Flush { inode, seq })
    }

    fn flush(&mut self, flush: &Flush) -> Result<(), Errno> {
        let inode = flush.inode;
        let file = self
            .files
            .get_mut(&inode)
            .expect("a file exists while an operation on it is in flight");
        if self.injector.inject_at_random(DiskFault::SyncError, || file.path(&self.names, inode)) {
            file.content.fail_sync(flush.seq);
            return Err(Errno::IO);
        }
        file.content.finish_sync(flush.seq);
        Ok(())
    }

    /// Applies a write to its file, subject to injected faults. A short write stores a multiple of `unit` bytes.
    fn apply_write_with_faults(&mut self, mut write: Write, unit: u64) -> Result<usize, Errno> {
        let mut taken = self.room(&write)?;
        let seq = self.next_seq();
        let (names, dice, inode) = (&self.names, &mut self.injector, write.inode);
        let file = self
            .files
            .get_mut(&inode)
            .expect("a file exists while an operation on it is in flight");
        let strikes = |dice: &mut FaultInjector, fault| {
            dice.inject_at_random(fault, || file.path(names, inode))
        };
        if strikes(dice, DiskFault::WriteError) {
            write.shorten(taken);
            file.apply_random_part(write, seq, dice.stream(DiskFault::WriteError));
            return Err(Errno::IO);
        }
        let units = taken / unit;
        if units > 1 && strikes(dice, DiskFault::ShortWrite) {
            taken = unit * (1 + dice.below(DiskFault::ShortWrite, units - 1));
        }
        write.shorten(taken);
        let end = write.position + taken;
        let is_lost = strikes(dice, DiskFault::LostWrite);
        let away = file.can_misdirect(&write);
        let is_away = !is_lost && away && strikes(dice, DiskFault::Misdirected);
        let unsynced = write.sync && strikes(dice, DiskFault::SyncError);
        let persist = match (write.sync, unsynced) {
            (true, true) => WriteDurability::Never,
            (true, false) => WriteDurability::Now,
            (false, _) => WriteDurability::Later,
        };
        let stamp = WriteStamp { seq, persist };
        if is_away {
            let to = file.pick_misdirected_page(&write, dice.stream(DiskFault::Misdirected));
            write.payload.shift(write.position / PAGE, to);
        }
        file.extents.insert(pages_of(write.position, end));
        if !is_lost {
            file.content.write(&write.payload, stamp, &mut |_| WHOLE);
        }
        file.content.extend(end, stamp);
        if unsynced { Err(Errno::IO) } else { Ok(index(taken)) }
    }

    /// Returns how many bytes of a write fit, or an error if none do.
    fn room(&mut self, write: &Write) -> Result<u64, Errno> {
        let Write { inode, position, len, .. } = *write;
        let mut end = position + len;
        if let Some(limit) = self.file_size_limit.map(|limit| limit - limit % SECTOR)
            && end > limit
        {
            // The file size limit applies to the write position, regardless of the file's length. A file that already
            // exceeds the limit keeps its size.
            if position < limit {
                end = limit;
            } else if self.injector.inject_if_allowed(
                DiskFault::FileTooLarge,
                self.files[&inode].path(&self.names, inode),
            ) {
                return Err(Errno::FBIG);
            }
        }
        let pages = pages_of(position, end);
        let reached = self.reach(inode, &pages);
        if reached == pages.end {
            return Ok(end - position);
        }
        match (reached * PAGE).saturating_sub(position) {
            0 => Err(self.no_space(inode)),
            some => Ok(some),
        }
    }

    /// Records a disk-full fault and returns `ENOSPC`.
    fn no_space(&mut self, inode: Inode) -> Errno {
        let path = self.files[&inode].path(&self.names, inode);
        self.injector.note(DiskFault::NoSpace, path);
        Errno::NOSPC
    }

    /// Fails if growing the file to `len` would exceed the file size limit.
    fn within_limit(&mut self, inode: Inode, len: u64) -> Result<(), Errno> {
        let file = &self.files[&inode];
        let limit = self.file_size_limit.map_or(u64::MAX, |limit| limit - limit % SECTOR);
        if len <= limit.max(file.content.len()) {
            return Ok(());
        }
        let path = file.path(&self.names, inode);
        if self.injector.inject_if_allowed(DiskFault::FileTooLarge, path) {
            Err(Errno::FBIG)
        } else {
            Ok(())
        }
    }

    /// Returns the end of the longest prefix of `pages` for which there is disk space.
    fn reach(&self, inode: Inode, pages: &Range<u64>) -> u64 {
        let file = &self.files[&inode];
        let missing = file.extents.missing(pages);
        if self.capacity.is_none() || missing == 0 {
            return pages.end;
        }
        let free = self.free_space() / PAGE;
        let may =
            || self.injector.is_fault_allowed(DiskFault::NoSpace, &file.path(&self.names, inode));
        if missing <= free || !may() { pages.end } else { file.extents.reach(pages, free) }
    }
}

impl Write {
    /// Keeps only the first `len` bytes.
    fn shorten(&mut self, len: u64) {
        if len < self.len {
            self.len = len;
            self.payload.cut(self.position + len);
        }
    }

    /// Returns the number of pages that the write touches.
    fn page_count(&self) -> u64 {
        let pages = pages_of(self.position, self.position + self.len);
        pages.end - pages.start
    }
}

impl File {
    /// Applies all of an unfinished write as unsynced data, from which a power failure can keep any part.
    pub(super) fn apply_whole_write(&mut self, write: &Write, seq: u64) {
        let stamp = WriteStamp { seq, persist: WriteDurability::Later };
        let end = write.position + write.len;
        self.extents.insert(pages_of(write.position, end));
        self.content.write(&write.payload, stamp, &mut |_| WHOLE);
        self.content.extend(end, stamp);
    }

    /// Applies a random part of a write: nothing, everything, or some sectors.
    pub(super) fn apply_random_part(&mut self, mut write: Write, seq: u64, rng: &mut Rng) {
        match rng.below(4) {
            0 => {}
            1 => self.apply_whole_write(&write, seq),
            _ => {
                let len = self.content.len();
                // A write updates the file's length last, so an interrupted write may not have extended the file.
                if write.position + write.len > len && rng.below(2) == 0 {
                    write.shorten(len.saturating_sub(write.position));
                }
                let stamp = WriteStamp { seq, persist: WriteDurability::Later };
                let end = write.position + write.len;
                self.extents.insert(pages_of(write.position, end));
                let mut mask = |_| match rng.below(4) {
                    0 => 0,
                    1 => WHOLE,
                    _ => rng.next_u64().to_le_bytes()[0],
                };
                self.content.write(&write.payload, stamp, &mut mask);
                if write.len > 0 {
                    self.content.extend(end, stamp);
                }
            }
        }
    }

    /// Returns whether the file is long enough for a write to be misdirected within it.
    fn can_misdirect(&self, write: &Write) -> bool {
        self.content.len() / PAGE > write.page_count()
    }

    /// Picks the target page of a misdirected write. Half of the time it picks among the pages that contain data,
    /// because a uniform choice would mostly hit the empty part of a segment file.
    fn pick_misdirected_page(&self, write: &Write, rng: &mut Rng) -> u64 {
        let starts = self.content.len() / PAGE - write.page_count() + 1;
        let mut written = self.content.written_in(0..starts);
        let drawn = match written.by_ref().count() as u64 {
            count if count > 0 && rng.below(2) == 0 => {
                self.content.written_in(0..starts).nth(index(rng.below(count)))
            }
            _ => None,
        };
        let page = drawn.unwrap_or_else(|| rng.below(starts));
        if page == write.position / PAGE { (page + 1) % starts } else { page }
    }

    /// Flips a bit in `range`, usually in a page that contains data.
    fn rot(&mut self, range: Range<u64>, rng: &mut Rng) {
        let pages = pages_of(range.start, range.end);
        let count = self.content.written_in(pages.clone()).count() as u64;
        let page = if count > 0 && rng.below(8) > 0 {
            self.content.written_in(pages).nth(index(rng.below(count)))
        } else {
            None
        };
        let within = page.map_or(range.clone(), |page| {
            range.start.max(page * PAGE)..range.end.min((page + 1) * PAGE)
        });
        let position = within.start + rng.below(within.end - within.start);
        self.content.flip(position, rng.next_u64().to_le_bytes()[0]);
    }
}

/// Returns the pages that contain the bytes `start..end`.
fn pages_of(start: u64, end: u64) -> Range<u64> {
    start / PAGE..end.div_ceil(PAGE).max(start / PAGE)
}
