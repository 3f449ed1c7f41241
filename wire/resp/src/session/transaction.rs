//! `MULTI`, `WATCH` and `EXEC`. The connection queues the commands, and one partition executes them atomically.

use pyralog_kv::arguments::{Args, CommandError, refuse};
use pyralog_kv::commands::{CROSS_SLOT_ERROR, Command, CommandResult};
use pyralog_kv::limits::{COMMAND_BYTES_MAX, TRANSFER_BYTES_MAX};
use pyralog_wire::resp::{Reply, partition_of};

use super::{RedisConnection, command};

/// The part of a request that is reserved for the watched keys.
const WATCHED_BYTES_MAX: usize = COMMAND_BYTES_MAX / 32;

/// The commands queued between `MULTI` and `EXEC`.
#[derive(Default)]
pub(super) struct Transaction {
    commands: Vec<u8>,
    pub(super) len: usize,
    partition: Option<u32>,
    pub(super) has_failed: bool,
    pub(super) may_modify: bool,
}

impl Transaction {
    pub(super) fn bytes(&self) -> usize {
        self.commands.len()
    }
}

impl RedisConnection {
    pub(super) fn queue(
        &mut self,
        command: &Command,
        bytes: &[u8],
        words: Args<'_>,
    ) -> CommandResult {
        let partition = command.partition(words, self.partitions())?;
        let transaction = self.transaction.as_mut().expect("a transaction is open");
        if !command.has_handler() {
            return refuse("Command not allowed inside a transaction");
        }
        if partition
            .is_some_and(|partition| *transaction.partition.get_or_insert(partition) != partition)
        {
            return Err(CROSS_SLOT_ERROR);
        }
        let most = TRANSFER_BYTES_MAX - 2 * WATCHED_BYTES_MAX;
        if transaction.commands.len() + bytes.len() > most {
            return refuse(format_args!("a transaction must not exceed {most} bytes"));
        }
        transaction.may_modify |= super::may_modify(command);
        transaction.commands.extend_from_slice(bytes);
        transaction.len += 1;
        self.round.push_local_reply(self.out.is_resp3, |out| out.status("QUEUED"));
        Ok(())
    }

    pub(super) fn commit(&mut self) -> CommandResult {
        let transaction =
            self.transaction.take().ok_or(CommandError::of("ERR EXEC without MULTI"))?;
        let watched = std::mem::take(&mut self.watched);
        if transaction.has_failed {
            return Err(CommandError::of(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }
        let mut partitions = watched
            .iter()
            .step_by(2)
            .map(|key| partition_of(key, self.partitions()))
            .chain(transaction.partition);
        let partition = partitions.next().unwrap_or(0);
        if partitions.any(|other| other != partition) {
            return Err(CROSS_SLOT_ERROR);
        }
        let words = [&[b"commit".to_vec(), transaction.commands][..], &watched].concat();
        self.round.push_command(self.partition_request(partition), &command(&words));
        Ok(())
    }

    pub(super) async fn watch(&mut self, keys: Args<'_>) -> CommandResult {
        for key in keys {
            if self.watched.iter().map(|word| word.len() + 64).sum::<usize>() > WATCHED_BYTES_MAX {
                return refuse("too many keys are watched");
            }
            if let Reply::Integer(version) =
                self.ask(partition_of(key, self.partitions()), &[b"version", key]).await?
            {
                self.watched.extend([key.to_vec(), version.to_string().into_bytes()]);
            }
        }
        Ok(())
    }
}
