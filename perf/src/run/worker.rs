//! A load thread for all drivers except `frames`. It runs its share of the connections, producers and consumers.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, Builder};
use std::time::Duration;

use pyralog_client::{Client, Consumer};
use pyralog_formats::quantity::nanoseconds;
use pyralog_text::exit::Failure;
use tokio::task::{JoinHandle, LocalSet};

use super::drive::{Event, Load};
use crate::clock::Timer;
use crate::driver::client::ClientTarget;
use crate::driver::consumer::{at_tail, catch_up, tail};
use crate::driver::kafka::Batches;
use crate::driver::lookup::LookupTarget;
use crate::driver::producer::{Plan, Producer, Route};
use crate::driver::redis::Commands;
use crate::driver::{Target, ThreadState, spawn as start};
use crate::limits::DRAIN_MAX;
use crate::payload::Records;
use crate::recorder::{Recorder, Recording};
use crate::scenario::{Arrivals, Driver, Scenario, Workload};
use crate::schedule::{Part, Schedule};
use crate::server::pin;

/// Spawns one thread per load generator CPU.
pub(super) fn spawn(load: &Load) -> Result<Vec<thread::JoinHandle<()>>, Failure> {
    let cpus = load.job.setting.load_cpus.clone();
    let total = u32::try_from(cpus.len()).unwrap_or(u32::MAX);
    let thread = |(index, cpu): (u32, u32)| {
        let load = load.clone();
        let body = move || {
            let outcome = pin(&[cpu])
                .map_err(Failure::from)
                .and_then(|()| work(&load, Part { index, total }));
            if let Err(failure) = outcome {
                load.send_event(Event::Failed(failure));
            }
        };
        Builder::new().name(format!("load-{index}")).spawn(body)
    };
    (0..).zip(cpus).map(thread).collect::<Result<_, _>>().map_err(Failure::from)
}

fn work(load: &Load, part: Part) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        let share = WorkerTasks::connect(load, part).await?;
        load.send_event(Event::Ready);
        let recorded = share.run(load, part).await?;
        load.send_event(Event::Done(Box::new(recorded)));
        load.released().await
    })
}

/// The producers and consumers that one thread runs.
struct WorkerTasks {
    producers: Vec<ProducerStart>,
    tailers: Vec<Consumer>,
    readers: Vec<Client>,
    /// The connections that the producers use, held to keep them open.
    _clients: Vec<Client>,
}

/// Starts a producer that is already connected.
type ProducerStart = Box<dyn FnOnce(&Rc<ThreadState>) -> JoinHandle<()>>;

impl WorkerTasks {
    /// Opens this thread's connections. Connection c belongs to thread c modulo the thread count, and producer i uses
    /// connection i modulo the connection count. Consumers are assigned from the last thread backwards, and each has
    /// its own connection.
    async fn connect(load: &Load, part: Part) -> Result<Self, Failure> {
        let (scenario, setting) = (&load.job.scenario, &load.job.setting);
        let log = &load.job.log;
        let (mut clients, mut producers) = (Vec::new(), Vec::new());
        if scenario.sends() && scenario.driver.is_native() {
            for _ in (part.index..scenario.clients()).step_by(part.total as usize) {
                clients.push(setting.connect().await?);
            }
        }
        for index in 0..if scenario.sends() { scenario.producers } else { 0 } {
            let connection = index % scenario.clients();
            if connection % part.total != part.index {
                continue;
            }
            let client = || &clients[(connection / part.total) as usize];
            producers.push(match (scenario.driver, scenario.workload) {
                (Driver::Kafka, _) => produce(
                    Batches::connect(setting, scenario, index)?,
                    Route::One,
                    scenario,
                    index,
                ),
                (Driver::Redis, Workload::Lookup) => produce(
                    Commands::<true>::connect(setting, scenario)?,
                    Route::One,
                    scenario,
                    index,
                ),
                (Driver::Redis, _) => produce(
                    Commands::<false>::connect(setting, scenario)?,
                    Route::One,
                    scenario,
                    index,
                ),
                (_, Workload::Lookup) => produce(
                    LookupTarget::new(client(), log, scenario).await?,
                    Route::One,
                    scenario,
                    index,
                ),
                _ => {
                    let (target, route) = ClientTarget::new(client(), log, scenario, index).await?;
                    produce(target, route, scenario, index)
                }
            }?);
        }
        let ours = |index: &u32| part.total - 1 - index % part.total == part.index;
        let (mut tailers, mut readers) = (Vec::new(), Vec::new());
        for _ in (0..scenario.tailers()).filter(ours) {
            tailers.push(at_tail(&setting.connect().await?, log, scenario).await?);
        }
        for _ in (0..scenario.readers()).filter(ours) {
            readers.push(setting.connect().await?);
        }
        Ok(Self { producers, tailers, readers, _clients: clients })
    }

    /// Waits for the start signal, runs all tasks, and returns the recording.
    async fn run(self, load: &Load, part: Part) -> Result<Recording, Failure> {
        let scenario = Rc::new(load.job.scenario.clone());
        let clock = load.start().await?;
        let progress = Arc::clone(&load.progress);
        let drain_ns = nanoseconds(load.job.drain.min(DRAIN_MAX));
        let local = ThreadState::new(load.recorder(), clock, progress, drain_ns);
        let mut tasks: Vec<_> = self.producers.into_iter().map(|start| start(&local)).collect();
        for consumer in self.tailers {
            tasks.push(start(tail(consumer, Rc::clone(&local))));
        }
        for client in self.readers {
            let (log, scenario) = (Rc::from(load.job.log.as_str()), Rc::clone(&scenario));
            tasks.push(start(catch_up(client, log, scenario, Rc::clone(&local))));
        }
        if tasks.is_empty() && part.index == 0 {
            tasks.push(start(wait_until_end(Rc::clone(&local))));
        }
        let ticker = start(tick(Rc::clone(&local), load.clone()));
        for task in tasks {
            task.await.map_err(|error| anyhow::anyhow!("a load task failed: {error}"))?;
        }
        ticker.abort();
        let empty = RefCell::new(load.recorder());
        let recorder: Recorder = local.recorder.replace(empty.into_inner());
        Ok(recorder.finish())
    }
}

/// Prepares producer `index`. Its records are generated here, so that the work does not delay the first arrivals.
fn produce<T: Target + 'static>(
    target: T,
    route: Route,
    scenario: &Scenario,
    index: u32,
) -> Result<ProducerStart, Failure> {
    let (pacer, records, plan) =
        (Timer::new()?, Records::new(scenario, index), plan(scenario, index));
    let bytes_max = scenario.measure_bytes.div_ceil(scenario.producers.into());
    Ok(Box::new(move |local| {
        let local = Rc::clone(local);
        start(Producer { target, pacer, records, route, bytes_max, local }.run(plan))
    }))
}

/// Returns the send plan of producer `index`.
fn plan(scenario: &Scenario, index: u32) -> Plan {
    let part = Part { index, total: scenario.producers };
    let over = scenario.warm_up + scenario.measure;
    let arrivals = match scenario.arrivals {
        Arrivals::Closed { in_flight } => {
            return Plan::Closed { in_flight, per_arrival: scenario.per_arrival };
        }
        open => open,
    };
    let schedule = Schedule::new(arrivals, scenario.per_arrival, part, over, scenario.seed);
    Plan::Open(schedule.expect("an open loop has a schedule"))
}

/// Waits until the end of the run, so that an idle server is observed for the full duration.
async fn wait_until_end(local: Rc<ThreadState>) {
    while local.clock.now_ns() < local.end_ns() && !local.progress.stopped() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Sends the statistics of each second to the monitoring thread when that second ends.
async fn tick(local: Rc<ThreadState>, load: Load) {
    let start_ns = local.recorder.borrow().window().start;
    for second in 1..u64::MAX {
        tokio::time::sleep_until(local.clock.at(start_ns + second * 1_000_000_000)).await;
        let slices = {
            let mut recorder = local.recorder.borrow_mut();
            recorder.roll(local.clock.now_ns());
            recorder.take_slices()
        };
        load.send_event(Event::Slices(slices));
    }
}
