//! Converts bytes to a validated view of a frame body, and converts a value to bytes. This is the only module that
//! calls rkyv for bodies.
//!
//! `access` validates the body in one pass (`bytecheck` checks tags, UTF-8, and that pointers stay inside the body and
//! do not overlap). The view is then read in place. The workspace's rkyv features make archived types unaligned and
//! little-endian, so a body can be read at any position in a receive buffer.

use core::fmt;

use rkyv::api::high::{HighDeserializer, HighSerializer, HighValidator, to_bytes_in};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::{Archive, Deserialize, Portable, Serialize};

use crate::kind::Kind;

/// The serializer for bodies, which appends to a vector.
type BodySerializer<'v, 'a> = HighSerializer<&'v mut Vec<u8>, ArenaHandle<'a>, rancor::Error>;

/// The error for a body that is not a valid rkyv archive of the message type for its frame's kind.
#[derive(Debug, thiserror::Error)]
pub struct MalformedBody {
    /// The kind in the frame header.
    pub kind: u16,
    /// The validation error from `bytecheck`.
    #[source]
    pub cause: rancor::Error,
}

impl fmt::Display for MalformedBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Kind::from_number(self.kind) {
            Some(kind) => write!(f, "the body is not a valid {kind} message: {}", self.cause),
            None => write!(f, "the body is not a valid error reply: {}", self.cause),
        }
    }
}

/// The error for a body that could not be serialized.
#[derive(Debug)]
pub struct SerializeError {
    /// The error from rkyv. Serialization is not expected to fail for a body within the size limit.
    pub cause: rancor::Error,
}

/// A type that can be the body of a frame. The structs in [`crate::message`] implement it.
pub trait Body:
    Archive<Archived: ArchivedBody<Self>> + for<'v, 'a> Serialize<BodySerializer<'v, 'a>> + Sized
{
}

impl<T> Body for T where
    T: Archive<Archived: ArchivedBody<T>> + for<'v, 'a> Serialize<BodySerializer<'v, 'a>>
{
}

/// The archived form of a body, which is read in place.
pub trait ArchivedBody<T>:
    Portable
    + for<'b> CheckBytes<HighValidator<'b, rancor::Error>>
    + Deserialize<T, HighDeserializer<rancor::Error>>
{
}

impl<T, A> ArchivedBody<T> for A where
    A: Portable
        + for<'b> CheckBytes<HighValidator<'b, rancor::Error>>
        + Deserialize<T, HighDeserializer<rancor::Error>>
{
}

/// Validates a body once and returns its archived view, which borrows the receive buffer.
///
/// # Errors
/// Fails if the bytes are not a valid archive of `T`.
pub fn view<T: Body>(kind: u16, body: &[u8]) -> Result<&T::Archived, MalformedBody> {
    rkyv::access::<T::Archived, rancor::Error>(body).map_err(|cause| MalformedBody { kind, cause })
}

/// Validates a body and deserializes it into a message. Only strings and lists need an allocation, so reading an append
/// or fetch message does not allocate.
///
/// # Errors
/// Fails if the bytes are not a valid archive of `T`, or if a field holds an undefined code.
pub fn read<T: Body>(kind: u16, body: &[u8]) -> Result<T, MalformedBody> {
    rkyv::deserialize::<T, rancor::Error>(view::<T>(kind, body)?)
        .map_err(|cause| MalformedBody { kind, cause })
}

/// Appends the archive of `value` to `out`.
pub(crate) fn write<T: Body>(out: &mut Vec<u8>, value: &T) -> Result<(), SerializeError> {
    to_bytes_in::<_, rancor::Error>(value, out)
        .map(|_| ())
        .map_err(|cause| SerializeError { cause })
}
