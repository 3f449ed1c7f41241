//! Tests of the command log on a full disk.

use std::cell::Cell;
use std::time::Duration;

use pyralog_runtime::file::DirectFile;
use pyralog_runtime::mesh::Mesh;
use pyralog_runtime::sim::Simulation;
use pyralog_runtime::{MachineConfig, spawn, time};

use super::*;
use crate::limits::LANE_MESSAGES;

/// The disk is full, and other writers try to take any freed space every 100 ms.
#[test]
fn a_deletion_gets_the_reserve_and_not_who_waits_for_space() {
    let world = Rc::new(Simulation::new(7));
    let node = world.add_node("node");
    let (mesh, done) = (Mesh::new(1, LANE_MESSAGES), Rc::new(Cell::new(false)));
    let (sim, ended) = (Rc::clone(&world), Rc::clone(&done));
    world.boot(node, &MachineConfig::default(), move |core| {
        let (lanes, _inbox) = mesh.join(&core);
        let data = DataConfig::Dir("/data".into());
        let shard = Shard::simulated(lanes, data);
        let (sim, ended) = (Rc::clone(&sim), Rc::clone(&ended));
        async move {
            file::create_dir_all("/data/logs").await.unwrap();
            let (log, _) = CatalogLog::open(&shard).await.unwrap();
            let recycle = crate::partitions::disk_space::recycle(&shard.core).unwrap();
            reserve::ensure_reserve(&recycle).await;
            sim.set_disk_capacity(node, Some(sim.used_space(node)));
            let delete = Command::Delete { id: LogId::new(1) };
            let full = loop {
                if let Err(error) = log.append(&shard, &delete).await {
                    break error;
                }
            };
            assert_eq!(full.code(), Some(ErrorCode::NoSpace), "{full}");
            let others = spawn(async move {
                for number in 0..u32::MAX {
                    time::sleep(Duration::from_millis(100)).await;
                    // An error means that the disk has no free space.
                    DirectFile::create_new(format!("/data/{number}"), 8 << 20).await.ok();
                }
            });
            log.persist(&shard, &delete).await.unwrap();
            drop(others);
            ended.set(true);
        }
    });
    assert!(world.run_until(Duration::from_mins(10), || done.get()), "{:?}", world.panics());
}
