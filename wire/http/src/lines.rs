//! Splits chunks of input into numbered lines of bounded length.

/// An incremental line splitter. The caller pushes chunks of input, so no method ever blocks.
///
/// A line ends with `\n`, which is stripped. A preceding `\r` is kept, so that values are preserved byte for byte.
/// Invariant: `start <= searched <= buffer.len()`, and there is no `\n` between `start` and `searched`.
#[derive(Debug)]
pub struct Lines {
    buffer: Vec<u8>,
    start: usize,
    searched: usize,
    line: u64,
    bytes_max: usize,
}

impl Lines {
    /// Creates a splitter for lines of at most `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { buffer: Vec::new(), start: 0, searched: 0, line: 0, bytes_max }
    }

    /// Returns the 1-based number of the line that was returned last.
    #[must_use]
    pub fn line(&self) -> u64 {
        self.line
    }

    /// Appends the next chunk of input.
    pub fn push(&mut self, piece: &[u8]) {
        self.buffer.drain(..self.start);
        self.searched -= self.start;
        self.start = 0;
        self.buffer.extend_from_slice(piece);
    }

    /// Frees the memory of the lines that were returned, and returns the number of bytes that remain buffered.
    pub(crate) fn shrink(&mut self) -> usize {
        self.push(&[]);
        self.buffer.shrink_to_fit();
        self.buffer.len()
    }

    /// Returns the next complete line, or `None` if more input is needed.
    ///
    /// # Errors
    /// Returns an error message if the line is too long.
    pub fn next_line(&mut self) -> Result<Option<&[u8]>, String> {
        let newline = memchr::memchr(b'\n', &self.buffer[self.searched..]);
        let end = newline.map_or(self.buffer.len(), |offset| self.searched + offset);
        if end - self.start > self.bytes_max {
            self.line += 1;
            return Err(format!(
                "the line is longer than the maximum record size ({} bytes)",
                self.bytes_max
            ));
        }
        if newline.is_none() {
            self.searched = end;
            return Ok(None);
        }
        let line = self.start..end;
        self.start = end + 1;
        self.searched = self.start;
        self.line += 1;
        Ok(Some(&self.buffer[line]))
    }

    /// Returns the final line if it has no terminating `\n`. Call this at the end of the input.
    pub fn last_line(&mut self) -> Option<&[u8]> {
        let line = self.start..self.buffer.len();
        self.start = line.end;
        self.searched = line.end;
        self.line += u64::from(!line.is_empty());
        (!line.is_empty()).then(|| &self.buffer[line])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lines of `text`, pushed in chunks of `piece` bytes.
    fn lines(text: &[u8], piece: usize) -> Vec<Vec<u8>> {
        let mut lines = Lines::new(100);
        let mut found = Vec::new();
        for piece in text.chunks(piece) {
            lines.push(piece);
            while let Some(line) = lines.next_line().unwrap() {
                found.push(line.to_vec());
            }
        }
        found.extend(lines.last_line().map(<[u8]>::to_vec));
        assert_eq!(lines.line(), found.len() as u64);
        assert_eq!(lines.last_line(), None);
        found
    }

    #[test]
    fn lines_are_the_same_however_the_pieces_fall() {
        let text = b"one\n\ntwo\r\nthree";
        for piece in 1..=text.len() {
            assert_eq!(lines(text, piece), [&b"one"[..], b"", b"two\r", b"three"], "{piece}");
        }
        assert_eq!(lines(b"", 1), [b""; 0]);
        assert_eq!(lines(b"\n", 1), [b""]);
        assert_eq!(lines(b"a\n", 2), [b"a"]);
    }

    #[test]
    fn a_line_beyond_the_limit_is_refused_before_its_end_is_there() {
        for text in [&b"ok\n12345\n"[..], b"ok\n12345"] {
            let mut lines = Lines::new(4);
            lines.push(text);
            assert_eq!(lines.next_line().unwrap(), Some(&b"ok"[..]));
            let error = lines.next_line().unwrap_err();
            assert_eq!(error, "the line is longer than the maximum record size (4 bytes)");
            assert_eq!(lines.line(), 2);
        }
        let mut lines = Lines::new(4);
        lines.push(b"1234\n");
        assert_eq!(lines.next_line().unwrap(), Some(&b"1234"[..]));
    }
}
