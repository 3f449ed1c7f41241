//! Makes comparisons, sorting, `min` and `max` use the [keys](crate::mixed) of mixed values and of timestamps in strings.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Column, DFSchema, Result, plan_err};
use datafusion::logical_expr::expr::{Between, Case, InList, Sort};
use datafusion::logical_expr::utils::{grouping_set_to_exprlist, merge_schema};
use datafusion::logical_expr::{
    BinaryExpr, Distinct, Expr, ExprSchemable as _, LogicalPlan, LogicalPlanBuilder, Operator,
    Subquery, binary_expr, cast, not,
};

use super::{convert_aggregates, rewrite_expressions};
use crate::mixed::{KeyConversion, TextClass, is_timestamp};

/// The functions that return one of their arguments, or elements of one.
const PASS_THROUGH: [&str; 15] = [
    "coalesce",
    "nvl",
    "nullif",
    "min",
    "max",
    "any_value",
    "first_value",
    "last_value",
    "nth_value",
    "lag",
    "lead",
    "array_agg",
    "array_element",
    "array_slice",
    "array_distinct",
];

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
    let scope = Scope::new(inputs.iter().collect());
    let mut node = rewrite_expressions(node, |expr| scope.rewrite(expr))?;
    match &mut node {
        LogicalPlan::Sort(sort) => scope.sort_by_keys(&mut sort.expr)?,
        // The first sort expressions must be identical to the distinct ones.
        LogicalPlan::Distinct(Distinct::On(distinct)) => {
            let rest =
                distinct.sort_expr.as_mut().and_then(|it| it.get_mut(distinct.on_expr.len()..));
            scope.sort_by_keys(rest.unwrap_or_default())?;
        }
        _ => {}
    }
    convert_aggregates(node, |function, argument, _| {
        if !matches!(function, "min" | "max") {
            return Ok(None);
        }
        let Some(class) = scope.ordered_class(argument)? else { return Ok(None) };
        *argument = KeyConversion::Reversible(class).of(argument.clone());
        Ok(Some(Box::new(move |key| KeyConversion::Value(class).of(key))))
    })
}

/// The inputs of a node, against which its expressions are resolved.
struct Scope<'p> {
    inputs: Vec<&'p LogicalPlan>,
    schema: DFSchema,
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

impl<'p> Scope<'p> {
    fn new(inputs: Vec<&'p LogicalPlan>) -> Self {
        Self { schema: merge_schema(&inputs), inputs }
    }

    fn rewrite(&self, mut expr: Expr) -> Result<Expr> {
        match &mut expr {
            Expr::AggregateFunction(call) if !call.params.distinct => {
                self.sort_by_keys(&mut call.params.order_by)?;
            }
            Expr::WindowFunction(call) => self.sort_by_keys(&mut call.params.order_by)?,
            Expr::SetComparison(it) => {
                let is_equality = matches!(it.op, Operator::Eq | Operator::NotEq);
                self.compare_with_rows(&mut it.expr, &mut it.subquery, is_equality)?;
            }
            Expr::InSubquery(it)
                if self.class(&it.expr).max(output_class(&it.subquery.subquery, 0))
                    >= TextClass::Times
                    && it.subquery.subquery.schema().fields().len() == 1 =>
            {
                self.compare_with_rows(&mut it.expr, &mut it.subquery, true)?;
            }
            _ => {}
        }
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
            Expr::InList(list) if has_keys(&list.expr) => self.rewrite_in_list(list)?,
            Expr::Case(Case { expr: Some(value), when_then_expr, else_expr })
                if has_keys(&value) =>
            {
                let branches = when_then_expr.into_iter().map(|(when, then)| {
                    Ok((Box::new(self.compare((*value).clone(), Operator::Eq, *when)?), then))
                });
                Expr::Case(Case::new(None, branches.collect::<Result<_>>()?, else_expr))
            }
            Expr::ScalarFunction(mut call) if matches!(call.name(), "greatest" | "least") => {
                let class = call.args.iter().map(|it| self.class(it)).max().unwrap_or_default();
                let is_text = |it: &Expr| it.get_type(&self.schema).is_ok_and(|it| it.is_string());
                if class < TextClass::Times || !call.args.iter().all(is_text) {
                    return Ok(Expr::ScalarFunction(call));
                }
                call.args = call
                    .args
                    .into_iter()
                    .map(|it| KeyConversion::Reversible(class).of(it))
                    .collect();
                KeyConversion::Value(class).of(Expr::ScalarFunction(call))
            }
            Expr::ScalarFunction(call)
                if matches!(call.name(), "array_min" | "array_max" | "array_sort")
                    && call.args.first().is_some_and(|it| self.class(it) == TextClass::Mixed) =>
            {
                let name = call.name();
                return plan_err!(
                    "{name} cannot order a list of mixed values\nuse unnest, or cast the list"
                );
            }
            expr => expr,
        })
    }

    fn compare(&self, left: Expr, operator: Operator, right: Expr) -> Result<Expr> {
        use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
        let is_equality = match operator {
            Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom => true,
            Lt | LtEq | Gt | GtEq => false,
            _ => return Ok(binary_expr(left, operator, right)),
        };
        let operands = [self.operand(&left), self.operand(&right)];
        // `DataFusion` can decorrelate an aggregate only if it is correlated on a column or on a cast of a column.
        if is_equality
            && operands.contains(&Operand::Text(TextClass::Times))
            && (left.contains_outer() || right.contains_outer())
        {
            return Ok(binary_expr(left, operator, right));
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
        let conversion = match (class, other, is_equality) {
            (HidesField, Operand::Number, _) => return hidden_field(),
            (Mixed, Operand::Boolean, _) => return Ok(Box::new(|it| cast(it, DataType::Utf8View))),
            (Mixed, Operand::Number, true) => KeyConversion::Comparable(Mixed),
            (Mixed, Operand::Number, false) => KeyConversion::Number,
            (Mixed | Times, Operand::Timestamp, false) => KeyConversion::Timestamp,
            (Mixed | Times, Operand::Timestamp, true) => KeyConversion::Comparable(Times),
            // Two columns are equal only if their text is, as in `GROUP BY`, `USING` and set operations.
            (Mixed | Times, Operand::Text(other @ (Mixed | Times)), false) => {
                KeyConversion::Comparable(class.max(other))
            }
            _ => return Ok(Box::new(|it| it)),
        };
        Ok(Box::new(move |it| conversion.of(it)))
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
        let converted = match &*rows.subquery {
            // Without the alias, `DataFusion` confuses a column of the subquery with an outer column of the same name.
            plan if rows.outer_ref_columns.is_empty() => LogicalPlanBuilder::from(plan.clone())
                .project([convert(column).alias("__value")])?
                .alias("__compared")?,
            _ if convert(value.clone()) == *value => return Ok(()),
            // Further nodes would prevent the decorrelation.
            LogicalPlan::Projection(it) => LogicalPlanBuilder::from(Arc::clone(&it.input))
                .project([convert(it.expr[0].clone().unalias())])?,
            _ => {
                return plan_err!(
                    "cannot compare mixed values with this correlated subquery\ncast both sides to one type"
                );
            }
        };
        *value = convert(value.clone());
        rows.subquery = Arc::new(converted.build()?);
        Ok(())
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
            if let Some(class) = self.ordered_class(&sort.expr)? {
                sort.expr = KeyConversion::Comparable(class).of(sort.expr.clone().unalias());
            }
        }
        Ok(())
    }

    /// Returns the class of an expression that is not ordered as text.
    fn ordered_class(&self, expr: &Expr) -> Result<Option<TextClass>> {
        match self.operand(expr) {
            Operand::Text(TextClass::HidesField) => hidden_field(),
            Operand::Text(class @ (TextClass::Times | TextClass::Mixed)) => Ok(Some(class)),
            _ => Ok(None),
        }
    }

    fn operand(&self, expr: &Expr) -> Operand {
        if let Expr::Literal(value, _) = expr
            && value.try_as_str().flatten().is_some_and(|text| is_timestamp(text.as_bytes()))
        {
            return Operand::Timestamp;
        }
        match expr.get_type(&self.schema) {
            Ok(DataType::Timestamp(..) | DataType::Date32 | DataType::Date64) => Operand::Timestamp,
            Ok(DataType::Boolean) => Operand::Boolean,
            Ok(other) if other.is_numeric() => Operand::Number,
            Ok(other) if other.is_string() => Operand::Text(self.class(expr)),
            // A union has the types of its first input until types are coerced.
            Ok(DataType::Null) if self.class(expr) > TextClass::Plain => {
                Operand::Text(self.class(expr))
            }
            _ => Operand::Other,
        }
    }

    /// Returns the class of an expression. Field metadata is not enough: `DataFusion` drops it in `CASE` and in most
    /// functions, and keeps it in a cast to text.
    fn class(&self, expr: &Expr) -> TextClass {
        let of_all = |all: &[Expr]| all.iter().map(|it| self.class(it)).max().unwrap_or_default();
        match expr {
            Expr::Alias(alias) => self.class(&alias.expr),
            Expr::Cast(_) | Expr::TryCast(_) => TextClass::Plain,
            Expr::Column(column) => self.column_class(column),
            Expr::ScalarSubquery(it) => output_class(&it.subquery, 0),
            Expr::Case(case) => {
                let results = case.when_then_expr.iter().map(|it| &it.1).chain(&case.else_expr);
                results.map(|it| self.class(it)).max().unwrap_or_default()
            }
            Expr::ScalarFunction(it) if PASS_THROUGH.contains(&it.name()) => of_all(&it.args),
            Expr::AggregateFunction(it) if PASS_THROUGH.contains(&it.func.name()) => {
                of_all(&it.params.args)
            }
            Expr::WindowFunction(it) if PASS_THROUGH.contains(&it.fun.name()) => {
                of_all(&it.params.args)
            }
            _ => expr.to_field(&self.schema).map_or(TextClass::Plain, |it| TextClass::of(&it.1)),
        }
    }

    fn column_class(&self, column: &Column) -> TextClass {
        let classes = self.inputs.iter().filter_map(|input| {
            Some(output_class(input, input.schema().maybe_index_of_column(column)?))
        });
        classes.max().unwrap_or_default()
    }
}

/// Returns the class of a column of a node.
fn output_class(node: &LogicalPlan, index: usize) -> TextClass {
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
            return scope().column_class(&node.schema().qualified_field(index).into());
        }
        LogicalPlan::Unnest(it) => return output_class(&it.input, it.dependency_indices[index]),
        LogicalPlan::Filter(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Window(_)
        | LogicalPlan::Distinct(_)
        | LogicalPlan::Union(_)
        | LogicalPlan::SubqueryAlias(_) => {
            let inputs = node.inputs().into_iter();
            return inputs.map(|input| output_class(input, index)).max().unwrap_or_default();
        }
        _ => None,
    };
    defining.map_or_else(|| TextClass::of(node.schema().field(index)), |it| scope().class(it))
}

fn hidden_field<T>() -> Result<T> {
    plan_err!(
        "`value` is the whole value of the record, and would be compared as text\n\
         the JSON field named value is the column `value_`; to compare the text, use CAST(value AS TEXT)"
    )
}
