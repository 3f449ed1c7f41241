//! The leaves of the cosigned tree, and the newest checkpoint of each partition that follows from them.
//!
//! A leaf has one line for each partition that has changed: `LOG base64(signed checkpoint) base64(proof)`. The proof shows
//! that the checkpoint extends the previous checkpoint of the partition in the tree, so checking the leaves needs no server.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pyralog_client::{Client, ConsumerConfig, StartFrom, Stop};
use pyralog_formats::merkle::ConsistencyProof;
use pyralog_formats::proof::{SignedCheckpoint, Subject};
use pyralog_network_program::cluster::explain;
use pyralog_network_program::{Failure, Status};
use serde::{Deserialize, Serialize};

use crate::LEAVES_LOG;
use crate::tree::{Frontier, Hash};

/// The maximum number of partitions in a tree, including deleted ones. They take about 100 MB of memory.
const PARTITIONS_MAX: usize = 250_000;

/// The maximum length of the name of a log.
const NAME_BYTES_MAX: usize = 249;

/// The result of checking a prefix of the leaves.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) frontier: Frontier,
    /// The chains by the name of the log, and by partition.
    pub(crate) logs: BTreeMap<String, BTreeMap<Subject, Chain>>,
    partitions: usize,
}

/// The checkpoints of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Chain {
    /// The newest checkpoint before any conflict.
    pub(crate) newest: SignedCheckpoint,
    /// The first leaf with a checkpoint that does not extend its predecessor. Later leaves cannot repair the chain.
    pub(crate) conflict: Option<u64>,
}

/// The content of a state file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredHistory {
    origin: String,
    frontier: Frontier,
    /// The newest checkpoint of each partition as a line of a leaf, and its conflict.
    chains: Vec<(String, Option<u64>)>,
}

impl History {
    /// Reads and checks the next leaves, until the tree has `size` of them or the log ends. Passes their hashes to `added`.
    pub(crate) async fn read(
        &mut self,
        client: &Client,
        size: u64,
        mut added: impl FnMut(Hash),
    ) -> Result<(), Failure> {
        let from = StartFrom::Offset(self.frontier.size().into());
        let config = ConsumerConfig {
            from,
            partitions: vec![0.into()],
            stop: Stop::AtEnd,
            ..ConsumerConfig::default()
        };
        let mut consumer = client.consumer(LEAVES_LOG, config).await.map_err(explain)?;
        while self.frontier.size() < size {
            let Some(batch) = crate::witnessed::next_batch(client, &mut consumer).await? else {
                break;
            };
            for record in batch.records().take_while(|record| record.offset.get() < size) {
                let index = self.frontier.size();
                let leaf = record.value.filter(|_| record.offset.get() == index);
                added(leaf.and_then(|leaf| self.push(leaf)).ok_or_else(|| {
                    Failure::new(
                        Status::VerificationFailed,
                        format!("{LEAVES_LOG}: leaf {index} is missing or invalid"),
                    )
                })?);
            }
        }
        Ok(())
    }

    /// Adds a leaf, and returns its hash. Returns `None`, and changes nothing, if the leaf is invalid. No reader can skip
    /// such a leaf, because a reader of another version might find a checkpoint in it.
    fn push(&mut self, leaf: &[u8]) -> Option<Hash> {
        let lines = str::from_utf8(leaf).ok()?.strip_suffix('\n')?.split('\n');
        let entries: Vec<_> = lines.map(decode_entry).collect::<Option<_>>()?;
        let new =
            entries.iter().filter(|(log, checkpoint, _)| self.chain(log, checkpoint).is_none());
        if self.partitions + new.count() > PARTITIONS_MAX {
            return None;
        }
        let index = self.frontier.size();
        for (log, checkpoint, proof) in entries {
            let chain = match self.chain(log, &checkpoint) {
                Some(chain) if chain.conflict.is_some() => chain,
                Some(chain) if !extends(&chain.newest, &checkpoint, &proof) => {
                    Chain { conflict: Some(index), ..chain }
                }
                _ => Chain { newest: checkpoint, conflict: None },
            };
            self.insert(log, chain);
        }
        let hash = Hash::of_leaf(leaf);
        self.frontier.push(hash);
        Some(hash)
    }

    /// Returns the chain of the partition that `checkpoint` describes.
    pub(crate) fn chain(&self, log: &str, checkpoint: &SignedCheckpoint) -> Option<Chain> {
        self.logs.get(log)?.get(&Subject::of(checkpoint.checkpoint())).copied()
    }

    fn insert(&mut self, log: &str, chain: Chain) {
        let chains = self.logs.entry(log.to_owned()).or_default();
        let previous = chains.insert(Subject::of(chain.newest.checkpoint()), chain);
        self.partitions += usize::from(previous.is_none());
    }

    pub(crate) fn encode(&self, origin: &str) -> Vec<u8> {
        let chains = self.logs.iter().flat_map(|(log, chains)| {
            chains.values().map(|it| {
                (encode_entry(log, &it.newest, &ConsistencyProof::default()), it.conflict)
            })
        });
        let stored = StoredHistory {
            origin: origin.to_owned(),
            frontier: self.frontier.clone(),
            chains: chains.collect(),
        };
        serde_json::to_vec(&stored).expect("the state has no maps")
    }

    /// Decodes a state file. Returns `None` if it is invalid, or belongs to another origin.
    pub(crate) fn decode(bytes: &[u8], origin: &str) -> Option<Self> {
        let stored = serde_json::from_slice(bytes).ok();
        let stored =
            stored.filter(|it: &StoredHistory| it.origin == origin && it.frontier.is_valid())?;
        let mut history = Self { frontier: stored.frontier, ..Self::default() };
        for (line, conflict) in &stored.chains {
            let (log, newest, _) = decode_entry(line.strip_suffix('\n')?)?;
            history.insert(log, Chain { newest, conflict: *conflict });
        }
        Some(history)
    }
}

/// Returns whether `proof` shows that `new` extends `old`.
pub(crate) fn extends(
    old: &SignedCheckpoint,
    new: &SignedCheckpoint,
    proof: &ConsistencyProof,
) -> bool {
    let (old, new) = (old.checkpoint(), new.checkpoint());
    Subject::of(old) == Subject::of(new) && proof.verify(&old.tree(), &new.tree()).is_ok()
}

/// Requests the proof that `new` extends `old`. Returns `None` if the server has no valid proof.
pub(crate) async fn prove_extension(
    client: &Client,
    log: &str,
    old: &SignedCheckpoint,
    new: &SignedCheckpoint,
) -> Result<Option<ConsistencyProof>, Failure> {
    let sizes = (old.checkpoint().tree_size, new.checkpoint().tree_size);
    let proof = if (1..sizes.1).contains(&sizes.0) {
        client.prove_consistency(log, new.checkpoint().partition, sizes).await.map_err(explain)?
    } else {
        ConsistencyProof::default()
    };
    Ok(extends(old, new, &proof).then_some(proof))
}

pub(crate) fn encode_entry(
    log: &str,
    checkpoint: &SignedCheckpoint,
    proof: &ConsistencyProof,
) -> String {
    format!(
        "{log} {} {}\n",
        BASE64_STANDARD.encode(checkpoint.encode()),
        BASE64_STANDARD.encode(proof.encode())
    )
}

fn decode_entry(line: &str) -> Option<(&str, SignedCheckpoint, ConsistencyProof)> {
    let is_name = |log: &str| {
        (1..=NAME_BYTES_MAX).contains(&log.len())
            && !log.starts_with('#')
            && log.bytes().all(|it| it.is_ascii_graphic())
    };
    let (log, rest) = line.split_once(' ').filter(|(log, _)| is_name(log))?;
    let (checkpoint, proof) = rest.split_once(' ')?;
    let checkpoint = SignedCheckpoint::decode(&BASE64_STANDARD.decode(checkpoint).ok()?).ok()?;
    Some((log, checkpoint, ConsistencyProof::decode(&BASE64_STANDARD.decode(proof).ok()?).ok()?))
}

#[cfg(test)]
mod tests {
    use pyralog_formats::merkle::{self, Node};
    use pyralog_formats::proof::{Checkpoint, NodeKey};

    use super::*;

    fn node(batch: u8) -> Node {
        merkle::leaf(merkle::Hash::new([batch; 32]), 1)
    }

    /// Returns a leaf for a partition with one or two batches. Its proof leads from the first batch to both.
    fn leaf(batches: &[u8]) -> Vec<u8> {
        let nodes: Vec<_> = batches.iter().copied().map(node).collect();
        let checkpoint = Checkpoint {
            cluster: 1,
            log: 2.into(),
            partition: 0.into(),
            epoch: 0.into(),
            tree_size: nodes.len() as u64,
            end_offset: (nodes.len() as u64).into(),
            root: *merkle::bag(&nodes).hash.as_bytes(),
            time: pyralog_client::Timestamp::ZERO,
            previous: [0; 32],
        };
        let proof = ConsistencyProof { nodes: nodes[1..].to_vec() };
        encode_entry("orders", &checkpoint.sign(&NodeKey::from_seed(&[1; 32])), &proof).into_bytes()
    }

    /// Returns the chain after these leaves. The history goes through a state file after each of them.
    fn chain(leaves: &[Vec<u8>]) -> Option<Chain> {
        let mut history = History::default();
        for leaf in leaves {
            history.push(leaf)?;
            history = History::decode(&history.encode("origin"), "origin").unwrap();
        }
        history.logs.get("orders")?.values().next().copied()
    }

    #[test]
    fn a_conflicting_leaf_is_found_and_never_forgotten() {
        let conflict = |leaves: &[&[u8]]| {
            chain(&leaves.iter().copied().map(leaf).collect::<Vec<_>>()).unwrap().conflict
        };
        assert_eq!(conflict(&[b"a", b"a", b"ab"]), None);
        assert_eq!(conflict(&[b"a", b"X"]), Some(1));
        assert_eq!(conflict(&[b"a", b"Xb"]), Some(1));
        assert_eq!(conflict(&[b"ab", b"a"]), Some(1));
        assert_eq!(conflict(&[b"a", b"X", b"a", b"ab"]), Some(1));
    }

    #[test]
    fn no_mutated_leaf_extends_the_chain() {
        let (first, valid, mut random) = (leaf(b"a"), leaf(b"ab"), fastrand::Rng::with_seed(1));
        for index in 0..valid.len() {
            let mut mutated = valid.clone();
            mutated[index] ^= random.u8(1..32);
            for leaf in [mutated, valid[..index].to_vec()] {
                let found = chain(&[first.clone(), leaf]);
                assert!(
                    found.is_none_or(|it| it.newest.checkpoint().tree_size == 1),
                    "byte {index}"
                );
            }
        }
    }
}
