//! The queue of running and waiting queries. Each [`Class`] has its own limits, so a query waits only for others of its class.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pyralog_client::{Permission, Rights, Scope};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::Instant;

use crate::limits::{CONNECTIONS_MAX, WAITING_MAX};
use pyralog_engine::failure::{Failure, Status};

/// The number of characters of a query that the list shows.
const SHOWN_MAX: usize = 1000;

/// All queries, by number.
type Entries = BTreeMap<u64, Entry>;

/// The expected cost of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// The statement may read logs or many rows. It runs at low priority.
    Analytical,
    /// The statement reads few rows, and only from tables.
    Short,
    /// The statement controls a transaction or a session, and has no plan.
    Control,
}

/// The limits of a [`Class`].
struct Capacity {
    running_max: usize,
    waiting_max: usize,
    permits: Arc<Semaphore>,
}

struct Entry {
    class: Class,
    sql: String,
    account: String,
    /// See [`stop_with`](Queue::stop_with).
    key: Option<u64>,
    submitted: Instant,
    is_running: bool,
    /// Cancels the query with a failure. Dropping the sender also cancels the query.
    stop: oneshot::Sender<Failure>,
}

/// The account that wants to see or cancel work.
#[derive(Serialize, Deserialize)]
pub(super) struct Caller {
    account: String,
    /// Whether the account has `admin:query`.
    is_admin: bool,
}

impl Caller {
    pub(super) fn of(rights: &Rights) -> Self {
        Self {
            account: rights.account.clone(),
            is_admin: rights.allow(Permission::Admin, Scope::Query, ""),
        }
    }

    /// Returns whether the account may see and cancel the work of `owner`. The same user, its tokens and query admins may.
    pub(super) fn may_manage(&self, owner: Option<&str>) -> bool {
        self.is_admin
            || owner.is_some_and(|it| it.split('+').next() == self.account.split('+').next())
    }
}

pub(super) struct Queue {
    /// The limits of the classes, in the order of their declaration.
    capacities: [Capacity; 3],
    entries: Arc<watch::Sender<Entries>>,
    /// Number of the next query.
    next: AtomicU64,
}

/// The entry of a query in the queue. Dropping it cancels the query.
pub(super) struct Slot {
    number: u64,
    entries: Arc<watch::Sender<Entries>>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.entries.send_modify(|entries| drop(entries.remove(&self.number)));
    }
}

/// The permission to run one of the concurrent queries.
pub(super) struct Permit {
    pub(super) class: Class,
    _held: OwnedSemaphorePermit,
    stopped: oneshot::Receiver<Failure>,
}

impl Permit {
    /// Resolves when the query is cancelled.
    pub(super) async fn stopped(self) -> Failure {
        let gone = |_| Failure::new(Status::Interrupted, "the client has disconnected");
        self.stopped.await.unwrap_or_else(gone)
    }
}

impl Queue {
    /// Creates a queue that runs up to `running_max` analytical queries and as many short statements concurrently.
    pub(super) fn new(running_max: usize) -> Self {
        let entries = Arc::new(watch::Sender::new(Entries::new()));
        let capacity = |running_max, waiting_max| Capacity {
            running_max,
            waiting_max,
            permits: Arc::new(Semaphore::new(running_max)),
        };
        Self {
            capacities: [
                capacity(running_max, WAITING_MAX),
                capacity(running_max, CONNECTIONS_MAX),
                capacity(CONNECTIONS_MAX, CONNECTIONS_MAX),
            ],
            entries,
            next: AtomicU64::new(1),
        }
    }

    /// Adds a query and waits until it may run.
    ///
    /// # Errors
    /// Fails if the queue is full, or if the query is cancelled while it waits.
    pub(super) async fn enter(
        &self,
        class: Class,
        account: &str,
        sql: &str,
        key: Option<u64>,
    ) -> Result<(Slot, Permit), Failure> {
        let Capacity { running_max, waiting_max, permits } = &self.capacities[class as usize];
        let (stop, mut stopped) = oneshot::channel();
        let (sql, account, submitted) = (sql.to_owned(), account.to_owned(), Instant::now());
        let mut entry =
            Some(Entry { class, sql, account, key, submitted, is_running: false, stop });
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.entries.send_modify(|entries| {
            if entries.values().filter(|it| it.class == class).count() < running_max + waiting_max {
                entries.extend(entry.take().map(|entry| (number, entry)));
            }
        });
        if entry.is_some() {
            let text = format!(
                "{running_max} queries are running and {waiting_max} are waiting: try again, or raise query.max_queries"
            );
            return Err(Failure::new(Status::Unavailable, text).with_sqlstate("53000"));
        }
        let slot = Slot { number, entries: Arc::clone(&self.entries) };
        let permit = tokio::select! {
            permit = Arc::clone(permits).acquire_owned() => permit.expect("the semaphore is never closed"),
            failure = &mut stopped => return Err(failure.expect("only `stop` removes the entry of a live slot")),
        };
        self.entries.send_modify(|entries| {
            entries.entry(number).and_modify(|entry| entry.is_running = true);
        });
        Ok((slot, Permit { class, _held: permit, stopped }))
    }

    /// Cancels a query. Returns `false` if the account can see no query with this number.
    pub(super) fn stop_for(&self, rights: &Rights, number: u64) -> bool {
        let is_shown = self
            .entries
            .borrow()
            .get(&number)
            .is_some_and(|it| Caller::of(rights).may_manage(Some(&it.account)));
        is_shown && self.stop(number)
    }

    fn stop(&self, number: u64) -> bool {
        let mut entry = None;
        self.entries.send_modify(|entries| entry = entries.remove(&number));
        let failure = Failure::new(Status::Interrupted, "the query was stopped");
        entry.is_some_and(|entry| entry.stop.send(failure).is_ok())
    }

    /// Cancels the newest query with this key. Older ones belong to suspended portals of the same connection.
    pub(super) fn stop_with(&self, key: u64) {
        let entries = self.entries.borrow();
        let found = entries.iter().rfind(|(_, entry)| entry.key == Some(key));
        let number = found.map(|(number, _)| *number);
        drop(entries);
        number.map(|number| self.stop(number));
    }

    /// Returns how many queries of a class are running, and how many are waiting.
    pub(super) fn count(&self, class: Class) -> [u32; 2] {
        let mut counts = [0; 2];
        for entry in self.entries.borrow().values().filter(|it| it.class == class) {
            counts[usize::from(!entry.is_running)] += 1;
        }
        counts
    }

    /// Returns the queries that an account may see, oldest first.
    pub(super) fn list(&self, rights: &Rights) -> Value {
        let (entries, caller) = (self.entries.borrow(), Caller::of(rights));
        let shown = entries.iter().filter(|(_, entry)| caller.may_manage(Some(&entry.account)));
        let queries = shown.map(|(number, entry)| {
            json!({
                "id": number,
                "account": entry.account,
                "sql": entry.sql.chars().take(SHOWN_MAX).collect::<String>(),
                "state": if entry.is_running { "running" } else { "waiting" },
                "ms": u64::try_from(entry.submitted.elapsed().as_millis()).unwrap_or(u64::MAX),
            })
        });
        queries.collect()
    }
}
