//! Measures memory and checksum throughput of one CPU, on the runtime's core and with data that is already in memory.

use std::hint::black_box;
use std::time::Duration;

use pyralog_runtime::time;

use super::{Sample, per_second};

/// The size of a large buffer in bytes, which equals a full batch. It roughly fits the L2 cache of a server CPU.
pub(super) const LARGE_BYTES: usize = 1 << 20;
/// The size of a small buffer in bytes, which equals a record.
pub(super) const SMALL_BYTES: usize = 1 << 10;
/// The size of each fresh allocation in bytes. Above 32 MiB, the allocator always requests new memory from the kernel.
pub(super) const FRESH_BYTES: usize = 128 << 20;
/// The page size in bytes. The measurement touches one byte per page.
const PAGE_BYTES: usize = 4 << 10;
/// The bytes processed between two clock reads.
const STRIDE_BYTES: usize = 4 << 20;

/// Returns the throughput of `work` in bytes per second. Each call of `work` processes `piece` bytes.
fn rate(slice: Duration, piece: usize, mut work: impl FnMut()) -> f64 {
    let times = (STRIDE_BYTES / piece).max(1);
    let (began, mut total) = (time::now(), 0);
    loop {
        for _ in 0..times {
            work();
        }
        total += (times * piece) as u64;
        let elapsed = time::now().since(began);
        if elapsed >= slice {
            return per_second(total, elapsed);
        }
    }
}

/// Measures the throughput of copying a large buffer.
pub(super) fn copy(slice: Duration) -> Sample {
    let (from, mut to) = (vec![7_u8; LARGE_BYTES], vec![0_u8; LARGE_BYTES]);
    Sample::rate(rate(slice, LARGE_BYTES, || {
        to.copy_from_slice(black_box(&from));
        black_box(&mut to);
    }))
}

/// Measures the throughput of first touching newly mapped memory. The time to free the memory is excluded.
pub(super) fn touch(slice: Duration) -> Sample {
    let (mut touched, mut total) = (Duration::ZERO, 0);
    while touched < slice {
        let mut memory = vec![0_u8; FRESH_BYTES];
        let began = time::now();
        for page in memory.chunks_mut(PAGE_BYTES) {
            page[0] = 1;
        }
        black_box(&mut memory);
        touched += time::now().since(began);
        total += FRESH_BYTES as u64;
    }
    Sample::rate(per_second(total, touched))
}

/// Measures CRC32C throughput on large buffers, with small buffers as the secondary value.
pub(super) fn crc32c(slice: Duration) -> Sample {
    hashed(slice, |bytes| {
        black_box(crc32c::crc32c(bytes));
    })
}

/// Measures BLAKE3 throughput on large buffers, with small buffers as the secondary value.
pub(super) fn blake3(slice: Duration) -> Sample {
    hashed(slice, |bytes| {
        black_box(blake3::hash(bytes));
    })
}

fn hashed(slice: Duration, hash: impl Fn(&[u8])) -> Sample {
    let bytes = vec![7_u8; LARGE_BYTES];
    let value = rate(slice / 2, LARGE_BYTES, || hash(black_box(&bytes)));
    let small = rate(slice / 2, SMALL_BYTES, || hash(black_box(&bytes[..SMALL_BYTES])));
    Sample { variant_value: Some(small), ..Sample::rate(value) }
}
