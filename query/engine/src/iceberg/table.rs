//! Loads an Iceberg table, commits its next version, and deletes the files that it no longer needs.
//!
//! A commit writes data files, manifests and a manifest list under unique names, and then creates the next metadata file if that
//! does not exist. Of several writers, exactly one succeeds. A crash at any earlier point leaves only unreferenced files.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use object_store::PutMode;
use pyralog_client::Client;
use pyralog_iceberg::layout::{self, DATA, METADATA, RetainedFiles, VERSION_HINT};
use pyralog_iceberg::limits::DATA_FILES_MAX;
use pyralog_iceberg::{
    DataFile, Design, Manifest, ManifestFile, Operation, Position, Snapshot, TableMetadata,
};

use super::folder::{Folder, random};
use super::writer::PendingCommit;
use super::{IcebergDefinition, location_url};
use crate::failure::{Failure, Status};
use crate::session::Session;

const CONFLICT: &str = "40001";

/// An Iceberg table at the version that this process has last read or written. Dropping any call midway is equivalent to a crash.
pub struct IcebergTable {
    pub(super) data: Folder,
    folder: Folder,
    source_name: String,
    retention: Duration,
    pub(super) is_archive: bool,
    /// The client, for its clock.
    clock: Client,
    metadata: TableMetadata,
    /// The manifests of the current snapshot, once [`Self::load`] has read them.
    manifests: Vec<Manifest>,
    /// Whether the store has passed the test of conditional writes.
    is_store_checked: bool,
}

/// Returns whether a commit has failed because another process committed first. The table must then be loaded again.
#[must_use]
pub fn is_commit_conflict(failure: &Failure) -> bool {
    failure.sqlstate() == Some(CONFLICT)
}

fn conflict() -> Failure {
    Failure::new(Status::Failure, "another process has updated the Iceberg table")
        .with_sqlstate(CONFLICT)
}

impl IcebergTable {
    /// Returns a table that is not loaded yet.
    ///
    /// # Errors
    /// Fails if the location is invalid, or if the session may not access it.
    pub async fn open(
        session: &mut Session,
        definition: &IcebergDefinition,
    ) -> Result<Self, Failure> {
        // Any account with `manage:query` can write any definition, so the location is checked on each use.
        let url = location_url(&definition.location)?;
        if !session.settings().files {
            session.check_iceberg_root(&url)?;
        }
        let runtime = session.context().runtime_env();
        Ok(Self {
            data: Folder::open(&url, DATA, &runtime)?,
            folder: Folder::open(&url, METADATA, &runtime)?,
            source_name: definition.source_name(),
            retention: definition.snapshot_retention,
            is_archive: definition.is_archive,
            clock: session.client().await?.clone(),
            metadata: TableMetadata::new(url, ["", ""], 0),
            manifests: Vec::new(),
            is_store_checked: false,
        })
    }

    /// Creates the first version, unless the location already has a table of the same source and design.
    ///
    /// # Errors
    /// Fails if the location has any other table, cannot be written, or lacks conditional writes.
    pub async fn create(&mut self, source_id: &str, design: Design) -> Result<(), Failure> {
        self.check_store().await?;
        if !self.folder.list("").await?.iter().any(|it| it.ends_with(".metadata.json")) {
            let uuid = u128::from(random()?) << 64 | u128::from(random()?);
            let location = self.metadata.location.clone();
            let mut first = TableMetadata::new(location, [&self.source_name, source_id], uuid)
                .with_design(design);
            first.advance(self.now_ms());
            self.publish(first).await?;
        }
        self.load_metadata().await.and_then(|()| self.check_source(source_id)).map_err(
            |failure| failure.within("the location is in use").hint("choose an empty directory"),
        )?;
        if self.metadata.design() != design {
            let text = format!(
                "the table at {} has another mode or another PARTITION BY",
                self.metadata.location
            );
            return Err(Failure::usage(text)
                .with_sqlstate("55000")
                .hint("repeat those of that table, or choose an empty directory"));
        }
        Ok(())
    }

    /// Tests the store once. It must precede [`Self::publish`].
    async fn check_store(&mut self) -> Result<(), Failure> {
        if !self.is_store_checked {
            self.folder.check_conditional_writes().await?;
            self.is_store_checked = true;
        }
        Ok(())
    }

    /// Reads the current metadata file.
    ///
    /// # Errors
    /// Fails if the location has no table of this source, or if another program has changed the table.
    pub async fn load_metadata(&mut self) -> Result<(), Failure> {
        let location = &self.metadata.location;
        let invalid = |text| Failure::new(Status::Failure, text).with_sqlstate("55000");
        // The version hint may be stale. The newest metadata file is never deleted, so a listing is reliable.
        let Some(version) = newest_version(&self.folder.list("v").await?) else {
            return Err(invalid(format!(
                "{location} has no Iceberg table that Pyralog has created"
            )));
        };
        let name = layout::metadata_name(version);
        let metadata = TableMetadata::decode(&self.folder.read(&name).await?, version);
        let metadata = metadata.map_err(|error| self.folder.failure("use", &name, error))?;
        if metadata.location != *location {
            return Err(invalid(format!(
                "the table at {location} was created at another location"
            )));
        } else if metadata.source()[0] != self.source_name {
            return Err(invalid(format!("the table at {location} has another source")));
        }
        self.metadata = metadata;
        Ok(())
    }

    /// Reads the current metadata file, and the manifests that are not in memory.
    ///
    /// # Errors
    /// Fails like [`Self::load_metadata`], or if a manifest is missing or corrupt.
    pub async fn load(&mut self) -> Result<(), Failure> {
        self.load_metadata().await?;
        let known = std::mem::take(&mut self.manifests);
        let Some(snapshot) = self.metadata.snapshots.last() else { return Ok(()) };
        match self.read_manifests(snapshot, known).await {
            // The snapshot may have expired since the listing.
            Err(_) if self.is_outdated().await? => return Err(conflict()),
            manifests => self.manifests = manifests?,
        }
        Ok(())
    }

    /// Returns whether the table has a later version than the loaded one.
    ///
    /// # Errors
    /// Fails if the location cannot be listed.
    pub async fn is_outdated(&self) -> Result<bool, Failure> {
        Ok(newest_version(&self.folder.list("v").await?) > Some(self.metadata.version()))
    }

    async fn read_list(&self, snapshot: &Snapshot) -> Result<Vec<ManifestFile>, Failure> {
        let url = &snapshot.manifest_list;
        let list = ManifestFile::decode_list(&self.folder.read(url).await?, snapshot);
        list.map_err(|error| self.folder.failure("use", url, error))
    }

    async fn read_manifest(&self, file: ManifestFile) -> Result<Manifest, Failure> {
        let url = file.path.clone();
        let manifest = Manifest::decode(file, &self.folder.read(&url).await?);
        manifest.map_err(|error| self.folder.failure("use", &url, error))
    }

    async fn read_manifests(
        &self,
        snapshot: &Snapshot,
        mut known: Vec<Manifest>,
    ) -> Result<Vec<Manifest>, Failure> {
        let mut manifests = Vec::new();
        for file in self.read_list(snapshot).await? {
            manifests.push(match known.iter().position(|it| it.file == file) {
                Some(index) => known.remove(index),
                None => self.read_manifest(file).await?,
            });
        }
        Ok(manifests)
    }

    /// Checks that the table was created for the source with this unique id.
    ///
    /// # Errors
    /// Fails if the source has been deleted and created again.
    pub fn check_source(&self, source_id: &str) -> Result<(), Failure> {
        if self.metadata.source()[1] == source_id {
            return Ok(());
        }
        let text =
            format!("`{}` was deleted and created again after its export began", self.source_name);
        Err(Failure::new(Status::Failure, text)
            .with_sqlstate("55000")
            .hint("drop the Iceberg table, and create it at an empty location"))
    }

    /// Returns the loaded version.
    #[must_use]
    pub fn metadata(&self) -> &TableMetadata {
        &self.metadata
    }

    /// Returns the URL of the loaded metadata file.
    #[must_use]
    pub fn metadata_url(&self) -> String {
        self.folder.url(&layout::metadata_name(self.metadata.version()))
    }

    /// Returns the data files of the current snapshot.
    pub fn files(&self) -> impl Iterator<Item = &DataFile> {
        self.manifests.iter().flat_map(Manifest::live).map(|entry| &entry.file)
    }

    /// Returns the time since the last snapshot.
    #[must_use]
    pub fn snapshot_age(&self) -> Duration {
        let last = self.metadata.snapshots.last().map_or(0, |it| it.timestamp_ms);
        Duration::from_millis(self.now_ms().saturating_sub(last))
    }

    /// Commits a snapshot if `written`, the result of writing its data files, is a success. Otherwise deletes those files.
    ///
    /// # Errors
    /// Fails with the error of `written`, with a [conflict](is_commit_conflict), or if a file cannot be written. In the last two
    /// cases, only [`Self::load`] shows whether the commit has happened.
    pub async fn commit(
        &mut self,
        mut pending: PendingCommit,
        written: Result<(), Failure>,
        operation: Operation,
        position: &Position,
    ) -> Result<(), Failure> {
        let mut names = Vec::new();
        let checked = self.check_store().await;
        let staged = match written.and(checked) {
            Ok(()) => self.stage(&mut pending, (operation, position), &mut names).await,
            Err(failure) => Err(failure),
        };
        let failure = match staged {
            Ok((metadata, created)) => {
                if self.publish(metadata).await? {
                    let is_kept = |it: &Manifest| !created.replaced.contains(&it.file.path);
                    self.manifests.retain(is_kept);
                    self.manifests.extend(created.manifests);
                    return Ok(());
                }
                conflict()
            }
            // The cleanup by a faster writer may have deleted an input file.
            Err(_) if self.is_outdated().await.unwrap_or(false) => conflict(),
            Err(failure) => failure,
        };
        // The cleanup deletes these files only after a later commit, so a lasting failure would fill the disk.
        let data = pending.added.iter().map(|file| (&self.data, layout::name_of(&file.path)));
        for (folder, name) in data.chain(names.iter().map(|it| (&self.folder, it.as_str()))) {
            folder.delete(name).await.ok(); // The first failure is the one to report.
        }
        Err(failure)
    }

    /// Writes the manifests and the manifest list of a commit, and adds their names to `names`. Returns the next version.
    async fn stage(
        &self,
        pending: &mut PendingCommit,
        (operation, position): (Operation, &Position),
        names: &mut Vec<String>,
    ) -> Result<(TableMetadata, StagedManifests), Failure> {
        pending.close_file().await?;
        let mut next = pending.metadata.clone();
        next.advance(self.now_ms());
        let (version, attempt) = (next.version(), random()?);
        let mut snapshot = next.new_snapshot(attempt, operation, position);
        let (kept, changed) =
            snapshot.change_files(&self.manifests, &pending.removed, pending.added.clone());
        if snapshot.totals()[0] > DATA_FILES_MAX as u64 {
            let text = format!("an Iceberg table can have at most {DATA_FILES_MAX} data files");
            return Err(Failure::new(Status::Failure, text).with_sqlstate("54000"));
        }
        let mut manifests = Vec::new();
        for (index, entries) in changed.into_iter().enumerate() {
            let name = layout::file_name(version, attempt, &format!("m{index}.avro"));
            let (manifest, bytes) =
                Manifest::encode(self.folder.url(&name), entries, &snapshot, &next);
            self.folder.write(&name, bytes.into(), version, PutMode::Overwrite).await?;
            manifests.push(manifest);
            names.push(name);
        }
        let files: Vec<_> = kept.iter().copied().chain(&manifests).map(|it| &it.file).collect();
        let name = layout::file_name(version, attempt, "list.avro");
        let list = ManifestFile::encode_list(&files, &snapshot);
        self.folder.write(&name, list.into(), version, PutMode::Overwrite).await?;
        snapshot.manifest_list = self.folder.url(&name);
        names.push(name);
        next.snapshots.push(snapshot);
        next.expire(self.cutoff_ms());
        let mut replaced: BTreeSet<_> =
            self.manifests.iter().map(|it| it.file.path.clone()).collect();
        for manifest in kept {
            replaced.remove(&manifest.file.path);
        }
        Ok((next, StagedManifests { manifests, replaced }))
    }

    /// Creates the metadata file of the next version. Returns `false` if another writer has created it.
    async fn publish(&mut self, mut next: TableMetadata) -> Result<bool, Failure> {
        let (bytes, version) = (Bytes::from(next.encode()), next.version());
        let name = layout::metadata_name(version);
        let created = async {
            // The store's client retries after a lost response, so an existing file may be this writer's own.
            let is_new = self.folder.write(&name, bytes.clone(), version, PutMode::Create).await?;
            Ok::<_, Failure>(is_new || self.folder.read(&name).await? == bytes)
        };
        match created.await {
            Ok(true) => {}
            // The cleanup by a faster writer may have deleted the temporary file. The outcome is unknown, so the data files stay.
            Err(_) if self.is_outdated().await.unwrap_or(false) => return Err(conflict()),
            lost => return lost,
        }
        let previous = std::mem::replace(&mut self.metadata, next);
        // After a long pause, the file could be created only because the cleanup had deleted the real one. No reader uses it.
        if self.is_obsolete().await? {
            self.metadata = previous;
            return Err(conflict());
        }
        self.write_hint().await.map(|()| true)
    }

    /// Returns whether the loaded version is so old that a cleanup deletes its metadata file.
    async fn is_obsolete(&self) -> Result<bool, Failure> {
        let current = newest_version(&self.folder.list("v").await?).unwrap_or(0);
        let retained = RetainedFiles { current, oldest: 0, names: BTreeSet::new() };
        Ok(retained.is_garbage(&layout::metadata_name(self.metadata.version())))
    }

    async fn write_hint(&self) -> Result<(), Failure> {
        // The temporary file belongs to the next version, so only a writer that has written a newer hint can delete it.
        let version = self.metadata.version();
        match self
            .folder
            .write(VERSION_HINT, version.to_string().into(), version + 1, PutMode::Overwrite)
            .await
        {
            Err(_) if self.is_outdated().await.unwrap_or(false) => Ok(()),
            written => written.map(drop),
        }
    }

    /// Expires snapshots, deletes the files that no remaining snapshot needs, and repairs the version hint.
    ///
    /// # Errors
    /// Fails if a file cannot be read, written or deleted.
    pub async fn clean(&mut self) -> Result<(), Failure> {
        let mut next = self.metadata.clone();
        if next.expire(self.cutoff_ms()) {
            self.check_store().await?;
            next.advance(self.now_ms());
            self.publish(next).await?;
        }
        let (current, metadata_names) = (self.metadata.version(), self.folder.list("").await?);
        if newest_version(&metadata_names) != Some(current) {
            return Ok(()); // Another process is active, and cleans up too.
        }
        if self.folder.read(VERSION_HINT).await.ok() != Some(current.to_string().into_bytes()) {
            self.write_hint().await?;
        }
        let Some(oldest) = self.metadata.snapshots.first() else { return Ok(()) };
        let names = match self.file_names(oldest).await {
            Err(_) if self.is_outdated().await? => return Ok(()),
            names => names?,
        };
        let retained = RetainedFiles { current, oldest: oldest.sequence_number, names };
        for (folder, names) in
            [(&self.data, self.data.list("").await?), (&self.folder, metadata_names)]
        {
            for name in names.iter().filter(|name| retained.is_garbage(name)) {
                folder.delete(name).await?;
            }
        }
        Ok(())
    }

    /// Returns the names of the manifest list, the manifests and the data files of a snapshot.
    async fn file_names(&self, snapshot: &Snapshot) -> Result<BTreeSet<String>, Failure> {
        let mut names = BTreeSet::from([layout::name_of(&snapshot.manifest_list).to_owned()]);
        let mut add = |manifest: &Manifest| {
            let urls = manifest.live().map(|it| &it.file.path).chain([&manifest.file.path]);
            names.extend(urls.map(|url| layout::name_of(url).to_owned()));
        };
        for file in self.read_list(snapshot).await? {
            match self.manifests.iter().find(|it| it.file == file) {
                Some(known) => add(known),
                None => add(&self.read_manifest(file).await?),
            }
        }
        Ok(names)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.clock.now().get() / 1000).unwrap_or(0)
    }

    fn cutoff_ms(&self) -> u64 {
        self.now_ms().saturating_sub(self.retention.as_millis().try_into().unwrap_or(u64::MAX))
    }
}

/// The manifests that a commit has written, and the URLs of those that it drops.
struct StagedManifests {
    manifests: Vec<Manifest>,
    replaced: BTreeSet<String>,
}

fn newest_version(names: &[String]) -> Option<u64> {
    names.iter().filter_map(|name| layout::metadata_version(name)).max()
}
