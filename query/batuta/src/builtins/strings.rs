//! The functions on strings, names and regular expressions, and the namespaces `str` and `json`.

use regex_lite::Captures;

use super::collections::list;
use super::numbers::is_whole;
use super::{ANY, Builtin, amount, binary, bounds, unary, variadic};
use crate::error::{Result, error};
use crate::memory::Cells;
use crate::meter::Meter;
use crate::number;
use crate::regex::{Regex, matched};
use crate::value::{Style, Symbol, Text, Value, print, print_float};

pub(super) static FUNCTIONS: &[Builtin] = &[
    variadic("str", 0, ANY, |values, meter| concatenate(values, meter).map(Value::from)),
    variadic("pr-str", 0, ANY, |values, meter| print_spaced(values, Style::Readable, meter)),
    variadic("print-str", 0, ANY, |values, meter| print_spaced(values, Style::Plain, meter)),
    variadic("format", 1, ANY, format),
    variadic("subs", 2, 3, |arguments, meter| {
        let text = arguments[0].as_text()?;
        let range = bounds(&arguments[1..], text.char_count())?;
        let (start, end) = (text.offset(range.start, meter)?, text.offset(range.end, meter)?);
        copy(&text[start.unwrap_or(0)..end.unwrap_or(0)], meter)
    }),
    unary("char", |v, _| match v {
        Value::Char(_) => Ok(v.clone()),
        _ => (u32::try_from(v.as_int()?).ok().and_then(char::from_u32).map(Value::from))
            .ok_or_else(|| error!(Argument, "{v} is not the code of a character")),
    }),
    unary("name", |v, meter| match v {
        Value::String(_) => Ok(v.clone()),
        _ => copy(name(v, meter)?.split_name().1, meter),
    }),
    unary("namespace", |v, meter| {
        name(v, meter)?.split_name().0.map_or(Ok(Value::Nil), |it| copy(it, meter))
    }),
    variadic("keyword", 1, 2, |parts, meter| match parts {
        [only] if name(only, meter).is_err() => Ok(Value::Nil),
        _ => qualified(parts, meter).map(Value::Keyword),
    }),
    variadic("symbol", 1, 2, |parts, meter| Symbol::checked(&qualified(parts, meter)?, None)),
    unary("parse-long", |v, meter| Ok(scanned(v, meter)?.parse().map_or(Value::Nil, Value::Int))),
    unary("parse-double", |v, meter| {
        Ok(scanned(v, meter)?.trim().parse::<f64>().map_or(Value::Nil, Value::from))
    }),
    unary("re-pattern", |v, meter| match v {
        Value::Regex(_) => Ok(v.clone()),
        _ => Regex::compile(v.as_text()?, meter),
    }),
    binary("re-find", |re, v, meter| {
        regex(re)?
            .find(v.as_text()?, 0, meter)?
            .map_or(Ok(Value::Nil), |found| groups(&found, meter))
    }),
    binary("re-matches", |re, v, meter| {
        regex(re)?
            .matches(v.as_text()?, meter)?
            .map_or(Ok(Value::Nil), |found| groups(&found, meter))
    }),
    binary("re-seq", |re, v, meter| {
        let mut all = Cells::default();
        regex(re)?.for_each(v.as_text()?, meter, |found, meter| {
            groups(found, meter).map(|it| all.push(it))
        })?;
        super::seq(&list(all), meter)
    }),
    variadic("str/join", 1, 2, join),
    variadic("str/split", 2, 3, split),
    variadic("str/replace", 3, 3, |arguments, meter| replace(arguments, usize::MAX, meter)),
    variadic("str/replace-first", 3, 3, |arguments, meter| replace(arguments, 1, meter)),
    unary("str/upper-case", |v, meter| convert(v, str::to_uppercase, meter)),
    unary("str/lower-case", |v, meter| convert(v, str::to_lowercase, meter)),
    unary("str/reverse", |v, meter| convert(v, |text| text.chars().rev().collect(), meter)),
    unary("str/trim", |v, meter| convert(v, |text| text.trim().to_owned(), meter)),
    unary("str/triml", |v, meter| convert(v, |text| text.trim_start().to_owned(), meter)),
    unary("str/trimr", |v, meter| convert(v, |text| text.trim_end().to_owned(), meter)),
    binary("str/starts-with?", |v, part, meter| {
        Ok(v.as_text()?.starts_with(scanned(part, meter)?).into())
    }),
    binary("str/ends-with?", |v, part, meter| {
        Ok(v.as_text()?.ends_with(scanned(part, meter)?).into())
    }),
    binary("str/includes?", |v, part, meter| {
        Ok(scanned(v, meter)?.contains(scanned(part, meter)?).into())
    }),
    variadic("str/index-of", 2, 3, |arguments, meter| {
        let (text, part) = (arguments[0].as_text()?, concatenate(&arguments[1..2], meter)?);
        let start =
            text.offset(arguments.get(2).map_or(Ok(0), amount)?, meter)?.unwrap_or(text.len());
        let found = text[start..].find(&part).map(|at| start + at);
        meter.scan(&text[start..found.unwrap_or(text.len())])?;
        index_of(text, found, meter)
    }),
    binary("str/last-index-of", |v, part, meter| {
        let found = scanned(v, meter)?.rfind(&concatenate(std::slice::from_ref(part), meter)?);
        index_of(v.as_text()?, found, meter)
    }),
    unary("json/parse", |v, meter| Value::from_json(v.as_text()?, meter)),
    unary("internal/try-parse-json", |v, meter| match Value::from_json(v.as_text()?, meter) {
        Err(error) if error.kind() == crate::ErrorKind::Syntax => Ok(error.message().into()),
        parsed => Ok(Value::vector([parsed?])),
    }),
    unary("json/write", |v, meter| {
        let mut out = String::new();
        v.write_canonical_json(&mut out, meter).map(|()| out.into())
    }),
];

/// Implements `str`.
pub(super) fn concatenate(values: &[Value], meter: &mut Meter) -> Result<String> {
    // Most results are short, and an empty string would have to grow for the first part.
    let mut out = String::with_capacity(16);
    values.iter().try_for_each(|value| append(value, &mut out, meter)).map(|()| out)
}

fn append(value: &Value, out: &mut String, meter: &mut Meter) -> Result<()> {
    match value {
        Value::Nil => meter.charge(1),
        Value::Float(float) => meter.write(out, &print_float(float.get())),
        Value::Rational(exact) => exact.to_text("", meter).and_then(|it| meter.write(out, &it)),
        Value::Regex(regex) => meter.write(out, &regex.pattern),
        Value::String(text) => meter.write(out, text),
        Value::Char(_) => print(value, Style::Plain, out, meter),
        _ => print(value, Style::Readable, out, meter),
    }
}

fn print_spaced(values: &[Value], style: Style, meter: &mut Meter) -> Result<Value> {
    let mut out = String::new();
    for (index, value) in values.iter().enumerate() {
        meter.write(&mut out, if index == 0 { "" } else { " " })?;
        print(value, style, &mut out, meter)?;
    }
    Ok(out.into())
}

fn join(arguments: &mut [Value], meter: &mut Meter) -> Result<Value> {
    let (separator, collection) = arguments.split_at(arguments.len() - 1);
    let (separator, mut out) = (concatenate(separator, meter)?, String::new());
    for (index, value) in collection[0].to_vector(meter)?.elements().enumerate() {
        meter.write(&mut out, if index == 0 { "" } else { &separator })?;
        append(value, &mut out, meter)?;
    }
    Ok(out.into())
}

/// Splits as Java does. A positive limit bounds the number of parts, and a negative one keeps empty parts at the end.
fn split(arguments: &mut [Value], meter: &mut Meter) -> Result<Value> {
    let (text, limit) = (arguments[0].as_text()?, arguments.get(2).map_or(Ok(0), Value::as_int)?);
    let parts_max = usize::try_from(limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let (mut parts, mut start) = (Cells::default(), 0);
    regex(&arguments[1])?.for_each(text, meter, |found, meter| {
        let range = matched(found);
        if range.end > 0 && parts.len() + 1 < parts_max {
            parts.push(copy(&text[start..range.start], meter)?);
            start = range.end;
        }
        Ok(())
    })?;
    parts.push(copy(&text[start..], meter)?);
    while limit == 0
        && start > 0
        && matches!(parts.last(), Some(Value::String(part)) if part.is_empty())
    {
        parts.edit(Vec::pop);
    }
    Ok(Value::Vector(parts.into()))
}

/// Replaces the first `count` occurrences of a string, a character or a regular expression.
fn replace(arguments: &[Value], mut count: usize, meter: &mut Meter) -> Result<Value> {
    let (text, mut out, mut end) = (scanned(&arguments[0], meter)?, String::new(), 0);
    let literal = |value: &Value, meter: &mut Meter| match value {
        Value::String(_) | Value::Char(_) => concatenate(std::slice::from_ref(value), meter),
        _ => Err(value.expected("a string")),
    };
    let replacement = literal(&arguments[2], meter)?;
    if let Value::Regex(regex) = &arguments[1] {
        regex.for_each(text, meter, |found, meter| {
            let Some(remaining) = count.checked_sub(1) else { return Ok(()) };
            meter.write(&mut out, &text[end..matched(found).start])?;
            (count, end) = (remaining, matched(found).end);
            substitute(&replacement, found, &mut out, meter)
        })?;
    } else {
        for (start, found) in text.match_indices(&literal(&arguments[1], meter)?).take(count) {
            meter.write(&mut out, &text[end..start])?;
            meter.write(&mut out, &replacement)?;
            end = start + found.len();
        }
    }
    meter.write(&mut out, &text[end..]).map(|()| out.into())
}

/// Writes a replacement in which `$1` stands for a group, and a backslash quotes the next character.
fn substitute(
    mut template: &str,
    found: &Captures<'_>,
    out: &mut String,
    meter: &mut Meter,
) -> Result<()> {
    while let Some(at) = template.find(['$', '\\']) {
        meter.write(out, &template[..at])?;
        let (marker, rest) = template[at..].split_at(1);
        let invalid = || error!(Argument, "the replacement has an invalid {marker}");
        let (len, text) = if marker == "$" {
            let group =
                |len| Some((len, rest.get(..len)?.parse().ok().filter(|n| *n < found.len())?));
            let (len, group) = group(2).or_else(|| group(1)).ok_or_else(invalid)?;
            (len, found.get(group).map_or("", |group| group.as_str()))
        } else {
            let len = rest.chars().next().ok_or_else(invalid)?.len_utf8();
            (len, &rest[..len])
        };
        meter.write(out, text)?;
        template = &rest[len..];
    }
    meter.write(out, template)
}

/// Implements the directives `%[-0][width][.precision](s|d|x|f)` and `%%`.
fn format(arguments: &mut [Value], meter: &mut Meter) -> Result<Value> {
    let (mut template, mut values) = (&**arguments[0].as_text()?, arguments[1..].iter());
    let mut out = String::new();
    while let Some((before, after)) = template.split_once('%') {
        meter.write(&mut out, before)?;
        let (options, rest) =
            after.split_at(after.find(|c| !"-.0123456789".contains(c)).unwrap_or(0));
        meter.scan(options)?;
        let invalid = || error!(Argument, "invalid format directive at %{after:.10}");
        let (width, precision) = options.split_once('.').unwrap_or((options, "6"));
        let digits = width.trim_start_matches('-');
        let size = |digits: &str| digits.parse::<u8>().map(usize::from).map_err(|_| invalid());
        let (size, precision) =
            (if digits.is_empty() { 0 } else { size(digits)? }, size(precision)?);
        let conversion = rest.chars().next().ok_or_else(invalid)?;
        let mut next =
            || values.next().ok_or_else(|| error!(Argument, "the format needs more arguments"));
        let text = match conversion {
            '%' => "%".to_owned(),
            's' | 'd' => match next()? {
                value if conversion == 'd' && !is_whole(value) => {
                    return Err(value.expected("an integer"));
                }
                value if conversion == 'd' => number::truncate(value, meter)?.to_source(meter)?,
                Value::Nil => "null".to_owned(),
                value => concatenate(std::slice::from_ref(value), meter)?,
            },
            'x' => format!("{:x}", next()?.as_int()?),
            'f' => match next()? {
                Value::Float(float) => format!("{:.precision$}", float.get()),
                exact => number::exact(exact)?.to_rounded_digits(precision, meter)?,
            },
            _ => return Err(invalid()),
        };
        if conversion != 'f' && options.contains('.') {
            return Err(invalid());
        }
        let padded = match (width.chars().next(), text.strip_prefix('-')) {
            (Some('-'), _) => format!("{text:<size$}"),
            (Some('0'), Some(digits)) => format!("-{digits:0>0$}", size.saturating_sub(1)),
            (Some('0'), None) => format!("{text:0>size$}"),
            _ => format!("{text:>size$}"),
        };
        meter.write(&mut out, &padded)?;
        template = &rest[1..];
    }
    meter.write(&mut out, template).map(|()| out.into())
}

/// Returns the matched text, or a vector of it and the groups if there are any.
fn groups(found: &Captures<'_>, meter: &mut Meter) -> Result<Value> {
    let groups =
        found.iter().map(|group| group.map_or(Ok(Value::Nil), |it| copy(it.as_str(), meter)));
    let mut groups = groups.collect::<Result<Vec<_>>>()?;
    Ok(if groups.len() == 1 { groups.remove(0) } else { Value::vector(groups) })
}

/// Converts a byte offset to the index of a character.
fn index_of(text: &Text, offset: Option<usize>, meter: &mut Meter) -> Result<Value> {
    match offset {
        None => Ok(Value::Nil),
        Some(offset) if text.char_count() == text.len() => Ok(offset.into()),
        Some(offset) => meter.scan(&text[..offset]).map(|()| text[..offset].chars().count().into()),
    }
}

fn name<'a>(value: &'a Value, meter: &mut Meter) -> Result<&'a Text> {
    let text = match value {
        Value::String(text) | Value::Keyword(text) => text,
        Value::Symbol(symbol) => &symbol.text,
        _ => return Err(value.expected("a keyword, a symbol or a string")),
    };
    meter.scan(text).map(|()| text)
}

/// Joins an optional namespace and a name.
fn qualified(parts: &[Value], meter: &mut Meter) -> Result<Text> {
    match parts {
        [only] | [Value::Nil, only] => name(only, meter).cloned(),
        _ => {
            let (namespace, name) = (parts[0].as_text()?, parts[1].as_text()?);
            let mut out = String::new();
            [namespace, "/", name].iter().try_for_each(|part| meter.write(&mut out, part))?;
            Ok(out.into())
        }
    }
}

fn regex(value: &Value) -> Result<&Regex> {
    if let Value::Regex(regex) = value { Ok(regex) } else { Err(value.expected("a regex")) }
}

/// Returns the text of a string, and charges for one pass over it.
fn scanned<'a>(value: &'a Value, meter: &mut Meter) -> Result<&'a str> {
    let text = value.as_text()?;
    meter.scan(text).map(|()| &**text)
}

fn copy(text: &str, meter: &mut Meter) -> Result<Value> {
    let mut out = String::new();
    meter.write(&mut out, text).map(|()| out.into())
}

fn convert(value: &Value, conversion: fn(&str) -> String, meter: &mut Meter) -> Result<Value> {
    let text = scanned(value, meter)?;
    // A change of case can triple the length of text that is not ASCII.
    meter.reserve(text.len() * if text.is_ascii() { 1 } else { 3 })?;
    Ok(conversion(text).into())
}
