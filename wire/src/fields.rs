//! A versioned, big-endian encoding of structures. It is Kafka's message encoding, and the coordinators of groups and
//! transactions also store their state in it.
//!
//! Each structure is declared once, with the versions that have each field ([`structures!`](crate::structures)). From
//! the first *flexible* version on, lengths are varints and every structure ends with tagged fields. Tagged fields are
//! skipped when reading and never written.

use bytes::{Buf, Bytes};

/// Maximum total number of array elements in a message. It allows for 10,000 partitions with several fields each. That
/// many elements need 20 MB.
pub const ELEMENTS_MAX: usize = 100_000;

/// Maximum size of a field that is copied into a response. Longer fields are sent from their own buffer.
pub const COPY_BYTES_MAX: usize = 16 << 10;

/// The error for bytes that are not a valid Kafka message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed Kafka message: {0}")]
pub struct Malformed(pub &'static str);

/// A decoder over the unread part of a message.
#[derive(Debug)]
pub struct Reader {
    bytes: Bytes,
    version: i16,
    is_flexible: bool,
    /// The total number of array elements read so far.
    elements: usize,
}

impl Reader {
    /// Creates a reader for a message of the given version.
    #[must_use]
    pub fn new(bytes: Bytes, version: i16, is_flexible: bool) -> Self {
        Self { bytes, version, is_flexible, elements: 0 }
    }

    /// Returns a reader that decodes the remaining bytes with a different version.
    #[must_use]
    pub fn of_version(self, version: i16, is_flexible: bool) -> Self {
        Self { version, is_flexible, ..self }
    }

    /// Returns the version of the message.
    #[must_use]
    #[inline]
    pub fn version(&self) -> i16 {
        self.version
    }

    /// Returns the bytes after the message.
    #[must_use]
    pub fn rest(self) -> Bytes {
        self.bytes
    }

    /// Returns whether all bytes have been read.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    #[inline]
    fn take(&mut self, len: usize) -> Result<Bytes, Malformed> {
        if len > self.bytes.len() {
            return Err(Malformed("the message ends in the middle of a field"));
        }
        Ok(self.bytes.split_to(len))
    }

    #[inline]
    fn varint(&mut self) -> Result<u32, Malformed> {
        let mut value = 0;
        for shift in (0..32).step_by(7) {
            let byte = self.take(1)?[0];
            value |= u32::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Malformed("a varint is too long"))
    }

    /// Reads a length. It is encoded as a varint in flexible versions, and as the integer type `Plain` otherwise.
    /// `None` means null.
    fn length<Plain: Field + Into<i64>>(&mut self) -> Result<Option<usize>, Malformed> {
        let len = if self.is_flexible {
            i64::from(self.varint()?) - 1
        } else {
            Plain::read(self)?.into()
        };
        match len {
            -1 => Ok(None),
            len => usize::try_from(len).map(Some).map_err(|_| Malformed("a length is negative")),
        }
    }

    /// Skips the tagged fields at the end of a structure.
    ///
    /// # Errors
    /// Fails if the fields are truncated.
    #[inline]
    pub fn skip_tagged(&mut self) -> Result<(), Malformed> {
        if !self.is_flexible {
            return Ok(());
        }
        for _ in 0..self.varint()? {
            self.varint()?;
            let len = self.varint()?;
            self.take(len as usize)?;
        }
        Ok(())
    }
}

/// An encoder for a message.
#[derive(Debug)]
pub struct Writer {
    bytes: Vec<u8>,
    /// Long fields that are not copied, each with its position in `bytes`.
    external: Vec<(usize, Bytes)>,
    version: i16,
    is_flexible: bool,
}

impl Writer {
    /// Creates a writer that appends to `bytes`.
    #[must_use]
    pub fn new(bytes: Vec<u8>, version: i16, is_flexible: bool) -> Self {
        Self { bytes, external: Vec::new(), version, is_flexible }
    }

    /// Returns the version of the message.
    #[must_use]
    #[inline]
    pub fn version(&self) -> i16 {
        self.version
    }

    /// Returns the total number of bytes written.
    #[expect(clippy::len_without_is_empty, reason = "a writer starts with a header")]
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len() + self.external.iter().map(|(_, field)| field.len()).sum::<usize>()
    }

    /// Returns the output as one buffer.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.in_pieces(&[]).concat()
    }

    /// Returns the output as a list of buffers, with `head` written over its first bytes.
    #[must_use]
    pub fn in_pieces(mut self, head: &[u8]) -> Vec<Bytes> {
        self.bytes[..head.len()].copy_from_slice(head);
        let (mut rest, mut at, mut pieces) = (Bytes::from(self.bytes), 0, Vec::new());
        for (place, field) in self.external {
            pieces.extend([rest.split_to(place - at), field]);
            at = place;
        }
        pieces.push(rest);
        pieces
    }

    fn put(&mut self, bytes: &Bytes) {
        if bytes.len() > COPY_BYTES_MAX {
            self.external.push((self.bytes.len(), bytes.clone()));
        } else {
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// Writes an unsigned varint.
    #[inline]
    pub fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.bytes.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.bytes.push(value.to_le_bytes()[0]);
    }

    /// Writes a length. `None` means null.
    fn length<Plain: Field + TryFrom<i64>>(&mut self, len: Option<usize>) {
        let len = len.map_or(-1, |len| i64::try_from(len).unwrap_or(i64::MAX));
        if self.is_flexible {
            self.varint(u32::try_from(len + 1).expect("responses are shorter than 4 GiB"));
        } else {
            let plain = Plain::try_from(len)
                .ok()
                .expect("names are short, and the size of a response is limited");
            plain.write(self);
        }
    }

    /// Ends a structure without tagged fields.
    #[inline]
    pub fn no_tagged(&mut self) {
        if self.is_flexible {
            self.varint(0);
        }
    }
}

/// A value that can be encoded and decoded as a field of a message.
pub trait Field: Sized {
    /// Decodes a value.
    ///
    /// # Errors
    /// Fails if the bytes are truncated or invalid.
    fn read(reader: &mut Reader) -> Result<Self, Malformed>;

    /// Encodes the value.
    fn write(&self, writer: &mut Writer);
}

macro_rules! numbers {
    ($($number:ty, $get:ident;)+) => {$(
        impl Field for $number {
            #[inline]
            fn read(reader: &mut Reader) -> Result<Self, Malformed> {
                Ok(reader.take(size_of::<Self>())?.$get())
            }

            #[inline]
            fn write(&self, writer: &mut Writer) {
                writer.bytes.extend_from_slice(&self.to_be_bytes());
            }
        }
    )+};
}

numbers! {
    i8, get_i8;
    i16, get_i16;
    i32, get_i32;
    i64, get_i64;
    u128, get_u128;
}

impl Field for bool {
    #[inline]
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(i8::read(reader)? != 0)
    }

    #[inline]
    fn write(&self, writer: &mut Writer) {
        i8::from(*self).write(writer);
    }
}

const NULL: Malformed = Malformed("a non-nullable field is null");

impl Field for Option<String> {
    #[inline]
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        let Some(len) = reader.length::<i16>()? else { return Ok(None) };
        // Kafka has the same limit. Strings have a 16-bit length in non-flexible versions and in the keys of committed
        // offsets.
        if i16::try_from(len).is_err() {
            return Err(Malformed("a string is too long"));
        }
        let text = String::from_utf8(reader.take(len)?.into());
        text.map(Some).map_err(|_| Malformed("a string is not valid UTF-8"))
    }

    #[inline]
    fn write(&self, writer: &mut Writer) {
        writer.length::<i16>(self.as_ref().map(String::len));
        writer.bytes.extend_from_slice(self.as_deref().unwrap_or_default().as_bytes());
    }
}

impl Field for String {
    #[inline]
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        Option::read(reader)?.ok_or(NULL)
    }

    #[inline]
    fn write(&self, writer: &mut Writer) {
        writer.length::<i16>(Some(self.len()));
        writer.bytes.extend_from_slice(self.as_bytes());
    }
}

impl Field for Option<Bytes> {
    #[inline]
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        let Some(len) = reader.length::<i32>()? else { return Ok(None) };
        reader.take(len).map(Some)
    }

    #[inline]
    fn write(&self, writer: &mut Writer) {
        writer.length::<i32>(self.as_ref().map(Bytes::len));
        if let Some(bytes) = self {
            writer.put(bytes);
        }
    }
}

/// A byte sequence in several buffers, such as the records of a response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pieces(pub Vec<Bytes>);

impl Pieces {
    /// Returns the total number of bytes.
    #[expect(clippy::len_without_is_empty, reason = "callers need only the size")]
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Concatenates the buffers.
    #[must_use]
    #[inline]
    pub fn joined(mut self) -> Bytes {
        if self.0.len() > 1 { self.0.concat().into() } else { self.0.pop().unwrap_or_default() }
    }
}

impl From<Vec<u8>> for Pieces {
    fn from(bytes: Vec<u8>) -> Self {
        Self(vec![bytes.into()])
    }
}

/// A null field is decoded as empty.
impl Field for Pieces {
    #[inline]
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self(Option::<Bytes>::read(reader)?.into_iter().collect()))
    }

    #[inline]
    fn write(&self, writer: &mut Writer) {
        writer.length::<i32>(Some(self.len()));
        self.0.iter().for_each(|bytes| writer.put(bytes));
    }
}

impl Field for Bytes {
    #[inline]
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        Option::read(reader)?.ok_or(NULL)
    }

    #[inline]
    fn write(&self, writer: &mut Writer) {
        writer.length::<i32>(Some(self.len()));
        writer.bytes.extend_from_slice(self);
    }
}

impl<T: Field> Field for Option<Vec<T>> {
    #[inline]
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        let Some(len) = reader.length::<i32>()? else { return Ok(None) };
        reader.elements = reader.elements.saturating_add(len);
        if reader.elements > ELEMENTS_MAX {
            return Err(Malformed(
                "the arrays have too many elements: split the request into smaller ones",
            ));
        }
        (0..len).map(|_| T::read(reader)).collect::<Result<_, _>>().map(Some)
    }

    #[inline]
    fn write(&self, writer: &mut Writer) {
        writer.length::<i32>(self.as_ref().map(Vec::len));
        self.iter().flatten().for_each(|element| element.write(writer));
    }
}

impl<T: Field> Field for Vec<T> {
    #[inline]
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        Option::read(reader)?.ok_or(NULL)
    }

    #[inline]
    fn write(&self, writer: &mut Writer) {
        writer.length::<i32>(Some(self.len()));
        for element in self {
            element.write(writer);
        }
    }
}

/// A nullable structure.
#[derive(Clone, Debug, PartialEq)]
pub struct Nullable<T>(pub Option<T>);

impl<T> Default for Nullable<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Field> Field for Nullable<T> {
    #[inline]
    fn read(reader: &mut Reader) -> Result<Self, Malformed> {
        let is_there = i8::read(reader)? >= 0;
        Ok(Self(if is_there { Some(T::read(reader)?) } else { None }))
    }

    #[inline]
    fn write(&self, writer: &mut Writer) {
        if let Some(there) = &self.0 {
            1_i8.write(writer);
            there.write(writer);
        } else {
            (-1_i8).write(writer);
        }
    }
}

/// Declares structures. Each field has a type, followed by the range of versions that include the field. An optional
/// value after the range applies in all other versions, instead of the type's default.
#[macro_export]
macro_rules! structures {
    (@default) => { Default::default() };
    (@default $value:expr) => { $value };
    ($(
        $(#[doc = $doc:literal])+
        $visibility:vis struct $name:ident {
            $($(#[doc = $about:literal])* $field:ident: $type:ty [$($versions:tt)+] $(= $value:expr)?,)*
        }
    )+) => {$(
        $(#[doc = $doc])+
        #[derive(Clone, Debug, PartialEq)]
        $visibility struct $name { $($(#[doc = $about])* $visibility $field: $type,)* }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $crate::structures!(@default $($value)?),)* }
            }
        }

        impl $crate::fields::Field for $name {
            fn read(
                reader: &mut $crate::fields::Reader,
            ) -> Result<Self, $crate::fields::Malformed> {
                let mut message = Self::default();
                $(if ($($versions)+).contains(&reader.version()) {
                    message.$field = $crate::fields::Field::read(reader)?;
                })*
                reader.skip_tagged()?;
                Ok(message)
            }

            fn write(&self, writer: &mut $crate::fields::Writer) {
                $(if ($($versions)+).contains(&writer.version()) {
                    $crate::fields::Field::write(&self.$field, writer);
                })*
                writer.no_tagged();
            }
        }
    )+};
}
