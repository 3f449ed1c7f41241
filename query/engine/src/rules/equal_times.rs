//! Makes timestamps in strings equal if their instants are: in comparisons, joins, groups and `DISTINCT`.
//!
//! The rule follows [`super::comparison`], which has converted the comparisons with literals and with other types. A group has the
//! least of its texts, so a result contains only text that the user has written.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{JoinConstraint, Result, exec_err};
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_nested::expr_fn::{
    array_append, array_distinct, array_to_string, array_union,
};
use datafusion::logical_expr::expr::{Case, InSubquery, ScalarFunction, SetComparison};
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Distinct, Expr, ExprSchemable as _, LogicalPlan, Operator, Projection,
    Signature, Volatility, cast, when,
};

use super::classes::{Scope, may_hold_text, result_classes, with_classes};
use super::comparison::skip_nulls;
use super::equal_values::{distinct_elements, group_by_all, group_by_keys};
use super::final_types::implicit;
use super::{
    ResultConversion, call_parts, compared_operands, convert_aggregates, convert_with_rows,
    is_distinct, rewrite_expressions,
};
use crate::function::scalar_function;
use crate::mixed::{Classes, KeyConversion};

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
    let scope = Scope::new(inputs.iter().collect());
    let has_times = |node| result_classes(node).iter().any(|it| it.times().is_some());
    let mut node = match node {
        LogicalPlan::Distinct(Distinct::All(input)) if has_times(&inputs[0]) => {
            LogicalPlan::Aggregate(group_by_all(input)?)
        }
        // A recursive query removes only identical rows.
        LogicalPlan::RecursiveQuery(ref it) if it.is_distinct && has_times(&inputs[0]) => {
            return rewrite(LogicalPlan::Distinct(Distinct::All(Arc::new(node))));
        }
        node => rewrite_expressions(node, |expr| scope.equate_operands(expr))?,
    };
    match &mut node {
        LogicalPlan::Distinct(Distinct::On(it)) => scope.use_time_keys(&mut it.on_expr),
        // The inputs of `INTERSECT` and `EXCEPT` may have the same column names.
        LogicalPlan::Join(join) if !join.on.is_empty() => {
            let scopes = [0, 1].map(|side| Scope::new(vec![&inputs[side]]));
            for (left, right) in &mut join.on {
                if let Some(times) = compared_times(&[(&scopes[0], left), (&scopes[1], right)]) {
                    (*left, *right) = (key(&times, left), key(&times, right));
                    join.join_constraint = JoinConstraint::On;
                }
            }
        }
        _ => {}
    }
    let convert =
        |node| convert_aggregates(node, |call, result, _| Ok(scope.equate_arguments(call, result)));
    match &node {
        LogicalPlan::Aggregate(groups) => match scope.group_by_instants(groups)? {
            Some((groups, columns)) => Projection::try_new(columns, Arc::new(convert(groups)?))
                .map(LogicalPlan::Projection),
            None => convert(node),
        },
        _ => convert(node),
    }
}

/// Returns the parts of compared values that have timestamps in strings, if all values have text.
fn compared_times(values: &[(&Scope<'_>, &Expr)]) -> Option<Classes> {
    // A literal that is still unconverted is not a timestamp.
    values.iter().filter(|it| it.1.as_literal().is_none()).nth(1)?;
    let times = values.iter().filter_map(|(scope, it)| scope.classes(it).times());
    let times = times.collect::<Classes>().times()?;
    let is_text = |(scope, value): &(&Scope<'_>, &Expr)| {
        value.get_type(&scope.schema).is_ok_and(|it| may_hold_text(&it) || it.is_null())
    };
    values.iter().all(is_text).then_some(times)
}

fn key(times: &Classes, value: &Expr) -> Expr {
    match value.as_literal() {
        Some(it) if it.is_null() => value.clone(),
        _ => KeyConversion::Instant.of(times, value.clone().unalias()),
    }
}

impl Scope<'_> {
    fn time_key(&self, value: &Expr) -> Option<Expr> {
        Some(key(&self.classes(value).times()?, value))
    }

    fn use_time_keys(&self, values: &mut [Expr]) {
        for value in values {
            if let Some(key) = self.time_key(value) {
                *value = key;
            }
        }
    }

    /// Replaces values that are compared with each other with their keys. Returns whether they have any.
    fn equate(&self, values: Vec<&mut Expr>) -> bool {
        let times = compared_times(&values.iter().map(|it| (self, &**it)).collect::<Vec<_>>());
        let Some(times) = times else { return false };
        for value in values {
            *value = key(&times, value);
        }
        true
    }

    fn equate_operands(&self, mut expr: Expr) -> Result<Expr> {
        use Operator::{Eq, IsDistinctFrom, IsNotDistinctFrom, NotEq};
        match &mut expr {
            Expr::InList(_)
            | Expr::BinaryExpr(BinaryExpr {
                op: Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom,
                ..
            }) => {
                self.equate(compared_operands(&mut expr));
            }
            Expr::Case(Case { expr: Some(value), when_then_expr, .. }) => {
                let others = when_then_expr.iter_mut().map(|it| &mut *it.0);
                self.equate(others.chain([&mut **value]).collect());
            }
            Expr::InSubquery(InSubquery { expr: value, subquery, .. })
            | Expr::SetComparison(SetComparison {
                expr: value, subquery, op: Eq | NotEq, ..
            }) if subquery.subquery.schema().fields().len() == 1 => {
                let rows = Scope::new(vec![&subquery.subquery]);
                let column = Expr::Column(rows.schema.qualified_field(0).into());
                if let Some(times) = compared_times(&[(self, value), (&rows, &column)]) {
                    convert_with_rows(value, subquery, |it| key(&times, &it))?;
                }
            }
            Expr::WindowFunction(it) => self.use_time_keys(&mut it.params.partition_by),
            Expr::ScalarFunction(call) => {
                let args = std::mem::take(&mut call.args);
                return self.equate_in_call(ScalarFunction::new_udf(Arc::clone(&call.func), args));
            }
            _ => {}
        }
        Ok(expr)
    }

    fn equate_in_call(&self, mut call: ScalarFunction) -> Result<Expr> {
        let function = Arc::clone(&call.func);
        let name = function.name();
        let starts_with = |all: [&str; 2]| all.iter().any(|it| name.starts_with(it));
        match &mut call.args[..] {
            [list, other, ..] if starts_with(["array_has", "array_position"]) => {
                self.equate(vec![list, other]);
            }
            [list, other, ..] if starts_with(["array_intersect", "array_except"]) => {
                let all = array_union(list.clone(), other.clone());
                self.check_spellings(list, &all);
            }
            [list, other, ..] if starts_with(["array_remove", "array_replace"]) => {
                let all = array_append(list.clone(), other.clone());
                self.check_spellings(list, &all);
            }
            [value, other] if name == "nullif" => {
                let (mut left, mut right) = (value.clone(), other.clone());
                if self.equate(vec![&mut left, &mut right]) {
                    let result = when(left.eq(right).is_not_true(), value.clone()).end()?;
                    return Ok(implicit(
                        result,
                        Expr::ScalarFunction(call).get_type(&self.schema)?,
                    ));
                }
            }
            _ if matches!(name, "array_distinct" | "array_union") => {
                let list = Expr::ScalarFunction(call);
                return Ok(distinct_instants(&self.classes(&list), list));
            }
            _ => {}
        }
        Ok(Expr::ScalarFunction(call))
    }

    /// Makes the first operand of a list function fail if `compared` has one instant in two spellings.
    fn check_spellings(&self, list: &mut Expr, compared: &Expr) {
        let Some(times) = self.classes(compared).times() else { return };
        let check = |lists: &[ArrayRef]| {
            let lengths = |at: usize| lists[at].as_list::<i32>().offsets().lengths();
            if lengths(1).eq(lengths(2)) {
                return Ok(Arc::clone(&lists[0]));
            }
            exec_err!(
                "this list function cannot compare timestamps that are equal but written differently\n\
                 cast the lists to TIMESTAMPTZ[], or use unnest"
            )
        };
        let [texts, instants] = [compared.clone(), key(&times, compared)].map(array_distinct);
        let check = scalar_function("array_checked_times", any_arguments(3), None, check);
        *list = check.call(vec![list.clone(), texts, instants]);
    }

    /// Converts an aggregate or window function that distinguishes its values.
    fn equate_arguments(&self, call: &mut Expr, result: &DataType) -> Option<ResultConversion> {
        let is_distinct = is_distinct(call);
        // The previous rule has replaced the aggregate function.
        if let Expr::WindowFunction(call) = call
            && let ("string_agg", [value, separator]) = (call.fun.name(), &call.params.args[..])
            && let Some(times) = self.classes(value).times().filter(|_| is_distinct)
        {
            let (value, separator, result) = (value.clone(), separator.clone(), result.clone());
            skip_nulls(&mut call.params.filter, value.clone());
            (call.fun, call.params.args) = (array_agg_udaf().into(), vec![value]);
            let join = move |list| array_to_string(distinct_instants(&times, list), separator);
            return Some(Box::new(move |list| cast(join(list), result)));
        }
        match call_parts(call) {
            Some((name, values, _))
                if name == "approx_distinct" || name == "count" && is_distinct =>
            {
                let has_times = values.iter().any(|it| self.time_key(it).is_some());
                self.use_time_keys(values);
                has_times.then(|| Box::new(|count| count) as _)
            }
            Some(("array_agg", [value], _)) if is_distinct => (self.classes(value).times())
                .map(|times| Box::new(move |list| distinct_instants(&times, list)) as _),
            _ => None,
        }
    }

    /// Returns the aggregate with keys and the expressions for its original columns, if it groups by timestamps in strings.
    fn group_by_instants(&self, groups: &Aggregate) -> Result<Option<(LogicalPlan, Vec<Expr>)>> {
        // A materialized view has only the field metadata of its columns.
        let output = |value: &Expr, least| with_classes(&self.classes(value), least);
        group_by_keys(groups, "__time", &|it| self.time_key(it), &output)
    }
}

/// Removes the elements of a list that have the instant of an earlier one.
pub(super) fn distinct_instants(classes: &Classes, list: Expr) -> Expr {
    let Some(times) = classes.times() else { return list };
    let first = |lists: &[ArrayRef]| distinct_elements(&lists[0], &lists[1]);
    let keys = key(&times, &list);
    scalar_function("array_first_of_keys", any_arguments(2), None, first).call(vec![list, keys])
}

fn any_arguments(count: usize) -> Signature {
    Signature::any(count, Volatility::Immutable)
}
