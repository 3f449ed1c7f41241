//! Wraps a provider's client. It adds deletion without batches, a timeout for each chunk of a download, and modification
//! times that identify an object.

use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::{Method, StatusCode};
use object_store::aws::AmazonS3;
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use object_store::path::Path;
use object_store::signer::Signer as _;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};
use tokio::time::timeout;
use url::{Position, Url};

use crate::failure;
use crate::limits::{REQUEST_WAIT, UPLOAD_WAIT};
use crate::transport::Download;

/// The client of one bucket or container.
#[derive(Clone)]
pub(crate) struct Client {
    /// The URL without its path.
    name: Arc<str>,
    store: Arc<dyn ObjectStore>,
    single_deletes: Option<Arc<SingleDeletes>>,
}

/// Deletes objects with `DELETE` requests. The clients for S3 and Azure send only batches, which some stores lack.
pub(crate) struct SingleDeletes {
    signer: DeleteSigner,
    http: HttpClient,
    /// Whether a `DELETE` has succeeded where the last batch had failed.
    is_preferred: AtomicBool,
}

/// Authorizes a `DELETE` request.
pub(crate) enum DeleteSigner {
    S3(AmazonS3),
    Azure { container: Url, account: String, credentials: AzureCredentialProvider },
}

impl Client {
    pub(crate) fn new(
        url: &Url,
        store: Arc<dyn ObjectStore>,
        single_deletes: Option<SingleDeletes>,
    ) -> Self {
        let name = Arc::from(&url[..Position::BeforePath]);
        Self { name, store, single_deletes: single_deletes.map(Arc::new) }
    }

    /// Adds less than 1 ms to the modification time, depending on the store and the `ETag`. The query engine caches
    /// Parquet footers by path, size and this time, which stores round to seconds. It would confuse two buckets.
    fn identified(&self, mut object: ObjectMeta) -> ObjectMeta {
        let mut hasher = DefaultHasher::new();
        (&self.name, object.e_tag.as_deref().map(|it| it.trim_matches('"'))).hash(&mut hasher);
        object.last_modified += Duration::from_nanos(hasher.finish() % 1_000_000);
        object
    }

    async fn delete_one(self, path: Path) -> Result<Path> {
        let Some(single) = &self.single_deletes else {
            return self.store.delete(&path).await.map(|()| path);
        };
        if single.is_preferred.load(Ordering::Relaxed) {
            match single.delete(&path).await {
                Err(Error::Generic { .. }) => {}
                deleted => return deleted.map(|()| path),
            }
        }
        // The error of a batch is never passed on. Azure's client puts the SAS into it.
        let needs_single = self.store.delete(&path).await.is_err();
        let deleted = if needs_single { single.delete(&path).await } else { Ok(()) };
        single.is_preferred.store(needs_single && deleted.is_ok(), Ordering::Relaxed);
        deleted.map(|()| path)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The providers' clients would print their credentials.
        formatter.write_str(&self.name)
    }
}

impl fmt::Display for Client {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

#[async_trait]
impl ObjectStore for Client {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.store.put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.store.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, mut options: GetOptions) -> Result<GetResult> {
        options.extensions.insert(Download);
        let found = self.store.get_opts(path, options).await?;
        let (meta, range) = (self.identified(found.meta.clone()), found.range.clone());
        let attributes = found.attributes.clone();
        let chunks = stream::try_unfold(found.into_stream(), |mut chunks| async move {
            let chunk = timeout(REQUEST_WAIT, chunks.try_next()).await;
            let chunk = chunk.map_err(|_| failure("the download has stalled"))??;
            Ok::<_, Error>(chunk.map(|chunk| (chunk, chunks)))
        });
        Ok(GetResult { payload: GetResultPayload::Stream(chunks.boxed()), meta, range, attributes })
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let client = self.clone();
        paths.and_then(move |path| client.clone().delete_one(path)).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let client = self.clone();
        self.store.list(prefix).map_ok(move |it| client.identified(it)).boxed()
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let client = self.clone();
        self.store.list_with_offset(prefix, offset).map_ok(move |it| client.identified(it)).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let mut found = self.store.list_with_delimiter(prefix).await?;
        found.objects = found.objects.into_iter().map(|it| self.identified(it)).collect();
        Ok(found)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.store.copy_opts(from, to, options).await
    }
}

impl SingleDeletes {
    pub(crate) fn new(signer: DeleteSigner, http: HttpClient) -> Self {
        Self { signer, http, is_preferred: AtomicBool::new(false) }
    }

    async fn delete(&self, path: &Path) -> Result<()> {
        let broken = |error| failure(format!("cannot delete {path}: {error}"));
        let request = self.signer.request(path).await?;
        let response = self.http.execute(request).await.map_err(broken)?;
        let status = response.status();
        let body = response.into_body().bytes().await.map_err(broken)?;
        let problem = format!("cannot delete {path}: {status}: {}", String::from_utf8_lossy(&body));
        let path = path.to_string();
        match status {
            _ if status.is_success() => Ok(()),
            StatusCode::NOT_FOUND => Err(Error::NotFound { path, source: problem.into() }),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err(Error::PermissionDenied { path, source: problem.into() })
            }
            _ => Err(failure(problem)),
        }
    }
}

impl DeleteSigner {
    async fn request(&self, path: &Path) -> Result<HttpRequest> {
        let delete = |url: &Url| {
            let request = http::Request::delete(url.as_str()).body(HttpRequestBody::empty());
            request.map_err(|error| failure(error.to_string()))
        };
        match self {
            Self::S3(store) => delete(&store.signed_url(Method::DELETE, path, UPLOAD_WAIT).await?),
            Self::Azure { container, account, credentials } => {
                let mut url = container.clone();
                url.path_segments_mut()
                    .map_err(|()| failure("the endpoint is not an HTTP URL"))?
                    .extend(path.parts());
                let credential = credentials.get_credential().await?;
                let mut request = delete(&url)?;
                AzureAuthorizer::new(&credential, account).authorize(&mut request);
                Ok(request)
            }
        }
    }
}
