//! The counters that a core owns. Each is a named obelisk that is opened on first use.
//!
//! The Ankh ring assigns each counter to a core, based on the counter's name. Each counter has its own directory under
//! `<data>/obelisk`, so a restart with a different number of cores only changes ownership. Startup reads the names but
//! opens nothing. A counter costs an open file and a task only while it is open, and the least recently used counter is
//! closed to make room for another. Closing a counter releases the unused part of its reservation, as a shutdown does.
//! The last issued value of a closed counter stays in memory until the process ends, because some counter modes do not
//! store that value on disk.
//!
//! If a counter is open and has reserved numbers left, a request to it is served synchronously ([`Counters::take_now`]).
//! Any other request runs in its own task.
//!
//! In a cluster, the leader of the global Raft group issues all numbers, and reservations are committed through Raft
//! instead of being written to files. See [`replicated`].

mod replicated;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::ops::{Bound, Range};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use pyralog_cluster::ServingNode;
use pyralog_runtime::channel::{Event, FairLock};
use pyralog_runtime::{IoErrorKind, file};
use pyralog_seq::counter::{Counter, CounterError};
use pyralog_seq::obelisk::Mode;
use pyralog_seq::obelisk_file::{self, ObeliskError, Options, Stat};
use pyralog_wire::message::{CounterConfig, CounterInfo, CounterMode, CreateCounter, ListCounters};
use pyralog_wire::{ErrorCode, ErrorReply, Retry};

use crate::data_dir::OBELISK_DIR;
use crate::limits::{COUNTERS_OPEN_MAX, COUNTERS_PER_SHARD_MAX, OPENING_AT_ONCE};
use crate::metrics::CountersSnapshot;
use crate::ownership;
use crate::service::busy;
use crate::shard::CoreContext;
pub(crate) use replicated::execute_on_issuer;
use replicated::{Issuer, is_reopenable};

/// The counters of a core, by name.
#[derive(Debug)]
pub(crate) struct Counters {
    core: Rc<CoreContext>,
    known: RefCell<BTreeMap<String, Rc<CounterEntry>>>,
    /// The number of counters that are open or being opened.
    open: Cell<usize>,
    /// The number of requests so far, used as a clock to find the least recently used counter.
    request_count: Cell<u64>,
    /// The count of numbers issued since startup.
    issued: Cell<u64>,
    /// Fires when a counter has finished opening or closing, or has failed to open.
    settled: Event,
    /// In a cluster, the node that issues the numbers.
    issuer: Cell<Issuer>,
    /// The lock that is held while checking whether this node is the issuer.
    issuer_check: FairLock,
    /// The counters with a proposal to release unused numbers that may still be committed.
    releasing: RefCell<BTreeSet<String>>,
}

/// A counter that this core owns.
#[derive(Debug)]
struct CounterEntry {
    name: String,
    state: RefCell<State>,
    /// The value of [`Counters::request_count`] at the counter's last use.
    used: Cell<u64>,
    /// The count of numbers that the counter had issued when it was last closed. Not every mode stores this on disk.
    issued: Cell<u64>,
}

#[derive(Debug, Clone)]
enum State {
    /// The counter is not in use.
    Closed,
    /// The counter is opening or closing. Wait for [`Counters::settled`].
    Moving,
    /// The counter is in use.
    Open(Rc<Counter>),
}

/// The way in which a counter is opened.
#[derive(Debug, Clone, Copy)]
enum CounterOpenMode {
    /// Creates the counter in this mode if it does not exist.
    Create(Mode),
    /// Opening fails unless the target already exists.
    Existing,
    /// Opens the counter regardless of its state, and makes it continue above this value. The operator guarantees that
    /// the value is safe.
    Raise(u64),
}

impl Counters {
    pub(crate) fn new(core: &Rc<CoreContext>) -> Rc<Self> {
        Rc::new(Self {
            core: Rc::clone(core),
            known: RefCell::default(),
            open: Cell::default(),
            request_count: Cell::default(),
            issued: Cell::default(),
            settled: Event::new(),
            issuer: Cell::default(),
            issuer_check: FairLock::default(),
            releasing: RefCell::default(),
        })
    }

    fn get(&self, name: &str) -> Option<Rc<CounterEntry>> {
        self.known.borrow().get(name).cloned()
    }

    fn note_use(&self, known: &CounterEntry) {
        self.request_count.set(self.request_count.get() + 1);
        known.used.set(self.request_count.get());
    }

    fn insert(&self, name: &str, state: State) -> Rc<CounterEntry> {
        let state = RefCell::new(state);
        let known =
            CounterEntry { name: name.to_owned(), state, used: Cell::new(0), issued: Cell::new(0) };
        let known = Rc::new(known);
        let before = self.known.borrow_mut().insert(name.into(), Rc::clone(&known));
        assert!(before.is_none(), "counter {name} is already registered");
        known
    }

    /// Returns the least recently used open counter.
    fn least_recently_used(&self) -> Option<Rc<CounterEntry>> {
        let known = self.known.borrow();
        let open = known.values().filter(|known| {
            // Skip a counter that has other references, because they belong to requests that are waiting for numbers.
            matches!(&*known.state.borrow(), State::Open(counter) if Rc::strong_count(counter) == 1)
        });
        open.min_by_key(|known| known.used.get()).cloned()
    }

    /// Takes numbers from an open counter's reservation without waiting, if possible. This core must own `name`.
    pub(crate) fn take_now(&self, name: &str, count: NonZeroU64) -> Option<Range<u64>> {
        if !self.issues_numbers() {
            return None;
        }
        let known = self.known.borrow();
        let known = known.get(name)?;
        let state = known.state.borrow();
        let State::Open(counter) = &*state else { return None };
        let dealt = counter.try_take(count)?;
        self.note_use(known);
        self.issued.set(self.issued.get() + count.get());
        Some(dealt)
    }

    /// Returns the metrics of this core's counters.
    pub(crate) fn snapshot(&self) -> CountersSnapshot {
        let known = self.known.borrow();
        let has_failed = |known: &&Rc<CounterEntry>| match &*known.state.borrow() {
            State::Open(counter) => counter.failure().is_some_and(|error| !is_reopenable(&error)),
            _ => false,
        };
        CountersSnapshot {
            owned: if self.issuer_node() == ServingNode::Local { known.len() as u64 } else { 0 },
            open: self.open.get() as u64,
            failed: known.values().filter(has_failed).map(|known| known.name.clone()).collect(),
            issued: self.issued.get(),
        }
    }

    fn obelisk_directory(&self) -> Option<PathBuf> {
        self.core.config.data.path().map(|data| data.join(OBELISK_DIR))
    }

    /// Loads the names of the counters that this core owns. In a cluster, the issuing node loads them on demand
    /// instead.
    ///
    /// # Errors
    /// Returns a one-sentence message if the directory cannot be read.
    pub(crate) async fn load_names(&self) -> Result<(), String> {
        let folder = self.obelisk_directory().filter(|_| self.core.cluster.is_none());
        let Some(folder) = folder else { return Ok(()) };
        if !file::exists(&folder).await.map_err(|error| error.to_string())? {
            return Ok(());
        }
        let names = obelisk_file::names(&folder).await.map_err(|error| error.to_string())?;
        for name in names {
            if ownership::counter_owner(&name, self.core.shards) == self.core.index {
                self.insert(&name, State::Closed);
            }
        }
        Ok(())
    }

    /// Creates a counter. Also succeeds if the counter already exists with the same mode.
    pub(crate) async fn create(
        self: &Rc<Self>,
        create: &CreateCounter,
    ) -> Result<CounterInfo, ErrorReply> {
        self.require_issuer().await?;
        let mode = mode_of(&create.config);
        let known = match self.get(&create.name) {
            Some(known) => known,
            None => self.new_counter(&create.name, mode)?,
        };
        self.note_use(&known);
        // If this creation is interrupted, the next attempt completes it.
        let counter = self.open_counter(&known, CounterOpenMode::Create(mode)).await?;
        if counter.stat().mode != mode {
            return Err(ErrorCode::CounterExists.into());
        }
        Ok(self.info(&create.name, &counter))
    }

    /// Registers a counter that is about to be created.
    fn new_counter(&self, name: &str, mode: Mode) -> Result<Rc<CounterEntry>, ErrorReply> {
        if self.obelisk_directory().is_none() && mode != Mode::Memory {
            let text = "an in-memory server supports only counters of the mode `memory`";
            return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
        }
        if self.known.borrow().len() >= COUNTERS_PER_SHARD_MAX {
            return Err(ErrorCode::TooManyCounters.into());
        }
        Ok(self.insert(name, State::Closed))
    }

    /// Takes numbers from a counter, and waits for the disk if necessary.
    pub(crate) async fn take(
        self: &Rc<Self>,
        name: &str,
        count: NonZeroU64,
    ) -> Result<Range<u64>, ErrorReply> {
        let counter = self.counter(name).await?;
        let dealt = counter.take(count).await.map_err(|error| counter_error(name, &error))?;
        self.issued.set(self.issued.get() + count.get());
        Ok(dealt)
    }

    /// Makes a counter continue above `value`. This also works for a counter that otherwise cannot be opened.
    pub(crate) async fn raise(
        self: &Rc<Self>,
        name: &str,
        value: u64,
    ) -> Result<CounterInfo, ErrorReply> {
        let counter = match self.counter(name).await {
            Err(error) if error.is(ErrorCode::CounterBehind) => {
                let known = self.get(name).ok_or_else(|| unknown(name))?;
                self.open_counter(&known, CounterOpenMode::Raise(value)).await?
            }
            counter => counter?,
        };
        counter.raise(value).await.map_err(|error| counter_error(name, &error))?;
        Ok(self.info(name, &counter))
    }

    /// Returns the state of a counter. If it cannot be opened, the result's `problem` field gives the reason.
    pub(crate) async fn describe(self: &Rc<Self>, name: &str) -> Result<CounterInfo, ErrorReply> {
        match self.counter(name).await {
            Ok(counter) => Ok(self.info(name, &counter)),
            Err(error) if error.is(ErrorCode::UnknownCounter) => Err(error),
            Err(error) if error.retry == Retry::AfterRefresh => Err(error),
            Err(error) if error.is(ErrorCode::CounterBehind) => {
                let info = self.unopened(name, error);
                Ok(match self.last_known_reservation(name).await {
                    Some((mode, durable)) => {
                        CounterInfo { config: config_of(mode), durable, ..info }
                    }
                    None => info,
                })
            }
            Err(error) => Ok(self.unopened(name, error)),
        }
    }

    /// Returns the mode and the highest known value of a counter that waits to be raised.
    async fn last_known_reservation(self: &Rc<Self>, name: &str) -> Option<(Mode, u64)> {
        if self.core.cluster.is_some() {
            return self.agreed_reservation(name).await.ok().map(|it| (it.mode, it.value));
        }
        let found = obelisk_file::survey(self.obelisk_directory()?, name).await;
        found.ok().flatten().map(|it| (it.mode, it.value))
    }

    /// Returns the description of a counter that cannot be opened.
    fn unopened(&self, name: &str, error: ErrorReply) -> CounterInfo {
        CounterInfo {
            name: name.into(),
            config: CounterConfig::default(),
            shard: self.core.number(),
            last: 0,
            durable: 0,
            generation: 0,
            stride: 0,
            disk_bytes: 0,
            problem: error.message,
        }
    }

    /// Returns one page of this core's counters, sorted by name. If more counters follow, the page has one entry more
    /// than the limit.
    ///
    /// # Errors
    /// Fails if another node of the cluster issues the numbers.
    pub(crate) async fn page(
        self: &Rc<Self>,
        list: &ListCounters,
    ) -> Result<Vec<CounterInfo>, ErrorReply> {
        self.require_issuer().await?;
        let ListCounters { prefix, after, limit } = list;
        let names: Vec<String> = {
            let known = self.known.borrow();
            let from = if after < prefix {
                Bound::Included(prefix.as_str())
            } else {
                Bound::Excluded(after.as_str())
            };
            let names = known.range::<str, _>((from, Bound::Unbounded)).map(|(name, _)| name);
            let ours = names.take_while(|name| name.starts_with(prefix.as_str()));
            ours.take(*limit as usize + 1).cloned().collect()
        };
        let infos = stream::iter(&names).map(|name| async move {
            // A counter whose creation was interrupted does not exist. List it anyway, because omitting it would break
            // pagination.
            self.describe(name).await.unwrap_or_else(|error| self.unopened(name, error))
        });
        Ok(infos.buffered(OPENING_AT_ONCE).collect().await)
    }

    /// Closes all counters.
    pub(crate) async fn close_all(&self) {
        let open: Vec<Rc<CounterEntry>> = self.known.borrow().values().cloned().collect();
        let closing =
            stream::iter(open).map(|known| async move { self.close_counter(&known).await });
        // In a cluster, close all counters concurrently, so that unresponsive nodes cause only one timeout in total.
        let at_once = if self.core.cluster.is_some() { COUNTERS_OPEN_MAX } else { OPENING_AT_ONCE };
        closing.buffer_unordered(at_once).collect::<Vec<()>>().await;
    }

    /// Returns the named counter, and opens it if necessary.
    async fn counter(self: &Rc<Self>, name: &str) -> Result<Rc<Counter>, ErrorReply> {
        self.require_issuer().await?;
        let known = self.get(name).ok_or_else(|| unknown(name))?;
        self.note_use(&known);
        self.open_counter(&known, CounterOpenMode::Existing).await
    }

    /// Returns the counter, and opens it first if it is closed.
    async fn open_counter(
        self: &Rc<Self>,
        known: &Rc<CounterEntry>,
        opening: CounterOpenMode,
    ) -> Result<Rc<Counter>, ErrorReply> {
        loop {
            let settled = self.settled.listen();
            let state = known.state.borrow().clone();
            match state {
                State::Open(counter)
                    if counter.failure().is_some_and(|error| is_reopenable(&error)) =>
                {
                    self.close_counter(known).await;
                }
                State::Open(counter) => return Ok(counter),
                State::Moving => settled.await,
                State::Closed => break,
            }
        }
        known.state.replace(State::Moving);
        self.evict_idle_counters().await;
        let resumed = match self.open(&known.name, opening).await {
            Ok(counter) => resume(&known.name, counter, known.issued.get()).await,
            refused => refused,
        };
        let (state, outcome) = match resumed {
            Ok(counter) => {
                let counter = Rc::new(counter);
                self.open.set(self.open.get() + 1);
                (State::Open(Rc::clone(&counter)), Ok(counter))
            }
            Err(error) => (State::Closed, Err(error)),
        };
        known.state.replace(state);
        self.settled.notify_all();
        outcome
    }

    async fn open(
        self: &Rc<Self>,
        name: &str,
        opening: CounterOpenMode,
    ) -> Result<Counter, ErrorReply> {
        if self.core.cluster.is_some() {
            return self.open_agreed(name, opening).await;
        }
        let Some(folder) = self.obelisk_directory() else { return Ok(Counter::in_memory()) };
        let options = Options::default();
        let opened = match opening {
            CounterOpenMode::Create(mode) => {
                Counter::open(folder, name, Options { mode, ..options }).await
            }
            CounterOpenMode::Existing => Counter::open_existing(folder, name).await,
            CounterOpenMode::Raise(value) => {
                Counter::open_raised(folder, name, options, value).await
            }
        };
        opened.map_err(|error| {
            if !matches!(error, ObeliskError::NotCreated { .. }) {
                tracing::error!(counter = name, %error, "a counter could not be opened");
            }
            obelisk_error(name, &error)
        })
    }

    /// Closes idle counters until another may be opened. If all are busy, the new counter is opened beyond the limit.
    async fn evict_idle_counters(&self) {
        while self.open.get() >= COUNTERS_OPEN_MAX {
            let Some(idlest) = self.least_recently_used() else { return };
            self.close_counter(&idlest).await;
        }
    }

    async fn close_counter(&self, known: &CounterEntry) {
        let State::Open(counter) = known.state.borrow().clone() else { return };
        known.state.replace(State::Moving);
        if let Err(error) = counter.close().await {
            tracing::warn!(counter = known.name, %error, "a counter was not closed cleanly");
        }
        known.issued.set(counter.stat().next);
        self.open.set(self.open.get() - 1);
        known.state.replace(State::Closed);
        self.settled.notify_all();
    }

    fn info(&self, name: &str, counter: &Counter) -> CounterInfo {
        let stat = counter.stat();
        let file = stat.file.filter(|_| stat.mode != Mode::Memory);
        CounterInfo {
            name: name.into(),
            config: config_of(stat.mode),
            shard: self.core.number(),
            last: stat.next,
            durable: stat.durable,
            generation: file.map_or(0, |file: Stat| file.generation),
            stride: file.map_or(0, |file| file.stride),
            disk_bytes: file.map_or(0, |file| file.allocated_bytes),
            problem: counter.failure().map_or_else(String::new, |error| error.to_string()),
        }
    }
}

/// `dealt` is the counter's value when this process last closed it. If the newly opened counter has a lower value,
/// advances it to `dealt`. As a result, no counter mode repeats a number while the process runs.
async fn resume(name: &str, counter: Counter, dealt: u64) -> Result<Counter, ErrorReply> {
    if counter.stat().next < dealt {
        counter.raise(dealt).await.map_err(|error| counter_error(name, &error))?;
    }
    Ok(counter)
}

/// Converts a counter configuration to an obelisk mode.
pub(crate) fn mode_of(config: &CounterConfig) -> Mode {
    match config.mode {
        CounterMode::Reserve => Mode::reserve(config.block),
        CounterMode::Always => Mode::Always,
        CounterMode::Group => Mode::Group,
        CounterMode::UnsafeInterval => {
            Mode::UnsafeInterval { interval: Duration::from_millis(config.interval_ms.into()) }
        }
        CounterMode::Memory => Mode::Memory,
    }
}

pub(crate) fn config_of(mode: Mode) -> CounterConfig {
    let plain = |mode| CounterConfig { mode, ..CounterConfig::default() };
    match mode {
        Mode::Always => plain(CounterMode::Always),
        Mode::Group => plain(CounterMode::Group),
        Mode::Reserve { block, .. } => CounterConfig { block, ..plain(CounterMode::Reserve) },
        Mode::UnsafeInterval { interval } => CounterConfig {
            interval_ms: u32::try_from(interval.as_millis()).unwrap_or(u32::MAX),
            ..plain(CounterMode::UnsafeInterval)
        },
        Mode::Memory => plain(CounterMode::Memory),
    }
}

fn unknown(name: &str) -> ErrorReply {
    let text = format!("there is no counter {name}: create it, or list the counters");
    ErrorReply::new(ErrorCode::UnknownCounter, text)
}

fn counter_error(name: &str, error: &CounterError) -> ErrorReply {
    match error {
        CounterError::Busy => busy("too many requests are waiting for the counter"),
        CounterError::Failed(error) => obelisk_error(name, error),
        CounterError::Closed => ErrorCode::ShuttingDown.into(),
        error => ErrorReply::new(ErrorCode::InvalidRequest, format!("counter {name}: {error}")),
    }
}

fn obelisk_error(name: &str, error: &ObeliskError) -> ErrorReply {
    let code = match error {
        ObeliskError::RolledBack { .. }
        | ObeliskError::Unverifiable { .. }
        | ObeliskError::Restored { .. } => ErrorCode::CounterBehind,
        ObeliskError::NotCreated { .. } => return unknown(name),
        ObeliskError::Refused(_) => ErrorCode::NoSpace,
        ObeliskError::OpenFailed(cause) if cause.kind() == IoErrorKind::NoSpace => {
            ErrorCode::NoSpace
        }
        ObeliskError::OpenFailed(_) | ObeliskError::AlreadyOpen { .. } => ErrorCode::ReadFailed,
        ObeliskError::Exhausted => ErrorCode::InvalidRequest,
        ObeliskError::Superseded => ErrorCode::NotOwner,
        ObeliskError::Unconfirmed => ErrorCode::DeadlineExceeded,
        ObeliskError::NewerVersion { .. } | ObeliskError::BadName { .. } => ErrorCode::Internal,
        _ => ErrorCode::StorageFailed,
    };
    let way_out = match code {
        ErrorCode::CounterBehind => format!(
            ". Raise it above every number that was ever issued (`pyralog obelisk raise {name} \
             VALUE`)"
        ),
        ErrorCode::StorageFailed => "; it issues no numbers until the server restarts".to_owned(),
        _ => String::new(),
    };
    ErrorReply::new(code, format!("counter {name}: {error}{way_out}"))
}
