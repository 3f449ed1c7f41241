//! The functions that build and read SQL text: quoting, `format` and `parse_ident`.

use pyralog_values::{Datum, Error, Result, Type};

use super::{bounded, bounded_list, shown, size};
use crate::functions::{Arguments, Functions};

/// The keywords that need quotes as the name of a column, a function or a type.
const KEYWORDS: &str = "all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean both case cast char
    character check coalesce collate collation column concurrently constraint create cross current_catalog current_date
    current_role current_schema current_time current_timestamp current_user dec decimal default deferrable desc distinct do
    else end except exists extract false fetch float for foreign freeze from full grant greatest group grouping having
    ilike in initially inner inout int integer intersect interval into is isnull join lateral leading least left like limit
    localtime localtimestamp national natural nchar none normalize not notnull null nullif numeric offset on only or order
    out outer overlaps overlay placing position precision primary real references returning right row select session_user
    setof similar smallint some substring symmetric table tablesample then time timestamp to trailing treat trim true union
    unique user using values varchar variadic verbose when where window with xmlattributes xmlconcat xmlelement xmlexists
    xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable";

pub(super) fn declare(all: &mut Functions) {
    all.row("quote_ident(text) text", |row| Ok(quote_identifier(row.text(0)).into()));
    all.row_with_nulls("quote_nullable(text) text", |row| {
        Ok(row[0].non_null().map_or_else(|| "NULL".into(), |it| quote_literal(it.text()).into()))
    });
    all.row("quote_literal(text) text", |row| Ok(quote_literal(row.text(0)).into()));
    for name in ["quote_literal", "quote_nullable"] {
        all.rewrite(&format!("{name}(any) text"), move |binder, mut arguments| {
            let text = binder.cast(arguments.remove(0), &Type::Text)?;
            binder.call(name, vec![text])
        });
    }
    for signature in ["format(text) text", "format(text, any...) text"] {
        all.row_with_nulls(signature, |row| {
            if row[0].is_null() { Ok(Datum::Null) } else { format(row).map(Datum::from) }
        })
        .stable();
    }
    all.row("parse_ident(str text, strict bool = 'true') text[]", |row| {
        let names = names(row.text(0)).filter(|it| it.1.is_empty() || !row[1].bool());
        let invalid = || {
            Error::new(
                "22023",
                format!("string is not a valid identifier: \"{:.100}\"", row.text(0)),
            )
        };
        bounded_list(names.ok_or_else(invalid)?.0.into_iter().map(Datum::from))
    });
}

/// Returns a name as SQL, with quotes only if it needs them.
#[must_use]
pub fn quote_identifier(name: &str) -> String {
    let is_plain = name.starts_with(|it: char| !it.is_ascii_digit())
        && name.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '_'))
        && !KEYWORDS.split_whitespace().any(|it| it == name);
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

fn quote_literal(text: &str) -> String {
    format!(
        "{}'{}'",
        if text.contains('\\') { "E" } else { "" },
        text.replace('\'', "''").replace('\\', r"\\")
    )
}

/// Reads names with dots between them, and returns them with the text that follows.
fn names(mut rest: &str) -> Option<(Vec<String>, &str)> {
    let mut names = Vec::new();
    loop {
        rest = rest.trim_ascii_start();
        let mut name = String::new();
        if rest.starts_with(|it: char| it == '_' || it.is_ascii_alphabetic() || !it.is_ascii()) {
            let end = rest
                .find(|it: char| {
                    it.is_ascii() && !it.is_ascii_alphanumeric() && it != '_' && it != '$'
                })
                .unwrap_or(rest.len());
            (name, rest) = (rest[..end].to_ascii_lowercase(), &rest[end..]);
        } else {
            while let Some(quoted) = rest.strip_prefix('"') {
                let (part, after) = quoted.split_once('"')?;
                name.extend([part, if after.starts_with('"') { "\"" } else { "" }]);
                rest = after;
            }
        }
        names.push(Some(name).filter(|it| !it.is_empty())?);
        rest = rest.trim_ascii_start();
        let Some(next) = rest.strip_prefix('.') else { return Some((names, rest)) };
        rest = next;
    }
}

/// Replaces each `%[position$][-][width]type`, whose width can be `*` or `*position$`.
fn format(row: &Arguments<'_>) -> Result<String> {
    let (mut text, mut rest, mut last) = (String::new(), row.text(0), 0);
    let invalid = |message: &str| Error::new("22023", message);
    let argument = |rest: &mut &str| -> Result<Option<usize>> {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let Some(after) = rest[digits..].strip_prefix('$').filter(|_| digits > 0) else {
            return Ok(None);
        };
        let position = number(rest)?.filter(|it| *it > 0).ok_or_else(|| {
            invalid("format specifies argument 0, but arguments are numbered from 1")
        })?;
        *rest = after;
        Ok(Some(size(position)))
    };
    let mut take = |position: Option<usize>| {
        last = position.unwrap_or(last + 1);
        let value = row.get(last).ok_or_else(|| invalid("too few arguments for format()"))?;
        Ok::<_, Error>(value.non_null().map(|_| shown(row, last)))
    };
    while let Some((before, after)) = rest.split_once('%') {
        text.push_str(before);
        rest = after;
        if let Some(after) = rest.strip_prefix('%') {
            text.push('%');
            rest = after;
            continue;
        }
        let (position, is_left) = (argument(&mut rest)?, rest.starts_with('-'));
        rest = rest.trim_start_matches('-');
        let width = if let Some(after) = rest.strip_prefix('*') {
            rest = after;
            let width = take(argument(&mut rest)?)?.map_or(Ok(0), |it| it.trim().parse::<i32>());
            width
                .map_err(|_| Error::new("22P02", "the width of a format must be an integer"))?
                .into()
        } else {
            number(&mut rest)?.unwrap_or(0)
        };
        let value = match rest.chars().next() {
            Some('s') => take(position)?.unwrap_or_default(),
            Some('L') => take(position)?.map_or_else(|| "NULL".to_owned(), |it| quote_literal(&it)),
            Some('I') => quote_identifier(&take(position)?.ok_or_else(|| {
                Error::new("22004", "null values cannot be formatted as an SQL identifier")
            })?),
            Some(other) => {
                return Err(invalid(&format!("unrecognized format() type specifier \"{other}\""))
                    .hint("for a single %, write %%"));
            }
            None => {
                return Err(invalid("unterminated format() type specifier")
                    .hint("for a single %, write %%"));
            }
        };
        rest = &rest[1..];
        let blanks = size(width.abs()).saturating_sub(value.chars().count());
        bounded(Some(text.len() + value.len() + blanks))?;
        text.extend(if is_left || width < 0 {
            [value, " ".repeat(blanks)]
        } else {
            [" ".repeat(blanks), value]
        });
    }
    Ok(text + rest)
}

/// Removes the digits at the start of a format.
fn number(rest: &mut &str) -> Result<Option<i64>> {
    let (digits, after) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    *rest = after;
    let number = (!digits.is_empty()).then(|| digits.parse::<i32>().map(i64::from));
    number.transpose().map_err(|_| Error::new("22003", "number is out of range"))
}
