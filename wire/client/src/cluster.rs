//! Requests that describe or change a cluster. A server that is not in a cluster rejects them with
//! [`pyralog_wire::ErrorCode::NotClustered`].

use pyralog_formats::ids::PartitionId;
use pyralog_wire::limits::{LIST_PAGE_MOVES_MAX, REPLICAS_MAX};
use pyralog_wire::message::{
    ChangeMember, ClusterDescription, ClusterHealth, ClusterJoined, ClusterNode, DescribeCluster,
    DescribeHealth, DescribePartition, DescribeRing, FindObelisks, JoinCluster, JoinObelisk,
    ListMoves, ListReplicas, LogPartition, LogReplicas, MemberChange, MoveLeader, MovePartition,
    MoveSelection, PartitionDescription, PartitionMove, RenewToken, RingDescription, SetReplicas,
    ShardAddress,
};
use pyralog_wire::{Quorums, ReplicationMode};

use crate::client::{Client, checked_log_name};
use crate::error::ClientError;
use crate::requests::{RetrySafety, answer, name_unknown_log};

impl Client {
    /// Returns the members and Raft groups of the cluster, as the server sees them.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, ClientError> {
        let described = self.call(DescribeCluster {}, RetrySafety::Idempotent).await?;
        answer!(DescribeCluster, described, "the description of a cluster")
    }

    /// Returns the health of each member, as the server sees it: disk problems, broken links and standby status.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn describe_health(&self) -> Result<ClusterHealth, ClientError> {
        let described = self.call(DescribeHealth {}, RetrySafety::Idempotent).await?;
        answer!(DescribeHealth, described, "the health of a cluster")
    }

    /// Returns the placement, the gossiped liveness and the load of each member, and counts of the logs.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn describe_ring(&self) -> Result<RingDescription, ClientError> {
        let described = self.call(DescribeRing {}, RetrySafety::Idempotent).await?;
        answer!(DescribeRing, described, "the overview of a cluster")
    }

    /// Returns the nodes that store the replicas of a log, and the leader of each partition.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, or with a connection, timeout or server error.
    pub async fn list_replicas(&self, log: &str) -> Result<LogReplicas, ClientError> {
        let request = ListReplicas { name: checked_log_name(log)? };
        let listed = name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?;
        answer!(ListReplicas, listed, "the replicas of a log")
    }

    /// Returns the details of a partition: its leader and the state of its replica on each node.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, and with a server error if the partition does
    /// not exist. Connection errors, timeouts and other server errors are also possible.
    pub async fn describe_partition(
        &self,
        log: &str,
        partition: impl Into<PartitionId>,
    ) -> Result<PartitionDescription, ClientError> {
        let request =
            DescribePartition { name: checked_log_name(log)?, partition: partition.into() };
        let described = name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?;
        answer!(DescribePartition, described, "the description of a partition")
    }

    /// Sets the number of replicas of a log. `quorum` is the number of replicas that must store a record before it is
    /// acknowledged; 0 means a majority. The log stays available during the change.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, and with a server error if the cluster has too
    /// few nodes or the log cannot be replicated. Connection errors, timeouts and other server errors are also
    /// possible.
    pub async fn set_replicas(
        &self,
        log: &str,
        replicas: u32,
        quorum: u32,
    ) -> Result<LogReplicas, ClientError> {
        let request = SetReplicas { name: checked_log_name(log)?, replicas, quorum };
        let set = name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?;
        answer!(SetReplicas, set, "the replicas of a log")
    }

    /// Returns the number of replicas of a log, and its write and read quorums.
    ///
    /// # Errors
    /// Fails like [`Client::list_replicas`].
    pub async fn quorums(&self, log: &str) -> Result<Quorums, ClientError> {
        let partitions = self.list_replicas(log).await?.partitions;
        let first =
            partitions.first().ok_or(ClientError::Unexpected { expected: "a partition" })?;
        let replicas = u32::try_from(first.replicas.len()).unwrap_or(u32::MAX);
        Ok(Quorums::of_log(replicas, first.quorum, &self.log_properties(log).await?))
    }

    /// Sets the number of replicas of a log, and its write and read quorums.
    ///
    /// # Errors
    /// Fails with [`ClientError::Config`] if the quorums are invalid, and otherwise like [`Client::set_replicas`]. After a
    /// failure, the log may have its previous replicas and write quorum with the default read quorum.
    pub async fn set_quorums(&self, log: &str, quorums: Quorums) -> Result<(), ClientError> {
        if !quorums.is_valid() {
            let problem = format!("W and R must be from 1 to N, and N at most {REPLICAS_MAX}");
            return Err(ClientError::config("quorums", problem));
        }
        // Store R first. It has no effect until N and W match.
        let (properties, wanted) = (self.log_properties(log).await?, quorums.to_property());
        let stored = properties.into_iter().find(|it| it.name == Quorums::PROPERTY);
        if stored.map(|it| it.value) != wanted {
            self.set_log_property(log, Quorums::PROPERTY, wanted.as_deref()).await?;
        }
        self.set_replicas(log, quorums.replicas, quorums.writes).await.map(drop)
    }

    /// Sets the path on which the records of a log reach its followers. The log stays available during the change.
    /// [`ReplicationMode::of_log`] finds the current mode in the [log's properties](Client::log_properties).
    ///
    /// # Errors
    /// Fails like [`Client::set_log_property`], or if only one of the old and the new mode has
    /// [stripes](ReplicationMode::has_stripes).
    pub async fn set_replication_mode(
        &self,
        log: &str,
        mode: ReplicationMode,
    ) -> Result<(), ClientError> {
        let value = (mode != ReplicationMode::Direct).then(|| mode.name());
        self.set_log_property(log, ReplicationMode::PROPERTY, value).await
    }

    /// Transfers the leadership of a partition to node `to`, or to any other eligible node if `to` is `None`.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, and with a server error if the node has no
    /// replica of the partition. Connection errors, timeouts and other server errors are also possible.
    pub async fn move_leader(
        &self,
        log: &str,
        partition: impl Into<PartitionId>,
        to: Option<u64>,
    ) -> Result<LogReplicas, ClientError> {
        let request = MoveLeader { name: checked_log_name(log)?, partition: partition.into(), to };
        let moved = name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?;
        answer!(MoveLeader, moved, "the replicas of a log")
    }

    /// Starts moving the replicas of a partition to the nodes `to`, the first of which is the preferred leader. The
    /// partition stays available, and [`Client::list_moves`] lists it until the move has finished. To cancel a move,
    /// move the partition back to its previous nodes.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist. Fails with a server error if `to` would change
    /// the number of replicas, or names a node that cannot take the replica. Connection errors, timeouts and other
    /// server errors are also possible.
    pub async fn move_partition(
        &self,
        log: &str,
        partition: impl Into<PartitionId>,
        to: &[u64],
    ) -> Result<(), ClientError> {
        let (name, partition) = (checked_log_name(log)?, partition.into());
        let request = MovePartition { name, partition, to: to.to_vec() };
        let started = name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?;
        answer!(MovePartition, started, "a confirmation that the move has started").map(drop)
    }

    /// Returns the moves that are in progress, or the moves of a plan, ordered by log id and partition. To execute a
    /// plan, pass each move to [`Client::move_partition`].
    ///
    /// # Errors
    /// Fails with a server error if no plan is possible, or with a connection error or timeout.
    pub async fn list_moves(
        &self,
        selection: MoveSelection,
    ) -> Result<Vec<PartitionMove>, ClientError> {
        let mut moves: Vec<PartitionMove> = Vec::new();
        loop {
            let after =
                moves.last().map(|it| LogPartition { log: it.log, partition: it.partition });
            let page = self.call(ListMoves { selection, after }, RetrySafety::Idempotent).await?;
            let page = answer!(ListMoves, page, "a page of moves")?.moves;
            let is_last = page.len() < LIST_PAGE_MOVES_MAX;
            moves.extend(page);
            if is_last {
                return Ok(moves);
            }
        }
    }

    /// Adds a node to the cluster. `token` is the cluster's join token. The token is never sent: each side proves that
    /// it knows the token.
    ///
    /// # Errors
    /// Fails with a server error if the request is rejected, with [`ClientError::Unexpected`] if the server does not
    /// prove that it knows the token, or with a connection error or timeout.
    pub async fn join_cluster(
        &self,
        token: &str,
        node: ClusterNode,
    ) -> Result<ClusterJoined, ClientError> {
        let (number, request) = (node.node, JoinCluster::with_token(token, node));
        let joined = self.call(request, RetrySafety::Idempotent).await?;
        verified(answer!(JoinCluster, joined, "the members of a cluster")?, token, number)
    }

    /// Adds an obelisk node to the cluster: a member that issues ids, but stores no records and never votes.
    ///
    /// # Errors
    /// Fails like [`Client::join_cluster`], and if a member runs a release without obelisk nodes.
    pub async fn join_obelisk(
        &self,
        token: &str,
        node: ClusterNode,
    ) -> Result<ClusterJoined, ClientError> {
        let (number, request) = (node.node, JoinObelisk::with_token(token, node));
        let joined = self.call(request, RetrySafety::Idempotent).await?;
        verified(answer!(JoinObelisk, joined, "the members of a cluster")?, token, number)
    }

    /// Returns the addresses of the cores of the cluster's obelisk nodes. An id source finds them by itself.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn find_obelisks(&self) -> Result<Vec<ShardAddress>, ClientError> {
        let found = self.call(FindObelisks {}, RetrySafety::Idempotent).await?;
        Ok(answer!(FindObelisks, found, "the addresses of obelisk nodes")?.shards)
    }

    /// Generates a new join token. The members store it in their data directories; see `pyralog cluster token`.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn renew_token(&self) -> Result<(), ClientError> {
        let renewed = self.call(RenewToken {}, RetrySafety::Idempotent).await?;
        answer!(RenewToken, renewed, "a confirmation that the token was renewed").map(drop)
    }

    /// Drains or removes a member. A running member can be removed once it is drained and the moves of
    /// [`MoveSelection::Retire`] have finished.
    ///
    /// # Errors
    /// Fails with a server error if the change is rejected, or with a connection error or timeout.
    pub async fn change_member(
        &self,
        node: u64,
        change: MemberChange,
    ) -> Result<ClusterDescription, ClientError> {
        let request = ChangeMember { node, change };
        let changed = self.call(request, RetrySafety::Idempotent).await?;
        answer!(ChangeMember, changed, "the description of a cluster")
    }
}

/// Checks that the response to the join request of `node` comes from a server that knows the token.
fn verified(joined: ClusterJoined, token: &str, node: u64) -> Result<ClusterJoined, ClientError> {
    let expected = "a proof that the server knows the join token";
    if joined.knows(token, node) { Ok(joined) } else { Err(ClientError::Unexpected { expected }) }
}
