//! Tests a partition of a key-value space without a server. For any commands, it must reply, stay within its memory
//! budget, and recover from its log.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod atomic;
mod compatibility;
mod large;
mod memory;
mod recovery;
mod rewrite;

use std::cell::Cell;
use std::time::Duration;

use pyralog_formats::ids::Timestamp;
use pyralog_kv::{PartitionPosition, SpacePartition};
use pyralog_wire::message::{AskSpace, SpaceConfig};
use pyralog_wire::resp::{Reply, write_command};

thread_local! {
    /// The time that passes each time a script reads the clock.
    static TICK: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static ELAPSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

fn clock() -> Duration {
    ELAPSED.replace(ELAPSED.get() + TICK.get())
}

/// An `SpacePartition` with its clock and its log.
struct Partition {
    owner: SpacePartition,
    config: SpaceConfig,
    ms: i64,
    log: Vec<Vec<u8>>,
}

impl Partition {
    fn new(config: SpaceConfig, is_lasting: bool, ms: i64) -> Self {
        Self::with_log(config, is_lasting, ms, Vec::new())
    }

    fn with_log(config: SpaceConfig, is_lasting: bool, ms: i64, log: Vec<Vec<u8>>) -> Self {
        let (place, now) =
            (PartitionPosition { partition: 0, partitions: 1 }, Timestamp::new(ms * 1000));
        // Each start needs a different seed, because collection ids are derived from it.
        let mut owner = SpacePartition::new(place, is_lasting, (now, log.len() as u64), clock);
        owner.prepare(config, now, false);
        Self { owner, config, ms, log }
    }

    fn pass(&mut self, ms: i64) {
        self.ms += ms;
        self.owner.prepare(self.config, Timestamp::new(self.ms * 1000), false);
    }

    /// Runs one step of background maintenance. Returns whether another step is due.
    fn tidy(&mut self) -> bool {
        let next = self.owner.run_maintenance(|_| false);
        self.append();
        next.is_some()
    }

    fn append(&mut self) {
        self.log.extend(std::iter::from_fn(|| self.owner.changes()).map(|changes| changes.batch));
    }

    fn run(&mut self, words: &[impl AsRef<[u8]>]) -> Reply {
        let (log, partition, mut command) = (1.into(), 0.into(), Vec::new());
        write_command(&mut command, words);
        let asked = AskSpace { log, partition, client: 0, may_write: true, is_resp3: false };
        self.owner.run(0, asked, &command, &|_| false);
        self.append();
        let [answer] = self.owner.take_responses().try_into().unwrap();
        let mut rest = &answer.replies[..];
        let reply = Reply::read(&mut rest).filter(|_| rest.is_empty());
        reply.unwrap_or_else(|| {
            panic!("{} has no one reply: {}", command.escape_ascii(), answer.replies.escape_ascii())
        })
    }

    fn line(&mut self, line: &str) -> Reply {
        self.run(&line.split(' ').collect::<Vec<_>>())
    }
}

const NOW_MS: i64 = 1_800_000_000_000;

/// Returns the seeds that a test tries. Set `PYRALOG_SEEDS` for a longer seed search.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("PYRALOG_SEEDS").map_or(12, |seeds| seeds.parse().unwrap())
}
