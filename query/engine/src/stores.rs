//! Object stores that statements refer to by URL: `s3://bucket/…`, `gs://bucket/…`, `az://container/…`.
//!
//! A store's client is created on first use, and configured by the environment variables that its provider's tools use.

use std::sync::Arc;

use datafusion::common::{DataFusionError, Result};
use datafusion::execution::object_store::{DefaultObjectStoreRegistry, ObjectStoreRegistry};
use object_store::{ObjectStore, parse_url_opts};
use url::Url;

/// The prefixes of the environment variables that configure object stores.
const PREFIXES: [&str; 3] = ["AWS_", "GOOGLE_", "AZURE_"];

/// The object store clients of a session, by URL.
#[derive(Debug, Default)]
pub(crate) struct Stores(DefaultObjectStoreRegistry);

impl ObjectStoreRegistry for Stores {
    fn register_store(
        &self,
        url: &Url,
        store: Arc<dyn ObjectStore>,
    ) -> Option<Arc<dyn ObjectStore>> {
        self.0.register_store(url, store)
    }

    fn get_store(&self, url: &Url) -> Result<Arc<dyn ObjectStore>> {
        if let Ok(known) = self.0.get_store(url) {
            return Ok(known);
        }
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok()?;
            let is_relevant = PREFIXES.iter().any(|prefix| name.starts_with(prefix));
            is_relevant.then(|| Some((name.to_lowercase(), value.into_string().ok()?)))?
        });
        let (store, _) = parse_url_opts(url, variables)
            .map_err(|error| DataFusionError::ObjectStore(Box::new(error)))?;
        let store: Arc<dyn ObjectStore> = Arc::from(store);
        self.0.register_store(url, Arc::clone(&store));
        Ok(store)
    }
}

/// Returns whether a table name is an object store URL.
pub(crate) fn is_url(name: &str) -> bool {
    name.contains("://")
}
