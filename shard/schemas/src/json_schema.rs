//! Checks whether every document that one JSON Schema accepts is also accepted by another.
//!
//! Each keyword of the reader's schema must be implied by the writer's schema. The check cannot prove every
//! implication; for example, it does not compare patterns. If the implication cannot be proven for a keyword, the
//! schemas count as incompatible, and the error message reports that the proof failed.
//!
//! Like Confluent's registry, the check assumes that the alternatives of `oneOf` and the patterns of
//! `patternProperties` do not overlap, that a reader fills in defaults, that a schema with `properties` describes an
//! object, and that `format` is only an annotation.

mod containers;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::{mem, panic, ptr, thread};

use regex::bytes::Regex;
use serde_json::Value;

use crate::limits::SCHEMA_NESTING_MAX;
use crate::pairs::ComparedPairs;

/// The keywords that make the presence of one property require more of an object.
const DEPENDENCY_KEYWORDS: [&str; 3] = ["dependencies", "dependentRequired", "dependentSchemas"];

/// The stack size of a comparison. Without optimization, one level of nesting takes more than 4 KiB, so the deepest
/// comparison does not fit in the 2 MiB of a default thread.
const STACK_BYTES: usize = SCHEMA_NESTING_MAX * (32 << 10);

const TYPES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];

const ANYTHING: Value = Value::Bool(true);

/// A parsed JSON Schema with the documents that it references.
#[derive(Debug)]
pub(crate) struct Schema {
    /// The documents, each with the name by which it is referenced. The last one is the schema itself.
    documents: Vec<(String, Value)>,
    /// Whether a subschema has its own `$id`, which changes how the references in it resolve.
    has_names: bool,
}

/// A subschema, with the index of the document that contains it.
type Subschema<'s> = (usize, &'s Value);

impl Schema {
    /// Parses the last `(name, text)` pair as the schema. The earlier pairs are the documents that it references.
    pub(crate) fn parse<'t>(
        texts: impl Iterator<Item = (&'t str, &'t str)>,
    ) -> Result<Self, String> {
        let (mut documents, mut has_names) = (Vec::new(), false);
        for (name, text) in texts {
            let document: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
            check(&document)?;
            let mut parts = document.as_object().into_iter().flat_map(|it| it.values());
            let is_base = |id: &Value| id.as_str().is_some_and(|id| !id.starts_with('#'));
            has_names |=
                parts.any(|part| has(part, &|name, value| name == "$id" && is_base(value)));
            documents.push((name.to_owned(), document));
        }
        Ok(Self { documents, has_names })
    }

    /// Checks that this schema accepts every document that `writer` accepts. The error gives the reason if it does not.
    pub(crate) fn reads(&self, writer: &Self) -> Result<(), String> {
        if self.documents == writer.documents {
            return Ok(());
        }
        let mut patterns = BTreeMap::new();
        let compare = |pairs: &mut ComparedPairs| {
            let mut comparison =
                Comparison { writer, reader: self, pairs, patterns: &mut patterns };
            comparison.check(writer.root(), self.root(), 0)
        };
        thread::scope(|scope| {
            let builder = thread::Builder::new().stack_size(STACK_BYTES);
            let comparing =
                builder.spawn_scoped(scope, || ComparedPairs::run_to_fixed_point(compare));
            let comparing = comparing.map_err(|error| format!("cannot start a thread: {error}"))?;
            comparing.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
        })
    }

    fn root(&self) -> Subschema<'_> {
        let last = self.documents.len() - 1;
        (last, &self.documents[last].1)
    }

    /// Resolves a `$ref` that occurs in the document with the index `document`.
    fn resolve_reference(
        &self,
        document: usize,
        reference: &Value,
    ) -> Result<Subschema<'_>, String> {
        let unknown = || format!("cannot resolve the reference {reference}");
        let text = reference.as_str().filter(|_| !self.has_names).ok_or_else(unknown)?;
        let (name, pointer) = text.split_once('#').unwrap_or((text, ""));
        let is_named =
            |(known, document): &(String, Value)| known == name || document["$id"] == name;
        let document = match name {
            "" => document,
            _ => self.documents.iter().position(is_named).ok_or_else(unknown)?,
        };
        let found = self.documents[document].1.pointer(pointer).ok_or_else(unknown)?;
        Ok((document, found))
    }
}

/// Validates the parts of a schema that the comparison relies on.
fn check(schema: &Value) -> Result<(), String> {
    let object = match schema {
        Value::Bool(_) => return Ok(()),
        Value::Object(object) => object,
        other => return Err(format!("{other} is not a valid schema: expected an object")),
    };
    for (keyword, value) in object {
        match (keyword.as_str(), value) {
            ("type", _) if types_of(value).is_none() => {
                return Err(format!(
                    "{value} is not a valid type: expected one of {}",
                    TYPES.join(", ")
                ));
            }
            (
                "properties" | "patternProperties" | "definitions" | "$defs",
                Value::Object(parts),
            ) => {
                parts.values().try_for_each(check)?;
            }
            ("allOf" | "anyOf" | "oneOf" | "prefixItems" | "items", Value::Array(parts)) => {
                parts.iter().try_for_each(check)?;
            }
            ("items" | "additionalProperties" | "not" | "if" | "then" | "else", _) => check(value)?,
            ("properties", _) => {
                return Err(format!("the keyword `properties` must be an object, but is {value}"));
            }
            ("allOf" | "anyOf" | "oneOf" | "required" | "enum", _) if !value.is_array() => {
                return Err(format!("{keyword} cannot be {value}"));
            }
            _ => {}
        }
    }
    Ok(())
}

struct Comparison<'s> {
    writer: &'s Schema,
    reader: &'s Schema,
    /// The compared pairs of subschemas, keyed by their memory addresses.
    pairs: &'s mut ComparedPairs,
    /// The compiled patterns. A pattern that cannot be compiled has `None`.
    patterns: &'s mut BTreeMap<String, Option<Regex>>,
}

impl<'s> Comparison<'s> {
    fn check(
        &mut self,
        writer: Subschema<'s>,
        reader: Subschema<'s>,
        depth: usize,
    ) -> Result<(), String> {
        self.pairs.step(depth)?;
        let address = |(_, value): Subschema<'_>| ptr::from_ref(value).addr();
        let pair = (address(writer), address(reader));
        if let Some(outcome) = self.pairs.cached_result(pair) {
            return outcome;
        }
        let outcome = self.compare(writer, reader, depth + 1);
        self.pairs.record_result(pair, &outcome);
        outcome
    }

    fn compare(
        &mut self,
        writer: Subschema<'s>,
        reader: Subschema<'s>,
        depth: usize,
    ) -> Result<(), String> {
        if *writer.1 == Value::Bool(false) || *reader.1 == ANYTHING || same(writer.1, reader.1) {
            return Ok(());
        }
        if let Some(reference) = writer.1.get("$ref") {
            let referenced = self.writer.resolve_reference(writer.0, reference)?;
            let outcome = self.check(referenced, reader, depth);
            if outcome.is_ok() || writer.1.as_object().is_some_and(|it| it.len() == 1) {
                return outcome;
            }
        }
        let Some(keywords) = reader.1.as_object() else {
            return Err("the reader's schema allows no value".into());
        };
        for keyword in keywords {
            self.check_keyword_or_parts(writer, reader, keyword, depth)?;
        }
        Ok(())
    }

    /// Checks that one keyword of the reader's schema is implied by the writer's own keywords, by one schema that the
    /// writer must also satisfy, or by each of the writer's alternatives.
    fn check_keyword_or_parts(
        &mut self,
        writer: Subschema<'s>,
        reader: Subschema<'s>,
        keyword: (&'s String, &'s Value),
        depth: usize,
    ) -> Result<(), String> {
        let mut outcome = self.check_keyword(writer, reader, keyword, depth);
        for combinator in ["$ref", "allOf", "anyOf", "oneOf"] {
            let parts = match writer.1.get(combinator) {
                _ if outcome.is_ok() => break,
                Some(Value::Array(parts)) => parts.iter().map(|it| (writer.0, it)).collect(),
                Some(reference) => vec![self.writer.resolve_reference(writer.0, reference)?],
                None => continue,
            };
            let mut check = |part| self.check_part(part, reader, keyword, depth + 1);
            if combinator != "allOf" {
                outcome = parts.into_iter().try_for_each(check);
            } else if parts.into_iter().any(|part| check(part).is_ok()) {
                outcome = Ok(());
            }
        }
        outcome
    }

    /// Calls [`Self::check_keyword_or_parts`] for a part of the writer's schema, and caches the result.
    fn check_part(
        &mut self,
        part: Subschema<'s>,
        reader: Subschema<'s>,
        keyword: (&'s String, &'s Value),
        depth: usize,
    ) -> Result<(), String> {
        self.pairs.step(depth)?;
        if *part.1 == Value::Bool(false) {
            return Ok(());
        }
        let pair = (ptr::from_ref(part.1).addr(), ptr::from_ref(keyword.0).addr());
        if let Some(outcome) = self.pairs.cached_result(pair) {
            return outcome;
        }
        let outcome = self.check_keyword_or_parts(part, reader, keyword, depth);
        self.pairs.record_result(pair, &outcome);
        outcome
    }

    /// Checks that the writer's own keywords imply one keyword of the reader's schema.
    fn check_keyword(
        &mut self,
        writer: Subschema<'s>,
        reader: Subschema<'s>,
        (keyword, value): (&'s String, &'s Value),
        depth: usize,
    ) -> Result<(), String> {
        let (keyword, read) = (keyword.as_str(), (reader.0, value));
        let written = writer.1.get(keyword).map(|it| (writer.0, it));
        let unproven = || unproven_keyword_error(keyword);
        match (keyword, value) {
            ("$ref", _) => {
                let reader = self.reader.resolve_reference(reader.0, value)?;
                self.check(writer, reader, depth)
            }
            ("allOf", Value::Array(parts)) => {
                parts.iter().try_for_each(|it| self.check(writer, (reader.0, it), depth))
            }
            ("anyOf" | "oneOf", Value::Array(parts)) => {
                let mut parts = parts.iter();
                let is_allowed = parts.any(|it| self.check(writer, (reader.0, it), depth).is_ok());
                is_allowed.then_some(()).ok_or_else(unproven)
            }
            ("not" | "if", _) => {
                let written = written.ok_or_else(unproven)?;
                mem::swap(&mut self.writer, &mut self.reader);
                let is_narrower = self.check(read, written, depth).is_ok();
                mem::swap(&mut self.writer, &mut self.reader);
                let holds =
                    is_narrower && (keyword == "not" || self.check(written, read, depth).is_ok());
                holds.then_some(()).ok_or_else(unproven)
            }
            ("then" | "else" | "propertyNames", _) => self
                .check(written.unwrap_or((writer.0, &ANYTHING)), read, depth)
                .map_err(|why| format!("{keyword}: {why}")),
            (
                "properties"
                | "patternProperties"
                | "additionalProperties"
                | "unevaluatedProperties",
                _,
            ) => self.check_properties(writer, reader, (keyword, value), depth),
            ("items" | "prefixItems" | "additionalItems" | "unevaluatedItems", _) => {
                self.check_items(writer, reader, depth)
            }
            ("contains", _) => self.check_contains(writer, reader, depth),
            _ if DEPENDENCY_KEYWORDS.contains(&keyword) => {
                self.check_dependencies(writer, read, depth)
            }
            _ => check_simple_keyword(writer.1, reader.1, keyword, value),
        }
    }
}

/// Checks that the writer's schema implies one keyword of the reader's schema. The keyword has no subschemas.
fn check_simple_keyword(
    writer: &Value,
    reader: &Value,
    keyword: &str,
    value: &Value,
) -> Result<(), String> {
    let written = writer.get(keyword);
    let types = types(writer);
    let concerns = |of: &[&str]| types.iter().any(|it| of.contains(it));
    let is_at = |wanted: Ordering, bound: Option<&Value>| {
        let order = bound.and_then(|bound| compare_numbers(bound, value));
        order.is_some_and(|order| order == wanted || order == Ordering::Equal)
    };
    let follows = match keyword {
        "type" if written.is_none() && value == "object" && writer["properties"].is_object() => {
            true
        }
        "type" => {
            let allowed = types_of(value).unwrap_or_default();
            let is_allowed =
                |it: &&str| allowed.contains(it) || *it == "integer" && allowed.contains(&"number");
            return match types.iter().find(|it| !is_allowed(it)) {
                Some(other) => Err(format!(
                    "the writer's schema allows {other}, but the reader's schema allows only \
                     {value}"
                )),
                None => Ok(()),
            };
        }
        "enum" | "const" => {
            let allowed = |it: &Value| match value {
                Value::Array(values) if keyword == "enum" => values.contains(it),
                value => value == it,
            };
            return match values(writer).map(|values| values.into_iter().find(|it| !allowed(it))) {
                Some(Some(other)) => Err(format!(
                    "the writer's schema allows {other}, but the reader's schema allows only \
                     {value}"
                )),
                Some(None) => Ok(()),
                None => Err(format!("the reader's schema allows only {value}")),
            };
        }
        "required" => {
            let names = value.as_array().into_iter().flatten();
            let written = written.and_then(Value::as_array);
            let has = |name: &Value| {
                written.is_some_and(|written| written.contains(name))
                    || name
                        .as_str()
                        .is_some_and(|it| reader["properties"][it].get("default").is_some())
            };
            return match names.into_iter().find(|name| !has(name)) {
                Some(name) if concerns(&["object"]) => {
                    Err(format!("property {name} may be missing"))
                }
                _ => Ok(()),
            };
        }
        "minLength" | "maxLength" | "pattern" if !concerns(&["string"]) => true,
        "minItems" | "maxItems" | "maxContains" | "uniqueItems" if !concerns(&["array"]) => true,
        "minProperties" | "maxProperties" if !concerns(&["object"]) => true,
        "minLength" | "minItems" | "minProperties" => {
            *value == 0 || is_at(Ordering::Greater, written)
        }
        "maxLength" | "maxItems" | "maxContains" | "maxProperties" => {
            is_at(Ordering::Less, written)
        }
        "pattern" | "uniqueItems" => written == Some(value) || *value == false,
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => {
            !concerns(&["integer", "number"]) || implies_numeric(writer, keyword, value)
        }
        "$dynamicRef" | "$recursiveRef" => false,
        // Other keywords are annotations, which do not affect validation.
        _ => true,
    };
    if follows { Ok(()) } else { Err(unproven_keyword_error(keyword)) }
}

/// Returns whether the writer's schema implies a constraint on numbers.
fn implies_numeric(writer: &Value, keyword: &str, value: &Value) -> bool {
    // In draft 4, `exclusiveMinimum` and `exclusiveMaximum` are booleans.
    if writer.get(keyword) == Some(value) || *value == false {
        return true;
    }
    let (inward, inclusive, exclusive) = match keyword {
        "minimum" | "exclusiveMinimum" => (Ordering::Greater, "minimum", "exclusiveMinimum"),
        "maximum" | "exclusiveMaximum" => (Ordering::Less, "maximum", "exclusiveMaximum"),
        _ => {
            // The tolerance covers decimal fractions, which have no exact binary form.
            let ratio =
                writer[keyword].as_f64().zip(value.as_f64()).map(|(one, other)| one / other);
            return ratio.is_some_and(|it| (it - it.round()).abs() < it * 4.0 * f64::EPSILON);
        }
    };
    [inclusive, exclusive].into_iter().any(|bound| match compare_numbers(&writer[bound], value) {
        Some(Ordering::Equal) => bound == exclusive || keyword == inclusive,
        order => order == Some(inward),
    })
}

fn unproven_keyword_error(keyword: &str) -> String {
    format!("{keyword} may be stricter in the reader's schema, so compatibility cannot be proven")
}

/// Returns whether two schemas are equal and contain no references. References are excluded because their meaning
/// depends on the surrounding document.
fn same(one: &Value, other: &Value) -> bool {
    let is_reference =
        |name: &str, _: &Value| matches!(name, "$ref" | "$dynamicRef" | "$recursiveRef");
    one == other && !has(one, &is_reference)
}

/// Returns whether any field of `document`, at any depth, satisfies `is_wanted`.
fn has(document: &Value, is_wanted: &dyn Fn(&str, &Value) -> bool) -> bool {
    match document {
        Value::Array(items) => items.iter().any(|item| has(item, is_wanted)),
        Value::Object(fields) => {
            fields.iter().any(|(name, value)| is_wanted(name, value) || has(value, is_wanted))
        }
        _ => false,
    }
}

/// Returns the values that `const` or `enum` allows, if the schema has either keyword.
fn values(schema: &Value) -> Option<Vec<&Value>> {
    let one = schema.get("const").map(|value| vec![value]);
    one.or_else(|| Some(schema.get("enum")?.as_array()?.iter().collect()))
}

/// Returns the types that the schema allows.
fn types(schema: &Value) -> Vec<&'static str> {
    if let Some(types) = schema.get("type").and_then(types_of) {
        return types;
    }
    let Some(values) = values(schema) else { return TYPES.to_vec() };
    let of = |value: &Value| match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if !number.is_f64() => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    values.into_iter().map(of).collect()
}

/// Parses the value of a `type` keyword. Returns `None` if it contains an unknown type.
fn types_of(value: &Value) -> Option<Vec<&'static str>> {
    let known = |name: &Value| TYPES.into_iter().find(|known| name == known);
    match value {
        Value::Array(names) => names.iter().map(known).collect(),
        name => Some(vec![known(name)?]),
    }
}

fn compare_numbers(one: &Value, other: &Value) -> Option<Ordering> {
    match (one.as_i64(), other.as_i64()) {
        (Some(one), Some(other)) => Some(one.cmp(&other)),
        _ => one.as_f64()?.partial_cmp(&other.as_f64()?),
    }
}

#[cfg(test)]
mod tests;
