//! Adds the text of cells to the nodes between a scan and the expression that needs it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, ExprSchema as _, Result, plan_err};
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::functions_aggregate::expr_fn::min;
use datafusion::functions_aggregate::first_last::first_value_udaf;
use datafusion::logical_expr::expr::{AggregateFunction, Alias};
use datafusion::logical_expr::utils::{grouping_set_to_exprlist, merge_schema};
use datafusion::logical_expr::{
    Aggregate, Distinct, DistinctOn, Expr, LogicalPlan, LogicalPlanBuilder, Projection, Subquery,
    TableScan, Union, Window, cast, when,
};

use crate::origin::{call, source};
use crate::rules::final_types::IMPLICIT;
use crate::rules::lineage::{Origin, column_sources, sources};
use crate::rules::sets::is_set_operation;
use crate::rules::{call_parts, is_work_table, rewrite_expressions};
use crate::table::RecordTable;

/// The prefix of the names of the added columns.
const ADDED: &str = "$cell";

/// The aggregate and window functions that select a row by its position.
const BY_POSITION: [&str; 5] = ["first_value", "last_value", "nth_value", "lag", "lead"];

/// The reason why an expression needs the text of a cell.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    /// A text function gets every cell as it is written.
    Parsing,
    /// A cast or a concatenation gives a column of plain numbers the text of these numbers, as it does for any other source.
    Conversion,
}

/// The state for one plan.
pub(super) struct Trace {
    plan: LogicalPlan,
    added_columns: usize,
    /// The names of the marked operands that have been replaced.
    pub(super) replaced: BTreeSet<String>,
    pub(super) warnings: Vec<String>,
}

/// The inputs of a node, with the columns that have been added to them.
pub(super) struct Inputs<'t> {
    pub(super) trace: &'t mut Trace,
    node: LogicalPlan,
    plans: Vec<LogicalPlan>,
    texts: HashMap<(Column, Purpose), Option<Expr>>,
}

/// A node with an additional column, and that column.
type Extended = Option<(LogicalPlan, Column)>;

impl<'t> Inputs<'t> {
    pub(super) fn of(node: &LogicalPlan, trace: &'t mut Trace) -> Self {
        let plans = node.inputs().into_iter().cloned().collect();
        Self { trace, node: node.clone(), plans, texts: HashMap::new() }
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
        let schema = merge_schema(&Vec::from_iter(&self.plans));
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
        let schema = merge_schema(&Vec::from_iter(&self.plans));
        let text = text.transform_up(|it| {
            let Expr::Column(column) = it else { return Ok(Transformed::no(it)) };
            let field = Arc::clone(schema.field_from_column(&column)?);
            Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
        });
        Ok(Some(text?.data))
    }

    /// Returns the text that a value has in its file, or `None` if it does not come from a cell that is needed for `purpose`.
    pub(super) fn text(&mut self, value: &Expr, purpose: Purpose) -> Result<Option<Expr>> {
        match (value, call(value)) {
            (Expr::Column(column), _) if column.name.starts_with(ADDED) => Ok(None),
            (Expr::Column(column), _) => self.column_text(column, purpose),
            (Expr::Alias(Alias { expr, .. }), _) => self.text(expr, purpose),
            (Expr::Cast(it), _) if it.field.name() == IMPLICIT => self.text(&it.expr, purpose),
            (Expr::Cast(it), _) if it.field.data_type().is_string() => {
                // An explicit cast has already decided which text a function gets.
                self.text(&it.expr, Purpose::Conversion)
            }
            (Expr::ScalarSubquery(it), _) => {
                let Some((rows, text)) = self.trace.extend(&it.subquery, 0, purpose)? else {
                    return Ok(None);
                };
                let subquery = Arc::new(project(rows, vec![Expr::Column(text)])?);
                Ok(Some(Expr::ScalarSubquery(Subquery { subquery, ..it.clone() })))
            }
            (Expr::AggregateFunction(it), (name @ ("min" | "max"), [key])) => {
                let (filter, order) =
                    (it.params.filter.clone(), vec![key.clone().sort(name == "min", false)]);
                Ok(self.text(key, purpose)?.map(|text| {
                    let first = first_value_udaf();
                    Expr::AggregateFunction(AggregateFunction::new_udf(
                        first,
                        vec![text],
                        false,
                        filter,
                        order,
                        None,
                    ))
                }))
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
            _ => check_untraced(&sources(&self.trace.plan, (value, &self.node))?).map(|()| None),
        }
    }

    /// Replaces alternative values with their texts. Returns whether any of them comes from a cell.
    fn replace(&mut self, values: Vec<&mut Expr>, purpose: Purpose) -> Result<bool> {
        let mut is_found = false;
        for value in values {
            let text = self.text(value, purpose)?;
            is_found |= text.is_some();
            *value = text.unwrap_or_else(|| cast(value.clone(), DataType::Utf8View));
        }
        Ok(is_found)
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

impl Trace {
    pub(super) fn new(plan: &LogicalPlan) -> Self {
        Self {
            plan: plan.clone(),
            added_columns: 0,
            replaced: BTreeSet::new(),
            warnings: Vec::new(),
        }
    }

    fn new_name(&mut self) -> String {
        self.added_columns += 1;
        format!("{ADDED}{}", self.added_columns)
    }

    /// Adds the text of one of its columns to a node.
    fn extend(&mut self, node: &LogicalPlan, index: usize, purpose: Purpose) -> Result<Extended> {
        match node {
            LogicalPlan::TableScan(it) if !is_work_table(it) => self.scan(it, index, purpose),
            LogicalPlan::Union(it) => self.union(it, index, purpose),
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let groups = Aggregate::try_new(Arc::clone(input), columns(input), Vec::new())?;
                self.extend(&LogicalPlan::Aggregate(groups), index, purpose)
            }
            LogicalPlan::Join(it) if !is_set_operation(it) => self.pass(node, index, purpose),
            LogicalPlan::Unnest(it)
                if !it
                    .input
                    .schema()
                    .field(it.dependency_indices[index])
                    .data_type()
                    .is_nested() =>
            {
                self.pass(node, index, purpose)
            }
            LogicalPlan::Projection(_)
            | LogicalPlan::Aggregate(_)
            | LogicalPlan::Distinct(Distinct::On(_))
            | LogicalPlan::Filter(_)
            | LogicalPlan::Sort(_)
            | LogicalPlan::Limit(_)
            | LogicalPlan::Subquery(_)
            | LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Window(_) => self.pass(node, index, purpose),
            _ => check_untraced(&column_sources(&self.plan, node, index)?).map(|()| None),
        }
    }

    /// Extends a node whose column is an expression of its inputs.
    fn pass(&mut self, node: &LogicalPlan, index: usize, purpose: Purpose) -> Result<Extended> {
        let column = Column::from(node.schema().qualified_field(index));
        let key = match node {
            LogicalPlan::Aggregate(it) => {
                grouping_set_to_exprlist(&it.group_expr)?.get(index).copied()
            }
            LogicalPlan::Distinct(Distinct::On(it)) => it.select_expr.get(index),
            _ => None,
        };
        let value = key.cloned().or_else(|| source(&column, node)).unwrap_or_default();
        let mut inputs = Inputs::of(node, self);
        let Some(text) = inputs.text(&value, purpose)? else { return Ok(None) };
        let plans = inputs.plans;
        let (input, name) = (Arc::new(plans[0].clone()), self.new_name());
        let with = |all: &[Expr], text: Expr| [all, &[text.alias(&name)]].concat();
        let extended = match (node, text) {
            (LogicalPlan::Projection(it), text) => {
                LogicalPlan::Projection(Projection::try_new(with(&it.expr, text), input)?)
            }
            (LogicalPlan::Distinct(Distinct::On(it)), text) => {
                let (keys, order) = (it.on_expr.clone(), it.sort_expr.clone());
                let first = DistinctOn::try_new(keys, with(&it.select_expr, text), order, input)?;
                LogicalPlan::Distinct(Distinct::On(first))
            }
            (LogicalPlan::Aggregate(it), text) => {
                // A group shows one of the spellings of its key, and a subtotal shows none.
                let calls = with(&it.aggr_expr, if key.is_some() { min(text) } else { text });
                let groups = Aggregate::try_new(input, it.group_expr.clone(), calls)?;
                let text = Expr::Column(Column::from_name(&name));
                let text = when(Expr::Column(column).is_not_null(), text).end()?;
                return self.append(LogicalPlan::Aggregate(groups), columns(node), text);
            }
            (_, Expr::Column(passed)) => {
                return with_column(with_inputs(node.clone(), plans)?, &passed.name);
            }
            (LogicalPlan::Window(it), text) => {
                LogicalPlan::Window(Window::try_new(with(&it.window_expr, text), input)?)
            }
            _ => return Ok(None),
        };
        with_column(extended, &name)
    }

    /// Selects some columns of a node, and a text.
    fn append(
        &mut self,
        node: LogicalPlan,
        mut columns: Vec<Expr>,
        text: Expr,
    ) -> Result<Extended> {
        let name = self.new_name();
        columns.push(text.alias(&name));
        with_column(project(node, columns)?, &name)
    }

    fn union(&mut self, union: &Union, index: usize, purpose: Purpose) -> Result<Extended> {
        let (name, mut is_found, mut branches) = (self.new_name(), false, Vec::new());
        for branch in &union.inputs {
            let mut columns = columns(branch);
            let extended = self.extend(branch, index, purpose)?;
            is_found |= extended.is_some();
            let (branch, text) = match extended {
                Some((branch, text)) => (branch, Expr::Column(text)),
                None => ((**branch).clone(), cast(columns[index].clone(), DataType::Utf8View)),
            };
            columns.push(text.alias(&name));
            branches.push(Arc::new(project(branch, columns)?));
        }
        if !is_found {
            return Ok(None);
        }
        let added = Schema::new(vec![Field::new(&name, DataType::Utf8View, true)]).try_into()?;
        let schema = Arc::new(union.schema.join(&added)?);
        with_column(LogicalPlan::Union(Union { inputs: branches, schema }), &name)
    }

    fn scan(&mut self, scan: &TableScan, index: usize, purpose: Purpose) -> Result<Extended> {
        let field = scan.projected_schema.field(index);
        let provider = source_as_provider(&scan.source).ok();
        let table = provider.as_ref().and_then(|it| it.downcast_ref::<RecordTable>());
        let Some(table) = table else { return Ok(None) };
        let Some(spelling) = table.spelling(field.name()) else { return Ok(None) };
        let is_plain = !spelling.is_converted && !spelling.is_doubtful;
        if is_plain && field.data_type().is_string() {
            return Ok(None);
        }
        if is_plain && purpose == Purpose::Conversion {
            self.warnings.extend(spelling.trailing_zero.map(|cell| {
                let name = field.name();
                format!(
                    "`{name}` has {cell:?}, which loses its trailing zeros as the text of a number; a text function such as trim({name}) keeps them"
                )
            }));
            return Ok(None);
        }
        let (table, hidden) = table.clone().with_cell_text(field.name());
        let table = provider_as_source(Arc::new(table));
        let rows = LogicalPlanBuilder::scan(scan.table_name.clone(), table, None)?.build()?;
        let columns = columns(&LogicalPlan::TableScan(scan.clone()));
        let mut text = Expr::Column(Column::new(Some(scan.table_name.clone()), hidden));
        if spelling.is_beside_json {
            text = coalesce(vec![text, cast(columns[index].clone(), DataType::Utf8View)]);
        }
        self.append(rows, columns, text)
    }
}

/// Fails if a value may be a converted cell, although its text cannot be passed.
fn check_untraced(sources: &[Origin]) -> Result<()> {
    match sources.iter().find_map(|it| it.spelling().filter(|it| it.1.is_converted)) {
        None => Ok(()),
        Some((name, _)) => plan_err!(
            "`{name}` is used as text, but only the values of its cells reach that expression\ncast the column to TEXT in the query that reads the file, or cast the value to its own type first"
        ),
    }
}

fn with_column(node: LogicalPlan, name: &str) -> Result<Extended> {
    let column = node.schema().qualified_field_with_unqualified_name(name)?.into();
    Ok(Some((node, column)))
}

fn with_inputs(node: LogicalPlan, inputs: Vec<LogicalPlan>) -> Result<LogicalPlan> {
    let mut inputs = inputs.into_iter();
    let node = node.map_children(|own| Ok(Transformed::yes(inputs.next().unwrap_or(own))));
    node?.data.recompute_schema()
}

fn columns(node: &LogicalPlan) -> Vec<Expr> {
    node.schema().columns().into_iter().map(Expr::Column).collect()
}

fn project(input: LogicalPlan, values: Vec<Expr>) -> Result<LogicalPlan> {
    Projection::try_new(values, Arc::new(input)).map(LogicalPlan::Projection)
}
