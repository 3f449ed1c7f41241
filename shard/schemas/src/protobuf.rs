//! Checks whether messages written with one Protobuf schema can be read with another, by Confluent's rules.
//!
//! Readers match messages by name and fields by number, so field names do not matter. Fields may be added and removed,
//! and a field's type may change to a type with the same wire encoding. A schema is either source text or a
//! base64-encoded file descriptor, which is what Python clients send.

mod built_in;
mod decode;

pub(crate) use decode::logical_type;

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};
use protox::prost_reflect::prost::Message as _;
use protox::prost_reflect::prost_types::FileDescriptorProto;
use protox::prost_reflect::{
    Cardinality, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, OneofDescriptor, Syntax,
};
use protox::{Compiler, Error};

use crate::pairs::ComparedPairs;

/// The file name of the root schema. Referenced schemas have the names by which they are imported.
const NAME: &str = "schema.proto";

/// Maximum nesting depth of messages and options. The Protobuf compiler uses stack space for each level.
const NESTING_MAX: usize = 100;

/// A compiled Protobuf schema with all its imports.
pub(crate) struct Schema(FileDescriptor);

/// An import resolver for the files of a schema.
struct Files(Vec<FileDescriptorProto>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        let found = self.0.iter().rfind(|file| file.name() == name);
        let found = found.ok_or_else(|| Error::file_not_found(name))?;
        Ok(File::from_file_descriptor_proto(found.clone()))
    }
}

impl Schema {
    /// Parses the last `(name, text)` pair as the schema. The earlier pairs are the files that it imports.
    pub(crate) fn parse<'t>(
        texts: impl Iterator<Item = (&'t str, &'t str)>,
    ) -> Result<Self, String> {
        let told = |error: &dyn fmt::Display| error.to_string();
        let mut files = Vec::new();
        for (name, text) in texts {
            let name = if name.is_empty() { NAME } else { name };
            files.push(read(name, text)?);
        }
        let mut resolver = ChainFileResolver::new();
        resolver.add(Files(files));
        resolver.add(GoogleFileResolver::new());
        resolver.add(built_in::BuiltInFiles);
        let mut compiler = Compiler::with_file_resolver(resolver);
        compiler.open_file(NAME).map_err(|error| told(&error))?;
        let file = compiler.descriptor_pool().get_file_by_name(NAME);
        file.map(Self).ok_or_else(|| "the compiler produced no file descriptor".to_owned())
    }

    /// Returns the file descriptor in base64, as Python clients expect it.
    pub(crate) fn serialized(&self) -> String {
        STANDARD.encode(self.0.encode_to_vec())
    }

    /// Returns a canonical encoding of the schema that ignores whitespace and comments.
    pub(crate) fn canonical_descriptor(text: &str) -> Result<Vec<u8>, String> {
        let file = FileDescriptorProto { source_code_info: None, ..read(NAME, text)? };
        Ok(file.encode_to_vec())
    }

    /// Checks that this schema can read all data written with `writer`. The error gives the reason if it cannot.
    pub(crate) fn reads(&self, writer: &Self) -> Result<(), String> {
        let (written, read) = (writer.0.package_name(), self.0.package_name());
        if written != read {
            return Err(format!("the package is {read:?}, but {written:?} in the writer's schema"));
        }
        ComparedPairs::run_to_fixed_point(|pairs| {
            writer.0.messages().try_for_each(|written| {
                let mut messages = self.0.messages();
                let read = messages.find(|it| it.name() == written.name());
                let read = read.ok_or_else(|| format!("message {} is missing", written.name()))?;
                check(&written, &read, pairs, 0)
            })
        })
    }
}

fn read(name: &str, text: &str) -> Result<FileDescriptorProto, String> {
    let descriptor = STANDARD.decode(text).ok().filter(|bytes| !bytes.is_empty());
    if let Some(mut file) = descriptor.and_then(|it| FileDescriptorProto::decode(&*it).ok()) {
        file.name = Some(name.to_owned());
        return Ok(file);
    }
    if nesting_depth(text.as_bytes()) > NESTING_MAX {
        return Err(format!("brackets are nested more than {NESTING_MAX} levels deep"));
    }
    let file = File::from_source(name, text).map_err(|error| error.to_string())?;
    Ok(file.file_descriptor_proto().clone())
}

/// Returns the deepest nesting of brackets outside comments and string literals.
fn nesting_depth(mut text: &[u8]) -> usize {
    let (mut depth, mut deepest) = (0_usize, 0);
    while let Some(&byte) = text.split_off_first() {
        let skipped = match (byte, text.first()) {
            (b'/', Some(b'/')) => text.iter().position(|it| *it == b'\n'),
            (b'/', Some(b'*')) => text[1..].windows(2).position(|it| it == b"*/").map(|at| at + 3),
            (b'"' | b'\'', _) => {
                let mut is_escaped = false;
                let is_end = |it: &u8| {
                    let is_end = *it == b'\n' || *it == byte && !is_escaped;
                    is_escaped = *it == b'\\' && !is_escaped;
                    is_end
                };
                text.iter().position(is_end).map(|at| at + 1)
            }
            (b'{' | b'[' | b'<' | b'(', _) => {
                depth += 1;
                Some(0)
            }
            (b'}' | b']' | b'>' | b')', _) => {
                depth = depth.saturating_sub(1);
                Some(0)
            }
            _ => Some(0),
        };
        (text, deepest) = (&text[skipped.unwrap_or(text.len())..], deepest.max(depth));
    }
    deepest
}

/// Checks that the message `writer` can be read as `reader`.
fn check(
    writer: &MessageDescriptor,
    reader: &MessageDescriptor,
    pairs: &mut ComparedPairs,
    depth: usize,
) -> Result<(), String> {
    pairs.step(depth)?;
    // The descriptor's address identifies a message uniquely.
    let address = |it: &MessageDescriptor| std::ptr::from_ref(it.descriptor_proto()).addr();
    let pair = (address(writer), address(reader));
    if let Some(outcome) = pairs.cached_result(pair) {
        return outcome;
    }
    let outcome = check_fields(writer, reader, pairs, depth + 1);
    pairs.record_result(pair, &outcome);
    outcome
}

fn check_fields(
    writer: &MessageDescriptor,
    reader: &MessageDescriptor,
    pairs: &mut ComparedPairs,
    depth: usize,
) -> Result<(), String> {
    // Nested messages are checked too, because fields elsewhere may use them as their type.
    for written in writer.child_messages().filter(|it| !it.is_map_entry()) {
        let read = reader.child_messages().find(|it| it.name() == written.name());
        let read = read.ok_or_else(|| format!("message {} is missing", written.full_name()))?;
        check(&written, &read, pairs, depth)?;
    }
    for field in reader.fields() {
        let name = field.full_name();
        match writer.get_field(field.number()) {
            Some(written) => check_types(&written, &field, pairs, depth)
                .map_err(|why| format!("field {name}: {why}"))?,
            None if field.is_required() => {
                return Err(format!(
                    "field {name} is required, but is missing from the writer's schema"
                ));
            }
            None => {}
        }
    }
    let is_removed = |field: &FieldDescriptor| reader.get_field(field.number()).is_none();
    if let Some(field) = writer.fields().find(|it| it.is_required() && is_removed(it)) {
        return Err(format!("the required field {} is missing", field.full_name()));
    }
    check_oneofs(writer, reader)
}

fn check_oneofs(writer: &MessageDescriptor, reader: &MessageDescriptor) -> Result<(), String> {
    // The compiler wraps each `optional` field of proto3 in a oneof of its own.
    let is_declared = |one: &OneofDescriptor| {
        !one.fields().any(|field| field.field_descriptor_proto().proto3_optional())
    };
    for one in writer.oneofs().filter(is_declared) {
        let (kept, removed): (Vec<_>, Vec<_>) =
            one.fields().partition(|field| reader.get_field(field.number()).is_some());
        let survives = !kept.is_empty() || reader.oneofs().any(|it| it.name() == one.name());
        if let Some(field) = removed.first().filter(|_| survives) {
            return Err(format!("field {} is missing from its oneof", field.full_name()));
        }
    }
    for one in reader.oneofs() {
        let written = one.fields().filter_map(|field| writer.get_field(field.number()));
        let sources: Vec<_> =
            written.map(|it| it.containing_oneof().map(|it| it.full_name().to_owned())).collect();
        if sources.len() > 1 && (sources[0].is_none() || sources.iter().any(|it| *it != sources[0]))
        {
            let name = one.full_name();
            return Err(format!("oneof {name} combines fields that the writer may set together"));
        }
    }
    Ok(())
}

/// Checks that the two fields have the same wire encoding.
fn check_types(
    writer: &FieldDescriptor,
    reader: &FieldDescriptor,
    pairs: &mut ComparedPairs,
    depth: usize,
) -> Result<(), String> {
    let (written, read) = (encoding(writer.kind()), encoding(reader.kind()));
    let is_same = match (&written, &read) {
        (Kind::Message(written), Kind::Message(read)) => {
            let is_same_type = if writer.is_map() || reader.is_map() {
                writer.is_map() == reader.is_map()
            } else {
                local_name(written) == local_name(read) && writer.is_group() == reader.is_group()
            };
            if is_same_type {
                return check(written, read, pairs, depth);
            }
            false
        }
        (written, read) => written == read,
    };
    if !is_same {
        return Err(format!("{:?} cannot be read as {:?}", writer.kind(), reader.kind()));
    }
    // Repeated numbers may be packed, which is a different wire encoding.
    match (label(writer), label(reader)) {
        (Some(from), Some(to)) if from != to && read != Kind::Bytes => {
            Err(format!("the label is {to:?}, but {from:?} in the writer's schema"))
        }
        _ => Ok(()),
    }
}

/// Maps all types that have the same wire encoding to one of them.
fn encoding(kind: Kind) -> Kind {
    match kind {
        Kind::Bool | Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::String => Kind::Bytes,
        other => other,
    }
}

/// Returns the name of a message without its package.
fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}

/// Returns the label that the source text of a field has, if it has one.
fn label(field: &FieldDescriptor) -> Option<Cardinality> {
    let is_implicit = field.cardinality() == Cardinality::Optional
        && !field.field_descriptor_proto().proto3_optional()
        && (field.parent_file().syntax() != Syntax::Proto2 || field.containing_oneof().is_some());
    (!is_implicit).then(|| field.cardinality())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Schema {
        Schema::parse([("", text)].into_iter()).unwrap()
    }

    /// Returns whether a message with the fields `writer` can be read as a message with the fields `reader`.
    fn reads(writer: &str, reader: &str) -> bool {
        let of = |fields: &str| parse(&format!("syntax = \"proto3\"; message M {{ {fields} }}"));
        of(reader).reads(&of(writer)).is_ok()
    }

    #[test]
    fn fields_may_change_as_long_as_their_wire_encoding_stays() {
        let cases = [
            ("int32 a = 1;", "int32 b = 1; string c = 2;", true),
            ("int32 a = 1; string c = 2;", "int32 a = 1;", true),
            ("int32 a = 1;", "int64 a = 1;", true),
            ("int64 a = 1;", "int32 a = 1;", true),
            ("int32 a = 1;", "sint32 a = 1;", false),
            ("string a = 1;", "bytes a = 1;", true),
            ("bytes a = 1;", "repeated string a = 1;", true),
            ("optional int32 a = 1;", "repeated int32 a = 1;", false),
            ("optional int32 a = 1;", "", true),
            ("int32 a = 1;", "enum E { Z = 0; } E a = 1;", true),
            ("message A {} message B {} A a = 1;", "message A {} message B {} B a = 1;", false),
            ("oneof x { int32 a = 1; int32 b = 2; }", "oneof y { int32 a = 1; }", false),
            ("oneof x { int32 a = 1; int32 b = 2; }", "", true),
            ("map<string, int32> a = 1;", "map<string, int64> a = 1;", true),
            ("map<string, int64> a = 1;", "map<string, float> a = 1;", false),
            ("int32 a = 1; int32 b = 2;", "oneof x { int32 a = 1; int32 b = 2; }", false),
            ("int32 a = 1;", "oneof x { int32 a = 1; int32 b = 2; }", true),
            ("M next = 1; int32 a = 2;", "M next = 1; int64 a = 2;", true),
            ("M next = 1; int64 a = 2;", "M next = 1; double a = 2;", false),
            ("message N { int32 a = 1; }", "", false),
        ];
        for (writer, reader, expected) in cases {
            assert_eq!(reads(writer, reader), expected, "{writer} read with {reader}");
        }
    }

    #[test]
    fn a_schema_may_import_others_and_come_as_a_descriptor() {
        let other = "syntax = \"proto3\"; package a; message Other { int32 x = 1; }";
        let text = "syntax = \"proto3\"; // A comment.
            import \"b/other.proto\"; import \"google/protobuf/timestamp.proto\";
            message M { a.Other other = 1; google.protobuf.Timestamp time = 2; }";
        let parts = |text| [("b/other.proto", other), ("", text)].into_iter();
        let schema = Schema::parse(parts(text)).unwrap();
        let serialized = schema.serialized();
        let again = Schema::parse(parts(&serialized)).unwrap();
        assert!(schema.reads(&again).is_ok() && again.reads(&schema).is_ok());
        assert_eq!(again.serialized(), serialized);
        assert_eq!(
            Schema::canonical_descriptor(text),
            Schema::canonical_descriptor(&text.replace("// A comment.", ""))
        );
        assert!(Schema::parse([("", text)].into_iter()).is_err(), "the imported file is missing");
    }

    #[test]
    fn built_in_files_need_no_reference() {
        for (name, _) in built_in::FILES {
            parse(&format!("syntax = \"proto3\"; import \"{name}.proto\";"));
        }
        parse(
            r#"syntax = "proto3"; import "confluent/meta.proto"; import "google/type/date.proto";
            message M { google.type.Date day = 1 [(confluent.field_meta) = { tags: "PII" }]; }"#,
        );
    }

    #[test]
    fn brackets_in_comments_and_strings_do_not_count() {
        let open = "<".repeat(200);
        parse(&format!("// {open}\n /*/ {open} */ option java_package = \"\\\"{open}\";"));
        assert_eq!(nesting_depth(b"{ // }\n { '}' /* } */ { \"\\\\\" {"), 4);
    }

    #[test]
    fn what_is_no_schema_is_refused() {
        let deep = format!("{}{}", "message A { ".repeat(5000), "}".repeat(5000));
        let options = format!("option a = {}", "{ a: ".repeat(5000));
        for text in ["message", "message M { X x = 1; }", "AAAA", &deep, &options] {
            assert!(Schema::parse([("", text)].into_iter()).is_err(), "{text:.20}");
        }
    }
}
