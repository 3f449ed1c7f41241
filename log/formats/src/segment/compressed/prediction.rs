//! Replaces each field of a commit mark or a batch header with its difference from a prediction.
//!
//! Checksums and stamps do not compress, and a record that arrives alone has 28 bytes of them. Their differences are zero. A wrong
//! prediction only costs space, so any bytes survive the round trip.
//!
//! A prediction reads only what [`add`] has already restored. [`subtract`] takes the same steps in reverse order, and therefore
//! sees the same values.

use crate::batch::header::{
    APPEND_TIME, BASE_CREATE_TIME, BASE_OFFSET, BODY_CRC, BODY_KIND, BODY_LEN, FIRST_SEQUENCE,
    HEADER_CRC, MAX_CREATE_TIME, RECORD_COUNT, SCARAB_BASE, SESSION_ID, UNCOMPRESSED_LEN, VERSION,
};
use crate::batch::{
    ALIGNMENT, BATCH_MAGIC, BodyKind, HEADER_BYTES, MARK_BYTES, MARK_MAGIC, total_len,
};
use crate::layout::{u32_at, u64_at};
use crate::mark::{self, Incarnation, StampKey};
use crate::segment::FilePosition;

/// The position of a field in its item, its width in bytes, and its prediction.
type Field = (usize, usize, fn(&Item<'_>) -> u64);

const BATCH: &[Field] = &[
    (BASE_OFFSET, 8, |it| it.after_previous(BASE_OFFSET)),
    (APPEND_TIME, 8, |it| u64_at(it.previous, APPEND_TIME)),
    (SCARAB_BASE, 8, |it| u64_at(it.previous, SCARAB_BASE)),
    (UNCOMPRESSED_LEN, 4, |it| u32_at(it.bytes, BODY_LEN).into()),
    (BASE_CREATE_TIME, 8, |it| u64_at(it.bytes, APPEND_TIME)),
    (MAX_CREATE_TIME, 8, |it| u64_at(it.bytes, BASE_CREATE_TIME)),
    (FIRST_SEQUENCE, 8, |it| {
        if u64_at(it.bytes, SESSION_ID) == 0 { 0 } else { it.after_previous(FIRST_SEQUENCE) }
    }),
    (KAFKA_LEN, 4, |it| it.kafka_len().map_or(0, |len| (len - 12).swap_bytes().into())),
    (KAFKA_BASE_TIME, 8, |it| it.kafka_time(BASE_CREATE_TIME)),
    (KAFKA_MAX_TIME, 8, |it| it.kafka_time(MAX_CREATE_TIME)),
    // The length of a single record, as a zigzag varint of two bytes.
    (KAFKA_RECORD, 2, |it| {
        let zigzag = it.kafka_len().map_or(0, |len| 2 * u64::from(len - 63));
        if (1 << 7..1 << 14).contains(&zigzag) {
            zigzag & 0x7f | 0x80 | zigzag >> 7 << 8
        } else {
            0
        }
    }),
    (KAFKA_CRC, 4, |it| it.kafka_checksum()),
    (BODY_CRC, 4, |it| it.batch().map_or(0, |batch| checksum(&batch[VERSION..]))),
    (HEADER_CRC, 4, |it| checksum(&it.bytes[BASE_OFFSET..HEADER_BYTES])),
];

const MARK: &[Field] = &[
    (mark::POSITION, 8, |it| it.position.get()),
    (mark::GROUP_LEN, 4, |it| it.group().map(|header| len_of(header) as u64).sum()),
    (mark::BATCHES_CRC, 4, |it| it.group().fold(0, crc32c::crc32c_append).into()),
    (mark::BASE_OFFSET, 8, |it| {
        it.group()
            .next()
            .map_or(it.after_previous(BASE_OFFSET), |header| u64_at(header, BASE_OFFSET))
    }),
    (mark::SYNCED_OFFSET, 8, |it| u64_at(it.bytes, mark::BASE_OFFSET)),
    (mark::TIME, 8, |it| u64_at(it.group().last().unwrap_or(it.previous), APPEND_TIME)),
    (mark::STAMP, 8, |it| {
        it.key.stamp(it.position, Incarnation::new(u32_at(it.bytes, mark::INCARNATION)))
    }),
    (mark::CRC, 4, |it| checksum(&it.bytes[mark::STAMP..MARK_BYTES])),
];

// The positions in a Kafka body. Its numbers are big-endian, and its checksum covers all that follows it.
const KAFKA_LEN: usize = HEADER_BYTES + 8;
const KAFKA_CRC: usize = HEADER_BYTES + 17;
const KAFKA_BASE_TIME: usize = HEADER_BYTES + 27;
const KAFKA_MAX_TIME: usize = HEADER_BYTES + 35;
const KAFKA_RECORD: usize = HEADER_BYTES + 61;

/// A commit mark or a batch, with all that its predictions may read.
struct Item<'a> {
    /// The bytes from the item to the end of the block.
    bytes: &'a [u8],
    /// The header of the preceding batch in the block, or zeros.
    previous: &'a [u8],
    position: FilePosition,
    key: StampKey,
}

/// The place of an item in its block.
struct Place {
    at: usize,
    previous: Option<usize>,
    fields: &'static [Field],
}

/// Replaces the fields in a block, which is at `position` of a segment file, with their differences.
pub(super) fn subtract(block: &mut [u8], position: u64, key: StampKey) {
    for place in places(block).iter().rev() {
        place
            .fields
            .iter()
            .rev()
            .for_each(|field| place.shift(block, (position, key), field, u64::wrapping_sub));
    }
}

/// Reverses [`subtract`].
pub(super) fn add(block: &mut [u8], position: u64, key: StampKey) {
    for place in places(block) {
        place
            .fields
            .iter()
            .for_each(|field| place.shift(block, (position, key), field, u64::wrapping_add));
    }
}

/// Returns the batches and then the marks of a block. Only magics and body lengths decide, and neither has a prediction.
fn places(block: &[u8]) -> Vec<Place> {
    let (mut batches, mut marks, mut at, mut previous) = (Vec::new(), Vec::new(), 0, None);
    while let Some(rest) = block.get(at..).filter(|it| it.len() >= ALIGNMENT) {
        if let Some(header) = batch_header(rest) {
            batches.push(Place { at, previous: previous.replace(at), fields: BATCH });
            at += len_of(header);
        } else {
            marks.extend((u32_at(rest, 0) == MARK_MAGIC).then_some(Place {
                at,
                previous,
                fields: MARK,
            }));
            at += ALIGNMENT;
        }
    }
    batches.append(&mut marks);
    batches
}

impl Place {
    fn shift(
        &self,
        block: &mut [u8],
        (start, key): (u64, StampKey),
        &(at, width, predict): &Field,
        by: fn(u64, u64) -> u64,
    ) {
        let previous = self.previous.map_or(&[0; HEADER_BYTES][..], |it| &block[it..]);
        let position = FilePosition::new(start + self.at as u64);
        let predicted = predict(&Item { bytes: &block[self.at..], previous, position, key });
        // A field that the item lacks has no prediction.
        if predicted != 0 {
            let (field, mut value) = (&mut block[self.at + at..][..width], [0; 8]);
            value[..width].copy_from_slice(field);
            field.copy_from_slice(&by(u64::from_le_bytes(value), predicted).to_le_bytes()[..width]);
        }
    }
}

impl Item<'_> {
    /// Returns the number that follows those of the previous batch's records.
    fn after_previous(&self, first: usize) -> u64 {
        u64_at(self.previous, first).wrapping_add(u32_at(self.previous, RECORD_COUNT).into())
    }

    /// Returns the header and the body, unless the batch continues in the next block.
    fn batch(&self) -> Option<&[u8]> {
        self.bytes.get(..HEADER_BYTES + u32_at(self.bytes, BODY_LEN) as usize)
    }

    /// Returns the length of a Kafka body that is within the block, and fills at least one cell.
    fn kafka_len(&self) -> Option<u32> {
        let batch = self.batch().filter(|it| it[BODY_KIND] == BodyKind::Kafka.code())?;
        (batch.len() >= HEADER_BYTES + ALIGNMENT).then(|| u32_at(batch, BODY_LEN))
    }

    fn kafka_time(&self, own: usize) -> u64 {
        self.kafka_len().map_or(0, |_| (u64_at(self.bytes, own) / 1000).swap_bytes())
    }

    fn kafka_checksum(&self) -> u64 {
        let covered = self
            .batch()
            .filter(|it| it[BODY_KIND] == BodyKind::Kafka.code())
            .and_then(|it| it.get(KAFKA_CRC + 4..));
        covered.map_or(0, |it| crc32c::crc32c(it).swap_bytes().into())
    }

    /// Returns the headers of the batches that follow a mark within the block.
    fn group(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::successors(self.bytes.get(MARK_BYTES..), |rest| {
            rest.get(len_of(batch_header(rest)?)..)
        });
        starts.filter_map(batch_header)
    }
}

fn batch_header(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(..HEADER_BYTES).filter(|it| u32_at(it, 0) == BATCH_MAGIC)
}

fn len_of(header: &[u8]) -> usize {
    total_len(u32_at(header, BODY_LEN))
}

fn checksum(bytes: &[u8]) -> u64 {
    crc32c::crc32c(bytes).into()
}
