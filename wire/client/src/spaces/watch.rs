//! Which keys of a space change, as its log tells.

use pyralog_wire::resp::{FLUSH_KEY, key_of_record};

use super::Space;
use crate::config::{ConsumerConfig, StartFrom};
use crate::consumer::Consumer;
use crate::error::ClientError;
use crate::fetched::FetchedRecord;

/// What has happened to a key. A change of the elements of a collection is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// It has got a value, or another time to live.
    Set(Vec<u8>),
    /// It was deleted or evicted, or has expired.
    Removed(Vec<u8>),
    /// All keys of a partition were deleted.
    Flushed,
}

/// Follows the changes of a space.
#[derive(Debug)]
pub struct KeyWatcher(Consumer);

impl Space {
    /// Follows the changes that come after this call has returned.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn watch(&self) -> Result<KeyWatcher, ClientError> {
        let config = ConsumerConfig { from: StartFrom::Latest, ..ConsumerConfig::default() };
        self.client.consumer_of(&self.log(), &[].into(), &config).await.map(KeyWatcher)
    }
}

impl KeyWatcher {
    /// Waits for changes. Those of one key come in their order. Dropping the future loses none.
    ///
    /// # Errors
    /// As [`Consumer::next`]. With [`ClientError::OutOfRange`] some were missed: the log of a space in memory is short.
    pub async fn changes(&mut self) -> Result<Vec<KeyChange>, ClientError> {
        let change = |record: FetchedRecord<'_>| match (record.key?, record.value) {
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
