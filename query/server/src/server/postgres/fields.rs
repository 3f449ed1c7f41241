//! Reads the fields of a protocol message.

use axum::body::Bytes;

use pyralog_engine::failure::Failure;

/// The unread part of a message. Every read fails if the message is too short.
pub(super) struct Fields(pub(super) Bytes);

impl Fields {
    pub(super) fn take(&mut self, length: usize) -> Result<Bytes, Failure> {
        if self.0.len() < length {
            return Err(Failure::usage("the message is too short").with_sqlstate("08P01"));
        }
        Ok(self.0.split_to(length))
    }

    pub(super) fn array<const LENGTH: usize>(&mut self) -> Result<[u8; LENGTH], Failure> {
        Ok(self.take(LENGTH)?[..].try_into().expect("`take` returns this length"))
    }

    pub(super) fn short(&mut self) -> Result<u16, Failure> {
        self.array().map(u16::from_be_bytes)
    }

    pub(super) fn long(&mut self) -> Result<u32, Failure> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a count and that many format codes.
    pub(super) fn formats(&mut self) -> Result<Vec<u16>, Failure> {
        let count = self.short()?;
        let format =
            |_| match self.short()? {
                code @ (0 | 1) => Ok(code),
                code => Err(Failure::usage(format!("unsupported format code: {code}"))
                    .with_sqlstate("22023")),
            };
        (0..count).map(format).collect()
    }

    /// Reads a length and that many bytes. Returns `None` for a null value.
    pub(super) fn value(&mut self) -> Result<Option<Bytes>, Failure> {
        match self.long()? {
            u32::MAX => Ok(None),
            length => self.take(length as usize).map(Some),
        }
    }

    /// Reads a null-terminated string.
    pub(super) fn text(&mut self) -> Result<String, Failure> {
        let end = self.0.iter().position(|byte| *byte == 0);
        let text = self.take(end.unwrap_or(usize::MAX))?;
        self.take(1)?;
        utf8(&text).map(str::to_owned)
    }
}

pub(super) fn utf8(bytes: &[u8]) -> Result<&str, Failure> {
    str::from_utf8(bytes)
        .map_err(|_| Failure::usage("a string is not valid UTF-8").with_sqlstate("22021"))
}
