//! File I/O: direct I/O for large and frequently used data, sparse files whose length only grows, whole-file operations
//! for metadata, and locks.

pub mod blocking;

pub(crate) mod descriptors;
mod direct;
pub(crate) mod host;
mod lock;
mod small;
mod sparse;
pub(crate) mod temporary;

pub use direct::{DirectFile, REOPEN, Sync};
pub use lock::FileLock;
pub use small::{
    Entry, append, create_dir_all, exists, free_space, list_dir, read_small, remove_dir_all,
    remove_file, rename, sync_dir, write_over, write_small_atomic,
};
pub use sparse::{ExtendError, SparseFile};
pub use temporary::is_temporary;
