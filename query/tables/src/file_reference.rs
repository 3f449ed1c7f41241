//! The SQL functions that create file references and read their content.
//!
//! They are volatile, so that neither a plan nor an index keeps a result after the file has changed.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, BinaryArray, StringArray};
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::{ScalarUDF, Volatility};
use pyralog_engine::session::Session;
use pyralog_engine::{FileReference, Function, ReferencedFiles, tensors};
use pyralog_tensor::TensorType;

use crate::column_type::ColumnType;
use crate::error::{Result, fail};
use crate::json::{self, JSONB};

/// The names of the functions.
pub(crate) const NAMES: [&str; 3] = ["file_reference", "file_content", "file_tensor"];

/// The texts of the arguments of each row, or `None` if one of them is null.
type Rows<'a> = [Option<Vec<&'a str>>];

/// Returns the functions, with the roots and the limits of a session.
pub(crate) fn functions(session: &Session) -> [ScalarUDF; 3] {
    type Body = fn(&ReferencedFiles, &MemoryReservation, &Rows<'_>) -> Result<ArrayRef>;
    let define = |name: &str, result: Field, body: Body| {
        let files = ReferencedFiles::of(session);
        let function = Function::new(name, result, move |call| {
            let columns = call
                .args
                .iter()
                .map(|it| Ok(it.cast_to(&DataType::Utf8, None)?.into_array(call.number_rows)?));
            let columns = columns.collect::<Result<Vec<_>>>()?;
            let mut texts: Vec<_> = columns.iter().map(|it| it.as_string::<i32>().iter()).collect();
            let mut row = |_| {
                texts
                    .iter_mut()
                    .map(|it| it.next().flatten())
                    .collect::<Vec<_>>()
                    .into_iter()
                    .collect()
            };
            let (files, memory) = files.restarted();
            body(&files, &memory, &(0..call.number_rows).map(&mut row).collect::<Vec<_>>())
        });
        function.with_arguments_min(1).with_volatility(Volatility::Volatile).into()
    };
    let field = |it: ColumnType| it.field("", &Arc::from("UTC"));
    [
        define(NAMES[0], Field::new("", JSONB, true), references),
        define(NAMES[1], field(ColumnType::Bytea), contents),
        define(NAMES[2], field(ColumnType::Tensor(TensorType::ANY)), file_tensors),
    ]
}

fn references(files: &ReferencedFiles, _: &MemoryReservation, rows: &Rows<'_>) -> Result<ArrayRef> {
    let number = |text: &str| {
        text.parse().map_err(|_| {
            fail(
                "22023",
                format!("an offset or a length must be an integer of at least 0, not {text:.100}"),
            )
        })
    };
    let texts = map(rows, |arguments| match *arguments {
        [location] => Ok(files.reference(location, None)?.to_json()),
        [location, offset, length] => {
            Ok(files.reference(location, Some([number(offset)?, number(length)?]))?.to_json())
        }
        _ => Err(fail(
            "42883",
            "file_reference takes a location, and optionally an offset and a length",
        )),
    });
    json::canonical(&(Arc::new(texts.collect::<Result<StringArray>>()?) as ArrayRef))
}

fn contents(
    files: &ReferencedFiles,
    memory: &MemoryReservation,
    rows: &Rows<'_>,
) -> Result<ArrayRef> {
    let contents = map(rows, |arguments| match *arguments {
        [reference] => files.content(&FileReference::parse(reference)?, memory),
        _ => Err(fail("42883", "file_content takes one file reference")),
    });
    Ok(Arc::new(contents.collect::<Result<BinaryArray>>()?))
}

fn file_tensors(
    files: &ReferencedFiles,
    memory: &MemoryReservation,
    rows: &Rows<'_>,
) -> Result<ArrayRef> {
    let values = map(rows, |arguments| match *arguments {
        [reference, name] => files.tensor(&FileReference::parse(reference)?, name, memory),
        _ => Err(fail("42883", "file_tensor takes a file reference and the name of a tensor")),
    });
    tensors::collect(TensorType::ANY, values)
}

fn map<T>(
    rows: &Rows<'_>,
    compute: impl Fn(&[&str]) -> Result<T>,
) -> impl Iterator<Item = Result<Option<T>>> {
    rows.iter().map(move |it| it.as_deref().map(&compute).transpose())
}
