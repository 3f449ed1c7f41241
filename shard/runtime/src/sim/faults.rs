//! The kinds of faults in a simulation, and their rates.

use std::fmt;
use std::ops::Range;

/// A disk fault, injected randomly or explicitly.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum DiskFault {
    /// A write stored fewer bytes than requested, and reported the shorter length.
    ShortWrite,
    /// A read returned fewer bytes than were available, and reported the shorter length.
    ShortRead,
    /// A write failed with EIO. An arbitrary part of it is on the disk.
    WriteError,
    /// A read failed with EIO.
    ReadError,
    /// A sync failed with EIO. The unsynced data is usually lost at the next power failure, even if later syncs
    /// succeed.
    SyncError,
    /// The disk is full (ENOSPC).
    NoSpace,
    /// The file would be too large (EFBIG).
    FileTooLarge,
    /// A stored bit has flipped.
    BitRot,
    /// A write was stored at the wrong position in the same file, but reported success.
    Misdirected,
    /// A write stored nothing, but reported success.
    LostWrite,
    /// An operation took a thousand times as long as usual.
    Slow,
    /// In a crash, only some sectors of an unsynced write were kept.
    Torn,
    /// In a crash, an unsynced write was lost although a later write was kept.
    Reordered,
    /// In a crash, all unsynced writes to a file were lost.
    Forgotten,
    /// In a crash, an unsynced directory change was lost.
    NameLost,
    /// In a crash, an unsynced change of a file's length was lost.
    LengthLost,
    /// The node crashed between two calls of one sequence; see `Simulation::crash_after_calls`.
    CrashBetweenCalls,
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A network fault.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum NetFault {
    /// A TCP segment took much longer than usual.
    Delayed,
    /// A connection was reset after an arbitrary prefix of the data in flight had arrived.
    Reset,
    /// A connection attempt was refused or reset.
    ConnectFailed,
    /// A TCP segment was held back by a network partition.
    Held,
    /// A peer lost power without closing the connection, which is now half-open.
    HalfOpen,
    /// A read returned fewer bytes than had arrived.
    ShortRead,
    /// A write accepted fewer bytes than there was room for.
    ShortWrite,
}

impl fmt::Display for NetFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Disk fault rates, in faults per million operations of the relevant kind. All rates default to zero, which gives a
/// disk that only loses unsynced data in a power failure.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct DiskFaults {
    /// Rate of [`DiskFault::ShortWrite`] per million writes.
    pub short_write: u32,
    /// Rate of [`DiskFault::ShortRead`] per million reads.
    pub short_read: u32,
    /// Rate of [`DiskFault::WriteError`] per million writes.
    pub write_error: u32,
    /// Rate of [`DiskFault::ReadError`] per million reads.
    pub read_error: u32,
    /// Rate of [`DiskFault::SyncError`] per million syncs and synced writes.
    pub sync_error: u32,
    /// Rate of [`DiskFault::BitRot`] per million reads. The flipped bit is permanent.
    pub bit_rot: u32,
    /// Rate of [`DiskFault::Misdirected`] per million writes.
    pub misdirected: u32,
    /// Rate of [`DiskFault::LostWrite`] per million writes.
    pub lost_write: u32,
    /// Rate of [`DiskFault::Slow`] per million operations.
    pub slow: u32,
    /// Whether a process crash completes the writes in flight, instead of tearing some of them.
    pub completes_writes: bool,
}

/// Network delays and fault rates. The default delays every TCP segment by 20 to 200 us and injects no faults.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct NetFaults {
    /// Minimum delay of a TCP segment in nanoseconds.
    pub delay_min: u64,
    /// Maximum normal delay of a TCP segment in nanoseconds.
    pub delay_max: u64,
    /// Rate of [`NetFault::Delayed`] per million TCP segments.
    pub delayed: u32,
    /// Maximum delay in nanoseconds of a TCP segment that is affected by `NetFault::Delayed`.
    pub delayed_max: u64,
    /// Rate of [`NetFault::Reset`] per million TCP segments.
    pub reset: u32,
    /// Rate of [`NetFault::ConnectFailed`] per million connections.
    pub connect_failed: u32,
    /// Rate of [`NetFault::ShortRead`] per million reads.
    pub short_read: u32,
    /// Rate of [`NetFault::ShortWrite`] per million writes.
    pub short_write: u32,
}

impl Default for NetFaults {
    fn default() -> Self {
        Self {
            delay_min: 20_000,
            delay_max: 200_000,
            delayed: 0,
            delayed_max: 0,
            reset: 0,
            connect_failed: 0,
            short_read: 0,
            short_write: 0,
        }
    }
}

/// A range of pages to copy over other pages of the same file, as a misdirected write does.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MisdirectedWrite {
    /// The source pages.
    pub pages: Range<u64>,
    /// The first page to overwrite.
    pub over: u64,
}
