//! Measures the cost of hashing on a core without network traffic. The core appends synced batches to its own partition
//! as fast as it can, alternately with and without proofs.
//!
//! There is no server and no load generator, so on a machine with two CPUs the hashing thread has its own CPU. Half of
//! the runs use the tail size of a server with few partitions. The other half use the tail size of a server with many
//! partitions.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use pyralog_formats::quantity::to_f64;
use pyralog_log::durability::Durability;
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::limits::CHECKPOINT_INTERVAL_DEFAULT;
use pyralog_log::partition::{
    AppendError, Appended, Completions, ImmediateAppendResult, PartitionConfig, Proofs, Storage,
    Ticket,
};
use pyralog_log::partition_file::Partition;
use pyralog_log::proof::NodeKey;
use pyralog_runtime::channel::Event;
use pyralog_runtime::time;
use pyralog_text::exit::Failure;

use crate::clock::Clock;
use crate::lifecycle::Bench;
use crate::lifecycle::bound_core::{batch, on_core_spinning, scratch};
use crate::usage::Snapshot;

/// One variant: its tail size, whether it hashes, and its figure names (throughput, CPU time of the core, CPU time of
/// all threads, and data read back).
struct Kind {
    tail_bytes: usize,
    is_hashed: bool,
    names: [&'static str; 4],
}

const KINDS: [Kind; 4] = [
    Kind {
        tail_bytes: 64 << 20,
        is_hashed: false,
        names: ["alone, none", "core, alone, none", "threads, alone, none", ""],
    },
    Kind {
        tail_bytes: 64 << 20,
        is_hashed: true,
        names: ["alone, hash", "core, alone, hash", "threads, alone, hash", "read back, alone"],
    },
    Kind {
        tail_bytes: 1 << 20,
        is_hashed: false,
        names: ["of many, none", "core, of many, none", "threads, of many, none", ""],
    },
    Kind {
        tail_bytes: 1 << 20,
        is_hashed: true,
        names: [
            "of many, hash",
            "core, of many, hash",
            "threads, of many, hash",
            "read back, of many",
        ],
    },
];

/// The measurement time of each variant in a round. `SETTLE` is the warm-up before it.
const SLICE: Duration = Duration::from_secs(2);
const SETTLE: Duration = Duration::from_millis(500);
/// The number of appends in flight, the same as in the load against a server.
const IN_FLIGHT: u32 = 16;

/// The measurements of one run.
struct Sample {
    bytes: u64,
    seconds: f64,
    core_seconds: f64,
    cpu_seconds: f64,
    read_back: f64,
}

pub(super) fn measure(bench: &mut Bench<'_>) -> Result<(), Failure> {
    let scratch = scratch(&bench.host.parent)?;
    let spans = [bench.span(SETTLE), bench.span(SLICE)];
    for round in 0..=bench.rounds {
        for turn in 0..KINDS.len() {
            let kind = &KINDS[(turn + round as usize) % KINDS.len()];
            bench.live.title(&format!("{} {round}/{}", kind.names[0], bench.rounds));
            bench.host.check()?;
            let (place, tail, is_hashed) =
                (scratch.path().to_owned(), kind.tail_bytes, kind.is_hashed);
            let work = move |_| async move { run(config(&place, tail, is_hashed), spans).await };
            let sample = on_core_spinning(bench.host, Duration::ZERO, work)?;
            if round == 0 {
                continue;
            }
            let (figures, gigabytes) = (&mut bench.figures, to_f64(sample.bytes) / 1e9);
            let [rate, core, threads, back] = kind.names;
            figures.add(rate, "GB/s", gigabytes / sample.seconds);
            figures.add(core, "s per GB", sample.core_seconds / gigabytes);
            figures.add(threads, "s per GB", sample.cpu_seconds / gigabytes);
            if is_hashed {
                figures.add(back, "%", sample.read_back * 100.0);
            }
        }
    }
    for [none, hash] in [[&KINDS[0], &KINDS[1]], [&KINDS[2], &KINDS[3]]] {
        bench.figures.set_baseline_and_target(
            hash.names[0],
            Some(none.names[0]),
            Some("at least 0.97 x"),
        );
        for (name, none) in hash.names.into_iter().zip(none.names).skip(1).take(2) {
            bench.figures.set_baseline_and_target(name, Some(none), None);
        }
    }
    Ok(())
}

fn config(place: &Path, tail_bytes: usize, is_hashed: bool) -> PartitionConfig {
    let (dir, recycle) = (place.join("partition"), place.join("recycle"));
    let key = Some(NodeKey::from_seed(&[1; 32]));
    let proofs = Proofs { cluster: 1, interval: CHECKPOINT_INTERVAL_DEFAULT, key };
    PartitionConfig {
        tail_bytes,
        proofs: is_hashed.then_some(proofs),
        ..PartitionConfig::new(
            LogId::new(1),
            PartitionId::new(0),
            Storage::Durable { dir, recycle },
        )
    }
}

/// A completion handler that counts the appends in flight.
#[derive(Default)]
struct Acks {
    waiting: Cell<u32>,
    failed: RefCell<Option<AppendError>>,
    changed: Event,
}

impl Completions for Acks {
    fn completed(&self, _ticket: Ticket, outcome: Result<Appended, AppendError>) {
        self.waiting.set(self.waiting.get() - 1);
        if let Err(error) = outcome {
            self.failed.replace(Some(error));
        }
        self.changed.notify_all();
    }
}

impl Acks {
    /// Waits until at most `most` appends are in flight.
    async fn down_to(&self, most: u32) -> anyhow::Result<()> {
        loop {
            let changed = self.changed.listen();
            if let Some(error) = self.failed.take() {
                return Err(error.into());
            }
            if self.waiting.get() <= most {
                return Ok(());
            }
            changed.await;
        }
    }
}

/// Appends to a new partition, first for a warm-up period and then for a measured period. Then deletes the
/// partition, so that the next partition can reuse its files.
async fn run(config: PartitionConfig, [settle, slice]: [Duration; 2]) -> anyhow::Result<Sample> {
    let acks = Rc::new(Acks::default());
    let sink: Rc<dyn Completions> = acks.clone();
    let (partition, _) = Partition::open(config, sink).await?;
    let sample = batch()?;
    load(&partition, &acks, &sample, settle).await?;
    let (clock, before) = (Clock::start(), used()?);
    let bytes = load(&partition, &acks, &sample, slice).await?;
    let (seconds, after) = (clock.elapsed().as_secs_f64(), used()?);
    let spent = before.until(&after, seconds);
    let read_back = partition.tree_status().map_or(0.0, |tree| {
        to_f64(tree.file_bytes) / to_f64((tree.file_bytes + tree.memory_bytes).max(1))
    });
    acks.down_to(0).await?;
    partition.delete().await?;
    Ok(Sample {
        bytes,
        seconds,
        core_seconds: spent.busiest_thread * seconds,
        cpu_seconds: spent.cpu_seconds,
        read_back,
    })
}

fn used() -> anyhow::Result<Snapshot> {
    Snapshot::of(std::process::id()).context("cannot read this process's resource usage from /proc")
}

/// Appends for the duration `span`, and returns the bytes appended.
async fn load(
    partition: &Partition,
    acks: &Acks,
    sample: &[u8],
    span: Duration,
) -> anyhow::Result<u64> {
    let (began, mut bytes) = (time::now(), 0);
    while time::now().since(began) < span {
        acks.down_to(IN_FLIGHT - 1).await?;
        match partition.append(sample, Durability::Synced, Ticket::default()) {
            ImmediateAppendResult::Pending => {
                acks.waiting.set(acks.waiting.get() + 1);
                bytes += sample.len() as u64;
            }
            // The write buffer is full, and the next completion frees room.
            ImmediateAppendResult::Refused(AppendError::Busy) if acks.waiting.get() > 0 => {
                acks.down_to(acks.waiting.get() - 1).await?;
            }
            ImmediateAppendResult::Refused(error) => return Err(error.into()),
            ImmediateAppendResult::Done(_) => {
                anyhow::bail!("a synced append unexpectedly completed immediately")
            }
        }
        pyralog_runtime::yield_if_needed().await;
    }
    Ok(bytes)
}
