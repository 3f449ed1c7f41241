//! Tests native transactions and snapshots while coordinators and leaders crash or are isolated.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{
    ClientError, ConsumerConfig, LogSnapshot, Offset, Record, Stop, TransactionConfig,
    TransactionalProducer,
};
use pyralog_runtime::sim::Crash;
use pyralog_runtime::time;
use pyralog_sim::client::SimClient;
use pyralog_sim::history::RecordId;
use pyralog_sim::record;
use pyralog_wire::name::COORDINATORS_LOG;

use crate::cluster::Cluster;

const LOGS: [&str; 2] = ["a", "b"];

/// The logs that each transaction appends to, one after the other.
const WRITES: [&str; 3] = ["a", "b", "a"];

#[derive(Default)]
struct Observed {
    /// The transactions that were reported as committed, in order.
    committed: RefCell<Vec<RecordId>>,
    /// Each snapshot, with the number of commits that were reported before its request.
    snapshots: RefCell<Vec<(usize, Vec<LogSnapshot>)>>,
    stops: Cell<bool>,
}

async fn fill(producer: &mut TransactionalProducer, id: RecordId) -> Result<(), ClientError> {
    producer.begin().await?;
    for log in WRITES {
        producer.send(log, Record::new(&record::encode_to(id, 0))).await?;
        producer.flush().await?;
    }
    Ok(())
}

/// Runs transactions and aborts every fifth one. Retries each commit until its outcome is known.
async fn write(client: SimClient, number: u32, observed: &Observed) {
    let name = number.to_string();
    let producer = client.transactional_producer(&name, TransactionConfig::default());
    let mut producer = producer.await.unwrap();
    for sequence in (0..).take_while(|_| !observed.stops.get()) {
        let id = RecordId { client: number, sequence };
        if fill(&mut producer, id).await.is_ok() && sequence % 5 != 4 {
            let mut outcome = producer.commit().await;
            while outcome.as_ref().is_err_and(ClientError::is_outcome_unknown) {
                outcome = producer.commit().await;
            }
            observed.committed.borrow_mut().extend(outcome.ok().map(|()| id));
        }
        while let Err(error) = producer.abort().await {
            assert!(error.is_retryable(), "{error}");
        }
        time::sleep(Duration::from_millis(sequence % 4 * 10)).await;
    }
}

async fn take_snapshots(client: SimClient, observed: &Observed) {
    while !observed.stops.get() {
        let before = observed.committed.borrow().len();
        let snapshot = client.snapshot_offsets(&LOGS).await.ok();
        observed.snapshots.borrow_mut().extend(snapshot.map(|it| (before, it)));
        time::sleep(Duration::from_millis(15)).await;
    }
}

pub(crate) fn read(cluster: &Cluster, log: &'static str) -> Vec<(Offset, RecordId)> {
    let read = cluster.run_client(0, async move |client| {
        let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
        let (mut consumer, mut found) = (client.consumer(log, config).await?, Vec::new());
        while let Some(batch) = consumer.next().await? {
            let id = |value: Option<&[u8]>| record::decode(value.unwrap()).unwrap();
            found.extend(batch.records().map(|it| (it.offset, id(it.value))));
        }
        Ok(found)
    });
    read.unwrap()
}

/// Checks that exactly the committed transactions are readable. Also checks that each snapshot contains only whole
/// transactions, and includes every commit that was reported before the snapshot was requested.
fn check(cluster: &Cluster, observed: &Observed) {
    let (logs, committed) = (LOGS.map(|log| read(cluster, log)), observed.committed.borrow());
    let count_below = |ends: [Offset; 2]| {
        let mut counts: BTreeMap<RecordId, usize> = BTreeMap::new();
        for (log, end) in logs.iter().zip(ends) {
            for (_, id) in log.iter().filter(|it| it.0 < end) {
                *counts.entry(*id).or_default() += 1;
            }
        }
        counts
    };
    assert_eq!(
        count_below([Offset::MAX; 2]),
        committed.iter().map(|id| (*id, WRITES.len())).collect()
    );
    assert!(observed.snapshots.borrow().len() > 10);
    for (before, snapshot) in observed.snapshots.borrow().iter() {
        let counts = count_below([0, 1].map(|log| snapshot[log].ends[0].1));
        assert!(counts.values().all(|count| *count == WRITES.len()), "{snapshot:?}: {counts:?}");
        assert!(committed[..*before].iter().all(|id| counts.contains_key(id)), "{snapshot:?}");
    }
}

#[test]
fn transactions_and_snapshots_stay_whole_while_coordinators_and_leaders_fail() {
    let (mut cluster, observed) = (Cluster::start(1, 3), Rc::new(Observed::default()));
    for log in LOGS {
        cluster
            .run_client(0, async move |client| client.create_log(log, crate::log(1)).await)
            .unwrap();
    }
    for number in 0..4 {
        let observed = Rc::clone(&observed);
        cluster.spawn_client(number.into(), async move |client| match number {
            0 => take_snapshots(client, &observed).await,
            _ => write(client, number, &observed).await,
        });
    }
    let advance = |cluster: &Cluster| {
        let target = observed.committed.borrow().len() + 8;
        let has_advanced = || observed.committed.borrow().len() >= target;
        assert!(cluster.sim.run_until(Duration::from_mins(1), has_advanced));
    };
    for (log, partition, crashes) in
        [(COORDINATORS_LOG, 0, true), (COORDINATORS_LOG, 1, false), ("a", 0, true), ("b", 0, false)]
    {
        advance(&cluster);
        let leader = cluster.partitions(0, log)[partition].leader;
        let at = cluster.ids.iter().position(|id| Some(*id) == leader).unwrap();
        let others = [(at + 1) % 3, (at + 2) % 3].map(|other| cluster.machines[other]);
        let host = cluster.machines[at];
        if crashes {
            cluster.crash(at, Crash::Power);
            advance(&cluster);
            cluster.boot(at);
        } else {
            for other in others {
                cluster.sim.cut(host, other);
            }
            advance(&cluster);
            for other in others {
                cluster.sim.heal(host, other);
            }
        }
        cluster.wait(1);
    }
    advance(&cluster);
    observed.stops.set(true);
    cluster.wait(10);
    check(&cluster, &observed);
}
