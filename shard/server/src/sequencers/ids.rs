//! The id generator of a core, which issues ids for appended records and for clients of the id service.
//!
//! Each core has its own `IdGenerator` (id generator) for its share of the node's id slots, so issuing an id needs no
//! message between cores. Records get their ids synchronously during the append. If ids are briefly unavailable, the
//! append and its connection wait as they do when buffers are full.
//!
//! The id generator cannot be opened if its high-water mark cannot be trusted or the clock was never set. In that case
//! the node still serves reads, and reports the problem to clients that need ids. A request for ids makes the core try
//! again to open the generator, at most once per second.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt;
use pyralog_log::limits::APPEND_RECORDS_MAX;
use pyralog_log::partition::RecordIds;
use pyralog_runtime::spawn;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_seq::clock::{ClockTrust, State as Clock};
use pyralog_seq::limits::READY_COUNT_MAX;
use pyralog_seq::minter::NotReady;
use pyralog_seq::minter_file::{IdGenerator, IdGeneratorError, IdGeneratorOptions, OpenError};
use pyralog_seq::obelisk_file::ObeliskError;
use pyralog_seq::scarab::EPOCH_UNIX_MS;
use pyralog_wire::message::{DealIds, IdsDealt};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Response, Retry};

use crate::config::DataConfig;
use crate::data_dir::SCARAB_DIR;
use crate::limits::{BUSY_RETRY, IDS_RETRY};
use crate::metrics::IdsSnapshot;
use crate::service::busy;
use crate::shard::CoreContext;

const _: () = assert!(
    READY_COUNT_MAX >= APPEND_RECORDS_MAX,
    "the mint can supply an id for every record of the largest append"
);

/// The id generator of a core.
#[derive(Debug)]
pub(crate) struct Ids {
    core: Rc<CoreContext>,
    mint: RefCell<Option<Rc<IdGenerator>>>,
    /// The reason why the id generator could not be opened.
    problem: RefCell<String>,
    /// Whether the problem persists until an operator fixes it, in which case clients should not retry.
    is_persistent: Cell<bool>,
    /// The time of the last attempt to open the id generator. Used only while the generator is not open.
    tried: Cell<Monotonic>,
    /// Whether a task is waiting for the high-water mark to be synced, or for the clock to catch up with the timestamps
    /// of the id slots.
    is_watched: Cell<bool>,
}

/// The source of ids for the records of one append.
pub(crate) struct AppendIdSource<'a> {
    ids: &'a Rc<Ids>,
    mint: Rc<IdGenerator>,
    /// The reason why no ids were available, if the append was rejected for that.
    refusal: Option<IdGeneratorError>,
}

/// The outcome of an append for which no ids were available.
pub(crate) enum IdShortage {
    /// Ids will be available shortly.
    Temporary,
    /// No ids will be available until a problem is fixed.
    Persistent(ErrorReply),
}

impl AppendIdSource<'_> {
    /// Returns the outcome if the append was rejected for lack of ids.
    pub(crate) fn id_shortage(&self) -> Option<IdShortage> {
        Some(match self.refusal.as_ref()? {
            IdGeneratorError::NotReady(NotReady::NotDurable | NotReady::Ahead { .. }) => {
                IdShortage::Temporary
            }
            error => IdShortage::Persistent(mint_error(error)),
        })
    }
}

impl RecordIds for AppendIdSource<'_> {
    fn ready(&mut self, records: u64) -> bool {
        let Err(error) = self.mint.ready(records) else { return true };
        if let IdGeneratorError::NotReady(reason) = error {
            self.ids.wake_when_ids_ready(&self.mint, reason);
        }
        self.refusal = Some(error);
        false
    }

    fn deal(&mut self, records: u32) -> u64 {
        self.mint.take(records).get()
    }
}

impl Ids {
    pub(crate) fn new(core: &Rc<CoreContext>) -> Rc<Self> {
        Rc::new(Self {
            core: Rc::clone(core),
            mint: RefCell::default(),
            problem: RefCell::default(),
            is_persistent: Cell::default(),
            tried: Cell::default(),
            is_watched: Cell::default(),
        })
    }

    /// Returns the metrics of the id generator.
    pub(crate) fn snapshot(&self) -> IdsSnapshot {
        let mint = self.mint.borrow();
        let Some(mint) = &*mint else {
            return IdsSnapshot {
                problem: self.problem.borrow().clone(),
                ..IdsSnapshot::default()
            };
        };
        let stat = mint.stat();
        let ms = |by_ms: u64| i64::try_from(by_ms).unwrap_or(i64::MAX);
        IdsSnapshot {
            issued: stat.issued,
            ahead_ms: stat.ahead_ms,
            high_water_unix_ms: stat.high_water_ms.map_or(0, |mark_ms| EPOCH_UNIX_MS + mark_ms),
            slots: stat.slots as u64,
            clock_skew_ms: match stat.clock.state {
                Clock::Steady => 0,
                Clock::Regressed { by_ms } => -ms(by_ms),
                Clock::JumpedAhead { by_ms } => ms(by_ms),
            },
            problem: mint.failure().map_or_else(String::new, |error| error.to_string()),
        }
    }

    /// Opens this core's id generator, or stores the reason why that failed.
    pub(crate) async fn open(&self) {
        let ids = &self.core.config.ids;
        let slots = ids.slots.split(self.core.shards).expect("the slot settings were validated");
        let options = IdGeneratorOptions {
            slots: slots[self.core.index],
            trust: if ids.accept_clock { ClockTrust::Confirmed } else { ClockTrust::Bounded },
            not_before_unix_ms: ids.not_before_unix_ms,
        };
        let opened = match &self.core.config.data {
            DataConfig::Dir(data) => {
                IdGenerator::open(&data.join(SCARAB_DIR), self.core.index, &options).await
            }
            DataConfig::MemoryOnly { .. } => IdGenerator::in_memory(&options),
        };
        match opened {
            Ok(mint) => {
                *self.mint.borrow_mut() = Some(Rc::new(mint));
                self.core.notify_capacity_released();
            }
            Err(error) => {
                let problem = format!("{error}{}", mint_error_remedy(&error));
                tracing::error!(shard = self.core.index, problem, "this core cannot issue ids");
                *self.problem.borrow_mut() = problem;
                let is_lasting = matches!(&error, OpenError::Mark(cause) if !cause.is_retryable());
                self.is_persistent.set(is_lasting);
            }
        }
    }

    /// Closes the mint.
    pub(crate) async fn close(&self) {
        let mint = self.mint.borrow().clone();
        if let Some(mint) = mint
            && let Err(error) = mint.close().await
        {
            tracing::warn!(shard = self.core.index, %error, "the id high-water mark was not closed cleanly");
        }
    }

    /// Returns the source of ids for the records of an append.
    ///
    /// # Errors
    /// Fails if this core cannot issue ids until a problem is fixed.
    pub(crate) fn record_ids(self: &Rc<Self>) -> Result<AppendIdSource<'_>, ErrorReply> {
        Ok(AppendIdSource { ids: self, mint: self.mint()?, refusal: None })
    }

    /// Issues ids to a client, or returns an error, without waiting. Returns `None` if the request must wait for the
    /// disk.
    pub(crate) fn issue_now(
        self: &Rc<Self>,
        deal: DealIds,
    ) -> Option<Result<Response, ErrorReply>> {
        self.issue(deal).now_or_never()
    }

    /// Issues ids to a client, and waits for the disk if necessary.
    pub(crate) async fn issue(self: &Rc<Self>, deal: DealIds) -> Result<Response, ErrorReply> {
        let mint = self.mint()?;
        let block = match self.lease().map_err(busy)? {
            Some(until) => mint.allocate_leased(deal.count, until).await,
            None => mint.allocate_block(deal.count).await,
        };
        let block = block.map_err(|error| mint_error(&error))?;
        Ok(Response::DealIds(IdsDealt {
            slot: block.slot().get(),
            first_tick: block.first().get(),
            count: block.count(),
        }))
    }

    /// Returns the reason why this node's lease on its id slots does not allow it to issue ids now.
    pub(crate) fn lease_problem(&self) -> Option<String> {
        let until = match self.lease() {
            Ok(until) => until?,
            Err(problem) => return Some(problem.to_owned()),
        };
        let has_expired = self.mint.borrow().as_ref()?.has_expired(until);
        has_expired.then(|| IdGeneratorError::LeaseExpired.to_string())
    }

    fn lease(&self) -> Result<Option<u64>, &'static str> {
        self.core.cluster.as_ref().map_or(Ok(None), |cluster| cluster.id_lease())
    }

    fn mint(self: &Rc<Self>) -> Result<Rc<IdGenerator>, ErrorReply> {
        if let Some(mint) = &*self.mint.borrow() {
            return Ok(Rc::clone(mint));
        }
        let now = time::now();
        if now.since(self.tried.get()) >= IDS_RETRY {
            self.tried.set(now);
            let ids = Rc::clone(self);
            spawn(async move { ids.open().await }).detach(); // Ends after one attempt.
        }
        let text = format!("this server issues no ids: {}", self.problem.borrow());
        let mut refusal = ErrorReply::new(ErrorCode::StorageFailed, text);
        if self.is_persistent.get() {
            refusal.retry = Retry::Never;
        }
        Err(refusal)
    }

    /// Wakes the appends that are waiting, once ids are available.
    fn wake_when_ids_ready(self: &Rc<Self>, mint: &Rc<IdGenerator>, reason: NotReady) {
        if self.is_watched.replace(true) {
            return;
        }
        let ids = Rc::clone(self);
        let mint = Rc::clone(mint);
        // The task ends when the high-water mark next advances, or after a delay.
        spawn(async move {
            match reason {
                NotReady::NotDurable => mint.wait_for_mark().await,
                NotReady::Ahead { wait_ms } => time::sleep(Duration::from_millis(wait_ms)).await,
                NotReady::Exhausted => {}
            }
            ids.is_watched.set(false);
            ids.core.notify_capacity_released();
        })
        .detach();
    }
}

/// Returns the remedy for an error in opening the id generator, unless the error already includes one. The caller
/// appends it to the error message. The remedy is manual, because no command can raise an id high-water mark.
fn mint_error_remedy(error: &OpenError) -> &'static str {
    match error {
        OpenError::Mark(ObeliskError::RolledBack { .. } | ObeliskError::Unverifiable { .. }) => {
            ". Stop the server, move that directory away, and restart with ids.not_before at \
             least 5 s after the last issued id"
        }
        _ => "",
    }
}

fn mint_error(error: &IdGeneratorError) -> ErrorReply {
    let later = |code, wait: Duration| {
        let ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        ErrorReply::new(code, error.to_string()).with_detail(ErrorDetail::RetryAfter { ms })
    };
    match error {
        IdGeneratorError::NotReady(NotReady::Ahead { wait_ms }) => {
            later(ErrorCode::Busy, Duration::from_millis(*wait_ms))
        }
        IdGeneratorError::NotReady(NotReady::NotDurable) => busy("ids are being reserved"),
        IdGeneratorError::Mark(cause) if cause.is_retryable() => {
            later(ErrorCode::NoSpace, BUSY_RETRY)
        }
        IdGeneratorError::LeaseExpired => later(ErrorCode::Busy, IDS_RETRY),
        IdGeneratorError::Closed => ErrorCode::ShuttingDown.into(),
        _ => ErrorReply::new(ErrorCode::StorageFailed, error.to_string()),
    }
}
