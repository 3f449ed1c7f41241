//! Divides the records of a scan among servers, so that each reads the chunks that it has copies of.

use std::collections::BTreeSet;

use crate::limits::{CHUNK_RECORDS, UNCOPIED_COST};
use crate::log::PartitionRange;

/// The partitions and first offsets of the chunks of a log that a server has copies of.
pub(super) type CopiedChunks = BTreeSet<(u32, u64)>;

/// Returns the ranges that each server reads, in order. `servers` must not be empty.
pub(super) fn place(
    ranges: &[PartitionRange],
    servers: &[&CopiedChunks],
) -> Vec<Vec<PartitionRange>> {
    let mut chunks = Vec::new();
    for (partition, mut offsets) in ranges.iter().map(PartitionRange::numbers) {
        while !offsets.is_empty() {
            let chunk = offsets.start - offsets.start % CHUNK_RECORDS;
            let holders =
                (0..servers.len()).filter(|it| servers[*it].contains(&(partition, chunk)));
            let end = offsets.end.min(chunk + CHUNK_RECORDS);
            let piece = PartitionRange::new(partition, offsets.start..end);
            chunks.push((holders.collect::<Vec<_>>(), piece));
            offsets.start = end;
        }
    }
    // The end of a log never has a copy, and can cost as much as all its other chunks. Several servers can therefore share a chunk.
    let uncopied: u64 = chunks.iter().filter(|it| it.0.is_empty()).map(|it| it.1.len()).sum();
    let mut pieces = Vec::new();
    for (holders, chunk) in chunks {
        let share = if holders.is_empty() {
            uncopied.div_ceil(servers.len() as u64)
        } else {
            CHUNK_RECORDS
        };
        let (partition, mut offsets) = chunk.numbers();
        while !offsets.is_empty() {
            let end = offsets.end.min(offsets.start + share);
            pieces.push((holders.clone(), PartitionRange::new(partition, offsets.start..end)));
            offsets.start = end;
        }
    }
    // The pieces without a choice come first, and then the expensive ones. The others even out the loads.
    pieces.sort_by_key(|(holders, _)| (holders.len() != 1, holders.len()));
    let (mut placed, mut loads) = (vec![Vec::new(); servers.len()], vec![0; servers.len()]);
    for (holders, piece) in pieces {
        let (candidates, cost) = match holders[..] {
            [] => ((0..servers.len()).collect(), UNCOPIED_COST),
            _ => (holders, 1),
        };
        let server = candidates.into_iter().min_by_key(|it| loads[*it]).expect("there is a server");
        loads[server] += cost * piece.len();
        placed[server].push(piece);
    }
    for pieces in &mut placed {
        pieces.sort_by_key(|it| (it.partition, it.offsets.start));
    }
    placed
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    fn chunks(numbers: impl IntoIterator<Item = u64>) -> CopiedChunks {
        numbers.into_iter().map(|it| (0, it * CHUNK_RECORDS)).collect()
    }

    #[test]
    fn a_chunk_goes_to_the_least_loaded_server_that_has_its_copy() {
        let placed = |servers: [CopiedChunks; 2]| -> Vec<Vec<u64>> {
            let all = place(&[PartitionRange::new(0, 0..4 * CHUNK_RECORDS)], &servers.each_ref());
            let number = |it: &PartitionRange| it.offsets.start.get() / CHUNK_RECORDS;
            all.iter().map(|pieces| pieces.iter().map(number).collect()).collect()
        };
        assert_eq!(placed([chunks([]), chunks([])]), [[0, 2], [1, 3]]);
        assert_eq!(placed([chunks(0..4), chunks([0, 1])]), [[2, 3], [0, 1]]);
        assert_eq!(placed([chunks(0..2), chunks([])]), [vec![0, 1, 3], vec![2]]);
        assert_eq!(placed([chunks(0..3), chunks(0..3)]), [vec![0, 2, 3], vec![1, 3]]);
    }

    quickcheck! {
        fn each_record_is_placed_once(start: u16, length: u16, copied: Vec<Vec<u8>>) -> bool {
            let offsets = u64::from(start) * 7..(u64::from(start) + u64::from(length)) * 7;
            let copied = copied.iter().map(|it| chunks(it.iter().map(|it| u64::from(it % 16))));
            let servers: Vec<_> = copied.chain([chunks([])]).collect();
            let range = PartitionRange::new(0, offsets.clone());
            let mut pieces = place(&[range], &servers.iter().collect::<Vec<_>>()).concat();
            pieces.sort_by_key(|it| it.offsets.start);
            let extend = |end, it: &PartitionRange| {
                (it.offsets.start.get() == end).then_some(it.offsets.end.get())
            };
            pieces.iter().try_fold(offsets.start, extend) == Some(offsets.end)
        }
    }
}
