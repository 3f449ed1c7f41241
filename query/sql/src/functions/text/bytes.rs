//! The functions of `bytea`, the encodings between it and text, and hashes.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT};
use datafusion::functions::crypto;
use pyralog_values::{Datum, Error, Result, Type, text};

use super::{bounded, count, kept_by_overlay, span};
use crate::functions::{Arguments, Functions};

/// The bytes that make one line of base64, which has 76 characters (RFC 2045).
const BASE64_LINE_BYTES: usize = 57;

pub(super) fn declare(all: &mut Functions) {
    all.row("length(bytea) int4", |row| Ok(count(row[0].bytes().len()).into()));
    all.row("octet_length(bytea) int4", |row| Ok(count(row[0].bytes().len()).into()));
    all.row("bit_length(bytea) int4", |row| Ok((count(row[0].bytes().len()) * 8).into()));
    all.row("bit_count(bytea) int8", |row| {
        Ok(row[0].bytes().iter().map(|it| i64::from(it.count_ones())).sum::<i64>().into())
    });
    all.row("||(bytea, bytea) bytea", |row| joined(&[row[0].bytes(), row[1].bytes()]));
    for rest in ["int4", "int4, int4"] {
        for name in ["substr", "substring"] {
            all.row(&format!("{name}(bytea, {rest}) bytea"), |row| {
                Ok(part(row.at(0).bytes(), span(row[1].int(), row.get(2).map(Datum::int))?).into())
            });
        }
        all.row(&format!("overlay(bytea, bytea, {rest}) bytea"), |row| {
            let [before, after] =
                kept_by_overlay(row, row[1].bytes().len())?.map(|it| part(row[0].bytes(), it));
            joined(&[before, row[1].bytes(), after])
        });
    }
    all.row("position(bytea, bytea) int4", |row| {
        let (bytes, wanted) = (row[0].bytes(), row[1].bytes());
        Ok((0..=bytes.len())
            .position(|at| bytes[at..].starts_with(wanted))
            .map_or(0, |it| count(it + 1))
            .into())
    });
    for (name, trims_start, trims_end) in
        [("btrim", true, true), ("ltrim", true, false), ("rtrim", false, true)]
    {
        all.row(&format!("{name}(bytea, bytea) bytea"), move |row| {
            let (bytes, is_removed) = (row.at(0).bytes(), |it: &&u8| row[1].bytes().contains(it));
            let bytes =
                &bytes[bytes.iter().take_while(|it| trims_start && is_removed(it)).count()..];
            Ok(bytes[..bytes.len()
                - bytes.iter().rev().take_while(|it| trims_end && is_removed(it)).count()]
                .into())
        });
    }
    declare_elements(all);
    declare_encodings(all);
}

fn declare_elements(all: &mut Functions) {
    all.row("get_byte(bytea, int4) int4", |row| {
        Ok(i64::from(row[0].bytes()[index(row, 1)?]).into())
    });
    all.row("get_bit(bytea, int8) int4", |row| {
        index(row, 8).map(|at| i64::from((row[0].bytes()[at / 8] >> (at % 8)) & 1).into())
    });
    all.row("set_byte(bytea, int4, int4) bytea", |row| {
        let mut bytes = row[0].bytes().to_vec();
        bytes[index(row, 1)?] = row[2].int().to_le_bytes()[0];
        Ok(bytes.into())
    });
    all.row("set_bit(bytea, int8, int4) bytea", |row| {
        let (mut bytes, at) = (row[0].bytes().to_vec(), index(row, 8)?);
        match row[2].int() {
            0 => bytes[at / 8] &= !(1 << (at % 8)),
            1 => bytes[at / 8] |= 1 << (at % 8),
            _ => return Err(Error::new("22023", "new bit must be 0 or 1")),
        }
        Ok(bytes.into())
    });
}

fn declare_encodings(all: &mut Functions) {
    all.row("encode(bytea, text) text", |row| encode(row[0].bytes(), row.text(1)).map(Datum::from));
    all.row("decode(text, text) bytea", decode);
    all.row("convert_to(text, text) bytea", |row| {
        let Some(last) = last_character(row.text(1))? else {
            return Ok(row.text(0).as_bytes().into());
        };
        let bytes = row
            .text(0)
            .chars()
            .map(|it| u8::try_from(it).ok().filter(|it| *it <= last))
            .collect::<Option<Vec<_>>>();
        Ok(bytes
            .ok_or_else(|| {
                Error::new(
                    "22P05",
                    format!("a character has no equivalent in encoding \"{}\"", row.text(1)),
                )
            })?
            .into())
    });
    all.row("convert_from(bytea, text) text", |row| {
        let bytes = row.at(0).bytes();
        let text: Option<Datum<'_>> = match last_character(row.text(1))? {
            _ if bytes.contains(&0) => None,
            None => str::from_utf8(bytes).ok().map(Datum::from),
            Some(last) => bytes
                .iter()
                .map(|it| (*it <= last).then_some(char::from(*it)))
                .collect::<Option<String>>()
                .map(Datum::from),
        };
        text.ok_or_else(|| {
            Error::new("22021", format!("invalid byte sequence for encoding \"{}\"", row.text(1)))
        })
    });
    for input in ["text", "bytea"] {
        all.built_in(&format!("md5({input}) text"), crypto::md5());
        all.built_in(&format!("digest({input}, text) bytea"), crypto::digest());
    }
    for function in [crypto::sha224(), crypto::sha256(), crypto::sha384(), crypto::sha512()] {
        all.built_in(&format!("{}(bytea) bytea", function.name()), function);
    }
    // These also take text, as its UTF-8. A literal has the escapes of `bytea`, since that is the only type that PostgreSQL accepts.
    all.row("$utf8(text) bytea", |row| Ok(row.text(0).as_bytes().into()));
    for (name, rest) in [
        ("sha224", ") bytea"),
        ("sha256", ") bytea"),
        ("sha384", ") bytea"),
        ("sha512", ") bytea"),
        ("encode", ", text) text"),
    ] {
        all.rewrite(&format!("{name}(text{rest}"), move |binder, mut arguments| {
            let text = arguments.remove(0);
            arguments.insert(
                0,
                if text.literal().is_some() {
                    binder.cast(text, &Type::Bytea)
                } else {
                    binder.call("$utf8", vec![text])
                }?,
            );
            binder.call(name, arguments)
        });
    }
}

fn part(bytes: &[u8], positions: std::ops::Range<usize>) -> &[u8] {
    bytes.get(positions.start..positions.end.min(bytes.len())).unwrap_or_default()
}

fn joined<'a>(parts: &[&[u8]]) -> Result<Datum<'a>> {
    bounded(Some(parts.iter().map(|it| it.len()).sum()))?;
    Ok(parts.concat().into())
}

/// Checks the position of a byte or a bit.
fn index(row: &Arguments<'_>, per_byte: usize) -> Result<usize> {
    let (at, end) = (row[1].int(), row[0].bytes().len() * per_byte);
    usize::try_from(at).ok().filter(|it| *it < end).ok_or_else(|| {
        Error::new("2202E", format!("index {at} out of valid range, 0..{}", count(end) - 1))
    })
}

/// Returns the last character of an encoding whose bytes are code points, or `None` for UTF-8.
fn last_character(encoding: &str) -> Result<Option<u8>> {
    match &*encoding.to_ascii_lowercase().replace(['-', '_'], "") {
        "utf8" | "unicode" => Ok(None),
        "latin1" | "iso88591" => Ok(Some(u8::MAX)),
        "sqlascii" => Ok(Some(0x7f)),
        _ => Err(Error::unsupported(format!("the encoding \"{encoding:.100}\""))
            .hint("use UTF8 or LATIN1")),
    }
}

fn unknown_format(name: &str) -> Error {
    Error::new("22023", format!("unrecognized encoding: \"{name:.100}\""))
        .hint("use base64, escape or hex")
}

fn encode(bytes: &[u8], format: &str) -> Result<String> {
    bounded(bytes.len().checked_mul(2))?;
    let digit = |it: u8| char::from(b"0123456789abcdef"[usize::from(it)]);
    let mut text = String::with_capacity(bytes.len() * 2);
    match &*format.to_ascii_lowercase() {
        "hex" => text.extend(bytes.iter().flat_map(|it| [it >> 4, it & 15]).map(digit)),
        "base64" => {
            for line in bytes.chunks(BASE64_LINE_BYTES) {
                STANDARD.encode_string(line, &mut text);
                text.extend((line.len() == BASE64_LINE_BYTES).then_some('\n'));
            }
        }
        "escape" => {
            for &byte in bytes {
                match byte {
                    0 | 0x80.. => text.extend([
                        '\\',
                        digit(byte >> 6),
                        digit((byte >> 3) & 7),
                        digit(byte & 7),
                    ]),
                    b'\\' => text.push_str(r"\\"),
                    _ => text.push(byte.into()),
                }
            }
        }
        _ => return Err(unknown_format(format)),
    }
    Ok(text)
}

fn decode<'a>(row: &Arguments<'a>) -> Result<Datum<'a>> {
    let (encoded, parse) = (row.text(0), |it: &str| {
        text::parse(&Type::Bytea, it, row.environment()).map(Datum::into_owned)
    });
    match &*row.text(1).to_ascii_lowercase() {
        "hex" => parse(&format!("\\x{encoded}")),
        "escape" if encoded.starts_with("\\x") => {
            Err(Error::new("22P02", "invalid input syntax for type bytea"))
        }
        "escape" => parse(encoded),
        "base64" => {
            let bytes = STANDARD_PAD_INDIFFERENT
                .decode(encoded.split_ascii_whitespace().collect::<String>());
            Ok(bytes
                .map_err(|error| Error::new("22023", format!("invalid base64: {error}")))?
                .into())
        }
        _ => Err(unknown_format(row.text(1))),
    }
}
