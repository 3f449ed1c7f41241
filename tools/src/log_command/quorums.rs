//! Explains the quorums of a log: the failures that they tolerate, and their risks.

use pyralog_client::{Durability, Quorums};
use pyralog_formats::quantity::counted;
use serde_json::{Value, json};

use crate::output::Output;

/// The quorums of a log, and the durability level at which its replicas acknowledge records.
#[derive(Clone, Copy, Debug)]
pub(super) struct QuorumReport {
    pub(super) quorums: Quorums,
    pub(super) durability: Durability,
}

impl QuorumReport {
    /// Prints the report to standard error, so that the command's result stays the only standard output.
    pub(super) fn print(self, output: Output) {
        let Quorums { replicas, writes, reads } = self.quorums;
        let count = |it: u32| counted(it.into(), "replica");
        output.note(&format!("{}, write quorum {writes}, read quorum {reads}", count(replicas)));
        output.note(&format!(
            "tolerates: {} down for appends, {} down if one of them is the leader, {} lost without losing records",
            counted(self.followers_down().into(), "follower"),
            count(self.replicas_down()),
            count(writes - 1),
        ));
        self.risks().iter().for_each(|risk| output.caution("risk:", risk));
    }

    pub(super) fn json(self) -> Value {
        let Quorums { replicas, writes, reads } = self.quorums;
        json!({
            "replicas": replicas,
            "write_quorum": writes,
            "read_quorum": reads,
            "consistency": if reads + writes > replicas { "strong" } else { "eventual" },
            "tolerates": {
                "followers_down": self.followers_down(),
                "replicas_down": self.replicas_down(),
                "replicas_lost": writes - 1,
            },
            "risks": self.risks(),
        })
    }

    /// Returns the number of followers that may be down while the leader accepts appends.
    const fn followers_down(self) -> u32 {
        self.quorums.replicas - self.quorums.writes
    }

    /// Returns the number of replicas that may be down during a failover. The election needs N - W + 1 replicas, and the
    /// new leader needs W.
    fn replicas_down(self) -> u32 {
        self.followers_down().min(self.quorums.writes - 1)
    }

    fn risks(self) -> Vec<&'static str> {
        let Quorums { replicas, writes, reads } = self.quorums;
        let risks = [
            (
                writes == 1,
                "an acknowledged record may be on only one node, and is lost with that node's disk",
            ),
            (
                writes == 1 && replicas > 1,
                "a failover needs every replica, so a partition is unavailable until its failed leader returns or is removed",
            ),
            (
                writes == replicas,
                "appends stop while any replica is down, and so do all reads except `eventual` ones",
            ),
            (
                2 * writes <= replicas,
                "appends also stop if the leader reaches neither a majority of the replicas nor a majority of the cluster",
            ),
            (
                reads + writes <= replicas,
                "quorum reads can miss acknowledged records, because R + W <= N",
            ),
            (
                reads + writes > replicas && reads < writes,
                "quorum reads can be stale on a node that has missed a change of the replicas or the write quorum, because R < W",
            ),
            (
                self.durability == Durability::Written,
                "acknowledged records can be lost if a whole write quorum loses power",
            ),
            (
                self.durability == Durability::Memory,
                "acknowledged records can be lost if a whole write quorum crashes",
            ),
        ];
        risks.into_iter().filter_map(|(applies, risk)| applies.then_some(risk)).collect()
    }
}
