//! The queries that run and those that wait for their turn.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pyralog_client::{Permission, Rights, Scope};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::Instant;

use crate::limits::WAITING_MAX;
use pyralog_engine::failure::{Failure, Status};

/// Characters of a query that the list shows.
const SHOWN_MAX: usize = 1000;

/// All queries, by number.
type Entries = BTreeMap<u64, Entry>;

/// What is known of a query.
struct Entry {
    sql: String,
    account: String,
    /// See [`stop_with`](Queue::stop_with).
    key: Option<u64>,
    asked: Instant,
    has_begun: bool,
    /// Ends the query with this failure; dropped, it ends the query too.
    stop: oneshot::Sender<Failure>,
}

impl Entry {
    /// Whether an account may see and end it: the user's own tokens may, and admins of this server.
    fn is_shown(&self, rights: &Rights) -> bool {
        self.account.split('+').next() == rights.account.split('+').next()
            || rights.allow(Permission::Admin, Scope::Query, "")
    }
}

pub(super) struct Queue {
    running_max: usize,
    permits: Arc<Semaphore>,
    entries: Arc<watch::Sender<Entries>>,
    /// Number of the next query.
    next: AtomicU64,
}

/// A place in the queue. Dropping it ends the query.
pub(super) struct Place {
    number: u64,
    entries: Arc<watch::Sender<Entries>>,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.entries.send_modify(|entries| drop(entries.remove(&self.number)));
    }
}

/// The right of a query to run.
pub(super) struct Turn {
    _permit: OwnedSemaphorePermit,
    stopped: oneshot::Receiver<Failure>,
}

impl Turn {
    /// Resolves when the query has to end.
    pub(super) async fn stopped(self) -> Failure {
        let gone = |_| Failure::new(Status::Interrupted, "the client has gone");
        self.stopped.await.unwrap_or_else(gone)
    }
}

impl Queue {
    /// For so many queries at a time.
    pub(super) fn new(running_max: usize) -> Self {
        let entries = Arc::new(watch::Sender::new(Entries::new()));
        Self {
            running_max,
            permits: Arc::new(Semaphore::new(running_max)),
            entries,
            next: AtomicU64::new(1),
        }
    }

    /// Waits for the turn of a query.
    ///
    /// # Errors
    /// If too many wait already.
    pub(super) async fn enter(
        &self,
        account: &str,
        sql: &str,
        key: Option<u64>,
    ) -> Result<(Place, Turn), Failure> {
        let (stop, stopped) = oneshot::channel();
        let (sql, account, asked) = (sql.to_owned(), account.to_owned(), Instant::now());
        let mut entry = Some(Entry { sql, account, key, asked, has_begun: false, stop });
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.entries.send_modify(|entries| {
            if entries.len() < self.running_max + WAITING_MAX {
                entries.extend(entry.take().map(|entry| (number, entry)));
            }
        });
        if entry.is_some() {
            let text = format!(
                "{} queries run and {WAITING_MAX} wait: try again, or allow more at a time (query.max_queries)",
                self.running_max
            );
            return Err(Failure::new(Status::Unavailable, text));
        }
        let place = Place { number, entries: Arc::clone(&self.entries) };
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        self.entries.send_modify(|entries| {
            entries.entry(number).and_modify(|entry| entry.has_begun = true);
        });
        Ok((place, Turn { _permit: permit, stopped }))
    }

    /// Ends a query; `false` if there is none of this number that the account may see.
    pub(super) fn stop_for(&self, rights: &Rights, number: u64) -> bool {
        let is_shown = self.entries.borrow().get(&number).is_some_and(|it| it.is_shown(rights));
        is_shown && self.stop(number)
    }

    fn stop(&self, number: u64) -> bool {
        let mut entry = None;
        self.entries.send_modify(|entries| entry = entries.remove(&number));
        let failure = Failure::new(Status::Interrupted, "the query was stopped");
        entry.is_some_and(|entry| entry.stop.send(failure).is_ok())
    }

    /// Ends the query with this key, if there is one.
    pub(super) fn stop_with(&self, key: u64) {
        let entries = self.entries.borrow();
        let found = entries.iter().find(|(_, entry)| entry.key == Some(key));
        let number = found.map(|(number, _)| *number);
        drop(entries);
        number.map(|number| self.stop(number));
    }

    /// The queries that an account may see, oldest first.
    pub(super) fn list(&self, rights: &Rights) -> Value {
        let entries = self.entries.borrow();
        let shown = entries.iter().filter(|(_, entry)| entry.is_shown(rights));
        let queries = shown.map(|(number, entry)| {
            json!({
                "id": number,
                "account": entry.account,
                "sql": entry.sql.chars().take(SHOWN_MAX).collect::<String>(),
                "state": if entry.has_begun { "running" } else { "waiting" },
                "ms": u64::try_from(entry.asked.elapsed().as_millis()).unwrap_or(u64::MAX),
            })
        });
        queries.collect()
    }
}
