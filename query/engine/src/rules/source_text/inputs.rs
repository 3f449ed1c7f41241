//! Expresses the text of a value with the texts of the columns that it selects from.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, DFSchema, ExprSchema as _, Result};
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::functions_aggregate::first_last::first_value_udaf;
use datafusion::logical_expr::expr::{AggregateFunction, Alias};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, SortExpr, Subquery, when};

use super::json::beside_json;
use super::trace::{ADDED, Purpose, Trace, check_untraced, text_beside};
use crate::json::functions::selected_json;
use crate::origin::call;
use crate::rules::classes::Scope;
use crate::rules::{
    IMPLICIT, call_parts, columns, is_distinct, project, rewrite_expressions, with_inputs,
};

/// The aggregate and window functions that select a row by its position.
const BY_POSITION: [&str; 6] =
    ["any_value", "first_value", "last_value", "nth_value", "lag", "lead"];

/// The functions that build a struct or a list, or select from one, whatever values it has.
const STRUCTURAL: &str =
    "array_agg array_element array_reverse array_slice flatten get_field named_struct struct";

/// The inputs of a node, with the columns that have been added to them.
pub(super) struct Inputs<'t> {
    pub(super) trace: &'t mut Trace,
    node: LogicalPlan,
    pub(super) plans: Vec<LogicalPlan>,
    texts: HashMap<(Column, Purpose), Option<Expr>>,
}

impl<'t> Inputs<'t> {
    pub(super) fn of(node: &LogicalPlan, trace: &'t mut Trace) -> Self {
        let plans = node.inputs().into_iter().cloned().collect();
        Self { trace, node: node.clone(), plans, texts: HashMap::new() }
    }

    pub(super) fn schema(&self) -> DFSchema {
        merge_schema(&Vec::from_iter(&self.plans))
    }

    pub(super) fn scope(&self) -> Scope<'_> {
        Scope::new(self.plans.iter().collect())
    }

    /// Gives the rewritten node these inputs, and hides the columns that they have added.
    pub(super) fn install(self, node: LogicalPlan) -> Result<LogicalPlan> {
        if self.texts.values().all(Option::is_none) {
            return Ok(node);
        }
        let (node, visible) = (with_inputs(node, self.plans)?, columns(&self.node));
        if node.schema().fields().len() == visible.len() {
            Ok(node)
        } else {
            project(node, visible)
        }
    }

    /// Rewrites the expressions of the node's correlated subqueries, including a lateral one.
    pub(super) fn rewrite_subqueries(
        &mut self,
        node: LogicalPlan,
        rewrite: &dyn Fn(Expr, &mut Self) -> Result<Expr>,
    ) -> Result<LogicalPlan> {
        let rewrite_all = |subquery: LogicalPlan, inputs: &mut Self| {
            subquery.transform_up_with_subqueries(|inner| match inner {
                LogicalPlan::Subquery(mut it) if inputs.texts.values().any(Option::is_some) => {
                    it.outer_ref_columns = it.subquery.all_out_ref_exprs();
                    Ok(Transformed::yes(LogicalPlan::Subquery(it)))
                }
                _ if inner.contains_outer_reference() => {
                    rewrite_expressions(inner, |it| rewrite(it, inputs)).map(Transformed::yes)
                }
                _ => Ok(Transformed::no(inner)),
            })
        };
        if let LogicalPlan::Join(_) = node
            && let Some(right) = self.plans.pop()
        {
            let right = rewrite_all(right, self)?.data;
            self.plans.push(right);
        }
        Ok(node.map_subqueries(|it| rewrite_all(it, self))?.data)
    }

    /// Works like [`Self::text`] for a value of a subquery that refers only to these inputs.
    pub(super) fn outer_text(&mut self, value: &Expr, purpose: Purpose) -> Result<Option<Expr>> {
        let schema = self.schema();
        let own = value.clone().transform_up(|it| match it {
            Expr::OuterReferenceColumn(_, column) if schema.has_column(&column) => {
                Ok(Transformed::yes(Expr::Column(column)))
            }
            other => Ok(Transformed::no(other)),
        })?;
        if !own.transformed || own.data.contains_outer() || value.any_column_refs() {
            return Ok(None);
        }
        let Some(text) = self.text(&own.data, purpose)? else { return Ok(None) };
        let schema = self.schema();
        let text = text.transform_up(|it| {
            let Expr::Column(column) = it else { return Ok(Transformed::no(it)) };
            let field = Arc::clone(schema.field_from_column(&column)?);
            Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
        });
        Ok(Some(text?.data))
    }

    /// Returns the text that a value has in its source, or `None` if that is unknown or not needed for `purpose`.
    pub(super) fn text(&mut self, value: &Expr, purpose: Purpose) -> Result<Option<Expr>> {
        let is_json = purpose == Purpose::Json;
        match (value, call(value)) {
            _ if is_json && !self.scope().classes(value).is_ambiguous() => Ok(None),
            // The cast may add fields, or change their types.
            (Expr::Cast(it), _) if is_json && it.field.data_type().is_nested() => Ok(None),
            (_, ("json_get", arguments)) if is_json => {
                let json = selected_json(arguments.to_vec());
                when(value.clone().is_not_null(), json).end().map(Some)
            }
            (_, (name, _)) if is_json && STRUCTURAL.split(' ').any(|it| it == name) => {
                self.replace_arguments(value)
            }
            (Expr::ScalarFunction(list), ("make_array", _)) if is_json => {
                let mut list = list.clone();
                let is_found = self.replace(list.args.iter_mut().collect(), purpose)?;
                Ok(is_found.then_some(Expr::ScalarFunction(list)))
            }
            (Expr::Column(column), _) if column.name.starts_with(ADDED) => Ok(None),
            (Expr::Column(column), _) => self.column_text(column, purpose),
            (Expr::Alias(Alias { expr, .. }), _) => self.text(expr, purpose),
            (Expr::Cast(it), _) if it.field.name() == IMPLICIT => self.text(&it.expr, purpose),
            (Expr::Cast(it), _) if it.field.data_type().is_string() => {
                // An explicit cast has already decided which text a function gets.
                let is_parsed = purpose == Purpose::Parsing;
                self.text(&it.expr, if is_parsed { Purpose::Conversion } else { purpose })
            }
            (Expr::ScalarSubquery(it), _) => {
                let Some((rows, text)) = self.trace.extend(&it.subquery, 0, purpose)? else {
                    return Ok(None);
                };
                let subquery = Arc::new(project(rows, vec![Expr::Column(text)])?);
                Ok(Some(Expr::ScalarSubquery(Subquery { subquery, ..it.clone() })))
            }
            (Expr::AggregateFunction(it), (name @ ("min" | "max"), [key])) => {
                let order = key.clone().sort(name == "min", false);
                Ok(self.text(key, purpose)?.map(|text| first_by(text, order, it)))
            }
            (Expr::Case(case), _) => {
                let mut case = case.clone();
                let results = case.when_then_expr.iter_mut().map(|it| &mut *it.1);
                let results = results.chain(case.else_expr.as_deref_mut()).collect();
                Ok(self.replace(results, purpose)?.then_some(Expr::Case(case)))
            }
            (_, ("nullif", [first, _])) => {
                let guard = |text| when(value.clone().is_not_null(), text).end();
                self.text(first, purpose)?.map(guard).transpose()
            }
            (_, ("coalesce" | "nvl", arguments)) => {
                let mut texts = arguments.to_vec();
                Ok(self.replace(texts.iter_mut().collect(), purpose)?.then(|| coalesce(texts)))
            }
            (_, ("greatest" | "least", arguments)) => {
                let mut texts = arguments.to_vec();
                let is_found = self.replace(texts.iter_mut().collect(), purpose)?;
                let matched =
                    |(it, text): (&Expr, _)| when(value.clone().eq(it.clone()), text).end();
                let texts = arguments.iter().zip(texts).map(matched).collect::<Result<_>>()?;
                Ok(is_found.then(|| coalesce(texts)))
            }
            (_, (name, _)) if BY_POSITION.contains(&name) => {
                let mut selection = value.clone();
                let Some((_, [first, rest @ ..], _)) = call_parts(&mut selection) else {
                    return Ok(None);
                };
                let values = [first].into_iter().chain(rest.get_mut(1)).collect();
                Ok(self.replace(values, purpose)?.then_some(selection))
            }
            _ => check_untraced(&self.trace.cells(value, &self.node)?, purpose).map(|()| None),
        }
    }

    /// Returns a call whose ambiguous arguments are replaced.
    fn replace_arguments(&mut self, value: &Expr) -> Result<Option<Expr>> {
        let mut call = value.clone();
        let arguments = match &mut call {
            _ if is_distinct(value) => return Ok(None),
            Expr::ScalarFunction(it) => &mut it.args[..],
            other => call_parts(other).map_or_default(|it| it.1),
        };
        for argument in arguments {
            if let Some(text) = self.text(argument, Purpose::Json)? {
                *argument = text;
            }
        }
        Ok(Some(call))
    }

    /// Replaces alternative values with their texts. Returns whether the result has the source text.
    fn replace(&mut self, values: Vec<&mut Expr>, purpose: Purpose) -> Result<bool> {
        let (mut cells, mut others, count) = (Vec::new(), Vec::new(), values.len());
        for value in values {
            cells.extend(self.trace.cells(value, &self.node)?);
            match self.text(value, purpose)? {
                Some(text) => *value = text,
                None => others.push(value),
            }
        }
        if purpose == Purpose::Json {
            let scope = self.scope();
            for value in others {
                let own = value.get_type(&scope.schema)?;
                if own.is_nested() {
                    return Ok(false);
                }
                let source = (scope.classes(value), scope.source_type(value));
                *value = beside_json(std::mem::take(value), &own, &source);
            }
            return Ok(true);
        }
        if others.len() == count {
            return Ok(false);
        }
        for value in others {
            *value = text_beside(&cells, value.clone(), &value.get_type(&self.schema())?);
        }
        Ok(true)
    }

    fn column_text(&mut self, column: &Column, purpose: Purpose) -> Result<Option<Expr>> {
        let key = (column.clone(), purpose);
        if let Some(known) = self.texts.get(&key) {
            return Ok(known.clone());
        }
        let mut text = None;
        for input in &mut self.plans {
            if let Some(index) = input.schema().maybe_index_of_column(column)
                && let Some((extended, added)) = self.trace.extend(input, index, purpose)?
            {
                (*input, text) = (extended, Some(Expr::Column(added)));
                break;
            }
        }
        self.texts.insert(key, text.clone());
        Ok(text)
    }
}

/// Returns the first value in an order, among the rows that `call` aggregates.
fn first_by(value: Expr, order: SortExpr, call: &AggregateFunction) -> Expr {
    let (function, filter) = (first_value_udaf(), call.params.filter.clone());
    Expr::AggregateFunction(AggregateFunction::new_udf(
        function,
        vec![value],
        false,
        filter,
        vec![order],
        None,
    ))
}
