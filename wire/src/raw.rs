//! Encodes a durability on the wire as its number.

use pyralog_formats::durability::Durability;
use rkyv::Place;
use rkyv::rancor::{Fallible, Source, fail};
use rkyv::with::{ArchiveWith, DeserializeWith, SerializeWith};

/// Archives a durability as its number, 0 to 2.
pub(crate) struct DurabilityAsNumber;

/// Archives an optional durability as its number. [`NO_LEVEL`] represents `None`.
pub(crate) struct OptionalDurabilityAsNumber;

/// The number that means "use the log's configured durability".
pub(crate) const NO_LEVEL: u8 = 255;

/// The error for a number that is not a valid durability.
#[derive(Debug, thiserror::Error)]
#[error("durability {number} is unknown: valid values are 0 (memory), 1 (written) and 2 (synced)")]
pub(crate) struct UnknownDurability {
    number: u8,
}

/// Converts a number to a durability.
fn level(number: u8) -> Result<Durability, UnknownDurability> {
    Durability::from_code(number).ok_or(UnknownDurability { number })
}

impl ArchiveWith<Durability> for DurabilityAsNumber {
    type Archived = u8;
    type Resolver = ();

    fn resolve_with(field: &Durability, (): (), out: Place<u8>) {
        out.write(field.code());
    }
}

impl<S: Fallible + ?Sized> SerializeWith<Durability, S> for DurabilityAsNumber {
    fn serialize_with(_: &Durability, _: &mut S) -> Result<(), S::Error> {
        Ok(())
    }
}

impl<D: Fallible<Error: Source> + ?Sized> DeserializeWith<u8, Durability, D>
    for DurabilityAsNumber
{
    fn deserialize_with(field: &u8, _: &mut D) -> Result<Durability, D::Error> {
        match level(*field) {
            Ok(level) => Ok(level),
            Err(unknown) => fail!(unknown),
        }
    }
}

impl ArchiveWith<Option<Durability>> for OptionalDurabilityAsNumber {
    type Archived = u8;
    type Resolver = ();

    fn resolve_with(field: &Option<Durability>, (): (), out: Place<u8>) {
        out.write(field.map_or(NO_LEVEL, Durability::code));
    }
}

impl<S: Fallible + ?Sized> SerializeWith<Option<Durability>, S> for OptionalDurabilityAsNumber {
    fn serialize_with(_: &Option<Durability>, _: &mut S) -> Result<(), S::Error> {
        Ok(())
    }
}

impl<D: Fallible<Error: Source> + ?Sized> DeserializeWith<u8, Option<Durability>, D>
    for OptionalDurabilityAsNumber
{
    fn deserialize_with(field: &u8, _: &mut D) -> Result<Option<Durability>, D::Error> {
        match *field {
            NO_LEVEL => Ok(None),
            number => match level(number) {
                Ok(level) => Ok(Some(level)),
                Err(unknown) => fail!(unknown),
            },
        }
    }
}
