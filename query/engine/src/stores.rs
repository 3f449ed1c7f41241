//! Object stores that statements refer to by URL: `s3://bucket/…`, `gs://bucket/…`, `az://container/…`.
//!
//! A store's client is created on first use, with the same credentials and timeouts as for tiering.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::object_store::ObjectStoreRegistry;
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use pyralog_objects::StoreConfig;
use url::{Position, Url};

use crate::bridge::SharedCell;

/// The object store clients of a session, by their URLs without the path. `DataFusion`'s own registry also omits the user name, which
/// is the container in `abfss://container@account.dfs.core.windows.net`.
#[derive(Debug, Default)]
pub(crate) struct Stores(SharedCell<BTreeMap<String, Arc<dyn ObjectStore>>>);

impl ObjectStoreRegistry for Stores {
    fn register_store(
        &self,
        url: &Url,
        store: Arc<dyn ObjectStore>,
    ) -> Option<Arc<dyn ObjectStore>> {
        let mut replaced = None;
        self.0.change(|all| replaced = all.insert(url[..Position::BeforePath].to_owned(), store));
        replaced
    }

    fn get_store(&self, url: &Url) -> Result<Arc<dyn ObjectStore>> {
        let root = &url[..Position::BeforePath];
        if let Some(known) = self.0.read(|all| all.get(root).cloned()) {
            return Ok(known);
        }
        let store: Arc<dyn ObjectStore> = match root {
            "file://" => Arc::new(LocalFileSystem::new()),
            _ => StoreConfig::from_environment(root).connect()?,
        };
        self.register_store(url, Arc::clone(&store));
        Ok(store)
    }
}

/// Returns whether a table name is an object store URL.
pub(crate) fn is_url(name: &str) -> bool {
    name.contains("://")
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[test]
    fn each_container_of_an_account_has_its_own_client() {
        let url = |name| Url::parse(&format!("abfss://{name}@a.dfs.core.windows.net/x")).unwrap();
        let stores = Stores::default();
        let raw: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        stores.register_store(&url("raw"), Arc::clone(&raw));
        assert!(stores.register_store(&url("clean"), Arc::new(InMemory::new())).is_none());
        assert!(Arc::ptr_eq(&stores.get_store(&url("raw")).unwrap(), &raw));
    }
}
