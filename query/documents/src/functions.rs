//! The functions that `docs/models/documents.md` describes, as functions of texts.

use sxd_xpath::Value;

use crate::error::Result;
use crate::json::Json;
use crate::patch::{merge, patch};
use crate::path::CompiledPath;
use crate::schema::CompiledSchema;
use crate::xml::{CompiledXPath, to_list};

/// Computes a result from all arguments. It needs a stack of [`STACK_BYTES`](crate::limits::STACK_BYTES).
pub type Compiled = Box<dyn Fn(&[&str]) -> Result<Output>>;

/// A function of documents.
#[derive(Clone, Copy, Debug)]
pub struct Function {
    /// The name in SQL.
    pub name: &'static str,
    /// The SQL type of the result.
    pub result: &'static str,
    /// The position of the argument that is compiled: a path, a patch or a schema.
    pub program: usize,
    /// Compiles that argument, on a stack like that of the result.
    pub compile: fn(&str) -> Result<Compiled>,
}

/// The result of a function.
#[derive(Debug)]
#[expect(missing_docs, reason = "the variants are the SQL types of the same names")]
pub enum Output {
    Text(Option<String>),
    Boolean(bool),
    List(Vec<String>),
}

/// All functions.
pub const FUNCTIONS: [Function; 11] = [
    function("json_path_query", "text", 1, |it| path(it, |path, it| path.query(it).map(text))),
    function("json_path_first", "text", 1, |it| {
        path(it, |path, it| path.first(it).map(Output::Text))
    }),
    function("json_path_exists", "bool", 1, |it| {
        path(it, |path, it| path.exists(it).map(Output::Boolean))
    }),
    function("json_path_locations", "text", 1, |it| {
        path(it, |path, it| path.locations(it).map(text))
    }),
    function("json_patch", "json", 1, |_| {
        Ok(Box::new(|row| patch(row[0], &Json::parse(row[1])?).map(text)))
    }),
    function("json_merge_patch", "json", 1, |_| {
        Ok(Box::new(|row| merge(Json::parse(row[0])?, &Json::parse(row[1])?).to_text().map(text)))
    }),
    function("json_matches_schema", "bool", 0, |it| {
        schema(it, |errors| Output::Boolean(errors.is_none()))
    }),
    function("json_schema_errors", "text", 0, |it| schema(it, Output::Text)),
    function("xpath", "xml[]", 0, |it| xpath(it, |value| to_list(value).map(Output::List))),
    // As in PostgreSQL, a scalar result exists even if it is false.
    function("xpath_exists", "bool", 0, |it| {
        xpath(it, |value| {
            Ok(Output::Boolean(!matches!(value, Value::Nodeset(nodes) if nodes.size() == 0)))
        })
    }),
    function("xpath_string", "text", 0, |it| xpath(it, |value| Ok(text(value.string())))),
];

const fn function(
    name: &'static str,
    result: &'static str,
    program: usize,
    compile: fn(&str) -> Result<Compiled>,
) -> Function {
    Function { name, result, program, compile }
}

fn text(value: String) -> Output {
    Output::Text(Some(value))
}

fn path(source: &str, apply: fn(&CompiledPath, &str) -> Result<Output>) -> Result<Compiled> {
    let path = CompiledPath::new(source)?;
    Ok(Box::new(move |row| apply(&path, row[0])))
}

fn schema(source: &str, convert: fn(Option<String>) -> Output) -> Result<Compiled> {
    let schema = CompiledSchema::new(source)?;
    Ok(Box::new(move |row| schema.errors(row[1]).map(convert)))
}

fn xpath(source: &str, convert: fn(&Value) -> Result<Output>) -> Result<Compiled> {
    let path = CompiledXPath::new(source)?;
    Ok(Box::new(move |row| path.evaluate(&row[1..], convert)))
}
