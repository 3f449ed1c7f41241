//! Stores leases in the offsets log.
//!
//! ```text
//! lease        key    0 version u8 = 1 | 1 kind u8 = 6 | 2 name of the lease; empty for the coordinator's epoch
//!              value  the queue in the flexible field encoding; none if the lease is free
//! last fence   key    0 version u8 = 1 | 1 kind u8 = 7
//!              value  0 the highest fence of any lease, i64, big-endian
//! ```

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use pyralog_formats::ids::{LogId, SessionId};
use pyralog_state::StateRecord;
use pyralog_wire::fields::{Field, Reader, Writer};

use super::{Claim, LeaseQueue, Leases};
use crate::state_log::{Journal, StateLog};
use crate::{CoordinatorError, Host};

/// The producer session in which lease coordinators write.
pub(crate) const COORDINATOR: SessionId = SessionId::new(u64::from_le_bytes(*b"PYLSECOO"));

const LEASE_KEY: [u8; 2] = [1, 6];
const LAST_FENCE_KEY: [u8; 2] = [1, 7];

/// The size of keys and values at which a batch ends. One more full queue still fits the default batch size.
const BATCH_BYTES: usize = 128 << 10;

pyralog_wire::structures! {
    /// The queue of a lease.
    struct StoredQueue {
        fence: i64 [0..],
        is_broken: bool [0..],
        claims: Vec<StoredClaim> [0..],
    }

    /// A claim, without its expiry time.
    struct StoredClaim {
        id: i64 [0..],
        ttl_ms: i32 [0..],
        owner: String [0..],
    }
}

/// The leases as a new coordinator reads them from the log.
#[derive(Debug, Default)]
pub struct StoredLeases {
    queues: BTreeMap<String, StoredQueue>,
    last_fence: i64,
}

/// The changes since the previous call of [`Leases::take_changes`].
#[derive(Debug)]
pub struct LeaseChanges {
    /// The names of the leases that have changed.
    pub names: Vec<String>,
    /// The number of times that a lease was granted.
    pub grants: u64,
    /// The number of holders whose lease has expired.
    pub expirations: u64,
    /// The records to append. Every prefix of them is a valid state.
    pub(super) records: Vec<StateRecord>,
}

/// One coordinator's writer of lease records.
pub struct LeaseJournal(Journal);

impl StoredLeases {
    /// Applies the next record of the offsets log. Ignores records that do not describe leases.
    pub(super) fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        if key == LAST_FENCE_KEY {
            let fence = value.and_then(|it| it.try_into().ok()).map_or(0, i64::from_be_bytes);
            self.last_fence = self.last_fence.max(fence);
        } else if let Some(Ok(name)) = key.strip_prefix(&LEASE_KEY).map(str::from_utf8) {
            match value.map(|it| StoredQueue::read(&mut Reader::new(it.to_vec().into(), 0, true))) {
                Some(Ok(queue)) if queue.fence > 0 && !queue.claims.is_empty() => {
                    self.last_fence = self.last_fence.max(queue.fence);
                    self.queues.insert(name.to_owned(), queue);
                }
                _ => drop(self.queues.remove(name)),
            }
        }
    }
}

impl Leases {
    /// Restores the stored leases. Every claim gets a full TTL from the monotonic time `now`, because the previous
    /// coordinator may have renewed it just before.
    #[must_use]
    pub fn restore(stored: StoredLeases, now: Duration) -> Self {
        let mut leases = Self { last_fence: stored.last_fence.cast_unsigned(), ..Self::default() };
        for (name, StoredQueue { fence, is_broken, claims }) in stored.queues {
            leases.claims += claims.len();
            let claims = claims.into_iter().map(|StoredClaim { id, ttl_ms, owner }| {
                let ttl = Duration::from_millis(ttl_ms.unsigned_abs().into());
                Claim { id: id.cast_unsigned(), owner, ttl, expires: now + ttl }
            });
            let (fence, claims) = (fence.cast_unsigned(), claims.collect());
            leases.queues.insert(name, LeaseQueue { fence, is_broken, claims });
        }
        leases
    }

    /// Returns the changes since the previous call.
    pub fn take_changes(&mut self) -> LeaseChanges {
        let names = Vec::from_iter(std::mem::take(&mut self.changed));
        let (grants, expirations) =
            (std::mem::take(&mut self.grants), std::mem::take(&mut self.expirations));
        let record = |key, value| StateRecord { key, value, header: None };
        let last_fence = (grants > 0)
            .then(|| record(LAST_FENCE_KEY.to_vec(), Some(self.last_fence.to_be_bytes().to_vec())));
        let queues = names.iter().map(|name| {
            record([&LEASE_KEY, name.as_bytes()].concat(), self.queues.get(name).map(encode))
        });
        let records = last_fence.into_iter().chain(queues).collect();
        LeaseChanges { names, grants, expirations, records }
    }
}

impl LeaseJournal {
    /// Fences all earlier writers, and reads the leases that they have stored.
    ///
    /// # Errors
    /// Fails if the offsets log cannot be read or written now.
    pub async fn open(
        host: Rc<dyn Host>,
        log: LogId,
    ) -> Result<(Self, StoredLeases), CoordinatorError> {
        let journal = Journal::new(StateLog(host, (log, 0)), COORDINATOR, LEASE_KEY.to_vec());
        let stored = RefCell::new(StoredLeases::default());
        journal
            .ensure_loaded(|row| stored.borrow_mut().apply(row.key.unwrap_or_default(), row.value))
            .await?;
        Ok((Self(journal), stored.into_inner()))
    }

    /// Appends the changes, and resolves when they are committed. Calls must not overlap.
    ///
    /// # Errors
    /// Fails if the offsets log is unavailable or has a newer writer. Some of the changes may then be stored, so the
    /// caller must discard its state and open a new journal.
    pub async fn append(&self, changes: &LeaseChanges) -> Result<(), CoordinatorError> {
        let (mut start, mut bytes) = (0, 0);
        for (index, record) in changes.records.iter().enumerate() {
            bytes += record.key.len() + record.value.as_ref().map_or(0, Vec::len);
            if bytes >= BATCH_BYTES || index + 1 == changes.records.len() {
                self.0.append(&changes.records[start..=index]).await?;
                (start, bytes) = (index + 1, 0);
            }
        }
        Ok(())
    }
}

impl fmt::Debug for LeaseJournal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("LeaseJournal").field(&self.0.epoch()).finish()
    }
}

fn encode(queue: &LeaseQueue) -> Vec<u8> {
    let claims = queue.claims.iter().map(|claim| StoredClaim {
        id: claim.id.cast_signed(),
        ttl_ms: i32::try_from(claim.ttl.as_millis()).unwrap_or(i32::MAX),
        owner: claim.owner.clone(),
    });
    let (fence, is_broken) = (queue.fence.cast_signed(), queue.is_broken);
    let mut writer = Writer::new(Vec::new(), 0, true);
    StoredQueue { fence, is_broken, claims: claims.collect() }.write(&mut writer);
    writer.finish()
}
