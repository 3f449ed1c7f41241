//! Encryption at rest: the sources of master keys, and the two places where records are encrypted and decrypted.
//!
//! The core that owns a partition encrypts appended records and decrypts fetched ones. All lower layers (files,
//! replicas, the object store and backups) see only encrypted batch bodies. In addition to the cipher itself,
//! encryption costs each append or fetch one more copy and one more checksum.
//! `docs/internals/decisions/0022-encryption-at-rest.md` explains why encryption happens at this layer.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::sync::mpsc;

use pyralog_log::batch::{BatchError, BodyKind, Items, SecretKey, has_body};
use pyralog_log::ids::LogId;
use pyralog_log::partition::ReadError;
use pyralog_log::text::without_bom;
use pyralog_runtime::buffer::BufferMut;
use pyralog_runtime::channel::FairLock;
use pyralog_runtime::file::blocking;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{rng, spawn_blocking, yield_if_needed};
use pyralog_wire::message::WrappedKey;
use pyralog_wire::{ErrorCode, ErrorReply, Response, name};

use crate::config::ConfigError;
use crate::limits::{
    KEY_COMMAND_WAIT, MASTER_KEY_BYTES_MAX, MASTER_KEY_BYTES_MIN, MASTER_KEY_KEPT,
};
use crate::partitions::OwnedPartition;
use crate::request::errors::read_error;
use crate::service::{CoreReply, Outcome, Payload};
use crate::shard::CoreContext;

/// The settings `encryption.*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncryptionConfig {
    /// A directory with one file per master key.
    pub keys: Option<PathBuf>,
    /// A program that receives the name of a master key as its argument and prints that key. It takes precedence over
    /// the key directory.
    pub command: Option<PathBuf>,
    /// The default master key for new logs.
    pub default: Option<String>,
}

/// A master key, or the reason why it is unavailable.
type MasterKeyResult = Result<SecretKey, String>;

/// A core's cache of recently read master keys, so that it does not read a key once per partition.
#[derive(Debug)]
pub(crate) struct MasterKeyCache {
    core: Rc<CoreContext>,
    known: RefCell<BTreeMap<String, (Monotonic, MasterKeyResult)>>,
    reading: FairLock,
}

impl EncryptionConfig {
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let Some(name) = &self.default else { return Ok(()) };
        let has_source = self.keys.is_some() || self.command.is_some();
        let lacks = || "set encryption.keys or encryption.command too".to_owned();
        let checked = name::check_master(name).and(has_source.then_some(()).ok_or_else(lacks));
        checked.map_err(|problem| ConfigError {
            key: "encryption.default",
            value: name.clone(),
            problem,
        })
    }

    /// Reads a master key. Blocks.
    fn master(&self, name: &str) -> Result<SecretKey, String> {
        let (bytes, source) = match (&self.command, &self.keys) {
            (Some(command), _) => (run(command, name), command.clone()),
            (None, Some(folder)) => {
                let path = folder.join(name);
                let read = blocking::read_start(&path, MASTER_KEY_BYTES_MAX + 1);
                (read.map_err(|error| error.to_string()), path)
            }
            (None, None) => {
                return Err(format!(
                    "the master key {name} is needed, but the server has no source of master \
                     keys: set encryption.keys or encryption.command"
                ));
            }
        };
        let failed = |problem: &str| {
            format!("cannot get the master key {name} from {}: {problem}", source.display())
        };
        let bytes = bytes.map_err(|problem| failed(&problem))?;
        // Strip a byte order mark and surrounding whitespace, so that the key does not change if an editor adds them.
        let key = without_bom(&bytes).trim_ascii();
        if key.len() < MASTER_KEY_BYTES_MIN || bytes.len() > MASTER_KEY_BYTES_MAX {
            let sizes = format!("{MASTER_KEY_BYTES_MIN} to {MASTER_KEY_BYTES_MAX}");
            return Err(failed(&format!(
                "expected {sizes} bytes, such as the output of `openssl rand -hex 32`"
            )));
        }
        Ok(SecretKey::derive(key))
    }
}

/// Runs a key command and returns its standard output. The command inherits the server's standard error.
fn run(program: &Path, name: &str) -> Result<Vec<u8>, String> {
    let started =
        Command::new(program).arg(name).stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let mut child = started.map_err(|error| error.to_string())?;
    let (stdout, (sender, printed)) = (child.stdout.take(), mpsc::channel());
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        let most = MASTER_KEY_BYTES_MAX as u64 + 1;
        stdout.and_then(|stdout| stdout.take(most).read_to_end(&mut bytes).ok()); // A read error is ignored here, because the key is then rejected as too short.
        sender.send(bytes).ok(); // An error means that the receiver has timed out.
    });
    let printed = printed.recv_timeout(KEY_COMMAND_WAIT);
    if printed.is_err() {
        child.kill().ok(); // An error means that the program has just exited.
    }
    match (printed, child.wait().map_err(|error| error.to_string())?) {
        (Err(_), _) => Err(format!("the command did not exit within {KEY_COMMAND_WAIT:?}")),
        (Ok(bytes), status) if status.success() => Ok(bytes),
        (Ok(_), status) => Err(format!("the command failed ({status})")),
    }
}

impl MasterKeyCache {
    pub(crate) fn new(core: &Rc<CoreContext>) -> Self {
        Self { core: Rc::clone(core), known: RefCell::default(), reading: FairLock::default() }
    }

    async fn read_master(&self, name: &str) -> Result<SecretKey, String> {
        let config = self.core.config.encryption.clone();
        let name = name.to_owned();
        spawn_blocking(move || config.master(&name)).await.map_err(|error| error.to_string())?
    }

    /// Returns the unwrapped key of a log, if the log is encrypted.
    ///
    /// # Errors
    /// Fails if the master key is missing, or is not the one that wrapped the log's key.
    pub(crate) async fn key_of(&self, log: LogId) -> Result<Option<SecretKey>, String> {
        let Some(wrapped) = self.core.catalog.borrow().key(log).cloned() else { return Ok(None) };
        let _turn = self.reading.take().await;
        let known = &self.known;
        self.evict_expired();
        let kept = known.borrow().get(&wrapped.master).map(|(_, master)| master.clone());
        let master = if let Some(master) = kept {
            master
        } else {
            let master = self.read_master(&wrapped.master).await;
            known.borrow_mut().insert(wrapped.master.clone(), (time::now(), master.clone()));
            master
        };
        let other = || {
            format!(
                "the master key {} is not the one that the log's key was wrapped with",
                wrapped.master
            )
        };
        master?.unwrap(&wrapped.bytes).map(Some).ok_or_else(other)
    }

    /// Evicts the expired master keys from the cache.
    pub(crate) fn evict_expired(&self) {
        self.known.borrow_mut().retain(|_, (read, _)| time::now().since(*read) < MASTER_KEY_KEPT);
    }

    /// Wraps the key of `log` with a master key. If `log` is `None`, generates a new log key and wraps that.
    ///
    /// # Errors
    /// Fails if a master key is unavailable, or the log is not encrypted.
    pub(crate) async fn wrap_key(
        &self,
        log: Option<LogId>,
        master: &str,
    ) -> Result<WrappedKey, ErrorReply> {
        let refused = |text| ErrorReply::new(ErrorCode::InvalidConfig, text);
        let plain = "the log is not encrypted, and that is fixed at creation: create another log";
        let key = match log {
            Some(log) => self
                .key_of(log)
                .await
                .and_then(|key| key.ok_or(plain.to_owned()))
                .map_err(refused)?,
            None => SecretKey::derive(&[rng::entropy_bytes(), rng::entropy_bytes()].concat()),
        };
        let bytes =
            self.read_master(master).await.map_err(refused)?.wrap(&key, rng::entropy_bytes());
        self.known.borrow_mut().remove(master);
        Ok(WrappedKey { master: master.to_owned(), bytes })
    }
}

/// Returns the encrypted batches to append instead of `payload`, or `None` if the log has no key. `is_sound` means that
/// the checksums were already verified.
pub(crate) fn encrypt_for_append(
    key: Option<&SecretKey>,
    payload: &[u8],
    is_sound: bool,
) -> Result<Option<Vec<u8>>, BatchError> {
    let Some(key) = key else {
        // Reject encrypted batches for an unencrypted log, because no reader could decrypt them.
        let refused = BatchError::BodyKind { found: BodyKind::Encrypted.code() };
        return if has_body(payload, BodyKind::Encrypted) { Err(refused) } else { Ok(None) };
    };
    let mut encrypted = Vec::with_capacity(payload.len() + 256);
    for batch in Items::new(payload).batches() {
        let batch = match batch? {
            batch if is_sound => batch,
            batch if batch.header().is_sealed() => batch.verify()?,
            batch => batch.verify_unsealed()?,
        };
        key.encrypt(&batch, rng::entropy_bytes(), &mut encrypted)?;
    }
    Ok(Some(encrypted))
}

/// Decrypts the records of a fetch response. The response is truncated before the first batch that cannot be decrypted.
/// If no batch remains, the fetch fails with a corruption error.
pub(crate) async fn decrypt_fetch_reply(owned: &OwnedPartition, mut reply: CoreReply) -> Outcome {
    let partition = owned.partition()?;
    let Some(key) = partition.config().key.as_ref().filter(|_| reply.payload.len() > 0) else {
        return Ok(reply);
    };
    // The stored bytes are shared with other readers, so they are copied, into memory that the core reuses.
    let mut decrypted = BufferMut::with_capacity(reply.payload.len());
    for batch in reply.payload.pieces().flat_map(|piece| Items::new(piece).batches().flatten()) {
        let header = batch.header();
        let start = decrypted.len();
        let offsets = header.covered_from()..header.next_offset();
        decrypted.extend_from_slice(batch.bytes());
        let len = key.decrypt_in_place(header, &mut decrypted.as_mut_slice()[start..]);
        decrypted.truncate(start + len.unwrap_or(0));
        match (len, &mut reply.response) {
            (Ok(_), _) => {}
            (Err(_), Response::Fetch(fetched)) if !decrypted.is_empty() => {
                fetched.next_offset = offsets.start;
                break;
            }
            (Err(_), _) => return Err(read_error(&ReadError::Corrupt { offsets })),
        }
        yield_if_needed().await;
    }
    Ok(CoreReply { payload: Payload::Slices(vec![decrypted.freeze().into()]), ..reply })
}
