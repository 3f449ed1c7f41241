//! Questions about a cluster and its changes. Servers that belong to none refuse them with
//! [`pyralog_wire::ErrorCode::NotClustered`], earlier releases with [`pyralog_wire::ErrorCode::UnknownKind`].

use pyralog_formats::ids::PartitionId;
use pyralog_wire::message::{
    ChangeMember, ClusterDescription, ClusterHealth, ClusterJoined, ClusterNode, DescribeCluster,
    DescribeHealth, DescribePartition, JoinCluster, ListReplicas, LogReplicas, MemberChange,
    MoveLeader, PartitionDescription, RenewToken, SetReplicas,
};

use crate::ask::{Repeat, answer, named};
use crate::client::{Client, checked};
use crate::error::ClientError;

impl Client {
    /// The members of the cluster and its groups, as the server sees them.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, ClientError> {
        let described = self.call(DescribeCluster {}, Repeat::Harmless).await?;
        answer!(DescribeCluster, described, "the description of a cluster")
    }

    /// Returns the condition of each member, as the server sees it: problems of disks, broken links, and who is on standby.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn describe_health(&self) -> Result<ClusterHealth, ClientError> {
        let described = self.call(DescribeHealth {}, Repeat::Harmless).await?;
        answer!(DescribeHealth, described, "the health of a cluster")
    }

    /// Where the replicas of a log are, and who leads its partitions.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], or what any call can meet.
    pub async fn list_replicas(&self, log: &str) -> Result<LogReplicas, ClientError> {
        let request = ListReplicas { name: checked(log)? };
        let listed = named(log, self.call(request, Repeat::Harmless).await)?;
        answer!(ListReplicas, listed, "the replicas of a log")
    }

    /// A partition in full: who leads it, and what each node has of it.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], a refusal if the log has no such partition, or what any call can meet.
    pub async fn describe_partition(
        &self,
        log: &str,
        partition: impl Into<PartitionId>,
    ) -> Result<PartitionDescription, ClientError> {
        let request = DescribePartition { name: checked(log)?, partition: partition.into() };
        let described = named(log, self.call(request, Repeat::Harmless).await)?;
        answer!(DescribePartition, described, "the description of a partition")
    }

    /// Has a log kept by `replicas` nodes, `quorum` of which must have a record before it is acknowledged; zero: more than half.
    /// The log serves meanwhile.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`]; a refusal if there are not so many nodes, or the log cannot have replicas; or what any call can
    /// meet.
    pub async fn set_replicas(
        &self,
        log: &str,
        replicas: u32,
        quorum: u32,
    ) -> Result<LogReplicas, ClientError> {
        let request = SetReplicas { name: checked(log)?, replicas, quorum };
        let set = named(log, self.call(request, Repeat::Harmless).await)?;
        answer!(SetReplicas, set, "the replicas of a log")
    }

    /// Has another node lead a partition: `to`, or any that can.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`]; a refusal if the node has no replica; or what any call can meet.
    pub async fn move_leader(
        &self,
        log: &str,
        partition: impl Into<PartitionId>,
        to: Option<u64>,
    ) -> Result<LogReplicas, ClientError> {
        let request = MoveLeader { name: checked(log)?, partition: partition.into(), to };
        let moved = named(log, self.call(request, Repeat::Harmless).await)?;
        answer!(MoveLeader, moved, "the replicas of a log")
    }

    /// Makes a node a member of the cluster, whose token it needs. The token is not sent: both sides prove that they know it.
    ///
    /// # Errors
    /// A refusal, [`ClientError::Unexpected`] if the server does not know the token, or what any call can meet.
    pub async fn join_cluster(
        &self,
        token: &str,
        node: ClusterNode,
    ) -> Result<ClusterJoined, ClientError> {
        let (number, request) = (node.node, JoinCluster::with_token(token, node));
        let joined = self.call(request, Repeat::Harmless).await?;
        let joined = answer!(JoinCluster, joined, "the members of a cluster")?;
        if joined.knows(token, number) {
            Ok(joined)
        } else {
            Err(ClientError::Unexpected { expected: "the answer of a member that knows the token" })
        }
    }

    /// Makes a new token for nodes that join. The members write it down in their data directories, see `pyralog cluster token`.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn renew_token(&self) -> Result<(), ClientError> {
        let renewed = self.call(RenewToken {}, Repeat::Harmless).await?;
        answer!(RenewToken, renewed, "that there is a new token").map(drop)
    }

    /// Drains or removes a member.
    ///
    /// # Errors
    /// A refusal, or what any call can meet.
    pub async fn change_member(
        &self,
        node: u64,
        change: MemberChange,
    ) -> Result<ClusterDescription, ClientError> {
        let request = ChangeMember { node, change };
        let changed = self.call(request, Repeat::Harmless).await?;
        answer!(ChangeMember, changed, "the description of a cluster")
    }
}
