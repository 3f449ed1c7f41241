//! Encodes replies in the protocol version that the client has chosen, RESP2 or RESP3.

use std::fmt::Display;
use std::io::Write as _;

use pyralog_wire::resp::{integer, read_line, write_bytes, write_length};

use crate::limits::REPLY_BYTES_MAX;

/// A buffer of consecutive encoded replies.
#[derive(Debug, Default)]
pub(crate) struct ReplyWriter {
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_resp3: bool,
    /// The offset at which the current reply starts. Once a reply exceeds the size limit, writing stops and the reply
    /// is unusable.
    pub(crate) start: usize,
}

impl ReplyWriter {
    pub(crate) fn new(is_resp3: bool) -> Self {
        Self { is_resp3, ..Self::default() }
    }

    pub(crate) fn is_too_long(&self) -> bool {
        self.bytes.len().saturating_sub(self.start) > REPLY_BYTES_MAX
    }

    /// Appends bytes that are already encoded as a reply.
    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        if !self.is_too_long() {
            self.bytes.extend_from_slice(bytes);
        }
    }

    fn line(&mut self, kind: u8, text: &str) {
        self.bytes.push(kind);
        self.bytes.extend(
            text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }),
        );
        self.bytes.extend_from_slice(b"\r\n");
    }

    pub(crate) fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    pub(crate) fn status(&mut self, text: &str) {
        self.line(b'+', text);
    }

    /// Writes an error. `text` must start with an error code, such as `ERR`.
    pub(crate) fn error(&mut self, text: &str) {
        self.line(b'-', text);
    }

    pub(crate) fn integer(&mut self, number: impl TryInto<i64>) {
        let number = number.try_into().unwrap_or(i64::MAX);
        match usize::try_from(number) {
            Ok(number) => write_length(&mut self.bytes, b':', number),
            Err(_) => write!(self.bytes, ":{number}\r\n").expect("writing to a Vec cannot fail"),
        }
    }

    pub(crate) fn bulk(&mut self, bytes: impl AsRef<[u8]>) {
        if !self.is_too_long() {
            write_bytes(&mut self.bytes, bytes.as_ref());
        }
    }

    pub(crate) fn bulk_display(&mut self, value: impl Display) {
        self.bulk(value.to_string());
    }

    /// Writes human-readable text: a verbatim string in RESP3, or a bulk string in RESP2.
    pub(crate) fn verbatim(&mut self, text: &str) {
        let start = self.bytes.len();
        self.bulk(if self.is_resp3 { format!("txt:{text}") } else { text.to_owned() });
        self.bytes
            .get_mut(start)
            .into_iter()
            .for_each(|kind| *kind = if self.is_resp3 { b'=' } else { b'$' });
    }

    pub(crate) fn optional(&mut self, bytes: Option<impl AsRef<[u8]>>) {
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

    pub(crate) fn null(&mut self) {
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
        if self.is_resp3 { self.line(b',', &text) } else { self.bulk(text) }
    }

    pub(crate) fn list(&mut self, len: usize) {
        write_length(&mut self.bytes, b'*', len);
    }

    pub(crate) fn set(&mut self, len: usize) {
        write_length(&mut self.bytes, if self.is_resp3 { b'~' } else { b'*' }, len);
    }

    pub(crate) fn push(&mut self, len: usize) {
        write_length(&mut self.bytes, if self.is_resp3 { b'>' } else { b'*' }, len);
    }

    pub(crate) fn map(&mut self, pairs: usize) {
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

    /// Starts one pair in a list that was started with `things`.
    pub(crate) fn pair(&mut self) {
        if self.is_resp3 {
            self.list(2);
        }
    }

    /// Writes the name of a map field. The caller writes the value next.
    pub(crate) fn field(&mut self, name: &str) -> &mut Self {
        self.bulk(name);
        self
    }

    pub(crate) fn bulks(&mut self, all: impl ExactSizeIterator<Item = impl AsRef<[u8]>>) {
        self.list(all.len());
        all.for_each(|bytes| self.bulk(bytes));
    }
}

/// Removes the first RESP2 or RESP3 reply from `bytes`, and returns it.
pub(crate) fn split_off<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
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
