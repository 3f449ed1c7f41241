//! The functions on `json` and `jsonb`. Those whose names start with `$` implement casts, operators and aggregates.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, LargeBinaryArray, LargeBinaryBuilder, ListBuilder};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::logical_expr::{Expr, ScalarFunctionArgs, ScalarUDF};
use pyralog_documents::{Edit, Jsonb, elements, member};
use pyralog_engine::Function;

use super::argument::{Argument, quoted};
use super::{EQUALITY_KEY, rejected};
use crate::column_type::ColumnType::{self, Boolean, Bytea, Integer, Json, Text};
use crate::error::{Result, arrow, fail};

/// Computes the bytes of one result, which are cast to the function's type.
type Kernel = fn(&[Argument<'_>]) -> Result<Option<Vec<u8>>>;

/// The name, the least number of arguments, the result type and the kernel of each function. The result is null if an argument is
/// null, unless the function needs no argument.
const FUNCTIONS: [(&str, usize, ColumnType, Kernel); 34] = [
    ("$json", 1, Json, |it| text(it[0].document()?)),
    ("$jsonb", 1, ColumnType::Jsonb, |it| canonical(&it[0].parse()?)),
    (EQUALITY_KEY, 1, Text, |it| text(it[0].parse()?.equality_key().map_err(rejected)?)),
    ("$jsonb_order", 1, Bytea, |it| Ok(Some(it[0].parse()?.order_key()))),
    ("$json_get", 2, Json, |it| get(it, text)),
    ("$jsonb_get", 2, ColumnType::Jsonb, |it| get_from_jsonb(it, text)),
    ("$jsonb_get_text", 2, Text, |it| get_from_jsonb(it, content)),
    ("$json_get_text", 2, Text, |it| get(it, content)),
    ("$json_path", 2, Json, |it| follow(&it[0], &it[1].texts()?, text)),
    ("$jsonb_path", 2, ColumnType::Jsonb, |it| follow(&it[0], &it[1].texts()?, text)),
    ("$json_path_text", 2, Text, |it| follow(&it[0], &it[1].texts()?, content)),
    ("jsonb_extract_path", 2, ColumnType::Jsonb, |it| extract(it, text)),
    ("jsonb_extract_path_text", 2, Text, |it| extract(it, content)),
    ("jsonb_contains", 2, Boolean, |it| shown(&it[0].parse()?.contains(&it[1].parse()?))),
    ("jsonb_exists", 2, Boolean, |it| shown(&it[0].parse()?.has_key(it[1].text()?))),
    ("jsonb_exists_any", 2, Boolean, |it| shown(&has_keys(it)?.contains(&true))),
    ("jsonb_exists_all", 2, Boolean, |it| shown(&!has_keys(it)?.contains(&false))),
    ("jsonb_concat", 2, ColumnType::Jsonb, |it| canonical(&it[0].parse()?.concat(it[1].parse()?))),
    ("jsonb_delete", 2, ColumnType::Jsonb, delete),
    ("jsonb_delete_path", 2, ColumnType::Jsonb, |it| edit(it, Edit::Remove)),
    ("jsonb_set", 3, ColumnType::Jsonb, set),
    ("jsonb_strip_nulls", 1, ColumnType::Jsonb, strip_nulls),
    ("json_typeof", 1, Text, type_name),
    ("jsonb_typeof", 1, Text, type_name),
    ("jsonb_array_length", 1, Integer, length),
    ("to_json", 1, Json, |it| text(it[0].to_json())),
    ("row_to_json", 1, Json, |it| text(it[0].to_json())),
    ("to_jsonb", 1, ColumnType::Jsonb, |it| reparsed(&it[0].to_json())),
    ("json_build_array", 0, Json, |it| text(array(it))),
    ("jsonb_build_array", 0, ColumnType::Jsonb, |it| reparsed(&array(it))),
    ("json_build_object", 0, Json, |it| text(object(it, " : ", ", ")?)),
    ("jsonb_build_object", 0, ColumnType::Jsonb, |it| reparsed(&object(it, ":", ",")?)),
    ("$json_row", 0, Json, |it| text(object(it, ":", ",")?)),
    ("$json_agg", 2, Json, aggregate),
];

pub(super) fn all() -> impl Iterator<Item = ScalarUDF> {
    let casts = [array_cast("$json_array", "$json"), array_cast("$jsonb_array", "$jsonb")];
    (0..FUNCTIONS.len()).map(function).chain(casts)
}

/// Returns the function that converts each element of an array like the function `element`.
fn array_cast(name: &'static str, element: &str) -> ScalarUDF {
    let (_, _, output, kernel) = FUNCTIONS[position(element)];
    let items = output.field(name, &Arc::default()).data_type().clone();
    let result = Field::new(name, DataType::new_list(items, true), true);
    let convert = move |call: &ScalarFunctionArgs| {
        let column = call.args[0].to_array(call.number_rows)?;
        let mut lists = ListBuilder::new(LargeBinaryBuilder::new());
        for row in 0..column.len() {
            let array = Argument::read(&call.arg_fields[0], &*column, row)?;
            for text in if array.is_null() { Vec::new() } else { array.texts()? } {
                let json = text.map(|it| kernel(&[Argument::Text(it.into())])).transpose()?;
                lists.values().append_option(json.flatten());
            }
            lists.append(!array.is_null());
        }
        let texts = cast(&lists.finish(), &DataType::new_list(DataType::LargeUtf8, true));
        cast(&texts.map_err(arrow)?, call.return_type()).map_err(arrow)
    };
    Function::new(name, result, convert).into()
}

fn position(name: &str) -> usize {
    FUNCTIONS.iter().position(|it| it.0 == name).expect("the function is listed")
}

fn function(index: usize) -> ScalarUDF {
    let (name, arguments_min, output, kernel) = FUNCTIONS[index];
    let result = output.field(name, &Arc::default());
    let function = Function::new(name, result, move |call| evaluate(call, arguments_min, kernel));
    function.with_arguments_min(arguments_min).into()
}

pub(super) fn exists(name: &str) -> bool {
    FUNCTIONS.iter().any(|it| it.0 == name)
}

pub(super) fn returns_json(name: &str) -> bool {
    FUNCTIONS.iter().any(|it| it.0 == name && it.2 == Json)
}

pub(super) fn call(name: &str, arguments: Vec<Expr>) -> Expr {
    function(position(name)).call(arguments)
}

fn evaluate(call: &ScalarFunctionArgs, arguments_min: usize, kernel: Kernel) -> Result<ArrayRef> {
    // A constant is a column of one row.
    let columns = call.args.iter().map(|it| it.to_array(1));
    let columns = columns.collect::<datafusion::common::Result<Vec<_>>>()?;
    let results = (0..call.number_rows).map(|row| {
        let read = |(it, field): (_, &FieldRef)| {
            let column: &ArrayRef = it;
            Argument::read(field, &**column, row.min(column.len() - 1))
        };
        let arguments =
            columns.iter().zip(&call.arg_fields).map(read).collect::<Result<Vec<_>>>()?;
        if arguments_min > 0 && arguments.iter().any(Argument::is_null) {
            Ok(None)
        } else {
            kernel(&arguments)
        }
    });
    let mut results: ArrayRef = Arc::new(results.collect::<Result<LargeBinaryArray>>()?);
    if !call.return_type().is_binary() {
        results = cast(&results, &DataType::LargeUtf8).map_err(arrow)?;
    }
    cast(&results, call.return_type()).map_err(arrow)
}

type Bytes = Result<Option<Vec<u8>>>;

#[expect(clippy::unnecessary_wraps, reason = "it is the result of a kernel")]
fn text(value: impl Into<String>) -> Bytes {
    Ok(Some(value.into().into_bytes()))
}

fn shown(value: &impl ToString) -> Bytes {
    text(value.to_string())
}

fn canonical(value: &Jsonb) -> Bytes {
    text(value.to_text().map_err(rejected)?)
}

fn reparsed(json: &str) -> Bytes {
    canonical(&Jsonb::parse(json).map_err(rejected)?)
}

/// Returns the content of a string, null for a JSON null, and the text of any other value.
#[expect(clippy::unnecessary_wraps, reason = "it is the result of a kernel")]
fn content(json: String) -> Bytes {
    Ok((json != "null").then(|| serde_json::from_str::<String>(&json).unwrap_or(json).into_bytes()))
}

fn get(arguments: &[Argument<'_>], convert: fn(String) -> Bytes) -> Bytes {
    if let Argument::Json(step) = &arguments[1] {
        return Err(fail(
            "42883",
            format!("a JSON key or index must be text or an integer, not {step}"),
        ));
    }
    let (document, step) = (arguments[0].document()?, arguments[1].text()?);
    let is_array = document.trim_start().starts_with('[');
    let found = member(&document, step)
        .filter(|_| is_array == matches!(arguments[1], Argument::Integer(_)));
    found.map_or(Ok(None), |it| convert(it.to_owned()))
}

/// A `jsonb` scalar behaves like an array with one element.
fn get_from_jsonb(arguments: &[Argument<'_>], convert: fn(String) -> Bytes) -> Bytes {
    match arguments {
        [Argument::Json(scalar), Argument::Integer(index)]
            if !scalar.starts_with(['[', '{']) && matches!(&**index, "0" | "-1") =>
        {
            convert(scalar.to_string())
        }
        _ => get(arguments, convert),
    }
}

fn follow(document: &Argument<'_>, path: &[Option<String>], convert: fn(String) -> Bytes) -> Bytes {
    let document = document.document()?;
    let found =
        path.iter().try_fold(document.trim(), |parent, step| member(parent, step.as_ref()?));
    found.map_or(Ok(None), |it| convert(it.to_owned()))
}

fn extract(arguments: &[Argument<'_>], convert: fn(String) -> Bytes) -> Bytes {
    let path = arguments[1..].iter().map(|it| Ok(Some(it.text()?.to_owned())));
    let document = Argument::Json(arguments[0].parse()?.to_text().map_err(rejected)?.into());
    follow(&document, &path.collect::<Result<Vec<_>>>()?, convert)
}

fn has_keys(arguments: &[Argument<'_>]) -> Result<Vec<bool>> {
    let document = arguments[0].parse()?;
    Ok(arguments[1].texts()?.iter().flatten().map(|key| document.has_key(key)).collect())
}

fn delete(arguments: &[Argument<'_>]) -> Bytes {
    let mut document = arguments[0].parse()?;
    let deleted = match (&arguments[1], &document) {
        (Argument::Integer(index), Jsonb::Array(_)) => document.edit(&[index], Edit::Remove),
        (Argument::Integer(_), _) => {
            return Err(fail("22023", "only an array has an element with an index"));
        }
        (Argument::Json(_), _) => {
            return Err(fail("42883", "only a key or an index can be subtracted from jsonb"));
        }
        (keys @ Argument::List(_), _) => {
            keys.texts()?.iter().flatten().try_for_each(|key| document.remove_key(key))
        }
        (key, _) => document.remove_key(key.text()?),
    };
    deleted.map_err(rejected).and_then(|()| canonical(&document))
}

fn set(arguments: &[Argument<'_>]) -> Bytes {
    let creates = match arguments.get(3).map(Argument::text).transpose()? {
        None | Some("true" | "t") => true,
        Some("false" | "f") => false,
        Some(other) => {
            return Err(fail("22P02", format!("invalid input for type boolean: {other:?}")));
        }
    };
    edit(arguments, if creates { Edit::Set } else { Edit::Replace }(arguments[2].parse()?))
}

fn edit(arguments: &[Argument<'_>], edit: Edit) -> Bytes {
    let (mut document, path) = (arguments[0].parse()?, arguments[1].texts()?);
    if !matches!(document, Jsonb::Array(_) | Jsonb::Object(_)) {
        return Err(fail("22023", "a scalar has no path to change"));
    }
    let path: Option<Vec<&str>> = path.iter().map(Option::as_deref).collect();
    document
        .edit(&path.ok_or_else(|| fail("22004", "a path cannot contain null"))?, edit)
        .map_err(rejected)?;
    canonical(&document)
}

fn strip_nulls(arguments: &[Argument<'_>]) -> Bytes {
    let mut document = arguments[0].parse()?;
    document.strip_nulls();
    canonical(&document)
}

fn type_name(arguments: &[Argument<'_>]) -> Bytes {
    text(match arguments[0].document()?.trim_start().bytes().next() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b'n') => "null",
        Some(b't' | b'f') => "boolean",
        _ => "number",
    })
}

fn length(arguments: &[Argument<'_>]) -> Bytes {
    let document = arguments[0].document()?;
    shown(&elements(&document).ok_or_else(|| fail("22023", "only an array has a length"))?.len())
}

fn array(items: &[Argument<'_>]) -> String {
    format!("[{}]", items.iter().map(Argument::to_json).collect::<Vec<_>>().join(", "))
}

fn object(arguments: &[Argument<'_>], colon: &str, comma: &str) -> Result<String> {
    let members = arguments.chunks(2).map(|pair| match pair {
        [key, value] => Ok([&quoted(key.text()?), colon, &value.to_json()].concat()),
        _ => Err(fail("22023", "an object needs an even number of arguments")),
    });
    Ok(format!("{{{}}}", members.collect::<Result<Vec<_>>>()?.join(comma)))
}

/// Joins a list of JSON texts. The second argument is `all`, `distinct`, or `sorted` for `DISTINCT` without `ORDER BY`.
fn aggregate(arguments: &[Argument<'_>]) -> Bytes {
    let (mut items, mode) = (arguments[0].texts()?, arguments[1].text()?);
    if mode != "all" {
        let key = |item: &Option<String>| {
            let parsed = item.as_deref().map(Jsonb::parse).transpose().map_err(rejected)?;
            Result::Ok((item.is_none(), parsed.as_ref().map(Jsonb::order_key)))
        };
        let mut keyed =
            items.into_iter().map(|it| Ok((key(&it)?, it))).collect::<Result<Vec<_>>>()?;
        let mut seen = BTreeSet::new();
        keyed.retain(|it| seen.insert(it.0.clone()));
        if mode == "sorted" {
            keyed.sort();
        }
        items = keyed.into_iter().map(|it| it.1).collect();
    }
    let items: Vec<_> = items.iter().map(|it| it.as_deref().unwrap_or("null")).collect();
    text(format!("[{}]", items.join(", ")))
}
