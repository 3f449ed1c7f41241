//! Keeps the digits of literals with a fraction, in statements on logs and files.
//!
//! Such a literal is a decimal in `PostgreSQL` and `DuckDB`, and a double here, so that `100.0 * a / b` has all places of a double.
//! A double that comes only from literals, integers and decimals also has an [`Exact`] value. Sums, products and roundings are
//! computed from that value and become a double at their end, and casts and [other numbers](super::operands) use it directly.

mod scopes;

use std::sync::Arc;

use datafusion::arrow::datatypes::{DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::utils::{grouping_set_to_exprlist, merge_schema};
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Cast, Distinct, Expr, ExprSchemable as _, LogicalPlan, Operator,
    TryCast, Window, binary_expr, cast, lit, try_cast, when,
};
use datafusion::optimizer::AnalyzerRule as _;
use datafusion::optimizer::analyzer::resolve_grouping_function::ResolveGroupingFunction;

use super::arithmetic::has_quotient;
use super::casts::counterpart;
use super::final_types::{CHOICES, IMPLICIT, implicit};
use super::mean::into_sum;
use super::operands::is_long_literal;
use super::rational::Formula;
use super::simplifier::OPAQUE;
use super::{Companions, ResultConversion, call_parts, convert_aggregates, rewrite_expressions};
use crate::json::{Digits, shortest_text};
use crate::origin;

/// The functions other than [`CHOICES`] that return one of their arguments or its magnitude.
const SELECTIONS: [&str; 3] = ["abs", "array_max", "array_min"];

/// The aggregate and window functions that return their first argument in one of the rows.
const ROW_SELECTIONS: [&str; 8] =
    ["any_value", "first_value", "lag", "last_value", "lead", "max", "min", "nth_value"];

/// The digits that a sum has in addition to those of its argument, as in `DataFusion`.
const SUM_DIGITS: u16 = 10;

/// Upper bounds on the digits of an exact number.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    /// The digits before the point.
    pub(super) whole: u16,
    pub(super) places: u16,
}

impl Size {
    pub(super) fn of_text(number: &str) -> Self {
        let Digits { whole, places, .. } = Digits::of(number.as_bytes());
        Self { whole: whole.into(), places: places.into() }
    }

    /// Returns the size of an integer or a decimal, or of the elements of a list of them.
    pub(super) fn of_type(data_type: &DataType) -> Option<Self> {
        let (precision, scale) = match *element(data_type) {
            DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale) => {
                (precision, u8::try_from(scale).ok()?)
            }
            DataType::Int64 | DataType::UInt64 => (20, 0),
            ref other if other.is_integer() => (10, 0),
            _ => return None,
        };
        Some(Self { whole: precision.saturating_sub(scale).into(), places: scale.into() })
    }

    pub(super) fn digits(self) -> u16 {
        self.whole + self.places
    }

    pub(super) fn max(self, other: Self) -> Self {
        Self { whole: self.whole.max(other.whole), places: self.places.max(other.places) }
    }

    /// Adds digits before the point, up to this total.
    pub(super) fn at_least(self, digits: u8) -> Self {
        Self { whole: self.whole.max(u16::from(digits).saturating_sub(self.places)), ..self }
    }

    /// Returns the decimal of this size, if there is one.
    pub(super) fn decimal(self) -> Option<DataType> {
        let scale = i8::try_from(self.places).ok()?;
        match u8::try_from(self.digits().max(1)).ok()? {
            it @ ..=DECIMAL128_MAX_PRECISION => Some(DataType::Decimal128(it, scale)),
            it @ ..=DECIMAL256_MAX_PRECISION => Some(DataType::Decimal256(it, scale)),
            _ => None,
        }
    }
}

/// An expression of an integer or decimal type, or a list of them, and the size of its values.
pub(super) struct Exact {
    pub(super) value: Expr,
    pub(super) size: Size,
}

impl Exact {
    pub(super) fn literal(number: String) -> Option<Self> {
        let size = Size::of_text(&number);
        Some(Self { value: cast(lit(number), size.decimal()?), size })
    }
}

/// Marks a column of doubles as rounded from exact values of this size.
pub(super) fn exact_column(column: Expr, size: Size) -> Option<Expr> {
    Some(implicit(implicit(column, size.decimal()?), DataType::Float64))
}

/// Finds exact values among the expressions of one node.
#[derive(Clone, Copy)]
pub(super) struct ExactValues<'a> {
    pub(super) schema: &'a DFSchema,
    /// The node's inputs, in which columns are traced to literals. A node that is being planned has none yet.
    pub(super) inputs: &'a [&'a LogicalPlan],
}

impl ExactValues<'_> {
    /// Returns the exact value of a double, or of a list of doubles, that has passed [`compute_exactly`].
    pub(super) fn of(self, double: &Expr) -> Option<Exact> {
        match double {
            Expr::Literal(ScalarValue::Float64(Some(it)), _) => Exact::literal(shortest_text(*it)),
            Expr::Alias(it) => self.of(&it.expr),
            Expr::Cast(Cast { expr, field })
                if field.name() == IMPLICIT && *element(field.data_type()) == DataType::Float64 =>
            {
                self.operand(expr)
            }
            Expr::Negative(it) => self.of(it).map(|it| Exact { value: -it.value, ..it }),
            Expr::Case(case) => {
                let mut case = case.clone();
                let results = case.when_then_expr.iter_mut().map(|it| &mut *it.1);
                let size = self.choices(results.chain(case.else_expr.as_deref_mut()).collect())?;
                Some(Exact { value: Expr::Case(case), size })
            }
            Expr::ScalarFunction(call)
                if CHOICES.contains(&call.name()) || SELECTIONS.contains(&call.name()) =>
            {
                let mut call = call.clone();
                let size = self.choices(call.args.iter_mut().collect())?;
                Some(Exact { value: Expr::ScalarFunction(call), size })
            }
            Expr::Column(it) => self.traced(double, Stage::Computed.column_size(self.inputs, it)?),
            Expr::ScalarFunction(call)
                if let (OPAQUE, [hidden @ Expr::ScalarSubquery(_)]) =
                    (call.name(), &call.args[..]) =>
            {
                self.traced(double, self.of(hidden)?.size)
            }
            Expr::ScalarSubquery(it) => {
                self.traced(double, Stage::Computed.output_size(&it.subquery, 0)?)
            }
            _ => None,
        }
    }

    /// Like [`Self::of`], for an expression that is being planned.
    pub(super) fn of_planned(self, double: &Expr) -> Option<Exact> {
        let computed = double.clone().transform_up(|it| Ok(Transformed::yes(self.compute(it))));
        self.of(&computed.ok()?.data)
    }

    /// Recovers the digits of a column from the shortest texts of its doubles.
    fn traced(self, double: &Expr, size: Size) -> Option<Exact> {
        Some(Exact { value: self.sized(double.clone(), size)?, size })
    }

    /// Returns the value of an integer, a decimal or an exact double.
    fn operand(self, expr: &Expr) -> Option<Exact> {
        self.of(expr).or_else(|| self.plain(expr))
    }

    fn plain(self, expr: &Expr) -> Option<Exact> {
        let size = match expr.as_literal() {
            Some(ScalarValue::Null) => Size::default(),
            Some(ScalarValue::Int64(Some(it))) => Size::of_text(&it.to_string()),
            _ => Size::of_type(&expr.get_type(self.schema).ok()?)?,
        };
        Some(Exact { value: expr.clone(), size })
    }

    /// Returns the values of operands, if all have one and at least one is a double.
    fn operands(self, all: &[&Expr]) -> Option<Vec<Exact>> {
        let doubles: Vec<_> = all.iter().map(|it| self.of(it)).collect();
        doubles.iter().flatten().next()?;
        doubles.into_iter().zip(all).map(|(exact, it)| exact.or_else(|| self.plain(it))).collect()
    }

    /// Replaces the operands of which an expression returns one with decimals of one size.
    fn choices(self, all: Vec<&mut Expr>) -> Option<Size> {
        let values = self.operands(&all.iter().map(|it| &**it).collect::<Vec<_>>())?;
        let size = values.iter().map(|it| it.size).reduce(Size::max)?;
        for (choice, exact) in all.into_iter().zip(values) {
            *choice = self.sized(exact.value, size)?;
        }
        Some(size)
    }

    /// Casts a number, or the elements of a list, to the decimal of a size.
    pub(super) fn sized(self, value: Expr, size: Size) -> Option<Expr> {
        let to = with_element(&value.get_type(self.schema).ok()?, &size.decimal()?);
        Some(cast(value, to))
    }

    /// Rewrites an expression whose operands have been rewritten.
    fn compute(self, mut expr: Expr) -> Expr {
        let computed = match &mut expr {
            Expr::BinaryExpr(it) => self.arithmetic(it),
            Expr::ScalarFunction(it) => self.rounded(it),
            Expr::Cast(Cast { expr: value, field })
            | Expr::TryCast(TryCast { expr: value, field })
                if (element(field.data_type()).is_integer()
                    || element(field.data_type()).is_decimal()
                    || field.data_type().is_string() && is_long_literal(value))
                    && let Some(exact) = self.of(value) =>
            {
                **value = exact.value;
                None
            }
            Expr::Cast(Cast { expr: value, field }) => {
                self.cast_fields(value, field.data_type(), cast);
                None
            }
            Expr::TryCast(TryCast { expr: value, field }) => {
                self.cast_fields(value, field.data_type(), try_cast);
                None
            }
            _ => None,
        };
        computed.map_or(expr, |it| implicit(it, DataType::Float64))
    }

    /// Casts the exact values among the fields of the structs that an expression builds, if `to` has integers or decimals for them.
    fn cast_fields(self, value: &mut Expr, to: &DataType, cast: fn(Expr, DataType) -> Expr) {
        let Some(from) = to.is_nested().then(|| value.get_type(self.schema).ok()).flatten() else {
            return;
        };
        let Expr::ScalarFunction(call) = value else { return };
        let (step, is_list) = match call.name() {
            "named_struct" => (2, false),
            "struct" => (1, false),
            "make_array" => (1, true),
            _ => return,
        };
        for (index, part) in call.args.iter_mut().skip(step - 1).step_by(step).enumerate() {
            let Some(to) = counterpart(&from, if is_list { 0 } else { index }, to) else {
                continue;
            };
            match self.of(part) {
                Some(exact) if element(to).is_integer() || element(to).is_decimal() => {
                    *part = cast(exact.value, to.clone());
                }
                _ => self.cast_fields(part, to, cast),
            }
        }
    }

    /// Computes an operation in a decimal that cannot overflow.
    fn arithmetic(self, BinaryExpr { left, op, right }: &BinaryExpr) -> Option<Expr> {
        use Operator::{Minus, Modulo, Multiply, Plus};
        let is_exact = matches!(op, Plus | Minus | Multiply | Modulo);
        let operands = is_exact.then(|| self.operands(&[left, right]))??;
        let [a, b] = <[Exact; 2]>::try_from(operands).ok()?;
        // A quotient has more digits than its type.
        if has_quotient(&a.value) || has_quotient(&b.value) {
            return None;
        }
        let digits = match op {
            Multiply => a.size.digits().max(1) + b.size.digits().max(1),
            _ => a.size.max(b.size).digits().max(1),
        };
        let width: fn(u8, i8) -> DataType =
            match (Size { whole: digits + 1, places: 0 }).decimal()? {
                DataType::Decimal128(..) => DataType::Decimal128,
                _ => DataType::Decimal256,
            };
        let [a, b] = [a, b].map(|Exact { value, size }| {
            let to = width(size.digits().max(1).try_into().ok()?, size.places.try_into().ok()?);
            Some(cast(value, to))
        });
        Some(binary_expr(a?, *op, b?))
    }

    fn rounded(self, call: &ScalarFunction) -> Option<Expr> {
        let ("round" | "trunc" | "floor" | "ceil", [value, places @ ..]) =
            (call.name(), &call.args[..])
        else {
            return None;
        };
        let Exact { value, size } = self.of(value)?;
        let mut arguments = vec![self.sized(value, Size { whole: size.whole + 1, ..size })?];
        if let [places] = places {
            // Other numbers of places keep or remove all digits, and may be beyond the range of the function.
            let (least, most) = (-i64::from(size.whole) - 1, i64::from(size.places));
            let count = match places.as_literal() {
                Some(ScalarValue::Int64(Some(count))) => lit((*count).clamp(least, most)),
                _ if !places.get_type(self.schema).ok()?.is_integer() => return None,
                _ => when(places.clone().lt(lit(least)), lit(least))
                    .when(places.clone().gt(lit(most)), lit(most))
                    .otherwise(cast(places.clone(), DataType::Int64))
                    .ok()?,
            };
            arguments.push(count);
        }
        Some(call.func.call(arguments))
    }

    /// Makes a call of `sum` or `avg` add exact values, in a decimal that cannot overflow.
    fn sum(self, call: &mut Expr, companions: &mut Companions) -> Option<ResultConversion> {
        let (name @ ("sum" | "avg"), [argument], _) = call_parts(call)? else { return None };
        let Exact { value, size } = self.of(argument)?;
        *argument = self.sized(value, Size { whole: size.whole + SUM_DIGITS, ..size })?;
        if name == "sum" {
            return Some(Box::new(|total| implicit(total, DataType::Float64)));
        }
        let count = into_sum(call, companions);
        Some(Box::new(|total| Formula::quotient(total, count).rounded(DataType::Float64)))
    }
}

/// The state of a plan in which the origin of a column is traced.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    Planned,
    /// It has passed [`compute_exactly`].
    Computed,
}

impl Stage {
    /// Returns the size of the exact values that a column of doubles was rounded from, if all its values have one.
    pub(super) fn output_size(self, plan: &LogicalPlan, index: usize) -> Option<Size> {
        if *element(plan.schema().fields().get(index)?.data_type()) != DataType::Float64 {
            return None;
        }
        let inputs = plan.inputs();
        // Tracing all columns of an expression through many nodes would take exponential time.
        let values = ExactValues { schema: &merge_schema(&inputs), inputs: &[] };
        let of_value = |value: &Expr| match (value.clone().unalias_nested().data, self) {
            (Expr::Column(it), _) => self.column_size(&inputs, &it),
            (Expr::Literal(it, _), _) if it.is_null() => Some(Size::default()),
            (other, Self::Planned) => values.of_planned(&other).map(|it| it.size),
            (other, Self::Computed) => values.of(&other).map(|it| it.size),
        };
        let largest = |size: Size, other: Option<Size>| Some(size.max(other?));
        match plan {
            LogicalPlan::Projection(it) => of_value(&it.expr[index]),
            LogicalPlan::Values(it) => {
                it.values.iter().map(|row| of_value(&row[index])).try_fold(Size::default(), largest)
            }
            LogicalPlan::Union(_)
            | LogicalPlan::RecursiveQuery(_)
            | LogicalPlan::Subquery(_)
            | LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Limit(_)
            | LogicalPlan::Sort(_)
            | LogicalPlan::Filter(_)
            | LogicalPlan::Distinct(Distinct::All(_)) => inputs
                .iter()
                .map(|it| self.output_size(it, index))
                .try_fold(Size::default(), largest),
            LogicalPlan::Aggregate(Aggregate { aggr_expr: calls, .. })
            | LogicalPlan::Window(Window { window_expr: calls, .. })
                if let Some(call) =
                    calls.iter().nth_back(plan.schema().fields().len() - index - 1) =>
            {
                let call = call.clone().unalias_nested().data;
                let (name, arguments) = origin::call(&call);
                let value = arguments.first().filter(|_| ROW_SELECTIONS.contains(&name))?;
                // The third argument is the default of `lag` and `lead`.
                arguments.iter().skip(2).map(of_value).try_fold(of_value(value)?, largest)
            }
            LogicalPlan::Aggregate(it) => {
                of_value(grouping_set_to_exprlist(&it.group_expr).ok()?.get(index)?)
            }
            LogicalPlan::Distinct(Distinct::On(it)) => of_value(&it.select_expr[index]),
            LogicalPlan::Unnest(it) => self.output_size(&it.input, it.dependency_indices[index]),
            LogicalPlan::Join(_) | LogicalPlan::Window(_) => {
                self.column_size(&inputs, &plan.schema().qualified_field(index).into())
            }
            _ => None,
        }
    }

    pub(super) fn column_size(self, inputs: &[&LogicalPlan], column: &Column) -> Option<Size> {
        let mut found =
            inputs.iter().filter_map(|it| Some((it, it.schema().maybe_index_of_column(column)?)));
        found.next().and_then(|(input, index)| self.output_size(input, index))
    }
}

/// Rewrites a planned statement. In the analyzer, a double parameter or a folded cast would look like a literal.
pub(crate) fn compute_exactly(plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
    // `grouping` finds its keys by their expressions, which are about to change.
    let plan = ResolveGroupingFunction::new().analyze(plan, options)?;
    compute_plan(scopes::mark_outer_columns(plan)?)
}

fn compute_plan(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_up_with_subqueries(|node| {
        if let LogicalPlan::RecursiveQuery(query) = node {
            return scopes::compute_recursion(query).map(Transformed::yes);
        }
        let inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
        let inputs: Vec<&LogicalPlan> = inputs.iter().collect();
        let values = ExactValues { schema: &merge_schema(&inputs), inputs: &inputs };
        let node = rewrite_expressions(node, |it| Ok(values.compute(it)))?;
        let node = convert_aggregates(node, |call, result, companions| {
            Ok(if *result == DataType::Float64 { values.sum(call, companions) } else { None })
        });
        node.map(Transformed::yes)
    });
    Ok(rewritten?.data)
}

/// Returns the type of a list's innermost elements, or any other type itself.
pub(crate) fn element(data_type: &DataType) -> &DataType {
    if let DataType::List(item) = data_type { element(item.data_type()) } else { data_type }
}

/// Replaces the [`element`] of a type.
pub(crate) fn with_element(data_type: &DataType, to: &DataType) -> DataType {
    let DataType::List(item) = data_type else { return to.clone() };
    DataType::List(Arc::new((**item).clone().with_data_type(with_element(item.data_type(), to))))
}
