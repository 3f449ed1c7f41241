//! Finds the parts of tables that must be mixed text, because a statement converts them to JSON or to text.
//!
//! As structs and lists, these parts would show `_other` and lists of one instead of the original values.

use std::collections::{BTreeMap, BTreeSet};

use datafusion::common::{DFSchema, DataFusionError, Result, ScalarValue, TableReference};
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan};
use serde::de::IgnoredAny;

use super::documents::{each_expression, json_parts, takes_json};
use super::input_schema;
use super::lineage::{Origin, nested_operands, origins};
use crate::arguments::index;
use crate::error::{StructureConflict, external};
use crate::json::Selector;
use crate::origin::call;
use crate::table::RecordTable;

/// The function that counts the characters of text and the items of a list.
const LENGTH: &str = "character_length";

/// The functions that convert a value like a cast.
const CONVERSIONS: &str = "as_text arrow_cast arrow_try_cast cast_to_type try_cast_to_type";

const MEASURED: &str = "is only sometimes a list, so length counts its characters; cast it to TEXT, or count its items with cardinality";
const COMPARED: &str = "is compared as text with a parameter that looks like an array; to compare lists, cast the parameter, as in $1::TEXT[]";

#[derive(Default)]
pub(crate) struct TextParts {
    tables: BTreeMap<TableReference, (RecordTable, BTreeSet<Vec<Selector>>)>,
    /// The warnings for the uses that may have been meant for a list.
    pub(crate) warnings: Vec<String>,
}

impl TextParts {
    /// Returns the parts for a plan, if there are any. Only the `analyzed` plan shows implicit conversions.
    ///
    /// Fails for a part within a materialized view, because that view must be planned again.
    pub(crate) fn of(
        plan: &LogicalPlan,
        analyzed: Option<&LogicalPlan>,
        parameters: &[ScalarValue],
    ) -> Result<Option<Self>> {
        let (mut found, measured) = (json_parts(plan)?, measured_parts(plan)?);
        let compared = compared_parts(plan, parameters)?;
        for plan in [Some(plan), analyzed].into_iter().flatten() {
            found.extend(converted_parts(plan)?);
        }
        let warnings = [
            warning(&measured, MEASURED),
            warning(&compared, COMPARED).filter(|_| parameters.iter().any(is_array_text)),
        ];
        let mut parts =
            Self { warnings: warnings.into_iter().flatten().collect(), ..Self::default() };
        for part in found.into_iter().chain(measured).chain(compared) {
            if part.is_in_view {
                return Err(external(StructureConflict { parts: names([&part.path]) }));
            }
            let new = || (part.table().clone(), BTreeSet::new());
            parts.tables.entry(part.name.clone()).or_insert_with(new).1.insert(part.path);
        }
        Ok(Some(parts).filter(|it| !it.tables.is_empty()))
    }

    /// Fails if a plan selects from one of the parts or computes with it, because text could give another result.
    pub(crate) fn check(&self, plan: &LogicalPlan) -> Result<()> {
        each_expression(plan, &mut |expr, node| {
            for origin in structures_used(plan, expr, node)? {
                let mut paths = self.tables.get(&origin.name).into_iter().flat_map(|it| &it.1);
                if let Some(path) = paths.find(|it| origin.path.starts_with(it)) {
                    return Err(external(StructureConflict { parts: names([path]) }));
                }
            }
            Ok(())
        })
    }

    /// Returns the tables in which the parts are text.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (&TableReference, RecordTable)> {
        self.tables.iter().map(|(name, (table, paths))| (name, table.clone().with_text(paths)))
    }

    /// Returns the error for a statement that cannot be planned with these tables.
    pub(crate) fn conflict(&self) -> DataFusionError {
        external(StructureConflict { parts: names(self.tables.values().flat_map(|it| &it.1)) })
    }
}

fn warning(parts: &[Origin], text: &str) -> Option<String> {
    let paths: BTreeSet<_> = parts.iter().map(|it| &it.path).collect();
    (!paths.is_empty()).then(|| format!("{} {text}", names(paths)))
}

/// Returns whether a value is text such as `{a,b}`, which some drivers send without a type for a list.
fn is_array_text(value: &ScalarValue) -> bool {
    value.try_as_str().flatten().is_some_and(|it| {
        it.starts_with('{') && it.ends_with('}') && serde_json::from_str::<IgnoredAny>(it).is_err()
    })
}

/// Returns whether an expression is a conversion whose result is not a struct or a list.
fn is_conversion(expr: &Expr, schema: &DFSchema) -> bool {
    let converts = matches!(expr, Expr::Cast(_) | Expr::TryCast(_))
        || CONVERSIONS.split(' ').any(|it| it == call(expr).0);
    converts && expr.get_type(schema).is_ok_and(|it| !it.is_nested())
}

/// Returns the varying parts within the values that a plan converts to text or to another scalar type.
fn converted_parts(plan: &LogicalPlan) -> Result<Vec<Origin>> {
    let mut parts = Vec::new();
    each_expression(plan, &mut |expr, node| {
        let schema = input_schema(node);
        if is_conversion(expr, &schema) {
            for origin in operand_origins(plan, (expr, node), &schema)? {
                let varying = origin.irregular_parts().filter(|it| it.is_varying);
                parts.extend(varying.map(|it| origin.at(&it.path)));
            }
        }
        Ok(())
    })?;
    Ok(parts)
}

/// Returns whether an expression is a comparison with a parameter that is not known to be a struct or a list.
fn compares_with_scalar(expr: &Expr, parameters: &[ScalarValue]) -> bool {
    let is_scalar = |operand: &Expr| {
        let Expr::Placeholder(it) = operand else { return false };
        index(&it.id).and_then(|it| parameters.get(it)).is_none_or(|it| !it.data_type().is_nested())
    };
    match expr {
        Expr::BinaryExpr(it) => {
            it.op.negate().is_some() && (is_scalar(&it.left) || is_scalar(&it.right))
        }
        Expr::Between(it) => is_scalar(&it.low) || is_scalar(&it.high),
        Expr::Like(it) | Expr::SimilarTo(it) => is_scalar(&it.pattern),
        Expr::InList(it) => it.list.iter().any(is_scalar),
        _ => false,
    }
}

/// Returns the varying parts that are compared with such a parameter, which would otherwise get the type of the part.
fn compared_parts(plan: &LogicalPlan, parameters: &[ScalarValue]) -> Result<Vec<Origin>> {
    let mut parts = Vec::new();
    each_expression(plan, &mut |expr, node| {
        if compares_with_scalar(expr, parameters) {
            let found = operand_origins(plan, (expr, node), &input_schema(node))?;
            parts.extend(found.into_iter().filter(Origin::is_varying));
        }
        Ok(())
    })?;
    Ok(parts)
}

/// Returns the varying lists that are an argument of `length`. As a list, a string would have the length 1.
fn measured_parts(plan: &LogicalPlan) -> Result<Vec<Origin>> {
    let mut parts = Vec::new();
    each_expression(plan, &mut |expr, node| {
        let (LENGTH, [list]) = call(expr) else { return Ok(()) };
        if !list.get_type(&input_schema(node)).is_ok_and(|it| it.is_list()) {
            return Ok(());
        }
        // A list that only contains the part, such as that of `array_agg`, has other items.
        let items = origins(plan, (list, node), &[Selector::Item])?;
        parts.extend(origins(plan, (list, node), &[])?.into_iter().filter(|own| {
            own.is_varying()
                && items.iter().any(|it| it.path.strip_suffix(&[Selector::Item]) == Some(&own.path))
        }));
        Ok(())
    })?;
    Ok(parts)
}

/// Returns the origins of the structs and lists whose structure an expression depends on.
fn structures_used(plan: &LogicalPlan, expr: &Expr, node: &LogicalPlan) -> Result<Vec<Origin>> {
    let (schema, (function, _)) = (input_schema(node), call(expr));
    if function == "get_field" {
        let mut used = origins(plan, (expr, node), &[])?;
        for origin in &mut used {
            origin.path.pop();
        }
        return Ok(used);
    }
    let accepts_text = takes_json(function)
        || is_conversion(expr, &schema)
        || compares_with_scalar(expr, &[])
        || matches!(function, "count" | LENGTH)
        || matches!(expr, Expr::IsNull(_) | Expr::IsNotNull(_));
    if accepts_text || !expr.get_type(&schema).is_ok_and(|it| !it.is_nested()) {
        return Ok(Vec::new());
    }
    operand_origins(plan, (expr, node), &schema)
}

/// Returns the origins of the operands of an expression that are structs or lists.
fn operand_origins(
    plan: &LogicalPlan,
    (expr, node): (&Expr, &LogicalPlan),
    schema: &DFSchema,
) -> Result<Vec<Origin>> {
    let mut found = Vec::new();
    for (operand, _) in nested_operands(expr, schema)? {
        found.extend(origins(plan, (operand, node), &[])?);
    }
    Ok(found)
}

/// Returns the names of parts for a message.
pub(super) fn names<'p>(paths: impl IntoIterator<Item = &'p Vec<Selector>>) -> String {
    let names = paths.into_iter().map(|path| {
        let steps = path.iter().map(|step| match step {
            Selector::Field(name) => format!(".{name}"),
            Selector::Item => "[]".to_owned(),
        });
        format!("`{}`", &steps.collect::<String>()[1..])
    });
    names.collect::<Vec<_>>().join(", ")
}
