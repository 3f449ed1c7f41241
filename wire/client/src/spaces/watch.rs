//! Watches the keys of a key-value space for changes by reading its log.

use pyralog_wire::resp::{COPY_HEADER, FLUSH_KEY, key_of_record};

use super::Space;
use crate::config::{ConsumerConfig, StartFrom};
use crate::consumer::Consumer;
use crate::error::ClientError;
use crate::fetched::FetchedRecord;

/// A change to a key. Changes to the elements of a collection are not reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// The key received a value or a new time to live.
    Set(Vec<u8>),
    /// The key was deleted or evicted, or has expired.
    Removed(Vec<u8>),
    /// All keys of a partition were deleted.
    Flushed,
}

/// A watcher that receives the key changes of a key-value space.
#[derive(Debug)]
pub struct KeyWatcher(Consumer);

impl Space {
    /// Creates a watcher for all changes that happen after this call returns.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn watch(&self) -> Result<KeyWatcher, ClientError> {
        let config = ConsumerConfig { from: StartFrom::Latest, ..ConsumerConfig::default() };
        self.client.consumer_of(&self.log(), &[].into(), &config).await.map(KeyWatcher)
    }
}

impl KeyWatcher {
    /// Waits for the next changes. The changes of each key arrive in order. Dropping the future loses no changes.
    ///
    /// # Errors
    /// Fails like [`Consumer::next`]. [`ClientError::OutOfRange`] means that changes were missed, because the log of an
    /// in-memory space retains only a short history.
    pub async fn changes(&mut self) -> Result<Vec<KeyChange>, ClientError> {
        let change = |record: FetchedRecord<'_>| match (record.key?, record.value) {
            _ if record.headers.first(COPY_HEADER).is_some() => None,
            (FLUSH_KEY, _) => Some(KeyChange::Flushed),
            (key, Some(_)) => Some(KeyChange::Set(key_of_record(key)?.to_vec())),
            (key, None) => Some(KeyChange::Removed(key_of_record(key)?.to_vec())),
        };
        loop {
            let batch = self.0.next().await?.ok_or(ClientError::Closed)?;
            let changes: Vec<_> = batch.records().filter_map(change).collect();
            if !changes.is_empty() {
                return Ok(changes);
            }
        }
    }
}
