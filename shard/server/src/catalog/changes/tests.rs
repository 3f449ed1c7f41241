//! Tests of catalog changes while a core is unresponsive. They run the real core state in a simulation.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use pyralog_runtime::mesh::{Inbox, Mesh};
use pyralog_runtime::sim::Simulation;
use pyralog_runtime::{MachineConfig, spawn, time};
use pyralog_wire::LogConfig;
use pyralog_wire::message::{AddPartitions, CreateLog, DeleteLog, DescribeLog};

use super::*;
use crate::config::DataConfig;
use crate::limits::LANE_MESSAGES;
use crate::request;
use crate::shard::inbox;
use crate::shard::message::Message;

/// The second core, which applies the changes of shard 0.
#[derive(Default)]
struct Follower {
    /// Whether the core has stopped receiving messages.
    deaf: Cell<bool>,
    shard: RefCell<Option<Rc<Shard>>>,
}

impl Follower {
    fn shard(&self) -> Rc<Shard> {
        self.shard.borrow().clone().expect("it runs")
    }

    async fn run(&self, shard: Rc<Shard>, mut inbox: Inbox<Message>) {
        *self.shard.borrow_mut() = Some(Rc::clone(&shard));
        let mut messages = Vec::new();
        loop {
            inbox.recv_many(&mut messages).await;
            for (origin, message) in messages.drain(..) {
                while self.deaf.get() {
                    time::sleep(Duration::from_millis(1)).await;
                }
                inbox::receive(&shard, origin, message);
            }
        }
    }
}

/// Runs a test on shard 0 of a memory-only node with two cores.
fn with_two_cores(test: fn(Rc<Shard>, Rc<Follower>) -> LocalBoxFuture<'static, ()>) {
    let world = Simulation::new(7);
    let node = world.add_node("node");
    let mesh = Mesh::new(2, LANE_MESSAGES);
    let done = Rc::new(Cell::new(false));
    let (follower, ended) = (Rc::new(Follower::default()), Rc::clone(&done));
    let config = MachineConfig { shards: 2, ..MachineConfig::default() };
    world.boot(node, &config, move |core| {
        let (lanes, inbox) = mesh.join(&core);
        let data = DataConfig::MemoryOnly { max_memory: 1 << 30 };
        let shard = Shard::simulated(lanes, data);
        let (follower, ended) = (Rc::clone(&follower), Rc::clone(&ended));
        async move {
            if core.shard == 1 {
                return follower.run(shard, inbox).await;
            }
            spawn(inbox::run(Rc::clone(&shard), inbox)).detach(); // Ends with the simulation.
            test(shard, follower).await;
            ended.set(true);
        }
    });
    assert!(world.run_until(Duration::from_mins(10), || done.get()), "{:?}", world.panics());
    assert_eq!(world.panics(), []);
}

fn create(name: &str) -> Request {
    let config = LogConfig { partitions: 2, ..LogConfig::default() };
    CreateLog { name: name.into(), config }.into()
}

#[test]
fn a_deletion_is_acknowledged_only_when_every_core_has_made_it() {
    with_two_cores(|shard, follower| {
        Box::pin(async move {
            let mut changes = ChangeExecutor::new(&shard, CatalogLog::in_memory());
            changes.execute_change(&create("a")).await.unwrap();
            let id = shard.core.catalog.borrow().by_name("a").unwrap().id;
            assert_eq!(follower.shard().partitions.of_log(id).len(), 1, "a partition each");

            follower.deaf.set(true);
            let delete = DeleteLog { name: "a".into() };
            let refused = changes.execute_change(&delete.into()).await.unwrap_err();
            assert_eq!(refused.code(), Some(ErrorCode::DeadlineExceeded), "{refused}");
            assert_eq!(follower.shard().partitions.of_log(id).len(), 1, "it still serves");

            // The next change is rejected, because the lagging core would miss it or apply it out of order.
            let refused = changes.execute_change(&create("b")).await.unwrap_err();
            assert_eq!(refused.code(), Some(ErrorCode::Busy), "{refused}");
            assert_eq!(shard.core.catalog.borrow().by_name("b"), None);

            follower.deaf.set(false);
            while let Err(refused) = changes.execute_change(&create("b")).await {
                assert_eq!(refused.code(), Some(ErrorCode::Busy), "{refused}");
                time::sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(follower.shard().partitions.of_log(id).len(), 0, "it has made it");
            assert_eq!(*follower.shard().core.catalog.borrow(), *shard.core.catalog.borrow());
        })
    });
}

#[test]
fn every_core_opens_its_share_of_added_partitions_and_keeps_those_it_has() {
    with_two_cores(|shard, follower| {
        Box::pin(async move {
            let mut changes = ChangeExecutor::new(&shard, CatalogLog::in_memory());
            changes.execute_change(&create("a")).await.unwrap();
            let id = shard.core.catalog.borrow().by_name("a").unwrap().id;
            let before = shard.partitions.of_log(id);
            let add = AddPartitions { name: "a".into(), partitions: 4 };
            for _again in 0..2 {
                let added = changes.execute_change(&add.clone().into()).await.unwrap();
                let Response::AddPartitions(description) = added else { panic!("{added:?}") };
                assert_eq!(description.partitions.len(), 4);
            }
            for core in [&shard, &follower.shard()] {
                assert_eq!(core.partitions.of_log(id).len(), 2, "core {}", core.core.index);
            }
            let first = shard.partitions.get(id, before[0].number()).unwrap();
            assert!(Rc::ptr_eq(&before[0], &first), "it was not opened again");
        })
    });
}

#[test]
fn a_creation_that_a_core_does_not_make_in_time_is_made_once_by_it_later() {
    with_two_cores(|shard, follower| {
        Box::pin(async move {
            let mut changes = ChangeExecutor::new(&shard, CatalogLog::in_memory());
            follower.deaf.set(true);
            let refused = changes.execute_change(&create("a")).await.unwrap_err();
            assert_eq!(refused.code(), Some(ErrorCode::DeadlineExceeded), "{refused}");
            follower.deaf.set(false);
            loop {
                match changes.execute_change(&create("a")).await {
                    Err(refused) if refused.is(ErrorCode::LogExists) => break,
                    Err(refused) if refused.is(ErrorCode::Busy) => {}
                    other => panic!("{other:?}"),
                }
                time::sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(follower.shard().partitions.len(), 1);
            assert_eq!(*follower.shard().core.catalog.borrow(), *shard.core.catalog.borrow());
        })
    });
}

#[test]
fn a_log_that_some_cores_have_removed_is_not_described_without_their_partitions() {
    with_two_cores(|shard, follower| {
        Box::pin(async move {
            let mut changes = ChangeExecutor::new(&shard, CatalogLog::in_memory());
            changes.execute_change(&create("a")).await.unwrap();
            let entry = shard.core.catalog.borrow().by_name("a").unwrap().clone();
            let describe = || {
                request::execute_node_request(
                    &shard,
                    DescribeLog { name: "a".into() }.into(),
                    false,
                )
            };
            let described = describe().await.unwrap();
            assert!(matches!(described, Response::DescribeLog(log) if log.partitions.len() == 2));

            assert_eq!(follower.shard().partitions.remove_log(entry.id).len(), 1);
            let refused = describe().await.unwrap_err();
            assert!(refused.is(ErrorCode::DeadlineExceeded), "{refused}");
        })
    });
}
