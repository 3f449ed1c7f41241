//! Decodes version 1 of the Blosc container, the default compressor of Zarr 2.
//!
//! ```text
//! | version | codec version | flags | element size | decoded size: u32 | block size: u32 | encoded size: u32 |      little-endian
//! | offset of each block: u32 | blocks |
//! ```
//!
//! A block is shuffled, and is then one stream, or one stream for each byte of an element. A stream is its length as a `u32` and its
//! compressed bytes. A stream that compression would not shorten is stored as it is.

use flate2::bufread::ZlibDecoder;

use crate::codec::read_at_most;

const HEADER_BYTES: usize = 16;

const BYTE_SHUFFLE: u8 = 0x01;
const UNCOMPRESSED: u8 = 0x02;
const BIT_SHUFFLE: u8 = 0x04;
const RESERVED: u8 = 0x08;
const UNSPLIT: u8 = 0x10;

/// Returns the decoded bytes, or `None` if the container is corrupt or they would exceed `bytes_max`.
pub(crate) fn decode(bytes: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let number = |at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize);
    let &[1 | 2, _, flags, width @ 1..=u8::MAX] = bytes.first_chunk()? else { return None };
    let (width, len, block_len) = (usize::from(width), number(4)?, number(8)?);
    if len > bytes_max || number(12)? != bytes.len() || flags & RESERVED != 0 {
        return None;
    }
    if flags & UNCOMPRESSED != 0 {
        return Some(&bytes[HEADER_BYTES..]).filter(|it| it.len() == len).map(<[u8]>::to_vec);
    }
    // Writers before the flag `UNSPLIT` decided by these sizes alone.
    let is_split = flags & UNSPLIT == 0 && width <= 16 && block_len / width >= 128;
    if block_len == 0 || is_split && block_len % width != 0 {
        return None;
    }
    let (mut decoded, mut shuffled) = (vec![0; len], vec![0; block_len.min(len)]);
    // Blocks that share their bytes could make the work quadratic.
    let mut unread = bytes.len();
    for (index, block) in decoded.chunks_mut(block_len).enumerate() {
        let stream_len =
            if is_split && block.len() == block_len { block_len / width } else { block.len() };
        let (shuffled, mut at) = (&mut shuffled[..block.len()], number(HEADER_BYTES + 4 * index)?);
        for stream in shuffled.chunks_mut(stream_len) {
            let compressed = bytes.get(at + 4..)?.get(..number(at)?)?;
            (at, unread) = (at + 4 + compressed.len(), unread.checked_sub(compressed.len())?);
            decompress(flags >> 5, compressed, stream)?;
        }
        if flags & BYTE_SHUFFLE != 0 {
            unshuffle(shuffled, width, block);
        } else if flags & BIT_SHUFFLE != 0 && (block.len() / width).is_multiple_of(8) {
            unshuffle_bits(shuffled, width, block);
        } else {
            block.copy_from_slice(shuffled);
        }
    }
    Some(decoded)
}

/// Reverses the byte shuffle. Bytes after the last whole element are not shuffled.
pub(crate) fn unshuffle(shuffled: &[u8], width: usize, elements: &mut [u8]) {
    let count = shuffled.len() / width;
    for (byte, plane) in shuffled[..count * width].chunks(count.max(1)).enumerate() {
        elements[byte..].iter_mut().step_by(width).zip(plane).for_each(|(to, from)| *to = *from);
    }
    elements[count * width..].copy_from_slice(&shuffled[count * width..]);
}

/// Reverses the bit shuffle, which stores a row with one bit of every element for each bit of an element.
fn unshuffle_bits(shuffled: &[u8], width: usize, elements: &mut [u8]) {
    let row_len = shuffled.len() / width / 8;
    for (column, group) in elements.chunks_exact_mut(8 * width).enumerate() {
        for byte in 0..width {
            let mut bits = u64::from_le_bytes(std::array::from_fn(|bit| {
                shuffled[(8 * byte + bit) * row_len + column]
            }));
            // Transposes the 8 by 8 bits, by exchanging squares of 1, 2 and 4 bits across the diagonal.
            for (distance, mask) in
                [(7, 0x00AA_00AA_00AA_00AA), (14, 0x0000_CCCC_0000_CCCC), (28, 0xF0F0_F0F0)]
            {
                let different = (bits ^ (bits >> distance)) & mask;
                bits ^= different ^ (different << distance);
            }
            group[byte..]
                .iter_mut()
                .step_by(width)
                .zip(bits.to_le_bytes())
                .for_each(|(to, from)| *to = from);
        }
    }
    elements[row_len * 8 * width..].copy_from_slice(&shuffled[row_len * 8 * width..]);
}

/// Fills `stream` exactly.
fn decompress(codec: u8, compressed: &[u8], stream: &mut [u8]) -> Option<()> {
    let copy = |from: &[u8], to: &mut [u8]| {
        to[..from.len()].copy_from_slice(from);
        from.len()
    };
    let len = match codec {
        _ if compressed.len() == stream.len() => copy(compressed, stream),
        0 => blosclz(compressed, stream)?,
        1 => lz4_flex::block::decompress_into(compressed, stream).ok()?,
        2 => snap::raw::Decoder::new().decompress(compressed, stream).ok()?,
        3 => copy(&read_at_most(ZlibDecoder::new(compressed), stream.len())?, stream),
        4 => zstd::bulk::decompress_to_buffer(compressed, stream).ok()?,
        _ => return None,
    };
    (len == stream.len()).then_some(())
}

/// Decodes Blosc's own variant of LZ77, and returns the length of the result.
///
/// The upper three bits of a control byte are 0 for a run of literals, or else the length of a match, where 7 is continued in further
/// bytes. The lower five are the number of literals, or the upper bits of the distance, whose greatest value is continued in two bytes.
fn blosclz(compressed: &[u8], out: &mut [u8]) -> Option<usize> {
    let (mut input, mut end) = (compressed.iter(), 0);
    let mut next = || input.next().copied();
    let mut control = usize::from(next()? & 31);
    loop {
        let (kind, low) = (control >> 5, control & 31);
        if kind == 0 {
            for byte in out.get_mut(end..=end + low)? {
                *byte = next()?;
            }
            end += low + 1;
        } else {
            let (mut len, mut is_continued) = (kind + 2, kind == 7);
            while is_continued {
                let more = next()?;
                (len, is_continued) = (len + usize::from(more), more == u8::MAX);
            }
            let mut distance = (low << 8) + usize::from(next()?) + 1;
            if distance == 1 << 13 {
                distance += usize::from(u16::from_be_bytes([next()?, next()?]));
            }
            let window = out.get_mut(end.checked_sub(distance)?..end + len)?;
            (0..len).for_each(|at| window[distance + at] = window[at]);
            end += len;
        }
        let Some(byte) = next() else { return Some(end) };
        control = byte.into();
    }
}
