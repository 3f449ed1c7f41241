//! Makes a plan compare, sort and group `jsonb` values by their keys, instead of by their text.
//!
//! The rule runs after type coercion. It rejects every function that is not known to leave such values as they are.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, DFSchema, DataFusionError, Result, ScalarValue};
use datafusion::functions_aggregate::expr_fn::min;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, ExprSchemable as _, JoinConstraint, LogicalPlan, Operator,
    Projection, Subquery, lit, when,
};
use datafusion::optimizer::AnalyzerRule;
use pyralog_engine::error::external;

use super::functions::{self, call};
use super::operators::{is_untyped, mixed_types};
use super::{EQUALITY_KEY, JSONB, is_json};
use crate::connection::is_stored_function;
use crate::error::unsupported;

const ORDER_KEY: &str = "$jsonb_order";

const NESTED: &str = "a comparison of rows or arrays";

/// The functions that neither compare nor change their arguments.
const NEUTRAL: &str = "coalesce nvl nullable opaque make_array named_struct struct get_field arrow_cast arrow_typeof array_element \
                       count array_agg any_value first_value last_value nth_value lag lead";

/// The starts of the names of the functions that compare rows, arrays or their elements.
const COMPARING: &str = "array_distinct array_except array_has array_intersect array_max array_min array_sort array_union \
                         encode_row greatest has_element least max min nullif pack";

/// The functions that implement the casts which `jsonb` has. Their names are those of the types, with any modifiers.
const CASTS: &str = "text,character,character varying,boolean,smallint,integer,bigint,real,double precision,numeric";

#[derive(Debug)]
pub(super) struct CompareJsonb;

impl AnalyzerRule for CompareJsonb {
    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let plan = parse_assigned(plan)?;
        Ok(plan.transform_up_with_subqueries(|node| rewrite(node).map(Transformed::yes))?.data)
    }

    fn name(&self) -> &'static str {
        "compare_jsonb"
    }
}

/// Parses the text that a statement assigns to a `json` or `jsonb` column of a temporary table.
fn parse_assigned(mut plan: LogicalPlan) -> Result<LogicalPlan> {
    if let LogicalPlan::Dml(change) = &mut plan
        && let LogicalPlan::Projection(values) = &*change.input
    {
        let mut items = values.expr.clone();
        for (item, column) in items.iter_mut().zip(change.target.schema().fields()) {
            if let Expr::Alias(item) = item
                && is_json(column)
            {
                *item.expr = call("$json", vec![(*item.expr).clone()]);
            }
            if let Expr::Alias(item) = item
                && let Expr::Cast(it) = &*item.expr
                && *it.field.data_type() == JSONB
            {
                *item.expr = call("$jsonb", vec![(*it.expr).clone()]);
            }
        }
        change.input = Arc::new(LogicalPlan::Projection(Projection::try_new(
            items,
            Arc::clone(&values.input),
        )?));
    }
    Ok(plan)
}

fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let (inputs, names) = (Inputs(merge_schema(&node.inputs())), NamePreserver::new(&node));
    let mut rewrite_named = |expr: Expr| {
        let name = names.save(&expr);
        let rewritten = expr.transform_up(|it| inputs.rewrite(it).map(Transformed::yes))?;
        Ok(rewritten.update_data(|it| name.restore(it)))
    };
    let rewritten = node.map_expressions(|expr| match expr {
        Expr::GroupingSet(sets)
            if sets.distinct_expr().into_iter().any(|it| inputs.has_jsonb(it)) =>
        {
            Err(refuse("a grouping set"))
        }
        Expr::GroupingSet(_) => expr.map_children(&mut rewrite_named),
        expr => rewrite_named(expr),
    });
    let mut node = rewritten?.data;
    let selects_jsonb = node.schema().fields().iter().any(|it| has_jsonb(it.data_type()));
    match &mut node {
        LogicalPlan::Sort(sort) => {
            inputs.use_keys(ORDER_KEY, sort.expr.iter_mut().map(|it| &mut it.expr))?;
        }
        LogicalPlan::Distinct(Distinct::On(it)) => {
            let sorts = it.sort_expr.iter_mut().flatten().map(|it| &mut it.expr);
            inputs.use_keys(ORDER_KEY, it.on_expr.iter_mut().chain(sorts))?;
        }
        LogicalPlan::Join(join) => {
            for (left, right) in &mut join.on {
                let compared = left.get_type(join.left.schema())?;
                if compared != JSONB && has_jsonb(&compared) {
                    return Err(refuse(NESTED));
                } else if compared == JSONB {
                    (*left, *right) = (
                        call(EQUALITY_KEY, vec![left.clone()]),
                        call(EQUALITY_KEY, vec![right.clone()]),
                    );
                    join.join_constraint = JoinConstraint::On;
                }
            }
        }
        LogicalPlan::Distinct(Distinct::All(input)) if selects_jsonb => {
            let columns = input.schema().columns().into_iter().map(Expr::Column).collect();
            return inputs.group(&Aggregate::try_new(Arc::clone(input), columns, Vec::new())?);
        }
        LogicalPlan::Aggregate(it) if it.group_expr.iter().any(|it| inputs.has_jsonb(it)) => {
            return inputs.group(it);
        }
        LogicalPlan::RecursiveQuery(it) if it.is_distinct && selects_jsonb => {
            return Err(refuse("a recursive UNION without ALL"));
        }
        _ => {}
    }
    Ok(node)
}

pub(crate) fn has_jsonb(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => has_jsonb(item.data_type()),
        DataType::Struct(fields) => fields.iter().any(|it| has_jsonb(it.data_type())),
        other => *other == JSONB,
    }
}

/// Returns whether a cast between two types of arrays would take text for `jsonb` without parsing it.
fn has_text_for_jsonb(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::List(from), DataType::List(to)) => {
            has_text_for_jsonb(from.data_type(), to.data_type())
        }
        _ => *to == JSONB && *from != JSONB && from.is_string(),
    }
}

fn refuse(feature: &str) -> DataFusionError {
    external(unsupported(format!("{feature} for jsonb")).hint("cast the value to text"))
}

/// The columns of the inputs of a node.
struct Inputs(DFSchema);

impl Inputs {
    fn is_jsonb(&self, expr: &Expr) -> bool {
        expr.get_type(&self.0).is_ok_and(|it| it == JSONB)
    }

    fn has_jsonb(&self, expr: &Expr) -> bool {
        expr.get_type(&self.0).is_ok_and(|it| has_jsonb(&it))
    }

    fn use_keys<'e>(
        &self,
        key: &str,
        operands: impl IntoIterator<Item = &'e mut Expr>,
    ) -> Result<()> {
        for operand in operands.into_iter().filter(|it| self.has_jsonb(it)) {
            if !self.is_jsonb(operand) {
                return Err(refuse(NESTED));
            }
            *operand = call(key, vec![operand.clone().unalias()]);
        }
        Ok(())
    }

    fn check_call(&self, name: &str, arguments: &[Expr]) -> Result<()> {
        let is_known = functions::exists(name)
            || name.starts_with("json_")
            || crate::file_reference::NAMES.contains(&name)
            || CASTS.split(',').any(|it| name.split('(').next() == Some(it))
            || NEUTRAL.split(' ').any(|it| it == name);
        let is_nested = |it: &Expr| self.has_jsonb(it) && !self.is_jsonb(it);
        if COMPARING.split(' ').any(|it| name.starts_with(it)) && arguments.iter().any(is_nested) {
            Err(refuse(NESTED))
        } else if is_known || !arguments.iter().any(|it| self.is_jsonb(it)) {
            Ok(())
        } else {
            Err(refuse(&format!("the function {name}")))
        }
    }

    fn check_distinct(&self, arguments: &[Expr]) -> Result<()> {
        let is_compared = arguments.iter().any(|it| self.has_jsonb(it));
        if is_compared { Err(refuse("DISTINCT in this function")) } else { Ok(()) }
    }

    fn rewrite(&self, mut expr: Expr) -> Result<Expr> {
        use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
        match &mut expr {
            // The engine computes a sorted `string_agg(DISTINCT …)` in this way, and casts it to text afterwards.
            Expr::Cast(it) if matches!(&*it.expr, Expr::ScalarFunction(it) if it.name() == "array_to_string") =>
                {}
            Expr::Cast(it) if *it.field.data_type() == JSONB && !self.is_jsonb(&it.expr) => {
                if !is_untyped(&it.expr, &self.0) {
                    return Err(mixed_types("a comparison or a column"));
                }
                return self.rewrite(call("$jsonb", vec![(*it.expr).clone()]));
            }
            Expr::Cast(it)
                if has_jsonb(it.field.data_type())
                    && it
                        .expr
                        .get_type(&self.0)
                        .is_ok_and(|own| has_text_for_jsonb(&own, it.field.data_type())) =>
            {
                return Err(mixed_types("an array"));
            }
            Expr::BinaryExpr(it) => match it.op {
                Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom => {
                    self.use_keys(EQUALITY_KEY, [&mut *it.left, &mut it.right])?;
                }
                Lt | LtEq | Gt | GtEq => {
                    self.use_keys(ORDER_KEY, [&mut *it.left, &mut it.right])?;
                }
                _ => {}
            },
            Expr::Between(it) => {
                self.use_keys(ORDER_KEY, [&mut *it.expr, &mut it.low, &mut it.high])?;
            }
            Expr::InList(it) => {
                self.use_keys(EQUALITY_KEY, it.list.iter_mut().chain([&mut *it.expr]))?;
            }
            Expr::Case(case) => {
                let values = case.when_then_expr.iter_mut().map(|it| &mut *it.0);
                self.use_keys(EQUALITY_KEY, values.chain(case.expr.as_deref_mut()))?;
            }
            Expr::InSubquery(it) => self.compare_with_rows(&mut it.expr, &mut it.subquery)?,
            Expr::SetComparison(it) => self.compare_with_rows(&mut it.expr, &mut it.subquery)?,
            Expr::ScalarFunction(it) if it.name() == "nullif" && self.is_jsonb(&it.args[0]) => {
                let is_equal = self.rewrite(it.args[0].clone().eq(it.args[1].clone()))?;
                return when(is_equal, lit(ScalarValue::try_from(JSONB)?))
                    .otherwise(it.args[0].clone());
            }
            // An invalid string is an error even if no row needs its value.
            Expr::ScalarFunction(it)
                if let ("$jsonb", [Expr::Literal(text @ ScalarValue::Utf8(_), _)]) =
                    (it.name(), &it.args[..]) =>
            {
                super::canonical(&text.to_array()?).map_err(external)?;
            }
            Expr::ScalarFunction(it) if is_stored_function(&it.func) => {}
            Expr::ScalarFunction(it) => self.check_call(it.name(), &it.args)?,
            other => self.rewrite_aggregate(other)?,
        }
        Ok(expr)
    }

    fn rewrite_aggregate(&self, expr: &mut Expr) -> Result<()> {
        match expr {
            Expr::AggregateFunction(it) => {
                let (name, call) = (it.func.name(), &mut it.params);
                if call.distinct && name != "count" {
                    self.check_distinct(&call.args)?;
                }
                self.check_call(name, &call.args)?;
                self.use_keys(
                    EQUALITY_KEY,
                    call.args.iter_mut().filter(|_| name == "count" && call.distinct),
                )?;
                self.use_keys(ORDER_KEY, call.order_by.iter_mut().map(|it| &mut it.expr))?;
            }
            Expr::WindowFunction(it) => {
                let (name, call) = (it.fun.name(), &mut it.params);
                if call.distinct {
                    self.check_distinct(&call.args)?;
                }
                self.check_call(name, &call.args)?;
                if let ("lag" | "lead", [value, _, default]) = (name, &mut call.args[..])
                    && self.is_jsonb(value)
                {
                    *default = self.rewrite(functions::call("$jsonb", vec![default.clone()]))?;
                }
                self.use_keys(
                    ORDER_KEY,
                    call.partition_by
                        .iter_mut()
                        .chain(call.order_by.iter_mut().map(|it| &mut it.expr)),
                )?;
            }
            _ => {}
        }
        Ok(())
    }

    fn compare_with_rows(&self, operand: &mut Expr, rows: &mut Subquery) -> Result<()> {
        if self.has_jsonb(operand) {
            self.use_keys(ORDER_KEY, [operand])?;
            let key = call(
                ORDER_KEY,
                vec![Expr::Column(rows.subquery.schema().qualified_field(0).into())],
            );
            rows.subquery = Arc::new(LogicalPlan::Projection(Projection::try_new(
                vec![key],
                Arc::clone(&rows.subquery),
            )?));
        }
        Ok(())
    }

    /// Groups by keys, and returns one of the equal values of each group.
    fn group(&self, node: &Aggregate) -> Result<LogicalPlan> {
        let (mut groups, mut aggregates) = (node.group_expr.clone(), node.aggr_expr.clone());
        let mut outputs: Vec<Expr> = node.schema.columns().into_iter().map(Expr::Column).collect();
        for (index, group) in groups.iter_mut().enumerate().filter(|it| self.has_jsonb(it.1)) {
            if !self.is_jsonb(group) {
                return Err(refuse(NESTED));
            }
            let (value, name) = (group.clone().unalias(), format!("$group{index}"));
            *group = call(EQUALITY_KEY, vec![value.clone()]).alias(format!("{name}_key"));
            aggregates.push(min(value).alias(&name));
            let (table, field) = node.schema.qualified_field(index);
            outputs[index] =
                Expr::Column(Column::from_name(name)).alias_qualified(table.cloned(), field.name());
        }
        let grouped = LogicalPlan::Aggregate(Aggregate::try_new(
            Arc::clone(&node.input),
            groups,
            aggregates,
        )?);
        Projection::try_new(outputs, Arc::new(grouped)).map(LogicalPlan::Projection)
    }
}
