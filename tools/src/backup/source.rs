//! Determines what a backup can copy: checks the account's grants, and lists the server's logs, counters and accounts.
//!
//! Listings show only what an account may see. A backup that relied on the listings could miss logs, look complete
//! anyway, and prune the files of the missed logs. The account's grants are therefore checked first. A node without a
//! quorum is backed up from its own copy of the catalog and from its own replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientError, ErrorCode, LogDescription, LogStorage, PartitionId, ReadLevel, StartFrom,
};
use pyralog_formats::hex::to_hex;
use pyralog_formats::ids::LogId;
use pyralog_shard::catalog::{self, Accounts, Command};
use pyralog_text::exit::Failure;
use pyralog_wire::Integrity;
use pyralog_wire::message::{
    CatalogExport, CatalogSection, CounterConfig, ExportedLog, SpaceConfig,
};
use pyralog_wire::name::{
    AUDIT_LOG, POSITIONS_LOG, SCHEMAS_LOG, VIEWS_LOG, has_offsets, is_internal, is_of_stripes,
};
use pyralog_wire::rights::{Grant, Permission, Rights, Scope};

use super::manifest::{CounterBackup, Manifest, Replication};
use crate::args::BackupArgs;
use crate::connect::{Connected, explain};
use crate::log_command::describe_available;
use crate::stopwatch::{Stopwatch, pause};

/// Backoff between attempts to describe a log that is being created or deleted. Creation and deletion take a few
/// milliseconds.
const DESCRIBE_RETRY: Duration = Duration::from_millis(20);

/// The server to back up, as seen by the account that runs the backup.
pub(super) struct BackupSource<'c> {
    pub(super) connected: &'c Connected,
    pub(super) rights: Rights,
    /// The exported list of all logs. `None` if the account may read only some logs.
    exported: Option<CatalogExport>,
}

/// A log to copy.
pub(super) struct SourceLog {
    pub(super) description: LogDescription,
    pub(super) space: Option<SpaceConfig>,
    pub(super) replication: Option<Replication>,
    /// The low and high watermark of each partition, or `None` for an unavailable partition.
    pub(super) watermarks: Vec<Option<(u64, u64)>>,
    /// The number of records that a node without a quorum stores beyond its known commit point. The node does not serve
    /// these records.
    pub(super) unconfirmed: u64,
}

/// Checks that the account has the grants that the backup needs, and returns its rights.
///
/// # Errors
/// Fails with a list of the missing grants if the backup would be incomplete.
pub(super) fn require_grants(client: &Client, args: &BackupArgs) -> Result<Rights, Failure> {
    let rights = client.rights().map_err(|error| explain(&error))?;
    let read = |scope, name: &str| Grant::new(Permission::Read, scope, name);
    let log = |name: &str| match name {
        name if has_offsets(name) => read(Scope::Group, "*"),
        name => read(Scope::Log, name),
    };
    let mut needed: Vec<_> = args.log.iter().map(|name| log(name)).collect();
    if args.log.is_empty() {
        needed.extend(["*", AUDIT_LOG, SCHEMAS_LOG, VIEWS_LOG, POSITIONS_LOG].map(log));
        needed.push(read(Scope::Counter, "*"));
    }
    needed.retain(|it| !rights.allow(it.permission, it.scope, &it.pattern));
    let lacks_accounts = args.log.is_empty() && !args.no_accounts && !rights.are_unlimited();
    needed.extend(lacks_accounts.then(Grant::everything));
    if needed.is_empty() {
        return Ok(rights);
    }
    let missing: Vec<_> = needed.iter().map(|grant| format!("'{grant}'")).collect();
    let text = format!(
        "the backup would be incomplete: {} lacks the grants {}",
        rights.account,
        missing.join(" ")
    );
    Err(Failure::failed(text).hint(if lacks_accounts {
        "add them with `pyralog grant`. admin:server includes the other grants and is needed only \
         to copy the accounts; use --no-accounts to skip the accounts"
    } else {
        "add them with `pyralog grant`, or copy single logs with --log"
    }))
}

impl<'c> BackupSource<'c> {
    pub(super) fn open(connected: &'c Connected, rights: Rights) -> Result<Self, Failure> {
        let mut source = Self { connected, rights, exported: None };
        if source.rights.allow(Permission::Read, Scope::Log, "*") {
            source.exported = Some(source.export(CatalogSection::Logs)?);
        }
        Ok(source)
    }

    fn export(&self, section: CatalogSection) -> Result<CatalogExport, Failure> {
        self.connected.client.export_catalog(section).map_err(|error| explain(&error))
    }

    /// Adds the counters and the accounts to a manifest, and records which of its logs have gained partitions.
    pub(super) fn copy_catalog(
        &self,
        args: &BackupArgs,
        manifest: &mut Manifest,
    ) -> Result<(), Failure> {
        let grown = self.repartitioned_logs()?;
        for log in manifest.logs.iter_mut().filter(|log| log.partitions.len() > 1) {
            log.repartitioned = grown.as_ref().map(|it| it.contains(&LogId::new(log.id)));
        }
        manifest.counters = self.counters()?;
        if self.rights.are_unlimited() && !args.no_accounts {
            manifest.accounts = Some(self.accounts()?);
        }
        Ok(())
    }

    /// Returns the logs that have gained partitions, or `None` if the server does not tell.
    fn repartitioned_logs(&self) -> Result<Option<BTreeSet<LogId>>, Failure> {
        if self.exported.is_none() {
            return Ok(None);
        }
        let export = match self.connected.client.export_catalog(CatalogSection::RepartitionedLogs) {
            // A server of the previous release does not know this section.
            Err(error) if error.code() == Some(ErrorCode::MalformedBody) => None,
            export => Some(export.map_err(|error| explain(&error))?),
        };
        Ok(export.map(|it| it.logs.iter().map(|log| log.description.id).collect()))
    }

    /// Returns whether the node has no quorum, in which case its replicas may lack the newest records.
    pub(super) fn is_isolated(&self) -> bool {
        self.exported.as_ref().is_some_and(|it| it.is_isolated)
    }

    /// Returns the logs in `wanted`, or all logs if `wanted` is empty, with the watermarks that bound the backup.
    pub(super) fn logs(&self, wanted: &[String]) -> Result<Vec<SourceLog>, Failure> {
        let exported = self.exported.as_ref().map(|it| &it.logs);
        let names: BTreeSet<String> = match exported {
            _ if !wanted.is_empty() => wanted.iter().cloned().collect(),
            Some(logs) => logs.iter().map(|log| log.description.name.clone()).collect(),
            None => {
                let listed =
                    self.connected.client.list_logs("").map_err(|error| explain(&error))?;
                // The log of committed offsets appears only in an admin's listing, so add it explicitly.
                listed.into_iter().map(|log| log.name).chain([POSITIONS_LOG.to_owned()]).collect()
            }
        };
        let mut logs = Vec::new();
        // The records in stripes are copied with the log that owns them.
        let mut names: Vec<_> = names.into_iter().filter(|name| !is_of_stripes(name)).collect();
        // The committed offsets must be older than all records, so that a restored group skips nothing.
        names.sort_by_key(|name| !has_offsets(name));
        for name in names {
            let exported = exported.and_then(|logs| {
                logs.get(logs.binary_search_by_key(&&name, |log| &log.description.name).ok()?)
            });
            let log = if self.is_isolated() {
                exported
                    .map(|log| self.log_from_local_replicas(log))
                    .transpose()
                    .map_err(|error| explain(&error))?
            } else {
                self.describe(&name)?.map(|log| self.log_from_leaders(log, exported)).transpose()?
            };
            if log.is_none() && !wanted.is_empty() {
                return Err(explain(&ClientError::UnknownLog { name }));
            }
            logs.extend(log); // `None`: deleted since it was listed.
        }
        logs.sort_by(|one, other| one.description.name.cmp(&other.description.name));
        Ok(logs)
    }

    /// Extends the logs to include every transaction that was committed before [`Self::logs`] read the committed offsets.
    /// An open transaction can hide such a transaction's records.
    ///
    /// # Errors
    /// Fails if that transaction stays open until the request timeout, or if a coordinator is unavailable.
    pub(super) fn include_transactions(&self, logs: &mut [SourceLog]) -> Result<(), ClientError> {
        if self.is_isolated() || !logs.iter().any(|log| has_offsets(&log.description.name)) {
            return Ok(());
        }
        for SourceLog { description: log, watermarks, space, .. } in logs {
            let is_plain = log.config.integrity == Integrity::None && space.is_none();
            let is_available = !watermarks.is_empty() && !watermarks.contains(&None);
            if is_internal(&log.name) || !is_plain || !is_available {
                continue;
            }
            let snapshots = match self.connected.client.snapshot_offsets(&[&log.name]) {
                Err(ClientError::UnknownLog { .. }) => continue,
                found => found?,
            };
            let ends = snapshots.iter().filter(|it| it.log == log.id).flat_map(|it| &it.ends);
            for ((_, high), (_, end)) in watermarks.iter_mut().flatten().zip(ends) {
                *high = end.get().max(*high);
            }
        }
        Ok(())
    }

    /// Builds a `SourceLog` from the description that the log's leaders returned.
    fn log_from_leaders(
        &self,
        log: LogDescription,
        exported: Option<&ExportedLog>,
    ) -> Result<SourceLog, Failure> {
        let is_durable = log.config.storage == LogStorage::Durable;
        if let Some(failed) =
            log.partitions.iter().find(|it| is_durable && it.failed && it.high == it.low)
        {
            let text =
                format!("{} partition {} has failed on the server", log.name, failed.partition);
            return Err(Failure::failed(text).hint(
                "see `pyralog log describe`; a backup without this partition would wrongly \
                     appear complete",
            ));
        }
        let (space, replication) = match exported.filter(|it| it.description.id == log.id) {
            Some(it) => (it.space, Replication::of(it.replicas, it.quorum)),
            None => self.fetch_space_and_replication(&log).map_err(|error| explain(&error))?,
        };
        let watermarks = if log.partitions.is_empty() && is_durable {
            self.available_watermarks(&log).map_err(|error| explain(&error))?
        } else {
            log.partitions.iter().map(|it| Some((it.low.get(), it.high.get()))).collect()
        };
        Ok(SourceLog { description: log, space, replication, watermarks, unconfirmed: 0 })
    }

    /// Requests the key-value space configuration and the replica count of a log that is not in the catalog export.
    fn fetch_space_and_replication(
        &self,
        log: &LogDescription,
    ) -> Result<(Option<SpaceConfig>, Option<Replication>), ClientError> {
        let client = &self.connected.client;
        // Only compacted or in-memory logs can be key-value spaces.
        let may_be_space = log.config.compaction.is_on || log.config.storage == LogStorage::Memory;
        let spaces = may_be_space.then(|| client.list_spaces()).transpose()?;
        let space = spaces.into_iter().flatten().find(|it| it.log == log.id).map(|it| it.config);
        let first = match client.list_replicas(&log.name) {
            Ok(listed) => listed.partitions.into_iter().next(),
            Err(ClientError::UnknownLog { .. }) => None,
            Err(error) if error.code() == Some(ErrorCode::NotClustered) => None,
            Err(error) => return Err(error),
        };
        Ok((
            space,
            first.and_then(|it| Replication::of(it.replicas.len().try_into().ok()?, it.quorum)),
        ))
    }

    /// Requests the watermarks of a log from the replicas that are still available when the node has no quorum.
    fn log_from_local_replicas(&self, log: &ExportedLog) -> Result<SourceLog, ClientError> {
        let (client, description) =
            (self.connected.client.with_read_level(ReadLevel::Eventual), log.description.clone());
        let (mut watermarks, mut unconfirmed) = (Vec::new(), 0);
        if description.config.storage == LogStorage::Durable {
            for number in 0..description.config.partitions {
                let find = || {
                    client.find_offset(
                        &description.name,
                        PartitionId::new(number),
                        StartFrom::Latest,
                    )
                };
                let found = (!log.unavailable.contains(&number)).then(find).transpose()?;
                watermarks.push(found.map(|found| (found.low.get(), found.high.get())));
                // Do not count the unconfirmed records of the audit log, because the node itself keeps trying to append
                // logins to that log.
                if found.is_some() && description.name != AUDIT_LOG {
                    let replicas = client.describe_partition(&description.name, number)?.replicas;
                    let tails =
                        replicas.iter().map(|it| it.end.get().saturating_sub(it.committed.get()));
                    unconfirmed += tails.max().unwrap_or_default();
                }
            }
        }
        let replication = Replication::of(log.replicas, log.quorum);
        Ok(SourceLog { description, space: log.space, replication, watermarks, unconfirmed })
    }

    /// Describes the log `name`, or returns `None` if it does not exist. Retries during the short time in which the log
    /// is being created or deleted and the server cannot describe it.
    pub(super) fn describe(&self, name: &str) -> Result<Option<LogDescription>, Failure> {
        let watch = Stopwatch::start();
        loop {
            match self.connected.client.describe_log(name) {
                Ok(log) => return Ok(Some(log)),
                Err(ClientError::UnknownLog { .. }) => return Ok(None),
                Err(ClientError::Server(reply))
                    if reply.is(ErrorCode::DeadlineExceeded)
                        && watch.elapsed() < self.connected.config.request_timeout =>
                {
                    pause(DESCRIBE_RETRY);
                }
                Err(error) if error.code() == Some(ErrorCode::Busy) => {
                    let described = describe_available(&self.connected.client, name);
                    return described.map(Some).map_err(|error| explain(&error));
                }
                Err(error) => return Err(explain(&error)),
            }
        }
    }

    /// Requests the watermarks of the available partitions of a partly unavailable log.
    fn available_watermarks(
        &self,
        log: &LogDescription,
    ) -> Result<Vec<Option<(u64, u64)>>, ClientError> {
        let client = &self.connected.client;
        let mut watermarks = vec![None; log.config.partitions as usize];
        for partition in client.measure_logs(&[&log.name])?.into_iter().map(|it| it.partition) {
            let found = client.find_offset(&log.name, partition, StartFrom::Latest)?;
            if let Some(marks) = watermarks.get_mut(partition.get() as usize) {
                *marks = Some((found.low.get(), found.high.get()));
            }
        }
        Ok(watermarks)
    }

    /// Returns the counters that the account may see.
    fn counters(&self) -> Result<Vec<CounterBackup>, Failure> {
        let backup = |name, config: CounterConfig, value| CounterBackup {
            name,
            mode: config.mode.to_string(),
            block: config.block,
            interval_ms: config.interval_ms,
            value,
        };
        if self.is_isolated() {
            let may_read = self.rights.allow(Permission::Read, Scope::Counter, "*");
            let export = may_read.then(|| self.export(CatalogSection::Counters)).transpose()?;
            let counters = export.unwrap_or_default().counters.into_iter();
            return Ok(counters.map(|it| backup(it.name, it.config, it.value)).collect());
        }
        let (client, mut counters) = (&self.connected.client, Vec::new());
        for mut info in client.list_counters("").map_err(|error| explain(&error))? {
            if !info.problem.is_empty() {
                info = match client.describe_counter(&info.name) {
                    // Its creation was interrupted.
                    Err(error) if error.code() == Some(ErrorCode::UnknownCounter) => continue,
                    described => described.map_err(|error| explain(&error))?,
                };
            }
            let value = info.durable.max(info.last);
            if value == 0 && !info.problem.is_empty() {
                let text =
                    format!("the backup would lack the value of a counter: {}", info.problem);
                return Err(Failure::failed(text));
            }
            counters.push(backup(info.name, info.config, value));
        }
        Ok(counters)
    }

    /// Returns the catalog commands that add the accounts, in hex.
    fn accounts(&self) -> Result<Vec<String>, Failure> {
        let export = self.export(CatalogSection::Accounts)?;
        let ordered = Accounts::order_for_import(export.accounts).map_err(|problem| {
            Failure::failed(format!("the accounts changed while they were copied: {problem}"))
                .hint("run the command again")
        })?;
        let encoded = ordered.into_iter().map(|change| {
            let bytes = catalog::encode(&Command::Account(change));
            bytes.map(|bytes| to_hex(&bytes)).map_err(|error| Failure::failed(error.to_string()))
        });
        encoded.collect()
    }
}
