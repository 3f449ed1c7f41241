//! Reads the text that is cast to `BYTEA`.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, BinaryArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result, ScalarValue, plan_err};
use datafusion::logical_expr::{Expr, ExprSchemable as _, cast, lit};

use crate::function::conversion;
use crate::uuid;

/// Decodes the operand of a cast, if it is text. Only a literal has escapes, because the backslashes in a record's JSON must stay.
pub(super) fn decode(value: &mut Expr, is_try: bool, schema: &DFSchema) -> Result<()> {
    if let Some(text) = value.as_literal().and_then(|it| it.try_as_str()?) {
        let bytes = parse_bytea(text);
        if bytes.is_none() && !is_try {
            return plan_err!(
                "'{text}' is not a valid BYTEA\nwrite \\x and pairs of hexadecimal digits, or double each backslash"
            );
        }
        *value = lit(ScalarValue::Binary(bytes));
    } else if value.get_type(schema).is_ok_and(|it| it.is_string()) {
        let decode = conversion("decode_bytea", [DataType::Utf8View, DataType::Binary], |all| {
            Ok(Arc::new(
                all.as_string_view().iter().map(|it| it.map(hex_or_text)).collect::<BinaryArray>(),
            ))
        });
        *value = decode.call(vec![cast(std::mem::take(value), DataType::Utf8View)]);
    }
    Ok(())
}

/// Decodes the string literals among the operands of a comparison or a choice, if another operand is binary.
pub(super) fn decode_literals(operands: &mut [&mut Expr], schema: &DFSchema) {
    let mut types = operands.iter().flat_map(|it| it.get_type(schema));
    let Some(binary) = types.find(DataType::is_binary) else { return };
    for operand in operands {
        let Some(text) = operand.as_literal().and_then(|it| it.try_as_str()?) else { continue };
        if let Some(uuid) = uuid::parse(text).filter(|_| binary == uuid::IN_FILE) {
            **operand = lit(ScalarValue::FixedSizeBinary(16, Some(uuid.to_be_bytes().into())));
        } else if let Some(bytes) = parse_bytea(text) {
            **operand = lit(ScalarValue::Binary(Some(bytes)));
        }
    }
}

fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let is_hex = digits.bytes().all(|it| it.is_ascii_hexdigit());
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2).filter(|_| is_hex)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn hex_or_text(text: &str) -> Cow<'_, [u8]> {
    text.strip_prefix("\\x").and_then(from_hex).map_or(text.as_bytes().into(), Cow::Owned)
}

/// Decodes `\x` and hexadecimal digits, or text in which a backslash precedes three octal digits or another backslash.
#[must_use]
pub fn parse_bytea(text: &str) -> Option<Vec<u8>> {
    if let Some(digits) = text.strip_prefix("\\x") {
        return from_hex(digits).or_else(|| from_hex(&digits.replace([' ', '\t', '\n'], "")));
    }
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    loop {
        let (byte, after) = match rest {
            [] => return Some(bytes),
            [b'\\', b'\\', after @ ..] => (b'\\', after),
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', after @ ..] => {
                ((a & 7) << 6 | (b & 7) << 3 | c & 7, after)
            }
            [b'\\', ..] => return None,
            [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}
