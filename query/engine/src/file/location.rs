//! Finds and opens files on a local disk or in an object store.

use std::fmt;
use std::fs::OpenOptions;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use datafusion::arrow::datatypes::Schema;
use datafusion::arrow::ipc::{convert::fb_to_schema, reader::read_footer_length, root_as_footer};
use datafusion::common::{Result, exec_err};
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::execution::runtime_env::RuntimeEnv;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use glob::{MatchOptions, Pattern};
use object_store::path::Path as ObjectPath;
use object_store::{GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt as _};
use pyralog_text::Stream;
use url::Url;

use super::{BINARY, Warnings, extension};
use crate::bridge::{block_on, blocking};
use crate::error::external;
use crate::export::STAGING_PREFIX;
use crate::stores::is_url;

const WILDCARDS: [char; 3] = ['*', '?', '['];

/// The location of one file.
#[derive(Clone, Debug)]
pub(crate) enum FileLocation {
    Local(PathBuf),
    Remote { store: Arc<dyn ObjectStore>, path: ObjectPath, url: String },
}

/// A blocking reader for an object in a store.
struct Download {
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
    chunk: Bytes,
}

impl FileLocation {
    /// Returns the location of a path or URL, which is not a pattern and need not exist.
    pub(crate) fn named(name: &str, runtime: &RuntimeEnv) -> Result<Self> {
        if !is_url(name) {
            return Ok(Self::Local(name.into()));
        }
        let parsed = ListingTableUrl::parse(name)?;
        let (store, path) = (runtime.object_store(&parsed)?, parsed.prefix().clone());
        Ok(Self::Remote { store, path, url: name.trim_end_matches('/').to_owned() })
    }

    /// Returns the location of a file that a store has listed.
    pub(super) fn listed(store: &Arc<dyn ObjectStore>, file: &ObjectMeta) -> Self {
        let path = file.location.clone();
        Self::Remote { store: Arc::clone(store), url: format!("/{path}"), path }
    }

    /// Returns the location of a relative path in this directory.
    pub(crate) fn join(&self, name: &str) -> Result<Self> {
        Ok(match self {
            Self::Local(path) => Self::Local(path.join(name)),
            Self::Remote { store, path, url } => Self::Remote {
                store: Arc::clone(store),
                path: ObjectPath::parse(format!("{path}/{name}"))?,
                url: format!("{url}/{name}"),
            },
        })
    }

    /// Returns the URL of an existing file. No character of its name is a wildcard or an escape.
    pub(crate) fn url(&self) -> Result<ListingTableUrl> {
        let url = match self {
            Self::Local(path) => Url::from_file_path(path.canonicalize()?).expect("it is absolute"),
            Self::Remote { path, url, .. } => {
                let mut url = Url::parse(url).and_then(|it| it.join("/")).map_err(external)?;
                url.set_path(&path.as_ref().replace('%', "%25"));
                url
            }
        };
        ListingTableUrl::try_new(url, None)
    }

    /// Returns the names of the directories in this one, except the hidden ones of an unfinished `COPY`.
    pub(super) async fn directories(&self) -> Result<Vec<String>> {
        let mut names: Vec<String> = match self.clone() {
            Self::Local(path) => {
                let entries = move || path.read_dir()?.collect::<io::Result<Vec<_>>>();
                let is_directory = |it: &std::fs::DirEntry| it.path().is_dir();
                let name = |it: std::fs::DirEntry| it.file_name().into_string().ok();
                blocking(move || {
                    Ok(entries()?.into_iter().filter(is_directory).filter_map(name).collect())
                })
                .await?
            }
            Self::Remote { store, path, .. } => {
                let prefixes = store.list_with_delimiter(Some(&path)).await?.common_prefixes;
                prefixes.iter().filter_map(|it| it.filename().map(str::to_owned)).collect()
            }
        };
        names.retain(|it| !it.starts_with(STAGING_PREFIX));
        Ok(names)
    }

    /// Returns the size of the file, or `None` if it does not exist.
    pub(super) async fn size(&self) -> Result<Option<u64>> {
        match self.clone() {
            Self::Local(path) => match blocking(move || path.metadata()).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => exec_err!("cannot read {self}: {error}"),
                Ok(found) if found.is_file() => Ok(Some(found.len())),
                Ok(_) => exec_err!("{self} is not a regular file"),
            },
            Self::Remote { store, path, .. } => match store.head(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => Ok(Some(found?.size)),
            },
        }
    }

    /// Returns the size of a local file, and blocks meanwhile. That of a remote one would need a request.
    pub(super) fn local_size(&self) -> Option<u64> {
        let Self::Local(path) = self else { return None };
        Some(path.metadata().ok()?.len())
    }

    /// Returns a text that changes when the file is written or replaced, or `None` if it does not exist.
    pub(super) async fn version(&self) -> Result<Option<String>> {
        match self.clone() {
            Self::Local(path) => match blocking(move || path.metadata()).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => exec_err!("cannot read {self}: {error}"),
                Ok(it) => Ok(Some(format!("{} {} {:?}", it.ino(), it.len(), it.modified()))),
            },
            Self::Remote { store, path, .. } => match store.head(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => Ok(Some(format!("{:?}", found?))),
            },
        }
    }

    /// Reads a range, which must be within the file.
    pub(super) async fn read(&self, range: Range<u64>) -> Result<Vec<u8>> {
        Ok(match self.clone() {
            _ if range.is_empty() => Vec::new(),
            Self::Remote { store, path, .. } => store.get_range(&path, range).await?.into(),
            Self::Local(path) => {
                let mut bytes =
                    vec![0; usize::try_from(range.end - range.start).map_err(external)?];
                let open = move || OpenOptions::new().read(true).open(path);
                blocking(move || open()?.read_exact_at(&mut bytes, range.start).map(|()| bytes))
                    .await?
            }
        })
    }

    /// Reads a whole file of at most `bytes_max` bytes, with one request. Returns `None` if it does not exist.
    pub(crate) async fn read_if_exists(&self, bytes_max: usize) -> Result<Option<Vec<u8>>> {
        let (size, object) = match self {
            Self::Local(_) => (self.size().await?, None),
            Self::Remote { store, path, .. } => match store.get(path).await {
                Err(object_store::Error::NotFound { .. }) => (None, None),
                found => found.map(|it| (Some(it.meta.size), Some(it)))?,
            },
        };
        Ok(match (size, object) {
            (None, _) => None,
            (Some(size), _) if size > bytes_max as u64 => {
                return exec_err!("{self} has {size} bytes, but can have at most {bytes_max}");
            }
            (_, Some(object)) => Some(object.bytes().await?.into()),
            (Some(size), None) => Some(self.read(0..size).await?),
        })
    }

    /// Returns the schema in the footer of a remote Arrow file, or `None` for any other file. `DataFusion` looks for it at
    /// the start of a remote file, where it does not expect the padding that its own writer adds.
    pub(super) async fn arrow_schema(&self) -> Result<Option<Schema>> {
        let Self::Remote { store, path, .. } = self else { return Ok(None) };
        let size = store.head(path).await?.size;
        let end = size.saturating_sub(10);
        let trailer = store.get_range(path, end..size).await?;
        let Ok(Ok(len)) = trailer[..].try_into().map(read_footer_length) else { return Ok(None) };
        let footer = store.get_range(path, end.saturating_sub(len as u64)..end).await?;
        Ok(root_as_footer(&footer).ok().and_then(|footer| footer.schema()).map(fb_to_schema))
    }

    /// Opens the file. This call and the reads block.
    pub(super) fn open(&self) -> io::Result<Stream> {
        Ok(match self {
            Self::Local(path) => Box::new(OpenOptions::new().read(true).open(path)?),
            Self::Remote { store, path, .. } => match block_on(store.get(path))?.payload {
                // As a stream, a local file would switch threads for every 8 KiB.
                GetResultPayload::File(file, _) => Box::new(file),
                GetResultPayload::Stream(chunks) => {
                    Box::new(Download { chunks: chunks.fuse().boxed(), chunk: Bytes::new() })
                }
            },
        })
    }
}

impl fmt::Display for FileLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(path) => path.display().fmt(f),
            Self::Remote { url, .. } => url.fmt(f),
        }
    }
}

impl Read for Download {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = block_on(self.chunks.next()) else { return Ok(0) };
            self.chunk = chunk?;
        }
        (&self.chunk.split_to(into.len().min(self.chunk.len()))[..]).read(into)
    }
}

pub(super) fn is_pattern(name: &str) -> bool {
    name.contains(WILDCARDS)
}

/// Returns the files that a name refers to, sorted by name. There is at least one.
pub(super) async fn find(
    name: &str,
    runtime: &RuntimeEnv,
    warnings: &Warnings,
) -> Result<Vec<FileLocation>> {
    let (whole, warnings) = (name.to_owned(), warnings.clone());
    let skip = move || {
        let text = format!(
            "{whole}: subdirectories are read only if they are named `column=value`; otherwise use a pattern with **"
        );
        warnings.change(|all| all.extend([text]));
    };
    let mut found: Vec<_> = if is_url(name) {
        find_remote(name, runtime, skip).await?
    } else {
        let name = name.to_owned();
        blocking(move || find_local(&name, &skip))
            .await?
            .into_iter()
            .map(FileLocation::Local)
            .collect()
    };
    // A pattern can match the files of an unfinished `COPY`.
    found.retain(|it| !is_pattern(name) || !it.to_string().contains(STAGING_PREFIX));
    if found.is_empty() {
        let message = format!("there is no file {name}");
        return Err(io::Error::new(io::ErrorKind::NotFound, message).into());
    }
    Ok(found)
}

/// Fails if a name is the directory of a Delta Lake table, whose files include deleted and replaced rows.
pub(super) async fn refuse_delta_table(name: &str, runtime: &RuntimeEnv) -> Result<()> {
    let directory = FileLocation::named(name, runtime)
        .ok()
        .filter(|_| name.ends_with('/') || !BINARY.contains(&&*extension(name)));
    let Some(directory) = directory else { return Ok(()) };
    // The name may be that of a file, which cannot be listed.
    if directory.directories().await.is_ok_and(|all| all.iter().any(|it| it == "_delta_log")) {
        return exec_err!(
            "{name} has a `_delta_log`, and Delta Lake tables are not supported\na pattern such as *.parquet reads the files, including their deleted and replaced rows"
        );
    }
    Ok(())
}

/// Calls `skip` if it omits a subdirectory.
fn find_local(name: &str, skip: &impl Fn()) -> io::Result<Vec<PathBuf>> {
    let path = Path::new(name);
    if path.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    let is_directory = path.is_dir();
    let pattern = if is_directory { format!("{}/*", Pattern::escape(name)) } else { name.into() };
    let mut files = Vec::new();
    for found in glob::glob(&pattern).map_err(|error| io::Error::other(error.msg))? {
        let found = found?;
        let file_name = found.file_name().unwrap_or_default().to_string_lossy();
        if found.is_file() && (!is_directory || is_data_file(&file_name)) {
            files.push(found);
        } else if is_directory && found.is_dir() && is_partition_directory(&file_name) {
            files.extend(find_local(&found.to_string_lossy(), skip)?);
        } else if is_directory && found.is_dir() && is_visible(&file_name) {
            skip();
        }
    }
    Ok(files)
}

async fn find_remote(
    name: &str,
    runtime: &RuntimeEnv,
    skip: impl Fn(),
) -> Result<Vec<FileLocation>> {
    let wildcard = name.find(WILDCARDS).and_then(|at| name[..at].rfind('/'));
    let (base, pattern) = name.split_at(wildcard.map_or(name.len(), |slash| slash + 1));
    let url = ListingTableUrl::parse(base)?;
    let store = runtime.object_store(&url)?;
    let location = |path, url| FileLocation::Remote { store: Arc::clone(&store), path, url };
    if !url.is_collection() {
        match store.head(url.prefix()).await {
            Err(object_store::Error::NotFound { .. }) => {}
            found => return Ok(vec![location(found?.location, name.to_owned())]),
        }
    }
    let pattern = wildcard.map(|_| Pattern::new(pattern)).transpose().map_err(external)?;
    let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
    let mut paths: Vec<_> =
        store.list(Some(url.prefix())).map_ok(|object| object.location).try_collect().await?;
    paths.sort_unstable();
    let selected = paths.into_iter().filter_map(|path| {
        let relative = path.as_ref().strip_prefix(url.prefix().as_ref())?.trim_start_matches('/');
        let mut parts = relative.rsplit('/');
        let is_selected = match &pattern {
            Some(pattern) => pattern.matches_with(relative, options),
            None => is_data_file(parts.next()?) && parts.all(is_partition_directory),
        };
        if !is_selected && pattern.is_none() && relative.split('/').all(is_visible) {
            skip();
        }
        let url = format!("{}/{relative}", base.strip_suffix('/').unwrap_or(base));
        is_selected.then(|| location(path, url))
    });
    Ok(selected.collect())
}

/// Returns whether a file belongs to the table of its directory. Markers such as `_SUCCESS` and hidden files do not.
fn is_data_file(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('.') && (!name.starts_with('_') || name.contains('.'))
}

/// Returns whether a file or a directory is neither hidden nor a marker.
pub(super) fn is_visible(name: &str) -> bool {
    is_data_file(name) || is_partition_directory(name)
}

fn is_partition_directory(name: &str) -> bool {
    name.contains('=')
}
