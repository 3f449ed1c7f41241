//! The log's interface to the object store for closed segments: put, ranged get, length, list and delete.
//!
//! This module only defines a trait, so that the log depends on neither the network nor Tokio. The production backend
//! is the crate `pyralog-store`, and tests use [`memory`]. Every future belongs to the core that created it and may be
//! dropped at any time. A dropped request may or may not take effect, like one that failed with a retryable error. An
//! object is written once, as a whole, and never modified. It exists under its key only after [`Upload::finish`] has
//! resolved.

use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;

use crate::ids::Timestamp;

pub mod memory;

/// The future of a request to the object store.
pub type RemoteFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, RemoteError>> + 'a>>;

/// An object store. Each instance is used by one core, but its backend may serve several. Keys are relative to the
/// store's prefix, and their components are separated by `/`.
pub trait RemoteStore {
    /// Returns the store's name for messages, which is its URL without secrets.
    fn name(&self) -> &str;

    /// Starts an upload. Once the upload is finished, the new object replaces any existing object with the same key.
    fn put<'a>(&'a self, key: &'a str) -> RemoteFuture<'a, Box<dyn Upload>>;

    /// Reads exactly this byte range of an object. Fails with [`RemoteErrorKind::ShortRead`] if the object ends
    /// earlier.
    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> RemoteFuture<'a, Vec<u8>> {
        self.get_into(key, range, Vec::new())
    }

    /// Reads like [`Self::get`], but reuses `memory` as the buffer if the store can, to avoid the page faults of a new
    /// allocation. The content of `memory` is ignored.
    fn get_into<'a>(
        &'a self,
        key: &'a str,
        range: Range<u64>,
        memory: Vec<u8>,
    ) -> RemoteFuture<'a, Vec<u8>>;

    /// Returns the length of an object, or `None` if it does not exist.
    fn length<'a>(&'a self, key: &'a str) -> RemoteFuture<'a, Option<u64>>;

    /// Lists the objects under `prefix`, which must end with `/`, in any order.
    fn list<'a>(&'a self, prefix: &'a str) -> RemoteFuture<'a, Box<dyn Listing>>;

    /// Deletes an object. Deleting an object that does not exist succeeds.
    fn delete<'a>(&'a self, key: &'a str) -> RemoteFuture<'a, ()>;
}

/// An upload in progress. If it is dropped before [`Upload::finish`], no object is created, but uploaded parts may use
/// space until the store cleans them up.
pub trait Upload {
    /// Appends bytes to the object. Resolves when the store is ready for more.
    fn write(&mut self, bytes: Vec<u8>) -> RemoteFuture<'_, ()>;

    /// Completes the upload. Resolves when the object exists under its key and is durable.
    fn finish(self: Box<Self>) -> RemoteFuture<'static, ()>;

    /// Aborts the upload and deletes the parts that were written.
    fn abort(self: Box<Self>) -> RemoteFuture<'static, ()>;
}

/// A paginated listing of objects.
pub trait Listing {
    /// Returns the next page of objects, which is empty at the end of the listing.
    fn next(&mut self) -> RemoteFuture<'_, Vec<RemoteObject>>;
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteObject {
    /// The object's key, in the form that the other calls accept.
    pub key: String,
    /// The object's length, in bytes.
    pub bytes: u64,
    /// The time when the object was written, according to the store's clock.
    pub modified: Timestamp,
}

/// The kind of a request to the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operation {
    /// A call to [`RemoteStore::put`].
    Put,
    /// A call to [`Upload::write`].
    Write,
    /// A call to [`Upload::finish`].
    Finish,
    /// A call to [`Upload::abort`].
    Abort,
    /// A call to [`RemoteStore::get`].
    Get,
    /// A call to [`RemoteStore::length`].
    Length,
    /// A call to [`RemoteStore::list`] or [`Listing::next`].
    List,
    /// A call to [`RemoteStore::delete`].
    Delete,
}

impl Operation {
    /// All operations.
    pub const ALL: [Self; 8] = [
        Self::Put,
        Self::Write,
        Self::Finish,
        Self::Abort,
        Self::Get,
        Self::Length,
        Self::List,
        Self::Delete,
    ];

    /// Returns the verb that describes the operation in error messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Put => "beginning",
            Self::Write => "writing",
            Self::Finish => "finishing",
            Self::Abort => "aborting the upload of",
            Self::Get => "reading",
            Self::Length => "looking up",
            Self::List => "listing",
            Self::Delete => "deleting",
        }
    }
}

/// The kind of an object store failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteErrorKind {
    /// The store is unresponsive or overloaded, or the connection failed. A retry may succeed.
    Unavailable,
    /// The object does not exist.
    Missing,
    /// The object ends before the requested range does.
    ShortRead,
    /// Authentication or authorization failed. An operator must fix the credentials or permissions.
    Denied,
    /// Any other failure that a retry does not fix.
    Refused,
}

/// A failed request to the object store. The request may have partially taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct RemoteError {
    /// The operation that failed.
    pub operation: Operation,
    /// The object key, or the prefix of a listing.
    pub key: String,
    /// The kind of failure.
    pub kind: RemoteErrorKind,
    /// The error message from the store.
    pub problem: String,
}

impl RemoteError {
    /// Creates an error.
    #[must_use]
    pub fn new(
        operation: Operation,
        key: &str,
        kind: RemoteErrorKind,
        problem: impl Into<String>,
    ) -> Self {
        Self { operation, key: key.to_owned(), kind, problem: problem.into() }
    }

    /// Returns whether the same request may succeed later without operator action.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        matches!(self.kind, RemoteErrorKind::Unavailable)
    }
}

impl fmt::Display for RemoteError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operation, key, kind, problem } = self;
        let advice = match kind {
            RemoteErrorKind::Unavailable => "the request will be retried",
            RemoteErrorKind::Missing => {
                "the object was deleted externally, or tier.url names another location"
            }
            RemoteErrorKind::ShortRead => "the object was overwritten externally",
            RemoteErrorKind::Denied => "check the credentials and permissions",
            RemoteErrorKind::Refused => "check tier.url and the store",
        };
        let operation = operation.name();
        write!(formatter, "the object store failed while {operation} {key}: {problem} ({advice})")
    }
}
