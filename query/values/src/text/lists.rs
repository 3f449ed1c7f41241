//! The text of arrays and records, and that of lists in other languages.

use std::borrow::Cow;

use super::{is_space, trim};
use crate::cast::Context;
use crate::limits::ARRAY_ELEMENTS_MAX;
use crate::{Datum, Declared, Environment, Error, Result, Type};

/// Reads an array literal such as `{a,"b c",NULL}`.
struct ArrayParser<'a> {
    text: &'a str,
    rest: &'a str,
    context: Context,
    env: &'a Environment,
}

pub(super) fn write(sql_type: &Type, items: &[Datum<'_>], env: &Environment, out: &mut String) {
    let (open, separator, close) = match sql_type {
        Type::Record(_) => ("(", ",", ")"),
        Type::CatalogVector(_) => ("", " ", ""),
        _ => ("{", ",", "}"),
    };
    let is_record = open == "(";
    out.push_str(open);
    for (position, item) in items.iter().enumerate() {
        out.push_str(if position > 0 { separator } else { "" });
        let own = if let Type::Record(fields) = sql_type {
            &fields[position].1
        } else {
            sql_type.element().unwrap_or(sql_type)
        };
        if item.is_null() {
            out.push_str(if is_record { "" } else { "NULL" });
            continue;
        }
        let start = out.len();
        super::write(own, item, env, out);
        let text = &out[start..];
        let is_special = |it: char| {
            is_space(it) || "\"\\,".contains(it) || open.contains(it) || close.contains(it)
        };
        let is_ambiguous = text.is_empty()
            || text.contains(is_special)
            || !is_record && text.eq_ignore_ascii_case("null");
        if is_ambiguous && (is_record || !matches!(own, Type::Array(_))) {
            let text = out
                .split_off(start)
                .replace('\\', "\\\\")
                .replace('"', if is_record { "\"\"" } else { "\\\"" });
            out.extend(["\"", &text, "\""]);
        }
    }
    out.push_str(close);
}

pub(super) fn read_array(
    element: &Declared,
    text: &str,
    context: Context,
    env: &Environment,
) -> Result<Datum<'static>> {
    let mut parser = ArrayParser { text, rest: trim(text), context, env };
    let mut lengths = Vec::new();
    while parser.consume('[') {
        let (bounds, rest) = parser.rest.split_once(']').ok_or_else(|| parser.malformed())?;
        let (lower, upper) = bounds.split_once(':').unwrap_or(("1", bounds));
        if lower.parse::<i32>().map_err(|_| parser.malformed())? != 1 {
            return Err(Error::unsupported("an array whose lower bound is not 1"));
        }
        lengths.push(upper.parse::<usize>().map_err(|_| parser.malformed())?);
        parser.rest = rest;
    }
    if !lengths.is_empty() && !parser.consume('=') {
        return Err(parser.malformed());
    }
    let array = parser.array(element)?;
    let mut level = Some(&array);
    let has_lengths = lengths.iter().all(|length| match level {
        Some(Datum::List(items)) => {
            level = items.first();
            items.len() == *length
        }
        _ => false,
    });
    if has_lengths && parser.rest.is_empty() { Ok(array) } else { Err(parser.malformed()) }
}

impl ArrayParser<'_> {
    fn malformed(&self) -> Error {
        Error::new("22P02", format!("malformed array literal: \"{:.200}\"", self.text))
    }

    fn consume(&mut self, symbol: char) -> bool {
        self.rest = self.rest.trim_start_matches(is_space);
        self.rest.strip_prefix(symbol).map(|rest| self.rest = rest).is_some()
    }

    /// The recursion follows the type, so the text cannot deepen it.
    fn array(&mut self, element: &Declared) -> Result<Datum<'static>> {
        if !self.consume('{') {
            return Err(self.malformed());
        }
        let mut items = Vec::new();
        while !self.consume('}') {
            if !items.is_empty() && !self.consume(',') {
                return Err(self.malformed());
            } else if items.len() == ARRAY_ELEMENTS_MAX {
                return Err(Error::new(
                    "54000",
                    format!("an array can have {ARRAY_ELEMENTS_MAX} elements"),
                ));
            }
            self.rest = self.rest.trim_start_matches(is_space);
            items.push(match (&element.sql_type, self.rest.starts_with('{')) {
                (Type::Array(inner), true) => {
                    self.array(&Declared { sql_type: (**inner).clone(), ..*element })?
                }
                (other, true) => {
                    return Err(self
                        .malformed()
                        .hint(format!("an array of arrays has the type {other}[][]")));
                }
                _ => match self.element().ok_or_else(|| self.malformed())? {
                    Datum::Text(text) => {
                        super::read(element, &text, self.context, self.env)?.into_owned()
                    }
                    null => null,
                },
            });
        }
        Ok(Datum::List(items))
    }

    /// Returns the text of an element, or null.
    fn element(&mut self) -> Option<Datum<'static>> {
        let is_quoted = self.consume('"');
        // Blanks at the end are dropped unless they are quoted or escaped.
        let (mut characters, mut text, mut protected) = (self.rest.chars(), String::new(), 0);
        loop {
            self.rest = characters.as_str();
            match characters.next()? {
                '\\' => {
                    text.push(characters.next()?);
                    protected = text.len();
                }
                '"' if is_quoted => {
                    self.rest = characters.as_str();
                    return Some(text.into());
                }
                ',' | '}' if !is_quoted => break,
                '"' | '{' if !is_quoted => return None,
                other => text.push(other),
            }
        }
        text.truncate(text.trim_end_matches(is_space).len().max(protected));
        let is_null = protected == 0 && text.eq_ignore_ascii_case("null");
        (!text.is_empty()).then(|| if is_null { Datum::Null } else { text.into() })
    }
}

/// Returns the text of each field of a record literal, or `None` if it is malformed.
pub(super) fn split_record(text: &str) -> Option<Vec<Option<String>>> {
    let mut characters = trim(text).strip_prefix('(')?.chars().peekable();
    let (mut fields, mut field, mut is_quoted) = (Vec::new(), None::<String>, false);
    loop {
        match characters.next()? {
            '\\' => field.get_or_insert_default().push(characters.next()?),
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => {
                field.get_or_insert_default().push('"');
            }
            '"' => (is_quoted, field) = (!is_quoted, Some(field.unwrap_or_default())),
            end @ (',' | ')') if !is_quoted => {
                fields.push(field.take());
                if end == ')' {
                    return characters.next().is_none().then_some(fields);
                }
            }
            other => field.get_or_insert_default().push(other),
        }
    }
}

/// Splits `["a", 1]` as in JSON, `['a']` as in Python or `[a, NULL]` into texts and nulls. A nested list stays as it is written.
pub(crate) fn split_brackets(text: &str) -> Option<Vec<Datum<'_>>> {
    let mut rest = trim(trim(text).strip_prefix('[')?.strip_suffix(']')?);
    let mut elements = Vec::new();
    while !rest.is_empty() || !elements.is_empty() {
        let (element, after) = rest.split_at(element_length(rest)?);
        elements.push(match trim(element) {
            "" => return None,
            quoted if quoted.starts_with('"') => {
                serde_json::from_str::<String>(quoted).ok()?.into()
            }
            quoted if quoted.starts_with('\'') => unquote_python(quoted)?.into(),
            plain => (!plain.eq_ignore_ascii_case("null")).then_some(Cow::from(plain)).into(),
        });
        let Some(after) = after.strip_prefix(',') else { break };
        rest = after;
    }
    Some(elements)
}

/// Returns the length up to the first comma outside quotes and brackets, or `None` if these are not balanced.
fn element_length(text: &str) -> Option<usize> {
    let (mut depth, mut quote, mut starts_value) = (0_usize, None, true);
    let mut bytes = text.bytes().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match (byte, quote) {
            (b'\\', Some(_)) => _ = bytes.next(),
            (_, Some(open)) => quote = quote.filter(|_| byte != open),
            // An apostrophe within a word is not a quote.
            (b'"' | b'\'', None) if starts_value => quote = Some(byte),
            (b'[' | b'{' | b'(', None) => depth += 1,
            (b']' | b'}' | b')', None) => depth = depth.checked_sub(1)?,
            (b',', None) if depth == 0 => return Some(at),
            _ => {}
        }
        starts_value = b"[{(,:".contains(&byte) || starts_value && byte.is_ascii_whitespace();
    }
    (depth == 0 && quote.is_none()).then_some(text.len())
}

fn unquote_python(text: &str) -> Option<String> {
    let (mut characters, mut content) = (text.chars().skip(1), String::new());
    loop {
        content.push(match characters.next()? {
            '\'' => return characters.next().is_none().then_some(content),
            '\\' => match characters.next()? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                same @ ('\\' | '\'' | '"') => same,
                _ => return None,
            },
            other => other,
        });
    }
}
