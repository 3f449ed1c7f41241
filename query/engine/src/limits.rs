//! Every maximum of this program, with its unit and derivation.

use std::time::Duration;

/// Levels of objects and lists in a record that become columns; what lies deeper is kept as text. Reading recurses, so this bounds
/// the stack too.
pub const DEPTH_MAX: usize = 32;

/// Names of an object that become columns. With more of them the names are data, such as ids, and the object is kept as text.
pub const FIELDS_MAX: usize = 512;

/// Records of a log that are looked at to find its columns, over all partitions: some 2 MB, read in a few milliseconds.
pub const SAMPLE_RECORDS: usize = 4096;

/// Partitions that are looked at for that, evenly chosen.
pub const SAMPLE_PARTITIONS: usize = 16;

/// Logs of which a server remembers what it has looked at: a few kilobytes each.
pub const LOOKS_MAX: usize = 1024;

/// Bytes of a fetch for the sample.
pub const SAMPLE_FETCH_BYTES: u32 = 256 << 10;

/// Bytes of record values in one batch of columns. It may hold one more value, so at most 20 MiB.
pub const BATCH_BYTES_MAX: usize = 16 << 20;

/// Bytes of an answer that are held back before the first is printed: so long a record that does not fit its column only means
/// that the query runs again.
pub const HELD_BYTES: usize = 8 << 20;

/// Runs of a query whose records do not fit their columns. Each run looks at twice as many records as the last one before it gives
/// up, so this many are enough for 2^40.
pub const RUNS_MAX: usize = 40;

/// Names in any case that are found for the columns of one statement.
pub const NAMES_MAX: usize = 256;

/// Memory of a query without a setting.
pub const MEMORY_DEFAULT: usize = 1 << 30;

/// The smallest that a query may be given: a few batches of columns per core.
pub const MEMORY_MIN: usize = 64 << 20;

/// How long a server is waited for without a setting.
pub const SERVER_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// Requests to a server that are in flight while a query starts.
pub const REQUESTS_MAX: usize = 32;

/// Records that are looked at when one does not fit its column, at least.
pub const LOOK_RECORDS_MIN: usize = 1 << 16;

/// Fewest records that are worth a stream of their own: reading them takes about as long as starting it.
pub const STREAM_RECORDS_MIN: u64 = 1 << 14;

/// Bytes at the beginning of a file from which it is recognised how it is written.
pub const HEAD_BYTES: u64 = 64 << 10;

/// Bytes of a file that are read at a time.
pub const READ_BYTES: usize = 1 << 20;

/// Bytes of a JSON document that is not written in lines, or of one line: it has to be in memory as a whole.
pub const DOCUMENT_BYTES_MAX: u64 = 1 << 30;

/// Bytes of what is kept about the records of a log: a thousand times what a log of 500 fields needs.
pub const RECALL_BYTES_MAX: u64 = 16 << 20;

/// Bytes of records that are searched for a column that no record had so far: a second or two.
pub const SEARCH_BYTES_MAX: usize = 1 << 30;

/// Streams of such a search.
pub const SEARCH_STREAMS: usize = 4;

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

/// Records of a partition that are copied into one file: some 30 MB of log, read in less than a tenth of a second.
pub const CHUNK_RECORDS: u64 = 1 << 16;

/// Bytes of a copy that are gathered before they are written: what making copies needs in memory.
pub const COPY_GROUP_BYTES: usize = 64 << 20;

/// Bytes of the different values of a column up to which a copy has each of them once: texts of 32 bytes that are all different. Measured
/// against 1 MiB, queries of names that are often the same take a quarter less time.
pub const COPY_DICTIONARY_BYTES: usize = 2 << 20;

/// Copies whose footers a server remembers: some ten kilobytes each.
pub const FOOTERS_MAX: usize = 4096;

/// Bytes of all copies together, from which no more are made: a tenth of a small disk.
pub const COPIES_BYTES_MAX: u64 = 8 << 30;

/// Records that the smallest state of a materialized view stands for. Of each partition, a query reads fewer of the newest records than
/// these from the log: a few milliseconds.
pub const SPAN_RECORDS: u64 = 1 << 12;

/// States that are merged into a larger one.
pub const SPAN_PARTS: u64 = 16;

/// Bytes of states that are merged: a second at most. States that are larger together have so many groups that little would be merged.
pub const MERGED_BYTES_MAX: u64 = 64 << 20;

/// The level of the largest states, which stand for 2^28 records: hundreds of them are those of the largest logs.
pub const SPAN_LEVEL_MAX: u32 = 4;

// A state of level 1 is made from one copy.
const _: () = assert!(SPAN_RECORDS * SPAN_PARTS == CHUNK_RECORDS);

/// How often a server brings materialized views up to date, and removes what their logs have lost.
pub const REFRESH_PAUSE: Duration = Duration::from_secs(20);

/// How long a server remembers the columns of a table for tools that list them: they ask several times in a row.
pub const COLUMNS_KEPT: Duration = Duration::from_secs(10);
