//! Ceilings: the limits of the machine and the kernel, measured without Pyralog's protocol.
//!
//! Every rate is measured the way the server would achieve it: on a core of Pyralog's runtime, pinned to the server's
//! CPU, and through the same sockets, files and lanes. The peer of a connection is a plain thread on the load
//! generator's CPU.
//!
//! A machine's performance drifts, because its host gives it varying CPU, disk and memory bandwidth from second to
//! second. The ceilings are therefore measured in rounds. Each round samples every ceiling briefly, so drift affects
//! all of them equally. Measuring them one after the other would compare values from different minutes. A shorter
//! warm-up round runs first and is discarded.

mod disk;
mod lane;
mod load;
mod memory;
mod tcp;
mod text;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use hdrhistogram::Histogram;
use pyralog_runtime::{probe, time};

use crate::display;
use crate::own_core::{self, SPIN};
use crate::recorder::{histogram, latency_of};
use crate::result::{Ceiling, CeilingName};
use crate::statistics::median;
use disk::DiskTestFiles;
pub(crate) use text::table;

/// A time budget for all ceilings that is enough for an overview.
pub const QUICK: Duration = Duration::from_secs(10);
/// A time budget for all ceilings that is enough for a comparison.
pub const FULL: Duration = Duration::from_mins(1);

/// All ceilings, in the order in which a round measures them.
pub const ALL: [CeilingName; 14] = [
    CeilingName::TcpReceive,
    CeilingName::TcpSend,
    CeilingName::TcpEcho,
    CeilingName::DiskWriteFresh,
    CeilingName::DiskWriteInitialised,
    CeilingName::DiskWriteSynced,
    CeilingName::DiskWriteSyncedFresh,
    CeilingName::DiskSync,
    CeilingName::DiskRead,
    CeilingName::MemoryCopy,
    CeilingName::MemoryTouch,
    CeilingName::Crc32c,
    CeilingName::Blake3,
    CeilingName::Lane,
];

/// The maximum number of rounds. It is odd, so that the median is one of the samples.
const ROUNDS_MAX: u32 = 11;
/// The minimum number of rounds. Fewer samples cannot show the spread.
const ROUNDS_MIN: u32 = 3;
/// The preferred minimum duration of a sample. A shorter sample mostly measures connection startup.
const SLICE_MIN: Duration = Duration::from_millis(150);
/// The minimum duration of a sample, however small the time budget is. It is long enough for every measurement to get
/// one response.
const SLICE_FLOOR: Duration = Duration::from_millis(5);
/// The setup time that a sample needs in addition to its measurement time: for connecting, starting threads and
/// preallocating a file again.
const OVERHEAD: Duration = Duration::from_millis(15);
/// The factor by which a warm-up sample is shorter than a regular sample.
const WARM_UP: u32 = 5;
/// A sample is considered hung once it has exceeded its measurement time by this much.
const SAMPLE_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// The options of a ceiling measurement.
#[derive(Clone, Debug)]
pub struct CeilingOptions {
    /// The directory whose file system is measured. No files are left in it, regardless of how the measurement ends.
    pub directory: PathBuf,
    /// The CPU of the runtime's core, which is the server's CPU.
    pub server_cpu: usize,
    /// The CPU of the peer. It may equal `server_cpu` if there is only one CPU.
    pub load_cpu: usize,
    /// The time that the runtime's core polls for work before it sleeps, as configured for the server.
    pub spin: Duration,
    /// The approximate total duration of the measurement.
    pub budget: Duration,
    /// The ceilings to measure. An empty list selects all.
    pub only: Vec<CeilingName>,
}

impl CeilingOptions {
    /// Creates options for all ceilings, with the core on the first available CPU and the peer on the second.
    #[must_use]
    pub fn new(directory: PathBuf, budget: Duration) -> Self {
        let cpus = probe::cpus();
        let server_cpu = cpus.first().copied().unwrap_or(0);
        let load_cpu = cpus.get(1).copied().unwrap_or(server_cpu);
        Self { directory, server_cpu, load_cpu, spin: SPIN, budget, only: Vec::new() }
    }
}

/// Measures the ceilings in the order of [`ALL`]. Call this from an ordinary thread, not from a core.
///
/// # Errors
/// Fails if the process may not use the CPUs, if `io_uring` is unavailable, or if the directory's file system is too
/// full or does not support direct I/O.
pub fn measure(options: &CeilingOptions) -> anyhow::Result<Vec<Ceiling>> {
    let allowed = probe::cpus();
    for cpu in [options.server_cpu, options.load_cpu] {
        anyhow::ensure!(
            allowed.contains(&cpu),
            "this process may not use CPU {cpu}, only {allowed:?}"
        );
    }
    let plan = Plan::new(options);
    let scratch = plan.needs_disk().then(|| disk::scratch(&options.directory)).transpose()?;
    let place = scratch.as_ref().map(|scratch| scratch.path().to_owned());
    let (cpu, spin) = (plan.server_cpu, plan.spin);
    own_core::run(cpu, spin, move |_core| async move { Box::pin(run(&plan, place)).await })
}

/// The measurement schedule, and the parameters that all measurements share.
#[derive(Clone, Debug)]
struct Plan {
    names: Vec<CeilingName>,
    server_cpu: usize,
    load_cpu: usize,
    spin: Duration,
    rounds: u32,
    /// The duration of one sample.
    slice: Duration,
    /// The size of each test file, in bytes.
    file_bytes: u64,
}

impl Plan {
    fn new(options: &CeilingOptions) -> Self {
        let wanted = |name: &CeilingName| options.only.is_empty() || options.only.contains(name);
        let names: Vec<_> = ALL.into_iter().filter(wanted).collect();
        let each = options.budget / u32::try_from(names.len().max(1)).unwrap_or(1);
        let affordable = each.as_millis() / (SLICE_MIN + OVERHEAD).as_millis();
        let affordable = u32::try_from(affordable).unwrap_or(ROUNDS_MAX);
        let rounds = affordable.clamp(ROUNDS_MIN, ROUNDS_MAX).saturating_sub(1) | 1;
        // The warm-up round also gets a share of the budget.
        let slice = (each / (rounds + 1)).saturating_sub(OVERHEAD).max(SLICE_FLOOR);
        let &CeilingOptions { server_cpu, load_cpu, spin, .. } = options;
        let file_bytes =
            if options.budget < QUICK { disk::FILE_BYTES_SHORT } else { disk::FILE_BYTES };
        Self { names, server_cpu, load_cpu, spin, rounds, slice, file_bytes }
    }

    fn needs_disk(&self) -> bool {
        self.names.iter().any(|name| disk::MEASURED.contains(name))
    }

    fn one_cpu(&self) -> bool {
        self.server_cpu == self.load_cpu
    }

    /// Describes the CPUs on which the two sides of a measurement run.
    fn sides(&self, ours: &str, other: &str) -> String {
        if self.one_cpu() {
            return format!(
                "{ours} and {other} share CPU {} (no second CPU is available)",
                self.server_cpu
            );
        }
        format!("{ours} on CPU {}, {other} on CPU {}", self.server_cpu, self.load_cpu)
    }
}

/// One measurement of one ceiling.
struct Sample {
    /// The measured value, in the unit of the ceiling.
    value: f64,
    /// The secondary value: the result of a variant of the measurement. It is shown in the detail text.
    variant_value: Option<f64>,
    /// All latencies recorded in the sample.
    latencies: Option<Histogram<u64>>,
}

impl Sample {
    fn rate(value: f64) -> Self {
        Self { value, variant_value: None, latencies: None }
    }

    /// Creates a sample whose value is the median of `latencies`.
    #[expect(clippy::cast_precision_loss, reason = "nanoseconds below 2^53")]
    fn of(latencies: Histogram<u64>) -> anyhow::Result<Self> {
        anyhow::ensure!(!latencies.is_empty(), "no response arrived during the sample");
        let value = latencies.value_at_quantile(0.5) as f64;
        Ok(Self { value, variant_value: None, latencies: Some(latencies) })
    }
}

/// Runs all rounds on the runtime's core.
async fn run(plan: &Plan, place: Option<PathBuf>) -> anyhow::Result<Vec<Ceiling>> {
    let ground = match &place {
        Some(place) => Some(DiskTestFiles::prepare(place, plan.file_bytes).await?),
        None => None,
    };
    let mut taken: BTreeMap<CeilingName, Vec<Sample>> = BTreeMap::new();
    for round in 0..=plan.rounds {
        let slice = if round == 0 { (plan.slice / WARM_UP).max(SLICE_FLOOR) } else { plan.slice };
        for &name in &plan.names {
            let sampling = Box::pin(sample(plan, name, slice, ground.as_ref()));
            let sample = time::timeout(slice + SAMPLE_GRACE_PERIOD, sampling)
                .await
                .unwrap_or_else(|_| Err(anyhow::anyhow!("timed out")))
                .with_context(|| format!("measuring {}", display::ceiling(name)))?;
            if round > 0 {
                taken.entry(name).or_default().push(sample);
            }
        }
    }
    if let Some(ground) = ground {
        ground.close().await?;
    }
    Ok(taken.into_iter().map(|(name, samples)| ceiling(plan, name, &samples)).collect())
}

/// Takes one sample of the ceiling `name`.
async fn sample(
    plan: &Plan,
    name: CeilingName,
    slice: Duration,
    ground: Option<&DiskTestFiles>,
) -> anyhow::Result<Sample> {
    let ground = || ground.context("the disk was not prepared");
    match name {
        CeilingName::TcpReceive => tcp::receive(plan, slice).await,
        CeilingName::TcpSend => tcp::send(plan, slice).await,
        CeilingName::TcpEcho => tcp::echo(plan, slice).await,
        CeilingName::DiskWriteFresh => ground()?.write_fresh(slice).await,
        CeilingName::DiskWriteInitialised => ground()?.write_again(slice).await,
        CeilingName::DiskWriteSynced => ground()?.write_synced(slice).await,
        CeilingName::DiskWriteSyncedFresh => ground()?.write_synced_fresh(slice).await,
        CeilingName::DiskSync => ground()?.sync(slice).await,
        CeilingName::DiskRead => ground()?.read(slice).await,
        CeilingName::MemoryCopy => Ok(memory::copy(slice)),
        CeilingName::MemoryTouch => Ok(memory::touch(slice)),
        CeilingName::Crc32c => Ok(memory::crc32c(slice)),
        CeilingName::Blake3 => Ok(memory::blake3(slice)),
        CeilingName::Lane => lane::messages(plan, slice).await,
    }
}

/// Combines the samples into a `Ceiling`.
fn ceiling(plan: &Plan, name: CeilingName, samples: &[Sample]) -> Ceiling {
    let mut all: Option<Histogram<u64>> = None;
    for latencies in samples.iter().filter_map(|sample| sample.latencies.as_ref()) {
        let gathered = all.get_or_insert_with(histogram);
        gathered.add(latencies).expect("all histograms have the same bounds");
    }
    let beside: Vec<_> = samples.iter().filter_map(|sample| sample.variant_value).collect();
    Ceiling {
        name,
        detail: text::detail(plan, name, median(&beside)),
        samples: samples.iter().map(|sample| sample.value).collect(),
        latency: all.as_ref().map(latency_of),
    }
}

/// Returns the rate per second of `count` events in `elapsed`.
#[expect(clippy::cast_precision_loss, reason = "the rate is only for display")]
fn per_second(count: u64, elapsed: Duration) -> f64 {
    count as f64 / elapsed.max(Duration::from_nanos(1)).as_secs_f64()
}

#[cfg(test)]
mod tests;
