//! Aborts hanging transactions. A hanging transaction is open in a partition, but no producer will ever end it. This
//! happens when a record arrives after its transaction has ended.

use pyralog_formats::batch::{Outcome, marker};
use pyralog_formats::ids::SessionId;

use super::{TransactionGuard, TransactionPartition, Transactions};
use crate::peers::{CheckHanging, PeerRequest, Verdict};
use crate::producer_id::{Owner, to_session};
use crate::{CoordinatorError, PartitionKey};

impl Transactions {
    /// Confirms that no producer will end the records that a producer has written to a partition so far. `producer_id`
    /// may also [identify a session](crate::producer_id::from_session).
    ///
    /// # Errors
    /// Fails if a coordinator will end that transaction, or is not ready.
    pub async fn confirm_hanging(
        &self,
        producer_id: i64,
        partition: PartitionKey,
    ) -> Result<(), CoordinatorError> {
        let partition = TransactionPartition(partition);
        let check = CheckHanging { producer_id, partition, aborts: false };
        self.check_hanging(check).await?.into_iter().try_for_each(|it| it.0)
    }

    /// Aborts a hanging transaction at the request of an administrator.
    ///
    /// # Errors
    /// Fails like [`Self::confirm_hanging`], or if the marker cannot be written.
    pub async fn abort_hanging(
        &self,
        producer_id: i64,
        partition: PartitionKey,
    ) -> Result<(), CoordinatorError> {
        let check =
            CheckHanging { producer_id, partition: TransactionPartition(partition), aborts: true };
        let mut verdicts = self.check_hanging(check).await?.into_iter().map(|it| it.0);
        match verdicts.find(|it| *it != Err(CoordinatorError::UnknownProducer)) {
            Some(verdict) => verdict,
            None => self.abort_session(to_session(producer_id), partition).await,
        }
    }

    async fn check_hanging(&self, check: CheckHanging) -> Result<Vec<Verdict>, CoordinatorError> {
        let verdicts = self.ask_all(&PeerRequest::CheckHanging(check)).await;
        verdicts.map_err(|_unavailable| CoordinatorError::Unavailable)
    }

    pub(super) async fn check_hanging_here(
        &self,
        check: &CheckHanging,
    ) -> Result<(), CoordinatorError> {
        match self.lock_hanging(check.producer_id, check.partition.0).await? {
            _ if !check.aborts => Ok(()),
            (Some(_guard), session) => self.abort_session(session, check.partition.0).await,
            (None, _) => Err(CoordinatorError::UnknownProducer),
        }
    }

    async fn abort_session(
        &self,
        session: SessionId,
        partition: PartitionKey,
    ) -> Result<(), CoordinatorError> {
        let now = (self.fence(), self.host.now());
        self.append_marker(partition, &marker(session, 0, Outcome::Aborted, now)).await
    }

    /// Returns the session of a hanging transaction. The guard keeps its producer from beginning another transaction.
    async fn lock_hanging(
        &self,
        producer_id: i64,
        partition: PartitionKey,
    ) -> Result<(Option<TransactionGuard<'_>>, SessionId), CoordinatorError> {
        self.ensure_loaded().await?;
        let mut session = to_session(producer_id);
        let known = self.all.borrow().iter().find_map(|(id, it)| {
            let own = || Owner::Transaction(id).session(it.producer_id, 0).id;
            let is_named = it.producer_id == producer_id || (producer_id < 0 && own() == session);
            is_named.then(|| (id.clone(), own()))
        });
        let known = known.map(|(id, own)| {
            session = own;
            id
        });
        let guard = match &known {
            Some(id) => Some(self.lock_transaction(id).await?),
            None => None,
        };
        let found = known.as_ref().and_then(|id| self.all.borrow().get(id).cloned());
        if found.is_some_and(|found| found.partitions.contains(&TransactionPartition(partition))) {
            return Err(CoordinatorError::ConcurrentTransaction);
        }
        // Confirm that this is still the coordinator. A deposed coordinator would mistake a current transaction for a
        // hanging one.
        self.journal.confirm().await?;
        Ok((guard, session))
    }
}
