//! Crashes the node at every call to the disk and to the object store during tiering. No record may be lost, and the
//! sweep must find all orphaned objects.

use std::path::PathBuf;

use pyralog_runtime::MachineConfig;
use pyralog_runtime::sim::Crash;

use super::harness::PartitionFixture;
use super::simulated::{Host, append_until};
use super::tiering::{RECORDS, check, settle, tier_of, tiered};
use super::*;
use crate::remote::memory::{CallBehaviour, MemoryStore};

/// Appends records, uploads as many segments as possible and truncates the log, without closing the partition.
async fn run_tiering_workload(bench: PartitionFixture, store: MemoryStore) {
    let bench = tiered(&bench, 1);
    let (partition, _) = bench.open_in(&tier_of(&store)).await;
    append_until(&bench, &partition, Durability::Synced, RECORDS).await;
    if settle(&partition).await.is_err() {
        return;
    }
    let closed = partition.shell.machine.borrow().closed().to_vec();
    if let Some(first) = closed.first() {
        partition.truncate_before(first.end).await.ok();
    }
    settle(&partition).await.ok();
}

/// Restarts and checks that every expected record is readable, and that after a few rounds the object store matches the
/// manifest.
async fn check_after_restart(bench: PartitionFixture, store: MemoryStore) {
    store.clear_injected_faults();
    let bench = tiered(&bench, 1);
    let (partition, report) = bench.open_in(&tier_of(&store)).await;
    assert_eq!(report.corrupt_ranges, vec![]);
    check(&bench, &partition).await;
    append_until(&bench, &partition, Durability::Synced, RECORDS).await;
    settle(&partition).await.unwrap();
    check(&bench, &partition).await;
    let held = partition.tier_use();
    assert_eq!((held.waiting, held.remote_only), (0, held.segments), "{held:?}");
    partition.close().await;
}

/// Runs the workload with the crash that `arm` configures, then restarts and checks the result.
fn crash_and_check(arm: impl Fn(&Host, &MemoryStore), crash: Crash) -> (u64, bool) {
    let (host, store) = (Host::new(7), MemoryStore::new());
    arm(&host, &store);
    let bench = PartitionFixture::new(PathBuf::from("/data"));
    let (first, kept) = (bench.clone(), store.clone());
    host.sim.boot(host.node, &MachineConfig::default(), move |_core| {
        run_tiering_workload(first.clone(), kept.clone())
    });
    let over = || !host.sim.is_running(host.node);
    let ended = host.sim.run_until(Duration::from_secs(30), over);
    if !ended {
        host.sim.crash(host.node, crash);
    }
    let calls = store.stats().calls;
    store.clear_injected_faults();
    let kept = store.clone();
    assert!(
        host.run_process(move |bench, _| check_after_restart(bench, kept.clone())),
        "it is looked at"
    );
    (calls, ended)
}

#[test]
fn a_crash_at_any_object_store_call_loses_nothing() {
    let (calls, ended) = crash_and_check(|_, _| {}, Crash::Power);
    assert!(ended && calls > 30, "{calls} calls");
    for crash in [Crash::Process, Crash::Power] {
        for fate in [CallBehaviour::HangsBefore, CallBehaviour::HangsAfter] {
            for at in 0..calls {
                let arm =
                    |_: &Host, store: &MemoryStore| {
                        let fate = fate.clone();
                        store.set_faults(move |number, _, _| {
                            if number == at { fate.clone() } else { CallBehaviour::Done }
                        });
                    };
                let (_, ended) = crash_and_check(arm, crash);
                assert!(!ended, "call {at} was not met");
            }
        }
    }
}

#[test]
fn a_crash_at_any_disk_call_loses_nothing() {
    let mut died = 0;
    // Most of the calls belong to the appends that precede tiering.
    for at in (1..).step_by(7) {
        let arm = |host: &Host, _: &MemoryStore| {
            let crash = if at % 2 == 0 { Crash::Process } else { Crash::Power };
            host.sim.crash_after_calls(host.node, at, crash);
        };
        let (host, store) = (Host::new(at), MemoryStore::new());
        let bench = PartitionFixture::new(PathBuf::from("/data"));
        let (first, kept) = (bench.clone(), store.clone());
        let ended = Rc::new(Cell::new(false));
        let flag = Rc::clone(&ended);
        host.sim.boot(host.node, &MachineConfig::default(), move |_core| {
            let (bench, store, flag) = (first.clone(), kept.clone(), Rc::clone(&flag));
            async move {
                run_tiering_workload(bench, store).await;
                flag.set(true);
            }
        });
        arm(&host, &store);
        let over = || !host.sim.is_running(host.node);
        assert!(host.sim.run_until(Duration::from_mins(1), over), "it does not end");
        assert!(
            host.run_process(move |bench, _| check_after_restart(bench, store.clone())),
            "it is looked at"
        );
        if ended.get() {
            break;
        }
        died += 1;
    }
    assert!(died > 20, "it died {died} times only");
}
