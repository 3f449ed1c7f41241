//! Partition leadership, which is the replicated state of a partition's Raft group.
//!
//! Every log partition has an epoch, and each epoch has one leader. A new epoch starts with a Raft command
//! that contains the epoch's number. The command takes effect only if that number directly follows the current epoch.
//! Even if two nodes both believe that they are the coordinator, only one of them can start the epoch, so no epoch has
//! two leaders. An epoch's records are not part of this state: the leader sends them directly to the replicas.
//!
//! An epoch has a list of quorum sets, usually with one entry. When the replicas or their write quorum change, the
//! previous sets stay in the list until the new replicas have every committed record. A write quorum of any set in the
//! list can commit records. The next leader is therefore chosen only after replicas of every set have been queried.
//!
//! Release 0.2 stored this state in one Raft group per copyset, for all of the copyset's partitions. [`Epochs`] is the
//! state machine of such a group, from which a node imports the state.

mod objects;

use std::collections::BTreeMap;

use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId};
use pyralog_log::manifest::RemoteSegment;
use pyralog_log::tier::AgreedObjects;

use crate::failover::{DesiredReplication, Partition};
use crate::ids::{NodeId, PartitionKey};
use crate::limits::QUORUM_SETS_MAX;
use crate::quorum::Quorum;
use crate::raft::Malformed;
use crate::raft::encoding::{Encoded, decode, encode, encode_variants};
use objects::Objects;

/// The number of epochs that are skipped when a Raft group is recovered after losing its majority. A surviving replica
/// may have followed epochs that the Raft member on the same node never learned about. That replica would reject a new
/// epoch with a lower number. At the fastest sustained failover rate, one every five seconds, this number covers
/// several days.
const RECOVERY_EPOCHS: u64 = 1 << 16;

/// The leader and the quorum sets of one epoch of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The epoch, or zero if the partition has never had a leader.
    pub epoch: Epoch,
    /// The node that leads the epoch.
    pub leader: NodeId,
    /// The incarnation of the leader's process. After a restart, the same node no longer leads this epoch.
    pub incarnation: u64,
    /// The quorum sets that may hold committed records, with the newest last. There is at least one. Once the epoch is
    /// established, only the newest set applies.
    pub quorums: Vec<Quorum>,
    /// The offset below which records were removed. It is set only if the leader had missed that removal when the epoch
    /// started, and is zero otherwise.
    pub low: Offset,
}

impl Leadership {
    /// Returns whether a node leads the epoch or belongs to one of its quorum sets.
    #[must_use]
    pub fn involves(&self, node: NodeId) -> bool {
        self.leader == node || self.quorums.iter().any(|set| set.replicas.contains(&node))
    }

    /// Returns the replicas of all quorum sets. A node that is in several sets appears several times.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = NodeId> {
        self.quorums.iter().flat_map(|set| &set.replicas).copied()
    }

    /// Returns the leadership that results from starting this epoch, or `None` unless it directly follows `current`.
    pub(crate) fn after(&self, current: Option<&Self>) -> Option<Self> {
        let (epoch, mut quorums) = current
            .map_or_else(Default::default, |current| (current.epoch, current.quorums.clone()));
        quorums.retain(|quorum| !self.quorums.contains(quorum));
        quorums.extend_from_slice(&self.quorums);
        let counts = epoch.next() == Some(self.epoch) && quorums.len() <= QUORUM_SETS_MAX;
        counts.then_some(Self { quorums, ..*self })
    }

    /// Returns this leadership without its earlier quorum sets, or `None` if it has none or its epoch is not `epoch`.
    pub(crate) fn established(&self, epoch: Epoch) -> Option<Self> {
        let [_, .., newest] = &self.quorums[..] else { return None };
        (self.epoch == epoch).then(|| Self { quorums: vec![newest.clone()], ..*self })
    }

    /// Returns a leaderless epoch that follows every epoch that lost voters may have started. If no replica remains, the
    /// partition continues with whatever records the nodes in `order` have. Returns `None` if the epochs are exhausted.
    pub(crate) fn recovered(
        last: Option<&Self>,
        order: &[NodeId],
        is_removed: impl Fn(NodeId) -> bool,
    ) -> Option<Self> {
        let (epoch, low) = last.map_or_else(Default::default, |last| (last.epoch, last.low));
        let mut replicas = order.to_vec();
        replicas.sort_unstable();
        let quorums = match last.filter(|last| !last.replicas().all(is_removed)) {
            Some(last) => last.quorums.clone(),
            None => vec![Quorum { replicas, writes: 1 }],
        };
        let epoch = Epoch::new(epoch.get().checked_add(RECOVERY_EPOCHS)?);
        Some(Self { epoch, leader: order[0], incarnation: 0, quorums, low })
    }
}

/// A command that changes [`Epochs`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Starts new epochs. Each new epoch takes effect only if it directly follows the partition's current epoch. The
    /// new epoch's quorum sets are added to those of the current epoch.
    Begin {
        /// The partitions and their new leaders.
        leaders: Leaders,
    },
    /// Drops the earlier quorum sets of these epochs. In each epoch, the newest set has every committed record, and the
    /// leader no longer relies on any other set.
    Establish {
        /// The epoch to establish for each partition.
        epochs: BTreeMap<PartitionKey, Epoch>,
    },
    /// Removes the partitions of a deleted log.
    RemoveLog {
        /// The id of the log.
        log: LogId,
    },
    /// Updates a partition's list of objects in the object store, if `epoch` is its current epoch.
    SetObjects {
        /// The partition.
        partition: PartitionKey,
        /// The epoch of the leader that proposed the change.
        epoch: Epoch,
        /// The offset below which records are removed.
        low: Offset,
        /// The newly uploaded objects.
        objects: Vec<RemoteSegment>,
    },
    /// Makes the state final, so that the Raft groups of the partitions can start from it.
    Fence {},
}

/// The leadership of each partition. The encoding stores each distinct combination of leader and quorum sets once, and
/// omits low watermarks that are zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leaders(pub BTreeMap<PartitionKey, Leadership>);

/// The state machine of a copyset's Raft group. Nodes that have applied the same commands have the same state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Epochs {
    leaders: Leaders,
    objects: Objects,
    is_fenced: bool,
}

encode_variants!(Command {
    1 => Begin { leaders },
    2 => Establish { epochs },
    3 => RemoveLog { log },
    4 => SetObjects { partition, epoch, low, objects },
    5 => Fence {}
});

/// The encoding ends early if the remaining fields have their default values.
impl Encoded for Epochs {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.leaders.put(bytes);
        if !self.objects.is_empty() || self.is_fenced {
            self.objects.put(bytes);
        }
        if self.is_fenced {
            true.put(bytes);
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let leaders = Leaders::read(bytes)?;
        let objects = if bytes.is_empty() { Objects::default() } else { Objects::read(bytes)? };
        let is_fenced = !bytes.is_empty() && bool::read(bytes)?;
        Ok(Self { leaders, objects, is_fenced })
    }
}

impl Command {
    /// Encodes the command as a proposal for the Raft group.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }
}

impl Epochs {
    /// Applies a command. Returns whether it has taken effect.
    ///
    /// # Errors
    /// Fails if the bytes are not a command that this release supports. The state is then unchanged, and this node must
    /// stop, because the other nodes have applied the command.
    pub fn apply(&mut self, command: &[u8]) -> Result<bool, Malformed> {
        Ok(match decode(command)? {
            _ if self.is_fenced => false,
            Command::Fence {} => {
                self.is_fenced = true;
                true
            }
            Command::Begin { leaders } => {
                leaders.0.iter().filter(|(key, next)| self.begin(**key, next)).count() > 0
            }
            Command::Establish { epochs } => {
                epochs.iter().filter(|(key, epoch)| self.establish(**key, **epoch)).count() > 0
            }
            Command::RemoveLog { log } => {
                let partitions = PartitionKey { log, partition: PartitionId::ZERO }
                    ..=PartitionKey { log, partition: PartitionId::MAX };
                self.objects.forget(log);
                self.leaders.0.extract_if(partitions, |_, _| true).count() > 0
            }
            Command::SetObjects { partition, epoch, low, objects } => {
                let counts = self.get(partition).is_some_and(|current| current.epoch == epoch);
                counts && self.objects.change(partition, low, &objects)
            }
        })
    }

    /// Starts an epoch if it directly follows the current one. Returns whether it was started.
    fn begin(&mut self, key: PartitionKey, next: &Leadership) -> bool {
        next.after(self.get(key)).map(|next| self.leaders.0.insert(key, next)).is_some()
    }

    /// Drops the earlier quorum sets if `epoch` is still current. Returns whether any were dropped.
    fn establish(&mut self, key: PartitionKey, epoch: Epoch) -> bool {
        let next = self.get(key).and_then(|current| current.established(epoch));
        next.map(|next| self.leaders.0.insert(key, next)).is_some()
    }

    /// Returns whether the state is final.
    #[must_use]
    pub const fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// Makes `survivor` the only replica of every partition, after the other nodes were permanently lost. The resulting
    /// epochs have no live leader.
    ///
    /// `placed` lists all partitions of the Raft group. The list is needed because the survivor may have followed a
    /// partition's first epoch even though the partition is missing from this state.
    pub fn keep_only(&mut self, survivor: NodeId, placed: impl IntoIterator<Item = PartitionKey>) {
        for key in placed {
            let epoch = Epoch::ZERO;
            let low = Offset::ZERO;
            let unled =
                Leadership { epoch, leader: survivor, incarnation: 0, quorums: Vec::new(), low };
            self.leaders.0.entry(key).or_insert(unled);
        }
        for leadership in self.leaders.0.values_mut() {
            leadership.epoch = Epoch::new(leadership.epoch.get() + RECOVERY_EPOCHS);
            leadership.leader = survivor;
            leadership.incarnation = 0;
            leadership.quorums = vec![Quorum { replicas: vec![survivor], writes: 1 }];
        }
    }

    /// Returns the leadership of a partition, or `None` if it has never had a leader.
    #[must_use]
    pub fn get(&self, partition: PartitionKey) -> Option<&Leadership> {
        self.leaders.0.get(&partition)
    }

    /// Returns a partition's objects in the object store, or `None` if its replicas have never agreed on any.
    #[must_use]
    pub fn objects(&self, partition: PartitionKey) -> Option<&AgreedObjects> {
        self.objects.get(partition)
    }

    /// Returns all partitions that have or had a leader, in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionKey, &Leadership)> {
        self.leaders.0.iter().map(|(key, leadership)| (*key, leadership))
    }

    /// Returns the current and the desired state of these partitions.
    pub fn with_desired<'a>(
        &'a self,
        desired: &'a BTreeMap<PartitionKey, DesiredReplication>,
    ) -> impl Iterator<Item = Partition<'a>> {
        desired.iter().map(|(key, desired)| Partition {
            key: *key,
            desired,
            current: self.get(*key),
        })
    }

    /// Encodes the whole state for a snapshot.
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes the state from a snapshot.
    ///
    /// # Errors
    /// Fails if the bytes are not a snapshot that this release supports.
    pub fn restore(state: &[u8]) -> Result<Self, Malformed> {
        decode(state)
    }
}

impl Encoded for Leaders {
    fn put(&self, bytes: &mut Vec<u8>) {
        let mut terms = BTreeMap::<_, BTreeMap<PartitionKey, Epoch>>::new();
        let mut lows = BTreeMap::new();
        for (key, leadership) in &self.0 {
            let Leadership { epoch, leader, incarnation, quorums, low } = leadership;
            terms.entry((*leader, *incarnation, quorums)).or_default().insert(*key, *epoch);
            lows.extend((*low > Offset::ZERO).then_some((*key, *low)));
        }
        u32::try_from(terms.len())
            .expect("there are no more distinct terms than partitions")
            .put(bytes);
        for ((leader, incarnation, quorums), epochs) in terms {
            leader.put(bytes);
            incarnation.put(bytes);
            quorums.put(bytes);
            epochs.put(bytes);
        }
        lows.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let mut leaders = BTreeMap::new();
        for _ in 0..u32::read(bytes)? {
            let leader = NodeId::read(bytes)?;
            let incarnation = u64::read(bytes)?;
            let quorums = Vec::<Quorum>::read(bytes)?;
            if quorums.is_empty() {
                return Err(Malformed::Field("a list of quorum sets"));
            }
            let epochs = BTreeMap::<PartitionKey, Epoch>::read(bytes)?;
            leaders.extend(epochs.into_iter().map(|(key, epoch)| {
                let quorums = quorums.clone();
                let low = Offset::ZERO;
                (key, Leadership { epoch, leader, incarnation, quorums, low })
            }));
        }
        for (key, low) in BTreeMap::<PartitionKey, Offset>::read(bytes)? {
            let leadership = leaders.get_mut(&key);
            leadership.ok_or(Malformed::Field("a low watermark"))?.low = low;
        }
        Ok(Self(leaders))
    }
}

impl Encoded for Leadership {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.epoch.put(bytes);
        self.leader.put(bytes);
        self.incarnation.put(bytes);
        self.low.put(bytes);
        self.quorums.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let epoch = Epoch::read(bytes)?;
        let leader = NodeId::read(bytes)?;
        let incarnation = u64::read(bytes)?;
        let low = Offset::read(bytes)?;
        let quorums = Some(Vec::read(bytes)?).filter(|sets| !sets.is_empty());
        let quorums = quorums.ok_or(Malformed::Field("a list of quorum sets"))?;
        Ok(Self { epoch, leader, incarnation, quorums, low })
    }
}

impl Encoded for Quorum {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.replicas.put(bytes);
        u32::try_from(self.writes)
            .expect("the write quorum is at most the number of replicas")
            .put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let quorum = Self { replicas: Vec::read(bytes)?, writes: u32::read(bytes)? as usize };
        if quorum.is_valid() { Ok(quorum) } else { Err(Malformed::Field("a quorum set")) }
    }
}

#[cfg(test)]
mod tests;
