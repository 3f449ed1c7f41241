//! Gives the columns of a set operation and of `VALUES` their final types. Each is enclosed in a derived table, which is planned here.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result, plan_err};
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{
    Cast, Distinct, Expr, ExprSchemable as _, LogicalPlan, LogicalPlanBuilder, Projection, Union,
    cast,
};
use datafusion::sql::parser::{CopyToSource, CopyToStatement, Statement};
use datafusion::sql::sqlparser::ast::{
    self, PipeOperator, Query, SetExpr, SetOperator, TableAlias, TableFactor, TableWithJoins,
    VisitorMut,
};

use super::{
    BESIDE_MIXED, BESIDE_TEXT, FINAL, check_dates, common_type, implicit, implicit_cast,
    needs_cast, unify_times,
};
use crate::json::Kind;
use crate::mixed::TextClass;
use crate::rules::classes::{may_hold_text, output_classes};
use crate::rules::literals::Stage;
use crate::rules::operands::{Conversion, Operand, align_results};
use crate::rules::selects::{each_values, query_of, quoted, select_from};
use crate::rules::set_operands::{match_without_case, with_all_names};
use crate::rules::sets::{is_set_operation, select_list};
use crate::rules::untyped::{beside, column_kind, is_typed};
use crate::statement::visit;

/// Plans the derived tables of [`mark_unions`].
#[derive(Debug)]
pub(crate) struct UnifyUnions;

impl RelationPlanner for UnifyUnions {
    fn plan_relation(
        &self,
        mut table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        if let TableFactor::Derived { alias, .. } = &mut table
            && alias.take_if(|it| it.name.value == FINAL).is_some()
        {
            let plan = match table {
                TableFactor::Derived { subquery, .. }
                    if subquery.pipe_operators.is_empty()
                        && matches!(*subquery.body, SetExpr::Values(_)) =>
                {
                    plan_values(*subquery.body, context)?
                }
                table => unify_unions(context.plan(table)?)?,
            };
            return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))));
        }
        Ok(RelationPlanning::Original(Box::new(table)))
    }
}

/// Plans rows whose columns have their final types. `DataFusion` would cast them to types that lose digits or zones.
fn plan_values(body: SetExpr, context: &mut dyn RelationPlannerContext) -> Result<LogicalPlan> {
    let SetExpr::Values(values) = body else { return plan_err!("{body} is not VALUES") };
    let schema = &DFSchema::empty();
    let rows = values.rows.into_iter().map(|row| {
        row.content
            .into_iter()
            .map(|it| context.sql_to_expr(it, schema))
            .collect::<Result<Vec<_>>>()
    });
    let mut rows = rows.collect::<Result<Vec<_>>>()?;
    for index in 0..rows.iter().map(Vec::len).min().unwrap_or(0) {
        let mut column: Vec<_> = rows.iter_mut().map(|it| std::mem::take(&mut it[index])).collect();
        unify_times(&mut column, schema)?;
        read_times(&mut column, schema)?;
        align_results(column.iter_mut().collect(), schema);
        unify_numbers(&mut column, schema)?;
        rows.iter_mut().zip(column).for_each(|(row, value)| row[index] = value);
    }
    LogicalPlanBuilder::values(rows)?.build()
}

/// Casts text among times, and these times, to their common type.
fn read_times(values: &mut [Expr], schema: &DFSchema) -> Result<()> {
    let types = values.iter().map(|it| it.get_type(schema)).collect::<Result<Vec<_>>>()?;
    if types.iter().any(DataType::is_string)
        && let Some(common) = common_type(types.iter()).filter(DataType::is_temporal)
    {
        for (value, own) in values.iter_mut().zip(&types).filter(|it| needs_cast(it.1, &common)) {
            *value = implicit_cast(std::mem::take(value), own, &common);
        }
    }
    Ok(())
}

/// Casts numbers, and text among decimals, to their common type. The planner's casts would pass for explicit ones.
fn unify_numbers(values: &mut [Expr], schema: &DFSchema) -> Result<()> {
    let types = values.iter().map(|it| it.get_type(schema)).collect::<Result<Vec<_>>>()?;
    let others = types.iter().filter(|it| !it.is_string());
    if others.clone().all(|it| it.is_numeric() || it.is_null())
        && let Some(common) = common_type(others)
        && (common.is_decimal() || !types.iter().any(DataType::is_string))
    {
        for (value, own) in values.iter_mut().zip(&types).filter(|it| needs_cast(it.1, &common)) {
            let convert = if own.is_decimal() || common.is_integer() { cast } else { implicit };
            *value = convert(std::mem::take(value), common.clone());
        }
    }
    Ok(())
}

/// Encloses each `VALUES` of a query that has several rows.
pub(super) fn mark_values(query: &mut Query) {
    enclose_values(query, |rows| rows > 1);
}

/// Encloses each `VALUES` that has one row.
struct MarkSingleRows;

impl VisitorMut for MarkSingleRows {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        enclose_values(query, |rows| rows == 1);
        ControlFlow::Continue(())
    }
}

fn enclose_values(query: &mut Query, is_wanted: fn(usize) -> bool) {
    each_values(&mut query.body, &mut |body| {
        if matches!(body, SetExpr::Values(it) if is_wanted(it.rows.len()) && !it.value_keyword) {
            *body = *enclosed(query_of(Box::new(body.clone())));
        }
    });
}

/// Removes the derived table that a marked statement must not have at its top.
pub(super) fn unmark_result(statement: &mut Statement) {
    // No expression reads this union, and a derived table would lose the order of its operands.
    if let Some(query) = result_query(statement)
        && (query.order_by.is_none() && query.pipe_operators.is_empty())
    {
        unmark_union(&mut query.body);
    }
    // The planner casts each `VALUES` of an `INSERT` that is not enclosed to the types of the table, even that of a subquery.
    if matches!(statement, Statement::Statement(it) if matches!(**it, ast::Statement::Insert(_))) {
        visit(statement, &mut MarkSingleRows);
    }
    if let Statement::Statement(it) = statement
        && let ast::Statement::Insert(ast::Insert { source: Some(query), .. }) = &mut **it
        && let Some(rows @ SetExpr::Values(_)) = marked(&query.body)
    {
        *query.body = rows.clone();
    }
}

/// Encloses the unions of a query in derived tables, which get their final types. The subqueries must have been marked.
pub fn mark_unions(query: &mut Query) {
    for table in query.with.iter_mut().filter(|it| it.recursive).flat_map(|it| &mut it.cte_tables) {
        // The planner recognizes a recursive query by its `UNION`, which has the types of the first term.
        unmark_union(&mut table.query.body);
        match &mut *table.query.body {
            SetExpr::SetOperation { op: SetOperator::Union, left, .. } => mark_union(left),
            other => mark_union(other),
        }
    }
    mark_union(&mut query.body);
    let is_piped_union = |it: &PipeOperator| matches!(it, PipeOperator::Union { .. });
    while let Some(position) = query.pipe_operators.iter().position(is_piped_union) {
        let first = Query {
            order_by: query.order_by.take(),
            limit_clause: query.limit_clause.take(),
            pipe_operators: query.pipe_operators.drain(..=position).collect(),
            ..query_of(query.body.clone())
        };
        query.body = enclosed(first);
    }
}

/// Casts the inputs of each union among the set operations at the top of a plan to their common types.
///
/// # Errors
/// Fails if a column has both integers and dates, or if the schema of a node cannot be computed from the new types.
pub fn unify_unions(plan: LogicalPlan) -> Result<LogicalPlan> {
    match plan {
        LogicalPlan::Union(_) => {
            let plan = match_without_case(plan)?;
            let plan = with_all_names(&plan, plan.schema())?.unwrap_or(plan);
            let mut columns = vec![UnionColumn::default(); plan.schema().fields().len()];
            let plan = unify_branches(plan, &mut columns)?;
            columns.iter().try_for_each(|it| check_dates(&it.types))?;
            match columns.iter().map(UnionColumn::target).collect::<Option<Vec<_>>>() {
                Some(targets) => {
                    let plan = cast_branches(plan, &targets)?;
                    let is_mixed = |it: &usize| {
                        targets[*it].1.is_string()
                            && output_classes(&plan, *it).own() == TextClass::Mixed
                    };
                    let mixed: Vec<_> = (0..targets.len()).filter(is_mixed).collect();
                    mark_mixed(plan, &mixed)
                }
                // The analyzer reports the types that do not match.
                None => Ok(plan),
            }
        }
        LogicalPlan::Join(ref join) if is_set_operation(join) => unify_matches(unify_inputs(plan)?),
        LogicalPlan::Distinct(Distinct::All(_))
        | LogicalPlan::Join(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Copy(_) => unify_inputs(plan),
        _ => Ok(plan),
    }
}

/// Gives the numbers and times of `INTERSECT` or `EXCEPT` the common type of both inputs. The join returns those of the left one.
fn unify_matches(join: LogicalPlan) -> Result<LogicalPlan> {
    let is_time = |it: &DataType| matches!(it, DataType::Date32 | DataType::Timestamp(..));
    let targets = join.schema().fields().iter().enumerate().map(|(index, field)| {
        let (mut column, own) = (UnionColumn::default(), field.data_type());
        join.inputs().into_iter().for_each(|it| column.add(select_list(it), index));
        let is_alike =
            column.types.iter().all(DataType::is_numeric) || column.types.iter().all(is_time);
        match column.target().filter(|_| is_alike) {
            // The literal is not returned, so the integers need not fit a double.
            Some((Conversion::CheckIntegers, _)) if own.is_integer() => {
                (Conversion::None, DataType::Decimal128(21, 1))
            }
            target => target.unwrap_or((Conversion::None, own.clone())),
        }
    });
    let targets: Vec<_> = targets.collect();
    // A `REAL` equals a literal only after that has been rounded too. Other values are compared exactly.
    let is_rounded =
        |own: &DataType, to: &DataType| are_decimals(own, to) || *to == DataType::Float32;
    let join =
        join.map_children(|it| cast_select_list(it, &targets, is_rounded).map(Transformed::yes));
    cast_columns(join?.data.recompute_schema()?, &targets)
}

/// Casts some columns of an operand of a set operation before its duplicates are removed, because a quotient equals another only
/// if it is computed with the same places. `is_early` selects them by their own type and their target.
fn cast_select_list(
    plan: LogicalPlan,
    to: &[(Conversion, DataType)],
    is_early: fn(&DataType, &DataType) -> bool,
) -> Result<LogicalPlan> {
    if let LogicalPlan::Distinct(Distinct::All(_)) | LogicalPlan::SubqueryAlias(_) = plan {
        let cast = |input| cast_select_list(input, to, is_early).map(Transformed::yes);
        return plan.map_children(cast)?.data.recompute_schema();
    }
    let types = plan.schema().fields().iter().zip(to).map(|(own, (_, to))| {
        let own = own.data_type();
        (Conversion::None, if is_early(own, to) { to } else { own }.clone())
    });
    let types: Vec<_> = types.collect();
    cast_columns(plan, &types)
}

fn are_decimals(own: &DataType, to: &DataType) -> bool {
    own.is_decimal() && to.is_decimal()
}

/// The values of one column in all branches of a union.
#[derive(Clone, Default)]
struct UnionColumn {
    types: Vec<DataType>,
    numbers: Vec<Operand>,
    /// The type of a field that has only been null. It counts only beside text.
    untyped: Option<DataType>,
    /// The structs and lists with such a part, by their position in `types`.
    partly_untyped: Vec<(usize, Kind)>,
    /// Whether a branch has mixed values, which can also be booleans.
    is_mixed: bool,
}

impl UnionColumn {
    fn add(&mut self, branch: &LogicalPlan, index: usize) {
        let own = branch.schema().field(index).data_type();
        match may_hold_text(own).then(|| column_kind(branch, index)).flatten() {
            Some(Kind::Null) => {
                self.untyped = Some(own.clone());
                return;
            }
            kind => self.partly_untyped.extend(kind.map(|it| (self.types.len(), it))),
        }
        self.types.push(own.clone());
        self.is_mixed |= own.is_string() && output_classes(branch, index).own() == TextClass::Mixed;
        if own.is_temporal() {
            return;
        }
        let operand = if let LogicalPlan::Projection(it) = branch {
            Operand::of_planned(&it.expr[index], it.input.schema())
        } else {
            Operand::of_planned(
                &Expr::Column(branch.schema().qualified_field(index).into()),
                branch.schema(),
            )
        };
        self.numbers.push(match operand {
            Operand::Float(_) if let Some(size) = Stage::Planned.output_size(branch, index) => {
                Operand::Literal { size, is_long: false }
            }
            other => other,
        });
    }

    /// Returns the conversion of the values, and their common type after it.
    fn target(&self) -> Option<(Conversion, DataType)> {
        let is_uniform = self.types.iter().all(|it| *it == self.types[0]);
        let conversion =
            if is_uniform { Conversion::None } else { Conversion::shared(&self.numbers) };
        let mut types: Vec<_> = self.types.iter().map(|it| conversion.result(it)).collect();
        for (at, kind) in &self.partly_untyped {
            types[*at] = types.iter().fold(types[*at].clone(), |own, it| beside(own, kind, it));
        }
        types.retain(|it| !self.is_mixed || *it != DataType::Boolean);
        if !types.iter().any(|it| is_typed(it) || it.is_nested()) {
            types.extend(self.untyped.clone());
        }
        Some((conversion, common_type(types.iter())?))
    }
}

fn unify_inputs(node: LogicalPlan) -> Result<LogicalPlan> {
    node.map_children(|it| unify_unions(it).map(Transformed::yes))?.data.recompute_schema()
}

fn is_union(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Distinct(Distinct::All(input)) => matches!(**input, LogicalPlan::Union(_)),
        other => matches!(other, LogicalPlan::Union(_)),
    }
}

/// Gives each branch of a chain of unions its own final types, and adds these to the list of each column.
fn unify_branches(union: LogicalPlan, columns: &mut [UnionColumn]) -> Result<LogicalPlan> {
    let schema = Arc::clone(union.schema());
    let unified = union.map_children(|input| {
        if is_union(&input) {
            return unify_branches(input, columns).map(Transformed::yes);
        }
        // `BY NAME` adds a projection that claims to have the types of the union.
        let is_by_name = Arc::ptr_eq(input.schema(), &schema);
        let branch = if is_by_name {
            unify_inputs(input).and_then(merge_projections)
        } else {
            unify_unions(input)
        }?;
        columns.iter_mut().enumerate().for_each(|(index, it)| it.add(&branch, index));
        Ok(Transformed::yes(branch))
    });
    Ok(unified?.data)
}

/// Replaces the columns of a projection with the expressions of the projection below it.
fn merge_projections(plan: LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Projection(outer) = &plan else { return Ok(plan) };
    let LogicalPlan::Projection(inner) = &*outer.input else { return Ok(plan) };
    let items = outer.expr.iter().map(|item| {
        let Expr::Column(column) = item else { return Ok(item.clone()) };
        let value = inner.expr[inner.schema.index_of_column(column)?].clone().unalias();
        Ok(value.alias_qualified(column.relation.clone(), &column.name))
    });
    Projection::try_new(items.collect::<Result<_>>()?, Arc::clone(&inner.input))
        .map(LogicalPlan::Projection)
}

/// Casts each branch of a chain of unions directly to the types of the result.
fn cast_branches(plan: LogicalPlan, types: &[(Conversion, DataType)]) -> Result<LogicalPlan> {
    if !is_union(&plan) {
        return cast_columns(cast_select_list(plan, types, are_decimals)?, types);
    }
    let mut plan = plan.map_children(|it| cast_branches(it, types).map(Transformed::yes))?.data;
    if let LogicalPlan::Union(Union { schema, .. }) = &mut plan {
        let fields = schema.iter().zip(types).map(|((table, field), (_, to))| {
            (table.cloned(), Arc::new(Field::clone(field).with_data_type(to.clone())))
        });
        *schema =
            Arc::new(DFSchema::new_with_metadata(fields.collect(), schema.metadata().clone())?);
    }
    Ok(plan)
}

/// Marks the converted values of these columns as mixed in each branch. An inner union would otherwise make them plain text.
fn mark_mixed(mut plan: LogicalPlan, columns: &[usize]) -> Result<LogicalPlan> {
    if is_union(&plan) {
        return Ok(plan.map_children(|it| mark_mixed(it, columns).map(Transformed::yes))?.data);
    }
    for index in columns {
        if let LogicalPlan::Projection(select) = &mut plan
            && let Expr::Alias(item) = &mut select.expr[*index]
            && let Expr::Cast(Cast { field, .. }) = &mut *item.expr
            && field.name() == BESIDE_TEXT
        {
            Arc::make_mut(field).set_name(BESIDE_MIXED);
        }
    }
    Ok(plan)
}

/// Casts the columns of a plan. The casts become part of a select list, so that a quotient in it is rounded only once.
fn cast_columns(input: LogicalPlan, to: &[(Conversion, DataType)]) -> Result<LogicalPlan> {
    let from = Arc::clone(input.schema());
    let pairs = from.iter().zip(to).enumerate();
    let mut changed =
        pairs.filter(|(_, ((_, own), (_, to)))| needs_cast(own.data_type(), to)).peekable();
    if changed.peek().is_none() {
        return Ok(input);
    }
    let (mut items, source) = match input {
        LogicalPlan::Projection(it) => (it.expr, it.input),
        other => (from.columns().into_iter().map(Expr::Column).collect(), Arc::new(other)),
    };
    for (index, ((table, own), (conversion, to))) in changed {
        let value = conversion.apply(std::mem::take(&mut items[index]).unalias(), own.data_type());
        items[index] = implicit_cast(value, &conversion.result(own.data_type()), to)
            .alias_qualified(table.cloned(), own.name());
    }
    Projection::try_new(items, source).map(LogicalPlan::Projection)
}

fn mark_union(body: &mut SetExpr) {
    if matches!(body, SetExpr::SetOperation { .. }) {
        *body = *enclosed(query_of(Box::new(body.clone())));
    }
}

/// Returns the union or the `VALUES` that a body encloses.
fn marked(body: &SetExpr) -> Option<&SetExpr> {
    let [from] = &body.as_select()?.from[..] else { return None };
    let TableFactor::Derived { subquery, alias: Some(alias), .. } = &from.relation else {
        return None;
    };
    (alias.name.value == FINAL && subquery.pipe_operators.is_empty()).then_some(&subquery.body)
}

fn unmark_union(body: &mut SetExpr) {
    if let Some(union @ SetExpr::SetOperation { .. }) = marked(body) {
        *body = union.clone();
    }
}

fn enclosed(query: Query) -> Box<SetExpr> {
    let alias = TableAlias { explicit: true, name: quoted(FINAL), columns: Vec::new(), at: None };
    let (subquery, alias) = (Box::new(query), Some(alias));
    let relation = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
    select_from("*", TableWithJoins { relation, joins: Vec::new() }).body
}

/// Returns the query whose rows a statement outputs as they are.
fn result_query(statement: &mut Statement) -> Option<&mut Query> {
    match statement {
        Statement::Statement(it) => match &mut **it {
            ast::Statement::Query(query) => Some(query),
            _ => None,
        },
        Statement::CopyTo(CopyToStatement { source: CopyToSource::Query(query), .. }) => {
            Some(query)
        }
        _ => None,
    }
}
