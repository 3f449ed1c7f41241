//! What clients say: the fields of messages, and arguments.

use std::fmt::Write as _;

use axum::body::Bytes;
use datafusion::arrow::temporal_conversions::{date32_to_datetime, timestamp_us_to_datetime};
use serde_json::{Number, Value};

use crate::output::{EPOCH_DAYS, EPOCH_US};
use pyralog_engine::failure::Failure;

/// The fields of a message.
pub(super) struct Fields(pub(super) Bytes);

impl Fields {
    pub(super) fn take(&mut self, length: usize) -> Result<Bytes, Failure> {
        if self.0.len() < length {
            return Err(Failure::usage("a message ends too early"));
        }
        Ok(self.0.split_to(length))
    }

    pub(super) fn short(&mut self) -> Result<u16, Failure> {
        let bytes = self.take(2)?;
        Ok(u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    pub(super) fn long(&mut self) -> Result<u32, Failure> {
        let bytes = self.take(4)?;
        Ok(u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    }

    /// So many numbers of two bytes as the next one says.
    pub(super) fn shorts(&mut self) -> Result<Vec<u16>, Failure> {
        (0..self.short()?).map(|_| self.short()).collect()
    }

    pub(super) fn text(&mut self) -> Result<String, Failure> {
        let end = self.0.iter().position(|byte| *byte == 0);
        let text = self.take(end.unwrap_or(usize::MAX))?;
        self.take(1)?;
        utf8(&text)
    }
}

fn utf8(bytes: &[u8]) -> Result<String, Failure> {
    String::from_utf8(bytes.to_vec()).map_err(|_| Failure::usage("a text is no UTF-8"))
}

/// An argument as a value of SQL. Types have the numbers of `pg_type.dat`.
pub(super) fn argument(bytes: &[u8], kind: u32, is_binary: bool) -> Result<Value, Failure> {
    if !is_binary {
        let text = utf8(bytes)?;
        let is_number = matches!(kind, 20 | 21 | 23 | 26 | 700 | 701 | 1700);
        let number =
            serde_json::from_str(&text).ok().filter(|value: &Value| is_number && value.is_number());
        return Ok(match kind {
            16 => Value::Bool(text.starts_with(['t', 'T', '1'])),
            _ => number.unwrap_or(Value::String(text)),
        });
    }
    // JSON has no infinity.
    let float = |number: f64| {
        Number::from_f64(number).map_or_else(|| number.to_string().into(), Value::Number)
    };
    let time = |time: i64| timestamp_us_to_datetime(time.saturating_add(EPOCH_US));
    Ok(match kind {
        16 => (bytes != [0]).into(),
        21 => i16::from_be_bytes(fixed(bytes)?).into(),
        23 => i32::from_be_bytes(fixed(bytes)?).into(),
        26 => u32::from_be_bytes(fixed(bytes)?).into(),
        20 => i64::from_be_bytes(fixed(bytes)?).into(),
        700 => float(f32::from_be_bytes(fixed(bytes)?).into()),
        701 => float(f64::from_be_bytes(fixed(bytes)?)),
        1082 => {
            let days = i32::from_be_bytes(fixed(bytes)?).saturating_add(EPOCH_DAYS);
            date32_to_datetime(days).map_or(Value::Null, |date| date.date().to_string().into())
        }
        1114 => time(i64::from_be_bytes(fixed(bytes)?))
            .map_or(Value::Null, |time| time.to_string().into()),
        1184 => time(i64::from_be_bytes(fixed(bytes)?))
            .map_or(Value::Null, |time| format!("{time}Z").into()),
        1700 => numeric(Fields(Bytes::copy_from_slice(bytes)))?,
        0 | 19 | 25 | 114 | 705 | 1043 => utf8(bytes)?.into(),
        _ => {
            let failure = Failure::usage(format!("an argument has type {kind} in binary form"));
            return Err(failure.hint("this server reads arguments of this type as text"));
        }
    })
}

/// A decimal number: groups of four digits, the first of which stands `weight` groups before the point.
fn numeric(mut fields: Fields) -> Result<Value, Failure> {
    let (count, weight) = (fields.short()?, fields.short()?.cast_signed());
    let (sign, scale) = (fields.short()?, usize::from(fields.short()?));
    let mut digits = String::new();
    for _ in 0..count {
        write!(digits, "{:04}", fields.short()?).expect("it is a String");
    }
    if !matches!(sign, 0 | 0x4000) {
        return Ok("NaN".into());
    }
    // Groups of zeros at both ends are left out.
    let before = usize::try_from((i32::from(weight) + 1) * 4).unwrap_or(0);
    let missing = usize::try_from(-(i32::from(weight) + 1) * 4).unwrap_or(0);
    let digits = format!("{:0<missing$}{digits:0<before$}", "");
    let (whole, fraction) = digits.split_at(before);
    let whole = if whole.is_empty() { "0" } else { whole.trim_start_matches('0') };
    let sign = if sign == 0 { "" } else { "-" };
    let text = format!("{sign}{whole:0>1}.{fraction:0<scale$}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    Ok(serde_json::from_str::<Number>(text).map_or_else(|_| text.into(), Value::Number))
}

/// The bytes of a number.
fn fixed<const LENGTH: usize>(bytes: &[u8]) -> Result<[u8; LENGTH], Failure> {
    bytes.try_into().map_err(|_| Failure::usage("an argument has the wrong length"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_in_binary_form_are_what_they_say() {
        let numeric =
            |fields: &[u16]| fields.iter().flat_map(|field| field.to_be_bytes()).collect();
        for (kind, bytes, expected) in [
            (23, vec![0xff, 0xff, 0xff, 0xfe], "-2"),
            (701, 2.5_f64.to_be_bytes().to_vec(), "2.5"),
            (701, f64::INFINITY.to_be_bytes().to_vec(), "\"inf\""),
            (1082, 1_i32.to_be_bytes().to_vec(), "\"2000-01-02\""),
            (1184, 1_500_000_i64.to_be_bytes().to_vec(), "\"2000-01-01 00:00:01.500Z\""),
            (1700, numeric(&[3, 1, 0x4000, 3, 1, 2345, 6780]), "-12345.678"),
            (1700, numeric(&[1, 2, 0, 0, 5]), "500000000"),
            (1700, numeric(&[1, 0xfffe, 0, 5, 1000]), "0.00001"),
            (1700, numeric(&[0, 0, 0, 0]), "0"),
            (25, b"a".to_vec(), "\"a\""),
        ] {
            assert_eq!(argument(&bytes, kind, true).unwrap().to_string(), expected);
        }
        assert!(argument(b"abc", 23, true).is_err());
    }
}
