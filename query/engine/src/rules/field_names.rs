//! Lets a statement use the nested field that a subquery selects by its own name, as in `SELECT id FROM (SELECT user.id FROM t)`.
//!
//! The planner names that column `t.user[id]`, and the cast `day::DATE` `t.day`. Statements and programs rely on such a name, so it is replaced only in a statement that
//! would otherwise fail or miss the column.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::common::{DataFusionError, Result, SchemaError};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, SubqueryAlias};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, Query, Select, SelectItem, SetExpr, VisitorMut};

use super::natural::has_natural_join;
use super::set_operands::{is_by_name, is_piped_by_name};
use crate::statement::{try_visit, visit};

/// Returns whether a statement must be planned again with [`name_fields`], given the result without it.
pub(crate) fn needs_field_names(statement: &mut Statement, planned: &Result<LogicalPlan>) -> bool {
    let plan = match planned.as_ref().map_err(DataFusionError::find_root) {
        Ok(plan) => plan,
        Err(DataFusionError::SchemaError(error, _)) => {
            return matches!(&**error, SchemaError::FieldNotFound { valid_fields, .. }
                if valid_fields.iter().any(|it| it.name.ends_with([']', ')']) || it.name.contains('.')));
        }
        Err(_) => return false,
    };
    let fields = selected_fields(plan);
    if fields.is_empty() {
        return false;
    }
    let mut subscripts = Subscripts::default();
    visit(statement, &mut subscripts);
    let is_field = |name: &str| {
        fields.values().any(|it| it.eq_ignore_ascii_case(name) && !subscripts.0.contains(it))
    };
    let mut is_needed = false;
    each_expression(plan, |expr| {
        is_needed |= match expr {
            // A name that a subquery lacks has been taken for a column of the outer query.
            Expr::OuterReferenceColumn(_, column) => is_field(&column.name),
            // The names of a row's columns become JSON keys.
            Expr::ScalarFunction(row) if row.name() == "$json_row" => {
                row.args.iter().filter_map(Expr::try_as_col).any(|it| fields.contains_key(&it.name))
            }
            _ => false,
        };
    });
    is_needed || has_natural_join(statement) || try_visit(statement, &mut FindUnionByName).is_err()
}

/// Renames each column of a relation that is a nested field without an alias, if no other column has that name.
pub(super) fn name_fields(relation: LogicalPlan) -> Result<LogicalPlan> {
    if let LogicalPlan::SubqueryAlias(it) = relation {
        let renamed = name_fields(Arc::unwrap_or_clone(it.input))?;
        return SubqueryAlias::try_new(Arc::new(renamed), it.alias).map(LogicalPlan::SubqueryAlias);
    }
    let (fields, columns) = (selected_fields(&relation), relation.schema().columns());
    let mut taken: BTreeSet<_> = columns.iter().map(|it| &it.name).collect();
    let outputs = columns.iter().map(|column| match fields.get(&column.name) {
        Some(name) if taken.insert(name) => Expr::Column(column.clone()).alias(name),
        _ => Expr::Column(column.clone()),
    });
    let outputs: Vec<_> = outputs.collect();
    if outputs.iter().all(|it| it.try_as_col().is_some()) {
        return Ok(relation);
    }
    Projection::try_new(outputs, Arc::new(relation)).map(LogicalPlan::Projection)
}

/// Returns the name of the nested field that a column with the planner's name holds: `id` for `t.user[id]`, and for `t.user.id` from `unnest`.
pub(crate) fn field_name(column: &str) -> Option<&str> {
    let (_, path) = column.split_once('.')?;
    let (_, name) =
        path.strip_suffix(']').map_or(path.rsplit_once('.'), |it| it.rsplit_once('['))?;
    Some(name)
}

/// Maps the planner's name of each nested field, and of each cast of a column, that a plan selects to its own name.
fn selected_fields(plan: &LogicalPlan) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    each_expression(plan, |value| {
        if let Expr::ScalarFunction(call) = value
            && matches!(call.name(), "get_field" | "json_get")
            && let Some(field) = call.args.last().and_then(|it| it.as_literal()?.try_as_str()?)
        {
            fields.insert(value.schema_name().to_string(), field.to_owned());
        }
    });
    let walk = plan.apply_with_subqueries(|node| {
        if let LogicalPlan::Projection(it) = node {
            for (value, field) in it.expr.iter().zip(it.schema.fields()) {
                let columns = value.column_refs().into_iter().filter(|it| it.relation.is_some());
                let named = columns.filter(|it| it.flat_name() == *field.name());
                fields.extend(named.map(|it| (field.name().clone(), it.name.clone())));
            }
        }
        Ok(TreeNodeRecursion::Continue)
    });
    debug_assert!(walk.is_ok());
    fields
}

fn each_expression(plan: &LogicalPlan, mut inspect: impl FnMut(&Expr)) {
    let walk = plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            expr.apply(|it| {
                inspect(it);
                Ok(TreeNodeRecursion::Continue)
            })
        })
    });
    debug_assert!(walk.is_ok());
}

/// The last steps of the items such as `user['id']`, which unlike `user.id` have no name.
#[derive(Default)]
struct Subscripts(BTreeSet<String>);

impl VisitorMut for Subscripts {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &select.projection {
            if let SelectItem::UnnamedExpr(ast::Expr::CompoundFieldAccess { access_chain, .. }) =
                item
                && let Some(step) = access_chain.last()
            {
                self.0.insert(step.to_string().trim_matches(['[', ']', '.', '\'', '"']).to_owned());
            }
        }
        Continue(())
    }
}

/// Breaks at a `UNION BY NAME`.
struct FindUnionByName;

impl VisitorMut for FindUnionByName {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let mut body = &*query.body;
        while let SetExpr::SetOperation { left, set_quantifier, .. } = body {
            if is_by_name(*set_quantifier) {
                return Break(());
            }
            body = left;
        }
        if query.pipe_operators.iter().any(is_piped_by_name) { Break(()) } else { Continue(()) }
    }
}
