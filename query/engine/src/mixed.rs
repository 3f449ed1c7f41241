//! Text columns whose values are not only text: numbers next to strings, or timestamps in strings.
//!
//! Such a column is ordinary text to every function and client. Only its comparisons and its order differ: the planner
//! applies them to a *key*, which is text that sorts like the value. Numbers come first and are compared exactly,
//! whatever their length. Timestamps follow by instant, and then other text. Text that sorts before all digits, such as an
//! empty string, still does.
//!
//! | value | key |
//! |---|---|
//! | text before the digits | `0`, the text |
//! | negative number | `1`, the inverted exponent, the inverted digits, `~` |
//! | zero | `2` |
//! | positive number | `3`, the exponent, the digits, `!` |
//! | NaN | `4` |
//! | timestamp | `5`, the seconds, the nanoseconds |
//! | other text | `6`, the text |

mod classes;

use std::fmt::Write as _;
use std::sync::Arc;

use chrono::{DateTime, FixedOffset, TimeDelta, Utc};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{
    ArrayRef, AsArray as _, ListArray, MapArray, StringViewBuilder, StructArray,
};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::cast_utils::string_to_datetime;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, i256};
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use crate::limits::{SUMMAND_FRACTION_DIGITS, SUMMAND_PRECISION};
use crate::rules::with_element;
use crate::time_text::{instant, is_late, starts_with_date, to_rfc_3339, with_offset};
pub(crate) use classes::{Classes, TextClass};
pub use classes::{classified_items, is_mixed};

/// The bias that makes the exponent in a key positive, with nine hexadecimal digits.
const EXPONENT_BIAS: i64 = 1 << 34;

/// A conversion between values and their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum KeyConversion {
    /// Gives equal keys to equal values, such as `1` and `1.0`.
    Comparable,
    /// Works like `Comparable` for numbers, and gives null for other values.
    Number,
    /// Works like `Comparable` for timestamps, and gives null for other values.
    Timestamp,
    /// Gives equal keys to equal timestamps, but does not order them. Dates and other text are their own keys.
    Instant,
    /// Appends the text to the key, which makes the key reversible.
    Reversible,
    /// Reverses `Reversible`.
    Value,
}

impl KeyConversion {
    /// Applies the conversion to the parts of an expression that have keys in `classes`. They are first cast to text.
    pub(crate) fn of(self, classes: &Classes, expr: Expr) -> Expr {
        let (classes, signature) = (classes.clone(), Signature::any(1, Volatility::Immutable));
        ScalarUDF::from(KeyFunction { conversion: self, classes, signature }).call(vec![expr])
    }

    /// Converts an array to the type `to`.
    fn apply(
        self,
        classes: &Classes,
        from: &ArrayRef,
        to: &DataType,
        zone: Tz,
    ) -> Result<ArrayRef> {
        Ok(match to {
            DataType::List(items) => {
                let (_, offsets, values, nulls) = from.as_list::<i32>().clone().into_parts();
                let values = self.apply(classes, &values, items.data_type(), zone)?;
                Arc::new(ListArray::try_new(Arc::clone(items), offsets, values, nulls)?)
            }
            DataType::Struct(fields) if !fields.is_empty() => {
                let (_, columns, nulls) = from.as_struct().clone().into_parts();
                let columns = fields.iter().zip(&columns).map(|(field, column)| {
                    self.apply(&classes.field(field.name()), column, field.data_type(), zone)
                });
                let columns = columns.collect::<Result<_>>()?;
                Arc::new(StructArray::try_new(fields.clone(), columns, nulls)?)
            }
            DataType::Map(field, is_sorted) => {
                let (_, offsets, entries, nulls, _) = from.as_map().clone().into_parts();
                let entries: ArrayRef = Arc::new(entries);
                let entries = self.apply(classes, &entries, field.data_type(), zone)?;
                let (field, entries) = (Arc::clone(field), entries.as_struct().clone());
                Arc::new(MapArray::try_new(field, offsets, entries, nulls, *is_sorted)?)
            }
            _ if classes.own() < TextClass::Times => Arc::clone(from),
            _ => {
                let (class, texts) = (classes.own(), cast(from, to)?);
                let (mut results, mut result) = (StringViewBuilder::new(), String::new());
                for text in texts.as_string_view() {
                    result.clear();
                    let is_valid = text.is_some_and(|it| self.write(class, it, zone, &mut result));
                    results.append_option(is_valid.then_some(&result));
                }
                Arc::new(results.finish())
            }
        })
    }

    /// Writes the result for `text`. Returns `false` if the result is null.
    fn write(self, class: TextClass, text: &str, zone: Tz, out: &mut String) -> bool {
        match self {
            Self::Number => return write_number(text, out).is_some(),
            Self::Timestamp => return write_timestamp(text, zone, out).is_some(),
            Self::Instant => write_instant(text, zone, out),
            Self::Value => {
                let value = text.strip_prefix(['0', '6']).or(text.split_once(' ').map(|it| it.1));
                out.push_str(value.unwrap_or_default());
            }
            Self::Comparable | Self::Reversible => {
                let is_number = class == TextClass::Mixed && write_number(text, out).is_some();
                if !is_number && write_timestamp(text, zone, out).is_none() {
                    out.extend([if text < "0" { "0" } else { "6" }, text]);
                } else if self == Self::Reversible {
                    out.extend([" ", text]);
                }
            }
        }
        true
    }
}

/// Parses a number as a decimal with [`SUMMAND_FRACTION_DIGITS`]. Returns `None` unless the result is exact.
pub(crate) fn parse_summand(text: &str) -> Option<i256> {
    i256::from_string(&scaled_digits(
        text,
        SUMMAND_FRACTION_DIGITS.cast_unsigned(),
        SUMMAND_PRECISION,
    )?)
}

/// Returns the text of the integer that represents a number in a decimal type. Returns `None` unless that is exact.
pub(crate) fn scaled_digits(text: &str, places: u8, precision: u8) -> Option<String> {
    let (sign, digits, magnitude) = significant_digits(text)?;
    let len = u8::try_from(magnitude + i64::from(places)).ok();
    let len = usize::from(len.filter(|len| *len <= precision)?);
    (digits.len() <= len).then(|| format!("{sign}0{digits:0<len$}"))
}

/// Returns the position of a number's last significant digit after the point, or `None` if `text` is not a number.
pub(crate) fn fraction_digits(text: &str) -> Option<i64> {
    let (_, digits, magnitude) = significant_digits(text.trim())?;
    Some((i64::try_from(digits.len()).ok()? - magnitude).max(0))
}

/// Rewrites a number without an exponent. Returns `None` for other text, and for a number that is too large for any decimal.
pub(crate) fn without_exponent(text: &str) -> Option<String> {
    let (sign, digits, magnitude) = significant_digits(text.trim())?;
    let zeros = usize::from(u8::try_from(magnitude.abs()).ok()?);
    if magnitude <= 0 {
        return Some(format!("{sign}0.{:0<zeros$}{digits}0", ""));
    }
    let digits = format!("{digits:0<zeros$}0");
    Some(format!("{sign}{}.{}", &digits[..zeros], &digits[zeros..]))
}

/// Returns the sign of a number, its digits without zeros at either end, and the position of the point among them.
pub(crate) fn significant_digits(text: &str) -> Option<(&str, String, i64)> {
    let (sign, unsigned) = text.split_at(usize::from(text.starts_with('-')));
    let mut key = String::new();
    write_number(text, &mut key)?;
    if key.starts_with('1') {
        key.clear();
        write_number(unsigned, &mut key)?;
    }
    let (exponent, digits) = match key.split_at(1) {
        ("2", _) => return Some(("", String::new(), 0)),
        ("3", rest) => rest.split_at(9),
        _ => return None,
    };
    let magnitude = i64::from_str_radix(exponent, 16).ok()? - EXPONENT_BIAS;
    Some((sign, digits.strip_suffix('!')?.to_owned(), magnitude))
}

/// Writes the key of a decimal number. Writes nothing if `text` is not a number.
fn write_number(text: &str, out: &mut String) -> Option<()> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, exponent) = match unsigned {
        "NaN" => ("", 0),
        "Infinity" | "inf" => ("9", i64::from(i32::MAX) * 2),
        _ => match unsigned.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?.into()),
            None => (unsigned, 0),
        },
    };
    if unsigned == "NaN" {
        out.push('4');
        return Some(());
    }
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = whole.bytes().chain(fraction.bytes());
    let len = whole.len() + fraction.len();
    if len == 0 || !digits.clone().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let Some(leading) = digits.clone().position(|digit| digit != b'0') else {
        out.push('2');
        return Some(());
    };
    let trailing = digits.clone().rev().take_while(|digit| *digit == b'0').count();
    let significant = digits.take(len - trailing).skip(leading);
    let magnitude = exponent + i64::try_from(whole.len()).ok()? - i64::try_from(leading).ok()?;
    if text.starts_with('-') {
        write!(out, "1{:x}", EXPONENT_BIAS - magnitude).ok()?;
        out.extend(significant.map(|digit| char::from(b'9' - digit + b'0')).chain(['~']));
    } else {
        write!(out, "3{:x}", EXPONENT_BIAS + magnitude).ok()?;
        out.extend(significant.map(char::from).chain(['!']));
    }
    Some(())
}

/// Returns whether a string is a date or a timestamp in the form of ISO 8601, whose date may also have slashes. The seconds and the
/// offset are optional.
#[inline]
pub(crate) fn is_timestamp(text: &[u8]) -> bool {
    (starts_with_date(text) || matches!(text, [b'1' | b'2', _, _, _, b'/', ..]))
        && is_valid_time(text)
}

#[inline(never)]
fn is_valid_time(text: &[u8]) -> bool {
    let is_valid = |text: &str| string_to_datetime(&Utc, text).is_ok();
    str::from_utf8(text)
        .is_ok_and(|text| is_valid(text) || to_rfc_3339(text).is_some_and(|it| is_valid(&it)))
}

/// Parses a timestamp, which is in `zone` unless it has an offset.
pub(crate) fn parse_timestamp(text: &str, zone: Tz) -> Option<DateTime<Utc>> {
    parse_rfc_3339(text, zone).or_else(|| parse_rfc_3339(&to_rfc_3339(text)?, zone))
}

/// Returns the first day of a year or a month, such as `2026` or `2026-03`.
pub(crate) fn first_day(text: &str) -> Option<String> {
    let is_period = matches!(text.len(), 4 | 7) && text.starts_with(['1', '2']);
    let day = is_period.then(|| text.replace('/', "-") + &"YYYY-01-01"[text.len()..])?;
    is_timestamp(day.as_bytes()).then_some(day)
}

/// Returns the instant by which a string is ordered. As in the order of text, a year directly precedes its first month, and a month its first day.
pub(crate) fn sort_instant(text: &str, zone: Tz) -> Option<DateTime<Utc>> {
    parse_timestamp(text, zone).or_else(|| {
        let start = parse_timestamp(&first_day(text)?, zone)?;
        Some(start - TimeDelta::nanoseconds(if text.len() == 4 { 2 } else { 1 }))
    })
}

fn parse_rfc_3339(text: &str, zone: Tz) -> Option<DateTime<Utc>> {
    if !starts_with_date(text.as_bytes()) {
        return None;
    }
    let listed = string_to_datetime(&zone, text).ok().map(|time| time.to_utc());
    listed.filter(|it| !is_late(*it)).or_else(|| {
        // Arrow rejects a local time that a change of the offset skips or repeats, and misreads one after 2099.
        let end = text.rfind(|it: char| it.is_ascii_digit())? + 1;
        let (text, zone) = text[end..].trim().parse().map_or((text, zone), |it| (&text[..end], it));
        let time = string_to_datetime(&Utc, text).ok()?;
        // Only a time with an offset is the same instant in all zones.
        let has_offset = string_to_datetime(&FixedOffset::east_opt(3600)?, text).ok()? == time;
        if has_offset { Some(time) } else { instant(time.naive_utc(), zone) }
    })
}

/// Writes the key for [`KeyConversion::Instant`]. The start of a day has its date as the key, so that dates need no parsing.
fn write_instant(text: &str, zone: Tz, out: &mut String) {
    let is_date = text.len() == 10 && starts_with_date(text.as_bytes());
    let Some(time) = (!is_date).then(|| parse_timestamp(text, zone)).flatten() else {
        // A null character starts the other keys.
        return out.extend([if text.starts_with('\0') { "\0" } else { "" }, text]);
    };
    let day = with_offset(time, zone).date_naive();
    if instant(day.into(), zone) == Some(time) {
        out.push_str(&day.to_string());
    } else {
        out.push('\0');
        write_time(time, out);
    }
}

/// Writes the key of a timestamp. Writes nothing for other text.
fn write_timestamp(text: &str, zone: Tz, out: &mut String) -> Option<()> {
    write_time(sort_instant(text, zone)?, out)
}

fn write_time(time: DateTime<Utc>, out: &mut String) -> Option<()> {
    // This equals `write!(out, "5{key:019x}")`, which would take longer than parsing the text.
    let seconds = u128::try_from(time.timestamp() + (1 << 42)).ok()?;
    let key = 5 << 76 | seconds << 32 | u128::from(time.timestamp_subsec_nanos());
    let digits: [u8; 20] = std::array::from_fn(|at| {
        b"0123456789abcdef"[usize::from((key >> (76 - 4 * at)).to_le_bytes()[0] & 15)]
    });
    str::from_utf8(&digits).map(|digits| out.push_str(digits)).ok()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct KeyFunction {
    conversion: KeyConversion,
    classes: Classes,
    signature: Signature,
}

impl ScalarUDFImpl for KeyFunction {
    fn name(&self) -> &'static str {
        match self.conversion {
            KeyConversion::Comparable if self.classes.own() == TextClass::Mixed => "mixed_key",
            KeyConversion::Comparable => "text_key",
            KeyConversion::Number => "number_key",
            KeyConversion::Timestamp => "timestamp_key",
            KeyConversion::Instant => "instant_key",
            KeyConversion::Reversible => "reversible_key",
            KeyConversion::Value => "value_of_key",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8View)
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let field = Field::new(self.name(), call.arg_fields[0].data_type().clone(), true);
        Ok(self.classes.map_leaves(&field, &|class, leaf| {
            let has_keys = class >= TextClass::Times;
            let leaf = if has_keys {
                Field::new(leaf.name(), with_element(leaf.data_type(), &DataType::Utf8View), true)
            } else {
                leaf
            };
            let is_value = self.conversion == KeyConversion::Value;
            TextClass::mark(if is_value { class } else { TextClass::Plain }, leaf)
        }))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let zone =
            call.config_options.execution.time_zone.as_deref().unwrap_or("+00:00").parse()?;
        let values = call.args[0].to_array(call.number_rows)?;
        let converted = self.conversion.apply(&self.classes, &values, call.return_type(), zone);
        converted.map(ColumnarValue::Array)
    }
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    fn convert(conversion: KeyConversion, text: &str) -> String {
        let mut out = String::new();
        assert!(
            conversion.write(TextClass::Mixed, text, "Europe/Berlin".parse().unwrap(), &mut out),
            "{text}"
        );
        out
    }

    #[test]
    fn keys_sort_numbers_then_timestamps_then_text() {
        let ascending = [
            "|-|-Infinity|-1e999|-100|-9.5|-9|-0.001|0|1e-5|9|100|1234567890123456789",
            "1234567890123456790|1e999|Infinity|NaN|0001-01-01|2026-02-28|2026-03|2026-03-01|2026-03-01T11:30:00+02:00",
            "2026-03-01T10:00:00Z|2026-03-01 11:00:01|2026-03-29 02:30:00|1e|a|a b",
        ]
        .join("|");
        let keys: Vec<_> =
            ascending.split('|').map(|text| convert(KeyConversion::Reversible, text)).collect();
        assert!(keys.is_sorted_by(|a, b| a < b), "{keys:?}");
        let values = keys.iter().map(|key| convert(KeyConversion::Value, key));
        assert_eq!(values.collect::<Vec<_>>().join("|"), ascending);
    }

    #[test]
    fn only_equal_instants_have_equal_keys() {
        let groups = [
            "2026-03-01|2026/3/1|2026-03-01 00:00:00|2026-02-28T23:00:00Z",
            "2026-03-01T10:00:00Z|2026-03-01 11:00|2026-03-01T12:00:00.000+02:00",
            "2026-03-01T10:00:00.000000001Z",
            "2200-07-01|2200-06-30T22:00:00Z",
            "2026-03",
            "2026-13-01",
            "n/a",
        ];
        let keys = groups.map(|group| {
            let keys = group.split('|').map(|text| convert(KeyConversion::Instant, text));
            keys.collect::<std::collections::BTreeSet<_>>()
        });
        assert!(keys.iter().all(|it| it.len() == 1), "{keys:?}");
        assert_eq!(keys.iter().collect::<std::collections::BTreeSet<_>>().len(), groups.len());
    }

    quickcheck! {
        fn keys_compare_like_numbers(a: i32, b: i32, scale: u8) -> bool {
            let (a, b) = (f64::from(a) / f64::from(scale.max(1)), f64::from(b % 3 + a / 2));
            let key = |text: String| convert(KeyConversion::Number, &text);
            Some(key(format!("{a:e}")).cmp(&key(format!("{b:.2}")))) == a.partial_cmp(&b)
                && key(format!("{a:e}")) == key(a.to_string())
        }
    }
}
