//! Finds the values that a statement converts to JSON, and the [parts](IrregularPart) of them that would get another JSON than they had.
//!
//! For a JSON function, the statement is planned again with these parts as [mixed text](super::TextParts). A statement that stores them causes a warning.

use std::collections::BTreeSet;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::logical_expr::{DdlStatement, Expr, ExprSchemable as _, LogicalPlan, lit};

use super::classes::{Scope, output_classes};
use super::lineage::{Origin, column_origins, origins};
use super::use_json_types;
use crate::function::bind;
use crate::json::functions::selected_names;
use crate::json::{IrregularPart, OTHER, Selector};
use crate::mixed::Classes;

const AMBIGUOUS: &str = "may have strings that look like other values, such as \"12\" or \"true\", so JSON gets all values as strings; for another type, cast them";
const RESHAPED: &str = "may have values that are only sometimes an object or a list, and the others are in `_other` or in a list of one";
const PARSED: &str = "may have strings that look like other values, such as \"12\" or \"true\", which JSON functions take for these values; pass the enclosing object and a path instead";

/// Returns whether a function converts the structs and lists among its arguments to JSON.
pub(super) fn takes_json(function: &str) -> bool {
    function.contains("json")
}

/// Returns whether a function converts arguments of any type to JSON. The other JSON functions parse text.
#[must_use]
pub fn builds_json(function: &str) -> bool {
    ["to_json", "json_build_", "jsonb_build_", "json_agg", "jsonb_agg", "$json_row"]
        .iter()
        .any(|it| function.contains(it))
}

/// A value that is converted to JSON.
struct Document {
    name: String,
    data_type: DataType,
    classes: Classes,
    origins: Vec<Origin>,
    /// Whether a function selects it from a struct, and depends on whether it is a string.
    is_typed_member: bool,
    /// Whether it is text that a function parses.
    is_parsed: bool,
}

impl Document {
    /// Returns the irregular parts of the value.
    fn parts(&self) -> impl Iterator<Item = (&Origin, &IrregularPart)> {
        self.origins.iter().flat_map(|origin| origin.irregular_parts().map(move |it| (origin, it)))
    }

    fn has_varying_part(&self) -> bool {
        self.parts().any(|(_, part)| part.is_varying)
    }
}

fn has_other(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => has_other(item.data_type()),
        DataType::Struct(all) => {
            all.iter().any(|it| it.name() == OTHER || has_other(it.data_type()))
        }
        _ => false,
    }
}

/// Visits every subexpression of a plan with its node.
pub(super) fn each_expression(
    plan: &LogicalPlan,
    visit: &mut dyn FnMut(&Expr, &LogicalPlan) -> Result<()>,
) -> Result<()> {
    let visited = plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            expr.apply(|it| visit(it, node).map(|()| TreeNodeRecursion::Continue))
        })
    });
    visited.map(drop)
}

/// Returns the documents of the JSON functions in a plan.
fn arguments(plan: &LogicalPlan) -> Result<Vec<Document>> {
    let mut documents = Vec::new();
    each_expression(plan, &mut |expr, node| {
        let Expr::ScalarFunction(function) = expr else { return Ok(()) };
        if !takes_json(function.name()) {
            return Ok(());
        }
        let scope = Scope::new(node.inputs());
        for value in &function.args {
            let Ok(mut data_type) = value.get_type(&scope.schema) else { continue };
            let is_nested = data_type.is_nested();
            let is_parsed = !is_nested && !builds_json(function.name());
            // With a path, text is expected to contain an encoded document.
            if is_parsed && function.args[1..].iter().any(|it| *it != lit("$")) {
                continue;
            }
            let (names, ignores_type) = selected_names(function, &data_type);
            let mut classes = scope.classes(value);
            for name in &names {
                let DataType::Struct(all) = &data_type else { break };
                data_type = all.find(name).map_or(DataType::Null, |it| it.1.data_type().clone());
                classes = classes.field(name);
            }
            if ignores_type && !data_type.is_nested() {
                continue;
            }
            let is_typed_member = !names.is_empty() && !ignores_type;
            let path: Vec<_> = names.into_iter().map(Selector::Field).collect();
            let name = value
                .try_as_col()
                .map_or_else(|| value.schema_name().to_string(), |it| it.name.clone());
            let origins = if is_nested { origins(plan, (value, node), &path)? } else { Vec::new() };
            documents.push(Document {
                name,
                data_type,
                classes,
                origins,
                is_typed_member,
                is_parsed,
            });
        }
        Ok(())
    })?;
    Ok(documents)
}

/// Returns the parts that must be text so that the JSON functions of a plan see the original values.
pub(super) fn json_parts(plan: &LogicalPlan) -> Result<Vec<Origin>> {
    let mut parts = Vec::new();
    let lacks_types =
        arguments(&use_json_types(plan.clone())?)?.iter().any(|it| it.classes.is_ambiguous());
    for document in arguments(plan)? {
        for (origin, IrregularPart { path, is_varying, is_ambiguous, .. }) in document.parts() {
            // The text of its parent also shows whether a value was a string.
            let needs_parent = *is_ambiguous
                && lacks_types
                && !origin.is_in_view
                && path.len() > 1
                && (*path != origin.path || document.is_typed_member);
            if needs_parent || *is_varying {
                parts.push(origin.at(&path[..path.len() - usize::from(needs_parent)]));
            }
        }
    }
    Ok(parts)
}

/// Binds the JSON functions of a node to the classes of their mixed arguments. A scan of Parquet replaces a partition column with
/// a literal, which has no metadata.
pub(super) fn bind_classes(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = super::input_schema(&node);
    super::rewrite_expressions(node, |expr| {
        let Expr::ScalarFunction(call) = &expr else { return Ok(expr) };
        if !takes_json(call.name()) {
            return Ok(expr);
        }
        let fields = call.args.iter().map(|it| Ok(it.to_field(&schema)?.1));
        let fields = fields.collect::<Result<Vec<_>>>()?;
        if !fields.iter().any(|it| Classes::of(it).has_keys()) {
            return Ok(expr);
        }
        bind(call, &schema, move |it| it.arg_fields.clone_from(&fields))
    })
}

/// Returns the warnings for the JSON functions of a plan.
pub(crate) fn function_warnings(plan: &LogicalPlan) -> Result<Vec<String>> {
    Ok(warnings(&arguments(plan)?))
}

/// Returns the warnings for writing the result of a query as JSON.
pub(crate) fn json_warnings(query: &LogicalPlan) -> Result<Vec<String>> {
    Ok(warnings(&columns(query)?))
}

/// Returns the warnings for a statement that stores the result of a query in a file or a temporary table, or for a query that is materialized.
pub(crate) fn storage_warnings(plan: &LogicalPlan, is_materialized: bool) -> Result<Vec<String>> {
    let query = match plan {
        LogicalPlan::Copy(it) if it.file_type.get_ext() == "json" => {
            return json_warnings(&it.input);
        }
        LogicalPlan::Copy(it) if it.file_type.get_ext() == "csv" => {
            let mut nested = columns(&it.input)?;
            nested.retain(|it| it.data_type.is_nested());
            return Ok(warnings(&nested));
        }
        LogicalPlan::Copy(it) => &it.input,
        LogicalPlan::Dml(it) => &it.input,
        LogicalPlan::Ddl(DdlStatement::CreateMemoryTable(it)) => &it.input,
        query if is_materialized => query,
        _ => return Ok(Vec::new()),
    };
    Ok(Vec::from_iter(warning(&columns(query)?, RESHAPED, Document::has_varying_part)))
}

fn columns(query: &LogicalPlan) -> Result<Vec<Document>> {
    let columns = query.schema().fields().iter().enumerate().map(|(index, field)| {
        Ok(Document {
            name: field.name().clone(),
            data_type: field.data_type().clone(),
            classes: output_classes(query, index),
            origins: column_origins(query, index)?,
            is_typed_member: false,
            is_parsed: false,
        })
    });
    columns.collect()
}

fn warnings(documents: &[Document]) -> Vec<String> {
    let all = [
        warning(documents, AMBIGUOUS, |it| it.classes.is_ambiguous() && !it.is_parsed),
        warning(documents, PARSED, |it| it.classes.is_ambiguous() && it.is_parsed),
        warning(documents, RESHAPED, |it| has_other(&it.data_type) || it.has_varying_part()),
    ];
    all.into_iter().flatten().collect()
}

fn warning(
    documents: &[Document],
    text: &str,
    is_affected: fn(&Document) -> bool,
) -> Option<String> {
    let affected = documents.iter().filter(|it| is_affected(it));
    let names: BTreeSet<_> = affected.map(|it| format!("`{}`", it.name)).collect();
    (!names.is_empty()).then(|| format!("{} {text}", Vec::from_iter(names).join(", ")))
}
