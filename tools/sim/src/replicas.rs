//! Simulates the replicas of one partition, using the production leader and followers, with a script instead of
//! consensus.
//!
//! The script elects a leader for each epoch as a quorum would, and sometimes elects two. It also makes clients append
//! and read. The leader replicates its records and advances the commit point on its own. Network partitions separate
//! leaders from other replicas, but not from clients. Requests and responses are lost, delayed or duplicated. At any
//! point, a replica may be killed, lose power or fail to write. Some epochs change the set of replicas. The script
//! holds elections even if the last leader is alive, so several leaders often run without being aware of each other.
//!
//! | invariant | reason |
//! |---|---|
//! | a committed record stays at its offset, unchanged, on every replica | readers have seen it |
//! | an acknowledged record is committed | its producer relies on the acknowledgement |
//! | a serving leader exposes all records that earlier leaders committed | the high watermark never decreases |
//! | a truncated record never reappears on its replica, unless a leader sends it again | its offset is reused |
//! | no corruption is reported | truncation is not corruption |
//! | a replica accepts no records from an epoch that it has sealed | two leaders would assign the same offsets |

mod model;
mod network;
mod script;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId};
use pyralog_log::limits::SEGMENT_BYTES_MIN;
use pyralog_log::partition::{
    AppendError, Appended, Completions, PartitionConfig, Storage, Ticket,
};
use pyralog_log::partition_file::Partition;
use pyralog_replication::epochs::Epochs;
use pyralog_replication::ids::PartitionKey;
use pyralog_replication::leader::LeaderHandle;
use pyralog_runtime::MachineConfig;
use pyralog_runtime::channel::Receiver;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{Crash, DiskFaults, NodeId, Simulation};

use crate::mesh::{self, Job, Mesh};
use crate::run::Outcome;
use crate::scenario::{Fault, Scenario, below};
use model::Model;

/// The number of nodes that may hold a replica.
const REPLICAS: usize = 4;
/// The replicated partition.
const PARTITION: PartitionKey = PartitionKey { log: LogId::new(7), partition: PartitionId::new(1) };
/// The time limit for all replicas to converge after fault injection stops.
const REPLICA_CONVERGENCE_TIMEOUT: Duration = Duration::from_mins(2);

/// The faults that may be injected into replicas.
pub(crate) const FAULTS: [Fault; 7] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::KillBetweenCalls,
    Fault::PowerLossBetweenCalls,
    Fault::Pause,
    Fault::WriteError,
    Fault::SyncError,
];

/// The state of a replica's running process.
struct Process {
    /// The handle of the partition. A truncation replaces it with a new handle.
    partition: RefCell<Partition>,
    leading: RefCell<Option<(Epoch, LeaderHandle)>>,
}

impl Process {
    /// Returns the current handle of the partition.
    fn partition(&self) -> Partition {
        self.partition.borrow().clone()
    }
}

/// The shared state of one simulation of a partition's replicas.
struct Cluster {
    mesh: Mesh<Process>,
    /// The epoch state that consensus would replicate in a real cluster.
    epochs: RefCell<Epochs>,
    /// A node that is partitioned from the other nodes in both directions. Clients can still reach it.
    isolated: Cell<Option<usize>>,
    model: RefCell<Model>,
    finished: Cell<bool>,
}

/// Receives the results of a leader's appends and records them in the model.
struct AppendCompletions(Rc<Cluster>);

impl Completions for AppendCompletions {
    fn completed(&self, Ticket(number, _): Ticket, outcome: Result<Appended, AppendError>) {
        let mut model = self.0.model.borrow_mut();
        let value = model.pending.remove(&number);
        if let (Some(value), Ok(appended)) = (value, outcome) {
            model.acked.insert(appended.base_offset, value);
        }
    }
}

/// Simulates the replicas of a partition. Uses only the scenario's seed, its faults and the duration of fault
/// injection.
pub(crate) fn run(scenario: &Scenario, keep_trace: bool) -> Outcome {
    let sim = Simulation::new(scenario.seed);
    if keep_trace {
        sim.keep_trace();
    }
    let mut rng = Rng::with_seed(scenario.seed ^ 0x7265_706c_6963_6173);
    let nodes: Vec<NodeId> =
        (0..REPLICAS).map(|at| sim.add_node(&format!("replica {at}"))).collect();
    let script = sim.add_node("script");
    let of_mesh = Rng::with_seed(rng.next_u64());
    let cluster = Rc::new(Cluster {
        mesh: Mesh::new(REPLICAS, of_mesh, [6, 40, 200][below(&mut rng, 3)]),
        epochs: RefCell::default(),
        isolated: Cell::default(),
        model: RefCell::default(),
        finished: Cell::new(false),
    });
    sim.boot(script, &MachineConfig::default(), |_core| Rc::clone(&cluster).script());
    let rate = |fault| if scenario.has(fault) { 2_000 } else { 0 };
    let (write_error, sync_error) = (rate(Fault::WriteError), rate(Fault::SyncError));
    for node in &nodes {
        let faults = DiskFaults { write_error, sync_error, ..DiskFaults::default() };
        sim.set_disk_faults(*node, faults);
    }
    while sim.now() < scenario.safety {
        let at = below(&mut rng, REPLICAS);
        if !sim.is_running(nodes[at]) {
            cluster.boot(&sim, nodes[at], at);
        } else if rng.below(3) == 0 {
            inject_node_fault(&sim, scenario, &nodes, at, &mut rng);
        }
        sim.run_for(Duration::from_micros(1 + rng.below(30_000)));
    }
    cluster.mesh.stop_faults();
    for (at, node) in nodes.iter().enumerate() {
        // A replica needs a restart to recover from a failed write.
        sim.set_disk_faults(*node, DiskFaults::default());
        sim.crash_after_calls(*node, u64::MAX, Crash::Process);
        sim.crash(*node, Crash::Power);
        cluster.boot(&sim, *node, at);
    }
    if !sim.run_until(REPLICA_CONVERGENCE_TIMEOUT, || cluster.finished.get()) {
        let what = "the replicas did not converge on the same log".to_owned();
        cluster.model.borrow_mut().record_violation(what);
    }
    for (node, _, message) in sim.panics() {
        cluster.model.borrow_mut().record_violation(format!("{}: {message}", sim.name(node)));
    }
    let model = cluster.model.borrow();
    let counts =
        [("epochs", model.epochs), ("epochs served", model.served), ("cuts", model.truncations)];
    Outcome {
        violations: model.violations.clone(),
        hash: sim.trace_hash(),
        polls: sim.polls(),
        elapsed: sim.now(),
        fault_counts: counts.map(|(what, count)| (format!("replicas: {what}"), count)).into(),
        acked: model.acked.len() as u64,
        trace: sim.take_trace(),
        nodes: nodes.into_iter().chain([script]).map(|node| sim.name(node)).collect(),
        ..Outcome::default()
    }
}

/// Injects one of the scenario's faults into a node. Faults that occur on their own are never chosen. A power failure
/// sometimes affects all nodes.
pub(crate) fn inject_node_fault(
    sim: &Simulation,
    scenario: &Scenario,
    nodes: &[NodeId],
    at: usize,
    rng: &mut Rng,
) {
    let node = nodes[at];
    let Some(fault) = scenario.faults.iter().nth(below(rng, FAULTS.len())) else { return };
    match fault {
        Fault::Kill => sim.crash(node, Crash::Process),
        Fault::PowerLoss if rng.below(2) == 0 => {
            for node in nodes {
                sim.crash(*node, Crash::Power);
            }
        }
        Fault::PowerLoss => sim.crash(node, Crash::Power),
        Fault::KillBetweenCalls => sim.crash_after_calls(node, rng.below(40), Crash::Process),
        Fault::PowerLossBetweenCalls => sim.crash_after_calls(node, rng.below(40), Crash::Power),
        Fault::Pause => sim.pause(node, Duration::from_millis(rng.below(300))),
        _ => {}
    }
}

impl Cluster {
    /// Returns the partitioned node, if any. Returns `None` after fault injection has stopped.
    fn cut_off(&self) -> Option<usize> {
        self.isolated.get().filter(|_| !self.mesh.is_fault_free())
    }

    /// Starts the process of a replica, unless it is already running.
    fn boot(self: &Rc<Self>, sim: &Simulation, node: NodeId, at: usize) {
        if sim.is_running(node) {
            return;
        }
        let receiver = Cell::new(Some(self.mesh.connect(at)));
        sim.boot(node, &MachineConfig::default(), |_core| {
            Rc::clone(self).run_replica(at, receiver.take().expect("one core"))
        });
    }

    /// Runs the process of a replica, which opens the partition and executes the jobs that it receives.
    async fn run_replica(self: Rc<Self>, at: usize, jobs: Receiver<Job<Process>>) {
        let (dir, recycle) = ("/data/partition".into(), "/data/recycle".into());
        let storage = Storage::Durable { dir, recycle };
        let mut config = PartitionConfig::new(PARTITION.log, PARTITION.partition, storage);
        (config.segment_bytes, config.is_replica) = (SEGMENT_BYTES_MIN, true);
        let answers: Rc<dyn Completions> = Rc::new(AppendCompletions(Rc::clone(&self)));
        // If a file operation fails, the process exits and tries again after its restart.
        let Ok((partition, report)) = Partition::open(config, answers).await else { return };
        if !report.corrupt_ranges.is_empty() {
            let what = format!("replica {at} reports corruption at {:?}", report.corrupt_ranges);
            self.model.borrow_mut().record_violation(what);
        }
        let (partition, leading) = (RefCell::new(partition), RefCell::new(None));
        mesh::serve(Rc::new(Process { partition, leading }), jobs).await;
    }
}

/// Returns `offset` minus `back`, saturating at zero.
fn before(offset: Offset, back: u64) -> Offset {
    Offset::new(offset.get().saturating_sub(back))
}
