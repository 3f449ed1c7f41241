//! JSON Schema validation that resolves references only within the schema.

mod numbers;

use boon::{Compiler, SchemaIndex, Schemas, SchemeUrlLoader};
use serde_json::Value;

use crate::error::{Result, check_limit, invalid};
use crate::json::{Json, duplicate_key};
use crate::limits::SCHEMA_RECURSION_MAX;

const LOCATION: &str = "pyralog:///schema";

pub(crate) struct CompiledSchema {
    schemas: Schemas,
    index: SchemaIndex,
    /// An upper bound on the subschemas that are nested while one value is validated.
    recursion: usize,
    /// The schema, for [`numbers::corrected`].
    source: Value,
    has_fraction: bool,
}

impl CompiledSchema {
    pub(crate) fn new(text: &str) -> Result<Self> {
        let schema = Json::parse(text)?;
        let value = schema.to_value();
        let ((nodes, depth), references) = (schema.measure(), count_references(&value));
        let ((schemas, index), recursion) =
            (compile(value.clone())?, nodes.min((references + 1) * depth));
        Ok(Self {
            schemas,
            index,
            recursion,
            has_fraction: numbers::has_fraction(&value),
            source: value,
        })
    }

    /// Returns the description of the violations, or `None` if the document is valid.
    pub(crate) fn errors(&self, text: &str) -> Result<Option<String>> {
        let document = Json::parse(text)?;
        // Readers differ in which of the values they take, and only one would be validated.
        if let Some(key) = duplicate_key(text) {
            return Ok(Some(format!("the key {key:?} occurs twice in an object")));
        }
        let recursion = self.recursion * (document.measure().1 + 1);
        check_limit("the schema's possible recursion depth", recursion, SCHEMA_RECURSION_MAX)?;
        let value = document.to_value();
        let corrected = (self.has_fraction || numbers::has_large_number(&value))
            .then(|| numbers::corrected(&self.source, &value));
        let corrected = corrected.transpose()?.flatten().map(compile).transpose()?;
        let (schemas, index) =
            corrected.as_ref().map_or((&self.schemas, self.index), |it| (&it.0, it.1));
        Ok(schemas.validate(&value, index).err().map(|error| {
            let text = format!("{error:#}");
            text.split_once('\n').map_or(text.as_str(), |(_heading, causes)| causes).to_owned()
        }))
    }
}

fn compile(schema: Value) -> Result<(Schemas, SchemaIndex)> {
    let (mut schemas, mut compiler) = (Schemas::new(), Compiler::new());
    // The default loader reads files. This one has no scheme registered.
    compiler.use_loader(Box::new(SchemeUrlLoader::new()));
    let failure = |error| invalid("JSON Schema", error);
    compiler.add_resource(LOCATION, schema).map_err(failure)?;
    let index = compiler.compile(LOCATION, &mut schemas).map_err(failure)?;
    Ok((schemas, index))
}

fn count_references(schema: &Value) -> usize {
    let is_reference = |key: &str| matches!(key, "$ref" | "$dynamicRef" | "$recursiveRef");
    match schema {
        Value::Array(items) => items.iter().map(count_references).sum(),
        Value::Object(members) => {
            members.iter().map(|(k, v)| usize::from(is_reference(k)) + count_references(v)).sum()
        }
        _ => 0,
    }
}
