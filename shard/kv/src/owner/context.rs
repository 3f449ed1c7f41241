//! The execution of one command: its checks, and the events that it causes.

use pyralog_wire::message::{AskSpace, Eviction, SpaceConfig};
use pyralog_wire::resp::write_command;

use super::waiters::{BlockCondition, Waiters};
use super::{PartitionPosition, PartitionResponse};
use crate::arguments::{Args, CommandError, check_value, exceed, printable_argument};
use crate::channels::Channels;
use crate::commands::activity::{Activity, CommandOutcome};
use crate::commands::config::Settings;
use crate::commands::{self, CROSS_SLOT_ERROR, Command, CommandFn, CommandResult, Effect};
use crate::limits::WAITING_BYTES_MAX;
use crate::reply::ReplyWriter;
use crate::request::RequestHeader;
use crate::scripts::Scripts;
use crate::table::{ImplicitKeyEvent, Table};
use crate::transfers::Transfers;

const FULL: CommandError = CommandError::limit(
    "OOM command not allowed when used memory > 'maxmemory'. Change --memory or --evict with \
     `pyralog kv alter`",
);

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
    pub(crate) header: RequestHeader,
    pub(crate) waiters: &'c mut Waiters,
    pub(crate) answers: &'c mut Vec<PartitionResponse>,
    pub(crate) transfers: &'c mut Transfers,
    pub(crate) activity: &'c mut Activity,
    pub(crate) wait: Option<BlockCondition>,
}

impl CommandContext<'_> {
    /// Executes a command and writes its reply or its error. Returns the limit that the command exceeded, if any.
    pub(crate) fn run(&mut self, words: Args<'_>, is_inner: bool) -> Option<CommandError> {
        let (start, found) = (self.out.bytes.len(), commands::find(words, !is_inner));
        let (command, mut outcome) = (found.as_ref().ok().copied(), CommandOutcome::Rejected);
        let done = found.and_then(|command| {
            let run = self.admit(command, words, is_inner)?;
            outcome = CommandOutcome::Failed;
            // A command that removes a large value must be undone if the value does not fit into its reply.
            let may_overflow = self.table.journal.has_large_values && !self.out.is_large;
            if may_overflow && command.effect > Effect::Reads {
                return self.atomically(words, run);
            }
            run(self, words)
        });
        self.table.stats.commands += 1;
        self.notify_implicit_events();
        self.track(command.filter(|_| done.is_ok()), words);
        let refusal = self.check_limits(done).err();
        if let Some(CommandError(text, _)) = &refusal {
            self.out.bytes.truncate(start);
            self.out.error(text);
        } else if self.out.bytes.get(start) != Some(&b'-') {
            outcome = CommandOutcome::Succeeded;
        }
        if !is_inner {
            self.finish_tracking();
        }
        if let Some(command) = command.filter(|_| is_inner || self.wait.is_none()) {
            self.record(command, outcome, (!is_inner).then_some((words, start)));
        }
        refusal.filter(CommandError::is_limit)
    }

    /// Checks that a command may run now, and frees memory for it. Returns its handler.
    fn admit(
        &mut self,
        command: &Command,
        words: Args<'_>,
        is_inner: bool,
    ) -> Result<CommandFn, CommandError> {
        let PartitionPosition { partition, partitions } = self.place;
        // A transaction or script cannot reach other partitions, or the other databases that share the channels.
        let needs_others = || {
            partitions > 1 && command.is_about_all()
                || self.channels.shared_as.is_some() && command.name == "flushall"
        };
        let Some(run) = command.run.filter(|_| !(is_inner && needs_others())) else {
            return exceed(format_args!(
                "the '{}' command is not allowed in a transaction or script of this key-value space",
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
        Ok(run)
    }

    pub(crate) fn make_room(&mut self, bytes: usize) -> CommandResult {
        if self.table.make_room(bytes) { Ok(()) } else { Err(FULL) }
    }

    /// Fails if memory use is over budget and eviction is disabled. This check never evicts a key, so a command that
    /// needs a little more memory can call it without losing the key that it is working on.
    pub(crate) fn check_room(&self) -> CommandResult {
        if self.table.is_over_budget() && self.table.evict == Eviction::Refuse {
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

    pub(super) fn notify_implicit_events(&mut self) {
        let Some(fates) = self.table.implicit_events.as_mut().map(std::mem::take) else { return };
        for (fate, key) in fates {
            let (class, event) = match fate {
                ImplicitKeyEvent::New => (b'n', "new"),
                ImplicitKeyEvent::Expired => (b'x', "expired"),
                ImplicitKeyEvent::Evicted => (b'e', "evicted"),
                ImplicitKeyEvent::Emptied | ImplicitKeyEvent::LastFieldExpired => (b'g', "del"),
                ImplicitKeyEvent::FieldsExpired => (b'h', "hexpired"),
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
        self.channels.invalidate_all();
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
