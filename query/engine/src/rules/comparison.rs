//! Makes comparisons, sorting, `min` and `max` use the [keys](crate::mixed) of mixed values and of timestamps in strings.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{JoinConstraint, Result, plan_err};
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_nested::expr_fn::{array_sort, array_to_string};
use datafusion::logical_expr::expr::{
    AggregateFunction, Between, Case, InList, ScalarFunction, Sort,
};
use datafusion::logical_expr::{
    BinaryExpr, Cast, Distinct, Expr, ExprSchemable as _, Join, LogicalPlan, Operator, Subquery,
    TryCast, binary_expr, cast, lit, not, when,
};

use super::arithmetic::Step;
use super::classes::{Scope, output_classes};
use super::documents::takes_json;
use super::equal_times::distinct_instants;
use super::{
    LOSSLESS, ResultConversion, call_parts, compared_operands, compared_values, convert_aggregates,
    convert_with_rows, frames, instants, lists, operands, overflow, rewrite_expressions, sets, sum,
    text_operands,
};
use crate::mixed::{Classes, KeyConversion, TextClass, first_day, is_timestamp};
use crate::time_text::to_rfc_3339;

pub(super) fn rewrite(mut node: LogicalPlan) -> Result<LogicalPlan> {
    if let LogicalPlan::Join(join) = &mut node
        && sets::is_set_operation(join)
    {
        match_numbers_as_text(join);
    }
    let inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
    let scope = Scope::new(inputs.iter().collect());
    let node = rewrite_expressions(node, |expr| scope.compare_with_list(expr))?;
    let node = operands::align_comparisons(node)?;
    let mut node = rewrite_expressions(node, |expr| scope.rewrite(expr))?;
    match &mut node {
        LogicalPlan::Sort(sort) => scope.sort_by_keys(&mut sort.expr)?,
        LogicalPlan::Distinct(Distinct::On(distinct)) => {
            let sorts = distinct.sort_expr.as_deref_mut().unwrap_or_default();
            let (first, rest) = sorts.split_at_mut(distinct.on_expr.len().min(sorts.len()));
            // The first sort expressions must equal the distinct ones. The text of a mixed value decides its group.
            for (on, sort) in distinct.on_expr.iter_mut().zip(first) {
                if let Some(classes) = scope.ordered_classes(on)? {
                    let conversion = match classes.times() {
                        Some(times) if times == classes => KeyConversion::Comparable,
                        _ => KeyConversion::Reversible,
                    };
                    *on = conversion.of(&classes, on.clone().unalias());
                    sort.expr = on.clone();
                }
            }
            scope.sort_by_keys(rest)?;
        }
        // These are the equalities of `USING`, `INTERSECT` and `EXCEPT`, whose inputs may have the same column names.
        LogicalPlan::Join(join) => {
            let [left_scope, right_scope] = [0, 1].map(|side| Scope::new(vec![&inputs[side]]));
            for (left, right) in &mut join.on {
                let convert =
                    Scope::conversion(left_scope.operand(left), right_scope.operand(right), true)?;
                if convert(left.clone()) != *left {
                    (*left, *right) = (convert(left.clone()), convert(right.clone()));
                    join.join_constraint = JoinConstraint::On;
                }
            }
        }
        _ => {}
    }
    convert_aggregates(node, |call, result, _| scope.convert_aggregate(call, result))?
        .recompute_schema()
}

/// Casts a number to text if `INTERSECT` or `EXCEPT` matches it with plain text, as `UNION` does. A string literal is read as a number.
fn match_numbers_as_text(join: &mut Join) {
    let inputs = [&*join.left, &*join.right];
    let scopes = inputs.map(|it| Scope::new(vec![it]));
    for (at, (left, right)) in join.on.iter_mut().enumerate() {
        let plain = Operand::Text(TextClass::Plain);
        let (number, texts) = match [scopes[0].operand(left), scopes[1].operand(right)] {
            [Operand::Number, other] if other == plain => (left, inputs[1]),
            [other, Operand::Number] if other == plain => (right, inputs[0]),
            _ => continue,
        };
        let is_literal = matches!(sets::select_list(texts), LogicalPlan::Projection(it)
            if it.expr.get(at).is_some_and(|it| it.clone().unalias().as_literal().is_some()));
        if !is_literal {
            *number = cast(std::mem::take(number), DataType::Utf8View);
        }
    }
}

/// The role of an expression in a comparison.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operand {
    Text(TextClass),
    Number,
    Timestamp,
    Boolean,
    Other,
}

impl Scope<'_> {
    /// Converts the argument of an aggregate whose result depends on the order or on the numbers of mixed values.
    fn convert_aggregate(
        &self,
        call: &mut Expr,
        result: &DataType,
    ) -> Result<Option<ResultConversion>> {
        if let Expr::AggregateFunction(call) = call
            && is_distinct_list(call)
        {
            return self.convert_distinct_list(call, result.clone());
        }
        if let Expr::AggregateFunction(call) = call
            && let ("string_agg", [value, Expr::Literal(..)]) =
                (call.func.name(), &call.params.args[..])
            && !call.params.order_by.is_empty()
            && value.get_type(&self.schema)?.is_string()
        {
            // Unlike `string_agg`, `array_agg` can have another order than the other calls.
            let (value, result) = (value.clone(), result.clone());
            let separator = call.params.args.swap_remove(1);
            call.func = array_agg_udaf();
            skip_nulls(&mut call.params.filter, value);
            return Ok(Some(Box::new(move |list| cast(array_to_string(list, separator), result))));
        }
        match call_parts(call) {
            Some((name @ ("sum" | "avg"), [value], filter))
                if self.operand(value) == Operand::Text(TextClass::Mixed) =>
            {
                sum::convert(name, value, filter).map(Some)
            }
            Some(("min" | "max", [value], _)) => {
                let Some(classes) = self.ordered_classes(value)? else { return Ok(None) };
                *value = KeyConversion::Reversible.of(&classes, value.clone());
                Ok(Some(Box::new(move |key| KeyConversion::Value.of(&classes, key))))
            }
            _ => Ok(None),
        }
    }

    /// Collects reversible keys instead of values, and sorts the finished list. A `DISTINCT` aggregate can only be ordered
    /// by its argument, and `DataFusion` reverses that order if another aggregate has the opposite one.
    fn convert_distinct_list(
        &self,
        call: &mut AggregateFunction,
        result: DataType,
    ) -> Result<Option<ResultConversion>> {
        let params = &mut call.params;
        let [value, rest @ ..] = &params.args.clone()[..] else { return Ok(None) };
        let (classes, data_type) =
            (self.ordered_classes(value)?.unwrap_or_default(), value.get_type(&self.schema)?);
        let sort = match &params.order_by[..] {
            [sort] => sort.clone(),
            // Only a list can be searched for equal instants.
            [] if classes.times().is_some() => value.clone().sort(true, false),
            _ => return Ok(None),
        };
        let is_sortable = classes.has_keys()
            || data_type.is_string()
            || data_type.is_integer()
            || data_type.is_primitive() && rest.is_empty();
        if *value != sort.expr || !is_sortable {
            return Ok(None);
        }
        let key = KeyConversion::Reversible.of(&classes, value.clone());
        (call.func, params.args, params.order_by) = (array_agg_udaf(), vec![key], Vec::new());
        let direction = lit(if sort.asc { "ASC" } else { "DESC" });
        let nulls = lit(if sort.nulls_first { "NULLS FIRST" } else { "NULLS LAST" });
        let values = move |keys| {
            let sorted = KeyConversion::Value.of(&classes, array_sort(keys, direction, nulls));
            distinct_instants(&classes, sorted)
        };
        let Some(separator) = rest.first().cloned() else { return Ok(Some(Box::new(values))) };
        skip_nulls(&mut call.params.filter, value.clone());
        Ok(Some(Box::new(move |keys| cast(array_to_string(values(keys), separator), result))))
    }

    fn rewrite(&self, mut expr: Expr) -> Result<Expr> {
        sum::replace_placeholder(&mut expr);
        lists::unwrap_union(&mut expr)?;
        text_operands::clamp_bounds(&mut expr, &self.schema);
        let operands = compared_values(&mut expr);
        let has_keys =
            |it: &Expr| matches!(self.operand(it), Operand::Text(it) if it > TextClass::Plain);
        if !operands.iter().any(|it| has_keys(it)) {
            text_operands::read_compared(operands, &self.schema);
        }
        self.reject_unreadable_times(&mut expr)?;
        // The cast around a mixed value rounds it by another rule.
        if let Some(value) = Step::RoundText.argument(&expr)
            && self.operand(value) == Operand::Text(TextClass::Mixed)
        {
            return Ok(value.clone());
        }
        match &mut expr {
            Expr::AggregateFunction(call) if !is_distinct_list(call) => {
                self.sort_by_keys(&mut call.params.order_by)?;
            }
            Expr::WindowFunction(call) => {
                let is_text = |it: &Sort| matches!(self.operand(&it.expr), Operand::Text(_));
                if !frames::range_offsets(&mut call.params.window_frame).is_empty()
                    && call.params.order_by.iter().any(is_text)
                {
                    return plan_err!(
                        "RANGE with an offset cannot order text or mixed values\ncast the ORDER BY column to a number or a TIMESTAMP"
                    );
                }
                frames::read_offsets(&mut call.params, &self.schema)?;
                self.sort_by_keys(&mut call.params.order_by)?;
            }
            Expr::Cast(Cast { expr: value, field })
            | Expr::TryCast(TryCast { expr: value, field })
                if field.data_type().is_integer()
                    && self.operand(value) == Operand::Text(TextClass::Mixed) =>
            {
                **value = overflow::round_mixed(std::mem::take(&mut **value));
            }
            Expr::ScalarFunction(call) if call.name() == LOSSLESS => {
                overflow::undo_rounding(&mut call.args[0]);
            }
            Expr::SetComparison(it) => {
                let is_equality = matches!(it.op, Operator::Eq | Operator::NotEq);
                self.compare_with_rows(&mut it.expr, &mut it.subquery, is_equality)?;
            }
            Expr::InSubquery(it)
                if self
                    .classes(&it.expr)
                    .own()
                    .max(output_classes(&it.subquery.subquery, 0).own())
                    >= TextClass::Times
                    && it.subquery.subquery.schema().fields().len() == 1 =>
            {
                self.compare_with_rows(&mut it.expr, &mut it.subquery, true)?;
            }
            _ => {}
        }
        self.rewrite_comparison(expr)
    }

    /// Rejects the order of a timestamp in a string and a literal that only `PostgreSQL` reads as a time. Both would count as text.
    fn reject_unreadable_times(&self, expr: &mut Expr) -> Result<()> {
        let is_order = matches!(expr, Expr::Between(_))
            || matches!(expr, Expr::BinaryExpr(it) if it.op.swap().is_some_and(|op| op != it.op));
        let operands = compared_operands(expr);
        let mut texts = operands.iter().filter_map(|it| it.as_literal()?.try_as_str()?);
        if is_order
            && let Some((text, hint)) = texts.find_map(|it| Some((it, hint_for_time(it)?)))
            && operands.iter().any(|it| self.operand(it) == Operand::Text(TextClass::Times))
        {
            return plan_err!("'{text}' is not a timestamp\n{hint}");
        }
        Ok(())
    }

    fn rewrite_comparison(&self, expr: Expr) -> Result<Expr> {
        let has_keys =
            |expr: &Expr| matches!(self.operand(expr), Operand::Text(it) if it > TextClass::Plain);
        Ok(match expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => self.compare(*left, op, *right)?,
            Expr::Between(Between { expr, negated, low, high })
                if [&expr, &low, &high].into_iter().any(|it| has_keys(it)) =>
            {
                let above = self.compare((*expr).clone(), Operator::GtEq, *low)?;
                let within = above.and(self.compare(*expr, Operator::LtEq, *high)?);
                if negated { not(within) } else { within }
            }
            Expr::InList(it) if has_keys(&it.expr) || it.list.iter().any(has_keys) => {
                self.rewrite_in_list(it)?
            }
            Expr::Case(Case { expr: Some(value), when_then_expr, else_expr })
                if has_keys(&value) || when_then_expr.iter().any(|it| has_keys(&it.0)) =>
            {
                let branches = when_then_expr.into_iter().map(|(other, then)| {
                    Ok((Box::new(self.compare((*value).clone(), Operator::Eq, *other)?), then))
                });
                Expr::Case(Case::new(None, branches.collect::<Result<_>>()?, else_expr))
            }
            Expr::ScalarFunction(ref call)
                if let ("nullif", [value, other @ Expr::Literal(text, _)]) =
                    (call.name(), &call.args[..])
                    && has_keys(value)
                    && text.data_type().is_string()
                    && self.operand(other) == Operand::Timestamp =>
            {
                let is_equal = self.compare(value.clone(), Operator::Eq, other.clone())?;
                when(is_equal, Expr::default()).otherwise(value.clone())?
            }
            Expr::ScalarFunction(call) => self.rewrite_call(call)?,
            expr => expr,
        })
    }

    /// Makes a function that orders or searches values use their keys.
    fn rewrite_call(&self, mut call: ScalarFunction) -> Result<Expr> {
        let function = Arc::clone(&call.func);
        if takes_json(function.name()) {
            for value in &mut call.args {
                self.mark(value);
            }
        }
        if matches!(function.name(), "coalesce" | "nvl" | "nullif" | "greatest" | "least")
            && let Ok(result) = Expr::ScalarFunction(call.clone()).get_type(&self.schema)
            && result.is_numeric()
        {
            let is_mixed = |it: &&mut Expr| self.operand(it) == Operand::Text(TextClass::Mixed);
            for value in call.args.iter_mut().filter(is_mixed) {
                *value = overflow::mixed_as_number(value.clone(), function.name(), &result);
            }
        }
        let ordered = match (function.name(), &mut call.args[..]) {
            ("greatest" | "least", all) if all.iter().all(|it| self.may_have_keys(it)) => all,
            ("array_min" | "array_max" | "array_sort", [list, ..]) => std::slice::from_mut(list),
            ("array_has" | "array_position", [list, value, ..]) => {
                let convert = Self::conversion(self.elements(list), self.operand(value), true)?;
                if !matches!(self.operand(value), Operand::Boolean) {
                    (*list, *value) = (convert(list.clone()), convert(value.clone()));
                }
                &mut []
            }
            _ => &mut [],
        };
        let classes: Classes = ordered.iter().map(|it| self.classes(it)).collect();
        if !classes.has_keys() {
            return Ok(Expr::ScalarFunction(call));
        }
        for value in ordered {
            *value = KeyConversion::Reversible.of(&classes, value.clone());
        }
        Ok(KeyConversion::Value.of(&classes, Expr::ScalarFunction(call)))
    }

    fn may_have_keys(&self, expr: &Expr) -> bool {
        expr.get_type(&self.schema).is_ok_and(|it| it.is_string() || it.is_nested() || it.is_null())
    }

    fn compare(&self, left: Expr, operator: Operator, right: Expr) -> Result<Expr> {
        use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
        let is_equality = match operator {
            Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom => true,
            Lt | LtEq | Gt | GtEq => false,
            _ => return Ok(binary_expr(left, operator, right)),
        };
        let operands = [self.operand(&left), self.operand(&right)];
        let times = Operand::Text(TextClass::Times);
        let is_period =
            |it: &Expr| it.as_literal().and_then(|it| first_day(it.try_as_str()??)).is_some();
        if !is_equality
            && (operands == [times; 2]
                || operands.contains(&times) && (is_period(&left) || is_period(&right)))
        {
            return Ok(instants::order_columns(left, operator, right));
        }
        // The other text may come from a subquery or another table.
        let is_variable_text = |it: &Expr| {
            it.as_literal().is_none() && self.operand(it) == Operand::Text(TextClass::Plain)
        };
        if !is_equality
            && operands.contains(&times)
            && (is_variable_text(&left) || is_variable_text(&right))
        {
            return Ok(instants::order_with_text(left, operator, right));
        }
        // Rows and lists are compared in the order of `ORDER BY`.
        if !is_equality && operands == [Operand::Other; 2] {
            let classes: Classes = [&left, &right].into_iter().map(|it| self.classes(it)).collect();
            if classes.has_keys() {
                let [left, right] =
                    [left, right].map(|it| KeyConversion::Comparable.of(&classes, it));
                return Ok(binary_expr(left, operator, right));
            }
        }
        let convert = Self::conversion(operands[0], operands[1], is_equality)?;
        Ok(binary_expr(convert(left), operator, convert(right)))
    }

    /// Returns the conversion that both sides of a comparison need.
    fn conversion(
        left: Operand,
        right: Operand,
        is_equality: bool,
    ) -> Result<Box<dyn Fn(Expr) -> Expr>> {
        use TextClass::{HidesField, Mixed, Times};
        let (class, other) = match (left, right) {
            (Operand::Text(class), other) if class > TextClass::Plain => (class, other),
            (other, Operand::Text(class)) => (class, other),
            _ => (TextClass::Plain, Operand::Other),
        };
        // A value of another type is unequal to a number or timestamp, but neither less nor greater.
        let (conversion, class) = match (class, other, is_equality) {
            (HidesField, Operand::Number, _) => return hidden_field(),
            (Mixed, Operand::Boolean, _) => return Ok(Box::new(|it| cast(it, DataType::Utf8View))),
            (Mixed, Operand::Number, true) => (KeyConversion::Comparable, Mixed),
            (Mixed, Operand::Number, false) => (KeyConversion::Number, Mixed),
            (Mixed | Times, Operand::Timestamp, false) | (Times, Operand::Text(Times), false) => {
                (KeyConversion::Timestamp, Times)
            }
            (Mixed | Times, Operand::Timestamp, true) => (KeyConversion::Comparable, Times),
            // Mixed columns are equal only if their text is, as in `GROUP BY`. The next rule equates the instants of others.
            (Mixed | Times, Operand::Text(other @ (Mixed | Times)), false) => {
                (KeyConversion::Comparable, class.max(other))
            }
            _ => return Ok(Box::new(|it| it)),
        };
        Ok(Box::new(move |it| conversion.of(&class.into(), it)))
    }

    /// Converts both sides of a comparison with all elements of a list.
    fn compare_with_list(&self, mut expr: Expr) -> Result<Expr> {
        if let Expr::Case(case) = &mut expr
            && let Some(all) = lists::ListComparison::of(case)
            && self.operand(&all.value) != Operand::Boolean
        {
            let (elements, value) = (self.elements(&all.list), self.operand(&all.value));
            all.convert(case, &Self::conversion(elements, value, all.is_equality)?)?;
        }
        Ok(expr)
    }

    /// Converts both sides of a comparison with all rows of a subquery.
    fn compare_with_rows(
        &self,
        value: &mut Expr,
        rows: &mut Subquery,
        is_equality: bool,
    ) -> Result<()> {
        let column = Expr::Column(rows.subquery.schema().qualified_field(0).into());
        let operand = Scope::new(vec![&rows.subquery]).operand(&column);
        let convert = Self::conversion(self.operand(value), operand, is_equality)?;
        convert_with_rows(value, rows, convert)
    }

    /// Splits an `IN` list into one list for each kind of operand, because each kind needs its own conversion.
    fn rewrite_in_list(&self, InList { expr, mut list, negated }: InList) -> Result<Expr> {
        let (tested, mut tests) = (self.operand(&expr), Vec::new());
        while let Some(kind) = list.first().map(|item| self.operand(item)) {
            let items: Vec<_> = list.extract_if(.., |item| self.operand(item) == kind).collect();
            let convert = Self::conversion(tested, kind, true)?;
            tests.push(
                convert((*expr).clone()).in_list(items.into_iter().map(convert).collect(), false),
            );
        }
        let is_in = tests.into_iter().reduce(Expr::or).unwrap_or_else(|| expr.in_list(list, false));
        Ok(if negated { not(is_in) } else { is_in })
    }

    fn sort_by_keys(&self, sorts: &mut [Sort]) -> Result<()> {
        for sort in sorts {
            if let Some(classes) = self.ordered_classes(&sort.expr)? {
                sort.expr = KeyConversion::Comparable.of(&classes, sort.expr.clone().unalias());
            }
        }
        Ok(())
    }

    /// Returns the classes of an expression that is not ordered as text.
    fn ordered_classes(&self, expr: &Expr) -> Result<Option<Classes>> {
        if !self.may_have_keys(expr) {
            return Ok(None);
        }
        if self.operand(expr) == Operand::Text(TextClass::HidesField) {
            return hidden_field();
        }
        Ok(Some(self.classes(expr)).filter(Classes::has_keys))
    }

    /// Returns the role of the elements of a list.
    fn elements(&self, list: &Expr) -> Operand {
        if let Expr::ScalarFunction(call) = list
            && call.name() == "make_array"
            && call.args.iter().any(|it| self.operand(it) == Operand::Timestamp)
            && call.args.iter().all(|it| !matches!(self.operand(it), Operand::Text(_)))
        {
            return Operand::Timestamp;
        }
        match list.get_type(&self.schema) {
            Ok(DataType::List(item)) if item.data_type().is_numeric() => Operand::Number,
            Ok(DataType::List(item)) if matches!(item.data_type(), DataType::Timestamp(..)) => {
                Operand::Timestamp
            }
            _ => Operand::Text(self.classes(list).own()),
        }
    }

    fn operand(&self, expr: &Expr) -> Operand {
        if let Expr::Literal(value, _) = expr
            && let Some(text) = value.try_as_str().flatten()
            && is_timestamp(to_rfc_3339(text).as_deref().unwrap_or(text).as_bytes())
        {
            return Operand::Timestamp;
        }
        match expr.get_type(&self.schema) {
            Ok(DataType::Timestamp(..) | DataType::Date32 | DataType::Date64) => Operand::Timestamp,
            Ok(DataType::Boolean) => Operand::Boolean,
            Ok(other) if other.is_numeric() => Operand::Number,
            Ok(other) if other.is_string() => Operand::Text(self.classes(expr).own()),
            _ => Operand::Other,
        }
    }
}

/// Returns a hint if a text seems to mean a time, although it is neither one nor the start of one.
fn hint_for_time(text: &str) -> Option<&'static str> {
    if ["now", "today", "tomorrow", "yesterday"].contains(&&*text.to_lowercase()) {
        return Some("use now() or current_date");
    }
    let (year, rest) = text.trim().split_at_checked(4).unwrap_or((text.trim(), ""));
    let starts_with_year = year.bytes().all(|it| it.is_ascii_digit())
        && (rest.is_empty() || rest.starts_with(['-', '/']));
    (text.contains(|it: char| it.is_ascii_digit()) && !starts_with_year)
        .then_some("write a date as in '2026-03-01', or cast the column to TEXT")
}

fn is_distinct_list(call: &AggregateFunction) -> bool {
    call.params.distinct && matches!(call.func.name(), "array_agg" | "string_agg")
}

/// Makes the list that replaces a `string_agg` null if all its values are.
pub(super) fn skip_nulls(filter: &mut Option<Box<Expr>>, value: Expr) {
    let all = filter.take().into_iter().fold(value.is_not_null(), |all, it| all.and(*it));
    *filter = Some(Box::new(all));
}

fn hidden_field<T>() -> Result<T> {
    plan_err!(
        "`value` is the whole value of the record, and would be compared as text\n\
         the JSON field named value is the column `value_`; to compare the text, use CAST(value AS TEXT)"
    )
}
