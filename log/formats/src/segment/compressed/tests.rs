//! Tests that a compressed file reads like the plain one, whatever it contains.

use std::io::Cursor;

use super::*;
use crate::batch::{BuilderConfig, MARK_BYTES, Owner, Record, RowsBuilder, seal};
use crate::ids::{Epoch, Offset, Timestamp};
use crate::mark::{Incarnation, Mark, MarkFlags};

const HEADER: SegmentHeader = SegmentHeader {
    generation: 0x1234_5678_9abc,
    log: LogId::new(9),
    partition: PartitionId::new(2),
    base_offset: Some(Offset::ZERO),
    epoch: Epoch::new(1),
    created: Timestamp::new(1),
    segment_bytes: 1 << 30,
};

fn lines(count: usize) -> Vec<String> {
    let mut rng = fastrand::Rng::with_seed(1);
    let line = |at| {
        let (path, status) = (
            ["/", "/login", "/api/orders", "/search"][rng.usize(..4)],
            [200, 200, 302, 404][rng.usize(..4)],
        );
        let (user, ms, request) = (rng.u32(..50_000), rng.u32(..900), rng.u64(..));
        format!(
            r#"{{"time":{},"path":"{path}","status":{status},"user":{user},"ms":{ms},"request":"{request:016x}"}}"#,
            1_700_000_000 + at / 50
        )
    };
    (0..count).map(line).collect()
}

/// Returns a segment file in which each write group has one batch.
fn segment(lines: &[String], batch_records: usize) -> Vec<u8> {
    let (mut file, mut rng, mut time) =
        (HEADER.encode(), fastrand::Rng::with_seed(2), 1_700_000_000_000_000);
    for (lines, offset) in lines.chunks(batch_records).zip((0..).step_by(batch_records)) {
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        for line in lines {
            time += rng.i64(100..300);
            builder
                .push(&Record {
                    value: Some(line.as_bytes()),
                    create_time: Timestamp::new(time),
                    ..Record::default()
                })
                .unwrap();
        }
        let (mut batch, offset, now) = (
            builder.finish(None).unwrap(),
            Offset::new(offset),
            Timestamp::new(time + rng.i64(20..60)),
        );
        seal(
            &mut batch,
            Owner { base_offset: offset, epoch: HEADER.epoch, append_time: now, scarab_base: 0 },
        );
        let mark = Mark {
            position: FilePosition::new(file.len() as u64),
            group_len: batch.len().try_into().unwrap(),
            batches_crc: crc32c::crc32c(&batch[..128]),
            base_offset: offset,
            synced_offset: offset,
            incarnation: Incarnation::new(1),
            flags: MarkFlags::NONE,
            time: now,
        };
        file.extend(mark.encode(HEADER.key()));
        file.extend(batch);
    }
    file
}

fn compressed(plain: &[u8]) -> (Vec<u8>, BlockTable) {
    let (mut table, mut blocks) =
        (BlockTable::new(&HEADER, FilePosition::new(plain.len() as u64)), Vec::new());
    for (block, bytes) in plain.chunks(PLAIN_BLOCK_BYTES).enumerate() {
        let stored = table.coder(block).encode(bytes).unwrap();
        table.push(stored.len());
        blocks.extend(stored);
    }
    blocks.resize(blocks.len().next_multiple_of(BLOCK_BYTES), 0);
    let file = [HEADER.encode(), table.encode(), blocks, table.encode()].concat();
    assert_eq!(file.len() as u64, table.file_len());
    (file, table)
}

fn read(file: &[u8], position: usize, len: usize) -> Vec<u8> {
    let mut bytes = vec![7; len];
    let filled =
        SegmentReader::new(Cursor::new(file)).unwrap().read(position as u64, &mut bytes).unwrap();
    bytes.truncate(filled);
    bytes
}

#[test]
fn text_takes_at_most_half_more_than_zstandard_needs_for_its_lines_in_any_batches() {
    let lines = lines(20_000);
    let least = zstd::bulk::compress(lines.join("\n").as_bytes(), 3).unwrap().len();
    for batch_records in [1, 3, 40, 5000] {
        let plain = segment(&lines, batch_records);
        let (file, _) = compressed(&plain);
        assert!(
            2 * file.len() <= 3 * least,
            "batches of {batch_records}: {} bytes against {least}",
            file.len()
        );
        assert!(read(&file, 0, plain.len() + 1) == plain);
    }
}

#[test]
fn any_range_reads_as_in_the_plain_file() {
    let plain = segment(&lines(12_000), 100);
    let (file, _) = compressed(&plain);
    for position in [
        0,
        4097,
        PLAIN_BLOCK_BYTES - 1,
        PLAIN_BLOCK_BYTES,
        plain.len() - 1,
        plain.len(),
        plain.len() + 9,
    ] {
        for len in [0, 2, PLAIN_BLOCK_BYTES + 2] {
            assert!(
                read(&file, position, len) == read(&plain, position, len),
                "{len} at {position}"
            );
        }
    }
}

#[test]
fn corrupt_and_misleading_bytes_survive_the_round_trip() {
    let (plain, mut rng) = (segment(&lines(30), 2), fastrand::Rng::with_seed(3));
    let coder = BlockTable::new(&HEADER, FilePosition::new(plain.len() as u64)).coder(0);
    for _ in 0..300 {
        let mut bytes = plain.clone();
        for _ in 0..rng.usize(1..20) {
            let [from, to] = [(); 2].map(|()| rng.usize(..plain.len() / MARK_BYTES) * MARK_BYTES);
            bytes.copy_within(from..from + rng.usize(..=MARK_BYTES), to);
            bytes[rng.usize(..plain.len())] = rng.u8(..4);
        }
        let mut stored = coder.encode(&bytes).expect("encoding verifies the round trip");
        let at = rng.usize(..stored.len());
        stored[at] ^= 1 << rng.u8(..8);
        assert!(
            coder.decode(&stored).is_none_or(|it| it == bytes),
            "a flip at {at} changed the content"
        );
    }
}

#[test]
fn a_corrupt_block_reads_as_zeros_and_spares_the_others() {
    let mut plain = segment(&lines(12_000), 100);
    let (mut file, table) = compressed(&plain);
    file[narrow(table.stored(1).0) + 100] ^= 1;
    plain[PLAIN_BLOCK_BYTES..2 * PLAIN_BLOCK_BYTES].fill(0);
    assert!(read(&file, 0, plain.len()) == plain);
}

#[test]
fn either_table_is_enough_and_that_of_an_earlier_use_of_the_file_is_ignored() {
    let plain = segment(&lines(100), 10);
    let (file, _) = compressed(&plain);
    for lost in
        [0..FRONT_BYTES, BLOCK_BYTES + 20..BLOCK_BYTES + 21, file.len() - BLOCK_BYTES..file.len()]
    {
        let mut file = file.clone();
        file[lost.clone()].fill(0xaa);
        assert!(read(&file, 0, plain.len()) == plain, "{lost:?}");
    }
    let recycled =
        [&SegmentHeader { generation: 5, ..HEADER }.encode(), &file[SEGMENT_HEADER_BYTES..]]
            .concat();
    assert_eq!(SegmentReader::new(Cursor::new(recycled)).unwrap().table(), None);
}
