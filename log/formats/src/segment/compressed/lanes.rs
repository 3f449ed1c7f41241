//! Sorts the 64-byte cells of a block into lanes of similar content, and compresses each lane as one Zstandard frame.
//!
//! Headers, columns and padding all start at a cell. In their own lanes, they do not interrupt the text of the records.

use crate::batch::{ALIGNMENT, BATCH_MAGIC, Codec, MARK_MAGIC, codec};
use crate::layout::u32_at;

type Cell = [u8; ALIGNMENT];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// One code for each cell, followed by the content of a cell that has mostly zeros.
    Codes,
    Text,
    /// The differences in a column of ascending 32-bit numbers.
    Steps,
    Marks,
    /// The first halves of batch headers.
    Owners,
    /// The second halves.
    Producers,
}

/// Each lane with the size of its elements. The first bytes of all elements are stored first, then the second bytes, and so on.
const LANES: [(Lane, usize); 6] = [
    (Lane::Codes, 1),
    (Lane::Text, 1),
    (Lane::Steps, 4),
    (Lane::Marks, ALIGNMENT),
    (Lane::Owners, ALIGNMENT),
    (Lane::Producers, ALIGNMENT),
];

/// The codes of cells: for `Codes` and `Text`, 65 each, which give the length without trailing zeros, and then one for each other lane.
const LENGTHS: usize = ALIGNMENT + 1;

/// Appends the compressed form of whole cells to `out`.
pub(super) fn compress(block: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let mut lanes = <[Vec<u8>; LANES.len()]>::default();
    lanes[Lane::Text as usize].reserve(block.len());
    let (mut lane, mut last) = (Lane::Text, 0);
    for cell in block.as_chunks::<ALIGNMENT>().0 {
        let (own, len) = classify(cell, lane);
        lane = own;
        let code = match lane {
            Lane::Codes | Lane::Text => lane as usize * LENGTHS + len,
            _ => 2 * LENGTHS + lane as usize,
        };
        lanes[Lane::Codes as usize].push(code.try_into().ok()?);
        if lane == Lane::Steps {
            let steps = numbers(cell).map(|it| it.wrapping_sub(std::mem::replace(&mut last, it)));
            lanes[lane as usize].extend(steps.flat_map(u32::to_le_bytes));
        } else {
            lanes[lane as usize].extend_from_slice(&cell[..len]);
        }
    }
    let mut compressor = codec::Compressor::default();
    for (lane, (_, width)) in lanes.into_iter().zip(LANES) {
        let (plain, start) = (transposed(lane, |len| (len / width, width)), out.len());
        out.extend([0; 8]);
        if !compressor.compress(Codec::Zstd, &plain, out) {
            out.extend_from_slice(&plain);
        }
        let [plain_len, stored_len] = [plain.len(), out.len() - start - 8].map(u32::try_from);
        out[start..][..8].copy_from_slice(
            [plain_len.ok()?.to_le_bytes(), stored_len.ok()?.to_le_bytes()].as_flattened(),
        );
    }
    Some(())
}

/// Reverses [`compress`] for a block of `len` bytes.
pub(super) fn decompress(mut stored: &[u8], len: usize) -> Option<Vec<u8>> {
    let (mut lanes, mut decompressor) = (Vec::new(), codec::Decompressor::default());
    for (_, width) in LANES {
        let (lengths, rest) = stored.split_first_chunk::<8>()?;
        let [plain_len, stored_len] = [0, 4].map(|at| u32_at(lengths, at) as usize);
        let frame;
        (frame, stored) = rest.split_at_checked(stored_len).filter(|_| plain_len <= 2 * len)?;
        let mut plain = vec![0; plain_len];
        if stored_len == plain_len {
            plain.copy_from_slice(frame);
        } else {
            decompressor.decompress(Codec::Zstd, frame, &mut plain).ok()?;
        }
        lanes.push(transposed(plain, |len| (width, len / width)));
    }
    let mut lanes: Vec<&[u8]> = lanes.iter().map(Vec::as_slice).collect();
    let (mut block, mut last) = (vec![0; len], 0_u32);
    for cell in block.as_chunks_mut::<ALIGNMENT>().0 {
        let code = usize::from(*lanes[Lane::Codes as usize].split_off_first()?);
        let (lane, len) = code
            .checked_sub(2 * LENGTHS)
            .map_or((code / LENGTHS, code % LENGTHS), |lane| (lane, ALIGNMENT));
        cell[..len].copy_from_slice(lanes.get_mut(lane)?.split_off(..len)?);
        if lane == Lane::Steps as usize {
            for number in cell.as_chunks_mut::<4>().0 {
                last = last.wrapping_add(u32::from_le_bytes(*number));
                *number = last.to_le_bytes();
            }
        }
    }
    Some(block)
}

/// Returns the lane of a cell that follows one of the lane `before`, and the number of its bytes to store.
fn classify(cell: &Cell, before: Lane) -> (Lane, usize) {
    let lane = match u32_at(cell, 0) {
        _ if before == Lane::Owners => Lane::Producers,
        BATCH_MAGIC => Lane::Owners,
        MARK_MAGIC => Lane::Marks,
        first if first < u32_at(cell, ALIGNMENT - 4) && numbers(cell).is_sorted() => Lane::Steps,
        _ if cell[ALIGNMENT - 1] != 0 => Lane::Text,
        _ => {
            let len = cell.iter().rposition(|it| *it != 0).map_or(0, |last| last + 1);
            let zeros: usize = cell[..len].iter().map(|it| usize::from(*it == 0)).sum();
            return (if 2 * zeros >= len { Lane::Codes } else { Lane::Text }, len);
        }
    };
    (lane, ALIGNMENT)
}

fn numbers(cell: &Cell) -> impl Iterator<Item = u32> {
    cell.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it))
}

/// Transposes a matrix of bytes. `shape` derives the numbers of its rows and columns from its size.
fn transposed(matrix: Vec<u8>, shape: impl Fn(usize) -> (usize, usize)) -> Vec<u8> {
    let (rows, columns) = shape(matrix.len());
    if rows <= 1 || columns <= 1 {
        return matrix;
    }
    let mut result = vec![0; matrix.len()];
    for (row, bytes) in matrix.chunks_exact(columns).enumerate().take(rows) {
        result[row..].iter_mut().step_by(rows).zip(bytes).for_each(|(to, from)| *to = *from);
    }
    result
}
