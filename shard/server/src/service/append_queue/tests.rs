//! Tests of appends to a slow disk. They run two cores in a simulation.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use pyralog_cluster::change::ChangePart;
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::ids::Timestamp;
use pyralog_runtime::mesh::Mesh;
use pyralog_runtime::sim::Simulation;
use pyralog_runtime::{MachineConfig, file};
use pyralog_wire::message::Acks;
use pyralog_wire::{LogConfig, Response};

use super::*;
use crate::catalog::Command;
use crate::catalog::changes::apply::apply_here;
use crate::config::DataConfig;
use crate::partitions::recycle_directory;
use crate::service::local_requests::submit_request;
use crate::shard::inbox;

/// Sends appends of these sizes to both partitions, and checks that they get consecutive offsets from `first` on.
async fn append_in_order(shard: &Rc<Shard>, first: u64, sizes: &[usize]) {
    let mut responses = Vec::new();
    for (offset, size) in (first..).zip(sizes) {
        for partition in [0, 1].map(PartitionId::new) {
            let mut builder = RowsBuilder::new(BuilderConfig::default());
            builder.push(&Record { value: Some(&vec![7; *size]), ..Record::default() }).unwrap();
            let append =
                Append { log: LogId::new(1), partition, durability: None, acks: Acks::Leader };
            let response =
                submit_request(shard, append.into(), builder.finish(None).unwrap()).await;
            responses.push(async move {
                let Response::Append(appended) = response.await.unwrap().response else { panic!() };
                assert_eq!(appended.base_offset.get(), offset);
            });
        }
    }
    join_all(responses).await;
}

#[test]
fn a_slow_disk_delays_appends_and_refuses_none() {
    let world = Simulation::new(7);
    let node = world.add_node("node");
    world.set_disk_delay(node, Duration::from_millis(800));
    let (mesh, done) = (Mesh::new(2, 4), Rc::new(Cell::new(false)));
    let ended = Rc::clone(&done);
    world.boot(node, &MachineConfig { shards: 2, ..MachineConfig::default() }, move |core| {
        let (lanes, inbox) = mesh.join(&core);
        let (shard, ended) =
            (Shard::simulated(lanes, DataConfig::Dir("/data".into())), Rc::clone(&ended));
        async move {
            let (flushing, opening) = (Rc::clone(&shard), Rc::clone(&shard));
            // These tasks end with the simulation.
            spawn(inbox::run(Rc::clone(&shard), inbox)).detach();
            spawn(async move { flushing.core.lanes.flush_queued_messages().await }).detach();
            file::create_dir_all(&recycle_directory(Path::new("/data"))).await.unwrap();
            shard.ids.open().await;
            time::sleep_until(time::Monotonic::ZERO + Duration::from_mins(2)).await;
            let config = LogConfig { partitions: 2, ..LogConfig::default() };
            let create = Command::Create { name: "a".into(), config, created: Timestamp::ZERO };
            spawn(async move { apply_here(&opening, &[ChangePart::Log(create)]).await }).detach();
            if core.shard == 1 {
                return std::future::pending().await;
            }
            time::sleep(Duration::from_millis(100)).await;
            // The partitions are being opened.
            append_in_order(&shard, 0, &[1; 2]).await;
            // After a pause, the record ids must be reserved again.
            time::sleep(Duration::from_mins(1)).await;
            append_in_order(&shard, 2, &[1]).await;
            // A burst fills the buffers of the partitions, and the lane.
            append_in_order(&shard, 3, &[3 << 20, 1].repeat(12)).await;
            ended.set(true);
        }
    });
    assert!(world.run_until(Duration::from_mins(10), || done.get()), "{:?}", world.panics());
}
