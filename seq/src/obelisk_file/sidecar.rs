//! The sidecar: a 64-byte file next to the generation file. It stores an obelisk's settings and a value that the
//! obelisk has reached.
//!
//! A file length has no checksum. After a copy that did not preserve the length, a restore from an old backup, or a
//! manual `truncate`, the file looks valid but would reissue numbers. To detect such a shortened file, the obelisk
//! periodically writes its value (the *bound*) to the sidecar. The sidecar is not a second counter. It does not cover
//! the numbers issued since its last update, and it cannot detect that both files were restored from a backup.
//!
//! ```text
//!   0       8     12        14       15     16      24          32            36      40           64
//!   | magic | crc | version | stride | mode | block | low water | interval ms | zeros | bound ..    |
//!                                                                                     40..48, then zeros
//! ```
//!
//! All fields are little-endian. The stride is stored as its base-2 logarithm. The checksum is CRC-32C over the stored
//! bytes 12..64. Fields that the mode does not use are zero.

use std::time::Duration;

use crate::obelisk::Mode;

/// The size of a sidecar, in bytes.
pub(crate) const SIDECAR_BYTES: usize = 64;

const MAGIC: [u8; 8] = *b"PyrObeli";
const VERSION: u16 = 1;

const CRC: usize = 8;
const VERSION_AT: usize = 12;
const STRIDE: usize = 14;
const MODE: usize = 15;
const BLOCK: usize = 16;
const LOW_WATER: usize = 24;
const INTERVAL_MS: usize = 32;
const BOUND: usize = 40;
const BOUND_END: usize = 48;

/// The contents of a sidecar.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Sidecar {
    /// The number of values per generation, a power of two.
    pub(crate) stride: u64,
    /// The counter's durability mode.
    pub(crate) mode: Mode,
    /// A value that the obelisk has durably reached.
    pub(crate) bound: u64,
}

/// The result of reading a sidecar file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SidecarState {
    /// The file does not exist.
    Missing,
    /// The length, the magic number, the checksum or a field is invalid.
    Corrupt,
    /// The file is intact but has a newer version.
    NewerVersion { version: u16 },
    /// The file is intact and has the supported version.
    Valid(Sidecar),
}

impl Sidecar {
    /// Encodes the sidecar.
    ///
    /// # Panics
    /// Panics if a field is out of range.
    pub(crate) fn encode(&self) -> [u8; SIDECAR_BYTES] {
        assert!(self.stride.is_power_of_two(), "invalid stride {}", self.stride);
        assert!(self.mode.is_valid(), "{:?}", self.mode);
        let (tag, block, low_water, interval) = match self.mode {
            Mode::Always => (1, 0, 0, Duration::ZERO),
            Mode::Group => (2, 0, 0, Duration::ZERO),
            Mode::Reserve { block, low_water } => (3, block, low_water, Duration::ZERO),
            Mode::UnsafeInterval { interval } => (4, 0, 0, interval),
            Mode::Memory => (5, 0, 0, Duration::ZERO),
        };
        let stride = u8::try_from(self.stride.trailing_zeros()).expect("below 64");
        let interval_ms =
            u32::try_from(interval.as_millis()).expect("the interval is at most a minute");
        let mut bytes = [0; SIDECAR_BYTES];
        put(&mut bytes, 0, &MAGIC);
        put(&mut bytes, VERSION_AT, &VERSION.to_le_bytes());
        put(&mut bytes, STRIDE, &[stride, tag]);
        put(&mut bytes, BLOCK, &block.to_le_bytes());
        put(&mut bytes, LOW_WATER, &low_water.to_le_bytes());
        put(&mut bytes, INTERVAL_MS, &interval_ms.to_le_bytes());
        put(&mut bytes, BOUND, &self.bound.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[VERSION_AT..]);
        put(&mut bytes, CRC, &crc.to_le_bytes());
        debug_assert_eq!(Self::decode(&bytes), SidecarState::Valid(*self));
        bytes
    }

    /// Decodes the whole content of a sidecar file.
    pub(crate) fn decode(bytes: &[u8]) -> SidecarState {
        let Ok(bytes) = <&[u8; SIDECAR_BYTES]>::try_from(bytes) else {
            return SidecarState::Corrupt;
        };
        let crc = u32::from_le_bytes(field(bytes, CRC));
        if bytes[..CRC] != MAGIC || crc != crc32c::crc32c(&bytes[VERSION_AT..]) {
            return SidecarState::Corrupt;
        }
        match u16::from_le_bytes(field(bytes, VERSION_AT)) {
            VERSION => {
                Self::decode_fields(bytes).map_or(SidecarState::Corrupt, SidecarState::Valid)
            }
            version => SidecarState::NewerVersion { version },
        }
    }

    /// Decodes the fields of the current version. Returns `None` if a field has a value that [`encode`](Self::encode)
    /// never writes.
    fn decode_fields(bytes: &[u8; SIDECAR_BYTES]) -> Option<Self> {
        let block = u64::from_le_bytes(field(bytes, BLOCK));
        let low_water = u64::from_le_bytes(field(bytes, LOW_WATER));
        let interval_ms = u32::from_le_bytes(field(bytes, INTERVAL_MS));
        let mode = match bytes[MODE] {
            1 => Mode::Always,
            2 => Mode::Group,
            3 => Mode::Reserve { block, low_water },
            4 => Mode::UnsafeInterval { interval: Duration::from_millis(interval_ms.into()) },
            5 => Mode::Memory,
            _ => return None,
        };
        let stride = 1_u64.checked_shl(bytes[STRIDE].into())?;
        let zeros = bytes[INTERVAL_MS + 4..BOUND].iter().chain(&bytes[BOUND_END..]);
        let bound = u64::from_le_bytes(field(bytes, BOUND));
        let sound = mode.is_valid() && zeros.into_iter().all(|byte| *byte == 0);
        sound.then_some(Self { stride, mode, bound })
    }
}

fn put(bytes: &mut [u8; SIDECAR_BYTES], at: usize, field: &[u8]) {
    bytes[at..at + field.len()].copy_from_slice(field);
}

fn field<const N: usize>(bytes: &[u8; SIDECAR_BYTES], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("the field lies within the sidecar")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fmt::Write as _;

    const MODES: [Mode; 5] = [
        Mode::Always,
        Mode::Group,
        Mode::Reserve { block: 65_536, low_water: 32_768 },
        Mode::UnsafeInterval { interval: Duration::from_millis(250) },
        Mode::Memory,
    ];

    fn sidecar(mode: Mode) -> Sidecar {
        Sidecar { stride: 1 << 43, mode, bound: 0x0123_4567_89ab_cdef }
    }

    /// Recomputes the checksum after a change.
    fn seal(bytes: &mut [u8; SIDECAR_BYTES]) {
        let crc = crc32c::crc32c(&bytes[VERSION_AT..]);
        put(bytes, CRC, &crc.to_le_bytes());
    }

    #[test]
    fn a_sidecar_is_read_as_it_was_written() {
        for mode in MODES {
            let sidecar = sidecar(mode);
            assert_eq!(Sidecar::decode(&sidecar.encode()), SidecarState::Valid(sidecar));
        }
    }

    #[test]
    fn its_bytes_are_those_of_the_format() {
        let golden = include_str!("golden.txt");
        let mut written = String::new();
        for line in MODES.map(|mode| sidecar(mode).encode()).as_flattened().chunks(16) {
            let number = u128::from_be_bytes(line.try_into().unwrap());
            writeln!(written, "{number:032x}").unwrap();
        }
        assert_eq!(written, golden);
    }

    #[test]
    fn no_changed_bit_goes_unnoticed() {
        let sound = sidecar(Mode::default()).encode();
        for bit in 0..SIDECAR_BYTES * 8 {
            let mut bytes = sound;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Sidecar::decode(&bytes), SidecarState::Corrupt, "bit {bit}");
        }
        for len in 0..SIDECAR_BYTES {
            assert_eq!(Sidecar::decode(&sound[..len]), SidecarState::Corrupt, "{len} bytes");
        }
        assert_eq!(Sidecar::decode(&[&sound[..], &[0]].concat()), SidecarState::Corrupt);
    }

    #[test]
    fn fields_that_nobody_writes_are_damage_under_a_right_checksum() {
        let changes: [(usize, u8); 7] = [
            (STRIDE, 64),
            (MODE, 0),
            (MODE, 6),
            (LOW_WATER + 7, 1),
            (BLOCK + 7, 1),
            (INTERVAL_MS + 4, 1),
            (SIDECAR_BYTES - 1, 1),
        ];
        for (at, value) in changes {
            let mut bytes = sidecar(Mode::default()).encode();
            bytes[at] = value;
            seal(&mut bytes);
            assert_eq!(Sidecar::decode(&bytes), SidecarState::Corrupt, "{value} at {at}");
        }
    }

    #[test]
    fn a_later_version_is_known_for_one() {
        let mut bytes = sidecar(Mode::Always).encode();
        put(&mut bytes, VERSION_AT, &2_u16.to_le_bytes());
        put(&mut bytes, STRIDE, &[99, 99]);
        seal(&mut bytes);
        assert_eq!(Sidecar::decode(&bytes), SidecarState::NewerVersion { version: 2 });
    }
}
