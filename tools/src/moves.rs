//! Moves partitions between nodes for `partition move`, `cluster rebalance` and `cluster remove`.
//!
//! The cluster plans the moves and completes every move that has started. This module only decides when the next move
//! of a plan starts, so an interrupted command leaves nothing to clean up.

use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientError, ClusterDescription, ClusterNode, MemberHealth, MoveSelection,
    PartitionDescription, PartitionMove,
};
use pyralog_formats::quantity::counted;
use pyralog_text::exit::Failure;
use serde_json::json;

use crate::args::{ClientArgs, ClusterRebalanceArgs, MoveLimitArgs, PartitionMoveArgs};
use crate::cluster_command::{find, name_of};
use crate::connect::{connect, explain};
use crate::limits::PROGRESS_LINE_SECONDS;
use crate::output::Output;
use crate::session::Session;
use crate::stopwatch::{Stopwatch, pause};

/// The interval between two checks of the moves in progress. A small partition moves in about this time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A connection to a cluster, for the commands that move partitions.
pub(crate) struct Mover {
    pub(crate) client: Client,
    pub(crate) cluster: ClusterDescription,
    output: Output,
}

impl Mover {
    pub(crate) fn connect(session: &Session, args: &ClientArgs) -> Result<Self, Failure> {
        let client = connect(session, args)?.client;
        let cluster = client.describe_cluster().map_err(|error| explain(&error))?;
        Ok(Self { client, cluster, output: session.output })
    }

    /// Runs `partition move`.
    pub(crate) fn move_partition(&self, args: &PartitionMoveArgs) -> Result<(), Failure> {
        let PartitionMoveArgs { log, partition, .. } = args;
        let is_it = |it: &PartitionMove| it.name == *log && it.partition.get() == *partition;
        let to = if args.cancel {
            let moving = self.list(MoveSelection::InProgress)?.into_iter().find(is_it);
            let PartitionMove { from, to, .. } =
                moving.ok_or_else(|| Failure::usage(format!("{log}/{partition} is not moving")))?;
            if from.len() != to.len() {
                let text = format!("{log}/{partition} is changing its number of replicas");
                let undo =
                    format!("`pyralog log alter {log} --replicas {}` undoes that", from.len());
                return Err(Failure::usage(text).hint(undo));
            }
            from
        } else {
            args.to.iter().map(|node| find(&self.cluster, node)).collect::<Result<_, _>>()?
        };
        self.client.move_partition(log, *partition, &to).map_err(|error| explain(&error))?;
        if !args.no_wait {
            self.wait_for_move(log, *partition, &to)?;
        }
        if self.output.json() {
            return self.output.document(&json!({ "log": log, "partition": partition, "to": to }));
        }
        let state = if args.no_wait { "moving" } else { "moved" };
        self.output.line(&format!("{state} {log}/{partition} to {}", self.names(&to)))
    }

    /// Moves the leader's replica of a partition to `node`, unless that node already has a replica.
    pub(crate) fn ensure_replica(
        &self,
        log: &str,
        partition: u32,
        node: u64,
    ) -> Result<(), Failure> {
        let placed = self.client.describe_partition(log, partition);
        // The caller's own request reports any problem with the partition.
        let Ok(PartitionDescription { mut nodes, leader, .. }) = placed else { return Ok(()) };
        if nodes.is_empty() || nodes.contains(&node) {
            return Ok(());
        }
        nodes.sort_by_key(|it| Some(*it) != leader);
        nodes[0] = node;
        self.client.move_partition(log, partition, &nodes).map_err(|error| explain(&error))?;
        self.report(&format!("moving {log}/{partition} to {} first", self.names(&nodes)));
        self.wait_for_move(log, partition, &nodes)
    }

    fn wait_for_move(&self, log: &str, partition: u32, to: &[u64]) -> Result<(), Failure> {
        self.wait_until(|moving| {
            moving.iter().all(|it| it.name != log || it.partition.get() != partition)
        })?;
        let placed =
            self.client.describe_partition(log, partition).map_err(|error| explain(&error))?;
        if placed.nodes.iter().all(|it| to.contains(it)) {
            return Ok(());
        }
        Err(Failure::failed("the move was cancelled or replaced by another change"))
    }

    /// Runs `cluster rebalance`.
    pub(crate) fn rebalance(&self, args: &ClusterRebalanceArgs) -> Result<(), Failure> {
        let plan = self.list(MoveSelection::Rebalance)?;
        self.print(&plan, "the cluster is balanced")?;
        if args.dry_run { Ok(()) } else { self.execute(&plan, &args.limit) }
    }

    /// Runs `cluster moves`.
    pub(crate) fn show_moves(&self) -> Result<(), Failure> {
        self.print(&self.list(MoveSelection::InProgress)?, "no partition is moving")
    }

    pub(crate) fn list(&self, selection: MoveSelection) -> Result<Vec<PartitionMove>, Failure> {
        self.client.list_moves(selection).map_err(|error| explain(&error))
    }

    /// Starts the moves of a plan within the limit, and waits until no partition is moving.
    pub(crate) fn execute(
        &self,
        plan: &[PartitionMove],
        limit: &MoveLimitArgs,
    ) -> Result<(), Failure> {
        for (number, next) in (1..).zip(plan) {
            self.wait_until(|moving| moving.len() < limit.max_moves.into())?;
            let PartitionMove { name, partition, to, .. } = next;
            let (count, nodes) = (plan.len(), self.names(to));
            self.report(&format!("[{number}/{count}] moving {name}/{partition} to {nodes}"));
            match self.client.move_partition(name, *partition, to) {
                Ok(()) | Err(ClientError::UnknownLog { .. }) => {} // A deleted log needs no move.
                Err(error) => return Err(explain(&error)),
            }
        }
        self.wait_until(<[_]>::is_empty)
    }

    /// Waits until the moves in progress satisfy `is_done`, and reports their progress meanwhile.
    fn wait_until(&self, is_done: impl Fn(&[PartitionMove]) -> bool) -> Result<(), Failure> {
        let mut unreported = Stopwatch::start();
        loop {
            let moving = self.list(MoveSelection::InProgress)?;
            if is_done(&moving) {
                return Ok(());
            }
            if unreported.elapsed().as_secs() >= PROGRESS_LINE_SECONDS {
                let left = counted(moving.iter().filter_map(|it| it.records_left).sum(), "record");
                let partitions = counted(moving.len() as u64, "partition");
                self.report(&format!("{partitions} moving, {left} left to copy"));
                self.report_unavailable(&moving);
                unreported = Stopwatch::start();
            }
            pause(POLL_INTERVAL);
        }
    }

    /// Names the nodes that moves may be waiting for.
    fn report_unavailable(&self, moving: &[PartitionMove]) {
        // The next check of the moves reports a failure.
        let Ok(cluster) = self.client.describe_cluster() else { return };
        for member in cluster.members.iter().filter(|it| it.health != MemberHealth::Alive) {
            let ClusterNode { node, name, .. } = &member.node;
            if moving.iter().any(|it| it.from.contains(node) || it.to.contains(node)) {
                self.report(&format!(
                    "node {name} is unavailable, which can delay a move: start it, or remove it"
                ));
            }
        }
    }

    fn report(&self, progress: &str) {
        if !self.output.json() {
            self.output.note(progress);
        }
    }

    fn print(&self, moves: &[PartitionMove], if_empty: &str) -> Result<(), Failure> {
        if self.output.json() {
            let moves = moves.iter().map(|it| {
                let PartitionMove { name, partition, from, to, records_left, .. } = it;
                json!({
                    "log": name,
                    "partition": partition.get(),
                    "from": from,
                    "to": to,
                    "records_left": records_left,
                })
            });
            return self.output.document(&json!({ "moves": moves.collect::<Vec<_>>() }));
        }
        if moves.is_empty() {
            return self.output.line(if_empty);
        }
        let row = |it: &PartitionMove| {
            let left = it.records_left.map_or_else(|| "-".to_owned(), |left| left.to_string());
            let (from, to) = (self.names(&it.from), self.names(&it.to));
            vec![it.name.clone(), it.partition.to_string(), from, to, left]
        };
        let rows: Vec<_> = moves.iter().map(row).collect();
        self.output.table(&["LOG", "PARTITION", "FROM", "TO", "RECORDS LEFT"], &rows)
    }

    fn names(&self, nodes: &[u64]) -> String {
        // A partition lists a removed node until the replacement has caught up, but the cluster has forgotten its name.
        let name = |node: &u64| {
            let is_member = self.cluster.members.iter().any(|it| it.node.node == *node);
            if is_member { name_of(&self.cluster, *node) } else { "(removed)".to_owned() }
        };
        nodes.iter().map(name).collect::<Vec<_>>().join(", ")
    }
}
