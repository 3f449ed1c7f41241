//! The group members or transactions of a connection, by the ids with which the client refers to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Mutex;

use super::fault::Fault;
use crate::limits::HANDLES_MAX;

/// A value that one request at a time uses. The request takes the value out and puts it back when it has succeeded, so a request
/// that is cancelled or killed halfway leaves `None` instead of a value in an unknown state.
pub(super) type Handle<T> = Arc<Mutex<Option<T>>>;

/// A bounded table of handles.
pub(super) struct Handles<T>(Mutex<BTreeMap<String, Handle<T>>>);

impl<T> Default for Handles<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Handles<T> {
    /// Adds a value and returns its id. The id is random, so that it means nothing on the client's next connection.
    pub(super) async fn insert(&self, value: T, plural: &str) -> Result<String, Fault> {
        let mut all = self.0.lock().await;
        if all.len() >= HANDLES_MAX {
            // A client need not release a handle that has lost its value.
            all.retain(|_, handle| !handle.try_lock().is_ok_and(|value| value.is_none()));
        }
        if all.len() >= HANDLES_MAX {
            return Err(Fault::new(
                -32019,
                format!("a connection can have {HANDLES_MAX} {plural}"),
            ));
        }
        let random = getrandom::u64().map_err(|error| Fault::new(-32603, error.to_string()))?;
        let id = format!("{random:016x}");
        all.insert(id.clone(), Arc::new(Mutex::new(Some(value))));
        Ok(id)
    }

    pub(super) async fn get(&self, id: &str) -> Option<Handle<T>> {
        self.0.lock().await.get(id).cloned()
    }

    pub(super) async fn remove(&self, id: &str) -> Option<Handle<T>> {
        self.0.lock().await.remove(id)
    }
}
