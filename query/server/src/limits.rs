//! The limits of the query server and the command line, each with its unit and derivation.

use std::ops::RangeInclusive;
use std::time::Duration;

pub use pyralog_engine::limits::REQUESTS_MAX;

/// Bytes of a result that are buffered before the first byte is sent. An error within them is reported without a partial result.
pub const HELD_BYTES: usize = 8 << 20;

/// The default memory limit of a query, in bytes.
pub const MEMORY_DEFAULT: usize = 1 << 30;

/// The smallest memory limit of a query, in bytes: a few record batches per core.
pub const MEMORY_MIN: usize = 64 << 20;

/// The default timeout for connections and requests to the log server.
pub const SERVER_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// Concurrent connections per listener: six for each of about forty open consoles.
pub const CONNECTIONS_MAX: usize = 256;

/// `PostgreSQL` connections that have not sent their start-up message yet, which takes one round trip or a TLS handshake.
pub(crate) const STARTING_CONNECTIONS_MAX: usize = 2 * CONNECTIONS_MAX;

/// The time that a client may take to send a request, or to read the next part of a result.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The backoff after a failed `accept`, during which other connections may close.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Bytes of an HTTP request head, which is all that is read before authentication. It includes the cookies of other programs on
/// `localhost`.
pub const REQUEST_HEAD_BYTES_MAX: usize = 64 << 10;

/// Bytes of a `PostgreSQL` message before authentication. `PostgreSQL` has the same limit.
pub const STARTUP_BYTES_MAX: usize = 10_000;

/// Bytes of a name and its password: the longest token name plus the longest password.
pub const CREDENTIALS_BYTES_MAX: usize = 129 + 1024;

/// Cached logins: one for each possible connection.
pub const LOGINS_MAX: usize = CONNECTIONS_MAX;

/// The time for which an unused login stays cached. A new login costs a few milliseconds.
pub const LOGIN_IDLE_MAX: Duration = Duration::from_mins(1);

/// Concurrent password checks. Each check holds a connection to the log server, for half a second if the password is wrong.
pub const LOGIN_CHECKS_MAX: usize = 32;

/// Login locks. All addresses and names share them, so that unauthenticated clients cannot exhaust memory.
pub const LOGIN_TURNS: usize = 1024;

/// Login locks that one address can hold: a quarter of the concurrent checks.
pub const LOGIN_TURNS_OF_ADDRESS: u8 = 8;

/// The time that a login waits for its lock, and then for its check: the delay of ten wrong passwords.
pub const LOGIN_WAIT: Duration = Duration::from_secs(5);

/// The interval at which a running query or a subscription checks whether its account has lost a permission.
pub const RIGHTS_PAUSE: Duration = Duration::from_secs(2);

/// Bytes of a query with its arguments, and of all views of a connection.
pub const SQL_BYTES_MAX: usize = 1 << 20;

/// Bytes of SQL that views may add to a statement, where each use counts as all views of the connection: four uses at their limit.
pub const EXPANDED_BYTES_MAX: usize = 4 * SQL_BYTES_MAX;

/// Bytes of an oversized WebSocket message that are still read, so that the client receives an error response.
pub const WEBSOCKET_BYTES_MAX: usize = 8 * SQL_BYTES_MAX;

/// Bytes of an oversized `PostgreSQL` message that are skipped, so that the client receives an error response. `PostgreSQL` accepts
/// no larger message.
pub const SKIPPED_BYTES_MAX: usize = 1 << 30;

/// Bytes of a `CopyData` message. Drivers send one row, or pieces of up to 1 MiB.
pub const COPY_MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Bytes of a result that is sent in one WebSocket message.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The default credit of a stream: the messages that are sent before the client acknowledges any.
pub const PARTS_DEFAULT: usize = 16;

/// Streams and subscriptions per WebSocket connection, in addition to the same number of other requests.
pub const STREAMS_MAX: usize = REQUESTS_MAX;

/// Cached GraphQL schemas. Accounts that may read the same tables and logs share one.
pub(crate) const GRAPHQL_SCHEMAS_MAX: usize = 32;

/// The time in which the client of a GraphQL WebSocket must log in. It sends its first message at once.
pub(crate) const GRAPHQL_INIT_TIME_MAX: Duration = Duration::from_secs(5);

/// Queries of a GraphQL WebSocket that run at once, and subscriptions that read old records at once. Each holds some MiB.
pub(crate) const GRAPHQL_TURNS: usize = 4;

/// Messages of a GraphQL WebSocket that wait to be written. They are written together.
pub(crate) const GRAPHQL_MESSAGES_MAX: usize = 32;

/// The bytes that a WebSocket reads at once. The library zeroes this buffer whenever a socket is polled, also after each message that
/// it has written. With the default of 128 KiB, that takes half of the time of sending events.
pub(crate) const WEBSOCKET_READ_BYTES: usize = 8 << 10;

/// The time for which the events of a GraphQL WebSocket are collected after a flush. It is a tenth of the 100 ms in which
/// thousands of subscriptions should receive a change.
pub(crate) const GRAPHQL_LINGER: Duration = Duration::from_millis(10);

/// Bytes of records after which `consume` reads no further batch, and a subscription or a poll ends its message.
pub const CONSUME_BYTES: usize = 1 << 20;

/// Bytes of a `producer.send` message. It fits a record of 3 MiB in Base64, and its records always fit one batch.
pub(crate) const SEND_BYTES_MAX: usize = 4 << 20;

/// Records of a `producer.send` request. Their locations take up to 3 MiB of the response.
pub(crate) const SEND_RECORDS_MAX: usize = 1 << 16;

/// Bytes of an Arrow stream in one WebSocket message, so that the default credit lets 4 MiB be in flight.
pub(crate) const ARROW_MESSAGE_BYTES: usize = 256 << 10;

/// Group members per WebSocket connection, and transactions: one for each request that can be in progress.
pub(crate) const HANDLES_MAX: usize = REQUESTS_MAX;

/// The default time for which `group.poll` waits for records: the interval of the commits that it makes.
pub(crate) const POLL_WAIT_DEFAULT: Duration = Duration::from_secs(1);

/// Ids per `ids.next` request: the default block of an id source, and about 200 KiB of JSON.
pub(crate) const IDS_MAX: u32 = 10_000;

/// Producers per connection, one for each log that it writes to. Each producer holds a batch for every partition.
pub const PRODUCERS_MAX: usize = 64;

/// The shortest interval between two metrics reports.
pub const METRICS_PAUSE_MIN: Duration = Duration::from_millis(100);

/// Analytical queries that wait in the queue for a running query to end.
pub const WAITING_MAX: usize = 64;

/// The time after which a short read without output starts again as an analytical query. A join of small tables can take
/// hours, whereas a short statement takes milliseconds even on a busy host.
pub const SHORT_TIME_MAX: Duration = Duration::from_secs(2);

/// The default number of concurrent queries. The memory limit applies to each of them.
pub const QUERIES_DEFAULT: usize = 4;

/// Prepared statements per connection. Drivers cache a few hundred.
pub const PREPARED_MAX: usize = 1024;

/// Open portals and cursors per connection. Applications use a few at a time.
pub const PORTALS_MAX: usize = 64;

/// Unread bytes of a complete result that a portal may hold without a slot in the query queue: 64 MiB per connection.
pub const PORTAL_BYTES_MAX: usize = 1 << 20;

/// Variables that a connection can set. Drivers set about ten.
pub const VARIABLES_MAX: usize = 64;

/// Bytes of a variable's name and value. Application names and time zones have fewer than 64.
pub const VARIABLE_BYTES_MAX: usize = 1024;

/// The interval at which the server refreshes materialized views and indexes, and removes the columnar copies of deleted records.
pub const REFRESH_PAUSE: Duration = Duration::from_secs(20);

/// The delay before a failed actor restarts. A client that waits for a listener barely notices it.
pub(crate) const RESTART_DELAY_MIN: Duration = Duration::from_millis(100);

/// The longest delay of an actor that keeps failing. It exceeds [`REFRESH_PAUSE`], so failures in successive rounds increase the delay.
pub(crate) const RESTART_DELAY_MAX: Duration = Duration::from_mins(1);

/// The period in which a supervisor counts restarts.
pub(crate) const RESTART_PERIOD: Duration = Duration::from_secs(10);

/// Restarts per period above which a supervisor escalates. The backoff lets one actor fail seven times in a period, so two that keep
/// failing are only retried, and three restart their supervisor.
pub(crate) const RESTARTS_MAX: usize = 16;

/// Builds that wait for their supervisor, which starts each at once unless it is restarting. Each index has at most one.
pub(crate) const BUILDS_WAITING_MAX: usize = 256;

/// The time that a query server has to list its actors, or to kill one. That takes four or five appends to the log of the flock.
pub(crate) const INSPECTION_TIME_MAX: Duration = Duration::from_secs(5);

/// Frames of a flock that wait to be appended, or to be handled. A few suffice, because a full mailbox causes backpressure.
pub(crate) const FLOCK_FRAMES_MAX: usize = 16;

/// The retention of the log of a flock, in milliseconds. Members read only new frames, so an hour is kept just for diagnosis.
pub(crate) const FLOCK_RETENTION_MS: u64 = 3_600_000;

/// The default number of records that a query must read from one log to be distributed. One core parses them in about a second,
/// and reads their copies in about the time that recruiting the workers takes.
pub const DISTRIBUTE_RECORDS_DEFAULT: u64 = 1_000_000;

/// The fewest and the most bytes of the secret of a flock. A reader of its log can test guesses offline, so it must be random.
pub const FLOCK_SECRET_BYTES: RangeInclusive<usize> = 32..=1024;

/// Concurrent connections from other query servers: four queries of 16 stages on 64 servers.
pub(crate) const PEER_CONNECTIONS_MAX: usize = 4096;

/// The time for connecting to another query server, and for the handshakes. They take four round trips.
pub(crate) const PEER_HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Bytes of a message of the handshake between query servers. It fits a password whose every byte has a JSON escape, in Base64.
pub(crate) const PEER_HANDSHAKE_BYTES_MAX: usize = 8 * CREDENTIALS_BYTES_MAX;

/// The time for which the system catalog caches the columns of a table. Tools send several catalog queries in a row.
pub const COLUMNS_KEPT: Duration = Duration::from_secs(10);

/// Parameters of a `PostgreSQL` statement. The protocol counts them in two bytes.
pub(crate) const PARAMETERS_MAX: usize = u16::MAX as usize;

/// Bytes of a type's name that the system catalog parses. The longest, an interval with its fields and precision, has fewer than 64.
pub(crate) const TYPE_NAME_BYTES_MAX: usize = 256;

/// The default of `query.nice`. A query then gets about 3 % of a core on which a log server or a short transaction is busy.
pub const NICE_DEFAULT: i32 = 15;
