//! Reads a decimal number from a JSON record as an exact integer. No value is ever rounded.

use std::fmt;

use pyralog_formats::text::str_without_bom;
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// With more decimal places, 64 bits could not hold the number 1.
pub(crate) const DECIMALS_MAX: u8 = 18;

/// A numeric field. Its values are counted in units of `10^-decimals`.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Field {
    /// The names of nested members, separated by dots.
    pub(crate) path: String,
    pub(crate) decimals: u8,
}

/// The reason that a record has no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoValue {
    NotAnObject,
    Absent,
    Repeated,
    NotANumber,
    TooPrecise,
    TooLarge,
}

/// Finds the member of an object with this name.
struct MemberFinder<'a>(&'a str);

impl Field {
    pub(crate) fn read(&self, record: &[u8]) -> Result<i64, NoValue> {
        let text = str::from_utf8(record).map_err(|_| NoValue::NotAnObject)?;
        let mut text = str_without_bom(text);
        for name in self.path.split('.') {
            let mut parser = serde_json::Deserializer::from_str(text);
            let found = parser.deserialize_map(MemberFinder(name));
            text =
                found.and_then(|it| parser.end().map(|()| it)).or(Err(NoValue::NotAnObject))??;
        }
        // Many programs write money as a string, to keep it exact.
        self.parse(serde_json::from_str::<String>(text).as_deref().unwrap_or(text))
    }

    /// Parses a number such as `-12.50` or `1e3`.
    pub(crate) fn parse(&self, text: &str) -> Result<i64, NoValue> {
        let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
        let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let exponent: i32 = exponent.parse().map_err(|_| NoValue::NotANumber)?;
        let is_digits = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit());
        if !is_digits(whole) || !is_digits(fraction) {
            return Err(NoValue::NotANumber);
        }
        let digits = [whole, fraction].concat();
        let digits = digits.trim_end_matches('0');
        if digits.is_empty() {
            return Ok(0);
        }
        let places = digits.len().cast_signed() as i64 - whole.len().cast_signed() as i64;
        let zeros = i64::from(self.decimals) + i64::from(exponent) - places;
        if zeros < 0 {
            return Err(NoValue::TooPrecise);
        }
        let units = || {
            let scale = 10_i128.checked_pow(zeros.try_into().ok()?)?;
            (sign * digits.parse::<i128>().ok()?.checked_mul(scale)?).try_into().ok()
        };
        units().ok_or(NoValue::TooLarge)
    }

    /// Formats a number of units with all decimal places.
    pub(crate) fn format(&self, units: i128) -> String {
        let places = usize::from(self.decimals);
        let digits = format!("{:01$}", units.unsigned_abs(), places + 1);
        let (whole, fraction) = digits.split_at(digits.len() - places);
        let (sign, point) = (if units < 0 { "-" } else { "" }, if places > 0 { "." } else { "" });
        [sign, whole, point, fraction].concat()
    }
}

impl<'de> Visitor<'de> for MemberFinder<'_> {
    type Value = Result<&'de str, NoValue>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = Err(NoValue::Absent);
        while let Some((name, value)) = members.next_entry::<String, &RawValue>()? {
            if name == self.0 {
                let is_first = found == Err(NoValue::Absent);
                found = if is_first { Ok(value.get()) } else { Err(NoValue::Repeated) };
            }
        }
        Ok(found)
    }
}

impl fmt::Display for NoValue {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::NotAnObject => "the field is not inside a JSON object",
            Self::Absent => "the field is absent",
            Self::Repeated => "the field appears twice",
            Self::NotANumber => "the value is not a number",
            Self::TooPrecise => "the value has more decimal places than were declared",
            Self::TooLarge => "the value does not fit in 64 bits",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::NoValue::{Absent, NotANumber, NotAnObject, Repeated, TooLarge, TooPrecise};
    use super::*;

    fn field(decimals: u8) -> Field {
        Field { path: "usage.cost".to_owned(), decimals }
    }

    #[test]
    fn numbers_are_exact_or_rejected() {
        for (text, expected) in [
            ("12", Ok(1200)),
            ("-0.07", Ok(-7)),
            (r#""19.90""#, Ok(1990)),
            (r#""\u0031\u002e5""#, Ok(150)),
            ("1.2300000", Ok(123)),
            ("1E+3", Ok(100_000)),
            ("1500e-5", Err(TooPrecise)),
            ("15000e-5", Ok(15)),
            ("-0e999999", Ok(0)),
            ("92233720368547758.07", Ok(i64::MAX)),
            ("-92233720368547758.08", Ok(i64::MIN)),
            ("92233720368547758.08", Err(TooLarge)),
            ("1e2147483647", Err(TooLarge)),
            ("0.30000000000000004", Err(TooPrecise)),
            ("null", Err(NotANumber)),
            ("true", Err(NotANumber)),
            (r#""""#, Err(NotANumber)),
            (r#""1,5""#, Err(NotANumber)),
            (r#"1, "co\u0073t": 2"#, Err(Repeated)),
        ] {
            let record = format!("\u{feff}{{\"usage\": {{\"a\": [1], \"cost\": {text} }}}}\r");
            assert_eq!(field(2).read(record.as_bytes()), expected, "{text}");
        }
        assert_eq!(field(2).read(br#"{"cost": 1}"#), Err(Absent));
        for record in ["", "7", r#"{"usage": 7}"#, r#"{"usage": {"cost": 1}} {}"#] {
            assert_eq!(field(2).read(record.as_bytes()), Err(NotAnObject), "{record}");
        }
    }

    #[test]
    fn every_short_text_is_rejected_or_agrees_with_floating_point() {
        const SYMBOLS: &[u8] = b"0159-.e";
        for code in 0..SYMBOLS.len().pow(6) {
            let symbol = |at| char::from(SYMBOLS[code / SYMBOLS.len().pow(at) % SYMBOLS.len()]);
            let text: String = (0..6).map(symbol).collect();
            if let Ok(units) = field(3).parse(&text) {
                let formatted = field(3).format(units.into());
                assert_eq!(formatted.parse::<f64>(), text.parse(), "{text}");
            }
        }
    }
}
