//! Encodes replies in the protocol version that the client has chosen, RESP2 or RESP3.

use std::fmt::Display;
use std::io::Write as _;

use pyralog_wire::resp::{Reply, integer, read_line, write_bytes, write_length};

use crate::limits::{REPLY_BYTES_MAX, TRANSFER_BYTES_MAX};

/// A buffer of consecutive encoded replies.
#[derive(Debug, Default)]
pub struct ReplyWriter {
    /// The encoded replies.
    pub bytes: Vec<u8>,
    /// Whether the client has chosen RESP3.
    pub is_resp3: bool,
    /// The offset at which the current reply starts. If a reply exceeds the size limit, nothing more is written to it,
    /// and it is unusable.
    pub start: usize,
    /// Whether a reply may be larger than one response.
    pub is_large: bool,
}

impl ReplyWriter {
    /// Creates an empty buffer for RESP3 or RESP2.
    #[must_use]
    pub fn new(is_resp3: bool) -> Self {
        Self { is_resp3, ..Self::default() }
    }

    /// Creates an empty buffer for replies of up to [`TRANSFER_BYTES_MAX`].
    #[must_use]
    pub fn large() -> Self {
        Self { is_large: true, ..Self::default() }
    }

    /// Creates an empty buffer with the same protocol version and size limit.
    pub(crate) fn empty_like(&self) -> Self {
        Self { is_large: self.is_large, ..Self::new(self.is_resp3) }
    }

    pub(crate) fn bytes_max(&self) -> usize {
        if self.is_large { TRANSFER_BYTES_MAX } else { REPLY_BYTES_MAX }
    }

    /// Returns whether the current reply exceeds the size limit.
    #[must_use]
    pub fn is_too_long(&self) -> bool {
        self.bytes.len().saturating_sub(self.start) > self.bytes_max()
    }

    /// Appends bytes that are already encoded as a reply.
    pub fn raw(&mut self, bytes: &[u8]) {
        if !self.is_too_long() {
            self.bytes.extend_from_slice(bytes);
        }
    }

    pub(crate) fn line(&mut self, kind: u8, text: &str) {
        self.bytes.push(kind);
        self.bytes.extend(
            text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }),
        );
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Writes `OK`.
    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// Writes a simple string.
    pub fn status(&mut self, text: &str) {
        self.line(b'+', text);
    }

    /// Writes an error. `text` must start with an error code, such as `ERR`.
    pub fn error(&mut self, text: &str) {
        self.line(b'-', text);
    }

    /// Writes an integer. A number outside the range of `i64` is written as its maximum.
    pub fn integer(&mut self, number: impl TryInto<i64>) {
        let number = number.try_into().unwrap_or(i64::MAX);
        match usize::try_from(number) {
            Ok(number) => write_length(&mut self.bytes, b':', number),
            Err(_) => write!(self.bytes, ":{number}\r\n").expect("writing to a Vec cannot fail"),
        }
    }

    /// Writes a bulk string.
    pub fn bulk(&mut self, bytes: impl AsRef<[u8]>) {
        if !self.is_too_long() {
            write_bytes(&mut self.bytes, bytes.as_ref());
        }
    }

    /// Formats a value as a bulk string.
    pub fn bulk_display(&mut self, value: impl Display) {
        self.bulk(value.to_string());
    }

    /// Writes human-readable text: a verbatim string in RESP3, or a bulk string in RESP2.
    pub fn verbatim(&mut self, text: &str) {
        let start = self.bytes.len();
        self.bulk(if self.is_resp3 { format!("txt:{text}") } else { text.to_owned() });
        self.bytes
            .get_mut(start)
            .into_iter()
            .for_each(|kind| *kind = if self.is_resp3 { b'=' } else { b'$' });
    }

    /// Writes a bulk string, or null.
    pub fn optional(&mut self, bytes: Option<impl AsRef<[u8]>>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    pub(crate) fn optional_integer(&mut self, number: Option<impl TryInto<i64>>) {
        match number {
            Some(number) => self.integer(number),
            None => self.null(),
        }
    }

    /// Writes null in place of a string.
    pub fn null(&mut self) {
        self.raw(if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    pub(crate) fn null_list(&mut self) {
        self.raw(if self.is_resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    pub(crate) fn double(&mut self, number: f64) {
        let text = if number != 0.0 && number.is_finite() && !(1e-5..1e17).contains(&number.abs()) {
            format!("{number:e}").replace('e', "e+").replace("+-", "-")
        } else {
            (number + 0.0).to_string() // Adding 0.0 turns `-0` into `0`.
        };
        self.double_text(&text);
    }

    /// Writes a floating-point number that is already formatted.
    pub(crate) fn double_text(&mut self, text: &str) {
        if self.is_resp3 { self.line(b',', text) } else { self.bulk(text) }
    }

    /// Starts an array of `len` elements.
    pub fn list(&mut self, len: usize) {
        write_length(&mut self.bytes, b'*', len);
    }

    /// Starts a set of `len` elements.
    pub fn set(&mut self, len: usize) {
        write_length(&mut self.bytes, if self.is_resp3 { b'~' } else { b'*' }, len);
    }

    /// Starts a push message of `len` elements.
    pub fn push(&mut self, len: usize) {
        write_length(&mut self.bytes, if self.is_resp3 { b'>' } else { b'*' }, len);
    }

    /// Starts a map, which RESP2 flattens into an array.
    pub fn map(&mut self, pairs: usize) {
        if self.is_resp3 {
            write_length(&mut self.bytes, b'%', pairs);
        } else {
            self.list(2 * pairs);
        }
    }

    /// Starts a list of `len` items, which are single values or pairs. RESP2 flattens pairs into one list.
    pub(crate) fn item_list(&mut self, len: usize, are_pairs: bool) {
        self.list(if are_pairs && !self.is_resp3 { 2 * len } else { len });
    }

    /// Starts one pair in a list that was started with `item_list`.
    pub(crate) fn pair(&mut self) {
        if self.is_resp3 {
            self.list(2);
        }
    }

    /// Writes the name of a map field. The caller writes the value next.
    pub fn field(&mut self, name: &str) -> &mut Self {
        self.bulk(name);
        self
    }

    /// Writes a reply that was parsed from RESP2.
    pub fn reply(&mut self, reply: &Reply) {
        match reply {
            Reply::Null => self.null(),
            Reply::Status(text) => self.status(text),
            Reply::Error(text) => self.error(text),
            Reply::Integer(number) => self.integer(*number),
            Reply::Bytes(bytes) => self.bulk(bytes),
            Reply::List(all) => {
                self.list(all.len());
                for element in all {
                    self.reply(element);
                }
            }
        }
    }

    /// Writes an array of bulk strings.
    pub fn bulks(&mut self, all: impl ExactSizeIterator<Item = impl AsRef<[u8]>>) {
        self.list(all.len());
        all.for_each(|bytes| self.bulk(bytes));
    }
}

/// Removes the first RESP2 or RESP3 reply from `bytes`, and returns it.
pub fn split_off<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let (all, mut left) = (*bytes, 1_usize);
    while left > 0 {
        let (kind, line) = read_line(bytes)?;
        let len = integer(line).and_then(|len| usize::try_from(len).ok());
        match (kind, len) {
            (b'$' | b'=', Some(len)) => drop(bytes.split_off(..len + 2)?),
            (b'*' | b'~' | b'>', Some(len)) => left += len,
            (b'%', Some(pairs)) => left += 2 * pairs,
            _ => {}
        }
        left -= 1;
    }
    Some(&all[..all.len() - bytes.len()])
}
