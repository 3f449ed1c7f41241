//! Gives a field that has only been null the type of the values that share a `UNION`, a `CASE` or a call such as `coalesce` with it.
//!
//! Such a field is text, which would make them text too. It is cast, so a later string is an error instead of a null.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::new_null_array;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, exec_err};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan};

use super::final_types::{CHOICES, IMPLICIT, implicit};
use crate::function::conversion;
use crate::json::Kind;
use crate::origin::{SELECTIONS, call, source};
use crate::table::RecordTable;

/// Returns the inferred type of a column of a node, if it has the values of a field of which a part has only been null.
pub(super) fn column_kind(node: &LogicalPlan, index: usize) -> Option<Kind> {
    match node {
        LogicalPlan::TableScan(scan) => {
            let table = source_as_provider(&scan.source).ok()?;
            let kind = table.downcast_ref::<RecordTable>()?.kind(node.schema().field(index).name());
            kind.filter(|it| has_untyped_part(it)).cloned()
        }
        LogicalPlan::Union(_) | LogicalPlan::RecursiveQuery(_) => {
            let mut kinds = node.inputs().into_iter().map(|it| column_kind(it, index));
            kinds.next()?.filter(|first| kinds.all(|it| it.as_ref() == Some(first)))
        }
        _ => value_kind(&source(&node.schema().qualified_field(index).into(), node)?, node),
    }
}

/// Works like [`column_kind`] for an expression of a node.
fn value_kind(value: &Expr, node: &LogicalPlan) -> Option<Kind> {
    match (value, call(value)) {
        (Expr::Alias(it), _) => value_kind(&it.expr, node),
        (Expr::ScalarSubquery(it), _) => column_kind(&it.subquery, 0),
        (Expr::Column(column), _) => (node.inputs().into_iter())
            .find_map(|input| column_kind(input, input.schema().maybe_index_of_column(column)?)),
        (_, ("get_field", [parent, names @ ..])) => {
            let select = |kind, name: &Expr| match kind {
                Kind::Object(fields) => fields.get(name.as_literal()?.try_as_str()??).cloned(),
                _ => None,
            };
            names.iter().try_fold(value_kind(parent, node)?, select).filter(has_untyped_part)
        }
        (_, (name, values)) if SELECTIONS.split(' ').any(|it| it == name) => {
            values.iter().all(|it| value_kind(it, node) == Some(Kind::Null)).then_some(Kind::Null)
        }
        _ => None,
    }
}

fn has_untyped_part(kind: &Kind) -> bool {
    match kind {
        Kind::Object(fields) => fields.named.iter().any(|it| has_untyped_part(&it.1)),
        Kind::List(items) => has_untyped_part(items),
        other => *other == Kind::Null,
    }
}

/// Returns the type that a value of the inferred type `kind` gets beside a value of the type `other`.
pub(super) fn beside(own: DataType, kind: &Kind, other: &DataType) -> DataType {
    let part = |own: &FieldRef, kind, other: &FieldRef| {
        let to = beside(own.data_type().clone(), kind, other.data_type());
        Arc::new(Field::clone(own).with_data_type(to))
    };
    match (kind, &own, other) {
        (Kind::Null, ..) if own.is_string() && is_typed(other) => other.clone(),
        (Kind::List(kind), DataType::List(own), DataType::List(other)) => {
            DataType::List(part(own, kind, other))
        }
        (Kind::Object(kinds), DataType::Struct(fields), DataType::Struct(others)) => {
            let field = |own: &FieldRef| match kinds.get(own.name()).zip(others.find(own.name())) {
                Some((kind, (_, other))) => part(own, kind, other),
                None => Arc::clone(own),
            };
            DataType::Struct(fields.iter().map(field).collect())
        }
        _ => own,
    }
}

/// Returns whether a type is that of a number, a time or a boolean.
pub(super) fn is_typed(data_type: &DataType) -> bool {
    data_type.is_primitive() || *data_type == DataType::Boolean
}

/// Returns the results of a `CASE`, or the arguments of a function such as `coalesce`.
pub(super) fn alternatives(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Case(it) => {
            it.when_then_expr.iter().map(|it| &*it.1).chain(it.else_expr.as_deref()).collect()
        }
        Expr::ScalarFunction(it) if CHOICES.contains(&it.name()) => it.args.iter().collect(),
        _ => Vec::new(),
    }
}

/// Returns a null of a nested type, and fails if the text is not null.
pub(super) fn nested_null(text: Expr, to: DataType) -> Expr {
    let (name, types) = (format!("null_{to}"), [DataType::Utf8View, to.clone()]);
    let convert = conversion(&name, types, move |texts| {
        if texts.null_count() < texts.len() {
            return exec_err!("text cannot be combined with a list or a struct");
        }
        Ok(new_null_array(&to, texts.len()))
    });
    convert.call(vec![text])
}

/// The [`alternatives`] in a plan, each with its inferred type if it has an untyped part everywhere.
#[derive(Clone, Debug, Default)]
pub(super) struct UntypedResults(HashMap<Expr, Option<Kind>>);

impl UntypedResults {
    /// Adds the results of a plan. Returns whether any has an untyped part.
    pub(super) fn find(&mut self, plan: &LogicalPlan) -> Result<bool> {
        plan.apply_with_subqueries(|node| {
            let mut find = |expr: &Expr| {
                for result in alternatives(expr) {
                    let value = match result {
                        Expr::Cast(it) if it.field.name() == IMPLICIT => &*it.expr,
                        other => other,
                    };
                    if matches!(value, Expr::Column(_) | Expr::ScalarFunction(_)) {
                        let kind = value_kind(value, node);
                        let known = self.0.entry(value.clone()).or_insert_with(|| kind.clone());
                        *known = known.take().filter(|it| Some(it) == kind.as_ref());
                    }
                }
                Ok(TreeNodeRecursion::Continue)
            };
            node.apply_expressions(|it| it.apply(&mut find))
        })?;
        self.0.retain(|_, kind| kind.is_some());
        Ok(!self.0.is_empty())
    }

    /// Casts those alternatives of one expression that have been found.
    pub(super) fn convert(&self, results: Vec<&mut Expr>, schema: &DFSchema) {
        if self.0.is_empty() {
            return;
        }
        let types: Vec<_> = results.iter().flat_map(|it| it.get_type(schema)).collect();
        for result in results {
            if let Some(Some(kind)) = self.0.get(result)
                && let Ok(own) = result.get_type(schema)
                && let to = types.iter().fold(own.clone(), |own, it| beside(own, kind, it))
                && to != own
            {
                *result = implicit(std::mem::take(result), to);
            }
        }
    }
}
