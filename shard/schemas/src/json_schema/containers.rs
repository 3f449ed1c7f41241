//! Compares the keywords that constrain the properties of objects and the items of arrays.

use regex::bytes::RegexBuilder;
use serde_json::Value;

use super::{ANYTHING, Comparison, DEPENDENCY_KEYWORDS, Subschema, types, unproven_keyword_error};
use crate::limits::{SCHEMA_PATTERN_BYTES_MAX, SCHEMA_PATTERNS_MAX};

impl<'s> Comparison<'s> {
    /// Checks one of the reader's keywords that give properties a schema.
    pub(super) fn check_properties(
        &mut self,
        writer: Subschema<'s>,
        reader: Subschema<'s>,
        (keyword, value): (&str, &'s Value),
        depth: usize,
    ) -> Result<(), String> {
        if !types(writer.1).contains(&"object") {
            return Ok(());
        }
        let (named, patterns) = (&writer.1["properties"], &writer.1["patternProperties"]);
        // Each entry has a name for error messages, the writer's subschema and the reader's subschema.
        let mut pairs = Vec::new();
        match keyword {
            "properties" => {
                for (name, read) in entries(value) {
                    pairs.push((&**name, self.property(writer.1, name)?, read));
                }
            }
            "patternProperties" => {
                for (pattern, read) in entries(value) {
                    let same = patterns.get(pattern);
                    pairs.push((pattern, same.unwrap_or(other_properties(writer.1)), read));
                    for (name, written) in entries(named).filter(|_| same.is_none()) {
                        if self.matches(pattern, name)? != Some(false) {
                            pairs.push((name, written, read));
                        }
                    }
                }
            }
            _ => {
                let read = other_properties(reader.1);
                for (name, written) in entries(named) {
                    if std::ptr::eq(self.property(reader.1, name)?, read) {
                        pairs.push((name, written, read));
                    }
                }
                let is_removed = |pattern| reader.1["patternProperties"].get(pattern).is_none();
                let removed = entries(patterns).filter(|(pattern, _)| is_removed(*pattern));
                pairs.extend(removed.map(|(pattern, written)| (&**pattern, written, read)));
                pairs.push(("with any other name", other_properties(writer.1), read));
            }
        }
        for (name, written, read) in pairs {
            self.check((writer.0, written), (reader.0, read), depth)
                .map_err(|why| format!("property {name}: {why}"))?;
        }
        Ok(())
    }

    /// Returns a subschema that the property `name` must satisfy.
    fn property(&mut self, schema: &'s Value, name: &str) -> Result<&'s Value, String> {
        if let Some(named) = schema["properties"].get(name) {
            return Ok(named);
        }
        for (pattern, subschema) in entries(&schema["patternProperties"]) {
            match self.matches(pattern, name)? {
                Some(true) => return Ok(subschema),
                Some(false) => {}
                None => return Err(format!("the pattern {pattern} is not supported")),
            }
        }
        Ok(other_properties(schema))
    }

    /// Returns whether a pattern matches a name, or `None` if the pattern cannot be compiled.
    fn matches(&mut self, pattern: &str, name: &str) -> Result<Option<bool>, String> {
        self.pairs.step(0)?;
        if !self.patterns.contains_key(pattern) && self.patterns.len() < SCHEMA_PATTERNS_MAX {
            let mut builder = RegexBuilder::new(pattern);
            builder.size_limit(SCHEMA_PATTERN_BYTES_MAX).dfa_size_limit(SCHEMA_PATTERN_BYTES_MAX);
            // In JSON Schema, classes such as `\w` contain only ASCII characters.
            self.patterns.insert(pattern.to_owned(), builder.unicode(false).build().ok());
        }
        let compiled = self.patterns.get(pattern).and_then(Option::as_ref);
        Ok(compiled.map(|it| it.is_match(name.as_bytes())))
    }

    /// Checks the schema of each array position.
    pub(super) fn check_items(
        &mut self,
        writer: Subschema<'s>,
        reader: Subschema<'s>,
        depth: usize,
    ) -> Result<(), String> {
        if !types(writer.1).contains(&"array") {
            return Ok(());
        }
        let ((written, written_rest), (read, read_rest)) = (items(writer.1), items(reader.1));
        for index in 0..=written.len().max(read.len()) {
            let written = (writer.0, written.get(index).unwrap_or(written_rest));
            self.check(written, (reader.0, read.get(index).unwrap_or(read_rest)), depth)
                .map_err(|why| format!("items: {why}"))?;
        }
        Ok(())
    }

    /// Checks `contains` and `minContains`.
    pub(super) fn check_contains(
        &mut self,
        writer: Subschema<'s>,
        reader: Subschema<'s>,
        depth: usize,
    ) -> Result<(), String> {
        let least = |schema: &Value| schema["minContains"].as_u64().unwrap_or(1);
        let written = writer.1.get("contains").filter(|_| least(writer.1) >= least(reader.1));
        let written = written.ok_or_else(|| unproven_keyword_error("contains"))?;
        self.check((writer.0, written), (reader.0, &reader.1["contains"]), depth)
            .map_err(|why| format!("contains: {why}"))
    }

    /// Checks that the writer has each of the reader's `dependencies`, or a stricter one.
    pub(super) fn check_dependencies(
        &mut self,
        writer: Subschema<'s>,
        dependencies: Subschema<'s>,
        depth: usize,
    ) -> Result<(), String> {
        for (name, read) in entries(dependencies.1) {
            let mut written = DEPENDENCY_KEYWORDS.iter().filter_map(|it| writer.1[it].get(name));
            let is_implied = written.any(|written| match (written, read) {
                (Value::Array(written), Value::Array(read)) => {
                    read.iter().all(|it| written.contains(it))
                }
                _ => self.check((writer.0, written), (dependencies.0, read), depth).is_ok(),
            });
            if !is_implied {
                return Err(unproven_keyword_error(&format!("the dependency of {name}")));
            }
        }
        Ok(())
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Returns the subschema for the properties that neither `properties` nor `patternProperties` covers.
fn other_properties(schema: &Value) -> &Value {
    schema.get("additionalProperties").or(schema.get("unevaluatedProperties")).unwrap_or(&ANYTHING)
}

/// Returns the subschemas of the leading array positions, and the subschema of all later positions.
fn items(schema: &Value) -> (&[Value], &Value) {
    let (leading, rest) = match schema["items"].as_array() {
        Some(leading) => (Some(leading), "additionalItems"),
        None => (schema["prefixItems"].as_array(), "items"),
    };
    let rest = schema.get(rest).or(schema.get("unevaluatedItems")).unwrap_or(&ANYTHING);
    (leading.map_or(&[], Vec::as_slice), rest)
}
