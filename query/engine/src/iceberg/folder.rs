//! The files of an Iceberg table, on a local disk or in an object store.
//!
//! Local files are written here instead of by `object_store`, which does not call fsync. Without that, a power failure could leave a
//! committed version that refers to empty files.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use bytes::Bytes;
use datafusion::common::DataFusionError;
use datafusion::execution::runtime_env::RuntimeEnv;
use futures_util::TryStreamExt as _;
use object_store::{ObjectStoreExt as _, PutMode};
use pyralog_iceberg::layout;
use pyralog_iceberg::limits::FILE_BYTES_MAX;

use crate::bridge::blocking;
use crate::failure::{Failure, Status};
use crate::file::location::FileLocation;

/// A directory of a table.
#[derive(Clone, Debug)]
pub(super) struct Folder {
    pub(super) location: FileLocation,
    url: String,
}

/// Returns 64 random bits.
pub(super) fn random() -> Result<u64, Failure> {
    getrandom::u64()
        .map_err(|it| Failure::new(Status::Failure, format!("cannot get random numbers: {it}")))
}

impl Folder {
    pub(super) fn open(table: &str, name: &str, runtime: &RuntimeEnv) -> Result<Self, Failure> {
        let url = format!("{table}/{name}");
        let location = FileLocation::named(url.strip_prefix("file://").unwrap_or(&url), runtime)?;
        Ok(Self { location, url })
    }

    pub(super) fn url(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    /// Reads a file of this directory. Of a URL, only the last segment counts, so a manifest cannot refer to other places.
    pub(super) async fn read(&self, url: &str) -> Result<Vec<u8>, Failure> {
        let name = layout::name_of(url);
        let bytes = self.location.join(name)?.read_if_exists(FILE_BYTES_MAX).await?;
        bytes.ok_or_else(|| {
            self.failure("read", name, "the file does not exist").with_sqlstate("58P01")
        })
    }

    /// Returns the names of the files that sort after `start`, in any order.
    pub(super) async fn list(&self, start: &str) -> Result<Vec<String>, Failure> {
        let listed = match self.location.clone() {
            FileLocation::Local(path) => {
                let name = |it: fs::DirEntry| it.file_name().to_string_lossy().into_owned();
                let list = move || match path.read_dir() {
                    Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
                    entries => entries?.map(|it| it.map(name)).collect(),
                };
                blocking(list).await.map_err(DataFusionError::from)
            }
            FileLocation::Remote { store, path, .. } => {
                let objects = match start {
                    "" => store.list(Some(&path)),
                    _ => store.list_with_offset(Some(&path), &path.clone().join(start)),
                };
                let prefix = path.as_ref().len() + 1;
                let names = objects
                    .map_ok(|it| it.location.as_ref().get(prefix..).unwrap_or_default().to_owned());
                names.try_collect().await.map_err(DataFusionError::from)
            }
        };
        let mut names: Vec<String> = listed.map_err(|error| self.failure("list", "", error))?;
        names.retain(|name| **name > *start && !name.contains('/'));
        Ok(names)
    }

    /// Writes a file durably and atomically, for the commit of `version`. Returns `false` if `mode` forbids replacing a file that exists.
    pub(super) async fn write(
        &self,
        name: &str,
        bytes: Bytes,
        version: u64,
        mode: PutMode,
    ) -> Result<bool, Failure> {
        match self.location.join(name)? {
            FileLocation::Local(path) => {
                let staged = path.with_file_name(layout::file_name(version, random()?, "tmp"));
                let written = blocking(move || {
                    let written = write_local(&path, &staged, &bytes, &mode);
                    fs::remove_file(staged).ok(); // A later cleanup deletes it.
                    written
                });
                written.await.map_err(|error| self.failure("write to", "", error))
            }
            FileLocation::Remote { store, path, .. } => {
                match store.put_opts(&path, bytes.into(), mode.into()).await {
                    Ok(_) => Ok(true),
                    Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                    Err(error) => Err(self.failure("write to", "", error)),
                }
            }
        }
    }

    /// Checks that [`Self::write`] obeys [`PutMode::Create`], on which every commit depends. A local link always does.
    pub(super) async fn check_conditional_writes(&self) -> Result<(), Failure> {
        // No cleanup deletes a file with this name, so the test cannot fail because of another writer.
        let probe = self.location.join(&format!("probe-{:016x}", random()?))?;
        let FileLocation::Remote { store, path, .. } = probe else { return Ok(()) };
        let checked = pyralog_objects::check_conditional_writes(&*store, &path).await;
        checked.map_err(|error| self.failure("write to", "", error))
    }

    /// Deletes a file if it exists.
    pub(super) async fn delete(&self, name: &str) -> Result<(), Failure> {
        match self.location.join(name)? {
            FileLocation::Local(path) => match blocking(move || fs::remove_file(path)).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                deleted => deleted.map_err(|error| self.failure("delete", name, error)),
            },
            FileLocation::Remote { store, path, .. } => match store.delete(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                deleted => deleted.map_err(|error| self.failure("delete", name, error)),
            },
        }
    }

    pub(super) fn failure(&self, verb: &str, name: &str, error: impl std::fmt::Display) -> Failure {
        let text = format!("cannot {verb} {}: {error}", self.url(layout::name_of(name)));
        Failure::new(Status::Failure, text).with_sqlstate("58030")
    }
}

fn write_local(path: &Path, staged: &Path, bytes: &[u8], mode: &PutMode) -> io::Result<bool> {
    let sync = |directory: &Path| OpenOptions::new().read(true).open(directory)?.sync_all();
    let directory = path.parent().unwrap_or(path);
    let missing = directory.ancestors().take_while(|it| !it.exists()).count();
    fs::create_dir_all(directory)?;
    directory.ancestors().skip(1).take(missing).try_for_each(sync)?;
    let mut file = OpenOptions::new().write(true).create_new(true).open(staged)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    // Unlike a rename, a link fails if its target exists.
    let published = match mode {
        PutMode::Create => fs::hard_link(staged, path),
        _ => fs::rename(staged, path),
    };
    match published {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        published => published.and_then(|()| sync(directory)).map(|()| true),
    }
}
