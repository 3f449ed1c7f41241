//! The building blocks of Redis's RDB format: lengths, strings, listpacks and the checksum.

use pyralog_wire::resp;

use crate::arguments::{CommandError, exceed};
use crate::limits::RESTORE_BYTES_MAX;

pub(super) const MALFORMED: CommandError = CommandError::of("ERR Bad data format");
/// The number of bytes that a decoded element counts as, in addition to its length.
const ELEMENT_BYTES: usize = 64;
const LISTPACK_HEADER_BYTES: usize = 6;
const LISTPACK_END: u8 = 0xFF;

pub(super) type Decoded<T> = Result<T, CommandError>;

/// Decodes a payload, and limits the total size of the decoded data.
pub(super) struct RdbReader<'p> {
    pub(super) rest: &'p [u8],
    decoded_bytes: usize,
    /// Whether all nodes support paged values.
    pub(super) is_upgraded: bool,
}

/// Encodes a payload.
#[derive(Default)]
pub(super) struct RdbWriter(pub(super) Vec<u8>);

/// Encodes a listpack, which is a compact sequence of strings and integers.
#[derive(Default)]
pub(super) struct ListpackWriter {
    pub(super) entries: Vec<u8>,
    count: usize,
}

fn take<'b>(bytes: &mut &'b [u8], len: usize) -> Decoded<&'b [u8]> {
    bytes.split_off(..len).ok_or(MALFORMED)
}

fn take_byte(bytes: &mut &[u8]) -> Decoded<u8> {
    bytes.split_off_first().copied().ok_or(MALFORMED)
}

/// Reads a little-endian signed integer of 1 to 8 bytes.
fn take_signed(bytes: &mut &[u8], len: usize) -> Decoded<i64> {
    let mut word = [0; 8];
    word[8 - len..].copy_from_slice(take(bytes, len)?);
    Ok(i64::from_le_bytes(word) >> (64 - 8 * len))
}

fn to_size(number: impl TryInto<usize>) -> Decoded<usize> {
    number.try_into().or(Err(MALFORMED))
}

/// Parses a listpack entry that must be an integer.
pub(super) fn entry_integer(entry: Option<Vec<u8>>) -> Decoded<i64> {
    entry.and_then(|entry| resp::integer(&entry)).ok_or(MALFORMED)
}

/// Returns the size of the trailer that repeats the length of a listpack entry.
fn trailer_bytes(len: usize) -> usize {
    1 + [128, 16_383, 2_097_151, 268_435_455].into_iter().filter(|least| len >= *least).count()
}

impl<'p> RdbReader<'p> {
    pub(super) fn new(rest: &'p [u8], is_upgraded: bool) -> Self {
        Self { rest, decoded_bytes: 0, is_upgraded }
    }

    pub(super) fn decoded_bytes(&self) -> usize {
        self.decoded_bytes
    }

    /// Counts a decoded element of `len` bytes against the limit.
    pub(super) fn charge(&mut self, len: usize) -> Decoded<()> {
        self.decoded_bytes = self.decoded_bytes.saturating_add(len).saturating_add(ELEMENT_BYTES);
        if self.decoded_bytes > RESTORE_BYTES_MAX {
            return exceed(format_args!(
                "a restored value must not exceed {RESTORE_BYTES_MAX} bytes"
            ));
        }
        Ok(())
    }

    pub(super) fn array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        take(&mut self.rest, N)?.try_into().or(Err(MALFORMED))
    }

    pub(super) fn length(&mut self) -> Decoded<u64> {
        match take_byte(&mut self.rest)? {
            first @ ..0x40 => Ok(first.into()),
            first @ 0x40..0x80 => {
                Ok(u16::from_be_bytes([first & 63, take_byte(&mut self.rest)?]).into())
            }
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => Ok(u64::from_be_bytes(self.array()?)),
            _ => Err(MALFORMED),
        }
    }

    /// Reads a count, and then that many items.
    pub(super) fn counted<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Decoded<T>,
    ) -> Decoded<Vec<T>> {
        (0..self.length()?).map(|_| item(self)).collect()
    }

    /// Reads a string, which is stored as it is, as an integer, or compressed.
    pub(super) fn string(&mut self) -> Decoded<Vec<u8>> {
        let [kind @ 0xC0..=0xC3, rest @ ..] = self.rest else {
            let len = to_size(self.length()?)?;
            let text = take(&mut self.rest, len)?;
            return self.charge(len).map(|()| text.to_vec());
        };
        self.rest = rest;
        if *kind < 0xC3 {
            self.charge(0)?;
            return Ok(take_signed(&mut self.rest, 1 << (kind & 3))?.to_string().into_bytes());
        }
        let (compressed_len, len) = (to_size(self.length()?)?, to_size(self.length()?)?);
        self.charge(len)?;
        decompress_lzf(take(&mut self.rest, compressed_len)?, len)
    }

    /// Reads a string that contains a set of integers. Returns them as text.
    pub(super) fn intset(&mut self) -> Decoded<Vec<Vec<u8>>> {
        let bytes = &mut &self.string()?[..];
        let (width, count) = (to_size(take_signed(bytes, 4)?)?, to_size(take_signed(bytes, 4)?)?);
        if !matches!(width, 2 | 4 | 8) || width * count != bytes.len() {
            return Err(MALFORMED);
        }
        let member =
            |_| self.charge(0).and(take_signed(bytes, width)).map(|it| it.to_string().into_bytes());
        (0..count).map(member).collect()
    }

    /// Reads a string that contains a listpack. Returns its entries, with integers as text.
    pub(super) fn listpack(&mut self) -> Decoded<Vec<Vec<u8>>> {
        let (listpack, mut entries) = (self.string()?, Vec::new());
        let bytes = &mut listpack.get(LISTPACK_HEADER_BYTES..).ok_or(MALFORMED)?;
        while *bytes != [LISTPACK_END] {
            let before = bytes.len();
            let entry = take_listpack_entry(bytes)?;
            take(bytes, trailer_bytes(before - bytes.len()))?;
            self.charge(0)?;
            entries.push(entry);
        }
        Ok(entries)
    }
}

fn take_listpack_entry(bytes: &mut &[u8]) -> Decoded<Vec<u8>> {
    let text = |number: i64| Ok(number.to_string().into_bytes());
    let len = match take_byte(bytes)? {
        first @ ..0x80 => return text(first.into()),
        first @ 0x80..0xC0 => usize::from(first & 63),
        // The shifts extend the sign of a 13-bit integer.
        first @ 0xC0..0xE0 => {
            return text((i16::from_be_bytes([first, take_byte(bytes)?]) << 3 >> 3).into());
        }
        first @ 0xE0..0xF0 => u16::from_be_bytes([first & 15, take_byte(bytes)?]).into(),
        0xF0 => to_size(take_signed(bytes, 4)?)?,
        first @ 0xF1..=0xF4 => {
            return text(take_signed(bytes, [2, 3, 4, 8][usize::from(first - 0xF1)])?);
        }
        _ => return Err(MALFORMED),
    };
    take(bytes, len).map(<[u8]>::to_vec)
}

/// Decompresses Marc Lehmann's LZF format, which consists of literal runs and references to earlier output.
fn decompress_lzf(mut input: &[u8], len: usize) -> Decoded<Vec<u8>> {
    let mut output = Vec::new();
    while output.len() < len {
        let control = usize::from(take_byte(&mut input)?);
        if control < 32 {
            output.extend_from_slice(take(&mut input, control + 1)?);
            continue;
        }
        let extra = if control >> 5 == 7 { take_byte(&mut input)? } else { 0 };
        let distance = ((control & 31) << 8) + usize::from(take_byte(&mut input)?) + 1;
        let start = output.len().checked_sub(distance).ok_or(MALFORMED)?;
        // A reference may overlap the bytes that it produces.
        for at in start..start + (control >> 5) + usize::from(extra) + 2 {
            output.push(output[at]);
        }
    }
    if output.len() == len && input.is_empty() { Ok(output) } else { Err(MALFORMED) }
}

impl RdbWriter {
    pub(super) fn length(&mut self, len: u64) {
        let bytes = len.to_be_bytes();
        match len {
            ..0x40 => self.0.push(bytes[7]),
            0x40..0x4000 => self.0.extend([0x40 | bytes[6], bytes[7]]),
            0x4000..0x1_0000_0000 => self.0.extend([0x80].iter().chain(&bytes[4..])),
            _ => self.0.extend([0x81].iter().chain(&bytes)),
        }
    }

    pub(super) fn count(&mut self, count: usize) {
        self.length(count as u64);
    }

    pub(super) fn string(&mut self, text: &[u8]) {
        self.count(text.len());
        self.0.extend_from_slice(text);
    }
}

impl ListpackWriter {
    pub(super) fn integer(&mut self, number: i64) {
        let bytes = number.to_le_bytes();
        if (0..0x80).contains(&number) {
            self.push(&bytes[..1], &[]);
        } else {
            self.push(&[0xF4], &bytes);
        }
    }

    pub(super) fn string(&mut self, text: &[u8]) {
        let [a, b, c, d, ..] = text.len().to_le_bytes();
        if text.len() < 64 {
            self.push(&[0x80 | a], text);
        } else {
            self.push(&[0xF0, a, b, c, d], text);
        }
    }

    fn push(&mut self, head: &[u8], body: &[u8]) {
        let len = head.len() + body.len();
        let groups = trailer_bytes(len);
        let group = |at: usize| {
            (len >> (7 * (groups - 1 - at))).to_le_bytes()[0] & 0x7F | u8::from(at > 0) << 7
        };
        self.entries.extend(head.iter().chain(body).copied().chain((0..groups).map(group)));
        self.count += 1;
    }

    /// Returns a listpack that has the entries of `self`, followed by the entries of `more`.
    pub(super) fn finish_with(&self, more: &Self) -> Vec<u8> {
        let len = LISTPACK_HEADER_BYTES + self.entries.len() + more.entries.len() + 1;
        let count = u16::try_from(self.count + more.count).unwrap_or(u16::MAX).to_le_bytes();
        [&len.to_le_bytes()[..4], &count, &self.entries, &more.entries, &[LISTPACK_END]].concat()
    }
}

/// Computes CRC-64/REDIS.
pub(super) fn checksum(bytes: &[u8]) -> u64 {
    static TABLE: std::sync::LazyLock<[u64; 256]> = std::sync::LazyLock::new(|| {
        let step = |crc: u64, _| (crc >> 1) ^ ((crc & 1) * 0x95AC_9329_AC4B_C9B5);
        std::array::from_fn(|byte| (0..8).fold(byte as u64, step))
    });
    let table = &*TABLE;
    bytes.iter().fold(0, |crc, byte| table[usize::from(crc.to_le_bytes()[0] ^ byte)] ^ crc >> 8)
}
