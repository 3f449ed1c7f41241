//! Writes values as JSON.

use std::fmt::Write as _;

use crate::{Datum, Environment, Type, mixed, text, time};

/// The conventions of the JSON text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// The forms of `to_json` in `PostgreSQL`.
    Function,
    /// The forms of a file or a record: one line without blanks, no null fields, `bytea` as hexadecimal digits and UTC as `Z`.
    Export,
    /// The forms of [`Self::Export`], but with null fields.
    Result,
}

/// Appends a value, which can be null.
pub fn write(
    sql_type: &Type,
    datum: &Datum<'_>,
    env: &Environment,
    style: Style,
    out: &mut String,
) {
    let is_function = style == Style::Function;
    match (sql_type, datum) {
        (_, Datum::Null) => out.push_str("null"),
        (_, Datum::Bool(it)) => out.push_str(if *it { "true" } else { "false" }),
        (Type::Mixed, Datum::Text(it)) if mixed::is_string(it) => quote(mixed::text(it), out),
        (Type::Json | Type::Jsonb | Type::Mixed, Datum::Text(it)) if is_function => {
            out.push_str(it);
        }
        (Type::Json | Type::Jsonb | Type::Mixed, Datum::Text(it)) => write_compact(it, out),
        (Type::Record(fields), Datum::List(values)) => {
            let members =
                fields.iter().zip(values).filter(|it| style != Style::Export || !it.1.is_null());
            write_object(
                members.map(|(field, value)| (&*field.0, &field.1, value)),
                env,
                style,
                out,
            );
        }
        (Type::Map(value), Datum::List(pairs)) => {
            write_object(
                pairs.iter().map(Datum::list).map(|it| (it[0].text(), &**value, &it[1])),
                env,
                style,
                out,
            );
        }
        (Type::Array(element) | Type::CatalogVector(element), Datum::List(items)) => {
            out.push('[');
            for (position, item) in items.iter().enumerate() {
                out.push_str(if position > 0 { "," } else { "" });
                write(element, item, env, style, out);
            }
            out.push(']');
        }
        (Type::Bytea, Datum::Bytes(it)) if !is_function => {
            out.push('"');
            text::write_hex(it, out);
            out.push('"');
        }
        (
            Type::Date
            | Type::Time
            | Type::Timestamp
            | Type::TimestampTz
            | Type::Nanoseconds { .. },
            _,
        ) => {
            out.push('"');
            time::write_iso(sql_type, datum, env, !is_function, out);
            out.push('"');
        }
        (Type::Char(_), _) => quote(&text::to_string(sql_type, datum, env), out),
        (_, Datum::Text(it)) => quote(it, out),
        (_, Datum::Float(it)) if it.is_finite() && !is_function => {
            let start = out.len();
            text::write(sql_type, datum, env, out);
            // A program that reads the text could otherwise take the field for integers.
            if out[start..].bytes().all(|it| it.is_ascii_digit() || it == b'-') {
                out.push_str(".0");
            }
        }
        _ if match datum {
            Datum::Int(_) => !is_function || sql_type.is_integer(),
            Datum::Float(it) => it.is_finite(),
            Datum::Numeric(it) => it.is_finite(),
            _ => matches!(sql_type, Type::Tensor(_)),
        } =>
        {
            text::write(sql_type, datum, env, out);
        }
        _ => quote(&text::to_string(sql_type, datum, env), out),
    }
}

/// Appends a string with its quotes and escapes.
pub fn quote(mut string: &str, out: &mut String) {
    out.push('"');
    while let Some(at) = string.bytes().position(|it| it < b' ' || it == b'"' || it == b'\\') {
        let byte = string.as_bytes()[at];
        out.push_str(&string[..at]);
        match b"\"\\\x08\x0c\n\r\t".iter().position(|it| *it == byte) {
            Some(known) => out.extend(['\\', char::from(b"\"\\bfnrt"[known])]),
            None => _ = write!(out, "\\u{byte:04x}"),
        }
        string = &string[at + 1..];
    }
    out.extend([string, "\""]);
}

fn write_object<'a>(
    members: impl Iterator<Item = (&'a str, &'a Type, &'a Datum<'a>)>,
    env: &Environment,
    style: Style,
    out: &mut String,
) {
    out.push('{');
    for (position, (name, sql_type, value)) in members.enumerate() {
        out.push_str(if position > 0 { "," } else { "" });
        quote(name, out);
        out.push(':');
        write(sql_type, value, env, style, out);
    }
    out.push('}');
}

/// Appends JSON text without the blanks between its tokens.
fn write_compact(json: &str, out: &mut String) {
    let (mut is_quoted, mut is_escaped) = (false, false);
    out.extend(json.chars().filter(|it| {
        is_quoted ^= *it == '"' && !is_escaped;
        is_escaped = *it == '\\' && !is_escaped;
        is_quoted || !it.is_ascii_whitespace()
    }));
}
