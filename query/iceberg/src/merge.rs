//! Selects the data files that a commit rewrites.
//!
//! A file is *small* if it has less than half of the target size. The writer closes a file early only at the end of its input, so a
//! rewrite of adjacent files yields at most one small file.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::limits::{LOG_FILE_BYTES, MERGE_FILES_MIN, TABLE_FILE_BYTES};
use crate::{DataFile, Extent};

/// Returns groups of small files of a log, each of which should become one file. A group has adjacent files of one partition and one
/// period, in ascending order.
///
/// A file is merged once the newer small files have twice its rows. Both the number of small files and the number of times that a
/// row is rewritten therefore grow logarithmically.
pub fn plan_merges<'f>(files: impl Iterator<Item = &'f DataFile>) -> Vec<Vec<&'f DataFile>> {
    let mut partitions = BTreeMap::<_, BTreeMap<u64, &DataFile>>::new();
    for file in files {
        if let Extent::Offsets(partition, offsets) = &file.extent {
            partitions.entry((*partition, file.period)).or_default().insert(offsets.start, file);
        }
    }
    let mut groups = Vec::new();
    for files in partitions.into_values() {
        let files: Vec<_> = files.into_values().collect();
        let mut runs = files.rsplit(|file| file.bytes >= LOG_FILE_BYTES / 2);
        let mut newest = runs.next().unwrap_or_default();
        // A run before a large file no longer grows.
        groups.extend(runs.filter(|run| run.len() > 1).map(<[_]>::to_vec));
        let mut rows: u64 = newest.iter().map(|file| file.rows).sum();
        while newest.len() >= MERGE_FILES_MIN {
            if 3 * newest[0].rows <= rows {
                groups.push(newest.to_vec());
                break;
            }
            (rows, newest) = (rows - newest[0].rows, &newest[1..]);
        }
    }
    groups
}

/// Returns the runs of a table's files that must be rewritten, as ranges of indexes. `files` is in key order, and `changed` has the
/// indexes of the files with changed rows. A run includes its small neighbors, which merges them.
#[must_use]
pub fn plan_rewrites(files: &[&DataFile], changed: &BTreeSet<usize>) -> Vec<Range<usize>> {
    let is_small =
        |index: usize| files.get(index).is_some_and(|it| it.bytes < TABLE_FILE_BYTES / 2);
    let mut runs = Vec::<Range<usize>>::new();
    for &index in changed {
        let start = index.checked_sub(1).filter(|it| is_small(*it)).unwrap_or(index);
        let end = index + 1 + usize::from(is_small(index + 1));
        match runs.last_mut() {
            Some(last) if start <= last.end => last.end = end,
            _ => runs.push(start..end),
        }
    }
    runs
}
