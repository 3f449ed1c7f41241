//! A partition of a space on the core that owns it: carries commands out, and keeps those that wait. No I/O, and no clock but its own
//! arguments.

mod atomic;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use pyralog_formats::batch::RecordView;
use pyralog_formats::ids::Timestamp;
use pyralog_wire::message::{AskSpace, Eviction, SpaceAnswered, SpaceConfig, SpaceStats};
use pyralog_wire::resp::write_command;

use crate::channels::Channels;
use crate::commands::{self, Command, Done, Effect, Keys, SPREAD, server::Settings};
use crate::limits::{STEP_COMMANDS_MAX, WAIT_LEASE, WAITING_BYTES_MAX};
use crate::reply::Out;
use crate::request;
use crate::scripts::Scripts;
use crate::table::{Changes, Fate, Foreign, Keeps, Table};
use crate::words::{Refusal, Words, check_value, exceed, shown};

/// Replies and time after which the other commands of a request wait for the next one.
const STEP_BYTES: usize = 256 << 10;
const STEP_TIME: Duration = Duration::from_micros(500);

const FULL: Refusal = Refusal::limit(
    "OOM command not allowed when used memory > 'maxmemory'. `pyralog kv alter` takes --memory and --evict",
);

/// The reply to a blocking command whose lease was not renewed. It has popped nothing.
pub const LEASE_LAPSED: &[u8] = b"-TRYAGAIN the lease of the wait has lapsed\r\n";

/// Names a request to the core.
pub type Ticket = u64;

/// Which partition of how many.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// Its number.
    pub partition: u32,
    /// How many the space has.
    pub partitions: u32,
}

/// The replies to a request.
#[derive(Debug)]
pub struct Answer {
    /// The request.
    pub ticket: Ticket,
    /// How much of it was carried out.
    pub answered: SpaceAnswered,
    /// One for each command.
    pub replies: Vec<u8>,
    /// They may be sent once the log has this version; 0 if they rest on no key.
    pub version: u64,
}

/// What a command waits for.
pub(crate) struct Wait {
    keys: BTreeSet<Box<[u8]>>,
    /// The type that one of them must get; without, any change counts.
    kind: Option<&'static str>,
    deadline: u64,
    command: Vec<u8>,
}

struct Waiter {
    ticket: Ticket,
    asked: AskSpace,
    answered: SpaceAnswered,
    wait: Wait,
    /// The millisecond after which its client counts as gone; `u64::MAX` until the first renewal.
    lease: u64,
}

/// The commands that wait, by their clients.
#[derive(Default)]
pub(crate) struct Waiters {
    all: BTreeMap<u64, Waiter>,
    /// The clients of each key, in the order in which they came.
    by_key: BTreeMap<Box<[u8]>, VecDeque<u64>>,
    deadlines: BTreeSet<(u64, u64)>,
    /// Keys that have changed since their clients last looked.
    changed: VecDeque<Box<[u8]>>,
}

/// What a command works with.
pub(crate) struct Call<'c> {
    pub(crate) table: &'c mut Table,
    pub(crate) out: &'c mut Out,
    pub(crate) channels: &'c mut Channels,
    /// `None` within a script.
    pub(crate) scripts: Option<&'c mut Scripts>,
    pub(crate) settings: &'c mut Settings,
    pub(crate) config: &'c SpaceConfig,
    pub(crate) place: Place,
    pub(crate) asked: AskSpace,
    pub(crate) waiters: &'c mut Waiters,
    pub(crate) answers: &'c mut Vec<Answer>,
    pub(crate) wait: Option<Wait>,
}

/// The state of a partition.
pub struct Owner {
    table: Table,
    channels: Channels,
    scripts: Scripts,
    settings: Settings,
    config: SpaceConfig,
    place: Place,
    waiters: Waiters,
    answers: Vec<Answer>,
}

impl std::fmt::Debug for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.stats().fmt(f)
    }
}

impl Waiters {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    fn add(&mut self, waiter: Waiter) {
        let client = waiter.asked.client;
        for key in &waiter.wait.keys {
            self.by_key.entry(key.clone()).or_default().push_back(client);
        }
        self.deadlines.insert((waiter.wait.deadline, client));
        self.all.insert(client, waiter);
    }

    /// Extends the lease of a waiting client.
    pub(crate) fn renew(&mut self, client: u64, now: u64) {
        // After a lapse it may have missed an element, so its command has to be sent again.
        if let Some(waiter) = self.all.get_mut(&client).filter(|it| it.lease >= now) {
            waiter.lease = now + u64::try_from(WAIT_LEASE.as_millis()).expect("it is seconds");
        }
    }

    /// Ends the wait of a client with the reply that `write` makes.
    pub(crate) fn end(&mut self, client: u64, write: impl FnOnce(&mut Out)) -> Option<Answer> {
        let Waiter { ticket, asked, answered, wait, .. } = self.all.remove(&client)?;
        self.deadlines.remove(&(wait.deadline, client));
        for key in &wait.keys {
            let Some(clients) = self.by_key.get_mut(key) else { continue };
            clients.retain(|other| *other != client);
            if clients.is_empty() {
                self.by_key.remove(key);
            }
        }
        let mut out = Out::new(asked.is_resp3);
        write(&mut out);
        Some(Answer { ticket, answered, replies: out.bytes, version: 0 })
    }
}

impl Call<'_> {
    /// Executes a command and writes its reply or its error. Returns the limit that it has exceeded, if any.
    pub(crate) fn run(&mut self, words: Words<'_>, is_inner: bool) -> Option<Refusal> {
        let start = self.out.bytes.len();
        let done = commands::find(words, !is_inner)
            .and_then(|command| self.try_run(command, words, is_inner));
        self.table.stats.commands += 1;
        self.tell_fates();
        let refusal = self.check_limits(done).err()?;
        self.out.bytes.truncate(start);
        self.out.error(&refusal.0);
        refusal.is_limit().then_some(refusal)
    }

    fn try_run(&mut self, command: &Command, words: Words<'_>, is_inner: bool) -> Done {
        let Place { partition, partitions } = self.place;
        let Some(run) =
            command.run.filter(|_| !(is_inner && partitions > 1 && command.is_about_all()))
        else {
            return exceed(format_args!(
                "'{}' is not allowed in a transaction or script of this space",
                shown(words[0])
            ));
        };
        if command.partition(words, partitions)?.is_some_and(|found| found != partition) {
            return Err(SPREAD);
        }
        if command.effect > Effect::Reads {
            if !self.asked.may_write {
                return Err(Refusal::of(
                    "NOPERM this changes something, and the caller may only read",
                ));
            }
            if self.table.journal.waiting_bytes > WAITING_BYTES_MAX {
                return Err(Refusal::limit("TRYAGAIN too many changes wait for the disk"));
            }
            if self.table.is_frozen {
                return Err(Refusal::limit(
                    "MISCONF the disk takes nothing for now: see `pyralog status`",
                ));
            }
        }
        if command.effect == Effect::Grows {
            words.iter().try_for_each(|word| check_value(word.len()))?;
            self.make_room(words.iter().map(|word| word.len() + 16).sum())?;
        }
        run(self, words)
    }

    pub(crate) fn make_room(&mut self, bytes: usize) -> Done {
        if self.table.make_room(bytes) { Ok(()) } else { Err(FULL) }
    }

    /// For what grows a little while it works on a key, which must not be evicted for that.
    pub(crate) fn check_room(&self) -> Done {
        if self.table.is_over_budget() && self.config.evict == Eviction::Refuse {
            Err(FULL)
        } else {
            Ok(())
        }
    }

    /// A command has changed a key. `class` is the letter by which clients ask for such events.
    pub(crate) fn tell(&mut self, class: u8, event: &str, key: &[u8]) {
        let is_emptied =
            self.table.fates.as_mut().and_then(|it| it.pop_if(|(fate, _)| *fate == Fate::Emptied));
        self.tell_fates();
        self.announce(class, event, key);
        if is_emptied.is_some() {
            self.announce(b'g', "del", key);
        }
    }

    fn tell_fates(&mut self) {
        let Some(fates) = self.table.fates.as_mut().map(std::mem::take) else { return };
        for (fate, key) in fates {
            let (class, event) = match fate {
                Fate::New => (b'n', "new"),
                Fate::Expired => (b'x', "expired"),
                Fate::Evicted => (b'e', "evicted"),
                Fate::Emptied => (b'g', "del"),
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

    /// The command is to be tried again when one of these keys changes, for so long or with 0 for ever. Its reply counts only where
    /// nothing may wait.
    pub(crate) fn wait(&mut self, keys: Words<'_>, kind: Option<&'static str>, ms: u64) {
        let deadline = if ms == 0 { u64::MAX } else { self.table.now().saturating_add(ms) };
        let keys = keys.iter().map(|key| Box::from(*key)).collect();
        self.wait = Some(Wait { keys, kind, deadline, command: Vec::new() });
    }

    /// It is tried again with these words.
    pub(crate) fn wait_as(&mut self, words: Words<'_>) {
        self.wait.iter_mut().for_each(|wait| write_command(&mut wait.command, words));
    }
}

impl Owner {
    /// An empty one. If it `is_lasting`, the records of its log are [replayed](Self::replay) first. `clock` limits scripts.
    #[must_use]
    pub fn new(
        place: Place,
        is_lasting: bool,
        (now, seed): (Timestamp, u64),
        clock: fn() -> Duration,
    ) -> Self {
        let table =
            Table::new(if is_lasting { Keeps::Everything } else { Keeps::Nothing }, now, seed);
        let (settings, config, waiters, answers) = Default::default();
        let (channels, scripts) = (Channels::new(place.partition == 0), Scripts::new(clock));
        Self { table, channels, scripts, settings, config, place, waiters, answers }
    }

    /// Says how things are now. While it `is_frozen`, nothing is written.
    pub fn prepare(&mut self, config: SpaceConfig, now: Timestamp, is_frozen: bool) {
        let table = &mut self.table;
        table.budget = usize::try_from(config.memory_bytes / u64::from(self.place.partitions))
            .unwrap_or(usize::MAX);
        (table.evict, table.ttl_ms, table.is_frozen) = (config.evict, config.ttl_ms, is_frozen);
        table.set_time(now);
        self.config = config;
    }

    /// Sets whether a write that exceeds one batch becomes a transaction of the log, as it does by default. Without that, a crash may
    /// keep a part of it.
    pub fn use_markers(&mut self, is_allowed: bool) {
        self.table.journal.may_use_markers = is_allowed;
    }

    fn call<'c>(&'c mut self, asked: AskSpace, out: &'c mut Out) -> Call<'c> {
        let Self { table, channels, scripts, settings, config, place, waiters, answers } = self;
        scripts.budget.reset();
        // Who waits for any change must hear of a key that expires.
        table.fates = (!settings.events.is_empty() || waiters.len() > 0).then(Vec::new);
        Call {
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

    /// Carries out the first commands of a request. Its [answer](Self::answers) comes now, or when its one command has waited.
    /// `has_gone` returns whether a request was given up: no element is popped for that.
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
            self.table.warm(all.iter().filter_map(|(of, _)| words[of.clone()].get(1).copied()));
        }
        let (mut out, mut version, mut wait) = (Out::new(asked.is_resp3), 0, None);
        let (mut commands, mut bytes) = (0, 0);
        out.bytes.reserve(128 * all.len());
        for (of, end) in all {
            (out.start, commands, bytes) = (out.bytes.len(), commands + 1, end);
            let mut call = self.call(asked, &mut out);
            call.run(&words[of], false);
            wait = call.wait.filter(|_| (commands, end) == (1, payload.len()) && asked.client != 0);
            version = version.max(self.table.take_seen());
            self.settle(has_gone);
            let is_late = until.is_some_and(|until| (self.scripts.budget.clock)() > until);
            if is_late || out.bytes.len() >= STEP_BYTES || self.table.journal.is_behind() {
                break;
            }
        }
        if commands == 0 {
            (commands, bytes) = (1, payload.len());
            out.error("ERR Protocol error: the payload is no command");
        }
        let answered = SpaceAnswered { commands, bytes: u32::try_from(bytes).unwrap_or(u32::MAX) };
        let Some(mut wait) = wait else {
            return self.answers.push(Answer { ticket, answered, replies: out.bytes, version });
        };
        if wait.command.is_empty() {
            wait.command = payload.to_vec();
        }
        if wait.keys.is_empty() {
            return self.answers.extend(self.channels.listen(asked.client, ticket, answered));
        }
        self.answers.extend(self.waiters.end(asked.client, Out::null_list));
        self.waiters.add(Waiter { ticket, asked, answered, wait, lease: u64::MAX });
    }

    /// After a command: those that wait for what it has changed are tried again.
    fn settle(&mut self, has_gone: &dyn Fn(Ticket) -> bool) {
        while let Some(key) = self.waiters.changed.pop_front() {
            for client in self.waiters.by_key.get(&key).cloned().unwrap_or_default() {
                let Some(Waiter { ticket, asked, wait, lease, .. }) = self.waiters.all.get(&client)
                else {
                    continue;
                };
                if has_gone(*ticket) || *lease < self.table.now() {
                    continue;
                }
                if wait
                    .kind
                    .is_some_and(|kind| self.table.about(&key).is_none_or(|it| it.kind != kind))
                {
                    continue;
                }
                let (asked, command, mut words) = (*asked, wait.command.clone(), Vec::new());
                request::read(&command, &mut words, false).expect("it was read before");
                let mut out = Out::new(asked.is_resp3);
                let mut call = self.call(asked, &mut out);
                call.run(&words, true);
                if call.wait.is_none() {
                    let answer = self.waiters.end(client, |reply| reply.bytes = out.bytes);
                    self.answers.extend(
                        answer.map(|it| Answer { version: self.table.journal.version, ..it }),
                    );
                }
            }
            self.table.take_seen();
        }
        self.table.journal.settle();
    }

    /// A step of what is due without a command. `has_gone` says which requests were given up. Returns in how many milliseconds the next
    /// step is due, if that is known.
    pub fn tidy(&mut self, has_gone: impl Fn(Ticket) -> bool) -> Option<u64> {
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
            self.answers.extend(self.waiters.end(client, Out::null_list));
        }
        self.channels.tidy(now, &has_gone);
        let of_server = AskSpace {
            log: 0.into(),
            partition: 0.into(),
            client: 0,
            may_write: false,
            is_resp3: false,
        };
        let mut out = Out::default();
        let mut call = self.call(of_server, &mut out);
        let is_behind = call.table.journal.is_behind();
        let has_more = is_behind || call.table.tidy();
        call.tell_fates();
        self.settle(&has_gone);
        self.table.take_seen();
        if has_more { Some(is_behind.into()) } else { self.next_deadline() }
    }

    /// In how many milliseconds the time of a command that waits is up.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.waiters
            .deadlines
            .first()
            .map(|(deadline, _)| deadline.saturating_sub(self.table.now()).saturating_add(1))
    }

    /// The answers that were made since the last call.
    pub fn answers(&mut self) -> Vec<Answer> {
        self.channels.deliver(&mut self.answers);
        std::mem::take(&mut self.answers)
    }

    /// Commands for the first partition, which has the channels: what was published here.
    pub fn published(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.channels.outbox)
    }

    /// Whether there are [changes](Self::changes).
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !self.table.journal.is_empty()
    }

    /// The next records to append.
    pub fn changes(&mut self) -> Option<Changes> {
        self.table.journal.take()
    }

    /// The version of the last change.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.table.journal.version
    }

    /// A client reads the log. From now on a space in memory writes down which keys change.
    pub fn be_watched(&mut self) {
        if self.table.journal.keeps == Keeps::Nothing {
            self.table.journal.keeps = Keeps::Keys;
        }
    }

    /// Its numbers.
    #[must_use]
    pub fn stats(&self) -> SpaceStats {
        let mut stats = self.table.stats();
        stats.blocked_clients = self.waiters.len() as u64;
        stats
    }

    /// Something has held the core for so long.
    pub fn took(&mut self, time: Duration) {
        let longest = &mut self.table.stats.longest_step_us;
        *longest = (*longest).max(time.as_micros().try_into().unwrap_or(u64::MAX));
    }

    /// Whether the log is still being read.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.table.is_loading()
    }

    /// While it loads: the keys to [settle](Self::settle_key) before a request can run; `None` if that has to wait for the end.
    #[must_use]
    pub fn unsettled<'p>(&self, mut payload: &'p [u8]) -> Option<Vec<&'p [u8]>> {
        let (mut words, mut keys) = (Vec::new(), Vec::new());
        for _ in 0..STEP_COMMANDS_MAX {
            let Ok(len) = request::read(payload, &mut words, false) else { break };
            payload = &payload[len..];
            let command = words.first().and_then(|_| commands::find(&words, true).ok())?;
            if command.keys == Keys::None && command.name != "stats"
                || command.name.starts_with("eval")
            {
                return None;
            }
            keys.extend(command.keys(&words).copied().filter(|key| !self.table.is_settled(key)));
        }
        Some(keys)
    }

    /// Takes the newest record of a key, or that it has none.
    ///
    /// # Errors
    /// If the record is none of a space.
    pub fn settle_key(
        &mut self,
        key: &[u8],
        newest: Option<&RecordView<'_>>,
    ) -> Result<(), Foreign> {
        self.table.settle(key, newest)
    }

    /// Takes the next record of the log.
    ///
    /// # Errors
    /// If it is none of a space.
    pub fn replay(&mut self, record: &RecordView<'_>) -> Result<(), Foreign> {
        self.table.replay(record)
    }

    /// After the last record: a step towards the end of loading. Returns whether more is left.
    ///
    /// # Errors
    /// If the records do not fit together.
    pub fn finish_loading(&mut self) -> Result<bool, Foreign> {
        self.table.finish_loading()
    }
}
