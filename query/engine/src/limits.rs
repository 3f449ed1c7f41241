//! The limits of the query engine, each with its unit and derivation.

use std::time::Duration;

/// The maximum nesting depth of objects and lists that become columns. Deeper values are kept as text. The reader is
/// recursive, so this also bounds its stack.
pub const DEPTH_MAX: usize = 32;

/// The maximum number of fields of a nested object that become columns. An object with more fields probably uses data,
/// such as ids, as names, and is kept as text.
pub const FIELDS_MAX: usize = 512;

/// The maximum number of top-level fields that become columns. Further fields are accessible through `value`.
pub const COLUMNS_MAX: usize = 4096;

/// The maximum number of fields of a schema at all levels, about 1 MiB in the catalog. Beyond it, the largest objects
/// become text.
pub const SCHEMA_FIELDS_MAX: usize = 16_384;

/// The maximum number of values in all record layouts that one stream of an inference remembers: 50 layouts of 20 fields.
pub const LAYOUT_STEPS_MAX: usize = 1024;

/// The maximum number of ways in which layouts continue after a value. They are tried in turn.
pub const LAYOUT_CHOICES_MAX: usize = 8;

/// The maximum number of bytes between two values of a layout. With it, the layouts of a stream have at most 1 MiB.
pub const LAYOUT_TEXT_BYTES_MAX: usize = 1024;

/// The number of records without known types above which a query infers only those that it reads. Inferring this many
/// takes about a second.
pub const LARGE_LOG_RECORDS: u64 = 1 << 20;

/// The number of newest records that such a query infers in addition, over all partitions.
pub const SAMPLE_RECORDS: u64 = 4096;

/// The number of newly inferred records above which an unchanged schema is stored again. Inferring this many costs
/// about as much as a write to the catalog.
pub const UNSTORED_RECORDS_MAX: u64 = 1 << 14;

/// The maximum number of schemas in memory. Most have a few kilobytes.
pub const CACHED_SCHEMAS_MAX: usize = 1024;

/// The time for which schema inference waits for the catalog. It covers a failover.
pub const CATALOG_WAIT: Duration = Duration::from_secs(2);

/// The maximum number of attempts to change the catalog. Each failed attempt means that another change has succeeded.
pub const CATALOG_ATTEMPTS_MAX: usize = 100;

/// The maximum number of runs of a statement. Each run removes one corrupt file of a materialized view.
pub const RUNS_MAX: usize = 40;

/// The maximum number of operators and keywords in a chain. It allows 4,000 comparisons joined by `OR`.
pub const OPERATORS_MAX: usize = 8192;

/// The subexpressions whose names a statement may need for each second of its time limit. Planning handles fewer, because it has many
/// passes. With a limit of a minute, this allows a sum of about 2,000 columns.
pub const PLANNING_NAMES_PER_SECOND: u128 = 350_000;

/// The least allowance for the computed values of each thread, whatever the memory limit. It fits three full batches.
pub const COMPUTED_THREAD_BYTES_MIN: usize = 64 << 20;

/// The size from which a computed array is counted. [`OPERATORS_MAX`] smaller arrays take at most 512 MiB.
pub const COUNTED_BYTES_MIN: usize = 64 << 10;

/// The estimated memory of a call above which it is made for a part of its batch. It exceeds a full batch.
pub const CALL_BYTES_MAX: usize = 32 << 20;

/// The bytes by which the optimizer may enlarge the constants of a statement. It fits a list of 100,000 integers.
pub const FOLDED_BYTES_MAX: usize = 1 << 20;

/// The size of a literal above which its copies for a batch are counted. Below it, they take at most 8 MiB.
pub const REPEATED_LITERAL_BYTES_MAX: usize = 1 << 10;

/// The maximum size of a value that is computed outside a session, such as the argument of a table function.
pub const UNPLANNED_VALUE_BYTES_MAX: usize = 256 << 20;

/// The estimated number of rows up to which all streams of a join share one hash table. One thread builds it, in about
/// 0.1 s. Larger inputs are partitioned among the streams, and get no key filter.
pub const SHARED_JOIN_ROWS_MAX: usize = 1 << 21;

/// The size that a row of a text file is assumed to have, when a join chooses its smaller input.
pub const TEXT_ROW_BYTES: u64 = 100;

/// The bytes of a repeated subquery that stay in memory: about 250,000 narrow rows. The rest spills to a temporary file.
pub const REPEATED_BYTES_MAX: usize = 8 << 20;

/// The size of a join's key filter in bits: 512 KiB, which fits a core's cache. With 100,000 keys, it lets 2.4 % of the
/// other rows pass.
pub const KEY_FILTER_BITS: usize = 1 << 22;

/// The maximum number of key filters in a query. Together they take 32 MiB.
pub const KEY_FILTERS_MAX: usize = 64;

/// The number of batches that pass a key filter unchecked after it has kept most rows of a batch. A useless filter then
/// checks 6 % of the rows.
pub const KEY_FILTER_PAUSE_BATCHES: usize = 15;

/// The stack size of a thread. Syntax trees and plans are processed recursively, so it must suffice for
/// [`OPERATORS_MAX`] in an unoptimized build. Only the pages in use take memory.
pub const STACK_BYTES: usize = 256 << 20;

/// The size at which a batch is full. A batch of a scan may exceed it by one value, so it has at most 20 MiB.
pub const BATCH_BYTES_MAX: usize = 16 << 20;

/// The size at which a batch is full under the lowest memory limits. It equals one read from a file.
pub const BATCH_BYTES_MIN: usize = 1 << 20;

/// The number of full batches that fit into the memory pool. A grouping reserves eight to merge two files, on each of its threads.
pub const POOL_BATCHES: usize = 64;

/// The number of sorted files that are merged at a time. One pass then sorts about six times the memory limit.
pub const MERGED_RUNS_MAX: usize = 16;

/// The full batches that one batch of a sort may take if it has the widest rows. A few large records then do not slow the sort.
pub const SKEWED_BATCHES_MAX: usize = 4;

/// The nodes of an operand of `AND` or `OR` that is evaluated only where it is needed. That doubles it, also within other such operands.
pub const GUARDED_NODES_MAX: usize = 500;

/// The least number of places of a quotient by a decimal of 38 digits. `PostgreSQL` gives a quotient below 1 as many.
pub const QUOTIENT_FRACTION_DIGITS: i8 = 20;

/// The maximum number of concurrent requests to the server while a query starts.
pub const REQUESTS_MAX: usize = 32;

/// The maximum number of logs that a statement opens concurrently.
pub const LOGS_OPENING_MAX: usize = 8;

/// The minimum number of records per stream. Reading this many takes about as long as starting a stream.
pub const STREAM_RECORDS_MIN: u64 = 1 << 14;

/// The number of bytes at the start of a file that are used to detect its format.
pub const HEAD_BYTES: u64 = 64 << 10;

/// The size of one read from a file, in bytes.
pub const READ_BYTES: usize = 1 << 20;

/// Maximum size in bytes of one row or JSON value of a file, and of a decoded batch of a log. Each must fit in memory.
pub const DOCUMENT_BYTES_MAX: u64 = 1 << 30;

/// Number of rows from which the format, the delimiter and the header of a file are detected. Splitting them with each
/// candidate delimiter takes about a millisecond.
pub const SNIFFED_ROWS: usize = 1000;

/// Maximum number of rows that are searched for the header. Titles and comments take a few dozen lines at most.
pub const TITLE_ROWS_MAX: usize = 100;

/// Maximum number of warnings per statement. The files of a directory usually all cause the same warning.
pub const WARNINGS_MAX: usize = 10;

/// Maximum number of cells in a row of delimited text: four times the columns of an Excel sheet.
pub const ROW_CELLS_MAX: usize = 1 << 16;

/// Size in bytes of the blocks that `COPY` compresses and uploads. It is above the 5 MiB that S3 requires of a part.
pub const EXPORT_BLOCK_BYTES: usize = 8 << 20;

/// Maximum size in bytes of a file that `COPY` moves within an object store by copying it there. S3 allows 5 GB.
pub const RENAME_BYTES_MAX: u64 = 4 << 30;

/// Concurrent reads or writes of the files of a Zarr store. They hide the latency of an object store.
pub const ZARR_REQUESTS_MAX: usize = 16;

/// The share of a query's memory limit that its cached Zarr chunks have. Those that are being read have another such share.
pub const ZARR_CACHE_DIVISOR: usize = 8;

/// Size in bytes of the blocks in which a referenced file is read and hashed.
pub const REFERENCE_BLOCK_BYTES: usize = 8 << 20;

/// Maximum size in bytes of the referenced content that one batch of rows returns. This is `PostgreSQL`'s limit for a `bytea`.
pub const FILE_CONTENT_BYTES_MAX: usize = 1 << 30;

/// Maximum length in bytes of an id in syslog's structured data, which every key repeats. RFC 5424 allows 32.
pub const SYSLOG_ID_BYTES_MAX: usize = 256;

/// The number of records in one columnar copy: about 30 MB of log, which takes less than 0.1 s to read.
pub const CHUNK_RECORDS: u64 = 1 << 16;

/// The size at which a row group of a copy is flushed. It bounds the memory needed to write a copy.
pub const COPY_GROUP_BYTES: usize = 64 << 20;

/// The maximum size of a column's dictionary in a copy. It fits a chunk of distinct 32-byte strings. Compared with 1
/// MiB, queries on frequently repeated names were measured to take 25 % less time.
pub const COPY_DICTIONARY_BYTES: usize = 2 << 20;

/// The maximum size of the dictionary of a column of doubles: 8,192 values. With more, it saves little space.
pub const COPY_FLOAT_DICTIONARY_BYTES: usize = 64 << 10;

/// The maximum size of one decoded column of a copy that is cached: 256 bytes per row. It bounds what a scan holds for the cache.
pub const DECODED_COLUMN_BYTES_MAX: usize = 16 << 20;

/// The maximum number of cached footers of copies. Each takes some tens of kilobytes.
pub const FOOTERS_MAX: usize = 4096;

/// The total size of all copies at which no more are written: a tenth of a small disk.
pub const COPIES_BYTES_MAX: u64 = 8 << 30;

/// The maximum size of an object in the shared cache, which passes through memory. It fits a copy of records of 2 KiB.
pub const SHARED_FILE_BYTES_MAX: u64 = 128 << 20;

/// The time limit of a request to the shared cache. The largest object needs 4.5 MB/s.
pub const SHARED_REQUEST_WAIT: Duration = Duration::from_secs(30);

/// The time between two cleanups of the shared cache, and for which a process avoids it after a failure. Builds then spend at most a
/// tenth of their time waiting for an unresponsive store.
pub const SHARED_CACHE_PAUSE: Duration = Duration::from_mins(5);

/// The number of records that the smallest state of a materialized view covers. A query reads fewer than this many of
/// each partition's newest records from the log, which takes a few milliseconds.
pub const SPAN_RECORDS: u64 = 1 << 12;

/// The number of states that are merged into one state of the next level.
pub const SPAN_PARTS: u64 = 16;

/// The maximum total size of the states in one merge, which then takes at most a second. Larger states have so many
/// groups that merging would save little.
pub const MERGED_BYTES_MAX: u64 = 64 << 20;

/// The level of the largest states. Each covers 2^28 records, so even the largest logs need only hundreds.
pub const SPAN_LEVEL_MAX: u32 = 4;

/// The maximum number of search indexes of a log. Each reads the whole log to be built.
pub const LOG_INDEXES_MAX: usize = 16;

/// The maximum length in bytes of the name of a log's index, and of the path of its field. It fits a log's name and a suffix.
pub const INDEX_NAME_BYTES_MAX: usize = 512;

/// The memory that the build of one index file may take: that of 65,536 vectors of 512 dimensions. A larger span is split, and a
/// span that is still too large stays unindexed.
pub const INDEX_BUILD_BYTES_MAX: usize = 256 << 20;

/// The maximum total size of the open index files of a process, unless the memory limit of a query is lower. It fits the term
/// dictionaries of about 50 million log lines that each have a unique id.
pub const OPEN_INDEX_BYTES_MAX: usize = 1 << 30;

/// The number of records between two candidates above which a scan seeks. Reading this many takes about as long as the request.
pub const POINT_GAP_RECORDS: u64 = 256;

/// The size of one read from a segment file, unless a batch is larger. Reads above the kernel's readahead window, which has 128 KiB by
/// default, do not start readahead, so the disk would be idle while the records are processed.
pub const SEGMENT_READ_BYTES: u32 = 64 << 10;

/// The size of one read of a scan that only wants some records, unless a batch is larger.
pub const POINT_READ_BYTES: u32 = 32 << 10;

/// The number of candidates in a chunk from which a scan reads its columnar copy. That takes about as long as this many seeks.
pub const COPY_CANDIDATES_MIN: usize = 64;

/// The cost of reading a record from its log, relative to reading it from a copy. It only balances the scans of servers.
pub const UNCOPIED_COST: u64 = 8;

/// The time that a query waits for another query server to join it. That takes a login and a few requests to the log server.
pub const JOIN_WAIT: Duration = Duration::from_secs(5);

/// The maximum number of distributed runs of a query, after which it runs on one server. It covers the loss of two servers in turn.
pub const DISTRIBUTED_RUNS_MAX: usize = 3;

/// The bytes of a distributed result that are held back, so that the query can run again. The query server holds as many itself.
pub const REPEATABLE_BYTES_MAX: usize = 8 << 20;

/// The batches of one partition that are in transit between two servers. The second hides the latency of the first.
pub const EXCHANGE_BATCHES_MAX: usize = 2;

/// The maximum size in bytes of a plan or a batch between query servers: 8,192 rows of 32 KiB.
pub const PEER_MESSAGE_BYTES_MAX: usize = 256 << 20;

// A state of level 1 is computed from exactly one copy.
const _: () = assert!(SPAN_RECORDS * SPAN_PARTS == CHUNK_RECORDS);
/// The distinct values of a batch up to which they are processed once each. Their hash table fits a core's first cache.
pub const DICTIONARY_VALUES_MAX: usize = 1024;

/// The rows of a batch from which an expression is evaluated once for each distinct string. Fewer rarely repeat enough.
pub const DICTIONARY_ROWS_MIN: usize = 256;

/// The nodes of an expression up to which its parts are examined for that. The search takes quadratic time.
pub const PER_VALUE_NODES_MAX: usize = 200;

/// The groups of a stream up to which their keys are found through the distinct values of each batch.
pub const FEW_GROUPS_MAX: usize = 8192;

/// The size of the partial aggregates of one query that are kept for its next run: about 20,000 groups.
pub const REUSED_BYTES_MAX: usize = 1 << 20;

/// The number of such queries. Together they take at most 128 MiB.
pub const REUSED_QUERIES_MAX: usize = 128;

/// The number of records that one `DELETE` erases from a log: those of a person with 250 events a day for ten years. Their
/// offsets take at most 16 MB on each replica until the records have been removed.
pub const ERASED_RECORDS_MAX: usize = 1_000_000;
