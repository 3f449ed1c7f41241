//! The limits of Iceberg tables.

/// The size at which a data file of a log is closed. A file is built in memory and uploaded with one request.
pub const LOG_FILE_BYTES: u64 = 64 << 20;

/// The size at which a data file of a database table is closed. It is smaller, because one changed row rewrites its whole file.
pub const TABLE_FILE_BYTES: u64 = 16 << 20;

/// The compressed size of a row group, which the writer buffers in addition to its file.
pub const ROW_GROUP_BYTES: usize = 16 << 20;

/// The size of a file that is read into memory. A data file exceeds its target by at most one batch of rows.
pub const FILE_BYTES_MAX: usize = 1 << 30;

/// The number of small files of a partition from which they are merged.
pub const MERGE_FILES_MIN: usize = 8;

/// The data files of a table: at least 3 TiB of a log. The writer keeps up to 4 KiB in memory for each.
pub const DATA_FILES_MAX: usize = 100_000;

/// The entries of a manifest. Each commit rewrites the one manifest that is not full.
pub const MANIFEST_ENTRIES_MAX: usize = 128;

/// The leading columns that have statistics in manifests. Each adds up to 150 bytes to an entry.
pub const METRICS_COLUMNS_MAX: usize = 32;

/// The size of a metadata file, which each commit rewrites: about 10,000 snapshots. Older snapshots expire early to stay below it.
pub const METADATA_BYTES_MAX: usize = 8 << 20;

/// The metadata files that are kept, for readers that have just resolved the current version.
pub const METADATA_FILES_MAX: u64 = 32;

/// The Iceberg tables of a cluster. A query server lists the metadata of each one in every commit interval.
pub const TABLES_MAX: usize = 1000;

/// The length of a table name, which may become a directory name.
pub const NAME_BYTES_MAX: usize = 128;

/// The length of a location. With the file names, it stays below the 1,024 bytes of an S3 key.
pub const LOCATION_BYTES_MAX: usize = 900;

/// The size of the rows that wait in memory while the data file of another period is open. Each period then gets a file.
pub const WAITING_BYTES_MAX: usize = 128 << 20;
