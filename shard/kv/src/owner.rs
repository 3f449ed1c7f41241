//! A partition of a key-value space: a state machine without I/O that executes commands and tracks blocked ones.

mod atomic;
mod waiters;

use std::time::Duration;

use pyralog_formats::batch::RecordView;
use pyralog_formats::ids::Timestamp;
use pyralog_wire::message::{AskSpace, Eviction, SpaceAnswered, SpaceConfig, SpaceStats};
use pyralog_wire::resp::write_command;

use crate::arguments::{Args, CommandError, check_value, exceed, printable_argument};
use crate::channels::Channels;
use crate::commands::{
    self, CROSS_SLOT_ERROR, Command, CommandResult, Effect, Keys, server::Settings,
};
use crate::limits::{STEP_COMMANDS_MAX, WAITING_BYTES_MAX};
use crate::reply::ReplyWriter;
use crate::request;
use crate::scripts::Scripts;
use crate::table::{Changes, ImplicitKeyEvent, JournalMode, Table, UnrecognizedRecordError};
use waiters::{BlockCondition, Waiter, Waiters};

/// The size limit for the replies to one request. Once the replies reach this size, or the request has run for
/// `STEP_TIME`, the remaining commands are deferred to the next request.
const STEP_BYTES: usize = 256 << 10;
const STEP_TIME: Duration = Duration::from_micros(500);

const FULL: CommandError = CommandError::limit(
    "OOM command not allowed when used memory > 'maxmemory'. Change --memory or --evict with \
     `pyralog kv alter`",
);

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

/// The execution context of a command.
pub(crate) struct CommandContext<'c> {
    pub(crate) table: &'c mut Table,
    pub(crate) out: &'c mut ReplyWriter,
    pub(crate) channels: &'c mut Channels,
    /// The script cache and interpreter, or `None` if the command was called from a script.
    pub(crate) scripts: Option<&'c mut Scripts>,
    pub(crate) settings: &'c mut Settings,
    pub(crate) config: &'c SpaceConfig,
    pub(crate) place: PartitionPosition,
    pub(crate) asked: AskSpace,
    pub(crate) waiters: &'c mut Waiters,
    pub(crate) answers: &'c mut Vec<PartitionResponse>,
    pub(crate) wait: Option<BlockCondition>,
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
}

impl std::fmt::Debug for SpacePartition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.stats().fmt(f)
    }
}

impl CommandContext<'_> {
    /// Executes a command and writes its reply or its error. Returns the limit that the command exceeded, if any.
    pub(crate) fn run(&mut self, words: Args<'_>, is_inner: bool) -> Option<CommandError> {
        let start = self.out.bytes.len();
        let done = commands::find(words, !is_inner)
            .and_then(|command| self.try_run(command, words, is_inner));
        self.table.stats.commands += 1;
        self.notify_implicit_events();
        let refusal = self.check_limits(done).err()?;
        self.out.bytes.truncate(start);
        self.out.error(&refusal.0);
        refusal.is_limit().then_some(refusal)
    }

    fn try_run(&mut self, command: &Command, words: Args<'_>, is_inner: bool) -> CommandResult {
        let PartitionPosition { partition, partitions } = self.place;
        let Some(run) =
            command.run.filter(|_| !(is_inner && partitions > 1 && command.is_about_all()))
        else {
            return exceed(format_args!(
                "'{}' is not allowed in a transaction or script of this key-value space",
                printable_argument(words[0])
            ));
        };
        if command.partition(words, partitions)?.is_some_and(|found| found != partition) {
            return Err(CROSS_SLOT_ERROR);
        }
        if command.effect > Effect::Reads {
            if !self.asked.may_write {
                return Err(CommandError::of(
                    "NOPERM this command modifies data, but the user has only read permission",
                ));
            }
            if self.table.journal.waiting_bytes > WAITING_BYTES_MAX {
                return Err(CommandError::limit(
                    "TRYAGAIN too many changes are waiting to be written to disk",
                ));
            }
            if self.table.is_frozen {
                return Err(CommandError::limit(
                    "MISCONF the disk is not accepting writes at the moment: see `pyralog status`",
                ));
            }
        }
        if command.effect == Effect::Grows {
            words.iter().try_for_each(|word| check_value(word.len()))?;
            self.make_room(words.iter().map(|word| word.len() + 16).sum())?;
        }
        run(self, words)
    }

    pub(crate) fn make_room(&mut self, bytes: usize) -> CommandResult {
        if self.table.make_room(bytes) { Ok(()) } else { Err(FULL) }
    }

    /// Fails if memory use is over budget and eviction is disabled. This check never evicts a key, so a command that
    /// needs a little more memory can call it without losing the key that it is working on.
    pub(crate) fn check_room(&self) -> CommandResult {
        if self.table.is_over_budget() && self.config.evict == Eviction::Refuse {
            Err(FULL)
        } else {
            Ok(())
        }
    }

    /// Reports that a command changed `key`: wakes blocked clients and publishes a keyspace notification. `class` is
    /// the event's letter in `notify-keyspace-events`.
    pub(crate) fn notify_key_event(&mut self, class: u8, event: &str, key: &[u8]) {
        let is_emptied = self
            .table
            .implicit_events
            .as_mut()
            .and_then(|it| it.pop_if(|(fate, _)| *fate == ImplicitKeyEvent::Emptied));
        self.notify_implicit_events();
        self.announce(class, event, key);
        if is_emptied.is_some() {
            self.announce(b'g', "del", key);
        }
    }

    fn notify_implicit_events(&mut self) {
        let Some(fates) = self.table.implicit_events.as_mut().map(std::mem::take) else { return };
        for (fate, key) in fates {
            let (class, event) = match fate {
                ImplicitKeyEvent::New => (b'n', "new"),
                ImplicitKeyEvent::Expired => (b'x', "expired"),
                ImplicitKeyEvent::Evicted => (b'e', "evicted"),
                ImplicitKeyEvent::Emptied => (b'g', "del"),
            };
            self.announce(class, event, &key);
        }
    }

    fn announce(&mut self, class: u8, event: &str, key: &[u8]) {
        if self.waiters.by_key.contains_key(key) {
            self.waiters.changed.push_back(key.into());
        }
        if !self.settings.events.contains(&class) {
            return;
        }
        let database = self.config.database.unwrap_or(0);
        for (letter, kind, subject, message) in
            [(b'K', "space", key, event.as_bytes()), (b'E', "event", event.as_bytes(), key)]
        {
            if self.settings.events.contains(&letter) {
                let channel = [format!("__key{kind}@{database}__:").as_bytes(), subject].concat();
                self.channels.publish(&channel, message, false);
            }
        }
    }

    pub(crate) fn flush(&mut self) {
        self.table.flush();
        self.waiters.changed.extend(self.waiters.by_key.keys().cloned());
    }

    /// Blocks the command for up to `ms` milliseconds (0 means forever), and retries it whenever one of `keys` changes.
    /// Where blocking is not allowed, the client instead gets the reply that the command has already written.
    pub(crate) fn wait(&mut self, keys: Args<'_>, kind: Option<&'static str>, ms: u64) {
        let deadline = if ms == 0 { u64::MAX } else { self.table.now().saturating_add(ms) };
        let keys = keys.iter().map(|key| Box::from(*key)).collect();
        self.wait = Some(BlockCondition { keys, kind, deadline, command: Vec::new() });
    }

    /// Makes the retries of the blocked command use `words` instead of the original arguments.
    pub(crate) fn wait_as(&mut self, words: Args<'_>) {
        self.wait.iter_mut().for_each(|wait| write_command(&mut wait.command, words));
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
        let (settings, config, waiters, answers) = Default::default();
        let (channels, scripts) = (Channels::new(place.partition == 0), Scripts::new(clock));
        Self { table, channels, scripts, settings, config, place, waiters, answers }
    }

    /// Updates the configuration and the current time. While `is_frozen` is set, nothing is written.
    pub fn prepare(&mut self, config: SpaceConfig, now: Timestamp, is_frozen: bool) {
        let table = &mut self.table;
        table.budget = usize::try_from(config.memory_bytes / u64::from(self.place.partitions))
            .unwrap_or(usize::MAX);
        (table.evict, table.ttl_ms, table.is_frozen) = (config.evict, config.ttl_ms, is_frozen);
        table.set_time(now);
        self.config = config;
    }

    /// Sets whether a write that exceeds one batch is written as a log transaction. This is on by default. If it is
    /// off, a crash may preserve only part of such a write.
    pub fn use_markers(&mut self, is_allowed: bool) {
        self.table.journal.may_use_markers = is_allowed;
    }

    fn call<'c>(&'c mut self, asked: AskSpace, out: &'c mut ReplyWriter) -> CommandContext<'c> {
        let Self { table, channels, scripts, settings, config, place, waiters, answers } = self;
        scripts.budget.reset();
        // Track implicit key events if notifications are enabled or clients are blocked. A client that waits for any
        // change of a key must also be woken when the key expires.
        table.implicit_events = (!settings.events.is_empty() || waiters.len() > 0).then(Vec::new);
        CommandContext {
            table,
            out,
            channels,
            scripts: Some(scripts),
            settings,
            config,
            place: *place,
            asked,
            waiters,
            answers,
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
        let mut words = Vec::with_capacity((payload.len() / 8).min(3 * STEP_COMMANDS_MAX));
        let all = request::read_all(payload, &mut words, STEP_COMMANDS_MAX);
        let until = (all.len() > 1).then(|| (self.scripts.budget.clock)() + STEP_TIME);
        if all.len() > 1 {
            self.table
                .prefetch_keys(all.iter().filter_map(|(of, _)| words[of.clone()].get(1).copied()));
        }
        let (mut out, mut version, mut wait) = (ReplyWriter::new(asked.is_resp3), 0, None);
        let (mut commands, mut bytes) = (0, 0);
        out.bytes.reserve(128 * all.len());
        for (of, end) in all {
            (out.start, commands, bytes) = (out.bytes.len(), commands + 1, end);
            let mut call = self.call(asked, &mut out);
            call.run(&words[of], false);
            wait = call.wait.filter(|_| (commands, end) == (1, payload.len()) && asked.client != 0);
            version = version.max(self.table.take_seen());
            self.retry_blocked_commands(has_gone);
            let is_late = until.is_some_and(|until| (self.scripts.budget.clock)() > until);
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
            return self.answers.extend(self.channels.listen(asked.client, ticket, answered));
        }
        self.answers.extend(self.waiters.end(asked.client, ReplyWriter::null_list));
        self.waiters.add(Waiter { ticket, asked, answered, wait, lease: u64::MAX });
    }

    /// After a command has run, retries the commands that are blocked on the keys that it changed.
    fn retry_blocked_commands(&mut self, has_gone: &dyn Fn(Ticket) -> bool) {
        while let Some(key) = self.waiters.changed.pop_front() {
            for client in self.waiters.by_key.get(&key).cloned().unwrap_or_default() {
                let Some(Waiter { ticket, asked, wait, lease, .. }) = self.waiters.all.get(&client)
                else {
                    continue;
                };
                if has_gone(*ticket) || *lease < self.table.now() {
                    continue;
                }
                if wait.kind.is_some_and(|kind| {
                    self.table.key_metadata(&key).is_none_or(|it| it.kind != kind)
                }) {
                    continue;
                }
                let (asked, command, mut words) = (*asked, wait.command.clone(), Vec::new());
                request::read(&command, &mut words, false)
                    .expect("the command was parsed successfully before");
                let mut out = ReplyWriter::new(asked.is_resp3);
                let mut call = self.call(asked, &mut out);
                call.run(&words, true);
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
        let of_server = AskSpace {
            log: 0.into(),
            partition: 0.into(),
            client: 0,
            may_write: false,
            is_resp3: false,
        };
        let mut out = ReplyWriter::default();
        let mut call = self.call(of_server, &mut out);
        let is_behind = call.table.journal.has_backlog();
        let has_more = is_behind || call.table.reclaim_memory();
        call.notify_implicit_events();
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
        self.channels.deliver(&mut self.answers);
        std::mem::take(&mut self.answers)
    }

    /// Returns the messages that were published on this partition, encoded as commands. The caller forwards them to the
    /// first partition, which hosts the channels.
    pub fn published(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.channels.outbox)
    }

    /// Returns whether any [changes](Self::changes) are waiting to be appended.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !self.table.journal.is_empty()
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
        for _ in 0..STEP_COMMANDS_MAX {
            let Ok(len) = request::read(payload, &mut words, false) else { break };
            payload = &payload[len..];
            let command = words.first().and_then(|_| commands::find(&words, true).ok())?;
            // Scripts and the patterns of `SORT` can read keys that are not among the arguments.
            if command.keys == Keys::None && command.name != "stats"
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
