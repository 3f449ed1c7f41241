//! The limits of routines, each with its unit and derivation. Each call also has the default limits of the interpreter.

use std::time::Duration;

/// The attempts of a client's `transaction` that keeps conflicting. One of the competing transactions commits in each round.
pub const TRANSACTION_ATTEMPTS_MAX: u32 = 100;

/// The interval at which a waiting statement checks whether its program is cancelled. A user does not notice this delay.
pub const CANCELLATION_PAUSE: Duration = Duration::from_millis(20);

/// The interval at which a query server looks for changed modules, and the first backoff of a failed routine. Each check reads
/// every database once.
pub const BACKGROUND_PAUSE: Duration = Duration::from_secs(1);

/// The longest backoff of a routine that keeps failing: three times the time limit of a call.
pub const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The partitions of the input of a flock: as many as a flock can have servers. Each can occupy a thread of a query server.
pub const FLOCK_MEMBERS_MAX: usize = pyralog_actors::limits::MEMBERS_MAX;

/// The time after which another server takes over a transform or an actor whose server has crashed.
pub const LEASE_TTL: Duration = Duration::from_secs(5);

/// The time for which a transform adds records to one transaction. A commit takes a few syncs, which this amortizes.
pub const STREAM_TRANSACTION_TIME: Duration = Duration::from_millis(200);

/// The time for which a transform waits for further records before it commits: about one round trip to the log server.
pub const STREAM_LINGER: Duration = Duration::from_millis(2);

/// The bytes of an emitted record: the largest value that every log accepts.
pub const VALUE_BYTES_MAX: usize = pyralog_client::limits::BATCH_BYTES_MAX / 2;

/// The bytes of the records that one call emits.
pub const EMITTED_BYTES_MAX: usize = 4 * VALUE_BYTES_MAX;

/// The memory for printing an actor's state for one partition. The limit of a call cannot bound a state that grows slowly.
pub const STATE_BYTES_MAX: usize = 16 << 20;

/// The bytes of the values of one statement, as much as one append. A program can repeat a value for free, but a plan copies each.
pub const ARGUMENTS_BYTES_MAX: usize = 16 << 20;

/// The headers that a dead letter keeps. Every log accepts two more, which hold its source and the error.
pub const DEAD_LETTER_HEADERS_MAX: usize = 62;

/// The dead letters of an actor. Their sources take about 50 bytes each, or 250 MB in all, until the replay has passed them.
pub const ACTOR_DEAD_LETTERS_MAX: usize = 5_000_000;
