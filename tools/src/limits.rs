//! The limits of the command line, each with its unit and derivation.
//!
//! This module does not repeat the protocol and log limits. They are defined in `pyralog_wire::limits` and
//! `pyralog_log::limits`.

/// Maximum size of a configuration file, in bytes. The default file with all its comments is under 8 KiB, so a file a
/// hundred times larger is not a configuration file.
pub(crate) const CONFIG_FILE_BYTES_MAX: u64 = 1 << 20;

/// Minimum length of a new password, in bytes, as required by NIST SP 800-63B. Generated passwords have 32 bytes.
pub(crate) const PASSWORD_BYTES_MIN: usize = 8;

/// Validity of the certificate authority (CA) that `tls init` creates, in days. It is twenty years, because a new CA
/// certificate must be distributed to every client.
pub(crate) const AUTHORITY_DAYS: u64 = 7305;

/// Maximum edit distance between an unknown setting key and the known key that is suggested in its place. A distance of
/// three covers a transposition plus a missing letter. At a distance of four, unrelated short keys would match each
/// other.
pub(crate) const SUGGESTION_DISTANCE_MAX: usize = 3;

/// Bytes read from an input file or standard input at a time. The size is large enough that the copy from the page
/// cache dominates the system call overhead, and small enough to fit in the L2 cache.
pub(crate) const READ_BYTES: usize = 256 * 1024;

/// Number of bytes at the start of an input file that `produce` examines before it sends anything. Most files that are
/// saved by hand are smaller than this.
pub(crate) const HEAD_BYTES: usize = 1 << 20;

/// Number of [`READ_BYTES`] chunks that `produce` reads ahead, which is enough for reading and sending to overlap.
pub(crate) const READ_AHEAD_CHUNKS_MAX: usize = 4;

/// Bytes buffered for standard output before they are written. The size has the same derivation as `READ_BYTES`.
pub(crate) const WRITE_BYTES: usize = 256 * 1024;

/// Maximum value of `produce --rate`, in records per second. At a higher rate, the interval between records would be
/// less than a nanosecond.
pub(crate) const RATE_RECORDS_MAX: u64 = 1_000_000_000;

/// Maximum value of `quickstart --records`. At 180 bytes per record this is 90 GB; larger runs belong in the load
/// generator.
pub(crate) const QUICKSTART_RECORDS_MAX: u64 = 500_000_000;

/// Maximum number of partitions that `quickstart` creates: one per core of a small machine.
pub(crate) const QUICKSTART_PARTITIONS_MAX: u32 = 4;

/// Seconds between progress lines when standard error is not a terminal. This keeps the log of a long run short but
/// still shows progress.
pub(crate) const PROGRESS_LINE_SECONDS: u64 = 2;

/// Maximum duration of the write probe of `doctor`, in milliseconds. In this time a fast disk completes all samples,
/// and a slow disk completes a few dozen.
pub(crate) const DOCTOR_PROBE_MS_MAX: u64 = 800;

/// Maximum number of samples in the write probe of `doctor`. With 1000 samples, the p99 is based on the ten slowest.
pub(crate) const DOCTOR_PROBE_SAMPLES_MAX: usize = 1000;

/// Maximum number of ids that `id next` issues at once, which is the client's limit per call.
pub(crate) const IDS_MAX: u32 = pyralog_client::limits::IDS_PER_CALL_MAX;

/// Maximum count of numbers that `obelisk next` issues at once, which is the limit per request.
pub(crate) const NUMBERS_MAX: u32 = pyralog_client::limits::COUNTER_LEASE_MAX;

/// Maximum value that `obelisk raise` accepts. It is 2^63, which leaves another 2^63 numbers for the counter to issue.
pub(crate) const COUNTER_VALUE_MAX: u64 = pyralog_seq::limits::VALUE_MAX;

/// Maximum size of the HTTP response that `obelisk stat` reads, in bytes. 256 shards need about 100 KiB, and 4096
/// partitions about 1 MiB.
pub(crate) const STATUS_BYTES_MAX: u64 = 16 << 20;

/// Number of bytes of a segment that `inspect` reads at a time. With this read-ahead, commit marks and small write
/// groups need no system calls of their own.
pub(crate) const INSPECT_READ_BYTES: usize = 1 << 20;

/// Maximum size of a checkpoint, list, index or key index that `inspect` reads, in bytes. The largest possible file is
/// a segment's key index, with 16 bytes for each of 64 million keys.
pub(crate) const SMALL_FILE_BYTES_MAX: usize = 1 << 30;

/// Size in bytes at which a backup starts a new file. A large partition then needs few files, and an interrupted backup
/// rereads little data when it resumes.
pub(crate) const BACKUP_FILE_BYTES: u64 = 256 << 20;

/// Maximum size of a backup manifest, in bytes. At 180 bytes per entry, it fits a million files.
pub(crate) const BACKUP_MANIFEST_BYTES_MAX: usize = 192 << 20;

/// Maximum amount by which the timestamp of an issued id can exceed the end time of a backup, in milliseconds. An id
/// slot can run `AHEAD_MS_MAX` ahead of the id clock, and the id clock can run `BACK_MS_MAX` ahead of a system clock
/// that was set back. A smaller margin could cause duplicate ids.
pub(crate) const BACKUP_ID_MARGIN_MS: u64 =
    pyralog_seq::limits::AHEAD_MS_MAX + pyralog_seq::clock::BACK_MS_MAX;

/// Maximum number of keys that `migrate redis` names when it cannot copy them. Further keys are only counted.
pub(crate) const MIGRATE_PROBLEMS_MAX: usize = 100;

/// Maximum length of the name of a model, in bytes. Hugging Face allows 96 each for the owner and the repository.
pub(crate) const MODEL_NAME_BYTES_MAX: usize = 200;

/// Maximum number of files in a model. The largest public models have a few hundred shards.
pub(crate) const MODEL_FILES_MAX: usize = 10_000;

/// Maximum length of a path within a model, in bytes. The manifest of [`MODEL_FILES_MAX`] such paths fits in one record.
pub(crate) const MODEL_PATH_BYTES_MAX: usize = 300;

/// Maximum size of all tags of a version, in bytes. Every `model` command reads the tags of all versions.
pub(crate) const MODEL_TAG_BYTES_MAX: usize = 16 << 10;

/// Maximum size of the index of a model's shards, in bytes. It has about 100 bytes for each tensor.
pub(crate) const MODEL_INDEX_BYTES_MAX: u64 = 100_000_000;

/// Bytes of a model's file in one record. An import resumes by counting such records, so the size is part of the format.
pub(crate) const MODEL_CHUNK_BYTES: usize = 2 << 20;

/// Maximum size of Hugging Face's description of a model, in bytes. It includes the metadata of the model card.
pub(crate) const HUB_LISTING_BYTES_MAX: usize = 32 << 20;

/// Maximum time that a download waits for its next bytes, in seconds. A mirror may first have to fetch the file.
pub(crate) const HUB_SILENCE_SECONDS_MAX: u64 = 120;

/// Maximum number of bytes read from a lock file.
pub(crate) const LOCK_BYTES_MAX: usize = 32;

const _: () = assert!(READ_BYTES.is_power_of_two() && WRITE_BYTES.is_power_of_two());
const _: () = assert!(DOCTOR_PROBE_SAMPLES_MAX >= 100, "a p99 needs a hundred samples");
