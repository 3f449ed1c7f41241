//! The OIDs, lengths and modifiers by which the protocol describes types.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use pyralog_tensor::{Element, TensorType};
use pyralog_values::Type;

/// The type of a parameter that the client leaves to the server.
pub(crate) const UNSPECIFIED: u32 = 0;
pub(crate) const JSON: u32 = 114;
const TEXT: u32 = 25;
/// In `PostgreSQL`, pgvector's types get their OIDs when they are installed. These lie between those of built-in and of user objects.
pub(crate) const VECTOR: u32 = 16_100;
pub(crate) const HALFVEC: u32 = 16_102;

/// The bytes of a value's length, which the modifiers of `numeric` and of character types include.
const HEADER_BYTES: i32 = 4;

/// Returns the OID of a type. The types that `PostgreSQL` lacks are `text` or `json`.
pub(crate) fn of(sql_type: &Type) -> u32 {
    match sql_type {
        Type::Unknown => TEXT,
        Type::Tensor(it) if it.is_vector() && it.element() == Some(Element::F16) => HALFVEC,
        Type::Tensor(it) if it.is_vector() => VECTOR,
        other => other.oid().unwrap_or(JSON),
    }
}

/// Returns the type with an OID, or [`Type::Unknown`].
pub(crate) fn to_type(oid: u32) -> Type {
    static TYPES: LazyLock<BTreeMap<u32, Type>> = LazyLock::new(|| {
        let known = Type::built_in()
            .filter(|it| *it != Type::Unknown)
            .flat_map(|it| [it.clone().array(), it]);
        let vectors =
            [Element::F32, Element::F16].map(|it| Type::Tensor(TensorType::vector(it, None)));
        let arrays = [VECTOR + 1, HALFVEC + 1].into_iter().zip(vectors.clone().map(Type::array));
        known.chain(vectors).map(|it| (of(&it), it)).chain(arrays).collect()
    });
    TYPES.get(&oid).cloned().unwrap_or(Type::Unknown)
}

/// Returns the length of the values of a type, or -1 if that varies.
pub(crate) fn length(sql_type: &Type) -> i16 {
    match sql_type {
        Type::Boolean | Type::Letter => 1,
        Type::SmallInt => 2,
        Type::Integer | Type::Real | Type::Date | Type::Oid(_) => 4,
        Type::BigInt
        | Type::Double
        | Type::Time
        | Type::Timestamp
        | Type::TimestampTz
        | Type::Nanoseconds { .. } => 8,
        Type::Interval | Type::Uuid => 16,
        Type::Name => 64,
        _ => -1,
    }
}

/// Returns the `atttypmod` of a type, which is -1 if it has no length or precision.
pub(crate) fn modifier(sql_type: &Type) -> i32 {
    match sql_type {
        Type::Varchar(Some(length)) | Type::Char(length @ 1..) => {
            length.cast_signed().saturating_add(HEADER_BYTES)
        }
        Type::Decimal(precision, scale) => {
            (i32::from(*precision) << 16 | i32::from(*scale)) + HEADER_BYTES
        }
        Type::Array(element) if sql_type.oid().is_some() => modifier(element),
        _ => -1,
    }
}
