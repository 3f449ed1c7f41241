//! Checks whether every document that one JSON Schema accepts is also accepted by another.
//!
//! Each keyword of the reader's schema must be implied by the writer's schema. The check cannot prove every
//! implication; for example, it does not compare patterns. If the implication cannot be proven for a keyword, the
//! schemas count as incompatible, and the error message reports that the proof failed.

use std::cmp::Ordering;
use std::ptr;

use serde_json::Value;

use crate::pairs::ComparedPairs;

/// Keywords whose meaning does not depend on other keywords. Such a keyword is compatible if it has the same value in
/// both schemas.
const INDEPENDENT_KEYWORDS: [&str; 10] = [
    "dependencies",
    "dependentRequired",
    "dependentSchemas",
    "format",
    "multipleOf",
    "not",
    "pattern",
    "patternProperties",
    "propertyNames",
    "uniqueItems",
];

/// Groups of interdependent keywords. All keywords of a group must be equal in both schemas.
const KEYWORD_GROUPS: [&[&str]; 5] = [
    &["if", "then", "else"],
    &["contains", "minContains", "maxContains"],
    &["items", "prefixItems", "additionalItems"],
    &["exclusiveMinimum", "minimum"],
    &["exclusiveMaximum", "maximum"],
];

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
            has_names |=
                parts.any(|part| has(part, &|name, value| name == "$id" && value.is_string()));
            documents.push((name.to_owned(), document));
        }
        Ok(Self { documents, has_names })
    }

    /// Checks that this schema accepts every document that `writer` accepts. The error gives the reason if it does not.
    pub(crate) fn reads(&self, writer: &Self) -> Result<(), String> {
        if self.documents == writer.documents {
            return Ok(());
        }
        ComparedPairs::run_to_fixed_point(|pairs| {
            Comparison { writer, reader: self, pairs }.check(writer.root(), self.root(), 0)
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
            // Keywords next to `$ref` can only restrict the writer further, so ignoring them is safe.
            let writer = self.writer.resolve_reference(writer.0, reference)?;
            return self.check(writer, reader, depth);
        }
        let Some(keywords) = reader.1.as_object() else {
            return Err("the reader's schema allows no value".into());
        };
        let mut outcome = keywords
            .iter()
            .try_for_each(|keyword| self.check_keyword(writer, reader, keyword, depth));
        if outcome.is_err() {
            for keyword in ["anyOf", "oneOf", "allOf"] {
                let Some(Value::Array(parts)) = writer.1.get(keyword) else { continue };
                let mut parts = parts.iter();
                let mut reads = |part| self.check((writer.0, part), reader, depth);
                let is_enough = if keyword == "allOf" {
                    parts.any(|part| reads(part).is_ok())
                } else {
                    outcome = parts.try_for_each(&mut reads);
                    outcome.is_ok()
                };
                if is_enough {
                    return Ok(());
                }
            }
        }
        outcome
    }

    /// Checks that the writer's schema implies one keyword of the reader's schema.
    fn check_keyword(
        &mut self,
        writer: Subschema<'s>,
        reader: Subschema<'s>,
        (keyword, value): (&'s String, &'s Value),
        depth: usize,
    ) -> Result<(), String> {
        let part = |schema: &'s Value| (reader.0, schema);
        match (keyword.as_str(), value) {
            ("$ref", _) => {
                let reader = self.reader.resolve_reference(reader.0, value)?;
                self.check(writer, reader, depth)
            }
            ("allOf", Value::Array(parts)) => {
                parts.iter().try_for_each(|it| self.check(writer, part(it), depth))
            }
            ("anyOf", Value::Array(parts)) => {
                let mut parts = parts.iter();
                let is_allowed = parts.any(|it| self.check(writer, part(it), depth).is_ok());
                is_allowed.then_some(()).ok_or_else(|| unproven_keyword_error(keyword))
            }
            ("oneOf", Value::Array(parts)) => {
                let mut allowing = Vec::new();
                for it in parts {
                    if self.check(writer, part(it), depth).is_ok() {
                        allowing.push(it);
                    }
                }
                let [one] = allowing[..] else { return Err(unproven_keyword_error(keyword)) };
                let mut others = parts.iter().filter(|part| !ptr::eq(*part, one));
                let overlaps = |other| {
                    types(writer.1)
                        .iter()
                        .any(|it| types(other).iter().any(|other| types_overlap(it, other)))
                };
                if others.any(overlaps) { Err(unproven_keyword_error(keyword)) } else { Ok(()) }
            }
            ("properties", Value::Object(properties)) => {
                properties.iter().try_for_each(|(name, schema)| {
                    let written = (writer.0, property(writer.1, name));
                    self.check(written, part(schema), depth)
                        .map_err(|why| format!("property {name}: {why}"))
                })
            }
            ("additionalProperties", _) => self.check_additional(writer, reader, value, depth),
            ("items", Value::Object(_) | Value::Bool(_))
                if !has_positional_items(writer.1) && !has_positional_items(reader.1) =>
            {
                let written = writer.1.get("items").unwrap_or(&ANYTHING);
                self.check((writer.0, written), part(value), depth)
                    .map_err(|why| format!("items: {why}"))
            }
            _ => check_simple_keyword(writer.1, reader.1, keyword, value),
        }
    }

    /// Checks that the reader's `additionalProperties` accepts all the additional properties that the writer may
    /// produce.
    fn check_additional(
        &mut self,
        writer: Subschema<'s>,
        reader: Subschema<'s>,
        value: &'s Value,
        depth: usize,
    ) -> Result<(), String> {
        if !types(writer.1).contains(&"object") {
            return Ok(());
        }
        if reader.1.get("patternProperties").is_some() && *value != ANYTHING {
            return Err(unproven_keyword_error("patternProperties"));
        }
        let fields = |name| writer.1.get(name).and_then(Value::as_object).into_iter().flatten();
        let is_other = |name: &String| reader.1["properties"].get(name).is_none();
        let named = fields("properties").filter(|(name, _)| is_other(name));
        for (name, written) in named.chain(fields("patternProperties")) {
            self.check((writer.0, written), (reader.0, value), depth)
                .map_err(|why| format!("property {name}: {why}"))?;
        }
        let written = writer.1.get("additionalProperties").unwrap_or(&ANYTHING);
        self.check((writer.0, written), (reader.0, value), depth)
            .map_err(|why| format!("additional properties: {why}"))
    }
}

/// Checks that the writer's schema implies one keyword of the reader's schema. The keyword either has no subschemas, or
/// its subschemas are not analyzed.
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
            let has = |name: &&Value| written.is_some_and(|written| written.contains(name));
            return match names.into_iter().find(|name| !has(name)) {
                Some(name) if concerns(&["object"]) => {
                    Err(format!("property {name} may be missing"))
                }
                _ => Ok(()),
            };
        }
        "minLength" => !concerns(&["string"]) || is_at(Ordering::Greater, written),
        "minItems" => !concerns(&["array"]) || is_at(Ordering::Greater, written),
        "minProperties" => !concerns(&["object"]) || is_at(Ordering::Greater, written),
        "maxLength" => !concerns(&["string"]) || is_at(Ordering::Less, written),
        "maxItems" => !concerns(&["array"]) || is_at(Ordering::Less, written),
        "maxProperties" => !concerns(&["object"]) || is_at(Ordering::Less, written),
        "minimum" if is_at(Ordering::Greater, written) => true,
        "maximum" if is_at(Ordering::Less, written) => true,
        "minimum" | "maximum" => !concerns(&["integer", "number"]),
        "unevaluatedProperties" | "unevaluatedItems" => *value == ANYTHING,
        "$dynamicRef" | "$recursiveRef" => false,
        _ => {
            let together = KEYWORD_GROUPS.iter().filter(|group| group.contains(&keyword));
            let mut others = together.copied().flatten();
            let is_same = |name: &str| match (writer.get(name), reader.get(name)) {
                (None, None) => true,
                (Some(written), Some(read)) => same(written, read),
                _ => false,
            };
            let is_known = INDEPENDENT_KEYWORDS.contains(&keyword)
                || KEYWORD_GROUPS.iter().any(|group| group.contains(&keyword));
            // Unknown keywords are annotations, which do not affect validation.
            !is_known || is_same(keyword) && others.all(|name| is_same(name))
        }
    };
    if follows { Ok(()) } else { Err(unproven_keyword_error(keyword)) }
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

/// Returns the subschema that applies to the property `name`.
fn property<'s>(schema: &'s Value, name: &str) -> &'s Value {
    let additional = schema.get("additionalProperties");
    let additional = additional.filter(|_| schema.get("patternProperties").is_none());
    schema["properties"].get(name).or(additional).unwrap_or(&ANYTHING)
}

/// Returns whether the schema has a separate subschema for each array position (tuple validation).
fn has_positional_items(schema: &Value) -> bool {
    schema.get("prefixItems").is_some() || schema.get("items").is_some_and(Value::is_array)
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

/// Returns whether a value can have both types.
fn types_overlap(one: &str, other: &str) -> bool {
    one == other || matches!((one, other), ("integer", "number") | ("number", "integer"))
}

fn compare_numbers(one: &Value, other: &Value) -> Option<Ordering> {
    match (one.as_i64(), other.as_i64()) {
        (Some(one), Some(other)) => Some(one.cmp(&other)),
        _ => one.as_f64()?.partial_cmp(&other.as_f64()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Schema {
        Schema::parse([("", text)].into_iter()).unwrap()
    }

    /// Returns whether `reader` accepts every document that `writer` accepts.
    fn reads(writer: &str, reader: &str) -> bool {
        parse(reader).reads(&parse(writer)).is_ok()
    }

    fn object(properties: &str, more: &str) -> String {
        format!(r#"{{"type":"object","properties":{{{properties}}}{more}}}"#)
    }

    #[test]
    fn properties_may_be_added_if_nobody_could_write_them_before() {
        let (a, both) =
            (r#""a":{"type":"string"}"#, r#""a":{"type":"string"},"b":{"type":"integer"}"#);
        let closed = r#","additionalProperties":false"#;
        assert!(reads(&object(a, closed), &object(both, closed)));
        assert!(!reads(&object(both, closed), &object(a, closed)));
        assert!(!reads(&object(a, ""), &object(both, "")), "b may have been a text");
        assert!(reads(&object(both, ""), &object(a, "")));
        let required = r#","required":["a"]"#;
        assert!(reads(&object(a, required), &object(a, "")));
        assert!(!reads(&object(a, ""), &object(a, required)));
        let pattern =
            r#","patternProperties":{"^b":{"type":"string"}},"additionalProperties":false"#;
        assert!(!reads(&object(a, pattern), &object(both, "")));
    }

    #[test]
    fn a_keyword_has_to_follow_from_others() {
        let cases = [
            (r#"{"type":"integer"}"#, r#"{"type":"number"}"#, true),
            (r#"{"type":"number"}"#, r#"{"type":"integer"}"#, false),
            (r#"{"enum":["a"]}"#, r#"{"type":["string","null"],"title":"x","x-mine":1}"#, true),
            (r#"{"enum":["a"]}"#, r#"{"enum":["b","a"]}"#, true),
            (r#"{"enum":["a","c"]}"#, r#"{"enum":["b","a"]}"#, false),
            (r#"{"minimum":3}"#, r#"{"minimum":2.5}"#, true),
            (r#"{"minimum":2}"#, r#"{"minimum":3}"#, false),
            (r#"{"type":"string"}"#, r#"{"minimum":3}"#, true),
            (r#"{"minimum":3}"#, r#"{"exclusiveMinimum":3}"#, false),
            (
                r#"{"minimum":3,"exclusiveMinimum":true}"#,
                r#"{"minimum":3,"exclusiveMinimum":true}"#,
                true,
            ),
            (r#"{"type":"string","pattern":"a"}"#, r#"{"type":"string","pattern":"b"}"#, false),
            (r#"{"items":{"type":"integer"}}"#, r#"{"items":{"type":"number"}}"#, true),
            (r#"{"items":[{"type":"integer"}]}"#, r#"{"items":{"type":"integer"}}"#, false),
            ("{}", r#"{"contains":{}}"#, false),
            (r#"{"type":"null"}"#, r#"{"oneOf":[{"type":"null"},{"type":"string"}]}"#, true),
            (r#"{"type":"integer"}"#, r#"{"oneOf":[{"type":"integer"},{"type":"number"}]}"#, false),
            (
                r#"{"anyOf":[{"type":"null"},{"type":"integer"}]}"#,
                r#"{"type":["null","number"]}"#,
                true,
            ),
            (
                r#"{"anyOf":[{"type":"null"},{"type":"string"}]}"#,
                r#"{"type":["null","number"]}"#,
                false,
            ),
        ];
        for (writer, reader, expected) in cases {
            assert_eq!(reads(writer, reader), expected, "{writer} read with {reader}");
        }
    }

    #[test]
    fn references_are_followed_also_into_themselves() {
        let list = |kind: &str| {
            format!(
                r##"{{"$ref":"#/definitions/list","definitions":{{"list":{{"type":"object","properties":{{
                    "value":{{"type":"{kind}"}},"next":{{"$ref":"#/definitions/list"}}}}}}}}}}"##
            )
        };
        assert!(reads(&list("integer"), &list("number")));
        assert!(!reads(&list("number"), &list("integer")));
        assert!(!reads("{}", r##"{"$ref":"#/nowhere"}"##));

        let with = |other: &'static str| {
            let parts = [("other.json", other), ("", r#"{"$ref":"other.json"}"#)];
            Schema::parse(parts.into_iter()).unwrap()
        };
        let (narrow, wide) = (with(r#"{"type":"integer"}"#), with(r#"{"type":"number"}"#));
        assert!(wide.reads(&narrow).is_ok() && narrow.reads(&wide).is_err());
    }

    #[test]
    fn what_is_no_schema_is_refused() {
        for text in
            ["", "7", r#"{"type":"strin"}"#, r#"{"properties":{"a":7}}"#, r#"{"required":"a"}"#]
        {
            Schema::parse([("", text)].into_iter()).expect_err(text);
        }
    }
}
