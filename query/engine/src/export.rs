//! `COPY … TO` and `INSERT` into an external table: writes a result to a staging directory, and changes the target only once the
//! result is complete.
//!
//! `DataFusion` partitions and writes the rows. This module then names and compresses the files, and publishes them.

mod columns;
mod format;
mod quoting;
mod safetensors;
mod staging;
mod statements;
mod zarr;

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::execution::SessionState;
use futures_util::TryStreamExt as _;
use object_store::path::Path as ObjectPath;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _, WriteMultipart};

use self::format::ExportFormat;
use crate::bridge::blocking;
use crate::error::external;
use crate::failure::Failure;
use crate::file::format_extension;
use crate::limits::{EXPORT_BLOCK_BYTES, RENAME_BYTES_MAX};
use crate::session::Session;
pub(crate) use columns::{Encoding, cell_texts, json_objects};
pub use columns::{intervals_as_durations, with_unique_names};
use format::Compression;
pub(crate) use format::option_map;
pub use quoting::Quoting;
pub(crate) use staging::STAGING_PREFIX;
use staging::{FILE_PREFIX, LocalStaging, is_exported, staging_name};
pub(crate) use statements::{TableFiles, copied_query};

/// The name of the file in the staging directory, if the target is a single file.
const STAGED_FILE: &str = "result.tmp";

/// What an [`Export`] changes.
#[derive(PartialEq)]
enum Target {
    /// A file or a Zarr store, which is replaced as a whole.
    File,
    /// A directory, in which the files of an earlier `COPY` are replaced.
    Directory,
    /// A directory that gets new partitions, and loses no file.
    Partitions,
    /// The directory of an external table, which gets further files with this name. In it, `*` stands for a unique part.
    Table(String),
}

/// A `COPY` or an `INSERT` in progress. Dropping it leaves the target unchanged.
struct Export {
    format: ExportFormat,
    store: Arc<dyn ObjectStore>,
    target: Target,
    /// The directory that `DataFusion` writes to.
    encoded: ObjectPath,
    /// The path of the target.
    location: ObjectPath,
    /// The path of the finished file or directory: in the staging directory if it is local, otherwise the target.
    finished: ObjectPath,
    local: Option<LocalStaging>,
}

impl Export {
    /// Creates the staging directory. Also returns the location that `DataFusion` must write to.
    fn new(
        format: ExportFormat,
        target: Target,
        location: &ListingTableUrl,
        state: &SessionState,
    ) -> Result<(Self, ListingTableUrl)> {
        let local = location.get_url().to_file_path().ok().filter(|_| location.scheme() == "file");
        let local = local.map(|path| LocalStaging::create(&path)).transpose()?;
        let (encoded, finished) = if let Some(local) = &local {
            let [encoded, finished] = local.paths().map(ObjectPath::from_absolute_path);
            (encoded?, finished?)
        } else {
            let mut parts: Vec<_> = location.prefix().parts().collect();
            parts.truncate(parts.len().saturating_sub(usize::from(target == Target::File)));
            (ObjectPath::from_iter(parts).join(staging_name()?), location.prefix().clone())
        };
        let mut url = location.get_url().clone();
        let file_name = if target == Target::File { STAGED_FILE } else { "" };
        let escaped = encoded.as_ref().replace('%', "%25");
        url.set_path(&format!("/{escaped}/{file_name}"));
        let store = state.runtime_env().object_store(location)?;
        let location = location.prefix().clone();
        let export = Self { format, store, target, encoded, location, finished, local };
        Ok((export, ListingTableUrl::try_new(url, None)?))
    }

    /// Changes the target if the query has succeeded, and removes the staged files in any case.
    async fn finish(mut self, has_succeeded: bool, session: &Session) -> Result<()> {
        if has_succeeded
            && matches!(self.target, Target::Directory | Target::Partitions)
            && let Ok(Some(file)) = self.other_file().await
        {
            session.warn(format!(
                "/{file} remains beside the new files, because COPY replaces only its own"
            ));
        }
        let published = if has_succeeded { self.publish().await } else { Ok(()) };
        if let Ok(left) = self.list(&self.encoded).await {
            // Readers ignore staged files, so a failure to remove them does not fail the statement.
            self.delete(&left).await.ok();
        }
        published
    }

    /// Returns the directories of the target that get new files.
    async fn new_directories(&self) -> Result<BTreeSet<ObjectPath>> {
        let mut directories = BTreeSet::new();
        for file in self.list(&self.encoded).await? {
            let path = self.finished_path(&file)?;
            let partitions = relative(&path, &self.finished).rsplit_once('/').map_or("", |it| it.0);
            directories.insert(ObjectPath::parse(format!("{}/{partitions}", self.location))?);
        }
        Ok(directories)
    }

    /// Fails if an earlier `COPY` has written files in, above or below a directory that gets new ones, or has partitioned by other
    /// columns. Their rows would be lost or repeated. Only an unpartitioned result replaces another one without `OVERWRITE`.
    async fn check_earlier_exports(&self) -> Result<()> {
        let is_whole = self.target == Target::Directory;
        let (new, mut pending) = (self.new_directories().await?, vec![self.location.clone()]);
        let columns = |path: &ObjectPath| -> Vec<String> {
            path.parts().filter_map(|it| Some(it.as_ref().split_once('=')?.0.to_owned())).collect()
        };
        let scheme = new.first().map_or_default(columns);
        let is_affected = |path: &ObjectPath| {
            path.filename().is_some_and(|name| name.contains('='))
                && (is_whole
                    || !scheme.is_empty() && !scheme.starts_with(&columns(path))
                    || new.iter().any(|it| it.prefix_matches(path) || path.prefix_matches(it)))
        };
        while let Some(directory) = pending.pop() {
            let found = self.store.list_with_delimiter(Some(&directory)).await?;
            let is_replaced = is_whole && directory == self.location;
            if !is_replaced
                && found.objects.iter().any(|it| it.location.filename().is_some_and(is_exported))
            {
                let text = format!("/{directory} has the files of an earlier COPY");
                let hint = "add the option OVERWRITE to delete all earlier exports in the target, or write to another directory";
                return Err(external(Failure::usage(text).with_sqlstate("58P02").hint(hint)));
            }
            pending.extend(found.common_prefixes.into_iter().filter(is_affected));
        }
        Ok(())
    }

    /// Returns a file of the same format, but not from `COPY`, in one of the directories that get new files.
    async fn other_file(&self) -> Result<Option<ObjectPath>> {
        let mut directories = self.new_directories().await?;
        directories.insert(self.location.clone());
        for directory in directories {
            let files = self.store.list_with_delimiter(Some(&directory)).await?.objects;
            let is_other =
                |name: &str| format_extension(name) == self.format.extension && !is_exported(name);
            let found = files
                .into_iter()
                .map(|it| it.location)
                .find(|it| it.filename().is_some_and(is_other));
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    async fn publish(&mut self) -> Result<()> {
        if self.format.zarr.is_some() {
            let Some(local) = self.local.take() else { return self.publish_objects().await };
            return Ok(blocking(move || local.publish_store()).await?);
        }
        if matches!(self.target, Target::Directory | Target::Partitions) && !self.format.overwrites
        {
            self.check_earlier_exports().await?;
        }
        let is_replaced_here = self.target == Target::Directory && self.local.is_none();
        let mut old = if is_replaced_here { self.list(&self.finished).await? } else { Vec::new() };
        old.retain(|file| is_exported(relative(&file.location, &self.finished)));
        let files = self.list(&self.encoded).await?;
        self.move_files(&files).await?;
        if files.is_empty() && self.target == Target::File {
            self.store.put(&self.finished, Vec::new().into()).await?;
        }
        self.delete(&old).await?;
        let Some(local) = self.local.take() else { return Ok(()) };
        let publish = if matches!(self.target, Target::Table(_) | Target::Partitions) {
            LocalStaging::append
        } else {
            LocalStaging::publish
        };
        Ok(blocking(move || publish(local)).await?)
    }

    /// Moves the files to their finished paths. If that fails, the files that a directory has got are removed again.
    async fn move_files(&self, files: &[ObjectMeta]) -> Result<()> {
        let paths = files.iter().map(|it| self.finished_path(it)).collect::<Result<Vec<_>>>()?;
        for (at, (file, path)) in files.iter().zip(&paths).enumerate() {
            if let Err(error) = self.move_file(file, path).await {
                for path in paths[..=at].iter().filter(|_| self.target != Target::File) {
                    self.store.delete(path).await.ok();
                }
                return Err(error);
            }
        }
        Ok(())
    }

    fn finished_path(&self, file: &ObjectMeta) -> Result<ObjectPath> {
        if self.target == Target::File {
            return Ok(self.finished.clone());
        }
        let path = relative(&file.location, &self.encoded);
        let (partitions, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        let partitions: Vec<_> = partitions.split('/').map(columns::partition_directory).collect();
        let partitions = partitions.join("/");
        let id = name.split('.').next().unwrap_or(name);
        if let Target::Table(name) = &self.target {
            let name = name.replace('*', id);
            return Ok(ObjectPath::parse(format!("{}/{partitions}{name}", self.finished))?);
        }
        let compression = match self.format.compression {
            Some(Compression::Gzip) => ".gz",
            Some(Compression::Zstd) => ".zst",
            None => "",
        };
        let (directory, extension) = (&self.finished, &self.format.extension);
        let path = format!("{directory}/{partitions}{FILE_PREFIX}{id}.{extension}{compression}");
        Ok(ObjectPath::parse(path)?)
    }

    async fn move_file(&self, file: &ObjectMeta, to: &ObjectPath) -> Result<()> {
        let compression = self.format.compression;
        if compression.is_none() && (self.local.is_some() || file.size <= RENAME_BYTES_MAX) {
            return Ok(self.store.rename(&file.location, to).await?);
        }
        let mut upload = WriteMultipart::new(self.store.put_multipart(to).await?);
        // An empty file has one empty block, because zero bytes are not a valid compressed file.
        for start in (0..file.size.max(1)).step_by(EXPORT_BLOCK_BYTES) {
            let range = start..file.size.min(start + EXPORT_BLOCK_BYTES as u64);
            let mut block = bytes::Bytes::new();
            if !range.is_empty() {
                block = self.store.get_range(&file.location, range).await?;
            }
            if let Some(compression) = compression {
                block = blocking(move || compression.compress(&block)).await?.into();
            }
            upload.wait_for_capacity(2).await?;
            upload.put(block);
        }
        upload.finish().await?;
        Ok(())
    }

    async fn list(&self, directory: &ObjectPath) -> Result<Vec<ObjectMeta>> {
        Ok(self.store.list(Some(directory)).try_collect().await?)
    }

    async fn delete(&self, files: &[ObjectMeta]) -> Result<()> {
        for file in files {
            self.store.delete(&file.location).await?;
        }
        Ok(())
    }
}

/// Returns the path of a file relative to a directory that contains it.
fn relative<'a>(file: &'a ObjectPath, directory: &ObjectPath) -> &'a str {
    file.as_ref()[directory.as_ref().len()..].trim_start_matches('/')
}
