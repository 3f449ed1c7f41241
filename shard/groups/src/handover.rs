//! Moves the state of groups and transactions from the offsets log to the coordinators log.
//!
//! 1. The first time that a coordinator loads, it asks the leader of the offsets log to retire. That leader ends its
//!    term and appends a *handover record*, which stops every later leader from serving groups and transactions, even
//!    if its catalog is stale.
//! 2. The coordinator copies its part of the state to its home, followed by a handover record of its own. It serves no
//!    request before that, so it can repeat both steps after a crash.
//! 3. The coordinator deletes its part from the offsets log.
//!
//! ```text
//! key     0 version u8 = 1 | 1 kind u8 = 8
//! value   0 version u8 = 1
//! ```

use std::collections::BTreeMap;

use futures_util::future::LocalBoxFuture;
use pyralog_formats::limits::BATCH_BYTES_DEFAULT;
use pyralog_state::{StateRecord, append_records};
use pyralog_wire::message::AskCoordinator;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::peers::{FindPending, PeerRequest};
use crate::state_log::StateLog;
use crate::{Home, Host, PartitionKey, membership, transactions};

const KEY: [u8; 2] = [1, 8];

impl dyn Host {
    /// Returns whether a coordinator's home has the handover record.
    ///
    /// # Errors
    /// Fails if the partition is unavailable.
    pub async fn is_handed_over(&self, home: Home) -> Result<bool, ErrorReply> {
        Ok(self.read_latest_record(home.key(), KEY.to_vec(), |_| Some(())).await?.is_some())
    }

    /// Completes a coordinator's part of the handover, unless it has been completed before. The host must fence its
    /// appends to the home.
    ///
    /// # Errors
    /// Fails if a log is unavailable, or if the leader of the offsets log does not know the coordinators log yet.
    pub fn complete_handover(&self, home: Home) -> LocalBoxFuture<'_, Result<(), ErrorReply>> {
        Box::pin(async move {
            if self.is_handed_over(home).await? {
                return Ok(());
            }
            let mut state = BTreeMap::new();
            if !home.is_retired() {
                let retire = async || {
                    let text =
                        "the leader of the offsets log does not know the coordinators log yet";
                    let offsets = home.placement.offsets_partition();
                    let has_retired: bool = self.ask_peer(offsets, &PeerRequest::Retire).await?;
                    has_retired.then_some(()).ok_or_else(|| ErrorReply::new(ErrorCode::Busy, text))
                };
                self.retry_while_busy(retire, |error| error.is(ErrorCode::Busy)).await?;
                let scan = self.scan((home.placement.offsets, 0), |row| {
                    if let Some(key) = row.key.filter(|key| belongs_to(home, key)) {
                        state.insert(key.to_vec(), row.value.map(<[u8]>::to_vec));
                    }
                });
                scan.await?;
            }
            state.retain(|_, value| value.is_some());
            let record = |(key, value)| StateRecord { key, value, header: None };
            let moved = state.keys().filter(|key| transactions::id_of(key) != Some(""));
            let deletions: Vec<_> = moved.map(|key| record((key.clone(), None))).collect();
            let copies = state.into_iter().chain([(KEY.to_vec(), Some(vec![1]))]).map(record);
            self.append_in_batches(home.key(), copies).await?;
            // The remaining records are never read again, so a failure only wastes space.
            self.append_in_batches((home.placement.offsets, 0), deletions).await.ok();
            Ok(())
        })
    }

    /// Makes a coordinator complete the handover and load its state. If that fails, its next request tries again.
    pub async fn start_coordinator(&self, home: AskCoordinator) {
        let request = PeerRequest::FindPending(FindPending::default());
        // The response is `true` while the transactions are not loaded.
        let attempt = async || {
            let is_loading = self.ask_peer::<bool>(home, &request).await.unwrap_or(true);
            if is_loading { Err(()) } else { Ok(()) }
        };
        self.retry_while_busy(attempt, |()| true).await.ok();
    }

    async fn append_in_batches(
        &self,
        partition: PartitionKey,
        records: impl IntoIterator<Item = StateRecord>,
    ) -> Result<(), ErrorReply> {
        // The extra 64 bytes cover the overhead of a record.
        let size = |it: &StateRecord| it.key.len() + it.value.as_ref().map_or(0, Vec::len) + 64;
        let mut records = records.into_iter().peekable();
        while let Some(first) = records.next() {
            let (mut bytes, mut batch) = (size(&first), vec![first]);
            while let Some(next) = records.next_if(|it| bytes + size(it) < BATCH_BYTES_DEFAULT) {
                bytes += size(&next);
                batch.push(next);
            }
            append_records(&StateLog(self, partition), &batch).await?;
        }
        Ok(())
    }
}

/// Returns whether a record of the offsets log moves to `home`. Every home gets the epoch of the former transaction
/// coordinator, so that its markers fence the former coordinator's.
fn belongs_to(home: Home, key: &[u8]) -> bool {
    match transactions::id_of(key) {
        Some("") => true,
        id => id.or_else(|| membership::name_of(key)).is_some_and(|name| home.serves(name)),
    }
}
