//! Determines which parts of an expression are [mixed values or timestamps in strings](crate::mixed).
//!
//! Field metadata is reliable only for the columns of tables: `DataFusion` drops it in `CASE` and in most functions, and
//! keeps it in a cast to text. The class of any other expression is therefore traced back through the plan.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef, Schema};
use datafusion::catalog::TableProvider;
use datafusion::catalog::cte_worktable::CteWorkTable;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::datasource::{ViewTable, provider_as_source, source_as_provider};
use datafusion::logical_expr::dml::CopyTo;
use datafusion::logical_expr::expr::{Alias, ScalarFunction};
use datafusion::logical_expr::utils::{grouping_set_to_exprlist, merge_schema};
use datafusion::logical_expr::{
    Cast, CreateMemoryTable, DdlStatement, Distinct, DmlStatement, Expr, ExprSchemable as _,
    LogicalPlan, LogicalPlanBuilder, TableScan,
};
use datafusion::optimizer::AnalyzerRule;

use super::casts::{counterpart, parts};
use super::final_types::{BESIDE_MIXED, BESIDE_TEXT, IMPLICIT};
use super::rewrite_expressions;
use super::untyped::alternatives;
use crate::json::is_json;
use crate::mixed::{Classes, KeyConversion, TextClass};
use crate::origin::{call, comes_from, source};

/// The functions that return their arguments or elements of them, apart from those whose names start with `array_`.
pub(super) const PASS_THROUGH: &str = "coalesce nvl nvl2 nullif greatest least min max any_value first_value last_value \
                            nth_value lag lead make_array flatten nullable";

/// The functions whose result is JSON text, or a list of it, without the type `json`.
const OF_JSON: &str =
    "json_path_query json_path_first json_path_locations json_patch json_merge_patch $json_array";

/// The name of the values in the entries of a map.
const MAP_VALUE: &str = "value";

/// The inputs of a node, against which its expressions are resolved.
pub(super) struct Scope<'p> {
    inputs: Vec<&'p LogicalPlan>,
    pub(super) schema: DFSchema,
}

impl<'p> Scope<'p> {
    pub(super) fn new(inputs: Vec<&'p LogicalPlan>) -> Self {
        Self { schema: merge_schema(&inputs), inputs }
    }

    pub(super) fn classes(&self, expr: &Expr) -> Classes {
        let data_type = || expr.get_type(&self.schema).unwrap_or(DataType::Null);
        let of_call = |name: &str, arguments: &[Expr]| {
            let passes = name.starts_with("array_") && name != "array_to_string"
                || PASS_THROUGH.split(' ').any(|it| it == name);
            if passes && may_hold_text(&data_type()) {
                return self.common_classes(arguments.iter());
            }
            let field = expr.to_field(&self.schema).ok().filter(|_| !passes);
            field.map_or_default(|it| Classes::of(&it.1))
        };
        match expr {
            Expr::Alias(alias) => self.classes(&alias.expr),
            Expr::Cast(it)
                if it.field.name() == IMPLICIT && may_hold_text(it.field.data_type()) =>
            {
                self.classes(&it.expr)
            }
            Expr::Cast(it) if it.field.name() == BESIDE_MIXED => TextClass::Mixed.into(),
            Expr::Cast(it) if is_json(&it.field) => TextClass::Json.into(),
            Expr::Column(column) => self.column_classes(column),
            Expr::OuterReferenceColumn(field, _) => Classes::of(field),
            Expr::ScalarSubquery(it) => output_classes(&it.subquery, 0),
            Expr::Case(case) => {
                let results = case.when_then_expr.iter().map(|it| &it.1).chain(&case.else_expr);
                self.common_classes(results.map(AsRef::as_ref))
            }
            Expr::ScalarFunction(it) if OF_JSON.split(' ').any(|name| name == it.name()) => {
                TextClass::Json.into()
            }
            Expr::ScalarFunction(it) => {
                self.struct_classes(it).unwrap_or_else(|| of_call(it.name(), &it.args))
            }
            Expr::AggregateFunction(it) => of_call(it.func.name(), &it.params.args),
            Expr::WindowFunction(it) => of_call(it.fun.name(), &it.params.args),
            _ => Classes::default(),
        }
    }

    /// Makes the field metadata of a value state its classes, for a function that depends on them.
    pub(super) fn mark(&self, value: &mut Expr) {
        let Ok((_, field)) = value.to_field(&self.schema) else { return };
        let classes = self.classes(value);
        let is_unknown = classes == Classes::default() && field.data_type().is_nested();
        let is_stated = classes == Classes::of(&field) || is_json(&field);
        // The physical plan drops the metadata of a subquery.
        if !is_unknown && (!is_stated || classes != Classes::default() && self.is_subquery(value)) {
            *value = with_classes(&classes, std::mem::take(value));
        }
    }

    fn is_subquery(&self, value: &Expr) -> bool {
        let test = |it: &Expr, _: &LogicalPlan| matches!(it, Expr::ScalarSubquery(_));
        let Expr::Column(column) = value else { return matches!(value, Expr::ScalarSubquery(_)) };
        self.inputs
            .iter()
            .any(|it| source(column, it).is_some_and(|own| comes_from(&own, it, &test)))
    }

    /// Returns the classes of a value that is one of these.
    fn common_classes<'e>(&self, values: impl Iterator<Item = &'e Expr>) -> Classes {
        let values: Vec<_> = values.map(|it| (self.classes(it), self.source_type(it))).collect();
        Classes::common(&values)
    }

    /// Returns the type of a value before it was implicitly cast. A literal has none, because its text stands for a value of the other operands.
    pub(super) fn source_type(&self, value: &Expr) -> DataType {
        match value {
            Expr::Cast(Cast { field, .. })
                if field.data_type().is_string()
                    && ![IMPLICIT, BESIDE_TEXT, BESIDE_MIXED].contains(&field.name().as_str()) =>
            {
                field.data_type().clone()
            }
            Expr::Alias(Alias { expr, .. }) | Expr::Cast(Cast { expr, .. }) => {
                self.source_type(expr)
            }
            Expr::Literal(..) => DataType::Null,
            other => other.get_type(&self.schema).unwrap_or(DataType::Null),
        }
    }

    /// Returns the classes of a call that builds a struct or a map, or selects from one.
    fn struct_classes(&self, call: &ScalarFunction) -> Option<Classes> {
        let name = |it: &Expr| Some(it.as_literal()?.try_as_str()??.to_owned());
        let arguments = &call.args;
        let is_map = |it: &Expr| matches!(it.get_type(&self.schema), Ok(DataType::Map(..)));
        match call.name() {
            "map" => Some(self.classes(arguments.get(1)?).within(MAP_VALUE)),
            "map_entries" => Some(self.classes(arguments.first()?)),
            "get_field" | "map_extract" | "map_values" if is_map(arguments.first()?) => {
                Some(self.classes(&arguments[0]).field(MAP_VALUE))
            }
            "get_field" => {
                let select = |parent: Classes, it| Some(parent.field(&name(it)?));
                arguments[1..].iter().try_fold(self.classes(&arguments[0]), select)
            }
            "named_struct" => (arguments.as_chunks::<2>().0.iter())
                .map(|[key, value]| Some(self.classes(value).within(&name(key)?)))
                .collect(),
            "struct" => (arguments.iter().enumerate())
                .map(|(index, it)| Some(self.classes(it).within(&format!("c{index}"))))
                .collect(),
            _ => None,
        }
    }

    fn column_classes(&self, column: &Column) -> Classes {
        let classes = self.inputs.iter().filter_map(|input| {
            Some(output_classes(input, input.schema().maybe_index_of_column(column)?))
        });
        classes.collect()
    }

    /// Stores the classes of this scope's columns in the outer references of a subquery.
    fn mark_references(&self, subquery: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let mark = |expr| match expr {
            Expr::OuterReferenceColumn(field, column) if self.schema.has_column(&column) => {
                let field = self.column_classes(&column).mark(&field);
                Ok(Expr::OuterReferenceColumn(field, column))
            }
            expr => Ok(expr),
        };
        subquery.transform_up_with_subqueries(|node| {
            if node.contains_outer_reference() {
                rewrite_expressions(node, mark).map(Transformed::yes)
            } else {
                Ok(Transformed::no(node))
            }
        })
    }
}

/// Returns the classes and the [source type](Scope::source_type) of a column of a node.
pub(super) fn output_value(node: &LogicalPlan, index: usize) -> (Classes, DataType) {
    (output_classes(node, index), source_type(node, index))
}

fn source_type(node: &LogicalPlan, index: usize) -> DataType {
    match node {
        LogicalPlan::Projection(it) => Scope::new(vec![&it.input]).source_type(&it.expr[index]),
        other => other.schema().field(index).data_type().clone(),
    }
}

/// Returns whether a `UNION`, or a `CASE` or an `ifnull` of a node, converts numbers to plain text because another branch has text other than a literal.
pub(crate) fn makes_numbers_text(node: &LogicalPlan) -> bool {
    fn converts(result: &DataType, sources: &[DataType], classes: &Classes) -> bool {
        if result.is_string() {
            return sources.iter().any(DataType::is_numeric)
                && sources.iter().any(DataType::is_string)
                && classes.own() != TextClass::Mixed;
        }
        let is_struct = matches!(result, DataType::Struct(_));
        parts(result).iter().enumerate().any(|(index, part)| {
            let sources = sources.iter().filter_map(|it| counterpart(result, index, it).cloned());
            let classes = if is_struct { &classes.field(part.name()) } else { classes };
            converts(part.data_type(), &sources.collect::<Vec<_>>(), classes)
        })
    }
    fn sources(node: &LogicalPlan, index: usize) -> Vec<DataType> {
        match node {
            LogicalPlan::Union(_) | LogicalPlan::Distinct(Distinct::All(_)) => {
                node.inputs().into_iter().flat_map(|it| sources(it, index)).collect()
            }
            branch => vec![source_type(branch, index)],
        }
    }
    if let LogicalPlan::Union(_) = node {
        return node.schema().fields().iter().enumerate().any(|(index, field)| {
            may_hold_text(field.data_type())
                && converts(field.data_type(), &sources(node, index), &output_classes(node, index))
        });
    }
    let is_converted = |expr: &Expr| {
        if !matches!(expr, Expr::Case(_)) && call(expr).0 != "nvl" {
            return Ok(false);
        }
        let (scope, results) = (Scope::new(node.inputs()), alternatives(expr).into_iter());
        let result = expr.get_type(&scope.schema)?;
        Ok(may_hold_text(&result)
            && converts(
                &result,
                &results.map(|it| scope.source_type(it)).collect::<Vec<_>>(),
                &scope.classes(expr),
            ))
    };
    node.expressions().iter().any(|it| it.exists(is_converted).unwrap_or(false))
}

pub(super) fn may_hold_text(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(items) => may_hold_text(items.data_type()),
        other => other.is_string() || other.is_nested(),
    }
}

/// Returns the classes of a column of a node.
pub(super) fn output_classes(node: &LogicalPlan, index: usize) -> Classes {
    if is_json(node.schema().field(index)) {
        return TextClass::Json.into();
    }
    let scope = || Scope::new(node.inputs());
    let from_end = node.schema().fields().len() - index;
    let defining = match node {
        LogicalPlan::Projection(it) => it.expr.get(index),
        LogicalPlan::Distinct(Distinct::On(it)) => it.select_expr.get(index),
        LogicalPlan::Window(it) if from_end <= it.window_expr.len() => {
            it.window_expr.iter().nth_back(from_end - 1)
        }
        LogicalPlan::Aggregate(it) => it
            .aggr_expr
            .iter()
            .nth_back(from_end - 1)
            .or_else(|| grouping_set_to_exprlist(&it.group_expr).ok()?.get(index).copied()),
        LogicalPlan::Join(_) => {
            return scope().column_classes(&node.schema().qualified_field(index).into());
        }
        LogicalPlan::Subquery(it) => return output_classes(&it.subquery, index),
        LogicalPlan::Unnest(it)
            if !it.struct_type_columns.contains(&it.dependency_indices[index]) =>
        {
            return output_classes(&it.input, it.dependency_indices[index]);
        }
        LogicalPlan::Union(_) | LogicalPlan::RecursiveQuery(_) => {
            let values: Vec<_> = node.inputs().iter().map(|it| output_value(it, index)).collect();
            return Classes::common(&values);
        }
        LogicalPlan::Filter(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Window(_)
        | LogicalPlan::Distinct(_)
        | LogicalPlan::SubqueryAlias(_) => {
            return node.inputs().into_iter().map(|input| output_classes(input, index)).collect();
        }
        _ => None,
    };
    defining.map_or_else(|| Classes::of(node.schema().field(index)), |it| scope().classes(it))
}

/// Marks outer references and the work tables of recursive queries, whose plans do not contain their source. It proceeds
/// from the outermost query inwards.
#[derive(Debug)]
pub(super) struct MarkOuterReferences;

impl AnalyzerRule for MarkOuterReferences {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let marked = plan.transform_down_with_subqueries(|mut node| {
            if let LogicalPlan::Join(join) = &mut node {
                let lateral = Scope::new(vec![&join.left]).mark_references((*join.right).clone());
                join.right = Arc::new(lateral?.data);
            }
            mark_work_table(&mut node)?;
            let inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
            node.map_subqueries(|it| Scope::new(inputs.iter().collect()).mark_references(it))
        });
        Ok(marked?.data)
    }

    fn name(&self) -> &'static str {
        "mark_outer_references"
    }
}

/// Gives the recursive term of a recursive query the classes of the rows that the previous iteration has produced.
fn mark_work_table(node: &mut LogicalPlan) -> Result<()> {
    let LogicalPlan::RecursiveQuery(query) = node else { return Ok(()) };
    let unmarked = Arc::clone(&query.recursive_term);
    let mut known = result_classes(&query.static_term);
    // An iteration can move a value to another column, so repeat until the classes stop growing. A value passes through
    // each column at most once before that.
    for _ in 0..=known.len() {
        let first = mark_columns((*query.static_term).clone(), &known)?;
        let fields = first.schema().fields().iter().map(|it| (**it).clone().with_nullable(true));
        let schema = Arc::new(Schema::new_with_metadata(
            fields.collect::<Vec<_>>(),
            first.schema().metadata().clone(),
        ));
        let source = provider_as_source(Arc::new(CteWorkTable::new(&query.name, schema)));
        let marked = (*unmarked).clone().transform_up_with_subqueries(|node| match node {
            LogicalPlan::TableScan(it)
                if it.table_name.table() == query.name && is_work_table(&it) =>
            {
                let scan = LogicalPlanBuilder::scan_with_filters_fetch(
                    it.table_name,
                    Arc::clone(&source),
                    it.projection,
                    it.filters,
                    it.fetch,
                );
                scan?.build().map(Transformed::yes)
            }
            node => Ok(Transformed::no(node)),
        });
        query.recursive_term = Arc::new(marked?.data);
        let combine = |(index, old): (usize, &Classes)| {
            [old.clone(), output_classes(&query.recursive_term, index)].into_iter().collect()
        };
        let wider: Vec<Classes> = known.iter().enumerate().map(combine).collect();
        if std::mem::replace(&mut known, wider) == known {
            break;
        }
    }
    // `DataFusion` requires the same field metadata in both terms.
    for term in [&mut query.static_term, &mut query.recursive_term] {
        *term = Arc::new(mark_columns((**term).clone(), &known)?);
    }
    Ok(())
}

pub(crate) fn is_work_table(scan: &TableScan) -> bool {
    source_as_provider(&scan.source).is_ok_and(|it| it.is::<CteWorkTable>())
}

/// Returns the classes of all columns of a query.
pub(crate) fn result_classes(plan: &LogicalPlan) -> Vec<Classes> {
    (0..plan.schema().fields().len()).map(|index| output_classes(plan, index)).collect()
}

/// Returns the columns of a temporary table whose classes no longer hold after an `INSERT` or an `UPDATE`.
pub(crate) fn misread_columns(change: &DmlStatement) -> Vec<String> {
    let schema = change.target.schema();
    let columns = schema.fields().iter().zip(0..change.input.schema().fields().len());
    let source_type = |index: usize| match &*change.input {
        // The planner has cast the value to the type of the column.
        LogicalPlan::Projection(it) if let Expr::Cast(cast) = it.expr[index].clone().unalias() => {
            Scope::new(vec![&it.input]).source_type(&cast.expr)
        }
        other => output_value(other, index).1,
    };
    let is_misread = |&(field, index): &(&FieldRef, usize)| {
        let (added, own) = (output_classes(&change.input, index), Classes::of(field));
        let source = source_type(index);
        !is_json(field) && own != own.clone().beside(&added, &source)
    };
    columns.filter(is_misread).map(|it| it.0.name().clone()).collect()
}

/// Makes the field metadata of a query's result reliable, if the query creates a table or a file.
pub(crate) fn mark_table_columns(mut plan: LogicalPlan) -> Result<LogicalPlan> {
    if let LogicalPlan::Ddl(DdlStatement::CreateMemoryTable(CreateMemoryTable { input, .. }))
    | LogicalPlan::Copy(CopyTo { input, .. }) = &mut plan
    {
        *input = Arc::new(mark_columns((**input).clone(), &result_classes(input))?);
    }
    Ok(plan)
}

/// Returns a table with the same rows, whose field metadata states `classes`.
pub(crate) fn mark_table(
    table: Arc<dyn TableProvider>,
    classes: &[Classes],
) -> Result<Arc<dyn TableProvider>> {
    let scan = LogicalPlanBuilder::scan("rows", provider_as_source(Arc::clone(&table)), None)?;
    Ok(match mark_columns(scan.build()?, classes)? {
        LogicalPlan::TableScan(_) => table,
        marked => Arc::new(ViewTable::new(marked, None)),
    })
}

/// Adds a projection whose field metadata states `classes`, one per column, unless that of `input` already does.
fn mark_columns(input: LogicalPlan, classes: &[Classes]) -> Result<LogicalPlan> {
    let schema = Arc::clone(input.schema());
    let is_marked = |field: &FieldRef, classes: &Classes| {
        *classes == Classes::of(field) || classes.own() == TextClass::HidesField
    };
    if schema.fields().iter().zip(classes).all(|(field, classes)| is_marked(field, classes)) {
        return Ok(input);
    }
    let columns = schema.iter().zip(classes).map(|((table, field), classes)| {
        let value = Expr::Column((table, field).into());
        if is_marked(field, classes) {
            return value;
        }
        with_classes(classes, value).alias_qualified(table.cloned(), field.name())
    });
    LogicalPlanBuilder::from(input).project(columns)?.build()
}

/// Returns an expression with the same value, whose field metadata states `classes`.
pub(super) fn with_classes(classes: &Classes, value: Expr) -> Expr {
    KeyConversion::Value.of(classes, KeyConversion::Reversible.of(classes, value))
}
