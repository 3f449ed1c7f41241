//! Requests that create and change logs, and that report their keys, properties and usage.

use pyralog_formats::ids::LogId;
use pyralog_formats::limits::LARGE_BATCH_BYTES_MAX;
use pyralog_wire::limits::NAMES_PER_REQUEST_MAX;
use pyralog_wire::message::{
    AddPartitions, ConfigureLog, CreateEncryptedLog, CreateLogWith, DescribeKey,
    DescribeProperties, Health, LogDescription, LogProperty, MeasureLogs, NodeHealth,
    PartitionUsage, RewrapKey, WrappedKey,
};
use pyralog_wire::{LogChanges, LogOptions, ReplicationMode, name};

use crate::client::{Client, checked_log_name};
use crate::error::ClientError;
use crate::requests::{RetrySafety, answer, name_unknown_log};

impl Client {
    /// Creates a log. The server's settings supply the values that `options` does not set.
    ///
    /// # Errors
    /// Fails like [`Client::create_log`].
    pub async fn create_log_with(
        &self,
        log: &str,
        options: LogOptions,
    ) -> Result<LogDescription, ClientError> {
        name::check_existing(log).map_err(ClientError::Name)?;
        let request = CreateLogWith { name: log.to_owned(), options };
        let created = self.call(request, RetrySafety::NotIdempotent).await?;
        answer!(CreateLogWith, created, "the description of a log")
    }

    /// Creates a log like [`Client::create_log_with`], with a replication mode.
    ///
    /// # Errors
    /// Returns the errors of `create_log_with`, or a server error if the mode cannot work with `options`.
    pub async fn create_log_in_mode(
        &self,
        log: &str,
        options: LogOptions,
        mode: ReplicationMode,
    ) -> Result<LogDescription, ClientError> {
        let property =
            LogProperty { name: ReplicationMode::PROPERTY.into(), value: mode.name().into() };
        self.create_log_with_properties(log, options, vec![property], None).await
    }

    /// Creates a log like [`Client::create_log_with`], together with its properties. With a `master` key, the log is
    /// encrypted as by [`Client::create_encrypted_log`].
    ///
    /// # Errors
    /// Returns the errors of `create_encrypted_log`, or a server error if a property is invalid.
    pub async fn create_log_with_properties(
        &self,
        log: &str,
        options: LogOptions,
        properties: Vec<LogProperty>,
        master: Option<&str>,
    ) -> Result<LogDescription, ClientError> {
        let (name, master) = (checked_log_name(log)?, master.map(str::to_owned));
        let request = ConfigureLog { name, options, properties, previous: None, master };
        let created = self.call(request, RetrySafety::NotIdempotent).await?;
        answer!(ConfigureLog, created, "the description of a log")
    }

    /// Creates a log like [`Client::create_log_with`], but encrypted at rest by the server. `master` is the name of one
    /// of the server's master keys.
    ///
    /// # Errors
    /// Returns the errors of `create_log_with`, or a server error if the server does not have the master key.
    pub async fn create_encrypted_log(
        &self,
        log: &str,
        options: LogOptions,
        master: &str,
    ) -> Result<LogDescription, ClientError> {
        let request =
            CreateEncryptedLog { name: checked_log_name(log)?, options, master: master.to_owned() };
        answer!(
            CreateEncryptedLog,
            self.call(request, RetrySafety::NotIdempotent).await?,
            "the description of a log"
        )
    }

    /// Rewraps the key of an encrypted log with another master key. No records are rewritten.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, and with a server error if the server lacks
    /// the old or the new master key. Connection errors, timeouts and other server errors are also possible.
    pub async fn rewrap_key(&self, log: &str, master: &str) -> Result<LogDescription, ClientError> {
        let request = RewrapKey { name: checked_log_name(log)?, master: master.to_owned() };
        answer!(
            RewrapKey,
            name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?,
            "the description of a log"
        )
    }

    /// Returns the wrapped encryption key of a log, or `None` if the log is not encrypted.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, with [`ClientError::LogReplaced`] if its id
    /// differs from `id`, or with a connection, timeout or server error.
    pub async fn wrapped_key(
        &self,
        log: &str,
        id: LogId,
    ) -> Result<Option<WrappedKey>, ClientError> {
        let request = DescribeKey { name: checked_log_name(log)? };
        let response = name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?;
        let found = answer!(DescribeKey, response, "the key of a log")?;
        if found.log == id {
            Ok(found.key)
        } else {
            Err(ClientError::LogReplaced { name: log.to_owned() })
        }
    }

    /// Returns the properties of a log, such as the configs that Kafka clients have set for it.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, or with a connection, timeout or server error.
    pub async fn log_properties(&self, log: &str) -> Result<Vec<LogProperty>, ClientError> {
        let request = DescribeProperties { name: checked_log_name(log)? };
        let response = name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?;
        Ok(answer!(DescribeProperties, response, "the properties of a log")?.properties)
    }

    /// Sets whether a log accepts [large records](Client::with_large_records). This replaces the `max.message.bytes`
    /// that Kafka clients have set for the log.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, or with a connection, timeout or server error.
    pub async fn allow_large_records(&self, log: &str, allows: bool) -> Result<(), ClientError> {
        let value = LARGE_BATCH_BYTES_MAX.to_string();
        self.set_log_property(log, LogProperty::MESSAGE_BYTES, allows.then_some(&value)).await
    }

    /// Sets a property of a log, or removes it if `value` is `None`. The server does not validate the value.
    ///
    /// # Errors
    /// Fails like [`Self::allow_large_records`].
    pub async fn set_log_property(
        &self,
        log: &str,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), ClientError> {
        let mut properties = self.log_properties(log).await?;
        let previous = properties.clone();
        properties.retain(|it| it.name != name);
        properties.extend(value.map(|it| LogProperty { name: name.into(), value: it.into() }));
        self.configure_log(log, LogChanges::default(), previous, properties).await
    }

    /// Atomically applies `changes` to a log and replaces its properties, if they still equal `previous`.
    ///
    /// # Errors
    /// Fails like [`Self::allow_large_records`], or with `Busy` if the log has other properties.
    pub async fn configure_log(
        &self,
        log: &str,
        changes: LogChanges,
        previous: Vec<LogProperty>,
        properties: Vec<LogProperty>,
    ) -> Result<(), ClientError> {
        let options = LogOptions { changeable: changes, ..LogOptions::default() };
        let (name, previous) = (checked_log_name(log)?, Some(previous));
        let request = ConfigureLog { name, options, properties, previous, master: None };
        name_unknown_log(log, self.call(request, RetrySafety::NotIdempotent).await).map(drop)
    }

    /// Increases the number of partitions of a log to a total of `partitions`. Many keys then map to a different
    /// partition, so a key's older and newer records can no longer be ordered by offset. Running producers and
    /// consumers discover the new partitions within seconds.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist. Fails with a server error if the log already
    /// has more partitions, has a key index or is compacted. Connection errors, timeouts and other server errors are
    /// also possible.
    pub async fn add_partitions(
        &self,
        log: &str,
        partitions: u32,
    ) -> Result<LogDescription, ClientError> {
        name::check_existing(log).map_err(ClientError::Name)?;
        let request = AddPartitions { name: log.to_owned(), partitions };
        // Setting the number of partitions is idempotent, so the request is safe to retry.
        let grown = name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?;
        answer!(AddPartitions, grown, "the description of a log")
    }

    /// Returns the size and growth rate of each partition of these logs, ordered by log and partition. Logs that do not
    /// exist are omitted.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn measure_logs<N: AsRef<str>>(
        &self,
        logs: &[N],
    ) -> Result<Vec<PartitionUsage>, ClientError> {
        let (mut rest, mut usages) = (logs, Vec::new());
        while !rest.is_empty() {
            let names =
                rest.iter().take(NAMES_PER_REQUEST_MAX).map(|name| name.as_ref().to_owned());
            let request = MeasureLogs { names: names.collect() };
            let response = self.call(request, RetrySafety::Idempotent).await?;
            let measured = answer!(MeasureLogs, response, "the size of logs")?;
            let done = usize::try_from(measured.names).unwrap_or(usize::MAX).clamp(1, rest.len());
            rest = &rest[done..];
            usages.extend(measured.partitions);
        }
        usages.sort_by_key(|usage| (usage.log, usage.partition));
        Ok(usages)
    }

    /// Returns the health of the node: the problems that impair it, and related statistics.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn health(&self) -> Result<NodeHealth, ClientError> {
        answer!(
            Health,
            self.call(Health {}, RetrySafety::Idempotent).await?,
            "the health of the node"
        )
    }
}
