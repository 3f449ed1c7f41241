//! The object keys of a segment.

use crate::ids::{Epoch, LogId, Offset, PartitionId};
use crate::manifest::RemoteSegment;

/// Returns the key prefix of a log's objects.
pub(super) fn log_prefix(cluster: u64, log: LogId) -> String {
    format!("{cluster:016x}/{log}/")
}

/// Returns the object keys for a segment that a manifest lists, and for that segment's index. It is meant for external
/// tools that inspect the object store.
#[must_use]
pub fn object_keys(
    cluster: u64,
    log: LogId,
    partition: PartitionId,
    remote: &RemoteSegment,
) -> [String; 2] {
    let prefix = format!("{}{partition}/", log_prefix(cluster, log));
    let name = ObjectName::of(remote);
    [name.segment(&prefix), name.index(&prefix)]
}

/// The name of a segment in the object store, relative to its partition's prefix. It includes the epoch of the
/// uploading leader, so a deletion by one leader can never hit an object that a later leader uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ObjectName {
    pub(crate) base: Offset,
    pub(crate) end: Offset,
    pub(crate) generation: u64,
    /// The epoch of the uploading leader, or zero if the partition was not replicated.
    pub(crate) epoch: Epoch,
}

impl ObjectName {
    pub(crate) const fn of(remote: &RemoteSegment) -> Self {
        let RemoteSegment { base, end, generation, epoch, .. } = *remote;
        Self { base, end, generation, epoch }
    }

    /// Returns the name that the segment and its index share, without the extension.
    fn stem(&self) -> String {
        let Self { base, end, generation, epoch } = self;
        let stem = format!("{base:020}-{end:020}-{generation:016x}");
        if *epoch == Epoch::ZERO { stem } else { format!("{stem}-{epoch}") }
    }

    /// Returns the key of the segment object.
    pub(crate) fn segment(&self, prefix: &str) -> String {
        format!("{prefix}{}.seg", self.stem())
    }

    /// Returns the key of the index object.
    pub(crate) fn index(&self, prefix: &str) -> String {
        format!("{prefix}{}.idx", self.stem())
    }

    /// Parses the segment name from a key under `prefix`. The key may belong to the segment or its index. In a
    /// directory store, it may also belong to a staging file left by an interrupted upload. Returns `None` for objects
    /// that Pyralog did not create.
    pub(crate) fn parse(prefix: &str, key: &str) -> Option<Self> {
        let name = key.strip_prefix(prefix)?;
        let name = name.split_once('#').map_or(name, |(name, _)| name);
        let stem = name.strip_suffix(".seg").or_else(|| name.strip_suffix(".idx"))?;
        let mut parts = stem.split('-');
        let (base, end, generation) = (parts.next()?, parts.next()?, parts.next()?);
        let epoch = parts.next().map_or(Some(0), |epoch| epoch.parse().ok())?;
        let name = Self {
            base: Offset::new(base.parse().ok()?),
            end: Offset::new(end.parse().ok()?),
            generation: u64::from_str_radix(generation, 16).ok()?,
            epoch: Epoch::new(epoch),
        };
        (name.stem() == stem).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_come_back_and_nothing_else_is_taken_for_one() {
        let (base, end, prefix) = (Offset::new(7), Offset::new(42), "00000000000000ff/7/1/");
        let name = ObjectName { base, end, generation: 0xabc, epoch: Epoch::ZERO };
        let replicated = ObjectName { epoch: Epoch::new(12), ..name };
        let key = name.segment(prefix);
        assert_eq!(
            key,
            "00000000000000ff/7/1/00000000000000000007-00000000000000000042-0000000000000abc.seg"
        );
        assert_eq!(replicated.segment(prefix), key.replace(".seg", "-12.seg"));
        for name in [name, replicated] {
            let key = name.segment(prefix);
            for key in [key.clone(), name.index(prefix), format!("{key}#1")] {
                assert_eq!(ObjectName::parse(prefix, &key), Some(name), "{key}");
            }
        }
        let stem = name.stem();
        for other in ["x.seg".to_owned(), format!("{stem}.keys"), format!("{stem}-0.seg"), stem] {
            assert_eq!(ObjectName::parse(prefix, &format!("{prefix}{other}")), None, "{other}");
        }
        assert_eq!(ObjectName::parse("other/", &key), None);
    }
}
