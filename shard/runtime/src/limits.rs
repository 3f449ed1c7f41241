//! All limits of the runtime, with their units and derivations.

use std::time::Duration;

/// Alignment in bytes of buffers, file positions and lengths of direct I/O.
///
/// This is the page size, a multiple of the logical block size of every commercial device (512 or 4096).
pub const ALIGNMENT_BYTES: usize = 4096;

/// Maximum number of shards in one `Machine`. There are `shards²` lanes, which for 1024 shards use tens of MiB even
/// with one slot each. No available host has more than a few hundred hardware threads.
pub const SHARDS_MAX: usize = 1024;

/// The smallest change of the system clock that counts as a step. NTP slews smaller errors, and steps from 128 ms on.
/// Following a step of less than a second at once does no harm, because no lifetime of stored data is that exact.
pub const CLOCK_STEP_MIN: Duration = Duration::from_secs(1);

/// The time for which a step of the system clock must last before [`unix_us`](crate::time::unix_us) follows it. It is
/// also the time for which timestamps stay wrong after a correction of the clock, so it is short.
pub const CLOCK_STEP_HOLD: Duration = Duration::from_secs(30);

/// Time after which the reactor processes I/O and timers although tasks are still runnable. Only tasks that keep waking
/// each other reach this limit, because [`RUN_TIME_MAX`] bounds the run of a single task.
pub const TURN_TIME_MAX: Duration = Duration::from_millis(10);

/// Run time after which a task yields at its next [`yield_if_needed`](crate::yield_if_needed).
///
/// Half a millisecond is far above the cost of a task switch (microseconds) and below the delays that make up the p99
/// latency of an append.
pub const RUN_TIME_MAX: Duration = Duration::from_micros(500);

/// Run time after which a background task yields. This is the longest time that background work delays a request.
pub const BACKGROUND_RUN_TIME_MAX: Duration = Duration::from_micros(200);

/// Ratio of a background task's pause to its preceding run time. The pause applies only while other tasks have work, so
/// the task gets at most 1/21 of a busy core and all of an idle core.
pub const BACKGROUND_PAUSE_FACTOR: u32 = 20;

/// Number of blocking pool threads per core. Most blocking calls wait for a sync, and the disk executes concurrent
/// syncs together: eight threads create 1,000 partitions in a third of the time that two need. Several threads also
/// keep one slow call, such as removing a large file, from delaying the others.
pub const BLOCKING_THREADS: usize = 8;

/// Depth of the submission queue of a core's ring, in entries.
pub const RING_DEPTH: usize = 256;

/// Number of buffers that a core provides for multishot receives. If more connections receive in one turn, the others
/// read with a system call.
pub const RECEIVE_BUFFERS: u16 = 512;

/// Size in bytes of a provided buffer. Copying this much out of it costs about as much as a system call.
pub const RECEIVE_BUFFER_BYTES: usize = 8 << 10;

/// Maximum bytes that a connection queues while a send is in progress. A larger write is not copied, for the reason
/// given at [`RECEIVE_BUFFER_BYTES`].
pub const QUEUED_SEND_BYTES_MAX: usize = 8 << 10;

/// The initial size of a connection's receive buffer, and the size to which a grown buffer shrinks. It is large
/// enough to receive 64 requests of 1 KiB in one call, and small enough for a thousand connections.
pub const RECEIVE_BYTES: usize = 64 << 10;

/// The number of consecutive frames that must fit in [`RECEIVE_BYTES`] before a grown receive buffer shrinks.
pub const SMALL_FRAMES_TO_SHRINK: u32 = 64;

/// The maximum length of a slice of records that is copied into the send buffer, after its response header. Copying
/// saves a system call and a packet, and releases the write group buffer. Longer slices are sent without copying.
pub const COPY_BYTES_MAX: usize = 16 << 10;

/// Time for which a closed connection with queued bytes waits for a peer that reads nothing. TCP retransmits about seven
/// times in this period.
pub const CLOSING_TIME_MAX: Duration = Duration::from_secs(30);

/// A core releases the buffers that it has not used for between one and two of these periods. Mapping them again costs
/// about a millisecond per megabyte, which is negligible at this interval.
pub const BUFFER_IDLE_TIME: Duration = Duration::from_secs(5);

/// Maximum number of messages that one [`recv_many`](crate::mesh::Inbox::recv_many) returns, so that full lanes cannot
/// starve a core's sockets.
pub const RECEIVE_BATCH_MAX: usize = 1024;

/// Largest size limit in bytes that [`read_small`](crate::file::read_small) accepts. Metadata files have a few
/// kilobytes, and the whole content is held in memory.
pub const SMALL_FILE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum size in bytes of one read of a direct file. 1 GiB stays well below the kernel's limit for one
/// transfer, which is 2 GiB minus one page.
pub const READ_BYTES_MAX: usize = 1 << 30;

/// Minimum `RLIMIT_MEMLOCK` in bytes that glommio requires to start an executor.
pub const MEMLOCK_BYTES_MIN: u64 = 512 * 1024;

/// Minimum size of a core's buffer pool in bytes: one small write group.
pub const BUFFER_BYTES_MIN: usize = 64 * 1024;

/// Default number of connections that may wait to be accepted. The kernel caps it at `net.core.somaxconn` (4096 since
/// Linux 5.4).
pub const BACKLOG_DEFAULT: u32 = 1024;

/// Timeout of the TLS handshake with another node. A handshake takes two round trips and a millisecond of CPU time, so
/// a peer that needs seconds is unusable.
pub const SECURE_TIME_MAX: Duration = Duration::from_secs(5);

const _: () = assert!(ALIGNMENT_BYTES.is_power_of_two());
const _: () = assert!(RECEIVE_BUFFERS.is_power_of_two());
const _: () = assert!(BACKGROUND_RUN_TIME_MAX.as_nanos() <= RUN_TIME_MAX.as_nanos());
const _: () = assert!(READ_BYTES_MAX.is_multiple_of(ALIGNMENT_BYTES));
const _: () = assert!(BLOCKING_THREADS >= 2);

/// One entry in the printed list of limits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Limit {
    /// Name in the form `crate.limit`.
    pub name: &'static str,
    /// Value in `unit`.
    pub value: u64,
    /// Unit of the value.
    pub unit: &'static str,
    /// The reason for this value.
    pub why: &'static str,
}

/// Returns the limits of this crate, in the order in which this module defines them.
#[must_use]
pub fn limits() -> Vec<Limit> {
    let row = |name, value: usize, unit, why| Limit { name, value: value as u64, unit, why };
    let ms = |name, value: Duration, why| Limit {
        name,
        value: u64::try_from(value.as_micros()).unwrap_or(u64::MAX),
        unit: "us",
        why,
    };
    vec![
        row("runtime.alignment", ALIGNMENT_BYTES, "bytes", "allows direct I/O on any device"),
        row(
            "runtime.shards_max",
            SHARDS_MAX,
            "shards",
            "the number of lanes is the square of the number of shards",
        ),
        ms("runtime.turn_time_max", TURN_TIME_MAX, "runnable tasks delay I/O by at most this long"),
        ms("runtime.run_time_max", RUN_TIME_MAX, "a task yields after running this long"),
        ms(
            "runtime.background_run_time_max",
            BACKGROUND_RUN_TIME_MAX,
            "background work delays a request by at most this long",
        ),
        row("runtime.background_rest_factor", BACKGROUND_PAUSE_FACTOR as usize, "times", "1 in 21"),
        row(
            "runtime.blocking_threads",
            BLOCKING_THREADS,
            "threads per core",
            "concurrent syncs share a disk flush",
        ),
        row("runtime.ring_depth", RING_DEPTH, "entries", "submissions per system call"),
        row("runtime.receive_buffers", RECEIVE_BUFFERS.into(), "per core", "receives per turn"),
        row("runtime.receive_buffer_bytes", RECEIVE_BUFFER_BYTES, "bytes", "more is not copied"),
        row("runtime.queued_send_bytes_max", QUEUED_SEND_BYTES_MAX, "bytes", "more is not copied"),
        row("runtime.receive_bytes", RECEIVE_BYTES, "bytes", "holds 64 requests of 1 KiB"),
        row(
            "runtime.small_frames_to_shrink",
            SMALL_FRAMES_TO_SHRINK as usize,
            "frames",
            "in a row",
        ),
        row("runtime.copy_bytes_max", COPY_BYTES_MAX, "bytes", "longer records are not copied"),
        ms("runtime.closing_time_max", CLOSING_TIME_MAX, "bounds the last send of a connection"),
        ms("runtime.buffer_idle_time", BUFFER_IDLE_TIME, "unused buffers are then released"),
        row(
            "runtime.receive_batch_max",
            RECEIVE_BATCH_MAX,
            "messages",
            "keeps lanes from starving the sockets",
        ),
        row(
            "runtime.small_file_bytes_max",
            SMALL_FILE_BYTES_MAX,
            "bytes",
            "the whole file is held in memory",
        ),
        row(
            "runtime.read_bytes_max",
            READ_BYTES_MAX,
            "bytes",
            "the kernel limits a transfer to 2 GiB",
        ),
        ms(
            "runtime.secure_time_max",
            SECURE_TIME_MAX,
            "a TLS handshake between nodes takes two round trips",
        ),
    ]
}
