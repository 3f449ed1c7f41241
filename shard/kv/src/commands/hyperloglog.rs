//! `HyperLogLog` sketches, which estimate the number of distinct elements with a standard error of 0.81 %.
//!
//! A sketch is a string in the encoding of Redis, so `GET` and `SET` copy it between the two servers:
//!
//! ```text
//! 0 "HYLL" | 4 encoding | 5 unused | 8 cached count u64, stale if its top bit is set | 16 registers
//! dense (0):   16,384 registers of 6 bits, least significant bit first
//! sparse (1):  00llllll: l + 1 zeros | 01llllll llllllll: l + 1 zeros | 1vvvvvll: l + 1 registers of value v + 1
//! ```

use super::strings::change;
use super::{ALL, Command, CommandResult, FIRST, grows, reads};
use crate::arguments::{Args, CommandError, exceed, truncate_to_integer};
use crate::limits::{SKETCHES_MAX, WAITING_BYTES_MAX};
use crate::owner::CommandContext;
use crate::table::{Expiry, Table};

pub(super) const COMMANDS: &[Command] = &[
    grows("pfadd", -2, FIRST, add),
    reads("pfcount", -2, ALL, count),
    grows("pfmerge", -2, ALL, merge),
];

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The largest register value that a hash can produce.
const RANK_MAX: usize = 65 - INDEX_BITS as usize;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
/// The size above which a sketch becomes dense. It is the default of `hll-sparse-max-bytes` in Redis.
const SPARSE_BYTES_MAX: usize = 3000;
const ENCODING_AT: usize = 4;
const COUNT_AT: usize = 8;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The flag, in the last byte of the header, that marks the cached count as stale.
const STALE: u8 = 0x80;
const EMPTY: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7F\xFF";
const CORRUPT: CommandError = CommandError::of("INVALIDOBJ Corrupted HLL object detected");

/// Returns the sketch at `key`, after checking its header.
fn sketch<'t>(table: &'t mut Table, key: &[u8]) -> Result<Option<&'t [u8]>, CommandError> {
    let Some(text) = table.text(key)? else { return Ok(None) };
    match (text.strip_prefix(b"HYLL"), text.len()) {
        (Some([DENSE, ..]), DENSE_BYTES) | (Some([SPARSE, ..]), HEADER_BYTES..) => Ok(Some(text)),
        _ => Err(CommandError::of("WRONGTYPE Key is not a valid HyperLogLog string value.")),
    }
}

fn store(call: &mut CommandContext<'_>, key: &[u8], mut sketch: Vec<u8>) {
    sketch[HEADER_BYTES - 1] |= STALE;
    change(call, "pfadd", key, &sketch);
}

fn add(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let old = sketch(call.table, words[1])?;
    let (is_new, old) = (old.is_none(), old.unwrap_or(EMPTY));
    let updates = words[2..].iter().map(|element| register_of(element));
    let new = if old[ENCODING_AT] == DENSE {
        let mut new = None;
        for (index, rank) in updates {
            if dense_register(new.as_deref().unwrap_or(old), index) < rank {
                set_dense_register(new.get_or_insert_with(|| old.to_vec()), index, rank);
            }
        }
        new
    } else {
        let (mut registers, mut has_changed) = (vec![0; REGISTERS], is_new);
        merge_into(&mut registers, old)?;
        for (index, rank) in updates {
            has_changed |= registers[index] < rank;
            registers[index] = registers[index].max(rank);
        }
        has_changed.then(|| {
            encode_sparse(old, &registers).unwrap_or_else(|| encode_dense(old, &registers))
        })
    };
    call.out.integer(new.is_some());
    if let Some(new) = new {
        store(call, words[1], new);
    }
    Ok(())
}

/// Returns the registers of the union of the sketches at `keys`, and whether any of the sketches is dense.
fn union(table: &mut Table, keys: Args<'_>) -> Result<(Vec<u8>, bool), CommandError> {
    if keys.len() > SKETCHES_MAX {
        return exceed(format_args!("a command combines at most {SKETCHES_MAX} HyperLogLog keys"));
    }
    let (mut registers, mut has_dense) = (vec![0; REGISTERS], false);
    for key in keys {
        let sketch = sketch(table, key)?.unwrap_or(EMPTY);
        has_dense |= sketch[ENCODING_AT] == DENSE;
        merge_into(&mut registers, sketch)?;
    }
    Ok((registers, has_dense))
}

fn count(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let [_, key] = words else {
        call.out.integer(estimate(&union(call.table, &words[1..])?.0));
        return Ok(());
    };
    let may_cache = call.asked.may_write
        && !call.table.is_frozen
        && call.table.journal.waiting_bytes <= WAITING_BYTES_MAX;
    let sketch = sketch(call.table, key)?.unwrap_or(EMPTY);
    let cached = sketch[COUNT_AT..].first_chunk().expect("the header was checked");
    let mut count = i64::from_le_bytes(*cached);
    if sketch[HEADER_BYTES - 1] & STALE > 0 {
        let mut registers = vec![0; REGISTERS];
        merge_into(&mut registers, sketch)?;
        count = estimate(&registers);
        if may_cache {
            let new = [&sketch[..COUNT_AT], &count.to_le_bytes(), &sketch[HEADER_BYTES..]].concat();
            call.table.set(key, &new, Expiry::Keep);
        }
    }
    call.out.integer(count);
    Ok(())
}

fn merge(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let (registers, has_dense) = union(call.table, &words[1..])?;
    let old = sketch(call.table, words[1])?.unwrap_or(EMPTY);
    let sparse = if has_dense { None } else { encode_sparse(old, &registers) };
    let new = sparse.unwrap_or_else(|| encode_dense(old, &registers));
    store(call, words[1], new);
    call.out.ok();
    Ok(())
}

fn dense_register(sketch: &[u8], index: usize) -> u8 {
    let (at, shift) = (HEADER_BYTES + index * 6 / 8, index * 6 % 8);
    let high = if shift > 2 { sketch[at + 1] << (8 - shift) } else { 0 };
    (sketch[at] >> shift | high) & 63
}

fn set_dense_register(sketch: &mut [u8], index: usize, value: u8) {
    let (at, shift) = (HEADER_BYTES + index * 6 / 8, index * 6 % 8);
    sketch[at] = sketch[at] & !(63 << shift) | value << shift;
    if shift > 2 {
        sketch[at + 1] = sketch[at + 1] & !(63 >> (8 - shift)) | value >> (8 - shift);
    }
}

/// Raises each register to its value in `sketch`.
fn merge_into(mut registers: &mut [u8], sketch: &[u8]) -> CommandResult {
    if sketch[ENCODING_AT] == DENSE {
        for (index, register) in registers.iter_mut().enumerate() {
            *register = dense_register(sketch, index).max(*register);
        }
        return Ok(());
    }
    let mut codes = sketch[HEADER_BYTES..].iter().copied();
    while let Some(code) = codes.next() {
        let (value, last) = match code {
            ..0x40 => (0, usize::from(code)),
            0x40..0x80 => {
                (0, usize::from(code & 63) << 8 | usize::from(codes.next().ok_or(CORRUPT)?))
            }
            _ => ((code >> 2 & 31) + 1, usize::from(code & 3)),
        };
        let run = registers.split_off_mut(..=last).ok_or(CORRUPT)?;
        if value > 0 {
            for register in run {
                *register = value.max(*register);
            }
        }
    }
    if registers.is_empty() { Ok(()) } else { Err(CORRUPT) }
}

/// Encodes registers after the header of the sparse sketch `old`. Returns `None` if they need the dense encoding.
fn encode_sparse(old: &[u8], registers: &[u8]) -> Option<Vec<u8>> {
    let mut sketch = old[..HEADER_BYTES].to_vec();
    for run in registers.chunk_by(|one, next| one == next) {
        let [low, high, ..] = (run.len() - 1).to_le_bytes();
        match run[0] {
            0 if run.len() <= 64 => sketch.push(low),
            0 => sketch.extend([0x40 | high, low]),
            value @ ..=32 => sketch.extend(
                run.chunks(4).map(|it| 0x80 | (value - 1) << 2 | (it.len() - 1).to_le_bytes()[0]),
            ),
            _ => return None,
        }
    }
    (sketch.len() <= SPARSE_BYTES_MAX).then_some(sketch)
}

fn encode_dense(old: &[u8], registers: &[u8]) -> Vec<u8> {
    let mut sketch = old[..HEADER_BYTES].to_vec();
    sketch[ENCODING_AT] = DENSE;
    sketch.resize(DENSE_BYTES, 0);
    for (index, value) in registers.iter().enumerate() {
        set_dense_register(&mut sketch, index, *value);
    }
    sketch
}

/// Returns the index of the register that an element updates, and the element's rank.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur_hash(element);
    let [low, high, ..] = hash.to_le_bytes();
    let zeros = (hash >> INDEX_BITS | 1 << (RANK_MAX - 1)).trailing_zeros();
    (usize::from(u16::from_le_bytes([low, high])) % REGISTERS, zeros.to_le_bytes()[0] + 1)
}

/// Computes Austin Appleby's `MurmurHash64A` with the seed that Redis uses.
fn murmur_hash(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xC6A4_A793_5BD1_E995;
    let scramble = |it: u64| (it ^ it >> 47).wrapping_mul(FACTOR);
    let (blocks, tail) = bytes.as_chunks();
    let mut hash = 0xADC8_3B19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for block in blocks {
        hash =
            (hash ^ scramble(u64::from_le_bytes(*block).wrapping_mul(FACTOR))).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let block = tail.iter().rev().fold(0, |block, byte| block << 8 | u64::from(*byte));
        hash = (hash ^ block).wrapping_mul(FACTOR);
    }
    let hash = scramble(hash);
    hash ^ hash >> 47
}

/// Estimates the cardinality with algorithm 6 of Otmar Ertl, "New cardinality estimation algorithms for `HyperLogLog`
/// sketches" (2017).
fn estimate(registers: &[u8]) -> i64 {
    let mut histogram = [0_u32; 64];
    for value in registers {
        histogram[usize::from(*value)] += 1;
    }
    let (histogram, m) = (histogram.map(f64::from), f64::from(1_u32 << INDEX_BITS));
    let saturated = m * tau(1.0 - histogram[RANK_MAX] / m);
    let sum =
        histogram[1..RANK_MAX].iter().rev().fold(saturated, |sum, it| f64::midpoint(sum, *it));
    let alpha = 0.5 / std::f64::consts::LN_2;
    truncate_to_integer((alpha * m * m / (sum + m * sigma(histogram[0] / m))).round())
}

/// Computes the correction for empty registers, which make up the fraction `x`.
fn sigma(mut x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }
    let (mut sum, mut weight) = (x, 1.0);
    // The terms vanish within 25 iterations, because `x` is at most 1 - 2^-14.
    for _ in 0..32 {
        x *= x;
        (sum, weight) = (sum + x * weight, 2.0 * weight);
    }
    sum
}

/// Computes the correction for saturated registers, which make up the fraction `1 - x`.
fn tau(mut x: f64) -> f64 {
    let (mut sum, mut weight) = (1.0 - x, 1.0);
    for _ in 0..f64::MANTISSA_DIGITS {
        (x, weight) = (x.sqrt(), weight / 2.0);
        sum -= (1.0 - x) * (1.0 - x) * weight;
    }
    sum / 3.0
}
