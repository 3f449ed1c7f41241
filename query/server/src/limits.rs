//! The limits of the query server and the command line, each with its unit and derivation.

use std::time::Duration;

pub use pyralog_engine::limits::REQUESTS_MAX;

/// Bytes of an answer that are held back before the first is printed: so long a record that does not fit its column only means
/// that the query runs again.
pub const HELD_BYTES: usize = 8 << 20;

/// Memory of a query without a setting.
pub const MEMORY_DEFAULT: usize = 1 << 30;

/// The smallest that a query may be given: a few batches of columns per core.
pub const MEMORY_MIN: usize = 64 << 20;

/// How long a server is waited for without a setting.
pub const SERVER_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// Connections to the HTTP server at once: six for each of some forty open consoles.
pub const CONNECTIONS_MAX: usize = 256;

/// How long a connection may take to send a request, and the reader of an answer to take the next part.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Pause after a connection that could not be accepted: others may close meanwhile.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Bytes of the head of an HTTP request, which is all that is read before its login. Other programs on `localhost` share its cookies.
pub const REQUEST_HEAD_BYTES_MAX: usize = 64 << 10;

/// Bytes of a message before the login of a `PostgreSQL` client, as `PostgreSQL` has it.
pub const STARTUP_BYTES_MAX: usize = 10_000;

/// Bytes of a name and its password: the longest name of a token, and the longest password.
pub const CREDENTIALS_BYTES_MAX: usize = 129 + 1024;

/// Logins that a server keeps: one for each connection that it may have.
pub const LOGINS_MAX: usize = CONNECTIONS_MAX;

/// How long a login is kept without being used. A new one costs some milliseconds.
pub const LOGIN_IDLE_MAX: Duration = Duration::from_mins(1);

/// Passwords that are checked at once. Each check holds a connection to the log server, for half a second if the password is wrong.
pub const LOGIN_CHECKS_MAX: usize = 32;

/// Turns that addresses and names share, so that strangers cannot fill the memory.
pub const LOGIN_TURNS: usize = 1024;

/// Turns that one address can hold: a quarter of the checks.
pub const LOGIN_TURNS_OF_ADDRESS: u8 = 8;

/// How long a login waits for its turn, and then for its check: ten wrong passwords.
pub const LOGIN_WAIT: Duration = Duration::from_secs(5);

/// How often a running query or a subscription asks whether its account has lost a permission.
pub const RIGHTS_PAUSE: Duration = Duration::from_secs(2);

/// Bytes of a query over HTTP, with its arguments.
pub const SQL_BYTES_MAX: usize = 1 << 20;

/// Bytes of an answer that comes in one message.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Parts of an answer that may come before its reader asks for more, without a word of it.
pub const PARTS_DEFAULT: usize = 16;

/// Bytes of records in one answer, after which no more batches are read for it.
pub const CONSUME_BYTES: usize = 1 << 20;

/// Producers of a connection, one for each log that it writes to: each holds a batch for every partition.
pub const PRODUCERS_MAX: usize = 64;

/// Time between two reports of metrics, at least.
pub const METRICS_PAUSE_MIN: Duration = Duration::from_millis(100);

/// Queries over HTTP that wait for others to end.
pub const WAITING_MAX: usize = 64;

/// Queries at a time without a setting. Each may use the memory of one.
pub const QUERIES_DEFAULT: usize = 4;

/// Prepared statements of a connection: drivers keep some hundred.
pub const PREPARED_MAX: usize = 1024;

/// How often a server brings materialized views up to date, and removes what their logs have lost.
pub const REFRESH_PAUSE: Duration = Duration::from_secs(20);

/// How long a server remembers the columns of a table for tools that list them: they ask several times in a row.
pub const COLUMNS_KEPT: Duration = Duration::from_secs(10);
