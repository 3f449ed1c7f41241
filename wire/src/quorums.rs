//! The quorums of a log: its number of replicas (N), its write quorum (W) and its read quorum (R). Also its
//! replication mode.
//!
//! N and W are part of the log's placement. R is a property of the log that also names the N and W for which it was
//! chosen, and it applies only to those. Otherwise a later change of N or W, such as one by a Kafka client, could
//! silently weaken quorum reads. The default R needs no property.

use crate::limits::REPLICAS_MAX;
use crate::message::LogProperty;

/// The number of replicas of each partition of a log, and the sizes of its quorums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorums {
    /// N, the number of replicas.
    pub replicas: u32,
    /// W, the number of replicas that must have a record before it is acknowledged.
    pub writes: u32,
    /// R, the number of replicas that a quorum read consults.
    pub reads: u32,
}

impl Quorums {
    /// The name of the property that stores a read quorum. Its value has the form `N/W/R`.
    pub const PROPERTY: &str = "pyralog.quorums";

    /// Returns quorums with the default R, which is the smallest for which quorum reads are always current. Those R
    /// replicas intersect every write quorum, and every set of replicas that can seal an epoch.
    #[must_use]
    pub fn new(replicas: u32, writes: u32) -> Self {
        Self {
            replicas,
            writes,
            reads: writes.max(replicas.saturating_sub(writes).saturating_add(1)),
        }
    }

    /// Returns the default quorums, in which both W and R are a majority.
    #[must_use]
    pub fn majority(replicas: u32) -> Self {
        Self::new(replicas, replicas / 2 + 1)
    }

    /// Returns the quorums of a log with this N, this W and these properties.
    #[must_use]
    pub fn of_log(replicas: u32, writes: u32, properties: &[LogProperty]) -> Self {
        let stored = properties.iter().find(|it| it.name == Self::PROPERTY);
        let stored = stored.and_then(|it| Self::from_property(&it.value));
        let applies = |it: &Self| (it.replicas, it.writes) == (replicas, writes);
        stored.filter(applies).unwrap_or_else(|| Self::new(replicas, writes))
    }

    /// Parses a value of [`Self::PROPERTY`]. Returns `None` unless it describes valid quorums.
    #[must_use]
    pub fn from_property(value: &str) -> Option<Self> {
        let mut numbers = value.splitn(3, '/').map(|it| it.parse().ok());
        let (replicas, writes, reads) = (numbers.next()??, numbers.next()??, numbers.next()??);
        Some(Self { replicas, writes, reads }).filter(|it| it.is_valid())
    }

    /// Returns the value of [`Self::PROPERTY`], or `None` if R is the default.
    #[must_use]
    pub fn to_property(self) -> Option<String> {
        let Self { replicas, writes, reads } = self;
        (self != Self::new(replicas, writes)).then(|| format!("{replicas}/{writes}/{reads}"))
    }

    /// Returns whether W and R are between 1 and N, and N is at most [`REPLICAS_MAX`].
    #[must_use]
    pub fn is_valid(self) -> bool {
        let fits = |size| (1..=self.replicas).contains(&size);
        self.replicas <= REPLICAS_MAX && fits(self.writes) && fits(self.reads)
    }
}

/// The path on which the records of a log reach its followers. It does not affect the log's guarantees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicationMode {
    /// The leader sends each record to every follower.
    #[default]
    Direct,
    /// The leader sends each record to one follower, and each follower passes it on to the next.
    Chain,
    /// The leader spreads the records over many sets of replicas, called stripes, and prefers those that include itself.
    Copysets,
    /// Like [`Self::Copysets`], but the leader prefers the sets that do not include itself.
    Coordinator,
}

impl ReplicationMode {
    /// The name of the property that stores the mode.
    pub const PROPERTY: &str = "pyralog.replication";

    /// Returns the mode of a log with these properties.
    #[must_use]
    pub fn of_log(properties: &[LogProperty]) -> Self {
        let stored = properties.iter().find(|it| it.name == Self::PROPERTY);
        stored.and_then(|it| Self::from_name(&it.value)).unwrap_or_default()
    }

    /// Returns the mode with this [name](Self::name).
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Direct, Self::Chain, Self::Copysets, Self::Coordinator]
            .into_iter()
            .find(|mode| mode.name() == name)
    }

    /// Returns the name of the mode, which is the value of [`Self::PROPERTY`].
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Chain => "chain",
            Self::Copysets => "copysets",
            Self::Coordinator => "coordinator",
        }
    }

    /// Returns whether the mode spreads the records over stripes. A log gets stripes only when it is created.
    #[must_use]
    pub const fn has_stripes(self) -> bool {
        matches!(self, Self::Copysets | Self::Coordinator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_read_quorum_applies_only_to_the_replicas_and_write_quorum_that_it_names() {
        let value = Quorums { replicas: 3, writes: 3, reads: 1 }.to_property().unwrap();
        let properties = [LogProperty { name: Quorums::PROPERTY.into(), value }];
        let reads = |(replicas, writes)| Quorums::of_log(replicas, writes, &properties).reads;
        assert_eq!([(3, 3), (3, 2), (3, 1), (4, 3), (5, 2)].map(reads), [1, 2, 3, 3, 4]);
        assert_eq!(Quorums::majority(4).to_property(), None);
        for invalid in ["", "3/2", "3/2/0", "3/2/4", "3/4/1", "8/1/1", "3/2/1/1"] {
            assert_eq!(Quorums::from_property(invalid), None, "{invalid}");
        }
    }
}
