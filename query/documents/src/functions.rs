//! The document functions as scalar SQL functions.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, ListBuilder, StringArray, StringBuilder,
};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::types::logical_string;
use datafusion::common::{DataFusionError, ScalarValue};
use datafusion::logical_expr::{
    Coercion, ColumnarValue, ScalarUDF, Signature, SimpleScalarUDF, TypeSignature,
    TypeSignatureClass, Volatility,
};
use sxd_xpath::Value;

use crate::error::Result;
use crate::interruption::{check_interruption, interruption};
use crate::json::Json;
use crate::limits::STACK_BYTES;
use crate::patch::{merge, patch};
use crate::path::CompiledPath;
use crate::schema::CompiledSchema;
use crate::xml::{CompiledXPath, to_list};

type Kernel = fn(&Batch) -> Result<ArrayRef>;

/// Returns the functions that `docs/models/documents.md` describes.
#[must_use]
pub fn functions() -> Vec<ScalarUDF> {
    use DataType::{Boolean, Utf8};
    vec![
        function("json_path_query", Utf8, |batch| {
            batch.map(1, CompiledPath::new, |path, row| path.query(row[0]).map(Some)).map(texts)
        }),
        function("json_path_first", Utf8, |batch| {
            batch.map(1, CompiledPath::new, |path, row| path.first(row[0])).map(texts)
        }),
        function("json_path_exists", Boolean, |batch| {
            batch.map(1, CompiledPath::new, |path, row| path.exists(row[0]).map(Some)).map(booleans)
        }),
        function("json_path_locations", Utf8, |batch| {
            batch.map(1, CompiledPath::new, |path, row| path.locations(row[0]).map(Some)).map(texts)
        }),
        function("json_patch", Utf8, |batch| {
            batch.map(1, Json::parse, |changes, row| patch(row[0], changes).map(Some)).map(texts)
        }),
        function("json_merge_patch", Utf8, |batch| {
            batch
                .map(1, Json::parse, |changes, row| {
                    merge(Json::parse(row[0])?, changes).to_text().map(Some)
                })
                .map(texts)
        }),
        function("json_matches_schema", Boolean, |batch| {
            batch
                .map(0, CompiledSchema::new, |schema, row| {
                    Ok(Some(schema.errors(row[1])?.is_none()))
                })
                .map(booleans)
        }),
        function("json_schema_errors", Utf8, |batch| {
            batch.map(0, CompiledSchema::new, |schema, row| schema.errors(row[1])).map(texts)
        }),
        function("xpath", DataType::new_list(Utf8, true), |batch| batch.xpath(to_list).map(lists)),
        function("xpath_exists", Boolean, |batch| {
            // As in PostgreSQL, a scalar result exists even if it is false.
            batch
                .xpath(|value| Ok(!matches!(value, Value::Nodeset(nodes) if nodes.size() == 0)))
                .map(booleans)
        }),
        function("xpath_string", Utf8, |batch| batch.xpath(|value| Ok(value.string())).map(texts)),
    ]
}

fn invoke(
    name: &str,
    kernel: Kernel,
    arguments: &[ColumnarValue],
) -> datafusion::common::Result<ColumnarValue> {
    let length = |it: &ColumnarValue| match it {
        ColumnarValue::Scalar(_) => None,
        ColumnarValue::Array(array) => Some(array.len()),
    };
    let columns = arguments.iter().map(|it| it.cast_to(&DataType::Utf8View, None)?.into_array(1));
    let (columns, rows) =
        (columns.collect::<datafusion::common::Result<_>>()?, arguments.iter().find_map(length));
    let array = stacker::grow(STACK_BYTES, || kernel(&Batch { columns, rows: rows.unwrap_or(1) }))
        .map_err(|error| {
            interruption().unwrap_or(DataFusionError::Execution(format!("{name}: {error}")))
        })?;
    match rows {
        Some(_) => Ok(ColumnarValue::Array(array)),
        None => ScalarValue::try_from_array(&array, 0).map(ColumnarValue::Scalar),
    }
}

/// The arguments of a call as string views. A constant is a column of one row.
struct Batch {
    columns: Vec<ArrayRef>,
    rows: usize,
}

impl Batch {
    /// Applies a function to each row without nulls. The argument at `position` is compiled whenever it changes.
    fn map<'a, C, T>(
        &'a self,
        position: usize,
        compile: impl Fn(&'a str) -> Result<C>,
        apply: impl Fn(&C, &[&'a str]) -> Result<Option<T>>,
    ) -> Result<Vec<Option<T>>> {
        let (mut cached, mut row) = (None, Vec::new());
        let evaluate = |index: usize| {
            check_interruption()?;
            row.clear();
            for column in &self.columns {
                let index = index.min(column.len() - 1);
                if column.is_null(index) {
                    return Ok(None);
                }
                row.push(column.as_string_view().value(index));
            }
            let entry = match cached.take() {
                Some((text, compiled)) if text == row[position] => (text, compiled),
                _ => (row[position], compile(row[position])?),
            };
            apply(&cached.insert(entry).1, &row)
        };
        (0..self.rows).map(evaluate).collect()
    }

    fn xpath<T>(&self, convert: fn(&Value) -> Result<T>) -> Result<Vec<Option<T>>> {
        self.map(0, CompiledXPath::new, |path, row| path.evaluate(&row[1..], convert).map(Some))
    }
}

fn function(name: &'static str, output: DataType, kernel: Kernel) -> ScalarUDF {
    let arguments_max = if name.starts_with("xpath") { 3 } else { 2 };
    // Each argument keeps its type of text. With a common type, a path beside a `jsonb` would be parsed as JSON.
    let text = Coercion::new_exact(TypeSignatureClass::Native(logical_string()));
    let signature = Signature::one_of(
        (2..=arguments_max)
            .map(|count| TypeSignature::Coercible(vec![text.clone(); count]))
            .collect(),
        Volatility::Immutable,
    );
    let body = Arc::new(move |arguments: &[ColumnarValue]| invoke(name, kernel, arguments));
    SimpleScalarUDF::new_with_signature(name, signature, output, body).into()
}

fn texts(values: Vec<Option<String>>) -> ArrayRef {
    Arc::new(StringArray::from(values))
}

fn booleans(values: Vec<Option<bool>>) -> ArrayRef {
    Arc::new(BooleanArray::from(values))
}

fn lists(values: Vec<Option<Vec<String>>>) -> ArrayRef {
    let mut builder = ListBuilder::new(StringBuilder::new());
    builder.extend(values.into_iter().map(|list| list.map(|items| items.into_iter().map(Some))));
    Arc::new(builder.finish())
}
