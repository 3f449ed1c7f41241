//! Type modifiers, which encode a length or a precision in one number, and the descriptions of the types of columns.

use pyralog_values::time::IntervalFields;
use pyralog_values::{Declared, Modifier, Type};

use super::objects::{TypeEntry, type_entry};
use super::relations::{Row, row};
use super::snapshot::PG_CATALOG;
use crate::output::postgres::oid;

/// The number that is added to a length or to the digits of a `numeric`.
const BASE: i64 = 4;
/// The modifier of a `numeric` has its scale in these bits, in two's complement.
const SCALE_MASK: i64 = 0x7ff;
/// The halves of the modifier of an interval that restrict nothing.
const ALL_FIELDS: i64 = 0x7fff;
const ALL_PLACES: i64 = 0xffff;

/// The fields of an interval, with their bits in the upper half of a modifier.
const FIELDS: [(IntervalFields, i64, &str); 13] = [
    (IntervalFields::Year, 0x4, "year"),
    (IntervalFields::Month, 0x2, "month"),
    (IntervalFields::Day, 0x8, "day"),
    (IntervalFields::Hour, 0x400, "hour"),
    (IntervalFields::Minute, 0x800, "minute"),
    (IntervalFields::Second, 0x1000, "second"),
    (IntervalFields::YearToMonth, 0x6, "year to month"),
    (IntervalFields::DayToHour, 0x408, "day to hour"),
    (IntervalFields::DayToMinute, 0xc08, "day to minute"),
    (IntervalFields::DayToSecond, 0x1c08, "day to second"),
    (IntervalFields::HourToMinute, 0xc00, "hour to minute"),
    (IntervalFields::HourToSecond, 0x1c00, "hour to second"),
    (IntervalFields::MinuteToSecond, 0x1800, "minute to second"),
];

/// Returns the type under which clients receive the values of a type.
pub(super) fn entry(sql_type: &Type) -> &'static TypeEntry {
    type_entry(oid::of(sql_type).into()).expect("the catalog lists all types of results")
}

/// Returns the value of `pg_attribute.atttypmod`.
pub(super) fn modifier(Declared { sql_type, modifier }: &Declared) -> i64 {
    match *modifier {
        Modifier::None => oid::modifier(sql_type).into(),
        Modifier::Seconds(places) if *sql_type.element().unwrap_or(sql_type) != Type::Interval => {
            places.into()
        }
        Modifier::Seconds(places) => ALL_FIELDS << 16 | i64::from(places),
        Modifier::Digits(precision, scale) => {
            (i64::from(precision) << 16 | i64::from(scale) & SCALE_MASK) + BASE
        }
        Modifier::Interval(fields, places) => {
            let fields =
                FIELDS.iter().find(|it| Some(it.0) == fields).map_or(ALL_FIELDS, |it| it.1);
            fields << 16 | places.map_or(ALL_PLACES, i64::from)
        }
    }
}

/// Returns the SQL of a type, as `format_type` does.
pub(super) fn format(oid: i64, modifier: Option<i64>) -> String {
    let Some(entry) = type_entry(oid) else { return if oid == 0 { "-" } else { "???" }.to_owned() };
    if entry.name.starts_with('_') {
        return format(entry.element.into(), modifier) + "[]";
    }
    let shown = &entry.shown;
    match (&*entry.name, modifier) {
        // Without a length, `character` would mean `character(1)`.
        ("bpchar", Some(..0)) => entry.name.clone(),
        ("bpchar" | "varchar", Some(modifier @ BASE..)) => format!("{shown}({})", modifier - BASE),
        ("numeric", Some(modifier @ BASE..)) => {
            let scale = (((modifier - BASE) & SCALE_MASK) ^ 0x400) - 0x400;
            format!("numeric({},{scale})", (modifier - BASE) >> 16)
        }
        ("time" | "timestamp" | "timestamptz", Some(places @ 0..)) => {
            shown.replacen(' ', &format!("({places}) "), 1)
        }
        ("interval", Some(modifier @ 0..)) => {
            let fields = FIELDS
                .iter()
                .find(|it| it.1 == modifier >> 16)
                .map_or_default(|it| format!(" {}", it.2));
            let places = Some(modifier & ALL_PLACES)
                .filter(|it| *it != ALL_PLACES)
                .map_or_default(|it| format!("({it})"));
            format!("interval{fields}{places}")
        }
        ("bit" | "halfvec" | "vector", Some(length @ 0..)) => format!("{shown}({length})"),
        _ => shown.clone(),
    }
}

/// Describes a type in the columns of `information_schema`.
pub(super) fn information(declared: &Declared) -> Row {
    let number = |precision: i64, radix: i32, scale: Option<i64>| {
        row! { numeric_precision: precision, numeric_precision_radix: radix, numeric_scale: scale }
    };
    let entry = entry(&declared.sql_type);
    let mut row = match (&declared.sql_type, declared.modifier) {
        (Type::Varchar(Some(length)) | Type::Char(length @ 1..), _) => {
            row! { character_maximum_length: length }
        }
        (&Type::Decimal(precision, scale), _) => number(precision.into(), 10, Some(scale.into())),
        (Type::Numeric, Modifier::Digits(precision, scale)) => {
            number(precision.into(), 10, Some(scale.into()))
        }
        (Type::Numeric, _) => row! { numeric_precision_radix: 10 },
        (Type::SmallInt | Type::Integer | Type::BigInt, _) => {
            number(i64::from(entry.length) * 8, 2, Some(0))
        }
        (Type::Real, _) => number(24, 2, None),
        (Type::Double, _) => number(53, 2, None),
        (Type::Date, _) => row! { datetime_precision: 0 },
        (Type::Array(_), _) => Row::new(),
        (_, Modifier::Seconds(places) | Modifier::Interval(_, Some(places))) => {
            row! { datetime_precision: i32::from(places) }
        }
        (
            Type::Time
            | Type::Timestamp
            | Type::TimestampTz
            | Type::Nanoseconds { .. }
            | Type::Interval,
            _,
        ) => row! { datetime_precision: 6 },
        _ => Row::new(),
    };
    let name = match entry {
        TypeEntry { element: 1.., .. } => "ARRAY",
        _ if entry.namespace != PG_CATALOG => "USER-DEFINED",
        _ => &entry.shown,
    };
    row.extend(row! { data_type: name, udt_schema: entry.namespace.name, udt_name: entry.name });
    row
}
