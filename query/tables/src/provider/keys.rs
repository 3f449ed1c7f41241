//! Recovers values from the keys by which a plan compares them, because a filter has only the key of its constant.
//!
//! Each result is checked against its key, so an unexpected form costs an index, but never a row.

use pyralog_documents::Jsonb;
use pyralog_values::{Datum, Environment, Numeric, Type, key};

use crate::limits::KEY_DEPTH_MAX;

fn has_key(sql_type: &Type, datum: &Datum<'_>, wanted: &[u8]) -> bool {
    let mut own = Vec::new();
    key::write(sql_type, datum, &Environment::default(), &mut own);
    own == wanted
}

/// Returns the finite number that has a key: its class, 5 bytes of magnitude and its digits, which are inverted if it is negative.
pub(super) fn number(key: &[u8]) -> Option<Numeric> {
    let (sign, mask, rest) = match key {
        [2, rest @ ..] => ("-", u8::MAX, rest),
        [4, rest @ ..] => ("", 0, rest),
        _ => {
            return Some(Numeric::from(0))
                .filter(|it| has_key(&Type::Numeric, &it.clone().into(), key));
        }
    };
    let bytes: Vec<_> = rest.iter().map(|it| it ^ mask).collect();
    let (magnitude, digits) = bytes.split_at_checked(5)?;
    let magnitude = magnitude.iter().fold(0, |all, it| all << 8 | i64::from(*it)) - (1 << 39);
    let number: Numeric =
        format!("{sign}0.{}e{magnitude}", str::from_utf8(digits.strip_suffix(&[0])?).ok()?)
            .parse()
            .ok()?;
    has_key(&Type::Numeric, &number.clone().into(), key).then_some(number)
}

/// Returns the text that an index stores for the `jsonb` value that has a key.
pub(super) fn document(key: &[u8]) -> Option<String> {
    let (mut escaped, mut bytes) = (key.get(1..key.len().checked_sub(2)?)?.iter(), Vec::new());
    while let Some(&byte) = escaped.next() {
        bytes.push(byte);
        if byte == 0 {
            escaped.next();
        }
    }
    let json =
        if bytes.is_empty() { "[]".to_owned() } else { json(&mut &bytes[..], KEY_DEPTH_MAX)? };
    has_key(&Type::Jsonb, &json.as_str().into(), key)
        .then(|| Jsonb::parse(&json).ok()?.equality_key().ok())?
}

/// Reads the result of [`Jsonb::order_key`].
fn json(rest: &mut &[u8], depth: usize) -> Option<String> {
    let string = |rest: &mut &[u8]| {
        let text = rest.split_off(..=rest.iter().position(|it| *it == 0)?)?.strip_suffix(&[0])?;
        Some(serde_json::Value::from(str::from_utf8(text).ok()?).to_string())
    };
    Some(match *rest.split_off_first()? {
        0 => "null".to_owned(),
        1 => string(rest)?,
        2 => json_number(rest)?,
        3 => (*rest.split_off_first()? != 0).to_string(),
        kind => {
            let (count, depth) = (
                usize::from_be_bytes(rest.split_off(..size_of::<usize>())?.try_into().ok()?),
                depth.checked_sub(1)?,
            );
            let items = (0..count).map(|_| {
                Some(
                    if kind == 4 { String::new() } else { string(rest)? + ":" }
                        + &json(rest, depth)?,
                )
            });
            let items = items.collect::<Option<Vec<_>>>()?.join(",");
            if kind == 4 { format!("[{items}]") } else { format!("{{{items}}}") }
        }
    })
}

fn json_number(rest: &mut &[u8]) -> Option<String> {
    let (sign, mask) = if *rest.split_off_first()? == 0 { ("-", u8::MAX) } else { ("", 0) };
    let exponent =
        i64::from_be_bytes(<[u8; 8]>::try_from(rest.split_off(..8)?).ok()?.map(|it| it ^ mask))
            ^ i64::MIN;
    let digits = rest.split_off(..=rest.iter().position(|it| *it == mask)?)?.split_last()?.1;
    Some(format!(
        "{sign}0.{}0e{exponent}",
        digits.iter().map(|it| char::from(it ^ mask)).collect::<String>()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_of(sql_type: &Type, text: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        key::write(sql_type, &text.into(), &Environment::default(), &mut bytes);
        bytes
    }

    #[test]
    fn values_are_recovered_from_their_keys() {
        for text in ["0", "-0.00125", "1200", "3.5"] {
            assert!(
                number(&key_of(&Type::Numeric, text)).unwrap().cmp(&text.parse().unwrap()).is_eq()
            );
        }
        for text in ["[]", "0", r#"{"a": [-1.5, 200, null, true, "x", []], "bb": {}}"#] {
            assert_eq!(document(&key_of(&Type::Jsonb, text)).as_deref(), Some(text));
        }
    }
}
