//! Load threads for the `frames` driver: one per producer, or two in an open loop.

#![expect(
    clippy::disallowed_types,
    reason = "these are ordinary load generator threads, which block anyway"
)]

use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::{Builder, JoinHandle, scope};

use pyralog_formats::quantity::nanoseconds;
use pyralog_text::exit::{Failure, Status};

use super::block_on_calls;
use super::drive::{Event, Load};
use crate::clock::Clock;
use crate::driver::frames::{Frames, FramesThreadContext, RequestTimes};
use crate::recorder::{Recording, SecondSlice};
use crate::scenario::Arrivals;
use crate::schedule::{Part, Schedule};
use crate::server::pin;

/// Spawns one thread per producer, assigned round-robin to the load generator's CPUs.
pub(super) fn spawn(load: &Load) -> Result<Vec<JoinHandle<()>>, Failure> {
    let cpus = &load.job.setting.load_cpus;
    let thread = |index: u32| {
        let (load, cpu) = (load.clone(), cpus[index as usize % cpus.len()]);
        let body = move || {
            let outcome = pin(&[cpu]).map_err(Failure::from).and_then(|()| work(&load, index));
            match outcome {
                Ok(recorded) => load.send_event(Event::Done(Box::new(recorded))),
                Err(failure) => load.send_event(Event::Failed(failure)),
            }
            load.progress.producer_ended(0);
            // Waiting needs a Tokio runtime. If one cannot be created, the thread exits immediately.
            block_on_calls(load.released()).ok();
        };
        Builder::new().name(format!("frames-{index}")).spawn(body)
    };
    (0..load.job.scenario.producers).map(thread).collect::<Result<_, _>>().map_err(Failure::from)
}

fn work(load: &Load, index: u32) -> Result<Recording, Failure> {
    let scenario = &load.job.scenario;
    let frames = Frames::open(load.job.setting.first_address(), &load.job.log, scenario, index)
        .map_err(|error| Failure::new(Status::Unavailable, format!("{error:#}")))?;
    load.send_event(Event::Ready);
    let clock = block_on_calls(load.start())?;
    let mut tell = |slices: Vec<SecondSlice>| load.send_event(Event::Slices(slices));
    let run = run_of(load, clock, &mut tell);
    if let Arrivals::Closed { in_flight } = scenario.arrivals {
        return Ok(frames.closed(in_flight, run)?.finish());
    }
    let part = Part { index, total: scenario.producers };
    let over = scenario.warm_up + scenario.measure;
    let schedule =
        Schedule::new(scenario.arrivals, scenario.per_arrival, part, over, scenario.seed);
    let schedule = schedule.expect("an open loop has a schedule");
    let (sending, answering) = frames.split()?;
    let (waiting, due) = sync_channel(answering.in_flight_max());
    scope(|threads| {
        let receiving = threads.spawn(move || receive(load, answering, clock, &due));
        let sent = sending.send(schedule, &waiting, run);
        drop(waiting);
        let received =
            receiving.join().map_err(|_| anyhow::anyhow!("a receiving thread panicked"))??;
        let mut recorded = sent?.finish();
        recorded.add(received);
        Ok(recorded)
    })
}

fn run_of<'a>(
    load: &'a Load,
    clock: Clock,
    on_second: &'a mut dyn FnMut(Vec<SecondSlice>),
) -> FramesThreadContext<'a> {
    let recorder = load.recorder();
    let give_up_ns = recorder.window().end + nanoseconds(load.job.drain);
    let scenario = &load.job.scenario;
    let bytes_max = scenario.measure_bytes.div_ceil(scenario.producers.into());
    FramesThreadContext {
        clock,
        recorder,
        progress: &load.progress,
        on_second,
        give_up_ns,
        bytes_max,
    }
}

/// Receives the response to every request that was sent.
fn receive(
    load: &Load,
    mut frames: Frames,
    clock: Clock,
    due: &Receiver<RequestTimes>,
) -> anyhow::Result<Recording> {
    let mut tell = |slices: Vec<SecondSlice>| load.send_event(Event::Slices(slices));
    let mut run = run_of(load, clock, &mut tell);
    while let Ok(entry) = due.recv() {
        frames.receive(&mut run, entry)?;
    }
    Ok(run.recorder.finish())
}
