//! A partition of a key-value space: a state machine without I/O that executes commands and tracks blocked ones.

mod atomic;
mod context;
mod waiters;

use std::time::Duration;

use pyralog_formats::batch::RecordView;
use pyralog_formats::ids::{LogId, Offset, Timestamp};
use pyralog_wire::message::{AskSpace, Eviction, SpaceAnswered, SpaceConfig, SpaceStats};

use crate::channels::Channels;
use crate::commands::activity::Activity;
use crate::commands::config::Settings;
use crate::commands::{self, Keys};
use crate::limits::STEP_COMMANDS_MAX;
use crate::reply::ReplyWriter;
use crate::request::{self, RequestHeader};
use crate::scripts::Scripts;
use crate::table::{Changes, JournalMode, RewriteAction, Table, UnrecognizedRecordError};
use crate::transfers::{Transfers, UNSPLIT_BYTES_MAX};
pub(crate) use context::CommandContext;
use waiters::{Waiter, Waiters};

/// The size limit for the replies to one request. Once the replies reach this size, or the request has run for
/// `STEP_TIME`, the remaining commands are deferred to the next request.
const STEP_BYTES: usize = 256 << 10;
const STEP_TIME: Duration = Duration::from_micros(500);

/// The reply to a blocking command whose lease was not renewed. The command has not popped any element.
pub const LEASE_LAPSED: &[u8] = b"-TRYAGAIN the lease of the wait has lapsed\r\n";

/// The id of a request within the core.
pub type Ticket = u64;

/// The position of a partition within its key-value space.
#[derive(Clone, Copy, Debug)]
pub struct PartitionPosition {
    /// The partition number.
    pub partition: u32,
    /// The number of partitions in the space.
    pub partitions: u32,
}

/// The replies to a request.
#[derive(Debug)]
pub struct PartitionResponse {
    /// The id of the request.
    pub ticket: Ticket,
    /// The executed part of the request, as a number of commands and a number of bytes.
    pub answered: SpaceAnswered,
    /// The encoded replies, one per executed command.
    pub replies: Vec<u8>,
    /// The replies may be sent only after the log contains all changes up to this version. It is 0 if the replies
    /// depend on no key.
    pub version: u64,
}

/// The state of one partition of a key-value space.
pub struct SpacePartition {
    table: Table,
    channels: Channels,
    scripts: Scripts,
    settings: Settings,
    config: SpaceConfig,
    place: PartitionPosition,
    waiters: Waiters,
    answers: Vec<PartitionResponse>,
    transfers: Transfers,
    activity: Activity,
}

impl std::fmt::Debug for SpacePartition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.stats().fmt(f)
    }
}

impl SpacePartition {
    /// Creates an empty partition. If `is_lasting` is set, the records of its log must be [replayed](Self::replay)
    /// first. `clock` enforces the time limit of scripts.
    #[must_use]
    pub fn new(
        place: PartitionPosition,
        is_lasting: bool,
        (now, seed): (Timestamp, u64),
        clock: fn() -> Duration,
    ) -> Self {
        let table = Table::new(
            if is_lasting { JournalMode::Everything } else { JournalMode::Nothing },
            now,
            seed,
        );
        let (settings, config, waiters, answers, transfers) = Default::default();
        let (channels, scripts) = (Channels::new(place.partition == 0), Scripts::new(clock));
        let activity = Activity::new(clock);
        Self {
            table,
            channels,
            scripts,
            settings,
            config,
            place,
            waiters,
            answers,
            transfers,
            activity,
        }
    }

    /// Updates the configuration and the current time. While `is_frozen` is set, nothing is written.
    pub fn prepare(&mut self, config: SpaceConfig, now: Timestamp, is_frozen: bool) {
        if (config.memory_bytes, config.evict) != (self.config.memory_bytes, self.config.evict) {
            self.settings.reset_memory_settings();
        }
        self.settings.apply(&config, self.place.partitions, &mut self.table);
        (self.table.ttl_ms, self.table.is_frozen) = (config.ttl_ms, is_frozen);
        self.table.set_time(now);
        self.config = config;
    }

    /// Sets the CPU time that the scripts of one command may use, as `cpu_clock` measures it.
    #[must_use]
    pub fn with_script_limit(self, time_max: Duration, cpu_clock: fn() -> Duration) -> Self {
        self.scripts.budget.set_limit(time_max, cpu_clock);
        self
    }

    /// Sets a limit in bytes that applies besides the configured one, from the next [`Self::prepare`] on.
    pub fn limit_memory(&mut self, bytes_max: Option<u64>) {
        self.settings.share_bytes = bytes_max;
    }

    /// Returns the bytes that the keys and values use.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.table.bytes() as u64
    }

    /// Returns whether the partition can shrink to any limit by evicting keys.
    #[must_use]
    pub fn evicts_any_key(&self) -> bool {
        self.table.evict != Eviction::Refuse && !self.table.evicts_only_expiring
    }

    /// Sets the log of this key-value space, if the subscribers of other spaces must receive its messages.
    pub fn share_channels(&mut self, own: Option<LogId>) {
        self.channels.shared_as = own;
    }

    fn call<'c>(
        &'c mut self,
        (asked, header): (AskSpace, Option<RequestHeader>),
        out: &'c mut ReplyWriter,
    ) -> CommandContext<'c> {
        let Self { table, channels, scripts, settings, waiters, transfers, .. } = self;
        scripts.budget.reset();
        // Track implicit key events if notifications are enabled or clients are blocked. A client that waits for any
        // change of a key must also be woken when the key expires.
        table.implicit_events = (!settings.events.is_empty() || waiters.len() > 0).then(Vec::new);
        table.journal.changed_keys = channels.has_trackers().then(Vec::new);
        out.is_large = header.is_some() && transfers.has_room();
        CommandContext {
            table,
            out,
            channels,
            scripts: Some(scripts),
            settings,
            config: &self.config,
            place: self.place,
            asked,
            header: header.unwrap_or_default(),
            waiters,
            answers: &mut self.answers,
            transfers,
            activity: &mut self.activity,
            wait: None,
        }
    }

    /// Executes the first commands of a request. The [response](Self::take_responses) is available immediately, unless
    /// the request is a single command that blocks. The callback `has_gone` returns whether a request was cancelled. No
    /// element is popped for a cancelled request.
    pub fn run(
        &mut self,
        ticket: Ticket,
        asked: AskSpace,
        payload: &[u8],
        has_gone: &dyn Fn(Ticket) -> bool,
    ) {
        let uploaded = self.transfers.take_upload(payload);
        let mut payload = uploaded.as_deref().unwrap_or(payload);
        if uploaded.as_ref().is_some_and(Vec::is_empty) {
            let (answered, replies) = (SpaceAnswered { commands: 0, bytes: 0 }, Vec::new());
            return self.answers.push(PartitionResponse { ticket, answered, replies, version: 0 });
        }
        let header = RequestHeader::split_off(&mut payload);
        let mut words = Vec::with_capacity((payload.len() / 8).min(3 * STEP_COMMANDS_MAX));
        let all = request::read_all(payload, &mut words, STEP_COMMANDS_MAX);
        let until = self.activity.start() + STEP_TIME;
        if all.len() > 1 {
            self.table
                .prefetch_keys(all.iter().filter_map(|(of, _)| words[of.clone()].get(1).copied()));
        }
        let (mut out, mut version, mut wait) = (ReplyWriter::new(asked.is_resp3), 0, None);
        let (mut commands, mut bytes) = (0, 0);
        out.bytes.reserve(128 * all.len());
        for (of, end) in all {
            (out.start, commands, bytes) = (out.bytes.len(), commands + 1, end);
            let mut call = self.call((asked, header), &mut out);
            call.run(&words[of], false);
            wait = call.wait.filter(|_| (commands, end) == (1, payload.len()) && asked.client != 0);
            version = version.max(self.table.take_seen());
            self.retry_blocked_commands(has_gone);
            let is_late = self.activity.time > until;
            if is_late || out.bytes.len() >= STEP_BYTES || self.table.journal.has_backlog() {
                break;
            }
        }
        if commands == 0 {
            (commands, bytes) = (1, payload.len());
            out.error("ERR Protocol error: the payload is not a valid command");
        }
        let answered = SpaceAnswered { commands, bytes: u32::try_from(bytes).unwrap_or(u32::MAX) };
        let Some(mut wait) = wait else {
            return self.answers.push(PartitionResponse {
                ticket,
                answered,
                replies: out.bytes,
                version,
            });
        };
        if wait.command.is_empty() {
            wait.command = payload.to_vec();
        }
        if wait.keys.is_empty() {
            return self.answers.extend(self.channels.mailboxes.listen(
                asked.client,
                ticket,
                answered,
            ));
        }
        self.answers.extend(self.waiters.end(asked.client, ReplyWriter::null_list));
        self.waiters.add(Waiter { ticket, asked, header, answered, wait, lease: u64::MAX });
    }

    /// Executes a request like [`Self::run`], and returns its response.
    ///
    /// # Panics
    /// Panics if the request may block.
    pub fn run_at_once(
        &mut self,
        ticket: Ticket,
        asked: AskSpace,
        payload: &[u8],
        has_gone: &dyn Fn(Ticket) -> bool,
    ) -> PartitionResponse {
        assert_eq!(asked.client, 0, "only a request without a client never blocks");
        self.run(ticket, asked, payload, has_gone);
        let mut response = self.answers.pop().expect("its response is the last");
        assert_eq!(response.ticket, ticket);
        if response.replies.len() > UNSPLIT_BYTES_MAX {
            self.transfers.keep(&mut response, self.table.random.u32(..), self.table.now());
        }
        response
    }

    /// After a command has run, retries the commands that are blocked on the keys that it changed.
    fn retry_blocked_commands(&mut self, has_gone: &dyn Fn(Ticket) -> bool) {
        while let Some(key) = self.waiters.changed.pop_front() {
            for client in self.waiters.by_key.get(&key).cloned().unwrap_or_default() {
                let Some(Waiter { ticket, asked, header, wait, lease, .. }) =
                    self.waiters.all.get(&client)
                else {
                    continue;
                };
                if has_gone(*ticket) || *lease < self.table.now() {
                    continue;
                }
                if wait.kind.is_some_and(|kind| self.table.peek_kind(&key) != Some(kind)) {
                    continue;
                }
                let (sender, command, mut words) =
                    ((*asked, *header), wait.command.clone(), Vec::new());
                request::read(&command, &mut words, false)
                    .expect("the command was parsed successfully before");
                let mut out = ReplyWriter::new(sender.0.is_resp3);
                let mut call = self.call(sender, &mut out);
                call.run(&words, true);
                call.finish_tracking();
                if call.wait.is_none() {
                    let answer = self.waiters.end(client, |reply| reply.bytes = out.bytes);
                    self.answers.extend(
                        answer.map(|it| PartitionResponse {
                            version: self.table.journal.version,
                            ..it
                        }),
                    );
                }
            }
            self.table.take_seen();
        }
        self.table.journal.end_command();
    }

    /// Runs one step of background maintenance, such as timeouts and expiry. `has_gone` returns whether a request was
    /// cancelled. Returns the milliseconds until the next step is due, if known.
    pub fn run_maintenance(&mut self, has_gone: impl Fn(Ticket) -> bool) -> Option<u64> {
        let now = self.table.now();
        let lapsed = self.waiters.all.iter().filter(|(_, it)| it.lease < now);
        for client in lapsed.map(|(client, _)| *client).collect::<Vec<_>>() {
            self.answers.extend(self.waiters.end(client, |out| out.raw(LEASE_LAPSED)));
        }
        let gone = self
            .waiters
            .all
            .iter()
            .filter(|(_, it)| has_gone(it.ticket))
            .map(|(client, _)| *client);
        let late = self.waiters.deadlines.range(..(now, 0)).map(|(_, client)| *client);
        for client in gone.chain(late).collect::<Vec<_>>() {
            self.answers.extend(self.waiters.end(client, ReplyWriter::null_list));
        }
        self.channels.tidy(now, &has_gone);
        self.transfers.drop_idle(now);
        let of_server = AskSpace {
            log: 0.into(),
            partition: 0.into(),
            client: 0,
            may_write: false,
            is_resp3: false,
        };
        let mut out = ReplyWriter::default();
        let mut call = self.call((of_server, None), &mut out);
        let is_behind = call.table.journal.has_backlog();
        let has_more = is_behind || call.table.reclaim_memory();
        call.notify_implicit_events();
        call.finish_tracking();
        self.retry_blocked_commands(&has_gone);
        self.table.take_seen();
        if has_more { Some(is_behind.into()) } else { self.next_deadline() }
    }

    /// Returns the milliseconds until the next blocked command times out.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.waiters
            .deadlines
            .first()
            .map(|(deadline, _)| deadline.saturating_sub(self.table.now()).saturating_add(1))
    }

    /// Returns the responses produced since the last call.
    pub fn take_responses(&mut self) -> Vec<PartitionResponse> {
        self.channels.mailboxes.deliver(&mut self.answers, self.table.journal.version);
        for large in self.answers.iter_mut().filter(|it| it.replies.len() > UNSPLIT_BYTES_MAX) {
            self.transfers.keep(large, self.table.random.u32(..), self.table.now());
        }
        std::mem::take(&mut self.answers)
    }

    /// Returns whether any [published](Self::published) messages are waiting to be forwarded.
    #[must_use]
    pub fn has_published(&self) -> bool {
        !self.channels.outbox.is_empty()
    }

    /// Removes and returns the oldest messages that must be forwarded, encoded as commands. The first partition hosts the
    /// channels, so its messages are for the first partitions of the [other spaces](Self::share_channels). The messages
    /// of any other partition are for the first partition of the same space.
    pub fn published(&mut self) -> Option<Vec<u8>> {
        self.channels.outbox.take()
    }

    /// Returns whether any [changes](Self::changes) are waiting to be appended, or a step of a rewrite is due.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !self.table.journal.is_empty() || self.table.is_rewrite_due()
    }

    /// Makes the partition bound its log by [rewriting](Self::rewrite_log) it. Call this before the replay of a log that
    /// has `log_bytes` of records from the offset `low` on.
    pub fn enable_rewrites(&mut self, log_bytes: u64, low: Offset) {
        self.table.enable_rewrites(log_bytes);
        if low > Offset::ZERO {
            self.table.expect_rewrite();
        }
    }

    /// Runs the next step of a rewrite of the log, if one is due. Call this before each call of [`Self::changes`], when
    /// all earlier batches are appended.
    pub fn rewrite_log(&mut self) -> Option<RewriteAction> {
        self.table.rewrite_log()
    }

    /// Removes and returns the next batch of records to append.
    pub fn changes(&mut self) -> Option<Changes> {
        self.table.journal.take()
    }

    /// Sets the seed of the key hashes in a new partition. A `SCAN` cursor is a hash, so it stays valid after a failover
    /// or restart only if every leader uses the same seed. Clients must not know the seed, or they could force collisions.
    #[must_use]
    pub fn with_hash_seed(mut self, seed: u64) -> Self {
        self.table.set_hash_seed(seed);
        self
    }

    /// Returns the version of the latest change.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.table.journal.version
    }

    /// Enables change tracking, which is needed once a client reads the log. From then on, an in-memory key-value space
    /// writes the names of changed keys to its log.
    pub fn enable_change_tracking(&mut self) {
        if self.table.journal.mode == JournalMode::Nothing {
            self.table.journal.mode = JournalMode::Keys;
        }
    }

    /// Returns the statistics of the partition.
    #[must_use]
    pub fn stats(&self) -> SpaceStats {
        let mut stats = self.table.stats();
        stats.blocked_clients = self.waiters.len() as u64;
        stats
    }

    /// Records that a step occupied the core for `time`, for the `longest_step_us` statistic.
    pub fn record_step_time(&mut self, time: Duration) {
        let longest = &mut self.table.stats.longest_step_us;
        *longest = (*longest).max(time.as_micros().try_into().unwrap_or(u64::MAX));
    }

    /// Returns whether the log is still being replayed.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.table.is_loading()
    }

    /// Returns the keys that must be [loaded early](Self::load_key_early) for a request to run while the log is being
    /// replayed. Returns `None` if the request must wait until the replay ends.
    #[must_use]
    pub fn keys_to_load<'p>(&self, mut payload: &'p [u8]) -> Option<Vec<&'p [u8]>> {
        let (mut words, mut keys) = (Vec::new(), Vec::new());
        RequestHeader::split_off(&mut payload);
        for _ in 0..STEP_COMMANDS_MAX {
            let Ok(len) = request::read(payload, &mut words, false) else { break };
            payload = &payload[len..];
            let command = words.first().and_then(|_| commands::find(&words, true).ok())?;
            // Scripts and the patterns of `SORT` can read keys that are not among the arguments.
            if command.keys == Keys::None
                && !matches!(command.name, "stats" | "activity" | "config" | "relay")
                || command.name.starts_with("eval")
                || command.name.starts_with("sort")
            {
                return None;
            }
            keys.extend(command.keys(&words).copied().filter(|key| !self.table.is_settled(key)));
        }
        Some(keys)
    }

    /// Loads a key from its newest record, ahead of the replay. `newest` is `None` if the key has no record.
    ///
    /// # Errors
    /// Fails if the record is not a valid record of a key-value space.
    pub fn load_key_early(
        &mut self,
        key: &[u8],
        newest: Option<&RecordView<'_>>,
    ) -> Result<(), UnrecognizedRecordError> {
        self.table.load_key_from_newest(key, newest)
    }

    /// Applies the next record of the log.
    ///
    /// # Errors
    /// Fails if the record is not a valid record of a key-value space.
    pub fn replay(&mut self, record: &RecordView<'_>) -> Result<(), UnrecognizedRecordError> {
        self.table.replay(record)
    }

    /// Runs one step of the work that remains after the last record has been replayed. Returns whether more steps
    /// remain.
    ///
    /// # Errors
    /// Fails if the records are inconsistent with each other.
    pub fn finish_loading(&mut self) -> Result<bool, UnrecognizedRecordError> {
        self.table.finish_loading()
    }
}
