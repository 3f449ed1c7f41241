//! Measures core-to-core message throughput, over the same lanes that the server's cores use.

use std::sync::mpsc;
use std::time::Duration;

use anyhow::Context as _;
use pyralog_runtime::mesh::{Inbox, Lanes, Mesh};
use pyralog_runtime::{MachineConfig, Pin, limits, spawn_blocking, start, time};

use super::{Plan, Sample, per_second};
use crate::server::on_cpus;

/// A message of 64 bytes, which is one cache line. The first word marks the last message.
type Message = [u64; 8];

/// The capacity of a lane in messages, the same as between the server's cores.
pub(super) const LANE_MESSAGES: usize = 512;
/// The number of messages sent between two clock reads.
const STRIDE: u32 = 1024;

const MORE: Message = [0; 8];
const LAST: Message = [1; 8];

/// Measures the messages per second between two cores of a separate runtime.
pub(super) async fn messages(plan: &Plan, slice: Duration) -> anyhow::Result<Sample> {
    let config = MachineConfig {
        shards: 2,
        pin: Pin::List(vec![plan.load_cpu, plan.server_cpu]),
        spin: plan.spin,
        buffer_bytes: limits::BUFFER_BYTES_MIN,
        name: "ceiling-lane".to_owned(),
        ..MachineConfig::default()
    };
    let cpus = [plan.load_cpu, plan.server_cpu].map(|cpu| u32::try_from(cpu).unwrap_or(u32::MAX));
    // Threads of the blocking pool normally avoid the CPUs that cores run on. This thread must start two cores on those
    // CPUs, so pin it to them explicitly.
    let rate = spawn_blocking(move || on_cpus(&cpus, || two_cores(&config, slice))).await???;
    Ok(Sample::rate(rate))
}

fn two_cores(config: &MachineConfig, slice: Duration) -> anyhow::Result<f64> {
    let mesh = Mesh::new(2, LANE_MESSAGES);
    let (sender, receiver) = mpsc::channel();
    let machine = start(config, move |core| {
        let ((lanes, inbox), sender) = (mesh.join(&core), sender.clone());
        async move {
            if core.shard == 0 {
                // The sending core keeps its inbox until the other core has received all messages.
                send(&lanes, slice).await;
                core.stopping().await;
            } else {
                // A send error means that the caller has stopped waiting for the result.
                sender.send(receive(inbox).await).ok();
                core.stopper().stop();
            }
        }
    })?;
    machine.join()?;
    receiver.try_recv().context("the cores stopped without a result")
}

async fn send(lanes: &Lanes<Message>, slice: Duration) {
    let deadline = time::now() + slice;
    while time::now() < deadline {
        for _ in 0..STRIDE {
            if lanes.send(1, MORE).await.is_err() {
                return; // The other core has stopped and reports the cause.
            }
        }
    }
    // A send error means that the other core has stopped, as above.
    lanes.send(1, LAST).await.ok();
}

async fn receive(mut inbox: Inbox<Message>) -> f64 {
    let mut messages = Vec::new();
    inbox.recv_many(&mut messages).await;
    let (began, mut total) = (time::now(), 0);
    while messages.last().is_none_or(|(_, message)| *message != LAST) {
        messages.clear();
        inbox.recv_many(&mut messages).await;
        total += messages.len() as u64;
    }
    per_second(total, time::now().since(began))
}
