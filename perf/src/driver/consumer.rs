//! Benchmark consumers. Tailing consumers measure end-to-end latency, and catch-up consumers measure read throughput.

use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{Client, Consumer, ConsumerConfig, FetchedBatch, StartFrom, Stop};
use pyralog_text::exit::Failure;
use tokio::time::timeout;

use super::ThreadState;
use super::client::{code_of, to_failure};
use crate::payload::stamp_of;
use crate::recorder::{CompletedOperation, LatencyKind};
use crate::scenario::{Keys, Scenario, Sizes};

/// The time that a tailing consumer waits for new records. After this time, it checks whether it has received all
/// appended records.
const TAIL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The number of failures after which a consumer gives up, because the run is then useless.
const FAILURES_MAX: u32 = 10;

/// Creates a consumer at the end of the log. It reads every record that is appended after this call resolves.
pub(crate) async fn at_tail(
    client: &Client,
    log: &str,
    scenario: &Scenario,
) -> Result<Consumer, Failure> {
    let config = ConsumerConfig {
        from: StartFrom::Latest,
        bytes_max: fetch_bytes(scenario),
        ..ConsumerConfig::default()
    };
    client.consumer(log, config).await.map_err(|error| to_failure(&error))
}

fn fetch_bytes(scenario: &Scenario) -> u32 {
    u32::try_from(scenario.fetch_bytes).unwrap_or(u32::MAX)
}

/// Reads at the tail until every acknowledged record has been received.
pub(crate) async fn tail(mut consumer: Consumer, local: Rc<ThreadState>) {
    let (mut received, mut failures) = (0, 0);
    loop {
        match timeout(TAIL_POLL_INTERVAL, consumer.next()).await {
            Ok(Ok(Some(batch))) => {
                received += batch.len() as u64;
                end_to_end(&batch, &local);
            }
            Ok(Ok(None)) => return,
            Ok(Err(error)) => {
                failures += 1;
                let now_ns = local.clock.now_ns();
                local.recorder.borrow_mut().failed(now_ns, code_of(&error), 1);
                if failures == FAILURES_MAX {
                    return;
                }
            }
            Err(_nothing_came) => {}
        }
        let missing = local.progress.appended().map(|appended| appended.saturating_sub(received));
        match missing {
            Some(0) => return,
            _ if local.progress.stopped() => return,
            Some(missing) if local.clock.now_ns() > local.give_up_ns => {
                let due_ns = local.end_ns().saturating_sub(1);
                local.recorder.borrow_mut().failed(due_ns, "NotReceived", missing);
                return;
            }
            _ => {}
        }
    }
}

/// Measures each record's latency from its scheduled time until now. Adjacent records with the same scheduled time are
/// added to the histogram together.
fn end_to_end(batch: &FetchedBatch, local: &ThreadState) {
    let end_ns = local.clock.now_ns();
    let mut recorder = local.recorder.borrow_mut();
    let mut run: Option<CompletedOperation> = None;
    for record in batch.records() {
        let value = record.value.unwrap_or_default();
        // Records from other producers have no timestamp in their value.
        let Some(due_ns) = stamp_of(value) else { continue };
        let bytes = (value.len() + record.key.map_or(0, <[u8]>::len)) as u64;
        match &mut run {
            Some(run) if run.due_ns == due_ns => {
                run.records += 1;
                run.bytes += bytes;
            }
            _ => {
                let next = CompletedOperation { due_ns, end_ns, records: 1, bytes };
                if let Some(done) = run.replace(next) {
                    recorder.done(LatencyKind::EndToEnd, done);
                }
            }
        }
    }
    if let Some(done) = run {
        recorder.done(LatencyKind::EndToEnd, done);
    }
}

/// Reads the whole log from the start, repeatedly, until the run ends. The client verifies checksums. The values of
/// fixed-size records are not inspected.
pub(crate) async fn catch_up(
    client: Client,
    log: Rc<str>,
    scenario: Rc<Scenario>,
    local: Rc<ThreadState>,
) {
    let config = ConsumerConfig {
        from: StartFrom::Earliest,
        bytes_max: fetch_bytes(&scenario),
        stop: Stop::AtEnd,
        ..ConsumerConfig::default()
    };
    let (end_ns, mut failures) = (local.end_ns(), 0);
    let over = || local.clock.now_ns() >= end_ns || local.progress.stopped();
    while !over() {
        let mut consumer = match client.consumer(&log, config.clone()).await {
            Ok(consumer) => consumer,
            Err(error) => {
                local.recorder.borrow_mut().failed(local.clock.now_ns(), code_of(&error), 1);
                return;
            }
        };
        loop {
            let due_ns = local.clock.now_ns();
            let next =
                timeout(Duration::from_nanos(end_ns.saturating_sub(due_ns)), consumer.next());
            let batch = match next.await {
                Ok(Ok(Some(batch))) => batch,
                Ok(Ok(None)) | Err(_) => break,
                Ok(Err(error)) => {
                    failures += 1;
                    local.recorder.borrow_mut().failed(due_ns, code_of(&error), 1);
                    if failures == FAILURES_MAX {
                        return;
                    }
                    break;
                }
            };
            let (records, bytes) = (batch.len() as u64, bytes_of(&batch, &scenario));
            let end_ns = local.clock.now_ns();
            let done = CompletedOperation { due_ns, end_ns, records, bytes };
            local.recorder.borrow_mut().done(LatencyKind::Fetch, done);
            if over() {
                break;
            }
        }
    }
}

/// Returns the total bytes of the keys and values in `batch`.
fn bytes_of(batch: &FetchedBatch, scenario: &Scenario) -> u64 {
    if let (Sizes::Fixed(size), Keys::None) = (scenario.record_size, scenario.keys) {
        return size * batch.len() as u64;
    }
    let bytes = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len) as u64;
    batch.records().map(|record| bytes(record.key) + bytes(record.value)).sum()
}
