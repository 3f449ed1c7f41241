//! Reads the keys of an RDB file, which is the snapshot that Redis and Valkey save.
//!
//! ```text
//! "REDIS" or "VALKEY", padded with the version to 9 bytes | items | 0xFF | CRC-64 of the preceding bytes u64
//! ```
//!
//! An item is an opcode with its operands, or a value's type followed by a key and the value. Items have no length
//! prefix, so the reader decodes an item from its buffer, and tries again with a larger buffer if that fails.

use std::io::{self, Read, Seek, SeekFrom};

use super::encoding::{Decoded, MALFORMED, RdbReader, extend_checksum};
use super::import::{DumpedKey, DumpedValue};
use crate::arguments::CommandError;
use crate::limits::{IMPORT_BYTES_MAX, IMPORT_STEP_BYTES};

const HEADER_BYTES: usize = 9;
const CHECKSUM_BYTES: u64 = 8;

const MODULE_VALUE: u8 = 7;
const SLOT_INFO: u8 = 244;
const FUNCTION: u8 = 245;
const MODULE_AUX: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const AUX_FIELD: u8 = 250;
const TABLE_SIZES: u8 = 251;
const EXPIRY_MS: u8 = 252;
const SELECT_DATABASE: u8 = 254;
const END: u8 = 255;

/// The reason why an RDB file cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RdbError {
    /// Reading the file failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The file has no RDB header.
    #[error("not an RDB file of Redis or Valkey")]
    NotRdb,
    /// The checksum of the file is wrong.
    #[error("the checksum is wrong: the file is incomplete, corrupt or an append-only file")]
    Checksum,
    /// An item cannot be decoded.
    #[error("at byte {position}: {}", .problem.0.trim_start_matches("ERR "))]
    Item {
        /// The position of the item in the file, in bytes.
        position: u64,
        /// The reason why the item cannot be decoded.
        problem: CommandError,
    },
}

/// The content of an RDB file that matters to an import.
pub enum RdbItem {
    /// A key with its value.
    Key(Box<DumpedKey>),
    /// A library of Redis functions.
    Function,
}

/// A reader of an RDB file. It keeps one key in memory at a time.
pub struct RdbFile<R> {
    file: R,
    version: u16,
    /// The bytes that were read from the file. Those before `start` are decoded.
    buffer: Vec<u8>,
    start: usize,
    position: u64,
    database: u16,
}

impl<R: Read + Seek> RdbFile<R> {
    /// Reads the whole file once to verify its checksum, so that nothing is imported from a corrupt file.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is not an RDB file, or is corrupt.
    pub fn open(mut file: R) -> Result<Self, RdbError> {
        let len = file.seek(SeekFrom::End(0))?;
        let mut left =
            len.checked_sub(HEADER_BYTES as u64 + CHECKSUM_BYTES).ok_or(RdbError::NotRdb)?;
        let (mut header, mut stored) = ([0; HEADER_BYTES], [0; 8]);
        file.rewind()?;
        file.read_exact(&mut header)?;
        let digits = header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY"));
        let version = digits.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
        let version = version.ok_or(RdbError::NotRdb)?;
        let (mut crc, mut buffer) = (extend_checksum(0, &header), vec![0; IMPORT_STEP_BYTES]);
        while left > 0 {
            buffer.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            file.read_exact(&mut buffer)?;
            (crc, left) = (extend_checksum(crc, &buffer), left - buffer.len() as u64);
        }
        file.read_exact(&mut stored)?;
        // With `rdbchecksum no`, the file stores 0.
        if ![0, crc].contains(&u64::from_le_bytes(stored)) {
            return Err(RdbError::Checksum);
        }
        let position = file.seek(SeekFrom::Start(HEADER_BYTES as u64))?;
        Ok(Self { file, version, buffer: Vec::new(), start: 0, position, database: 0 })
    }

    /// Returns the number of bytes decoded so far.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next item, or `None` at the end of the file. Must not be called again after that.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or has an item that is malformed, too large or of an unknown type.
    pub fn next_item(&mut self) -> Result<Option<RdbItem>, RdbError> {
        loop {
            let unread = &self.buffer[self.start..];
            let (mut reader, len) = (RdbReader::with_limit(unread, IMPORT_BYTES_MAX), unread.len());
            let problem = match read_item(&mut reader, self.version, &mut self.database) {
                Ok(item) => {
                    self.start += len - reader.rest.len();
                    self.position += (len - reader.rest.len()) as u64;
                    return Ok(item);
                }
                Err(problem) => problem,
            };
            self.buffer.drain(..std::mem::take(&mut self.start));
            let mut more = (&mut self.file).take(len.max(IMPORT_STEP_BYTES) as u64);
            if problem != MALFORMED
                || len > IMPORT_BYTES_MAX
                || more.read_to_end(&mut self.buffer)? == 0
            {
                return Err(RdbError::Item { position: self.position, problem });
            }
        }
    }
}

/// Decodes the next key or function library, with the opcodes before it. Repeating the call is harmless.
fn read_item(
    reader: &mut RdbReader<'_>,
    version: u16,
    database: &mut u16,
) -> Decoded<Option<RdbItem>> {
    let skip_numbers =
        |it: &mut RdbReader<'_>, count| (0..count).try_for_each(|_| it.length().map(drop));
    let mut expiry = None;
    loop {
        match reader.array()? {
            [END] => return Ok(None),
            [SELECT_DATABASE] => *database = reader.length()?.try_into().or(Err(MALFORMED))?,
            [EXPIRY_MS] => expiry = Some(i64::from_le_bytes(reader.array()?).max(0).unsigned_abs()),
            [AUX_FIELD] => drop((reader.string()?, reader.string()?)),
            [FREQUENCY] => reader.array::<1>().map(drop)?,
            [IDLE_TIME] => skip_numbers(reader, 1)?,
            [TABLE_SIZES] => skip_numbers(reader, 2)?,
            [SLOT_INFO] => skip_numbers(reader, 3)?,
            [MODULE_AUX] => skip_module_data(reader)?,
            [FUNCTION] => return reader.string().map(|_code| Some(RdbItem::Function)),
            [kind] => {
                let name = reader.string()?;
                let value = if kind == MODULE_VALUE {
                    skip_module_data(reader)?;
                    Err(CommandError::of("ERR the value belongs to a Redis module"))
                } else {
                    Ok(DumpedValue::read(reader, kind, version)?)
                };
                let key = DumpedKey { database: *database, name, expiry, value };
                return Ok(Some(RdbItem::Key(Box::new(key))));
            }
        }
    }
}

/// Skips a module's id and its data, in which a tag precedes each field.
fn skip_module_data(reader: &mut RdbReader<'_>) -> Decoded<()> {
    reader.length()?;
    loop {
        match reader.length()? {
            0 => return Ok(()),
            1 | 2 => reader.length().map(drop)?,
            3 => reader.array::<4>().map(drop)?,
            4 => reader.array::<8>().map(drop)?,
            5 => reader.string().map(drop)?,
            _ => return Err(MALFORMED),
        }
    }
}
