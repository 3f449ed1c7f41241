//! JSON Schema validation that resolves references only within the schema.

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
}

impl CompiledSchema {
    pub(crate) fn new(text: &str) -> Result<Self> {
        let (schema, mut schemas, mut compiler) =
            (Json::parse(text)?, Schemas::new(), Compiler::new());
        // The default loader reads files. This one has no scheme registered.
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        let value = schema.to_value();
        let ((nodes, depth), references) = (schema.measure(), count_references(&value));
        let failure = |error| invalid("JSON Schema", error);
        compiler.add_resource(LOCATION, value).map_err(failure)?;
        let index = compiler.compile(LOCATION, &mut schemas).map_err(failure)?;
        Ok(Self { schemas, index, recursion: nodes.min((references + 1) * depth) })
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
        Ok(self.schemas.validate(&value, self.index).err().map(|error| {
            let text = format!("{error:#}");
            text.split_once('\n').map_or(text.as_str(), |(_heading, causes)| causes).to_owned()
        }))
    }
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
