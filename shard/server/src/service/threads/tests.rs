//! Tests of requests from threads. They run in a simulation, where a one-minute wait takes no real time.

use std::cell::Cell;
use std::future::Future;
use std::time::Duration;

use pyralog_cluster::change::ChangePart;
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::ids::{LogId, Offset, PartitionId, Timestamp};
use pyralog_runtime::mesh::Mesh;
use pyralog_runtime::sim::Simulation;
use pyralog_runtime::{MachineConfig, time};
use pyralog_wire::message::{
    Acks, Append, DescribeLog, Fetch, FetchFrom, Ping, ReadLevel, TakeNumbers,
};
use pyralog_wire::{LogConfig, Response};

use super::*;
use crate::catalog::Command;
use crate::catalog::changes::apply::apply_here;
use crate::config::DataConfig;
use crate::limits::LANE_MESSAGES;
use crate::shard::inbox;

const LOG: LogId = LogId::new(1);

/// Runs a test against a core that has an empty log.
fn with_core<F: Future<Output = ()> + 'static>(test: fn(Rc<Shard>, ThreadService) -> F) {
    let world = Simulation::new(7);
    let node = world.add_node("node");
    let (mesh, done) = (Mesh::new(1, LANE_MESSAGES), Rc::new(Cell::new(false)));
    let ended = Rc::clone(&done);
    world.boot(node, &MachineConfig::default(), move |core| {
        let (lanes, inbox) = mesh.join(&core);
        let data = DataConfig::MemoryOnly { max_memory: 1 << 30 };
        let shard = Shard::simulated(lanes, data);
        let (service, ended) = (ThreadService::new(mesh.outside()), Rc::clone(&ended));
        async move {
            spawn(inbox::run(Rc::clone(&shard), inbox)).detach(); // Ends with the simulation.
            shard.ids.open().await;
            let (name, config) = ("a".into(), LogConfig::memory());
            let create = Command::Create { name, config, created: Timestamp::ZERO };
            assert_eq!(
                apply_here(&shard, &[ChangePart::Log(create)]).await.1,
                Vec::<String>::new()
            );
            test(shard, service).await;
            ended.set(true);
        }
    });
    assert!(world.run_until(Duration::from_secs(50), || done.get()), "{:?}", world.panics());
    assert_eq!(world.panics(), []);
}

fn batch(value: &[u8]) -> Vec<u8> {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    builder.push(&Record { value: Some(value), ..Record::default() }).unwrap();
    builder.finish(None).unwrap()
}

fn append() -> Request {
    Append { log: LOG, partition: PartitionId::ZERO, durability: None, acks: Acks::Quorum }.into()
}

/// Returns a fetch that waits for a minute if there is no record at `from`.
fn fetch(from: u64) -> Request {
    let (from, wait_ms) = (FetchFrom::Offset(Offset::new(from)), 60_000);
    let (log, partition) = (LOG, PartitionId::ZERO);
    Fetch {
        log,
        partition,
        from,
        bytes_min: 1,
        bytes_max: u32::MAX,
        wait_ms,
        level: ReadLevel::Committed,
    }
    .into()
}

#[test]
fn a_waiting_fetch_gets_the_record_that_comes_and_many_bytes_are_lent() {
    with_core(|shard, service| async move {
        let waiting = service.call(fetch(0), Vec::new());
        for (offset, len) in [(0, 10), (1, 1 << 20)] {
            service.call(append(), batch(&vec![7; len])).await.unwrap();
            let reply = service.call(fetch(offset), Vec::new()).await.unwrap();
            let bytes: usize = reply.payload.iter().map(bytes::Bytes::len).sum();
            assert!(bytes > len, "{bytes} bytes");
            assert_eq!(
                shard.budgets.fetched.held() > 0,
                len > 10,
                "few bytes are copied, many lent"
            );
            drop(reply);
            time::sleep(Duration::from_millis(1)).await;
            assert_eq!(shard.budgets.fetched.held(), 0);
        }
        let Response::Fetch(fetched) = waiting.await.unwrap().response else { panic!("no fetch") };
        assert_eq!((fetched.first_offset, fetched.next_offset), (Offset::ZERO, Offset::new(1)));
    });
}

#[test]
fn requests_are_checked_as_those_of_a_connection() {
    with_core(|_shard, service| async move {
        let none = TakeNumbers { name: "a".into(), count: 0 }.into();
        for (request, payload, code) in [
            (append(), vec![], ErrorCode::BadPayload),
            (fetch(0), vec![1], ErrorCode::BadPayload),
            (none, vec![], ErrorCode::InvalidRequest),
            (DescribeLog { name: "b".into() }.into(), vec![], ErrorCode::UnknownLog),
            (append(), vec![1; 64], ErrorCode::InvalidBatch),
        ] {
            let refused = service.call(request, payload).await.unwrap_err();
            assert_eq!(refused.code(), Some(code), "{refused}");
        }
    });
}

#[test]
fn more_than_may_be_under_way_is_busy_until_some_is_given_up() {
    with_core(|shard, service| async move {
        let mut waiting = Vec::new();
        while waiting.len() < THREAD_REQUESTS_MAX {
            waiting.extend((0..LANE_MESSAGES / 2).map(|_| service.call(fetch(0), Vec::new())));
            time::sleep(Duration::from_millis(1)).await;
        }
        let ping = || service.call(Ping { token: 1 }.into(), Vec::new());
        let refused = ping().await.unwrap_err();
        assert_eq!(refused.code(), Some(ErrorCode::Busy), "{refused}");
        // There are more cancellations than fit in a lane. The watchdog must detect the cancellations whose message is
        // dropped.
        drop(waiting);
        time::sleep(Duration::from_secs(1)).await;
        assert!(shard.threads.borrow().len() <= THREAD_REQUESTS_MAX - LANE_MESSAGES);
        cancel_abandoned_requests(&shard);
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(shard.threads.borrow().len(), 0);
        ping().await.unwrap();
    });
}
