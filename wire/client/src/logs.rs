//! Administration that earlier servers do not know: they refuse it with [`pyralog_wire::ErrorCode::UnknownKind`].

use pyralog_formats::ids::LogId;
use pyralog_wire::ErrorCode;
use pyralog_wire::limits::NAMES_PER_REQUEST_MAX;
use pyralog_wire::message::{
    AddPartitions, CreateEncryptedLog, CreateLogWith, DescribeKey, Health, LogDescription,
    MeasureLogs, NodeHealth, PartitionUsage, RewrapKey, WrappedKey,
};
use pyralog_wire::{LogOptions, name};

use crate::ask::{Repeat, answer, named};
use crate::client::{Client, checked};
use crate::error::ClientError;

impl Client {
    /// Creates a log; what `options` leave out comes from the settings of the server.
    ///
    /// # Errors
    /// As [`Client::create_log`].
    pub async fn create_log_with(
        &self,
        log: &str,
        options: LogOptions,
    ) -> Result<LogDescription, ClientError> {
        name::check_existing(log).map_err(ClientError::Name)?;
        let request = CreateLogWith { name: log.to_owned(), options };
        let created = self.call(request, Repeat::Harmful).await?;
        answer!(CreateLogWith, created, "the description of a log")
    }

    /// As [`Client::create_log_with`], for a log that the server encrypts at rest. `master` names a master key of the server.
    ///
    /// # Errors
    /// As there; a refusal if the server lacks that key.
    pub async fn create_encrypted_log(
        &self,
        log: &str,
        options: LogOptions,
        master: &str,
    ) -> Result<LogDescription, ClientError> {
        let request =
            CreateEncryptedLog { name: checked(log)?, options, master: master.to_owned() };
        answer!(
            CreateEncryptedLog,
            self.call(request, Repeat::Harmful).await?,
            "the description of a log"
        )
    }

    /// Has the key of an encrypted log wrapped with another master key. No record is written again.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`]; a refusal if the server lacks the old or the new master key; or what any call can meet.
    pub async fn rewrap_key(&self, log: &str, master: &str) -> Result<LogDescription, ClientError> {
        let request = RewrapKey { name: checked(log)?, master: master.to_owned() };
        answer!(
            RewrapKey,
            named(log, self.call(request, Repeat::Harmless).await)?,
            "the description of a log"
        )
    }

    /// The wrapped key of a log; `None` if it is not encrypted.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`]; [`ClientError::LogReplaced`] if the log of this name has another id; or what any call can meet.
    pub async fn wrapped_key(
        &self,
        log: &str,
        id: LogId,
    ) -> Result<Option<WrappedKey>, ClientError> {
        let response = match named(
            log,
            self.call(DescribeKey { name: checked(log)? }, Repeat::Harmless).await,
        ) {
            Err(error) if error.code() == Some(ErrorCode::UnknownKind) => return Ok(None),
            response => response?,
        };
        let found = answer!(DescribeKey, response, "the key of a log")?;
        if found.log == id {
            Ok(found.key)
        } else {
            Err(ClientError::LogReplaced { name: log.to_owned() })
        }
    }

    /// Gives a log more partitions: `partitions` is how many it has then. Many keys move to another partition, so the order
    /// of the records of a key is not that of their offsets any more. Running producers and consumers learn of the new
    /// partitions within seconds.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`]; a refusal if the log has more partitions already, an index of keys or compaction; or what
    /// any call can meet.
    pub async fn add_partitions(
        &self,
        log: &str,
        partitions: u32,
    ) -> Result<LogDescription, ClientError> {
        name::check_existing(log).map_err(ClientError::Name)?;
        let request = AddPartitions { name: log.to_owned(), partitions };
        // To set a number twice is to set it.
        let grown = named(log, self.call(request, Repeat::Harmless).await)?;
        answer!(AddPartitions, grown, "the description of a log")
    }

    /// How much each partition of these logs holds and how fast it grows, by log and number. Logs that do not exist are left
    /// out.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn measure_logs<N: AsRef<str>>(
        &self,
        logs: &[N],
    ) -> Result<Vec<PartitionUsage>, ClientError> {
        let (mut rest, mut usages) = (logs, Vec::new());
        while !rest.is_empty() {
            let names =
                rest.iter().take(NAMES_PER_REQUEST_MAX).map(|name| name.as_ref().to_owned());
            let request = MeasureLogs { names: names.collect() };
            let response = self.call(request, Repeat::Harmless).await?;
            let measured = answer!(MeasureLogs, response, "the size of logs")?;
            let done = usize::try_from(measured.names).unwrap_or(usize::MAX).clamp(1, rest.len());
            rest = &rest[done..];
            usages.extend(measured.partitions);
        }
        usages.sort_by_key(|usage| (usage.log, usage.partition));
        Ok(usages)
    }

    /// What keeps the node from doing all that it should, and numbers about it.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn health(&self) -> Result<NodeHealth, ClientError> {
        answer!(Health, self.call(Health {}, Repeat::Harmless).await?, "the health of the node")
    }
}
