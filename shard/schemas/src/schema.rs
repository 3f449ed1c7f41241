//! The format-independent parts of a schema: its identity and its compatibility checks.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::state::Reference;
use crate::{avro, json_schema, protobuf};

/// The language that a schema is written in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Format {
    #[default]
    Avro,
    Json,
    Protobuf,
}

/// The compatibility level, which determines the compatibility that a new version must have with the existing versions
/// of its subject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum CompatibilityLevel {
    None,
    /// The new schema can read data written with the latest version.
    #[default]
    Backward,
    BackwardTransitive,
    /// The latest version can read data written with the new schema.
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

/// A hash of a schema. Schemas with the same hash get the same id.
pub(crate) type SchemaHash = [u8; 32];

/// A schema that is registered or is about to be registered.
#[derive(Clone, Debug)]
pub(crate) struct Schema {
    /// The schema id, or 0 if none is assigned yet.
    pub(crate) id: u32,
    pub(crate) format: Format,
    /// The text as it was first registered.
    pub(crate) text: String,
    pub(crate) references: Vec<Reference>,
    pub(crate) identity: SchemaHash,
}

/// A schema and all the schemas that it references, each with its reference name. They are in dependency order, so the
/// schema itself is last.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedSchema(pub(crate) Vec<(String, Arc<Schema>)>);

/// A pending compatibility check of a new schema.
#[derive(Debug)]
pub struct CompatibilityCheck {
    pub(crate) new: ResolvedSchema,
    /// The versions that the new schema must be compatible with, newest first.
    pub(crate) others: Vec<(u32, ResolvedSchema)>,
    pub(crate) level: CompatibilityLevel,
}

/// A parsed schema of any format.
enum ParsedSchema {
    Avro(avro::Schema),
    Json(json_schema::Schema),
    Protobuf(protobuf::Schema),
}

impl Format {
    pub(crate) const ALL: [Self; 3] = [Self::Avro, Self::Json, Self::Protobuf];

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    pub(crate) fn is_avro(&self) -> bool {
        *self == Self::Avro
    }
}

impl CompatibilityLevel {
    /// Returns `[backward, forward, transitive]`. Backward means that the new schema must be able to read data written
    /// with older versions. Forward means that older versions must be able to read data written with the new schema.
    /// Transitive means that all older versions are checked.
    fn check_directions(self) -> [bool; 3] {
        match self {
            Self::None => [false, false, false],
            Self::Backward => [true, false, false],
            Self::BackwardTransitive => [true, false, true],
            Self::Forward => [false, true, false],
            Self::ForwardTransitive => [false, true, true],
            Self::Full => [true, true, false],
            Self::FullTransitive => [true, true, true],
        }
    }

    /// Returns how many of the newest versions must be checked.
    pub(crate) fn versions_to_check(self) -> usize {
        match self.check_directions() {
            [false, false, _] => 0,
            [_, _, is_transitive] => {
                if is_transitive {
                    usize::MAX
                } else {
                    1
                }
            }
        }
    }
}

impl Schema {
    pub(crate) fn new(format: Format, text: String, references: Vec<Reference>) -> Self {
        let mut hasher = blake3::Hasher::new();
        let references_text =
            serde_json::to_string(&references).expect("strings and numbers always serialize");
        let plain = canonical_bytes(format, &text);
        for part in [format!("{format:?}").as_bytes(), references_text.as_bytes(), &plain] {
            hasher.update(&part.len().to_le_bytes()).update(part);
        }
        Self { id: 0, format, text, references, identity: hasher.finalize().into() }
    }

    /// Returns the approximate memory usage in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.text.len() + 256
    }
}

/// Returns a canonical encoding of the schema that ignores whitespace and the order of object keys.
fn canonical_bytes(format: Format, text: &str) -> Vec<u8> {
    let plain = if format == Format::Protobuf {
        protobuf::Schema::canonical_descriptor(text).ok()
    } else {
        serde_json::from_str::<Value>(text).ok().map(|mut document| {
            document.sort_all_objects();
            document.to_string().into_bytes()
        })
    };
    // `None` means that the text is invalid. Registration reports that error later.
    plain.unwrap_or_else(|| text.as_bytes().to_vec())
}

impl ResolvedSchema {
    /// Returns a Protobuf schema in the format of [`protobuf::Schema::serialized`]. For any other kind of schema,
    /// returns its text.
    pub(crate) fn serialized(&self) -> Result<String, String> {
        Ok(match self.parse()? {
            ParsedSchema::Protobuf(schema) => schema.serialized(),
            ParsedSchema::Avro(_) | ParsedSchema::Json(_) => self.schema().text.clone(),
        })
    }

    pub(crate) fn schema(&self) -> &Schema {
        &self.0.last().expect("the list contains at least the schema itself").1
    }

    fn parse(&self) -> Result<ParsedSchema, String> {
        let schema = self.schema();
        if let Some((name, _)) = self.0.iter().find(|(_, it)| it.format != schema.format) {
            return Err(format!("the referenced schema {name} has a different format"));
        }
        let texts = self.0.iter().map(|(name, schema)| (&**name, &*schema.text));
        match schema.format {
            Format::Avro => {
                avro::Schema::parse(texts.map(|(_, text)| text)).map(ParsedSchema::Avro)
            }
            Format::Json => json_schema::Schema::parse(texts).map(ParsedSchema::Json),
            Format::Protobuf => protobuf::Schema::parse(texts).map(ParsedSchema::Protobuf),
        }
    }
}

impl ParsedSchema {
    /// Checks that this schema can read all data written with `writer`. The error gives the reason if it cannot.
    fn reads(&self, writer: &Self) -> Result<(), String> {
        match (self, writer) {
            (Self::Avro(reader), Self::Avro(writer)) => reader.reads(writer),
            (Self::Json(reader), Self::Json(writer)) => reader.reads(writer),
            (Self::Protobuf(reader), Self::Protobuf(writer)) => reader.reads(writer),
            _ => Err("the schemas have different formats".to_owned()),
        }
    }
}

impl CompatibilityCheck {
    /// Runs the check and returns the incompatibilities, which are empty if the new schema is compatible. May be slow.
    ///
    /// # Errors
    /// Fails if the new schema is invalid.
    pub fn run(&self) -> Result<Vec<String>, String> {
        let new = self.new.parse()?;
        if let ParsedSchema::Avro(schema) = &new {
            schema.check_defaults()?;
        }
        let [backward, forward, _] = self.level.check_directions();
        let mut problems = Vec::new();
        for (version, old) in &self.others {
            let old = match old.parse() {
                Ok(old) => old,
                Err(why) => {
                    problems.push(format!("version {version} cannot be parsed: {why}"));
                    continue;
                }
            };
            if backward && let Err(why) = new.reads(&old) {
                problems.push(format!(
                    "the new schema cannot read data written with version {version}: {why}"
                ));
            }
            if forward && let Err(why) = old.reads(&new) {
                problems.push(format!(
                    "version {version} cannot read data written with the new schema: {why}"
                ));
            }
        }
        Ok(problems)
    }
}
