//! `DBSIZE`, `SCAN` and `KEYS`, which cover several partitions.
//!
//! A Redis Cluster client sends these commands to every master and combines the replies. If they arrive on the port of
//! a specific core, they therefore cover only the hash slots of that core, whether it is a master or a replica. If they
//! arrive on the shared port, they cover the whole key-value space.

use pyralog_kv::HASH_BITS;
use pyralog_kv::arguments::{Args, CommandError, integer, refuse};
use pyralog_kv::commands::CommandResult;
use pyralog_kv::commands::keys::Scan;
use pyralog_kv::limits::STEP_KEYS_MAX;
use pyralog_kv::reply::ReplyWriter;
use pyralog_wire::resp::{Reply, partition_of_cursor};

use super::RedisConnection;

impl RedisConnection {
    /// Returns the partitions that the commands of this connection cover, in ascending order.
    pub(super) fn covered_partitions(&self) -> Vec<u32> {
        let mut partitions: Vec<_> = (0..self.partitions()).collect();
        if let Some((space, _)) = self.space.as_ref().filter(|_| self.core.is_on_core_port()) {
            let topology = self.core.topology(space);
            partitions.retain(|it| topology.partitions[*it as usize].contains(&topology.myself));
        }
        partitions
    }

    pub(super) fn scan(&mut self, bytes: &[u8], words: Args<'_>) -> CommandResult {
        let cursor = Scan::read(&words[1..], b"type")?.cursor;
        let partition = partition_of_cursor(cursor);
        if partition >= self.partitions() {
            return Err(CommandError::of("ERR invalid cursor"));
        }
        match self.covered_partitions().into_iter().find(|it| *it >= partition) {
            Some(next) if next == partition => {
                self.round.push_command(self.partition_request(partition), bytes);
            }
            next => self.round.push_local_reply(self.out.is_resp3, |out| {
                out.list(2);
                out.bulk_display(next.map_or(0, first_cursor));
                out.list(0);
            }),
        }
        Ok(())
    }

    /// Executes `KEYS` as a scan in steps, so that it does not block a core.
    pub(super) async fn keys(&mut self, pattern: &[u8]) -> CommandResult {
        let (mut found, mut count, step) = (ReplyWriter::large(), 0, STEP_KEYS_MAX.to_string());
        for partition in self.covered_partitions() {
            let mut cursor = first_cursor(partition);
            loop {
                let at = cursor.to_string();
                let scan = [b"scan", at.as_bytes(), b"match", pattern, b"count", step.as_bytes()];
                let Reply::List(page) = self.ask(partition, &scan).await? else { break };
                let [Reply::Bytes(next), Reply::List(keys)] = &page[..] else { break };
                count += keys.len();
                for key in keys {
                    let Reply::Bytes(key) = key else { continue };
                    found.bulk(key);
                }
                if found.is_too_long() {
                    return refuse("too many keys match for one reply: use SCAN");
                }
                cursor = integer(next)?.unsigned_abs();
                if cursor == 0 || partition_of_cursor(cursor) != partition {
                    break;
                }
            }
        }
        self.out.list(count);
        self.out.raw(&found.bytes);
        Ok(())
    }
}

/// Returns the cursor at which the scan of a partition starts.
fn first_cursor(partition: u32) -> u64 {
    u64::from(partition) << HASH_BITS
}
