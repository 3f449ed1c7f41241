//! SQL functions and operators that read JSON text, or a struct or list as if it were JSON text.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{Array as _, ArrayRef, AsArray as _, StringViewArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Column, DFSchema, Result, TableReference, exec_datafusion_err, plan_err};
use datafusion::functions::core::expr_fn::get_field;
use datafusion::functions_nested::expr_fn::{array_element, map_extract};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawBinaryExpr, RawFieldAccessExpr,
};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable as _, GetFieldAccess, ReturnFieldArgs, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility, lit,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;
use serde::de::IgnoredAny;

use super::cursor::{Cursor, Text, text_of};
use super::kind::{Kind, OTHER};
use super::literal::{is_json_text, mixed_document};
use super::nested_json;
use crate::computed::counted;
use crate::mixed::{TextClass, is_mixed};

/// The result that a function derives from the value at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Output {
    /// The JSON text.
    Json,
    /// The content of a string, or the JSON text of another value.
    Text,
    /// The same as `Text`, but compared like a field.
    Field,
    /// The same as `Text`, but null for an object or a list.
    Scalar,
    Integer,
    Float,
    Boolean,
    Type,
    Length,
    Exists,
}

const FUNCTIONS: [(&str, Output); 12] = [
    ("json_extract", Output::Json),
    ("json_extract_string", Output::Text),
    ("json_extract_path_text", Output::Text),
    ("json_get_str", Output::Text),
    ("json_get", Output::Field),
    ("json_value", Output::Scalar),
    ("json_get_int", Output::Integer),
    ("json_get_float", Output::Float),
    ("json_get_bool", Output::Boolean),
    ("json_type", Output::Type),
    ("json_array_length", Output::Length),
    ("json_exists", Output::Exists),
];

pub(crate) fn all() -> impl Iterator<Item = ScalarUDF> {
    FUNCTIONS.into_iter().map(|(name, output)| {
        let has_pointers = !name.starts_with("json_get") && name != "json_extract_path_text";
        JsonFunction { has_pointers, ..JsonFunction::new(name, output) }.into()
    })
}

/// Returns the functions without JSON pointers, which operators such as `->` call.
pub(crate) fn operators() -> impl Iterator<Item = ScalarUDF> {
    FUNCTIONS.into_iter().map(|(name, output)| JsonFunction::new(name, output).into())
}

fn call(name: &str, document: Expr, step: Expr) -> Expr {
    let (name, output) =
        FUNCTIONS.into_iter().find(|it| it.0 == name).expect("the function is listed");
    ScalarUDF::from(JsonFunction::new(name, output)).call(vec![document, step])
}

/// Returns the JSON text of the value that `json_get` selects with these arguments.
pub(crate) fn selected_json(arguments: Vec<Expr>) -> Expr {
    ScalarUDF::from(JsonFunction::new("$json_get", Output::Json)).call(arguments)
}

/// A step of a path.
#[derive(Debug, PartialEq, Eq)]
enum Step<'p> {
    Name(&'p str),
    /// A position in a list, from 0. A negative position counts from the end.
    Index(i64),
}

/// Parses a path such as `$.a."b.c"[0]`, without its `$`.
fn parse_path(mut rest: &str) -> Option<Vec<Step<'_>>> {
    let mut steps = Vec::new();
    while !rest.is_empty() {
        let (step, after) = if let Some(quoted) = rest.strip_prefix(".\"") {
            quoted.split_once('"').map(|(name, after)| (Step::Name(name), after))?
        } else if let Some(named) = rest.strip_prefix('.') {
            let (name, after) = named.split_at(named.find(['.', '[']).unwrap_or(named.len()));
            (!matches!(name, "" | "*")).then_some((Step::Name(name), after))?
        } else {
            let (index, after) = rest.strip_prefix('[')?.split_once(']')?;
            (Step::Index(index.trim_start_matches('#').parse().ok()?), after)
        };
        steps.push(step);
        rest = after;
    }
    Some(steps)
}

/// Returns the fields of nested structs that a call selects from a document of this type, as far as its path is known. Also returns
/// whether the result is the text of the last one, for which its JSON type does not matter.
pub(crate) fn selected_names(
    call: &ScalarFunction,
    mut document: &DataType,
) -> (Vec<String>, bool) {
    let (Some(function), [_, Expr::Literal(path, _)]) =
        (call.func.inner().downcast_ref::<JsonFunction>(), &call.args[..])
    else {
        return (Vec::new(), false);
    };
    let steps = path.try_as_str().flatten().and_then(|path| match path.split_at_checked(1)? {
        ("$", rest) if function.has_paths() => parse_path(rest),
        ("/", _) => None,
        _ => Some(vec![Step::Name(path)]),
    });
    let (steps, mut names) = (steps.unwrap_or_default(), Vec::new());
    for step in &steps {
        let (Step::Name(name), DataType::Struct(all)) = (step, document) else { break };
        // A string may contain an encoded document.
        if all.find(OTHER).is_some_and(|it| it.1.data_type().is_string()) {
            break;
        }
        document = all.find(name).map_or(&DataType::Null, |it| it.1.data_type());
        names.push((*name).to_owned());
    }
    let is_text = matches!(function.output, Output::Text | Output::Field);
    let is_complete = !names.is_empty() && names.len() == steps.len();
    (names, is_text && is_complete)
}

fn elements(list: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut cursor, mut is_first, mut elements) = (Cursor::new(list), true, Vec::new());
    cursor.take(b'[').then_some(())?;
    while cursor.item(&mut is_first).ok()? {
        elements.push(cursor.raw().ok()?);
    }
    Some(elements)
}

/// Returns the JSON text of a field or an element of `value`.
fn select<'v>(value: &'v [u8], step: &Step<'_>) -> Option<&'v [u8]> {
    match *step {
        Step::Index(index) => {
            let elements = elements(value)?;
            let start = if index < 0 { i64::try_from(elements.len()).ok()? } else { 0 };
            elements.get(usize::try_from(start + index).ok()?).copied()
        }
        Step::Name(wanted) => {
            let (mut cursor, mut is_first) = (Cursor::new(value), true);
            cursor.take(b'{').then_some(())?;
            loop {
                let (name, value) = (cursor.field(&mut is_first).ok()??, cursor.raw().ok()?);
                if name.is(wanted) {
                    return Some(value);
                }
            }
        }
    }
}

/// Returns the JSON text at a JSON Pointer (RFC 6901), such as `/a/0`.
fn select_pointer<'v>(value: &'v [u8], pointer: &str) -> Option<&'v [u8]> {
    let mut tokens = pointer.split('/');
    tokens.next().filter(|it| it.is_empty())?;
    tokens.try_fold(value, |value, token| {
        let name = token.replace("~1", "/").replace("~0", "~");
        let index = token.parse::<u32>().ok().filter(|it| it.to_string() == token);
        select(value, &Step::Name(&name)).or_else(|| select(value, &Step::Index(index?.into())))
    })
}

impl Output {
    /// Returns the result as text, from which it is cast to [`Self::data_type`].
    fn of(self, value: Option<&[u8]>) -> Option<Cow<'_, str>> {
        if self == Self::Exists {
            return Some(value.is_some().to_string().into());
        }
        let value = value?.trim_ascii();
        let type_name = match (value.first()?, Kind::of_token(value)) {
            (b'{', _) => "object",
            (b'[', _) => "array",
            (_, Kind::Null) => "null",
            (_, Kind::Bool) => "boolean",
            (_, Kind::Small | Kind::Int | Kind::Whole | Kind::Float) => "number",
            _ => "string",
        };
        match (self, type_name) {
            (Self::Type, name) => Some(name.into()),
            (Self::Json, _) | (Self::Boolean, "boolean") => Some(text_of(value)),
            (Self::Length, "array") => Some(elements(value)?.len().to_string().into()),
            (Self::Length, _) => {
                serde_json::from_slice::<IgnoredAny>(value).ok().map(|_| "0".into())
            }
            (_, "null") | (Self::Boolean, _) | (Self::Scalar, "object" | "array") => None,
            _ => Some(Cursor::new(value).text().map_or_else(|_| text_of(value), Text::decoded)),
        }
    }

    fn data_type(self) -> DataType {
        match self {
            Self::Integer | Self::Length => DataType::Int64,
            Self::Float => DataType::Float64,
            Self::Boolean | Self::Exists => DataType::Boolean,
            _ => DataType::Utf8View,
        }
    }
}

/// A function whose arguments are a document and the parts of a path: names, positions, or text that starts with `$`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct JsonFunction {
    name: &'static str,
    output: Output,
    /// Whether the only argument of a path can be a JSON Pointer. For an operator it is a name, as in `PostgreSQL`.
    has_pointers: bool,
    signature: Signature,
}

impl JsonFunction {
    fn new(name: &'static str, output: Output) -> Self {
        let signature = Signature::variadic_any(Volatility::Immutable);
        Self { name, output, has_pointers: false, signature }
    }

    /// Returns whether an argument that starts with `$` is a path instead of a name.
    fn has_paths(&self) -> bool {
        !self.name.ends_with("json_get")
    }

    /// Follows one argument of the path.
    fn follow<'v>(&self, value: &'v [u8], part: &str, is_index: bool) -> Result<Option<&'v [u8]>> {
        let steps = match part.strip_prefix('$').filter(|_| self.has_paths()) {
            Some(path) => parse_path(path).ok_or_else(|| {
                exec_datafusion_err!(
                    "invalid JSON path {part}\na path has names and positions, as in $.a.\"b.c\"[0]"
                )
            })?,
            None if is_index
                || self.name == "json_extract_path_text"
                    && value.trim_ascii_start().starts_with(b"[") =>
            {
                return Ok(part.parse().ok().and_then(|it| select(value, &Step::Index(it))));
            }
            None => return Ok(select(value, &Step::Name(part))),
        };
        Ok(steps.iter().try_fold(value, select))
    }

    fn compute(&self, call: &ScalarFunctionArgs) -> Result<ColumnarValue> {
        let columns = call.args.iter().zip(&call.arg_fields);
        let columns = columns.map(|(it, field)| as_text(field, &it.to_array(call.number_rows)?));
        let mut columns = columns.collect::<Result<Vec<_>>>()?;
        let is_mixed = is_mixed(&call.arg_fields[0]);
        if is_mixed {
            columns[0] = columns[0].iter().map(|it| it.map(mixed_document)).collect();
        }
        let results = (0..call.number_rows).map(|row| {
            if columns.iter().any(|column| column.is_null(row)) {
                return Ok(None);
            }
            let document = columns[0].value(row);
            let mut value = Some(document.as_bytes());
            for (parts, field) in columns.iter().zip(&call.arg_fields).skip(1) {
                let Some(parent) = value else { break };
                value = self.follow(parent, parts.value(row), field.data_type().is_integer())?;
                if value.is_none() && self.has_pointers && columns.len() == 2 {
                    value = select_pointer(parent, parts.value(row));
                }
            }
            Ok(self.output.of(value.filter(|_| is_mixed || is_json_text(document))))
        });
        let results: StringViewArray = results.collect::<Result<_>>()?;
        Ok(ColumnarValue::Array(cast(&results, &self.output.data_type())?))
    }
}

/// Returns the values of a column as text, with structs and lists as JSON.
fn as_text(field: &FieldRef, column: &ArrayRef) -> Result<StringViewArray> {
    let texts = if column.data_type().is_nested() {
        cast(&nested_json(field, column)?, &DataType::Utf8View)
    } else {
        cast(column, &DataType::Utf8View)
    };
    Ok(texts?.as_string_view().clone())
}

impl ScalarUDFImpl for JsonFunction {
    fn name(&self) -> &'static str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.output.data_type())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        if call.arg_fields.is_empty() {
            return plan_err!("{} needs a JSON document", self.name);
        }
        let class = match self.output {
            Output::Field => TextClass::Ambiguous,
            Output::Json => TextClass::Json,
            _ => TextClass::Plain,
        };
        Ok(Arc::new(class.mark(Field::new(self.name, self.output.data_type(), true))))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        counted(self, call, &|call| self.compute(&call))
    }
}

/// Returns whether a type is a map in which `get_field` cannot find a key. That must be a constant of the type of the map's keys.
fn needs_lookup(data_type: &DataType, key: &Expr) -> bool {
    let DataType::Map(entries, _) = data_type else { return false };
    let DataType::Struct(pair) = entries.data_type() else { return false };
    key.as_literal().is_none_or(|it| it.data_type() != *pair[0].data_type())
}

fn look_up(map: Expr, key: Expr) -> Expr {
    array_element(map_extract(map, key), lit(1_i64))
}

/// Rejects `_other` of a field that has become mixed text, which would always be null.
fn check_member(text: &Field, name: &str) -> Result<()> {
    if name == OTHER && is_mixed(text) {
        return plan_err!(
            "`{}` is mixed text in this statement, so it has no `{OTHER}`",
            text.name()
        );
    }
    Ok(())
}

/// Plans `->` and `->>`, and the selection of a field from a text column.
#[derive(Debug)]
pub(crate) struct JsonPlanner;

impl ExprPlanner for JsonPlanner {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        _: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let function = match expr.op {
            BinaryOperator::Arrow => "json_extract",
            BinaryOperator::LongArrow => "json_extract_string",
            _ => return Ok(PlannerResult::Original(expr)),
        };
        Ok(PlannerResult::Planned(call(function, expr.left, expr.right)))
    }

    fn plan_field_access(
        &self,
        mut access: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        // The length of a list is unsigned, and its sum with another integer is a decimal.
        if let GetFieldAccess::ListIndex { key } = &mut access.field_access
            && matches!(key.get_type(schema), Ok(DataType::UInt64 | DataType::Decimal128(_, 0)))
            && access.expr.get_type(schema).is_ok_and(|it| it.is_list())
        {
            **key = datafusion::logical_expr::cast(std::mem::take(&mut **key), DataType::Int64);
        }
        Ok(match &access.field_access {
            GetFieldAccess::NamedStructField { name }
                if let Ok((_, text)) = access.expr.to_field(schema)
                    && text.data_type().is_string() =>
            {
                check_member(&text, name.try_as_str().flatten().unwrap_or_default())?;
                PlannerResult::Planned(call("json_get", access.expr, lit(name.clone())))
            }
            GetFieldAccess::NamedStructField { name }
                if let Ok(own) = access.expr.get_type(schema)
                    && needs_lookup(&own, &lit(name.clone())) =>
            {
                PlannerResult::Planned(look_up(access.expr, lit(name.clone())))
            }
            GetFieldAccess::ListIndex { key }
                if let Ok(own) = access.expr.get_type(schema)
                    && needs_lookup(&own, key) =>
            {
                PlannerResult::Planned(look_up(access.expr, (**key).clone()))
            }
            _ => PlannerResult::Original(access),
        })
    }

    fn plan_compound_identifier(
        &self,
        field: &Field,
        table: Option<&TableReference>,
        names: &[String],
    ) -> Result<PlannerResult<Vec<Expr>>> {
        // The name may be a misspelled column of the table, which must not give null.
        if field.data_type().is_string()
            && table.is_some_and(|it| it.table().eq_ignore_ascii_case(field.name()))
        {
            return Ok(PlannerResult::Original(Vec::new()));
        }
        let (mut expr, mut part) =
            (Expr::from(Column::new(table.cloned(), field.name())), Some(field));
        for name in names {
            let data_type = part.map_or(&DataType::Null, Field::data_type);
            expr = if let Some(text) = part.filter(|_| data_type.is_string()) {
                check_member(text, name)?;
                call("json_get", expr, lit(name))
            } else if needs_lookup(data_type, &lit(name)) {
                look_up(expr, lit(name))
            } else {
                get_field(expr, name.as_str())
            };
            part = match data_type {
                DataType::Struct(all) => all.find(name).map(|it| &**it.1),
                DataType::Map(..) => None,
                _ => part,
            };
        }
        Ok(PlannerResult::Planned(expr))
    }
}
