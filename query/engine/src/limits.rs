//! The limits of the query engine, each with its unit and derivation.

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

/// Runs of a query whose records do not fit their columns. Each run looks at twice as many records as the last one before it gives
/// up, so this many are enough for 2^40.
pub const RUNS_MAX: usize = 40;

/// Names in any case that are found for the columns of one statement.
pub const NAMES_MAX: usize = 256;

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

/// Maximum size in bytes of one row or JSON value of a file, and of a decoded batch of a log. Each must fit in memory.
pub const DOCUMENT_BYTES_MAX: u64 = 1 << 30;

/// Number of rows from which the format, the delimiter and the header of a file are detected. Splitting them with each
/// candidate delimiter takes about a millisecond.
pub const SNIFFED_ROWS: usize = 1000;

/// Maximum number of rows that are searched for the header. Titles and comments take a few dozen lines at most.
pub const TITLE_ROWS_MAX: usize = 100;

/// Maximum number of cells in a row of delimited text: four times the columns of an Excel sheet.
pub const ROW_CELLS_MAX: usize = 1 << 16;

/// Size in bytes of the blocks that `COPY` compresses and uploads. It is above the 5 MiB that S3 requires of a part.
pub const EXPORT_BLOCK_BYTES: usize = 8 << 20;

/// Maximum size in bytes of a file that `COPY` moves within an object store by copying it there. S3 allows 5 GB.
pub const RENAME_BYTES_MAX: u64 = 4 << 30;

/// Maximum length in bytes of an id in syslog's structured data, which every key repeats. RFC 5424 allows 32.
pub const SYSLOG_ID_BYTES_MAX: usize = 256;

/// Bytes of what is kept about the records of a log: a thousand times what a log of 500 fields needs.
pub const RECALL_BYTES_MAX: u64 = 16 << 20;

/// Bytes of records that are searched for a column that no record had so far: a second or two.
pub const SEARCH_BYTES_MAX: usize = 1 << 30;

/// Streams of such a search.
pub const SEARCH_STREAMS: usize = 4;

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
