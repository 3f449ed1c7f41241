//! Transactions that each have their own epoch, as in the native protocol.
//!
//! The producer calls [`Transactions::init`] before every transaction. A delayed request then carries an old epoch, and
//! cannot affect a later transaction. An abort also fences its epoch in the partitions, so that a delayed batch cannot
//! open a hanging transaction.

use pyralog_formats::batch::Outcome;

use super::{PendingOffset, ProducerEpoch, Stage, Transaction, Transactions};
use crate::limits::{TRANSACTION_OFFSETS_MAX, TRANSACTION_PARTITIONS_MAX};
use crate::peers::FindPending;
use crate::{CoordinatorError, PartitionKey};

impl Transactions {
    /// Adds partitions and offset commits to the transaction of an epoch.
    ///
    /// # Errors
    /// Fails if the transaction has ended or would exceed a limit, or if the state cannot be changed now.
    pub async fn extend_epoch(
        &self,
        id: &str,
        producer: ProducerEpoch,
        partitions: &[PartitionKey],
        offsets: Vec<PendingOffset>,
    ) -> Result<(), CoordinatorError> {
        self.wait_for_snapshots(id, partitions).await;
        let (_turn, mut next) = self.take(id).await?;
        next.check_epoch(producer)?;
        if !matches!(next.stage, Stage::Empty | Stage::Ongoing) {
            return Err(CoordinatorError::InvalidTransactionState);
        }
        // A consumer that has taken over a group must see the outcome of its predecessor's transaction.
        let _announced = self.announce(id, &offsets);
        if let Some(first) = offsets.first() {
            let (groups, except) = (vec![first.group.clone()], id.to_owned());
            let log = first.partition.0.0.get().cast_signed();
            if self.has_pending(FindPending { groups, log, except }).await {
                return Err(CoordinatorError::ConcurrentTransaction);
            }
        }
        next.begin(self.host.now_ms());
        next.add_partitions(partitions);
        next.add_offsets(offsets);
        if next.partitions.len() > TRANSACTION_PARTITIONS_MAX
            || next.offsets.len() > TRANSACTION_OFFSETS_MAX
        {
            return Err(CoordinatorError::InvalidRequest);
        }
        self.persist_state(id, Some(next), Vec::new()).await
    }

    /// Commits the transaction of an epoch.
    ///
    /// # Errors
    /// Fails if the transaction was aborted or the producer is fenced. After any other error, the outcome is unknown
    /// until a retry succeeds.
    pub async fn commit_epoch(
        &self,
        id: &str,
        producer: ProducerEpoch,
    ) -> Result<(), CoordinatorError> {
        let (_turn, found) = self.take(id).await?;
        found.check_epoch(producer)?;
        match found.stage {
            Stage::Ongoing | Stage::Ending(Outcome::Committed) => {
                self.finish(id, found, Outcome::Committed).await.map(drop)
            }
            Stage::Empty | Stage::Ended(Outcome::Committed) => Ok(()),
            Stage::Ending(Outcome::Aborted) | Stage::Ended(Outcome::Aborted) => {
                Err(CoordinatorError::TransactionAborted)
            }
        }
    }

    /// Aborts the transaction of an epoch.
    ///
    /// # Errors
    /// Fails if the transaction was committed, the producer is fenced, or the state cannot be changed now.
    pub async fn abort_epoch(
        &self,
        id: &str,
        producer: ProducerEpoch,
    ) -> Result<(), CoordinatorError> {
        let (_turn, found) = self.take(id).await?;
        match (found.check_epoch(producer), found.stage) {
            (Err(CoordinatorError::ProducerFenced), _) => Err(CoordinatorError::ProducerFenced),
            (_, Stage::Ending(Outcome::Aborted)) => {
                self.finish(id, found, Outcome::Aborted).await.map(drop)
            }
            (Err(_), _) | (_, Stage::Empty | Stage::Ended(Outcome::Aborted)) => Ok(()),
            (Ok(()), Stage::Ongoing) => self.abort_and_fence(id, found).await,
            (Ok(()), Stage::Ending(_) | Stage::Ended(_)) => {
                Err(CoordinatorError::InvalidTransactionState)
            }
        }
    }
}

impl Transaction {
    fn check_epoch(&self, producer: ProducerEpoch) -> Result<(), CoordinatorError> {
        if self.producer() == producer {
            Ok(())
        } else if self.is_of(producer) {
            Err(CoordinatorError::TransactionAborted)
        } else {
            Err(CoordinatorError::ProducerFenced)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::producer_id::successor;

    #[test]
    fn a_producer_that_missed_its_next_id_is_recognized_until_that_id_is_used() {
        let last = ProducerEpoch { id: 7, epoch: i16::MAX - 2 };
        let mut state =
            Transaction { producer_id: successor(7), is_expired: true, ..Default::default() };
        assert!(state.is_of(last));
        assert!(!state.is_of(ProducerEpoch { epoch: 5, ..last }), "a fenced producer");
        state.begin(0);
        assert_eq!(state.check_epoch(last), Err(CoordinatorError::ProducerFenced));
    }
}
