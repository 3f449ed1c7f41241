//! JSON Schema validation that resolves references only within the schema.

mod numbers;
mod work;

use std::fmt::{self, Write as _};

use boon::{Compiler, SchemaIndex, Schemas, SchemeUrlLoader};
use serde_json::Value;

use crate::error::{Result, check_limit, invalid};
use crate::json::{Json, duplicate_key};
use crate::limits::{DOCUMENT_BYTES_MAX, SCHEMA_RECURSION_MAX, SCHEMA_STEPS_MAX};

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

/// A text that stops growing at the size of a document.
struct Description(String);

impl fmt::Write for Description {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        let fits = self.0.len() + part.len() <= DOCUMENT_BYTES_MAX;
        fits.then(|| self.0.push_str(part)).ok_or(fmt::Error)
    }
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
        let steps_max = SCHEMA_STEPS_MAX + 2 * text.len();
        let error = work::bounded(steps_max, || schemas.validate(&value, index).err())?;
        Ok(error.map(|error| {
            let mut description = Description(String::new());
            write!(description, "{error:#}").ok(); // The first errors suffice.
            let text = description.0;
            text.split_once('\n').map_or(text.as_str(), |(_heading, causes)| causes).to_owned()
        }))
    }
}

fn compile(mut schema: Value) -> Result<(Schemas, SchemaIndex)> {
    let (mut schemas, mut compiler) = (Schemas::new(), Compiler::new());
    // The default loader reads files. This one has no scheme registered.
    compiler.use_loader(Box::new(SchemeUrlLoader::new()));
    work::add_steps(&mut schema, false);
    compiler.register_format(work::STEP);
    compiler.enable_format_assertions();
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
