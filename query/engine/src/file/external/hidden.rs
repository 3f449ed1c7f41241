//! Hides markers such as `_SUCCESS`, checksums and unfinished files from the listings of `DataFusion`, which would take them for data.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::catalog::Session;
use datafusion::common::{Result, internal_err};
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::execution::object_store::ObjectStoreRegistry;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{SessionState, SessionStateBuilder};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _, future};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as StoreResult,
};
use url::Url;

use crate::file::location::is_visible;

/// Returns a state whose stores list only [visible](is_visible) files.
pub(super) fn without_hidden_files<'s>(
    state: &'s dyn Session,
    locations: &[ListingTableUrl],
) -> Result<Cow<'s, SessionState>> {
    let Some(state) = state.as_any().downcast_ref::<SessionState>() else {
        return internal_err!("an external table needs the state of a session");
    };
    // Building a state is slow for a short query, and a single file is not listed.
    if locations.iter().all(|it| it.scheme() == "file" && !it.is_collection()) {
        return Ok(Cow::Borrowed(state));
    }
    let object_store_registry =
        Arc::new(Stores(Arc::clone(&state.runtime_env().object_store_registry)));
    let runtime = RuntimeEnv { object_store_registry, ..RuntimeEnv::clone(state.runtime_env()) };
    let state = SessionStateBuilder::new_from_existing(state.clone());
    Ok(Cow::Owned(state.with_runtime_env(Arc::new(runtime)).build()))
}

#[derive(Debug)]
struct Stores(Arc<dyn ObjectStoreRegistry>);

impl ObjectStoreRegistry for Stores {
    fn register_store(
        &self,
        url: &Url,
        store: Arc<dyn ObjectStore>,
    ) -> Option<Arc<dyn ObjectStore>> {
        self.0.register_store(url, store)
    }

    fn get_store(&self, url: &Url) -> Result<Arc<dyn ObjectStore>> {
        Ok(Arc::new(Store(self.0.get_store(url)?)))
    }
}

#[derive(Debug)]
struct Store(Arc<dyn ObjectStore>);

impl fmt::Display for Store {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

fn is_listed(file: &ObjectMeta, directory: Option<&Path>) -> bool {
    let start = directory.map_or(0, |it| it.parts().count());
    // Some programs mark a directory with an empty file.
    let is_data =
        file.size > 0 && !file.location.filename().is_some_and(|it| it.starts_with("README"));
    is_data && file.location.parts().skip(start).all(|it| is_visible(it.as_ref()))
}

#[async_trait]
impl ObjectStore for Store {
    fn list(&self, directory: Option<&Path>) -> BoxStream<'static, StoreResult<ObjectMeta>> {
        let (files, directory) = (self.0.list(directory), directory.cloned());
        files.try_filter(move |it| future::ready(is_listed(it, directory.as_ref()))).boxed()
    }

    async fn list_with_delimiter(&self, directory: Option<&Path>) -> StoreResult<ListResult> {
        let mut found = self.0.list_with_delimiter(directory).await?;
        found.objects.retain(|it| is_listed(it, directory));
        found.common_prefixes.retain(|it| it.filename().is_some_and(is_visible));
        Ok(found)
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> StoreResult<GetResult> {
        self.0.get_opts(path, options).await
    }

    async fn get_ranges(
        &self,
        path: &Path,
        ranges: &[std::ops::Range<u64>],
    ) -> StoreResult<Vec<bytes::Bytes>> {
        self.0.get_ranges(path, ranges).await
    }

    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> StoreResult<PutResult> {
        self.0.put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> StoreResult<Box<dyn MultipartUpload>> {
        self.0.put_multipart_opts(path, options).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> StoreResult<()> {
        self.0.copy_opts(from, to, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, StoreResult<Path>>,
    ) -> BoxStream<'static, StoreResult<Path>> {
        self.0.delete_stream(paths)
    }
}
