//! Validates Avro schemas, and checks whether data written with one schema can be read with another.
//!
//! The rules follow the section "Schema Resolution" of the Avro specification. The `apache-avro` crate is not used,
//! because it reports some incompatible schemas as compatible (`docs/internals/decisions/0028-state-in-logs.md`).

mod decode;

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use crate::pairs::ComparedPairs;
use decode::Temporal;

/// A parsed Avro schema with its named types.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    root: Type,
    named: Vec<NamedType>,
    by_name: HashMap<String, usize>,
    /// The default value of each field that has one.
    defaults: Vec<(String, Type, Value)>,
    /// Whether dates and times become [`Type::Temporal`]. Compatibility depends only on their underlying types.
    has_temporal_types: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
enum Type {
    #[default]
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes(Option<Decimal>),
    String,
    Array(Box<Type>),
    Map(Box<Type>),
    Union(Vec<Type>),
    /// A named type, as an index into [`Schema::named`].
    Named(usize),
    /// An `int` or `long` with a logical type for dates or times.
    Temporal(Temporal),
}

/// The precision and scale of a decimal.
type Decimal = (u64, u64);

#[derive(Debug)]
struct NamedType {
    /// The full name, including the namespace.
    name: String,
    aliases: Vec<String>,
    shape: NamedTypeKind,
    logical_type: Option<String>,
}

#[derive(Debug)]
enum NamedTypeKind {
    Record(Vec<Field>),
    Enum { symbols: Vec<String>, has_default: bool },
    Fixed { size: u64, decimal: Option<Decimal> },
}

#[derive(Debug)]
struct Field {
    name: String,
    aliases: Vec<String>,
    kind: Type,
    has_default: bool,
}

impl Schema {
    /// Parses the last text as the schema. The earlier texts define the types that it references.
    pub(crate) fn parse<'t>(texts: impl Iterator<Item = &'t str>) -> Result<Self, String> {
        Self::default().read_texts(texts)
    }

    /// Parses a schema like [`Schema::parse`], and keeps the logical types that decoding needs.
    pub(crate) fn parse_for_decoding<'t>(
        texts: impl Iterator<Item = &'t str>,
    ) -> Result<Self, String> {
        Self { has_temporal_types: true, ..Self::default() }.read_texts(texts)
    }

    fn read_texts<'t>(mut self, texts: impl Iterator<Item = &'t str>) -> Result<Self, String> {
        for text in texts {
            let json: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
            self.root = self.read(&json, "")?;
        }
        Ok(self)
    }

    /// Checks that each default value matches the type of its field. Schema registries have not always enforced this
    /// rule.
    pub(crate) fn check_defaults(&self) -> Result<(), String> {
        match self.defaults.iter().find(|(_, kind, value)| !self.is_valid_default(kind, value)) {
            Some((field, _, value)) => Err(format!(
                "the default value {value} of field {field} does not match the field's type"
            )),
            None => Ok(()),
        }
    }

    /// Checks that this schema can read all data written with `writer`. The error gives the reason if it cannot.
    pub(crate) fn reads(&self, writer: &Self) -> Result<(), String> {
        ComparedPairs::run_to_fixed_point(|pairs| {
            Resolution { writer, reader: self, pairs }.check(&writer.root, &self.root, 0)
        })
    }

    fn read(&mut self, json: &Value, space: &str) -> Result<Type, String> {
        match json {
            Value::String(name) => self.find(name, space),
            Value::Array(branches) => {
                let branches = branches.iter().map(|branch| self.read(branch, space));
                let branches = branches.collect::<Result<Vec<_>, _>>()?;
                let mut labels = HashSet::new();
                for branch in &branches {
                    if matches!(branch, Type::Union(_)) || !labels.insert(self.label(branch)) {
                        return Err(format!(
                            "a union contains {} twice, or contains another union",
                            self.label(branch)
                        ));
                    }
                }
                Ok(Type::Union(branches))
            }
            Value::Object(object) => self.read_object(object, space),
            other => Err(format!("{other} is not a valid type")),
        }
    }

    fn find(&self, name: &str, space: &str) -> Result<Type, String> {
        Ok(match name {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int,
            "long" => Type::Long,
            "float" => Type::Float,
            "double" => Type::Double,
            "bytes" => Type::Bytes(None),
            "string" => Type::String,
            _ => {
                let found = self.by_name.get(&qualify_name(name, space)).or(self.by_name.get(name));
                return found
                    .map(|&index| Type::Named(index))
                    .ok_or(format!("type {name} is not defined: add a reference to its schema"));
            }
        })
    }

    fn read_object(&mut self, object: &Map<String, Value>, space: &str) -> Result<Type, String> {
        let inner = |name| object.get(name).ok_or(format!("the attribute {name} is missing"));
        let kind = object.get("type").ok_or("the attribute `type` is missing")?;
        match kind.as_str() {
            Some("record" | "error") => self.read_record(object, space),
            Some("enum") => {
                let symbols = names(inner("symbols")?)?;
                if symbols.iter().collect::<HashSet<_>>().len() < symbols.len() {
                    return Err("an enum has a duplicate symbol".to_owned());
                }
                let default = object.get("default");
                if default.is_some_and(|it| !symbols.iter().any(|symbol| it == symbol)) {
                    return Err("the default of an enum is not one of its symbols".to_owned());
                }
                let shape = NamedTypeKind::Enum { symbols, has_default: default.is_some() };
                self.define(object, space, shape).map(|(index, _)| Type::Named(index))
            }
            Some("fixed") => {
                let size = inner("size")?
                    .as_u64()
                    .ok_or("the size of a fixed type is not a non-negative integer")?;
                let shape = NamedTypeKind::Fixed { size, decimal: decimal(object) };
                self.define(object, space, shape).map(|(index, _)| Type::Named(index))
            }
            Some("array") => Ok(Type::Array(Box::new(self.read(inner("items")?, space)?))),
            Some("map") => Ok(Type::Map(Box::new(self.read(inner("values")?, space)?))),
            Some("bytes") => Ok(Type::Bytes(decimal(object))),
            _ => match Temporal::of(object).filter(|_| self.has_temporal_types) {
                Some(temporal) => Ok(Type::Temporal(temporal)),
                None => self.read(kind, space),
            },
        }
    }

    fn read_record(&mut self, object: &Map<String, Value>, space: &str) -> Result<Type, String> {
        // Register the record type before parsing its fields, because the fields may refer to the type recursively.
        let (index, space) = self.define(object, space, NamedTypeKind::Record(Vec::new()))?;
        let record = self.named[index].name.clone();
        let mut fields: Vec<Field> = Vec::new();
        let mut seen = HashSet::new();
        let listed = object.get("fields").and_then(Value::as_array);
        for field in listed.ok_or(format!("record {record} has no fields"))? {
            let name = field.get("name").and_then(Value::as_str);
            let name = name.ok_or(format!("a field of {record} has no name"))?.to_owned();
            check_name(&name)?;
            if !seen.insert(name.clone()) {
                return Err(format!("record {record} has field {name} twice"));
            }
            let kind = field.get("type").ok_or(format!("field {name} of {record} has no type"))?;
            let kind = self.read(kind, &space).map_err(|why| format!("{record}.{name}: {why}"))?;
            let default = field.get("default");
            if let Some(value) = default {
                self.defaults.push((format!("{record}.{name}"), kind.clone(), value.clone()));
            }
            let aliases = field.get("aliases").map_or(Ok(Vec::new()), names)?;
            fields.push(Field { name, aliases, kind, has_default: default.is_some() });
        }
        self.named[index].shape = NamedTypeKind::Record(fields);
        Ok(Type::Named(index))
    }

    /// Registers a named type. Returns its index and the namespace for the types nested in it.
    fn define(
        &mut self,
        object: &Map<String, Value>,
        space: &str,
        shape: NamedTypeKind,
    ) -> Result<(usize, String), String> {
        let name = object.get("name").and_then(Value::as_str).ok_or("a named type has no name")?;
        let space = object.get("namespace").and_then(Value::as_str).unwrap_or(space);
        let name = qualify_name(name, space);
        name.split('.').try_for_each(check_name)?;
        let space = name.rsplit_once('.').map_or("", |(space, _)| space).to_owned();
        let aliases = match object.get("aliases").and_then(Value::as_array) {
            Some(aliases) => aliases.iter().filter_map(Value::as_str),
            None => [].iter().filter_map(Value::as_str),
        };
        let aliases = aliases.map(|alias| qualify_name(alias, &space)).collect();
        let index = self.named.len();
        if self.by_name.insert(name.clone(), index).is_some() {
            return Err(format!("type {name} is defined twice"));
        }
        let logical_type = object.get("logicalType").and_then(Value::as_str).map(str::to_owned);
        self.named.push(NamedType { name, aliases, shape, logical_type });
        Ok((index, space))
    }

    fn label(&self, kind: &Type) -> &str {
        match kind {
            Type::Null => "null",
            Type::Boolean => "boolean",
            Type::Int | Type::Temporal(Temporal::Date | Temporal::Time(1000)) => "int",
            Type::Long | Type::Temporal(_) => "long",
            Type::Float => "float",
            Type::Double => "double",
            Type::Bytes(_) => "bytes",
            Type::String => "string",
            Type::Array(_) => "array",
            Type::Map(_) => "map",
            Type::Union(_) => "union",
            Type::Named(index) => &self.named[*index].name,
        }
    }

    /// Returns whether `value` is a valid default for a field of type `kind`.
    fn is_valid_default(&self, kind: &Type, value: &Value) -> bool {
        let is_binary = |text: &str| text.chars().all(|c| u32::from(c) < 256);
        match (kind, value) {
            (Type::Null, Value::Null)
            | (Type::Boolean, Value::Bool(_))
            | (Type::Float | Type::Double, Value::Number(_))
            | (Type::String, Value::String(_)) => true,
            (Type::Int, _) => value.as_i64().is_some_and(|it| i32::try_from(it).is_ok()),
            (Type::Long, _) => value.is_i64(),
            (Type::Bytes(_), Value::String(text)) => is_binary(text),
            (Type::Array(kind), Value::Array(items)) => {
                items.iter().all(|it| self.is_valid_default(kind, it))
            }
            (Type::Map(kind), Value::Object(map)) => {
                map.values().all(|it| self.is_valid_default(kind, it))
            }
            (Type::Union(branches), _) => {
                branches.iter().any(|branch| self.is_valid_default(branch, value))
            }
            (Type::Named(index), _) => match (&self.named[*index].shape, value) {
                (NamedTypeKind::Record(fields), Value::Object(map)) => {
                    fields.iter().all(|field| match map.get(&field.name) {
                        Some(value) => self.is_valid_default(&field.kind, value),
                        None => field.has_default,
                    })
                }
                (NamedTypeKind::Enum { symbols, .. }, Value::String(text)) => {
                    symbols.contains(text)
                }
                (NamedTypeKind::Fixed { size, .. }, Value::String(text)) => {
                    is_binary(text) && text.chars().count() as u64 == *size
                }
                _ => false,
            },
            _ => false,
        }
    }
}

/// The state of a comparison between a writer's and a reader's schema.
struct Resolution<'s> {
    writer: &'s Schema,
    reader: &'s Schema,
    /// The compared pairs of named types, keyed by their indexes.
    pairs: &'s mut ComparedPairs,
}

impl Resolution<'_> {
    fn check(&mut self, writer: &Type, reader: &Type, depth: usize) -> Result<(), String> {
        self.pairs.step(depth)?;
        match (writer, reader) {
            (Type::Union(branches), _) => {
                branches.iter().try_for_each(|branch| self.check(branch, reader, depth + 1))
            }
            (_, Type::Union(branches)) => {
                for branch in branches {
                    if self.check(writer, branch, depth + 1).is_ok() {
                        return Ok(());
                    }
                    if self.pairs.is_exhausted() {
                        break;
                    }
                }
                Err(format!(
                    "no branch of the reader's union can read {}",
                    self.writer.label(writer)
                ))
            }
            (Type::Array(writer), Type::Array(reader)) | (Type::Map(writer), Type::Map(reader)) => {
                self.check(writer, reader, depth + 1)
            }
            (Type::Named(writer), Type::Named(reader)) => self.check_named(*writer, *reader, depth),
            (Type::Bytes(writer), Type::Bytes(reader)) => check_decimals(*writer, *reader),
            (Type::Int, Type::Long | Type::Float | Type::Double)
            | (Type::Long, Type::Float | Type::Double)
            | (Type::Float, Type::Double)
            | (Type::String, Type::Bytes(_))
            | (Type::Bytes(_), Type::String) => Ok(()),
            _ if writer == reader => Ok(()),
            _ => {
                let (writer, reader) = (self.writer.label(writer), self.reader.label(reader));
                Err(format!("{writer} cannot be read as {reader}"))
            }
        }
    }

    fn check_named(&mut self, writer: usize, reader: usize, depth: usize) -> Result<(), String> {
        let pair = (writer, reader);
        let (written, read) = (&self.writer.named[writer], &self.reader.named[reader]);
        let (old, new) = (&written.name, &read.name);
        let last = |name: &str| name.rfind('.').map_or(0, |dot| dot + 1);
        if old[last(old)..] != new[last(new)..] && !read.aliases.contains(old) {
            return Err(format!("{old} cannot be read as {new}, because the names differ"));
        }
        if let Some(outcome) = self.pairs.cached_result(pair) {
            return outcome;
        }
        let outcome = self.check_shapes(written, read, depth);
        self.pairs.record_result(pair, &outcome);
        outcome
    }

    fn check_shapes(
        &mut self,
        writer: &NamedType,
        reader: &NamedType,
        depth: usize,
    ) -> Result<(), String> {
        let (old, new) = (&writer.name, &reader.name);
        match (&writer.shape, &reader.shape) {
            (NamedTypeKind::Record(written), NamedTypeKind::Record(read)) => {
                for field in read {
                    let by_name = |name: &String| written.iter().find(|it| it.name == *name);
                    let source =
                        by_name(&field.name).or_else(|| field.aliases.iter().find_map(by_name));
                    let name = &field.name;
                    match source {
                        Some(source) => self
                            .check(&source.kind, &field.kind, depth + 1)
                            .map_err(|why| format!("field {name} of {new}: {why}"))?,
                        None if field.has_default => {}
                        None => return Err(format!("field {name} of {new} has no default value")),
                    }
                }
                Ok(())
            }
            (
                NamedTypeKind::Enum { symbols: written, .. },
                NamedTypeKind::Enum { symbols: read, has_default: false },
            ) => match written.iter().find(|symbol| !read.contains(symbol)) {
                Some(symbol) => Err(format!("enum {new} has no symbol {symbol}")),
                None => Ok(()),
            },
            (NamedTypeKind::Enum { .. }, NamedTypeKind::Enum { .. }) => Ok(()),
            (
                NamedTypeKind::Fixed { size: written, decimal: old },
                NamedTypeKind::Fixed { size: read, decimal: new },
            ) if written == read => check_decimals(*old, *new),
            _ => Err(format!("{old} cannot be read as {new}, because they differ in kind or size")),
        }
    }
}

fn check_decimals(writer: Option<Decimal>, reader: Option<Decimal>) -> Result<(), String> {
    match (writer, reader) {
        (Some(writer), Some(reader)) if writer != reader => {
            Err("a decimal cannot be read with a different precision or scale".to_owned())
        }
        _ => Ok(()),
    }
}

/// Returns the precision and scale if `object` has the logical type `decimal`. An invalid `decimal` annotation is
/// ignored, which leaves the underlying type.
fn decimal(object: &Map<String, Value>) -> Option<Decimal> {
    object.get("logicalType").filter(|it| *it == "decimal")?;
    let number = |name| object.get(name).and_then(Value::as_u64);
    Some((number("precision")?, number("scale").unwrap_or(0)))
}

fn qualify_name(name: &str, space: &str) -> String {
    if space.is_empty() || name.contains('.') { name.to_owned() } else { format!("{space}.{name}") }
}

fn names(list: &Value) -> Result<Vec<String>, String> {
    let names =
        list.as_array().ok_or(format!("{list} is not a list of names"))?.iter().map(|name| {
            let name = name.as_str().ok_or(format!("{name} is not a valid name"))?;
            check_name(name).map(|()| name.to_owned())
        });
    names.collect()
}

fn check_name(name: &str) -> Result<(), String> {
    let is_start = |c: char| c.is_ascii_alphabetic() || c == '_';
    if name.starts_with(is_start) && name.chars().all(|c| is_start(c) || c.is_ascii_digit()) {
        Ok(())
    } else {
        Err(format!(
            "{name:?} is not a valid name: use letters, digits and _, and do not start with a \
             digit"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Schema {
        Schema::parse([text].into_iter()).unwrap()
    }

    /// Returns whether data written with `writer` can be read with `reader`.
    fn reads(writer: &str, reader: &str) -> bool {
        parse(reader).reads(&parse(writer)).is_ok()
    }

    #[test]
    fn types_are_read_as_the_specification_says() {
        let simple = ["int", "long", "float", "double", "bytes", "string", "boolean", "null"];
        let allowed = [
            "int long",
            "int float",
            "int double",
            "long float",
            "long double",
            "float double",
            "bytes string",
            "string bytes",
        ];
        for writer in simple {
            for reader in simple {
                let expected =
                    writer == reader || allowed.contains(&&*format!("{writer} {reader}"));
                let [writer, reader] = [writer, reader].map(|name| format!("{name:?}"));
                assert_eq!(reads(&writer, &reader), expected, "{writer} as {reader}");
                let list = |kind| format!(r#"{{"type":"array","items":[{kind}]}}"#);
                assert_eq!(reads(&list(&writer), &list(&reader)), expected);
            }
        }
        assert!(reads(r#""int""#, r#"["null","long"]"#));
        assert!(!reads(r#"["null","int"]"#, r#""int""#), "null may have been written");
        let cents = |scale| {
            format!(r#"{{"type":"bytes","logicalType":"decimal","precision":9,"scale":{scale}}}"#)
        };
        assert!(reads(&cents(2), &cents(2)) && !reads(&cents(2), &cents(3)));
    }

    fn record(fields: &str) -> String {
        format!(r#"{{"type":"record","name":"R","namespace":"a.b","fields":[{fields}]}}"#)
    }

    #[test]
    fn fields_come_and_go_with_default_values_and_aliases() {
        let one = record(r#"{"name":"a","type":"int"}"#);
        let plain = record(r#"{"name":"a","type":"int"},{"name":"b","type":"int"}"#);
        let safe = record(r#"{"name":"a","type":"int"},{"name":"b","type":"int","default":7}"#);
        let renamed = record(r#"{"name":"c","type":"long","aliases":["a"]}"#);
        assert!(!reads(&one, &plain) && reads(&one, &safe) && reads(&plain, &one));
        assert!(reads(&one, &renamed) && !reads(&renamed, &one));
        let other = one.replace(r#""R""#, r#""S","aliases":["R"]"#);
        assert!(reads(&one, &other), "the type was renamed");
        assert!(!reads(&other, &one), "aliases are the reader's");
        assert!(reads(&one, &one.replace("a.b", "c")), "namespaces do not count");
    }

    #[test]
    fn symbols_may_be_added_and_go_if_there_is_a_default() {
        let of = |more: &str| format!(r#"{{"type":"enum","name":"E","symbols":["A"{more}}}"#);
        let (one, two, safe) = (of("]"), of(r#","B"]"#), of(r#"],"default":"A""#));
        assert!(reads(&one, &two) && !reads(&two, &one) && reads(&two, &safe));
    }

    /// The type `X` differs between the two schemas. The fields that define `X` have different names, so they are never
    /// compared. The difference must therefore be found through the field that only references `X`.
    #[test]
    fn types_are_compared_also_where_they_are_only_mentioned() {
        let of = |first: &str, kind: &str| {
            let x = format!(
                r#"{{"type":"record","name":"X","fields":[{{"name":"x","type":"{kind}"}}]}}"#
            );
            record(&format!(
                r#"{{"name":"{first}","type":["null",{x}],"default":null}},{{"name":"b","type":"X"}}"#
            ))
        };
        assert!(reads(&of("a", "int"), &of("c", "long")));
        assert!(!reads(&of("a", "long"), &of("c", "int")));
    }

    #[test]
    fn types_may_contain_themselves() {
        let list = |kind: &str, more: &str| {
            record(&format!(
                r#"{{"name":"next","type":["null","R"]}},{{"name":"v","type":"{kind}"}}{more}"#
            ))
        };
        assert!(reads(&list("int", ""), &list("long", "")));
        assert!(!reads(&list("long", ""), &list("int", "")));
        // The list type is recursive. Once the outer list is known to be incompatible, the nested reference to it must
        // count as incompatible too.
        let maybe = |list: &str| format!(r#"["null",{list}]"#);
        let more = r#",{"name":"new","type":"int"}"#;
        assert!(!reads(&maybe(&list("int", "")), &maybe(&list("int", more))));
    }

    #[test]
    fn what_is_no_schema_is_refused() {
        for text in [
            "",
            "7",
            "{}",
            r#""strin""#,
            r#"["int","int"]"#,
            r#"["int",["null"]]"#,
            r#"{"type":"array"}"#,
            r#"{"type":"fixed","name":"F","size":"x"}"#,
            r#"{"type":"enum","name":"E","symbols":["A","A"]}"#,
            r#"{"type":"enum","name":"E","symbols":["A-B"]}"#,
            r#"{"type":"record","name":"R"}"#,
            r#"{"type":"record","fields":[]}"#,
            &record(r#"{"name":"a","type":"int"},{"name":"a","type":"int"}"#),
            &record(r#"{"name":"1","type":"int"}"#),
        ] {
            Schema::parse([text].into_iter()).expect_err(text);
        }
        let default = |value: &str| {
            let field = format!(r#"{{"name":"a","type":["null","int"],"default":{value}}}"#);
            parse(&record(&field)).check_defaults().is_ok()
        };
        assert!(default("null") && default("1") && !default(r#""1""#));
    }

    #[test]
    fn schemas_that_are_made_to_keep_us_busy_are_refused() {
        // Each record contains the previous record.
        let mut types = vec![r#"{"type":"record","name":"R0","fields":[]}"#.to_owned()];
        for number in 1..5000 {
            types.push(format!(
                r#"{{"type":"record","name":"R{number}","fields":[{{"name":"a","type":"R{}"}}]}}"#,
                number - 1
            ));
        }
        let text = format!("[{}]", types.join(","));
        assert!(!reads(&text, &text));
    }
}
