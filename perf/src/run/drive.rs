//! Executes one pass of a scenario: spawns the load threads, starts them together, and monitors them until they finish.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use pyralog_formats::quantity::{nanoseconds, to_f64};
use pyralog_text::exit::Failure;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::timeout;

use super::outcome::Outcome;
use super::{RunTarget, frames_load, worker};
use crate::clock::Clock;
use crate::driver::Progress;
use crate::driver::connection::IdleConnections;
use crate::limits::RAMP_STEPS;
use crate::live::ProgressDisplay;
use crate::recorder::{LatencyKind, Recorder, Recording, SecondSlice, merged};
use crate::result::{Latency, ResourceUsage, Second};
use crate::scenario::{Arrivals, Driver, Scenario, Workload};
use crate::server::pin;
use crate::usage::{Snapshot, Ticks};

/// The delay between the start signal and the start of the run, long enough for every thread to see the signal.
const START_DELAY: Duration = Duration::from_millis(20);

/// The polling interval of the monitoring thread.
const MONITOR_INTERVAL: Duration = Duration::from_millis(100);

/// The parameters of one pass of a scenario.
#[derive(Clone)]
pub(super) struct Job {
    pub(super) scenario: Scenario,
    pub(super) setting: RunTarget,
    pub(super) log: String,
    /// The time allowed after the end for outstanding records.
    pub(super) drain: Duration,
}

/// A message from a load thread to the monitoring thread.
pub(super) enum Event {
    /// The thread is connected and waits for the start signal.
    Ready,
    /// The statistics of the seconds that the thread has completed.
    Slices(Vec<SecondSlice>),
    /// The thread has finished.
    Done(Box<Recording>),
    /// The thread has failed and cannot continue.
    Failed(Failure),
}

/// The context of a load thread.
#[derive(Clone)]
pub(super) struct Load {
    pub(super) job: Arc<Job>,
    pub(super) events: UnboundedSender<Event>,
    /// The run's clock, which is set when the run starts. The channel closes when the threads may exit.
    pub(super) started: watch::Receiver<Option<Clock>>,
    pub(super) progress: Arc<Progress>,
}

impl Load {
    /// Sends an event to the monitoring thread. Errors are ignored, because the run is over if that thread is gone.
    pub(super) fn send_event(&self, event: Event) {
        self.events.send(event).ok();
    }

    /// Waits for the start signal and returns the run's clock.
    pub(super) async fn start(&self) -> Result<Clock, Failure> {
        let mut started = self.started.clone();
        match started.wait_for(Option::is_some).await {
            Ok(clock) => clock.ok_or_else(Failure::interrupted),
            Err(_closed) => Err(Failure::interrupted()),
        }
    }

    /// Waits until this thread may exit, which is after its CPU time has been sampled.
    pub(super) async fn released(&self) -> Result<(), Failure> {
        let mut started = self.started.clone();
        while started.changed().await.is_ok() {}
        Ok(())
    }

    /// Creates an empty recorder for this run.
    pub(super) fn recorder(&self) -> Recorder {
        let scenario = &self.job.scenario;
        let start_ns = nanoseconds(scenario.warm_up);
        let window = start_ns..start_ns + nanoseconds(scenario.measure);
        let ramp = scenario.sends() && matches!(scenario.arrivals, Arrivals::Ramp { .. });
        Recorder::new(window, primary_latency(scenario), if ramp { RAMP_STEPS } else { 0 })
    }
}

/// Returns the primary latency of the scenario's workload.
pub(super) fn primary_latency(scenario: &Scenario) -> LatencyKind {
    match scenario.workload {
        Workload::Append | Workload::Mixed | Workload::Idle => LatencyKind::Ack,
        Workload::Tail => LatencyKind::EndToEnd,
        Workload::CatchUp => LatencyKind::Fetch,
        Workload::Lookup => LatencyKind::Lookup,
    }
}

/// Executes `job` and returns its measurements.
pub(super) fn drive(job: &Job, live: &mut ProgressDisplay) -> Result<Outcome, Failure> {
    // Keep the monitoring thread, and the threads that it spawns, off the server's CPUs.
    pin(&job.setting.load_cpus)?;
    let idle = IdleConnections::open(
        job.setting.first_address(),
        job.scenario.idle_connections,
        job.setting.server_pids.first().copied(),
    )?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (events, received) = unbounded_channel();
    let (start, started) = watch::channel(None);
    let producers = if job.scenario.sends() { job.scenario.producers } else { 0 };
    let progress = Progress::new(producers);
    let load =
        Load { job: Arc::new(job.clone()), events, started, progress: Arc::clone(&progress) };
    let threads = match job.scenario.driver {
        Driver::Client | Driver::Kafka | Driver::Redis => worker::spawn(&load)?,
        Driver::Frames => frames_load::spawn(&load)?,
    };
    drop(load);
    let units = threads.len();
    let mut watching =
        RunMonitor { job, live, progress, received, left: units, seen: RunObservations::default() };
    let outcome = runtime.block_on(watching.run(start));
    let seen = watching.seen;
    // The start channel is closed now, so every thread exits.
    join(threads)?;
    outcome?;
    Ok(Outcome { idle: idle.cost(), ..seen.outcome(job) })
}

fn join(threads: Vec<JoinHandle<()>>) -> Result<(), Failure> {
    let mut panicked = false;
    for thread in threads {
        panicked |= thread.join().is_err();
    }
    if panicked { Err(anyhow::anyhow!("a load thread panicked").into()) } else { Ok(()) }
}

/// The observations collected during a run.
#[derive(Default)]
struct RunObservations {
    recorded: Recording,
    seconds: BTreeMap<usize, (Second, Latency)>,
    generator: UsageSamples,
    servers: BTreeMap<u32, UsageSamples>,
    machine: WindowSamples<Ticks>,
    /// True if the server's process exited.
    server_ended: bool,
    /// True if all threads finished before the end of the measurement window.
    early: bool,
}

/// The phase of a run.
#[derive(Clone, Copy)]
enum Phase {
    WarmUp,
    Measured,
    Finished,
}

/// Samples of a value at the start and at the end of the measurement window.
struct WindowSamples<T> {
    before: Option<T>,
    after: Option<T>,
}

impl<T> Default for WindowSamples<T> {
    fn default() -> Self {
        Self { before: None, after: None }
    }
}

impl<T> WindowSamples<T> {
    /// Stores the sample `now` if it is the first one after the measurement window starts, or the first one after the
    /// window ends.
    fn record_sample(&mut self, now: T, phase: Phase) {
        match phase {
            Phase::Measured | Phase::Finished if self.before.is_none() => self.before = Some(now),
            Phase::Finished if self.after.is_none() => self.after = Some(now),
            _ => {}
        }
    }

    fn both(&self) -> Option<(&T, &T)> {
        self.before.as_ref().zip(self.after.as_ref())
    }
}

/// The resource usage of a process: timestamped snapshots and the peak resident set size.
#[derive(Default)]
struct UsageSamples {
    ends: WindowSamples<(u64, Snapshot)>,
    rss_bytes_max: u64,
}

impl UsageSamples {
    fn sample(&mut self, pid: u32, now_ns: u64, phase: Phase) {
        let Some(snapshot) = Snapshot::of(pid) else { return };
        self.rss_bytes_max = self.rss_bytes_max.max(snapshot.rss_bytes());
        self.ends.record_sample((now_ns, snapshot), phase);
    }

    fn total(&self) -> Option<ResourceUsage> {
        let ((from_ns, before), (to_ns, after)) = self.ends.both()?;
        let seconds = to_f64(to_ns.saturating_sub(*from_ns)) / 1e9;
        let used = before.until(after, seconds);
        Some(ResourceUsage { rss_bytes_max: self.rss_bytes_max.max(used.rss_bytes_max), ..used })
    }
}

/// The state of the monitoring thread.
struct RunMonitor<'a> {
    job: &'a Job,
    live: &'a mut ProgressDisplay,
    progress: Arc<Progress>,
    received: UnboundedReceiver<Event>,
    /// The number of load threads that are still running.
    left: usize,
    seen: RunObservations,
}

impl RunMonitor<'_> {
    async fn run(&mut self, start: watch::Sender<Option<Clock>>) -> Result<(), Failure> {
        self.ready().await?;
        let clock = Clock::start().later(START_DELAY);
        // The send fails only if all threads have failed, and they report that themselves.
        start.send(Some(clock)).ok();
        let mut failure = None;
        let end_ns = nanoseconds(self.job.scenario.warm_up + self.job.scenario.measure);
        while self.left > 0 {
            let wait = self.wait(clock);
            match timeout(wait, self.received.recv()).await {
                Ok(Some(Event::Slices(slices))) => self.seen.slices(slices),
                Ok(Some(Event::Done(recorded))) => {
                    self.left -= 1;
                    self.seen.recorded.add(*recorded);
                }
                Ok(Some(Event::Failed(error))) => {
                    self.left -= 1;
                    failure.get_or_insert(error);
                    self.progress.stop();
                }
                Ok(Some(Event::Ready)) | Err(_) => {}
                Ok(None) => break,
            }
            self.poll_status(clock);
        }
        self.seen.early = clock.now_ns() < end_ns;
        self.sample(clock, true);
        let slices = std::mem::take(&mut self.seen.recorded.slices);
        self.seen.slices(slices);
        self.live.end();
        drop(start);
        failure.map_or(Ok(()), Err)
    }

    /// Waits until every thread is connected.
    async fn ready(&mut self) -> Result<(), Failure> {
        let mut waiting = self.left;
        while waiting > 0 {
            match self.received.recv().await {
                Some(Event::Ready) => waiting -= 1,
                Some(Event::Failed(error)) => return Err(error),
                Some(_) => {}
                None => {
                    return Err(
                        anyhow::anyhow!("a load thread exited before the run started").into()
                    );
                }
            }
        }
        Ok(())
    }

    /// Returns the time until the next poll or the next boundary of the measurement window.
    fn wait(&self, clock: Clock) -> Duration {
        let now_ns = clock.now_ns();
        let start_ns = nanoseconds(self.job.scenario.warm_up);
        let end_ns = start_ns + nanoseconds(self.job.scenario.measure);
        let next_ns = [start_ns, end_ns].into_iter().filter(|at| *at > now_ns).min();
        let until = next_ns.map_or(MONITOR_INTERVAL, |at| Duration::from_nanos(at - now_ns));
        until.min(MONITOR_INTERVAL)
    }

    fn poll_status(&mut self, clock: Clock) {
        if self.job.setting.interrupted.load(Ordering::Relaxed) {
            self.progress.stop();
        }
        self.sample(clock, false);
        let gone = |pid: &u32| Snapshot::of(*pid).is_none();
        if self.job.setting.server_pids.iter().any(gone) {
            self.seen.server_ended = true;
            self.progress.stop();
        }
        let start_ns = nanoseconds(self.job.scenario.warm_up);
        self.live.second(clock.now_ns(), start_ns, &self.seen.seconds);
    }

    fn sample(&mut self, clock: Clock, all_done: bool) {
        let (now_ns, scenario) = (clock.now_ns(), &self.job.scenario);
        let phase = match now_ns {
            _ if all_done => Phase::Finished,
            now if now < nanoseconds(scenario.warm_up) => Phase::WarmUp,
            now if now < nanoseconds(scenario.warm_up + scenario.measure) => Phase::Measured,
            _ => Phase::Finished,
        };
        self.seen.generator.sample(std::process::id(), now_ns, phase);
        for pid in &self.job.setting.server_pids {
            self.seen.servers.entry(*pid).or_default().sample(*pid, now_ns, phase);
        }
        if let Some(ticks) = Ticks::now() {
            self.seen.machine.record_sample(ticks, phase);
        }
    }
}

impl RunObservations {
    fn slices(&mut self, slices: Vec<SecondSlice>) {
        for slice in slices {
            let (counts, latency) = self.seconds.entry(slice.second).or_default();
            counts.records += slice.counts.records;
            counts.bytes += slice.counts.bytes;
            counts.errors += slice.counts.errors;
            *latency = merged(latency, &slice.latency);
        }
    }

    fn outcome(mut self, job: &Job) -> Outcome {
        let start_ns = nanoseconds(job.scenario.warm_up);
        let whole = job.scenario.measure.as_secs_f64();
        let until_last = to_f64(self.recorded.last_ns.saturating_sub(start_ns)) / 1e9;
        let ended_itself = self.early && until_last > 0.0;
        let measured_seconds = if ended_itself { until_last } else { whole };
        Outcome {
            shown: primary_latency(&job.scenario),
            measured_seconds,
            series: series(&mut self.seconds, &self.recorded.offered, measured_seconds),
            generator: self.generator.total().unwrap_or_default(),
            server: self
                .servers
                .values()
                .filter_map(UsageSamples::total)
                .reduce(|a, b| sum(&a, &b)),
            steal: self.machine.both().map(|(before, after)| before.steal_until(*after)),
            server_ended: self.server_ended,
            recorded: self.recorded,
            steps: Vec::new(),
            idle: None,
            invalid: None,
        }
    }
}

/// Returns the combined usage of two processes.
fn sum(first: &ResourceUsage, second: &ResourceUsage) -> ResourceUsage {
    ResourceUsage {
        cpu_seconds: first.cpu_seconds + second.cpu_seconds,
        busiest_thread: first.busiest_thread.max(second.busiest_thread),
        rss_bytes_max: first.rss_bytes_max + second.rss_bytes_max,
        context_switches: first.context_switches + second.context_switches,
    }
}

/// Returns one entry per second, including the seconds in which nothing completed.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "at most a day of seconds"
)]
fn series(
    seconds: &mut BTreeMap<usize, (Second, Latency)>,
    offered: &[u64],
    measured_seconds: f64,
) -> Vec<Second> {
    let count = measured_seconds.ceil() as usize;
    let second = |index| {
        let (mut counts, latency) = seconds.remove(&index).unwrap_or_default();
        counts.offered_records = offered.get(index).copied().unwrap_or(0);
        (counts.p50, counts.p99) = (latency.at(0.5), latency.at(0.99));
        counts.max = latency.max;
        counts
    };
    (0..count).map(second).collect()
}
