//! Builds a map from entries that may be in any order and may contain duplicate keys.

use super::writer::{BuildError, Entry, Writer};
use super::{ATTEMPTS_MAX, Header, Mode, hash, partition_bits, partition_of};
use crate::limits::KEY_BYTES_MAX;

/// The rule for combining several values of one key. It is applied as a left fold over the values, which are ordered by
/// source and then by insertion order within each source.
///
/// Values are plain numbers such as offsets, positions and counts. There are no reducers for structured values, such as
/// appending, merging documents, or selecting by an embedded timestamp or priority.
#[derive(Clone, Copy, Debug, Default)]
pub enum Reducer {
    /// Keeps the first value from the lowest-numbered source.
    First,
    /// Keeps the last value from the highest-numbered source. This is the newest value only if sources are numbered
    /// from oldest to newest. For offsets, use [`Self::Max`] to get the newest.
    Last,
    /// Keeps the largest value. For offsets, this is the newest.
    #[default]
    Max,
    /// Keeps the smallest value.
    Min,
    /// Adds the values. The build fails if the sum overflows `u64`.
    Sum,
    /// Fails the build if a key has more than one value, even if the values are equal.
    ErrorOnDuplicate,
    /// Combines the values with an associative function.
    Custom(fn(u64, u64) -> u64),
}

impl Reducer {
    fn reduce(self, first: u64, second: u64) -> Result<u64, BuildError> {
        match self {
            Self::First => Ok(first),
            Self::Last => Ok(second),
            Self::Max => Ok(first.max(second)),
            Self::Min => Ok(first.min(second)),
            Self::Sum => first.checked_add(second).ok_or(BuildError::Overflow),
            Self::ErrorOnDuplicate => Err(BuildError::Duplicate { first, second }),
            Self::Custom(reduce) => Ok(reduce(first, second)),
        }
    }
}

/// Options for building a map.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether slots store whole keys or only their hashes.
    pub mode: Mode,
    /// The rule for combining several values of one key. In fingerprint mode, keys with the same hash count as one key.
    pub reducer: Reducer,
    /// The hash seed, which must be secret if the keys are untrusted. If two keys of an exact map have the same hash,
    /// the next seed is tried.
    pub seed: u64,
    /// The minimum number of partitions. It is rounded up to a power of two, and raised if the keys need more.
    pub partitions_min: u32,
    /// Opaque bytes that the creator uses to identify the file.
    pub tag: [u8; 32],
    /// The maximum memory for buffered entries, in bytes. Each entry, including duplicates, takes 40 bytes, plus its
    /// key in exact mode. The output file and two partitions need additional memory.
    pub bytes_max: usize,
}

impl Options {
    /// Returns the default options for `mode`: keep the largest value of each key, use a zero seed and tag, and buffer
    /// at most 64 MiB.
    #[must_use]
    pub const fn new(mode: Mode) -> Self {
        let (reducer, bytes_max) = (Reducer::Max, 64 << 20);
        Self { mode, reducer, seed: 0, partitions_min: 1, tag: [0; 32], bytes_max }
    }
}

/// An entry that the builder has buffered.
#[derive(Clone, Copy, Debug)]
struct BufferedEntry {
    hash: u64,
    value: u64,
    /// The start of the key in the builder's key buffer, in exact mode.
    key_start: usize,
    key_len: u32,
    source: u32,
    /// The index of the entry among all pushed entries.
    position: u32,
}

const _: () = assert!(
    size_of::<BufferedEntry>() == 40,
    "the documentation of `Options::bytes_max` states this size"
);

/// Builds a map. The file depends only on the entries of each source and their order within that source.
#[derive(Debug)]
pub struct Builder {
    options: Options,
    pushed: Vec<BufferedEntry>,
    keys: Vec<u8>,
}

impl Builder {
    /// Creates an empty builder.
    #[must_use]
    pub const fn new(options: Options) -> Self {
        Self { options, pushed: Vec::new(), keys: Vec::new() }
    }

    /// Adds an entry from `source`. Entries from different sources may be interleaved.
    ///
    /// # Errors
    /// Fails if the key is longer than [`KEY_BYTES_MAX`] or the memory limit is reached. The entry is then not added.
    pub fn push(&mut self, source: u32, key: &[u8], value: u64) -> Result<(), BuildError> {
        let Options { mode, seed, bytes_max, .. } = self.options;
        let key_len = u32::try_from(key.len()).ok().filter(|_| key.len() <= KEY_BYTES_MAX);
        let max = KEY_BYTES_MAX;
        let key_len = key_len.ok_or(BuildError::KeyTooLong { max, found: key.len() })?;
        let kept = if mode == Mode::Exact { key } else { &[] };
        let held =
            (self.pushed.len() + 1) * size_of::<BufferedEntry>() + self.keys.len() + kept.len();
        let position = u32::try_from(self.pushed.len()).ok().filter(|_| held <= bytes_max);
        let position = position.ok_or(BuildError::Full { bytes_max })?;
        let (hash, key_start) = (hash(seed, key), self.keys.len());
        self.keys.extend_from_slice(kept);
        self.pushed.push(BufferedEntry { hash, value, key_start, key_len, source, position });
        Ok(())
    }

    /// Builds the map and returns the contents of its file.
    ///
    /// # Errors
    /// Fails if the reducer fails or no perfect hash function is found.
    pub fn finish(mut self) -> Result<Vec<u8>, BuildError> {
        for attempt in 0..ATTEMPTS_MAX {
            let seed = self.options.seed.wrapping_add(u64::from(attempt));
            if attempt > 0 {
                self.hash_again(seed);
            }
            self.sort();
            if !self.has_collision() {
                self.reduce()?;
                return self.write(seed);
            }
        }
        Err(BuildError::NoFunction)
    }

    fn key<'a>(keys: &'a [u8], pushed: &BufferedEntry) -> &'a [u8] {
        // Fingerprint mode stores no keys, so all entries with the same hash compare as equal.
        keys.get(pushed.key_start..pushed.key_start + pushed.key_len as usize).unwrap_or_default()
    }

    fn hash_again(&mut self, seed: u64) {
        for pushed in &mut self.pushed {
            pushed.hash = hash(seed, Self::key(&self.keys, pushed));
        }
    }

    fn sort(&mut self) {
        let order = |one: &BufferedEntry, other: &BufferedEntry| {
            let keys = || Self::key(&self.keys, one).cmp(Self::key(&self.keys, other));
            let rank = |pushed: &BufferedEntry| (pushed.source, pushed.position);
            one.hash.cmp(&other.hash).then_with(keys).then_with(|| rank(one).cmp(&rank(other)))
        };
        self.pushed.sort_unstable_by(order);
    }

    /// Returns whether two different keys have the same hash.
    fn has_collision(&self) -> bool {
        self.pushed.windows(2).any(|pair| {
            let keys = || Self::key(&self.keys, &pair[0]) != Self::key(&self.keys, &pair[1]);
            pair[0].hash == pair[1].hash && keys()
        })
    }

    /// Reduces the values of each key to a single value.
    fn reduce(&mut self) -> Result<(), BuildError> {
        let (reducer, mut result) = (self.options.reducer, Ok(()));
        self.pushed.dedup_by(|second, first| {
            let same = first.hash == second.hash;
            if same {
                match reducer.reduce(first.value, second.value) {
                    Ok(value) => first.value = value,
                    Err(error) => result = Err(error),
                }
            }
            same
        });
        result
    }

    fn write(&self, seed: u64) -> Result<Vec<u8>, BuildError> {
        let Options { mode, partitions_min, tag, .. } = self.options;
        let wanted = partition_bits(u64::from(partitions_min) * super::PARTITION_KEYS);
        let partition_bits = partition_bits(self.pushed.len() as u64).max(wanted);
        let mut out = Vec::new();
        let mut writer = Writer::begin(Header { mode, partition_bits, seed, tag }, &mut out);
        let (mut entries, mut rest) = (Vec::new(), self.pushed.as_slice());
        for number in 0..1 << partition_bits {
            let ours = |pushed: &BufferedEntry| partition_of(pushed.hash, partition_bits) == number;
            let (these, others) = rest.split_at(rest.partition_point(ours));
            rest = others;
            entries.clear();
            entries.extend(these.iter().map(|pushed| Entry {
                hash: pushed.hash,
                key: Self::key(&self.keys, pushed),
                value: pushed.value,
            }));
            writer.partition(&entries, &mut out)?;
        }
        writer.finish(&mut out);
        Ok(out)
    }
}
