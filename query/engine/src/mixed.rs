//! Text columns whose values are not only text: numbers next to strings, or timestamps in strings.
//!
//! Such a column is ordinary text to every function and client. Only its comparisons and its order differ: the planner
//! applies them to a *key*, which is text that sorts like the value. Numbers come first and are compared exactly,
//! whatever their length. Timestamps follow by instant, and then all other text.
//!
//! | value | key |
//! |---|---|
//! | negative number | `1`, the inverted exponent, the inverted digits, `~` |
//! | zero | `2` |
//! | positive number | `3`, the exponent, the digits, `!` |
//! | NaN | `4` |
//! | timestamp | `5`, the seconds, the nanoseconds |
//! | text | `6`, the text |

use std::fmt::Write as _;
use std::sync::Arc;

use chrono::{Offset as _, TimeDelta, TimeZone as _, Utc};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{AsArray as _, StringViewBuilder};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::cast_utils::string_to_datetime;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

/// The key of the field metadata that holds the class.
const CLASS: &str = "pyralog.text";

/// The meaning of the values of a text column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum TextClass {
    #[default]
    Plain,
    /// The raw column `value` of a log that also has a field of that name.
    HidesField,
    /// Text and timestamps.
    Times,
    /// Text, timestamps and numbers.
    Mixed,
}

impl TextClass {
    const NAMES: [(Self, &str); 3] =
        [(Self::HidesField, "raw"), (Self::Times, "times"), (Self::Mixed, "mixed")];

    /// Returns the class of a field, or of its elements if it is a list.
    pub(crate) fn of(field: &Field) -> Self {
        if let DataType::List(items) = field.data_type() {
            return Self::of(items);
        }
        let name = field.metadata().get(CLASS).map(String::as_str);
        Self::NAMES.into_iter().find(|it| Some(it.1) == name).map_or(Self::Plain, |it| it.0)
    }

    pub(crate) fn mark(self, field: Field) -> Field {
        let name = Self::NAMES.into_iter().find(|it| it.0 == self);
        field.with_metadata(name.iter().map(|it| (CLASS.to_owned(), it.1.to_owned())).collect())
    }
}

/// A conversion between values and their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum KeyConversion {
    /// Gives equal keys to equal values, such as `1` and `1.0`.
    Comparable(TextClass),
    /// Works like `Comparable` for numbers, and gives null for other values.
    Number,
    /// Works like `Comparable` for timestamps, and gives null for other values.
    Timestamp,
    /// Appends the text to the key, which makes the key reversible.
    Reversible(TextClass),
    /// Reverses `Reversible`.
    Value(TextClass),
}

impl KeyConversion {
    /// Applies the conversion to an expression, which is first cast to text.
    pub(crate) fn of(self, expr: Expr) -> Expr {
        let signature = Signature::any(1, Volatility::Immutable);
        ScalarUDF::from(KeyFunction { conversion: self, signature }).call(vec![expr])
    }

    /// Writes the result for `text`. Returns `false` if the result is null.
    fn write(self, text: &str, zone: Tz, out: &mut String) -> bool {
        match self {
            Self::Number => return write_number(text, out).is_some(),
            Self::Timestamp => return write_timestamp(text, zone, out).is_some(),
            Self::Value(_) => {
                let value = text.strip_prefix('6').or(text.split_once(' ').map(|it| it.1));
                out.push_str(value.unwrap_or_default());
            }
            Self::Comparable(class) | Self::Reversible(class) => {
                let is_number = class == TextClass::Mixed && write_number(text, out).is_some();
                if !is_number && write_timestamp(text, zone, out).is_none() {
                    out.extend(["6", text]);
                } else if self == Self::Reversible(class) {
                    out.extend([" ", text]);
                }
            }
        }
        true
    }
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
    // The bias makes every magnitude positive, with nine hexadecimal digits.
    let bias = 1_i64 << 34;
    if text.starts_with('-') {
        write!(out, "1{:x}", bias - magnitude).ok()?;
        out.extend(significant.map(|digit| char::from(b'9' - digit + b'0')).chain(['~']));
    } else {
        write!(out, "3{:x}", bias + magnitude).ok()?;
        out.extend(significant.map(char::from).chain(['!']));
    }
    Some(())
}

fn starts_with_date(text: &[u8]) -> bool {
    matches!(text, [_, _, _, _, b'-', _, _, b'-', _, _, ..])
}

/// Returns whether a string is a date or a timestamp in the form of RFC 3339. The offset is optional.
pub(crate) fn is_timestamp(text: &[u8]) -> bool {
    starts_with_date(text)
        && std::str::from_utf8(text).is_ok_and(|text| string_to_datetime(&Utc, text).is_ok())
}

/// Writes the key of a timestamp, which is in `zone` unless it has an offset. Writes nothing for other text.
fn write_timestamp(text: &str, zone: Tz, out: &mut String) -> Option<()> {
    if !starts_with_date(text.as_bytes()) {
        return None;
    }
    let time = string_to_datetime(&zone, text).map(|time| time.to_utc()).ok().or_else(|| {
        // Arrow rejects a local time that a change of the offset skips or repeats.
        let local = string_to_datetime(&Utc, text).ok()?;
        let offset = zone.offset_from_utc_datetime(&local.naive_utc()).fix().local_minus_utc();
        local.checked_sub_signed(TimeDelta::seconds(offset.into()))
    })?;
    write!(out, "5{:x}{:08x}", time.timestamp() + (1 << 42), time.timestamp_subsec_nanos()).ok()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct KeyFunction {
    conversion: KeyConversion,
    signature: Signature,
}

impl ScalarUDFImpl for KeyFunction {
    fn name(&self) -> &'static str {
        match self.conversion {
            KeyConversion::Comparable(TextClass::Mixed) => "mixed_key",
            KeyConversion::Comparable(_) => "text_key",
            KeyConversion::Number => "number_key",
            KeyConversion::Timestamp => "timestamp_key",
            KeyConversion::Reversible(_) => "reversible_key",
            KeyConversion::Value(_) => "value_of_key",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8View)
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let class =
            if let KeyConversion::Value(it) = self.conversion { it } else { TextClass::Plain };
        Ok(Arc::new(class.mark(Field::new(self.name(), DataType::Utf8View, true))))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let zone =
            call.config_options.execution.time_zone.as_deref().unwrap_or("+00:00").parse()?;
        let texts = cast(&call.args[0].to_array(call.number_rows)?, &DataType::Utf8View)?;
        let (mut results, mut result) = (StringViewBuilder::new(), String::new());
        for text in texts.as_string_view() {
            result.clear();
            let is_valid = text.is_some_and(|text| self.conversion.write(text, zone, &mut result));
            results.append_option(is_valid.then_some(&result));
        }
        Ok(ColumnarValue::Array(Arc::new(results.finish())))
    }
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    fn convert(conversion: KeyConversion, text: &str) -> String {
        let mut out = String::new();
        assert!(conversion.write(text, "Europe/Berlin".parse().unwrap(), &mut out), "{text}");
        out
    }

    #[test]
    fn keys_sort_numbers_then_timestamps_then_text() {
        let ascending = [
            "-Infinity|-1e999|-100|-9.5|-9|-0.001|0|1e-5|9|100|1234567890123456789",
            "1234567890123456790|1e999|Infinity|NaN|0001-01-01|2026-03-01T11:30:00+02:00",
            "2026-03-01T10:00:00Z|2026-03-01 11:00:01|2026-03-29 02:30:00||1e|a|a b",
        ]
        .join("|");
        let keys: Vec<_> = ascending
            .split('|')
            .map(|text| convert(KeyConversion::Reversible(TextClass::Mixed), text))
            .collect();
        assert!(keys.is_sorted_by(|a, b| a < b), "{keys:?}");
        let values = keys.iter().map(|key| convert(KeyConversion::Value(TextClass::Mixed), key));
        assert_eq!(values.collect::<Vec<_>>().join("|"), ascending);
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
