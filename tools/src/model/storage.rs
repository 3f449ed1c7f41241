//! The logs of the model registry.
//!
//! [`REGISTRY_LOG`] has an [`Event`] in each record. The files of a version are in a log of their own: first the manifest, and then
//! each file in chunks, in the manifest's order. All appends are conditional. So concurrent changes of the registry see each other,
//! and several imports of the same files complete the same log.

use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use pyralog_client::blocking::{Client, ConditionalWriter, Consumer};
use pyralog_client::{
    ClientError, ConditionalConfig, ConditionalOutcome, ConsumerConfig, Durability, ErrorCode,
    LogChanges, LogOptions, LogStorage, Offset, ReadLevel, Record, Stop,
};
use pyralog_formats::time_spec::rfc3339;
use pyralog_text::exit::Failure;

use super::manifest::{self, Folder, Manifest, file_failure};
use super::registry::{Event, Registry, Version};
use crate::connect::explain;
use crate::limits::MODEL_CHUNK_BYTES;
use crate::output::Output;
use crate::progress::Progress;

const REGISTRY_LOG: &str = "_models";

pub(super) struct Storage {
    client: Client,
    output: Output,
}

/// The records of a log with files.
struct Chunks {
    consumer: Consumer,
    fetched: std::vec::IntoIter<Vec<u8>>,
}

/// The stored files of a version.
pub(super) struct StoredFiles {
    pub(super) manifest: Manifest,
    chunks: Chunks,
    output: Output,
}

impl Storage {
    pub(super) fn new(client: &Client, output: Output) -> Self {
        Self { client: client.with_read_level(ReadLevel::Linearizable), output }
    }

    /// Reads the registry, and returns it with the offset at which its log ends.
    pub(super) fn registry(&self) -> Result<(Registry, Offset), Failure> {
        let mut registry = Registry::default();
        let mut consumer = match self.consumer(REGISTRY_LOG) {
            Err(ClientError::UnknownLog { .. }) => return Ok((registry, Offset::ZERO)),
            other => other.map_err(|error| explain(&error))?,
        };
        while let Some(batch) = consumer.next().map_err(|error| explain(&error))? {
            for record in batch.records() {
                match serde_json::from_slice(record.value.unwrap_or_default()) {
                    Ok(event) => registry.apply(event, rfc3339(record.create_time.get())),
                    Err(error) => self.output.caution(
                        "warning:",
                        &format!("skipping offset {} of {REGISTRY_LOG}: {error}", record.offset),
                    ),
                }
            }
        }
        Ok((registry, consumer.positions()[0].1))
    }

    /// Appends the event that `decide` returns for the current registry, if any. It runs again if another change comes first.
    pub(super) fn change<T>(
        &self,
        mut decide: impl FnMut(&Registry) -> Result<(Option<Event>, T), Failure>,
    ) -> Result<T, Failure> {
        loop {
            let (registry, end) = self.registry()?;
            let (event, result) = decide(&registry)?;
            let Some(event) = event else { return Ok(result) };
            let event = serde_json::to_vec(&event).expect("its keys are strings");
            let outcome = self.writer(REGISTRY_LOG, None)?.append(end, [Record::new(&event)]);
            if let ConditionalOutcome::Appended(_) = outcome.map_err(|error| explain(&error))? {
                return Ok(result);
            }
        }
    }

    /// Appends what the log of a version lacks, and then checks all of it.
    pub(super) fn upload(
        &self,
        version: &Version,
        folder: &Folder,
        master_key: Option<&str>,
    ) -> Result<(), Failure> {
        let mut writer = self.writer(&version.log, master_key)?;
        // A rejected append reports where the log ends, and the records before that are skipped.
        let (mut end, mut offsets) = (Offset::ZERO, (0..).map(Offset::new));
        let mut append = |value: &mut dyn FnMut() -> Result<Vec<u8>, Failure>| {
            if offsets.next() == Some(end) {
                let outcome = writer.append(end, [Record::new(&value()?)]);
                end = match outcome.map_err(|error| explain(&error))? {
                    ConditionalOutcome::Appended(offsets) => offsets.end,
                    ConditionalOutcome::Rejected { end } => end,
                };
            }
            Ok::<_, Failure>(())
        };
        append(&mut || Ok(folder.manifest.encode()))?;
        let mut progress = Progress::start(self.output, "storing", Some(version.bytes), false);
        let (mut chunks, mut bytes) = (0, 0);
        for (name, content) in &folder.manifest.0 {
            let path = folder.root.join(name);
            let mut file = manifest::open(&path)?;
            for start in (0..content.bytes).step_by(MODEL_CHUNK_BYTES) {
                let length = usize::try_from(content.bytes - start)
                    .unwrap_or(usize::MAX)
                    .min(MODEL_CHUNK_BYTES);
                append(&mut || {
                    let mut chunk = vec![0; length];
                    let read =
                        file.seek(SeekFrom::Start(start)).and_then(|_| file.read_exact(&mut chunk));
                    read.map(|()| chunk).map_err(|error| file_failure(&path, &error))
                })?;
                (chunks, bytes) = (chunks + 1, bytes + length as u64);
                progress.update_progress(bytes, chunks, bytes);
            }
        }
        progress.finish();
        self.open(version).and_then(|it| it.copy_to(None)).map_err(|failure| {
            let advice = "if the files changed during an import, run `pyralog log delete";
            let hint = format!("{advice} {}` and import them again", version.log);
            if failure.advice().is_some() { failure } else { failure.hint(hint) }
        })
    }

    /// Reads and checks the manifest of a version.
    pub(super) fn open(&self, version: &Version) -> Result<StoredFiles, Failure> {
        let consumer = self.consumer(&version.log).map_err(|error| explain(&error))?;
        let mut chunks = Chunks { consumer, fetched: Vec::new().into_iter() };
        let manifest = chunks.next()?.and_then(|it| serde_json::from_slice::<Manifest>(&it).ok());
        let manifest = manifest.filter(|it| it.hash() == version.hash);
        Ok(StoredFiles {
            manifest: manifest.ok_or_else(|| corrupt("the manifest"))?,
            chunks,
            output: self.output,
        })
    }

    pub(super) fn delete_files(&self, version: &Version) -> Result<(), Failure> {
        match self.client.delete_log(&version.log) {
            Ok(_) | Err(ClientError::UnknownLog { .. }) => Ok(()),
            Err(error) => Err(explain(&error)),
        }
    }

    fn consumer(&self, log: &str) -> Result<Consumer, ClientError> {
        self.client.consumer(log, ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() })
    }

    /// Opens a log, and creates it if necessary. It keeps all records, whatever the server's defaults are.
    fn writer(&self, log: &str, master_key: Option<&str>) -> Result<ConditionalWriter, Failure> {
        let open = || self.client.conditional_writer(log, ConditionalConfig::default());
        match open() {
            Err(ClientError::UnknownLog { .. }) => {}
            other => return other.map_err(|error| explain(&error)),
        }
        let changeable = LogChanges {
            durability: Some(Durability::Synced),
            compaction: Some(false),
            retention_ms: Some(0),
            retention_bytes: Some(0),
            ..LogChanges::default()
        };
        let storage = Some(LogStorage::Durable);
        let options = LogOptions { partitions: Some(1), storage, changeable, integrity: None };
        let created = match master_key {
            Some(key) => self.client.create_encrypted_log(log, options, key),
            None => self.client.create_log_with(log, options),
        };
        match created {
            Err(error) if error.code() != Some(ErrorCode::LogExists) => Err(explain(&error)),
            _ => open().map_err(|error| explain(&error)),
        }
    }
}

impl Chunks {
    fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        while self.fetched.len() == 0
            && let Some(batch) = self.consumer.next().map_err(|error| explain(&error))?
        {
            let values = batch.records().map(|it| it.value.unwrap_or_default().to_vec());
            self.fetched = values.collect::<Vec<_>>().into_iter();
        }
        Ok(self.fetched.next())
    }
}

impl StoredFiles {
    /// Checks each file against its hash, and writes it below `root` if there is one.
    pub(super) fn copy_to(mut self, root: Option<&Path>) -> Result<(), Failure> {
        let mut progress =
            Progress::start(self.output, "reading", Some(self.manifest.bytes()), false);
        let (mut chunks, mut bytes) = (0, 0);
        for (path, content) in &self.manifest.0 {
            let failed = |error| file_failure(Path::new(path), &error);
            let mut file = root.map(|root| manifest::create(root, path)).transpose()?;
            let mut hasher = blake3::Hasher::new();
            while hasher.count() < content.bytes
                && let Some(chunk) = self.chunks.next()?
            {
                hasher.update(&chunk);
                file.as_mut().map_or(Ok(()), |it| it.write_all(&chunk)).map_err(failed)?;
                (chunks, bytes) = (chunks + 1, bytes + chunk.len() as u64);
                progress.update_progress(bytes, chunks, bytes);
            }
            if hasher.finalize().to_hex().as_str() != content.blake3 {
                return Err(corrupt(path));
            }
            file.map_or(Ok(()), |it| it.sync_all()).map_err(failed)?;
        }
        progress.finish();
        Ok(())
    }
}

fn corrupt(what: &str) -> Failure {
    Failure::failed(format!("the stored copy of {what} does not match its hash"))
}
