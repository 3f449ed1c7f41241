//! The shared cache: a directory or an object store through which query programs exchange derived files.
//!
//! A builder first tries to download its file, and uploads the file if it has had to build it. Queries read only local files, so a
//! failure of the store costs time and never changes a result. An object is named `CLUSTER/LOG/IDENTITY/KIND/NAME/FILE`, where the
//! last three parts are the local path. It ends with a checksum of its name and content.
//!
//! Only spans of level 1 are shared. A smaller file is built about as fast as it is downloaded, and a larger one is merged from these.
//! Encrypted logs are excluded, because the key of their files belongs to one process. So are compacted logs, because the ids of their
//! segments are specific to one replica, and logs with erasures, so that no host can upload erased records again.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::execution::object_store::ObjectStoreRegistry as _;
use datafusion::parquet::file::reader::{ChunkReader as _, Length as _};
use futures_util::TryStreamExt as _;
use object_store::local::LocalFileSystem;
use object_store::path::{Path as ObjectPath, PathPart};
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt as _, PutPayload};
use pyralog_client::{ClientError, LogDescription, Permission, Scope};
use url::Url;

use super::{DerivedFile, parse_span};
use crate::bridge::{Instant, SharedCell, within};
use crate::catalog::Catalog;
use crate::error::external;
use crate::failure::{Failure, Status};
use crate::limits::{SHARED_CACHE_PAUSE, SHARED_FILE_BYTES_MAX, SHARED_REQUEST_WAIT};
use crate::log::{identity, may_be_compacted};
use crate::materialized::prefix;
use crate::session::Session;
use crate::stores::Stores;

/// The client of a process for the shared cache.
#[derive(Debug)]
pub(crate) struct SharedCache {
    url: String,
    stores: Stores,
    /// Gives this process its own order of work.
    pub(super) seed: u64,
    state: SharedCell<CacheState>,
}

#[derive(Debug, Default)]
struct CacheState {
    failed: Option<Instant>,
    cleaned: Option<Instant>,
    unreported: Option<Failure>,
}

/// The objects of one log.
#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(super) cache: Arc<SharedCache>,
    prefix: String,
}

fn is_recent(time: Option<Instant>) -> bool {
    time.is_some_and(|it| it.elapsed() < SHARED_CACHE_PAUSE)
}

impl SharedCache {
    pub(crate) fn new(url: &str) -> Self {
        let seed = getrandom::u64().unwrap_or_default();
        Self { url: url.to_owned(), stores: Stores::default(), seed, state: SharedCell::default() }
    }

    pub(crate) fn log(self: Arc<Self>, cluster: u64, name: &str, identity: &str) -> Arc<SharedLog> {
        Arc::new(SharedLog { cache: self, prefix: format!("{cluster:x}/{name}/{identity}") })
    }

    /// Fails if the store has failed recently, so that no request is sent to it.
    pub(crate) fn require_available(&self) -> Result<(), Failure> {
        if self.state.read(|it| is_recent(it.failed)) {
            let text =
                format!("the shared cache {} has failed recently, and was not cleaned", self.url);
            return Err(Failure::new(Status::Failure, text));
        }
        Ok(())
    }

    /// Returns the store, unless it has failed recently.
    fn store(&self) -> Option<Box<dyn ObjectStore>> {
        if self.state.read(|it| is_recent(it.failed)) {
            return None;
        }
        let open = || -> datafusion::common::Result<Box<dyn ObjectStore>> {
            if let Some(directory) = self.url.strip_prefix("file://") {
                // This fails if the directory is missing. The operator creates it, and so chooses its permissions.
                let store = LocalFileSystem::new_with_prefix(directory)?;
                return Ok(Box::new(store.with_automatic_cleanup(true)));
            }
            let url = Url::parse(&self.url).map_err(external)?;
            let prefix = ObjectPath::from_url_path(url.path())?;
            Ok(Box::new(PrefixStore::new(self.stores.get_store(&url)?, prefix)))
        };
        open().map_err(|error| self.fail(error)).ok()
    }

    /// Returns the response to a request, or `None` if the object is missing or the store has failed.
    async fn request<T>(&self, sent: impl Future<Output = object_store::Result<T>>) -> Option<T> {
        match within(SHARED_REQUEST_WAIT, sent).await {
            Some(Ok(response)) => return Some(response),
            Some(Err(object_store::Error::NotFound { .. })) => {}
            Some(Err(error)) => self.fail(error),
            None => self.fail("it has not responded in time"),
        }
        None
    }

    fn fail(&self, reason: impl std::fmt::Display) {
        let text = format!("cannot use the shared cache {}: {reason}", self.url);
        self.state.change(|state| {
            state.failed = Some(Instant::now());
            state.unreported = Some(Failure::new(Status::Failure, text));
        });
    }

    /// Removes the temporary files of interrupted uploads to a directory, which the store does not list.
    fn remove_partial_uploads(&self, prefix: &str) {
        let Some(directory) = self.url.strip_prefix("file://") else { return };
        let files = glob::glob(&format!("{directory}/{prefix}/**/*#[0-9]*"));
        for file in files.into_iter().flatten().flatten() {
            let age = file.metadata().and_then(|it| it.modified()).map(|it| it.elapsed());
            if matches!(age, Ok(Ok(age)) if age > SHARED_CACHE_PAUSE) {
                std::fs::remove_file(file).ok(); // The next cleanup tries again.
            }
        }
    }
}

impl DerivedFile {
    /// Copies this file from the shared cache, and returns its length. Returns `None` if the caller must build it. The caller must
    /// hold the [lock](super::lock).
    pub(crate) async fn download(&self) -> Option<u64> {
        let (cache, name) = self.object()?;
        let object = cache.request(cache.store()?.get(&name)).await;
        let object = object.filter(|it| it.meta.size <= SHARED_FILE_BYTES_MAX)?;
        let bytes = cache.request(object.bytes()).await?;
        // A corrupt object is replaced by the upload after the build.
        let (content, _) = bytes.split_last_chunk().filter(|it| checksum(&name, it.0) == *it.1)?;
        let mut writer = self.create().ok()?;
        writer.write_all(content).and_then(|()| writer.commit()).ok()
    }

    /// Copies this file to the shared cache, if it can be shared.
    pub(crate) async fn upload(&self) {
        let upload = async {
            let (cache, name) = self.object()?;
            let file = self.open().ok().filter(|it| it.len() < SHARED_FILE_BYTES_MAX - 32)?;
            let (store, content) =
                (cache.store()?, file.get_bytes(0, file.len().try_into().ok()?).ok()?);
            let trailer = checksum(&name, &content).to_vec();
            cache.request(store.put(&name, PutPayload::from_iter([content, trailer.into()]))).await
        };
        upload.await;
    }

    fn object(&self) -> Option<(&SharedCache, ObjectPath)> {
        let SharedLog { cache, prefix } = &**self.shared.as_ref()?;
        let local = self.path.strip_prefix(&self.root.path).ok()?;
        Some((cache, format!("{prefix}/{}", local.display()).into()))
    }
}

fn checksum(name: &ObjectPath, content: &[u8]) -> [u8; 32] {
    blake3::Hasher::new().update(name.as_ref().as_bytes()).update(content).finalize().into()
}

impl Session {
    /// Removes the obsolete objects of one log from the shared cache. Without a log, does so for all logs that the account may see,
    /// unless this process has done that recently.
    ///
    /// # Errors
    /// Fails if the log server is unavailable, or if any request to the shared cache has failed since the previous call.
    #[boxed(?Send)]
    pub async fn clean_shared_cache(&mut self, log: Option<&str>) -> Result<(), Failure> {
        let Some(cache) = self.cache.shared(self.settings()) else { return Ok(()) };
        if log.is_some() || !cache.state.read(|it| is_recent(it.cleaned)) {
            cache.state.change(|it| it.cleaned = log.map_or(Some(Instant::now()), |_| it.cleaned));
            Box::pin(self.remove_obsolete_objects(&cache, log)).await?;
        }
        let mut failure = None;
        cache.state.change(|it| failure = it.unreported.take());
        failure.map_or(Ok(()), Err)
    }

    async fn remove_obsolete_objects(
        &mut self,
        cache: &SharedCache,
        log: Option<&str>,
    ) -> Result<(), Failure> {
        let Some(store) = cache.store() else { return Ok(()) };
        let (client, rights) = (self.client().await?.clone(), self.rights().await?);
        let (cluster, defined) = (client.server().cluster, self.defined_folders().await?);
        let prefix = format!("{cluster:x}/{}", log.unwrap_or_default());
        cache.remove_partial_uploads(prefix.trim_end_matches('/'));
        let (mut objects, mut logs) = (store.list(Some(&prefix.into())), BTreeMap::new());
        while let Some(Some(object)) = cache.request(objects.try_next()).await {
            let parts: Vec<_> = object.location.as_ref().split('/').collect();
            let [_, name, stored, kind, folder, file] = parts[..] else { continue };
            // To this account, the log would seem to be deleted.
            if !rights.show(Scope::Log, name) {
                continue;
            }
            if !logs.contains_key(name) {
                let described = match client.describe_log(name).await {
                    Err(ClientError::UnknownLog { .. } | ClientError::Name(_)) => None,
                    described => Some(described?),
                };
                let has_erasures = described.is_some()
                    && client.erasure_ends(name).await?.iter().any(|end| end.get() > 0);
                logs.insert(name.to_owned(), described.filter(|_| !has_erasures));
            }
            let current = logs[name].as_ref().filter(|it| identity(cluster, it.id) == stored);
            let is_defined =
                kind == "copies" || defined.as_ref().is_none_or(|it| it.contains(folder));
            if !(is_defined && current.is_some_and(|it| has_records(it, file))) {
                cache.request(store.delete(&object.location)).await;
            }
        }
        Ok(())
    }

    /// Returns the directory names of all views and indexes as the store spells them, if the session may read the catalog.
    async fn defined_folders(&mut self) -> Result<Option<BTreeSet<String>>, Failure> {
        let Some((client, _)) = self.catalog_client(Permission::Read).await? else {
            return Ok(None);
        };
        let catalog = Catalog::read(&client).await?;
        let mut names: Vec<_> =
            catalog.definitions().keys().map(|it| prefix(&client) + it).collect();
        for (log, indexes) in catalog.indexes() {
            names.extend(indexes.iter().map(|it| it.folder(&log)));
        }
        Ok(Some(names.into_iter().map(|it| PathPart::from(it).as_ref().to_owned()).collect()))
    }
}

/// Returns whether a log still has all records of the file with this name. A span that has lost records gets no file.
fn has_records(log: &LogDescription, file: &str) -> bool {
    let is_deleted = parse_span(file).is_some_and(|span| {
        let range = span.range();
        log.partitions
            .iter()
            .any(|it| it.partition == range.partition && it.low > range.offsets.start)
    });
    !is_deleted && !may_be_compacted(log)
}
