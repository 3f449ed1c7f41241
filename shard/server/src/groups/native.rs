//! The native requests for the transaction coordinator.

use pyralog_groups::limits::{
    TRANSACTION_MAX, TRANSACTION_OFFSETS_MAX, TRANSACTION_PARTITIONS_MAX,
};
use pyralog_groups::producer_id::Owner;
use pyralog_groups::transactions::{
    Connection, PendingOffset, ProducerEpoch, TransactionPartition,
};
use pyralog_groups::{CoordinatorError, ask};
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_wire::message::{
    CountMembers, OffsetSnapshot, PartitionOffset, Transact, TransactionEpoch, TransactionStep,
};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::ActiveCoordinator;
use crate::catalog::replies::{unknown_id, unknown_partition};
use crate::request::append_in_transaction::check_log;
use crate::service::busy;

impl ActiveCoordinator {
    /// Executes one step of a transaction.
    pub(super) async fn transact(&self, request: Transact) -> Result<TransactionEpoch, ErrorReply> {
        self.check_additions(&request).await?;
        let Transact { id, step, group, .. } = &request;
        let producer = ProducerEpoch { id: request.producer, epoch: request.epoch };
        let partitions: Vec<_> =
            request.partitions.iter().map(|it| (it.log, it.partition.get())).collect();
        let offsets = request.offsets.iter().map(|it| PendingOffset {
            group: group.clone(),
            partition: TransactionPartition((it.log, it.partition.get())),
            next: it.offset.get().cast_signed(),
            metadata: String::new(),
        });
        let outcome = self.with_transactions(async |it| match step {
            TransactionStep::Begin => {
                let timeout_ms = i32::try_from(request.timeout_ms).unwrap_or(i32::MAX);
                it.init(
                    id,
                    timeout_ms,
                    Some(producer).filter(|it| it.id >= 0),
                    &Connection::default(),
                )
                .await
            }
            TransactionStep::Add => it
                .extend_epoch(id, producer, &partitions, offsets.collect())
                .await
                .map(|()| producer),
            TransactionStep::Commit => it.commit_epoch(id, producer).await.map(|()| producer),
            TransactionStep::Abort => it.abort_epoch(id, producer).await.map(|()| producer),
        });
        let ProducerEpoch { id: producer, epoch } =
            outcome.await?.map_err(|error| explain(error, id))?;
        let session = Owner::Transaction(id).session(producer, epoch);
        Ok(TransactionEpoch {
            producer,
            epoch,
            session: session.id.get(),
            session_epoch: session.epoch,
        })
    }

    /// Returns end offsets for the logs, chosen so that they do not split any transaction.
    pub(super) async fn snapshot(&self, names: Vec<String>) -> Result<OffsetSnapshot, ErrorReply> {
        // A partition may be created and added to a transaction during the snapshot. The second lookup below detects
        // such new partitions.
        let routes = self.host().logs(names.clone()).await?;
        let id_of = |name: &String| {
            let unknown =
                || ErrorReply::new(ErrorCode::UnknownLog, format!("there is no log `{name}`"));
            routes.iter().find(|it| it.name == *name).map(|it| it.id).ok_or_else(unknown)
        };
        let logs = names.iter().map(id_of).collect::<Result<_, _>>()?;
        let mut partitions: Vec<_> = routes
            .iter()
            .flat_map(|log| (0..log.config.partitions).map(|it| (log.id, it)))
            .collect();
        partitions.sort_unstable();
        partitions.dedup();
        if partitions.len() > TRANSACTION_PARTITIONS_MAX {
            let text =
                format!("a snapshot can have at most {TRANSACTION_PARTITIONS_MAX} partitions");
            return Err(ErrorReply::new(ErrorCode::InvalidRequest, text));
        }
        let offsets = self.with_transactions(async |it| it.snapshot(&partitions).await).await??;
        let has_grown =
            |&(log, count): &(LogId, u32)| partitions.binary_search(&(log, count - 1)).is_err();
        if self.host().logs(names).await?.iter().any(|it| has_grown(&(it.id, it.config.partitions)))
        {
            return Err(busy("a log has changed during the snapshot"));
        }
        let ends = partitions.into_iter().zip(offsets);
        let ends = ends.map(|((log, number), offset)| PartitionOffset {
            log,
            partition: number.into(),
            offset,
        });
        Ok(OffsetSnapshot { logs, ends: ends.collect() })
    }

    /// Checks the partitions and offsets that a request adds to a transaction.
    async fn check_additions(&self, request: &Transact) -> Result<(), ErrorReply> {
        for it in &request.partitions {
            self.check_partition(it.log, it.partition)?;
            check_log(&self.shard.core, it.log)?;
        }
        request.offsets.iter().try_for_each(|it| self.check_partition(it.log, it.partition))?;
        let group = &request.group;
        if !request.offsets.is_empty() && self.has_members(group).await? {
            let text = format!(
                "the group `{group}` has active members, which would overwrite these offsets: stop them first"
            );
            return Err(ErrorReply::new(ErrorCode::GroupRefused, text));
        }
        Ok(())
    }

    async fn has_members(&self, group: &str) -> Result<bool, ErrorReply> {
        if self.term.home.serves(group) {
            return self.with_groups(|groups, _| groups.has_members(group));
        }
        let counted = ask!(self.host(), CountMembers, CountMembers { group: group.to_owned() });
        Ok(counted.map_err(|_error| busy("the group's coordinator is not ready"))?.0.members > 0)
    }

    fn check_partition(&self, log: LogId, partition: PartitionId) -> Result<(), ErrorReply> {
        let catalog = self.shard.core.catalog.borrow();
        match catalog.get(log) {
            Some(entry) if partition.get() < entry.config.partitions => Ok(()),
            Some(entry) => Err(unknown_partition(entry, partition)),
            None if catalog.has_allocated_id(log) => Err(unknown_id(log)),
            None => Err(busy("the node does not know this log yet")),
        }
    }
}

/// Converts the coordinator's error for the transactional id `id` into a native error.
fn explain(error: CoordinatorError, id: &str) -> ErrorReply {
    let (code, text) = match error {
        CoordinatorError::TransactionAborted | CoordinatorError::UnknownProducer => {
            (ErrorCode::TransactionAborted, "the transaction was aborted, usually because it timed out: repeat it in a new transaction".to_owned())
        }
        CoordinatorError::ProducerFenced => (ErrorCode::SessionFenced, format!("a newer producer or `pyralog txn abort` has taken over the transactional id `{id}`: stop this producer")),
        CoordinatorError::InvalidTransactionState => (ErrorCode::InvalidRequest, "the transaction is already committed".to_owned()),
        CoordinatorError::InvalidTransactionTimeout => (ErrorCode::InvalidRequest, format!("the transaction timeout must be from 1 to {} ms", TRANSACTION_MAX.as_millis())),
        CoordinatorError::InvalidRequest => (ErrorCode::InvalidRequest, format!("a transaction can have at most {TRANSACTION_PARTITIONS_MAX} partitions and {TRANSACTION_OFFSETS_MAX} offsets")),
        // Do not return `Busy`, which promises that the request had no effect. The outcome of a commit may already be
        // stored.
        _ => (ErrorCode::DeadlineExceeded, "the transaction coordinator cannot complete the request now: send it again".to_owned()),
    };
    ErrorReply::new(code, text)
}
