//! The limits of the load generator, each with its unit and derivation.

use std::time::Duration;

/// The largest latency that a histogram can distinguish. It exceeds every client timeout (2 min).
pub const LATENCY_MAX: Duration = Duration::from_mins(10);

/// The significant digits of a histogram. A precision of 0.1 % is finer than the spread between repetitions.
pub const LATENCY_DIGITS: u8 = 3;

/// The maximum number of producers in a scenario. Each has a buffer, and 256 buffers hold at most 16 GiB.
pub const PRODUCERS_MAX: u32 = 256;

/// The maximum number of consumers in a scenario.
pub const CONSUMERS_MAX: u32 = 256;

/// The maximum number of connections that carry load.
pub const CONNECTIONS_MAX: u32 = 1024;

/// The maximum number of idle connections. One host's ephemeral port range allows about this many connections to one
/// address.
pub const IDLE_CONNECTIONS_MAX: u32 = 28_000;

/// The maximum number of records per arrival, the same as in the largest batch.
pub const PER_ARRIVAL_MAX: u32 = 1 << 20;

/// The maximum number of arrivals in flight per producer in a closed loop.
pub const ARRIVALS_IN_FLIGHT_MAX: u32 = 4096;

/// The maximum rate in records per second: one record per nanosecond.
pub const RATE_MAX: f64 = 1e9;

/// The minimum rate: one arrival per minute.
pub const RATE_MIN: f64 = 1.0 / 60.0;

/// The maximum size of a value in bytes. The value and its key fit in a batch of 16 MiB.
pub const RECORD_BYTES_MAX: u64 = 8 << 20;

/// The bytes at the start of a value that hold its scheduled send time, for measuring end-to-end latency.
pub const STAMP_BYTES: usize = size_of::<u64>();

/// The maximum number of distinct keys. A larger key number would not fit in the mantissa of the key sampler's floats.
pub const KEYS_MAX: u64 = 1 << 40;

/// The maximum duration of a warm-up or measurement. It keeps the histogram and the per-second series small.
pub const MEASURE_MAX: Duration = Duration::from_hours(24);

/// The maximum number of repetitions of a scenario in one invocation.
pub const REPETITIONS_MAX: u32 = 1000;

/// The maximum number of steps in a search. At a factor of 1.1, 64 steps span about three orders of magnitude.
pub const STEPS_MAX: u32 = 64;

/// The number of steps into which a ramp is divided for the curve of latency against rate.
pub const RAMP_STEPS: u32 = 10;

/// The time after the end of a run during which scheduled arrivals may still be sent and acknowledged. Arrivals that
/// are still outstanding afterwards count as errors. This time is longer than a server restart, but short enough for a
/// user to wait.
pub const DRAIN_MAX: Duration = Duration::from_secs(30);

/// The maximum size of a Kafka or Redis response, in bytes. It leaves room for the largest record.
pub const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The maximum number of times that the suite halves the rate of a scenario, because the load generator was late.
pub const RATE_HALVINGS_MAX: u32 = 4;

/// The drain time for one step of a search. A step with a larger backlog has already failed.
pub const STEP_DRAIN_MAX: Duration = Duration::from_secs(5);

/// The maximum lateness (99th percentile) that the load generator itself may cause. The effective limit is this value
/// or a tenth of the median latency, whichever is larger.
pub const LATENESS_MAX: Duration = Duration::from_millis(1);

/// The CPU utilization at which a load generator thread counts as saturated.
pub const THREAD_BUSY_MAX: f64 = 0.95;

/// The fraction of the offered load that a step must complete to count as keeping up.
pub const KEPT_UP_MIN: f64 = 0.95;

/// The size of the random pool from which values are sliced, in bytes. It exceeds a core's L2 cache, so that values are
/// not always in the L1 cache.
pub const POOL_BYTES: usize = 4 << 20;

/// The number of records that are passed to the client in one call. Their descriptions fit in a core's L1 cache.
pub const RECORDS_PER_CALL: u32 = 256;

/// The number of bytes that a producer sends before it yields to the client's tasks.
pub const BYTES_PER_YIELD: u64 = 256 << 10;

/// The number of arrivals that a producer sends before it yields, unless it reaches [`BYTES_PER_YIELD`] first.
pub const ARRIVALS_PER_YIELD: u32 = 64;

/// For a wait shorter than this, the load generator polls the clock, because setting a timer would take about as long.
pub const SPIN_BELOW: Duration = Duration::from_micros(20);

/// The maximum time for a server to stop. A server waits five seconds for its clients and then syncs its data.
pub const SERVER_STOP_MAX: Duration = Duration::from_mins(1);

/// The maximum size of a scenario file, in bytes. A file with all keys and comments is below 8 KiB.
pub const SCENARIO_BYTES_MAX: u64 = 1 << 20;
