//! The limits of databases, each with its unit and derivation.

use std::time::Duration;

/// Bytes of an encoded row. It is the value of one record.
pub const ROW_BYTES_MAX: usize = 4 << 20;

/// Bytes of a primary key or an index entry. `PostgreSQL` allows 2,704.
pub const KEY_BYTES_MAX: usize = 8 << 10;

/// Columns of a table, including dropped ones. `PostgreSQL` has the same limit.
pub const COLUMNS_MAX: usize = 1600;

/// Bytes of the name of a database, table, column or constraint. The log of a database or feed must also have a valid name.
pub const NAME_BYTES_MAX: usize = 100;

/// Tables of a database. Every change to a table reloads all definitions.
pub const TABLES_MAX: usize = 10_000;

/// Bytes of changes in one conditional append: a batch of 8 MiB, less a margin. A larger transaction uses several appends.
pub const APPEND_BYTES_MAX: u64 = 7 << 20;

/// Bytes that each change counts for in addition to its key and value. It covers the entry in a batch and in a map.
pub const CHANGE_OVERHEAD_BYTES: u64 = 48;

/// Bytes of changes that a transaction keeps in memory. Further changes spill to disk.
pub const BUFFERED_BYTES_MAX: u64 = 32 << 20;

/// Bytes after which a block of spilled changes ends. A lookup reads and searches one in a few microseconds.
pub const RUN_BLOCK_BYTES: usize = 16 << 10;

/// Rows from which a statement sorts its new rows instead of inserting each. Sorting needs a temporary file.
pub const LOAD_ROWS_MIN: usize = 1024;

/// Bytes of ascending changes after which the store writes the following ones directly to a file. That needs several syncs.
pub const INGEST_BYTES_MIN: usize = 1 << 20;

/// Bytes by which the local ingestion of a large commit may lag behind its appends, which have 1 MiB each.
pub const STAGED_BYTES_MAX: u32 = 8 << 20;

/// Bytes of changes in a transaction. The log must receive them within [`LARGE_COMMIT_TIME_MAX`], which needs 75 MB/s.
pub const TRANSACTION_BYTES_MAX: u64 = 64 << 30;

/// The duration of a transaction. Until it ends, it keeps old row versions on disk.
pub const TRANSACTION_TIME_MAX: Duration = Duration::from_hours(1);

/// The time for the appends of a large transaction, which is the longest that the log server allows.
pub const LARGE_COMMIT_TIME_MAX: Duration = Duration::from_mins(15);

/// The time without progress after which another writer aborts a large commit. It exceeds a failover of the log.
pub const STALLED_COMMIT_TIME: Duration = Duration::from_secs(15);

/// Consecutive rejected appends after which a process claims the next one. A claim costs an append itself.
pub const LOSSES_MAX: u32 = 2;

/// Attempts to append a claim. Each follows a rejection at once, so the first usually succeeds.
pub const CLAIM_ATTEMPTS: u32 = 4;

/// The time for which other processes respect a claim. It covers catching up and sending [`APPEND_BYTES_MAX`].
pub const CLAIM_TIME: Duration = Duration::from_secs(1);

/// The time for which a commit with an unknown outcome is resolved, before it is reported as uncertain.
pub const RESOLVE_TIME_MAX: Duration = Duration::from_secs(30);

/// The time for which a single statement is retried after conflicts.
pub const RETRY_TIME_MAX: Duration = Duration::from_secs(30);

/// The conflicts after which a single statement makes the other writers of its process wait.
pub const SHARED_ATTEMPTS_MAX: u32 = 3;

/// Commits that wait for an append: one for each possible connection.
pub const WAITING_COMMITS_MAX: usize = 1024;

/// Keys of one table or index that a transaction remembers having read. Beyond it, the whole table counts as read.
pub const READ_KEYS_MAX: usize = 100_000;

/// Key ranges of one table or index that a transaction remembers. Validation compares each change with all of them.
pub const READ_RANGES_MAX: usize = 1000;

/// Rows that a transaction locks with `FOR UPDATE` or `FOR SHARE`. Their keys stay in memory, in about 100 MiB.
pub const LOCKED_ROWS_MAX: usize = 1_000_000;

/// Bytes of changes that the savepoints of a transaction may hold copies of.
pub const SAVEPOINT_BYTES_MAX: u64 = 256 << 20;

/// Foreign key values that a statement or transaction still has to check or cascade, at about 100 bytes each.
pub const PENDING_REFERENCES_MAX: usize = 4_000_000;

/// Rows that a point statement reads on the connection's thread, in about a millisecond.
pub const POINT_ROWS_MAX: usize = 1024;

/// Times that a point read yields under load before it sends its requests. With 16 clients, more do not raise the rate.
pub const GATHER_YIELDS: u32 = 16;

/// Rows of each scan of a short statement. Reading them takes a few milliseconds.
pub const SHORT_ROWS_MAX: u64 = 10_000;

/// Key ranges of one index scan, such as the elements of an `IN` list.
pub const SCAN_RANGES_MAX: usize = 65_536;

/// Rows of a batch.
pub const BATCH_ROWS: usize = 4096;

/// Bytes after which a batch of rows ends.
pub const BATCH_BYTES: usize = 4 << 20;

/// Bytes after which a batch of a scan ends. Each operator holds a few, and the allocator keeps freed ones for a second.
pub const SCAN_BATCH_BYTES: usize = 512 << 10;

/// Bytes of a `RETURNING` result, which is held until the statement has succeeded.
pub const RETURNED_BYTES_MAX: usize = 256 << 20;

/// Bytes of a line of `COPY` input. Escapes can double the size of a row.
pub const COPY_LINE_BYTES_MAX: usize = 2 * ROW_BYTES_MAX + 1024;

/// Cached statement plans of a database. Applications have a few hundred statements.
pub const PLANS_MAX: usize = 1024;

/// Time zones for which a planner is cached.
pub const PLANNERS_MAX: usize = 64;

/// Savepoints of a transaction. Applications nest a few, but JDBC's `autosave` creates one per statement.
pub const SAVEPOINTS_MAX: usize = 1024;

/// Bytes of a statement whose plan is cached.
pub const PLAN_SQL_BYTES_MAX: usize = 8 << 10;

/// Identity values that a process reserves at once. Unused values are lost when it ends.
pub const SEQUENCE_BLOCK_MAX: i64 = 1 << 16;

/// Rows from which a table gets a Parquet file. A smaller table is scanned in half a millisecond without one.
pub const COLUMNAR_ROWS_MIN: u64 = 2048;

/// Rows that a scan reads through an index, although the table has a Parquet file. They take a few dozen milliseconds.
pub const INDEXED_ROWS_MAX: u64 = 65_536;

/// The rows of a Parquet file, divided by those that a scan reads through an index in the same time.
pub const INDEXED_ROWS_DIVISOR: u64 = 50;

/// Rows that the order of joins assumes for a table that has more than [`SHORT_ROWS_MAX`], but no Parquet file yet.
pub const UNCOUNTED_ROWS: u64 = 1_000_000;

/// The rows of a Parquet file, divided by the changes after which it is written again. A changed row costs a scan as much as
/// several hundred unchanged ones.
pub const COLUMNAR_CHANGES_DIVISOR: u64 = 50;

/// A search index is updated once queries have read this many changed rows for each of its own rows. That takes about as long.
pub const SEARCH_DEMAND_FACTOR: usize = 4;

/// A search index is also updated, without any query, once this fraction of its rows has changed.
pub const SEARCH_CHANGES_DIVISOR: usize = 8;

/// Rows that a search may read by their keys, however small the index is.
pub const SEARCH_CHANGES_MIN: usize = 1024;

/// A vector index is rebuilt, instead of extended, once this fraction of its rows has been superseded.
pub const SEARCH_SUPERSEDED_DIVISOR: usize = 4;

/// A scan ignores a full-text index that proposes more than this fraction of the rows.
pub const SEARCH_MATCHES_DIVISOR: usize = 4;

/// Changed rows up to which a scan uses a Parquet file. It holds their keys in memory.
pub const COLUMNAR_CHANGES_MAX: usize = 1_000_000;

/// Decoded bytes after which a row group of a Parquet file ends. The writer and each thread of a scan hold a group in memory.
/// A file can have 32,767 groups, or about 128 GiB.
pub const COLUMNAR_GROUP_BYTES: usize = 4 << 20;

/// The memory limit of a query, divided by the size of a database's block cache. The default limit gives 128 MiB.
pub const BLOCK_CACHE_DIVISOR: u64 = 8;

/// Bytes of the LSM tree's journals that a process leaves to the next one, which replays them in a few milliseconds.
pub const JOURNAL_BYTES_MAX: u64 = 1 << 20;

/// Records by which a local copy may be behind another before it is replaced with a clone. Applying them takes about 0.1 s.
pub const CLONE_LAG_RECORDS: u64 = 30_000;

/// Seconds by which a local copy may be older than another. After [`HISTORY_DEFAULT`], it could need a rebuild.
pub const CLONE_AGE_SECONDS: i64 = 600;

/// Attempts to clone a local copy. One fails only if it coincides with the end of a flush or compaction.
pub const CLONE_ATTEMPTS: usize = 3;

/// Bytes of a memtable of the LSM tree.
pub const MEMTABLE_BYTES: u64 = 16 << 20;

/// Threads that flush and compact an LSM tree. With only two, one spins while the other compacts.
pub const TREE_THREADS: usize = 4;

/// Processes on one host that can have a database open. Each has its own copy of the LSM tree.
pub const STORES_MAX: usize = 64;

/// The default time for which `AS OF` can read earlier states.
pub const HISTORY_DEFAULT: Duration = Duration::from_hours(1);

/// The longest history, which keeps its arithmetic far from overflow.
pub const HISTORY_MAX: Duration = Duration::from_hours(10 * 366 * 24);

/// Keys that one step of background cleaning removes.
pub const SWEEP_KEYS: usize = 16_384;

/// The interval at which a query server relays change feeds, if no commit of its own does so earlier.
pub const RELAY_PAUSE: Duration = Duration::from_secs(1);

/// The interval at which a query server removes dropped tables, expired keys and old history.
pub const SWEEP_PAUSE: Duration = Duration::from_secs(20);

/// The difference between two clocks above which one of them is wrong. Synchronized clocks differ by milliseconds.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(10);

/// Keys of a Redis space that are read at once. A value can have 15 MiB, and a column of a batch 2 GiB.
pub const SPACE_BATCH_KEYS: usize = 128;

/// Reads of a key of a Redis space. Two are enough, unless its type changes between them.
pub const SPACE_READS_MAX: usize = 8;

/// Characters of a `char(n)` column. Every value is padded to this length, so a batch of 8,192 rows takes at most 80 MiB.
pub const CHAR_LENGTH_MAX: u32 = 10_240;

/// Bytes of an RDF object that an index holds in full. With the other terms of a quad, it must fit in [`KEY_BYTES_MAX`].
pub const INDEXED_OBJECT_BYTES_MAX: usize = 512;

/// Digits of a `numeric` column. They fit in 128 bits.
pub const NUMERIC_DIGITS_MAX: u8 = 38;

/// Digits of a `numeric` without a declared precision. They fit in 256 bits.
pub const WIDE_NUMERIC_DIGITS: usize = 76;

/// Decimal places of a `numeric` without a declared scale.
pub const WIDE_NUMERIC_SCALE: u8 = 44;

/// Schema categories of a database. Every commit looks at each of them.
pub const CATEGORIES_MAX: usize = 100;

/// Arrows and equations of a schema category. A commit that changes one of its tables looks at each of them.
pub const CATEGORY_RULES_MAX: usize = 1000;

/// Arrows of a path in an equation. Checking a path recurses once for each.
pub const PATH_ARROWS_MAX: usize = 16;

/// Counterexamples that `VERIFY SCHEMA` returns for each rule without `LIMIT`. They fit on a screen.
pub const COUNTEREXAMPLES_DEFAULT: usize = 10;

/// Counterexamples for each rule. With [`CATEGORY_RULES_MAX`], a result has at most a million rows in memory.
pub const COUNTEREXAMPLES_MAX: usize = 1000;

/// Steps of a migration. Each can rewrite a table.
pub const MIGRATION_STEPS_MAX: usize = 100;

/// Bytes of each commit in which a change of definitions stages its rows. Other writers wait for it for some milliseconds.
pub const STAGING_BYTES: u64 = 1 << 20;

/// Changed rows in a round of catching up, up to which the cutover follows. It blocks writers for about as many.
pub const CUTOVER_CHANGES_MAX: u64 = 1000;

/// Rounds of catching up, after which the cutover follows even if the writers are faster.
pub const CATCH_UP_ROUNDS_MAX: usize = 8;

/// Migrations that a category remembers. At 300 bytes for each step, they fit in [`ROW_BYTES_MAX`].
pub const MIGRATIONS_KEPT: usize = 100;

/// Vertex tables or edge tables of a property graph, and columns of one of its lists. Cypher loads all tables.
pub const GRAPH_TABLES_MAX: usize = COLUMNS_MAX;

/// Bytes of a property's value that an index holds in full. It holds the hash of a longer one.
pub const INDEXED_PROPERTY_BYTES_MAX: usize = 512;

/// Bytes of a Cypher or SPARQL query that is first tried without waiting for analytical queries. Planning it takes at most a
/// few milliseconds.
pub const SMALL_QUERY_BYTES_MAX: usize = 4 << 10;

/// Steps of that attempt, or of each of its pipelines. They take a few milliseconds.
pub const SMALL_QUERY_STEPS_MAX: usize = 20_000;

/// The time after which that attempt ends in any case. A step takes milliseconds if its values are large.
pub const SMALL_QUERY_TIME_MAX: Duration = Duration::from_secs(2);

/// Bytes of memory for that attempt, and of its result.
pub const SMALL_QUERY_MEMORY_BYTES: usize = 4 << 20;

/// Values of a foreign key that a bulk load remembers to have checked. They take about 4 MiB.
pub const CHECKED_VALUES_MAX: usize = 200_000;

/// Bytes of such a value. An integer has at most 9, and a longer value is checked each time.
pub const CHECKED_VALUE_BYTES: usize = 16;

/// Changed nodes, relationships or terms that any copy of a graph or RDF store in memory tolerates. Reading them takes a few
/// milliseconds.
pub const IMAGE_CHANGES_MIN: usize = 1000;

/// The rows of such a copy, divided by the further changes that it tolerates. A changed node costs a search about a hundred
/// times as much as another, and a graph has tens of relationships for each node.
pub const IMAGE_CHANGES_DIVISOR: usize = 500;

/// Entries that queries read from the table of an RDF store before it is copied to memory. They take about 20 ms.
pub const RDF_IMAGE_READS_MIN: usize = 20_000;

/// Bytes of that copy for each further entry that they read before it is built again. They then spend as much time as the build.
pub const RDF_IMAGE_BYTES_PER_READ: usize = 32;

/// Entries that take as long to read as the start of a range.
pub const RANGE_START_ENTRIES: usize = 16;

/// The default time between the commits of an Iceberg table. With the time for a commit, the lag stays below 10 s.
pub const ICEBERG_COMMIT_INTERVAL: Duration = Duration::from_secs(5);

/// The default time for which a reader can use a replaced snapshot of an Iceberg table: 720 snapshots at the default interval.
pub const ICEBERG_SNAPSHOT_RETENTION: Duration = Duration::from_hours(1);

/// The shortest commit interval of an Iceberg table. A commit takes six requests to an object store.
pub const ICEBERG_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The longest commit interval and snapshot retention of an Iceberg table.
pub const ICEBERG_DURATION_MAX: Duration = Duration::from_hours(365 * 24);

/// The time between the reads of the catalog with which a query server finds new and dropped Iceberg tables.
pub const ICEBERG_CATALOG_PAUSE: Duration = Duration::from_secs(2);

/// The time between the cleanups of an Iceberg table, which list all of its files. It is also the longest backoff after a failure.
pub const ICEBERG_CLEANUP_PAUSE: Duration = Duration::from_mins(1);

/// The Iceberg tables that a query server updates concurrently. Each may hold two data files in memory.
pub const ICEBERG_EXPORTS_MAX: usize = 4;

/// The attempts of `REFRESH ICEBERG TABLE`. Each failed attempt means that another process has committed.
pub const ICEBERG_ATTEMPTS_MAX: usize = 16;

/// The modules of a database. A process compiles all of them together, after each change of the catalog.
pub const MODULES_MAX: usize = 100;

/// The bytes of a module's source: about 5,000 lines. The catalog entry holds two versions, as JSON.
pub const MODULE_BYTES_MAX: usize = 256 << 10;

/// The jobs, transforms, actors and supervisors of a database. Each can occupy a thread of a query server.
pub const BACKGROUND_ROUTINES_MAX: usize = 32;

/// The rounds of triggers of one statement. Each round handles the changes of the previous one, so this stops endless recursion.
pub const TRIGGER_ROUNDS_MAX: usize = 16;

/// The bytes of the old and new rows that wait in memory for one round of triggers.
pub const TRIGGER_BYTES_MAX: usize = 64 << 20;

/// The time for all triggers of one statement. A point statement has no other time limit.
pub const TRIGGER_TIME_MAX: Duration = Duration::from_mins(1);

const _: () = assert!(2 * 6 * MODULE_BYTES_MAX < ROW_BYTES_MAX);
const _: () = assert!(SHORT_ROWS_MAX < INDEXED_ROWS_MAX);
const _: () =
    assert!(STAGING_BYTES + ((ROW_BYTES_MAX + 2 * KEY_BYTES_MAX) as u64) < APPEND_BYTES_MAX);
const _: () = assert!(APPEND_BYTES_MAX < BUFFERED_BYTES_MAX);
const _: () = assert!(((ROW_BYTES_MAX + KEY_BYTES_MAX) as u64) < APPEND_BYTES_MAX);

/// The nesting of a `jsonb` constant that an index looks up. Each level takes a frame of the stack.
pub const KEY_DEPTH_MAX: usize = 64;
