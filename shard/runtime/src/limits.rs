//! All limits of the runtime, with their units and derivations.

use std::time::Duration;

/// Alignment in bytes of buffers, file positions and lengths of direct I/O.
///
/// This is the page size, a multiple of the logical block size of every commercial device (512 or 4096).
pub const ALIGNMENT_BYTES: usize = 4096;

/// Maximum number of shards in one `Machine`. There are `shards²` lanes, which for 1024 shards use tens of MiB even
/// with one slot each. No available host has more than a few hundred hardware threads.
pub const SHARDS_MAX: usize = 1024;

/// Period of the pulse thread. While none of an executor's tasks runs, the thread wakes the executor after two, four
/// and eight periods.
///
/// The pulse works around glommio's parking defect, in which an executor sleeps despite runnable tasks. It limits the
/// resulting delay to three periods. The defect occurs only after the core has already waited [`PREEMPT_TIMER`] for a
/// CPU. Each pulse costs the core a wake-up, a reactor iteration and its spin time: 160 us in total if the spin time is
/// 50 us.
pub const PULSE_PERIOD: Duration = Duration::from_millis(10);

/// Interval at which the pulse thread wakes an executor that has been idle for at least this long.
///
/// On an idle core, glommio's parking defect (sleeping despite runnable tasks) can only delay the first request that
/// arrives, and only if the core then gets no CPU time for [`PREEMPT_TIMER`].
pub const PULSE_PERIOD_IDLE: Duration = PULSE_PERIOD.saturating_mul(PULSES_UNTIL_IDLE);

/// A core counts as idle once no task has run for this many pulse periods. It is also the number of periods between two
/// wake-ups of an idle core.
pub(crate) const PULSES_UNTIL_IDLE: u32 = 10;

/// Preemption timer of every executor. With a timer below 2 ms, executors hung within seconds in tests. With 2 ms or
/// more, none hung in minutes of testing. This value is five times that threshold.
pub const PREEMPT_TIMER: Duration = Duration::from_millis(10);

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

/// Number of `io_uring` rings per core. Each ring registers the core's buffers, and the kernel counts the buffers as
/// locked memory once per ring.
pub(crate) const RINGS_PER_CORE: u64 = 3;

/// Depth of the submission queue of each ring of a core, in entries.
pub const RING_DEPTH: usize = 256;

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

/// Minimum registered memory per core in bytes. glommio always allocates at least this much.
pub const BUFFER_BYTES_MIN: usize = 64 * 1024;

/// Length of the probe file in bytes: one block that holds data.
pub(crate) const PROBE_FILE_BYTES: usize = ALIGNMENT_BYTES;

/// Default number of connections that may wait to be accepted. The kernel caps it at `net.core.somaxconn` (4096 since
/// Linux 5.4).
pub const BACKLOG_DEFAULT: u32 = 1024;

/// Timeout of the TLS handshake with another node. A handshake takes two round trips and a millisecond of CPU time, so
/// a peer that needs seconds is unusable.
pub const SECURE_TIME_MAX: Duration = Duration::from_secs(5);

const _: () = assert!(ALIGNMENT_BYTES.is_power_of_two());
const _: () = assert!(PREEMPT_TIMER.as_millis() >= 10);
const _: () = assert!(PULSE_PERIOD.as_millis() >= 1);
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
        ms(
            "runtime.pulse_period",
            PULSE_PERIOD,
            "bounds the delay from the parking defect of glommio 0.9",
        ),
        ms(
            "runtime.pulse_period_at_rest",
            PULSE_PERIOD_IDLE,
            "bounds the delay from the parking defect on an idle core",
        ),
        ms("runtime.preempt_timer", PREEMPT_TIMER, "a shorter timer triggers the parking defect"),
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
        row("runtime.ring_depth", RING_DEPTH, "entries", "submissions per reactor iteration"),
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
