//! Who leads which partition: what the nodes of a group agree on.
//!
//! Every partition of the group has an epoch, which has one leader. The next epoch begins with a command that names its number, and
//! it counts only behind the epoch that counts now: so of two nodes that both believe to coordinate the group, only one can begin
//! an epoch, and no epoch has two leaders. The records of an epoch are not in here; its leader sends them to the replicas.
//!
//! An epoch has a list of quorum sets. Usually it is one. When replicas or their write quorum change, the sets of before stay in
//! the list until the new replicas have what was final: as long as a set is in the list, records may be final because a write
//! quorum of that set has them, so the next leader is chosen only when replicas of each set have been asked.

mod objects;

use std::collections::BTreeMap;

use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId};
use pyralog_log::manifest::RemoteSegment;
use pyralog_log::tier::AgreedObjects;

use crate::ids::{NodeId, PartitionKey};
use crate::limits::{QUORUM_SETS_MAX, REPLICAS_MAX};
use crate::quorum::Quorum;
use crate::raft::Malformed;
use crate::raft::encoding::{Encoded, decode, encode, encode_variants};
use objects::Objects;

/// Epochs that a recovery skips. A replica may have followed epochs that its node's member of the group has not received, and rejects
/// older ones. At the fastest lasting rate of failovers, one in five seconds, this covers days.
const RECOVERY_EPOCHS: u64 = 1 << 16;

/// Who leads an epoch of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The epoch. Zero: no node has led the partition yet.
    pub epoch: Epoch,
    /// The node that leads it.
    pub leader: NodeId,
    /// The life of that node: a process that was started later does not lead this epoch.
    pub life: u64,
    /// The sets of replicas that may hold what is final: at least one, the newest last. It is the one that counts once the epoch is
    /// established.
    pub quorums: Vec<Quorum>,
    /// Records before it were removed, which the leader did not know when the epoch began; zero if it did.
    pub low: Offset,
}

/// A change of [`Epochs`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Begins epochs. Each counts only if it is the one after the epoch that counts now. Its quorum sets are added to those of
    /// that epoch.
    Begin {
        /// The partitions and who leads them.
        leaders: Leaders,
    },
    /// Of these epochs, the newest quorum set has everything that is final, and the leader counts no other: the earlier sets are
    /// dropped.
    Establish {
        /// The epochs.
        epochs: BTreeMap<PartitionKey, Epoch>,
    },
    /// Forgets the partitions of a log that was deleted.
    Forget {
        /// The log.
        log: LogId,
    },
    /// Changes what a partition has in the object store, if the epoch counts now.
    Store {
        /// The partition.
        partition: PartitionKey,
        /// The epoch of the leader that wants it.
        epoch: Epoch,
        /// The records before it are removed.
        low: Offset,
        /// Objects that were uploaded.
        objects: Vec<RemoteSegment>,
    },
}

/// What a command has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// Partitions whose [`Leadership`] is another one.
    pub leaders: Vec<PartitionKey>,
    /// A partition that has other objects.
    pub objects: Option<PartitionKey>,
}

/// Partitions and who leads them. Its encoding names each distinct leader and list of quorum sets once, and no low watermark that is
/// zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leaders(pub BTreeMap<PartitionKey, Leadership>);

/// The state of a group. The same on all its nodes after the same commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Epochs {
    leaders: Leaders,
    objects: Objects,
}

encode_variants!(Command {
    1 => Begin { leaders },
    2 => Establish { epochs },
    3 => Forget { log },
    4 => Store { partition, epoch, low, objects }
});

/// Objects are left out where there are none.
impl Encoded for Epochs {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.leaders.put(bytes);
        if !self.objects.is_empty() {
            self.objects.put(bytes);
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let leaders = Leaders::read(bytes)?;
        let objects = if bytes.is_empty() { Objects::default() } else { Objects::read(bytes)? };
        Ok(Self { leaders, objects })
    }
}

impl Command {
    /// What goes through the Raft group.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }
}

impl Epochs {
    /// Applies a command.
    ///
    /// # Errors
    /// If the bytes are no command that this release knows. Nothing has changed, and this node must not go on: the others have
    /// applied it.
    pub fn apply(&mut self, command: &[u8]) -> Result<Changed, Malformed> {
        let leaders = match decode(command)? {
            Command::Begin { leaders } => {
                let begun = leaders.0.into_iter().filter(|(key, next)| self.begin(*key, next));
                begun.map(|(key, _)| key).collect()
            }
            Command::Establish { epochs } => {
                let established =
                    epochs.into_iter().filter(|(key, epoch)| self.establish(*key, *epoch));
                established.map(|(key, _)| key).collect()
            }
            Command::Forget { log } => {
                let partitions = PartitionKey { log, partition: PartitionId::ZERO }
                    ..=PartitionKey { log, partition: PartitionId::MAX };
                self.objects.forget(log);
                self.leaders.0.extract_if(partitions, |_, _| true).map(|(key, _)| key).collect()
            }
            Command::Store { partition, epoch, low, objects } => {
                let counts = self.get(partition).is_some_and(|current| current.epoch == epoch);
                let is_changed = counts && self.objects.change(partition, low, &objects);
                let objects = is_changed.then_some(partition);
                return Ok(Changed { leaders: Vec::new(), objects });
            }
        };
        Ok(Changed { leaders, objects: None })
    }

    /// Begins an epoch, if it is the next one.
    fn begin(&mut self, key: PartitionKey, next: &Leadership) -> bool {
        let current = self.leaders.0.get(&key);
        let (epoch, mut quorums) = current
            .map_or_else(Default::default, |current| (current.epoch, current.quorums.clone()));
        quorums.retain(|quorum| !next.quorums.contains(quorum));
        quorums.extend_from_slice(&next.quorums);
        let counts = epoch.next() == Some(next.epoch) && quorums.len() <= QUORUM_SETS_MAX;
        if counts {
            self.leaders.0.insert(key, Leadership { quorums, ..next.clone() });
        }
        counts
    }

    /// Drops the quorum sets of before, if the epoch still counts.
    fn establish(&mut self, key: PartitionKey, epoch: Epoch) -> bool {
        let current = self.leaders.0.get_mut(&key).filter(|current| current.epoch == epoch);
        let earlier = current.map_or(0, |current| {
            let earlier = current.quorums.len() - 1;
            current.quorums.drain(..earlier).count()
        });
        earlier > 0
    }

    /// Makes `survivor` the only replica of every partition, after the other nodes were lost for good. The epochs have no living leader.
    ///
    /// `placed` are all partitions of the group. The survivor may have followed the first epoch of one without having received it here.
    pub fn keep_only(&mut self, survivor: NodeId, placed: impl IntoIterator<Item = PartitionKey>) {
        for key in placed {
            let (epoch, low) = (Epoch::ZERO, Offset::ZERO);
            let unled = Leadership { epoch, leader: survivor, life: 0, quorums: Vec::new(), low };
            self.leaders.0.entry(key).or_insert(unled);
        }
        for leadership in self.leaders.0.values_mut() {
            leadership.epoch = Epoch::new(leadership.epoch.get() + RECOVERY_EPOCHS);
            (leadership.leader, leadership.life) = (survivor, 0);
            leadership.quorums = vec![Quorum { replicas: vec![survivor], writes: 1 }];
        }
    }

    /// Who leads a partition; `None` if no node ever did.
    #[must_use]
    pub fn get(&self, partition: PartitionKey) -> Option<&Leadership> {
        self.leaders.0.get(&partition)
    }

    /// What a partition has in the object store; `None` if its replicas never agreed on anything.
    #[must_use]
    pub fn objects(&self, partition: PartitionKey) -> Option<&AgreedObjects> {
        self.objects.get(partition)
    }

    /// The partitions that have or had something in the object store, in order.
    pub fn stored(&self) -> impl Iterator<Item = (PartitionKey, &AgreedObjects)> {
        self.objects.iter()
    }

    /// All partitions that a node leads or led, in order.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionKey, &Leadership)> {
        self.leaders.0.iter().map(|(key, leadership)| (*key, leadership))
    }

    /// The whole state, for a snapshot.
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        encode(self)
    }

    /// The state of a snapshot.
    ///
    /// # Errors
    /// If the bytes are none that this release knows.
    pub fn restore(state: &[u8]) -> Result<Self, Malformed> {
        decode(state)
    }
}

/// Who leads, and the quorum sets: what many partitions have in common.
type Terms = (NodeId, u64, Vec<Quorum>);

impl Encoded for Leaders {
    fn put(&self, bytes: &mut Vec<u8>) {
        let mut terms = BTreeMap::<_, BTreeMap<PartitionKey, Epoch>>::new();
        let mut lows = BTreeMap::new();
        for (key, leadership) in &self.0 {
            let Leadership { epoch, leader, life, quorums, low } = leadership;
            terms.entry((*leader, *life, quorums)).or_default().insert(*key, *epoch);
            lows.extend((*low > Offset::ZERO).then_some((*key, *low)));
        }
        u32::try_from(terms.len()).expect("fewer than partitions").put(bytes);
        for ((leader, life, quorums), epochs) in terms {
            leader.put(bytes);
            life.put(bytes);
            quorums.put(bytes);
            epochs.put(bytes);
        }
        lows.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let mut leaders = BTreeMap::new();
        for _ in 0..u32::read(bytes)? {
            let (leader, life, quorums): Terms =
                (NodeId::read(bytes)?, u64::read(bytes)?, Vec::read(bytes)?);
            if quorums.is_empty() {
                return Err(Malformed::Field("a list of quorum sets"));
            }
            let epochs = BTreeMap::<PartitionKey, Epoch>::read(bytes)?;
            leaders.extend(epochs.into_iter().map(|(key, epoch)| {
                let (quorums, low) = (quorums.clone(), Offset::ZERO);
                (key, Leadership { epoch, leader, life, quorums, low })
            }));
        }
        for (key, low) in BTreeMap::<PartitionKey, Offset>::read(bytes)? {
            let leadership = leaders.get_mut(&key);
            leadership.ok_or(Malformed::Field("a low watermark"))?.low = low;
        }
        Ok(Self(leaders))
    }
}

impl Encoded for Quorum {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.replicas.put(bytes);
        u32::try_from(self.writes).expect("at most as many as replicas").put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let replicas = Vec::read(bytes)?;
        let writes = u32::read(bytes)? as usize;
        let is_rising = replicas.is_sorted_by(|left: &NodeId, right| left < right);
        if !is_rising || replicas.len() > REPLICAS_MAX || !(1..=replicas.len()).contains(&writes) {
            return Err(Malformed::Field("a quorum set"));
        }
        Ok(Self { replicas, writes })
    }
}

#[cfg(test)]
mod tests;
