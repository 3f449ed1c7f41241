//! Selects a value from a document. This runs on every row of large logs, so one pass validates the text and finds the value.
//!
//! Text that is not one complete JSON value gives null.

use std::borrow::Cow;
use std::fmt;

use pyralog_documents::{elements, members, next_token, unquote};
use pyralog_values::{Datum, Error, Numeric, Result, Type, mixed};
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::document;
use crate::functions::{Arguments, Functions};

/// The types that the operators read as documents.
const SOURCES: [&str; 7] = ["json", "jsonb", "text", "mixed", "record", "T[]", "map"];

/// The result that a function derives from the selected value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Json,
    /// The content of a string, or the JSON text of another value.
    Text,
    Mixed,
    /// The same as `Text`, but null for an object or a list.
    Scalar,
    Integer,
    Float,
    Boolean,
    Type,
    Length,
    Exists,
}

/// The meaning of an argument of a path that is text.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Name,
    /// A name, which can have another case if only one member matches.
    Field,
    /// A name in an object, and a position in an array.
    Step,
    /// A path if it starts with `$`, and otherwise a name.
    Path,
    /// The same, but it can also be a JSON Pointer.
    Pointer,
}

/// Selects the member with a name, or the element at a position. A negative position counts from the end.
#[derive(Clone, Copy)]
struct Step<'p>(Option<&'p str>, Option<i64>);

/// Tests whether a key is this name.
struct Key<'p>(Option<&'p str>);

pub(super) fn declare(all: &mut Functions) {
    let mut add = |signature: String, syntax, output| {
        let is_converted =
            ["(record", "(T[]", "(map", "(any"].iter().any(|it| signature.contains(it));
        let declaration = all.row(&signature, move |it| evaluate(it, syntax, output));
        if is_converted {
            declaration.stable();
        }
    };
    for source in SOURCES {
        let json = if source == "jsonb" { source } else { "json" };
        for (operator, step, syntax) in [
            ("->", "text", Syntax::Name),
            ("->", "int8", Syntax::Name),
            ("#>", "text[]", Syntax::Step),
        ] {
            // The operators of `PostgreSQL` take only names. On the other types, `->` also takes a path.
            let syntax = if step == "text" && source != json { Syntax::Path } else { syntax };
            add(format!("{operator}({source}, {step}) {json}"), syntax, Output::Json);
            add(format!("{operator}>({source}, {step}) text"), syntax, Output::Text);
        }
    }
    for (source, result, syntax, output) in [
        ("json", "json", Syntax::Step, Output::Json),
        ("jsonb", "jsonb", Syntax::Step, Output::Json),
        ("text", "mixed", Syntax::Name, Output::Mixed),
        ("mixed", "mixed", Syntax::Name, Output::Mixed),
    ] {
        add(format!("$element({source}, text) {result}"), syntax, output);
        add(format!("$element({source}, int8) {result}"), syntax, output);
        add(format!("$field({source}, text) mixed"), Syntax::Field, Output::Mixed);
    }
    for own in ["json", "jsonb"] {
        add(format!("{own}_extract_path({own}, text...) {own}"), Syntax::Step, Output::Json);
        add(format!("{own}_extract_path_text({own}, text...) text"), Syntax::Step, Output::Text);
    }
    for source in &SOURCES[1..] {
        add(format!("json_array_length({source}) int4"), Syntax::Pointer, Output::Length);
        add(format!("json_extract_path_text({source}, any...) text"), Syntax::Step, Output::Text);
    }
    for (name, result, syntax, output) in [
        ("json_extract", "json", Syntax::Pointer, Output::Json),
        ("json_extract_string", "text", Syntax::Pointer, Output::Text),
        ("json_value", "text", Syntax::Pointer, Output::Scalar),
        ("json_type", "text", Syntax::Pointer, Output::Type),
        ("json_exists", "bool", Syntax::Pointer, Output::Exists),
        ("json_array_length", "int4", Syntax::Pointer, Output::Length),
        ("json_get", "mixed", Syntax::Name, Output::Mixed),
        ("json_get_str", "text", Syntax::Path, Output::Text),
        ("json_get_int", "int8", Syntax::Path, Output::Integer),
        ("json_get_float", "float8", Syntax::Path, Output::Float),
        ("json_get_bool", "bool", Syntax::Path, Output::Boolean),
    ] {
        add(
            format!(
                "{name}({}any...) {result}",
                if output == Output::Length { "any, " } else { "" }
            ),
            syntax,
            output,
        );
    }
}

fn evaluate<'a>(arguments: &Arguments<'a>, syntax: Syntax, output: Output) -> Result<Datum<'a>> {
    let has_path = arguments.len() > 1;
    let owned = |json: &str| Ok(derive(follow(json, arguments, syntax)?, output).into_owned());
    // The string "{}" is a string, unless a path leads into it.
    let json = if !has_path && output != Output::Length && arguments.call.types[0] == Type::Mixed {
        mixed::json(arguments.text(0))
    } else {
        document(arguments, 0)
    };
    let Cow::Borrowed(json) = json else { return owned(&json) };
    match follow(json, arguments, syntax)? {
        None if let Some(json) = with_quoted_floats(json) => owned(&json),
        found => Ok(derive(found, output)),
    }
}

/// Puts NaN and the infinities in quotes, if the text has any. Python and others write them without.
fn with_quoted_floats(json: &str) -> Option<String> {
    if !json.contains("NaN") && !json.contains("Infinity") {
        return None;
    }
    let (mut out, mut rest) = (String::new(), json);
    loop {
        let (before, token) = (rest, next_token(&mut rest));
        let quote = if matches!(token, "NaN" | "Infinity" | "-Infinity") { "\"" } else { "" };
        out.extend([&before[..before.len() - rest.len() - token.len()], quote, token, quote]);
        if token.is_empty() {
            return (out.len() > json.len()).then_some(out);
        }
    }
}

fn follow<'v>(json: &'v str, arguments: &Arguments<'_>, syntax: Syntax) -> Result<Option<&'v str>> {
    let parts = match &arguments[1..] {
        [Datum::List(parts)] if syntax == Syntax::Step => parts,
        parts => parts,
    };
    let (own, mut value) = (&arguments.call.types, json);
    if parts.is_empty() {
        return Ok(validated(json));
    }
    for (at, part) in parts.iter().enumerate() {
        let found = match part {
            Datum::Null => None,
            Datum::Int(index) if syntax == Syntax::Step => {
                select(value, Step(Some(&index.to_string()), Some(*index)))
            }
            // A `jsonb` scalar is like an array with one element.
            Datum::Int(0 | -1)
                if own[0] == Type::Jsonb && at == 0 && !value.starts_with(['[', '{']) =>
            {
                Some(value)
            }
            Datum::Int(index) => select(value, Step(None, Some(*index))),
            Datum::Text(text) => {
                let text =
                    if own.get(at + 1) == Some(&Type::Mixed) { mixed::text(text) } else { text };
                let is_standard = own[0] == Type::Json || own[0] == Type::Jsonb;
                match (syntax, text.strip_prefix('$')) {
                    (Syntax::Path | Syntax::Pointer, Some(path)) => select_path(value, path)?,
                    (Syntax::Step, Some(path)) if !is_standard && path.starts_with(['.', '[']) => {
                        select_path(value, path)?
                    }
                    (Syntax::Step, _) => {
                        select(value, Step(Some(text), text.trim_start().parse().ok()))
                    }
                    _ => select(value, Step(Some(text), None)).or_else(|| match syntax {
                        Syntax::Field => select_any_case(value, text),
                        Syntax::Pointer if parts.len() == 1 => select_pointer(value, text),
                        _ => None,
                    }),
                }
            }
            _ => return Err(Error::new("42883", "a JSON key or index must be text or an integer")),
        };
        let Some(found) = found else { return Ok(None) };
        value = found;
    }
    Ok(Some(value))
}

fn validated(json: &str) -> Option<&str> {
    serde_json::from_str::<&RawValue>(json).ok().map(RawValue::get)
}

fn select<'v>(json: &'v str, step: Step<'_>) -> Option<&'v str> {
    let json = json.trim_start_matches('\u{feff}').trim_ascii_start();
    match (json.as_bytes().first()?, step) {
        (b'[', Step(_, Some(index @ ..0))) => {
            elements(validated(json)?)?.into_iter().nth_back(usize::try_from(-(index + 1)).ok()?)
        }
        (b'[', Step(_, Some(_))) | (b'{', Step(Some(_), _)) => {
            let mut reader = serde_json::Deserializer::from_str(json);
            let found = reader.deserialize_any(step).ok()??;
            reader.end().ok().map(|()| found.get())
        }
        _ => None,
    }
}

fn select_any_case<'v>(json: &'v str, name: &str) -> Option<&'v str> {
    // Most documents lack the name in every case, and searching for it is faster than parsing them again.
    json.as_bytes()
        .windows(name.len().max(1))
        .find(|it| it.eq_ignore_ascii_case(name.as_bytes()))?;
    let mut matches =
        members(validated(json)?)?.filter(|it| string(it.0).eq_ignore_ascii_case(name));
    matches.next().filter(|_| matches.next().is_none()).map(|it| it.1)
}

/// Follows a JSON Pointer (RFC 6901), such as `/a/0`.
fn select_pointer<'v>(json: &'v str, pointer: &str) -> Option<&'v str> {
    let mut tokens = pointer.split('/');
    tokens.next().filter(|it| it.is_empty())?;
    tokens.try_fold(validated(json)?, |value, token| {
        let index = token.parse::<u32>().ok().filter(|it| it.to_string() == token);
        select(
            value,
            Step(Some(&token.replace("~1", "/").replace("~0", "~")), index.map(i64::from)),
        )
    })
}

/// Follows a path such as `$.a."b.c"[0]`, without its `$`.
fn select_path<'v>(json: &'v str, path: &str) -> Result<Option<&'v str>> {
    let (mut value, mut rest) = (if path.is_empty() { validated(json) } else { Some(json) }, path);
    while !rest.is_empty() {
        let invalid = || {
            super::invalid(format!("invalid JSON path ${path}"))
                .hint("a path has names and positions, as in $.a.\"b.c\"[0]")
        };
        let (step, after) = split_step(rest).ok_or_else(invalid)?;
        (value, rest) = (value.and_then(|it| select(it, step)), after);
    }
    Ok(value)
}

fn split_step(path: &str) -> Option<(Step<'_>, &str)> {
    if let Some(quoted) = path.strip_prefix(".\"") {
        quoted.split_once('"').map(|(name, after)| (Step(Some(name), None), after))
    } else if let Some(named) = path.strip_prefix('.') {
        let (name, after) = named.split_at(named.find(['.', '[']).unwrap_or(named.len()));
        (!matches!(name, "" | "*")).then_some((Step(Some(name), None), after))
    } else {
        let (index, after) = path.strip_prefix('[')?.split_once(']')?;
        Some((Step(None, Some(index.trim_start_matches('#').parse().ok()?)), after))
    }
}

impl<'v> Visitor<'v> for Step<'_> {
    type Value = Option<&'v RawValue>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object or an array")
    }

    /// The last of several members with the name wins.
    fn visit_map<A: MapAccess<'v>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(is_wanted) = members.next_key_seed(Key(self.0))? {
            if is_wanted {
                found = Some(members.next_value()?);
            } else {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'v>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let (mut found, mut index) = (None, 0);
        while let Some(item) = items.next_element()? {
            found = if self.1 == Some(index) { Some(item) } else { found };
            index += 1;
        }
        Ok(found)
    }
}

impl<'v> DeserializeSeed<'v> for Key<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'v>>(self, key: D) -> Result<bool, D::Error> {
        key.deserialize_bytes(self)
    }
}

impl Visitor<'_> for Key<'_> {
    type Value = bool;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a key")
    }

    fn visit_bytes<E>(self, key: &[u8]) -> Result<bool, E> {
        Ok(self.0.map(str::as_bytes) == Some(key))
    }
}

fn derive(value: Option<&str>, output: Output) -> Datum<'_> {
    let Some(value) = value.filter(|_| output != Output::Exists) else {
        return (output == Output::Exists).then_some(value.is_some()).into();
    };
    match (output, type_name(value)) {
        (Output::Json, _) => value.into(),
        (Output::Type, name) => name.into(),
        (Output::Length, _) => i64::try_from(elements(value).map_or(0, |it| it.len())).ok().into(),
        (Output::Boolean, name) => (name == "boolean").then_some(value == "true").into(),
        (Output::Scalar, "object" | "array") => Datum::Null,
        (Output::Integer, _) => {
            let text = string(value);
            let whole = || text.parse::<Numeric>().ok().filter(|it| it.round(0) == *it)?.to_i64();
            text.parse::<i64>().ok().or_else(whole).into()
        }
        (Output::Float, _) => string(value).parse::<f64>().ok().into(),
        (Output::Mixed, "string") => match string(value) {
            Cow::Borrowed(text) => mixed::of_string(text).into(),
            Cow::Owned(text) => mixed::of_string(&text).into_owned().into(),
        },
        _ => content(value).into(),
    }
}

pub(super) fn type_name(json: &str) -> &'static str {
    match json.trim_ascii_start().bytes().next() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b'n') => "null",
        Some(b't' | b'f') => "boolean",
        _ => "number",
    }
}

/// Returns the content of a string, and the text of any other value. A string with an unpaired surrogate keeps its escapes.
pub(super) fn string(json: &str) -> Cow<'_, str> {
    unquote(json).unwrap_or_else(|| json.strip_circumfix('"', '"').unwrap_or(json).into())
}

/// Works like [`string`], but a JSON null is null.
pub(super) fn content(json: &str) -> Option<Cow<'_, str>> {
    (json != "null").then(|| string(json))
}
