//! Tests fenced appends whose lease changes hands while the response to the check of their fence is delayed.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{Delivery, ErrorCode, Fence, LeaseConfig, Producer, ProducerConfig, Record};
use pyralog_runtime::time;
use pyralog_sim::client::SimClient;
use pyralog_sim::history::RecordId;
use pyralog_sim::record;

use crate::cluster::Cluster;

/// The node that leads the lease coordinator's partition. Node 0 leads the Raft groups.
const COORDINATOR: usize = 1;
/// The node that leads the partition of the log `a`.
const LEADER: usize = 2;

/// Sends one record with a producer of its own, and waits until the partition's leader has received it.
async fn send(client: &SimClient, fence: &Fence, sequence: u64) -> (Producer, Delivery) {
    let mut producer = client.fenced_producer("a", ProducerConfig::default(), fence).await.unwrap();
    let value = record::encode_to(RecordId { client: 0, sequence }, 0);
    let delivery = producer.send(Record::new(&value)).await.unwrap();
    time::sleep(Duration::from_millis(30)).await;
    (producer, delivery)
}

/// Sends `appends` fenced appends while the coordinator's responses to the leader are held back. Then releases the
/// lease, runs `meanwhile`, and delivers the responses. Returns whether each append was stored.
fn stored_after_release(
    appends: u64,
    meanwhile: impl AsyncFnOnce(&SimClient, Vec<u64>) + 'static,
) -> Vec<bool> {
    let cluster = Cluster::start(1, 3);
    let (step, stored) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(Vec::new())));
    let (ids, reached, outcomes) = (cluster.ids.clone(), Rc::clone(&step), Rc::clone(&stored));
    cluster.spawn_client(0, async move |client| {
        client.create_log("a", crate::log(1)).await.unwrap();
        let lease = client.acquire_lease("job", LeaseConfig::default()).await.unwrap().unwrap();
        client.move_leader("_positions", 0, Some(ids[COORDINATOR])).await.unwrap();
        client.move_leader("a", 0, Some(ids[LEADER])).await.unwrap();
        time::sleep(Duration::from_secs(1)).await;
        send(&client, lease.fence(), 0).await.1.await.unwrap();
        reached.set(1);
        let mut sent = Vec::new();
        for sequence in 1..=appends {
            sent.push(send(&client, lease.fence(), sequence).await);
        }
        lease.release().await.unwrap();
        meanwhile(&client, ids).await;
        reached.set(2);
        for (_producer, delivery) in sent {
            let error = delivery.await.err().map(|error| error.code());
            assert!(error.is_none_or(|code| code == Some(ErrorCode::LeaseLost)), "{error:?}");
            outcomes.borrow_mut().push(error.is_none());
        }
        reached.set(3);
    });
    let (from, to) = (cluster.machines[COORDINATOR], cluster.machines[LEADER]);
    let run_to =
        |wanted, ms| cluster.sim.run_until(Duration::from_millis(ms), || step.get() == wanted);
    assert!(run_to(1, 10_000), "{:?}", cluster.sim.panics());
    cluster.sim.cut(from, to);
    assert!(run_to(2, 250), "the nodes must not notice the partition");
    cluster.sim.heal(from, to);
    assert!(run_to(3, 10_000), "{:?}", cluster.sim.panics());
    stored.take()
}

#[test]
fn a_fence_is_checked_only_after_the_previous_fenced_append_was_accepted() {
    assert_eq!(stored_after_release(2, async |_, _| {}), [true, false]);
}

#[test]
fn a_fence_is_checked_again_if_another_leader_may_have_appended_since_the_check() {
    let stored = stored_after_release(1, async |client, ids| {
        for leader in [0, LEADER] {
            client.move_leader("a", 0, Some(ids[leader])).await.unwrap();
            time::sleep(Duration::from_millis(30)).await;
        }
    });
    assert_eq!(stored, [false]);
}
