//! The OIDs that identify types in every `PostgreSQL` server (`pg_type.dat`).

pub(crate) const UNSPECIFIED: u32 = 0;
pub(crate) const BOOL: u32 = 16;
pub(crate) const BYTEA: u32 = 17;
pub(crate) const INT8: u32 = 20;
pub(crate) const INT2: u32 = 21;
pub(crate) const INT4: u32 = 23;
pub(crate) const TEXT: u32 = 25;
pub(crate) const BPCHAR: u32 = 1042;
pub(crate) const VARCHAR: u32 = 1043;
pub(crate) const OID: u32 = 26;
pub(crate) const JSON: u32 = 114;
pub(crate) const XML: u32 = 142;
pub(crate) const FLOAT4: u32 = 700;
pub(crate) const FLOAT8: u32 = 701;
pub(crate) const UNKNOWN: u32 = 705;
pub(crate) const DATE: u32 = 1082;
pub(crate) const TIME: u32 = 1083;
pub(crate) const TIMESTAMP: u32 = 1114;
pub(crate) const TIMESTAMPTZ: u32 = 1184;
pub(crate) const INTERVAL: u32 = 1186;
pub(crate) const NUMERIC: u32 = 1700;
pub(crate) const UUID: u32 = 2950;
pub(crate) const JSONB: u32 = 3802;
/// In `PostgreSQL`, pgvector's types get their OIDs when they are installed. These lie between those of built-in and of user objects.
pub(crate) const VECTOR: u32 = 16_100;
pub(crate) const HALFVEC: u32 = 16_102;

/// The supported types, each with its OID, the OID of its array type, and its names.
const TYPES: [(u32, u32, &[&str]); 23] = [
    (BOOL, 1000, &["boolean", "bool"]),
    (BYTEA, 1001, &["bytea"]),
    (INT2, 1005, &["smallint", "int2"]),
    (INT4, 1007, &["integer", "int", "int4"]),
    (INT8, 1016, &["bigint", "int8"]),
    (OID, 1028, &["oid"]),
    (FLOAT4, 1021, &["real", "float4"]),
    (FLOAT8, 1022, &["double precision", "double", "float", "float8"]),
    (NUMERIC, 1231, &["numeric", "decimal"]),
    (TEXT, 1009, &["text"]),
    (19, 1003, &["name"]),
    (BPCHAR, 1014, &["bpchar", "character", "char"]),
    (1043, 1015, &["varchar", "character varying"]),
    (JSON, 199, &["json"]),
    (JSONB, 3807, &["jsonb"]),
    (UUID, 2951, &["uuid"]),
    (DATE, 1182, &["date"]),
    (TIME, 1183, &["time", "time without time zone"]),
    (TIMESTAMP, 1115, &["timestamp", "timestamp without time zone"]),
    (TIMESTAMPTZ, 1185, &["timestamptz", "timestamp with time zone"]),
    (INTERVAL, 1187, &["interval"]),
    (VECTOR, 16_101, &["vector"]),
    (HALFVEC, 16_103, &["halfvec"]),
];

/// Returns the OID of the type with this SQL name. A modifier such as `(10, 2)` is ignored.
pub(crate) fn type_named(name: &str) -> Option<u32> {
    let name = name.to_lowercase();
    let name = name.trim_start_matches("pg_catalog.");
    let base = without_modifier(name.split('[').next()?);
    let (oid, array, _) = TYPES.iter().find(|(.., names)| names.contains(&&*base))?;
    Some(if name.ends_with(']') { *array } else { *oid })
}

/// Removes the parentheses from a name such as `timestamp(3) with time zone`.
pub(crate) fn without_modifier(name: &str) -> String {
    name.split(['(', ')']).step_by(2).collect()
}

/// Returns the OID of the array type with these elements.
pub(crate) fn array_of(element: u32) -> Option<u32> {
    TYPES.iter().find(|(oid, ..)| *oid == element).map(|(_, array, _)| *array)
}

/// Returns the OID of the elements, if a type is an array.
pub(crate) fn element_of(array: u32) -> Option<u32> {
    TYPES.iter().find(|(_, oid, _)| *oid == array).map(|(element, ..)| *element)
}

/// Returns the length of the values of a type, or -1 if that varies.
pub(crate) fn length(oid: u32) -> i16 {
    match oid {
        BOOL => 1,
        INT2 => 2,
        INT4 | FLOAT4 | DATE => 4,
        INT8 | FLOAT8 | TIME | TIMESTAMP | TIMESTAMPTZ => 8,
        INTERVAL | UUID => 16,
        _ => -1,
    }
}

/// Returns the SQL name of a type.
pub(crate) fn name(oid: u32) -> String {
    match TYPES.iter().find(|(element, array, _)| [*element, *array].contains(&oid)) {
        Some((element, _, names)) if *element == oid => names[0].to_owned(),
        Some((.., names)) => format!("{}[]", names[0]),
        None => oid.to_string(),
    }
}
