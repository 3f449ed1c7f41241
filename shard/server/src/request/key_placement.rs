//! Rejects the requests of native clients that would put the records of one key into different partitions.

use pyralog_log::batch::{Decoder, Items};
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::partitioner::KeyPartitioner;
use pyralog_wire::limits::PARTITIONER_VERSION;
use pyralog_wire::message::{
    AlterLog, Append, AppendFenced, AppendIf, AppendInTransaction, ConfigureLog, LogProperty,
};
use pyralog_wire::{ErrorCode, ErrorReply, LogOptions, Request};

use crate::catalog::replies::refusal;
use crate::catalog::{Catalog, CatalogError};
use crate::shard::CoreContext;

/// Checks a request of a native client that supports protocol versions up to `version`.
pub(crate) fn check(
    core: &CoreContext,
    version: u16,
    request: &Request,
    payload: &[u8],
) -> Result<(), ErrorReply> {
    let catalog = core.catalog.borrow();
    match *request {
        Request::Append(Append { log, partition, .. })
        | Request::AppendIf(AppendIf { log, partition, .. })
        | Request::AppendFenced(AppendFenced { log, partition, .. })
        | Request::AppendInTransaction(AppendInTransaction { log, partition, .. })
            if version < PARTITIONER_VERSION =>
        {
            let Some(placement) = KeyPlacement::of(&catalog, log, partition)? else {
                return Ok(());
            };
            let mut decoder = Decoder::new();
            // The partition reports an invalid batch. A sealed batch is a copy, which stays in the partition of its source.
            for batch in
                Items::new(payload).batches().flatten().filter(|it| !it.header().is_sealed())
            {
                let Ok(rows) = decoder.rows(&batch) else { continue };
                rows.iter().filter_map(|row| row.key).try_for_each(|key| placement.check(key))?;
            }
            Ok(())
        }
        Request::FetchKey(ref fetch) if version < PARTITIONER_VERSION => {
            KeyPlacement::of(&catalog, fetch.log, fetch.partition)?
                .map_or(Ok(()), |it| it.check(&fetch.key))
        }
        _ => match splits_compacted_keys(&catalog, request) {
            // A mirror must follow its source.
            Some((log, error)) if catalog.property(log, LogProperty::MIRROR).is_none() => {
                Err(refusal(&error))
            }
            _ => Ok(()),
        },
    }
}

/// Returns the log and the reason if a request combines compaction with added partitions. Compaction then keeps the last
/// record of a key in each partition. Kafka allows that, so only its clients may request it.
pub(crate) fn splits_compacted_keys(
    catalog: &Catalog,
    request: &Request,
) -> Option<(LogId, CatalogError)> {
    let feature = "compaction";
    match request {
        Request::AddPartitions(add) => {
            let log = catalog.by_name(&add.name).filter(|it| catalog.space(it.id).is_none())?;
            let splits = log.config.compaction.is_on && add.partitions > log.config.partitions;
            splits.then_some((log.id, CatalogError::WouldSplitKeys { feature }))
        }
        Request::AlterLog(AlterLog { name, changes })
        | Request::ConfigureLog(ConfigureLog {
            name,
            options: LogOptions { changeable: changes, .. },
            previous: Some(_),
            ..
        }) => {
            let log = catalog.by_name(name)?;
            let is_enabled = changes.compaction == Some(true) && !log.config.compaction.is_on;
            (is_enabled && catalog.is_repartitioned(log.id))
                .then_some((log.id, CatalogError::KeysSplit { feature }))
        }
        _ => None,
    }
}

/// The partition that a client has chosen for its keys, in a log whose partitioner the client does not know.
struct KeyPlacement {
    partitioner: KeyPartitioner,
    partitions: u32,
    chosen: PartitionId,
}

impl KeyPlacement {
    /// Returns `None` if every client maps keys to partitions as the log does.
    fn of(catalog: &Catalog, log: LogId, chosen: PartitionId) -> Result<Option<Self>, ErrorReply> {
        let partitioner = LogProperty::partitioner(catalog.properties(log))?;
        let partitions = catalog.get(log).map_or(1, |it| it.config.partitions);
        let differs = partitions > 1 && partitioner != KeyPartitioner::Crc32c;
        Ok(differs.then_some(Self { partitioner, partitions, chosen }))
    }

    fn check(&self, key: &[u8]) -> Result<(), ErrorReply> {
        if self.partitioner.partition_of(key, self.partitions) == self.chosen {
            return Ok(());
        }
        let text = format!(
            "the log maps keys to partitions with {}, which this client does not support: upgrade the client",
            self.partitioner.name()
        );
        Err(ErrorReply::new(ErrorCode::InvalidRequest, text))
    }
}
