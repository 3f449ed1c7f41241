//! Converts numbers and dates that are compared with each other or share a result, before `DataFusion` coerces them.
//!
//! `DataFusion` would round a double to a decimal with 15 places, and drop the zone of a timestamp beside a date. Here, as in
//! `PostgreSQL`, a decimal beside a double becomes a double, unless that double has an [exact value](super::literals).

use std::sync::Arc;

use datafusion::arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, TimeUnit};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{InSubquery, SetComparison};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Case, Cast, Expr, ExprSchemable as _, LogicalPlan, Operator, Subquery, cast,
};

use super::arithmetic::Step;
use super::final_types::{IMPLICIT, implicit, list_operands, unify_decimals};
use super::literals::{ExactValues, Size, element, with_element};
use super::simplifier::OPAQUE;
use super::{compared_values, project_rows, rewrite_expressions};

/// The digits that every double preserves.
const SHORT_DIGITS_MAX: u16 = 15;

/// The digits that identify every double.
const DOUBLE_DIGITS_MAX: u16 = 17;

/// The digits before or after the point up to which a literal is within the range of a `REAL`.
const REAL_EXPONENT_MAX: u16 = 37;

/// The least size of a literal that shares a result with a decimal. Earlier releases printed such results with these places.
pub(super) const SHARED_SIZE_MIN: Size = Size { whole: 15, places: 15 };

/// The role of a value, or of the elements of a list, among other operands.
#[derive(Clone)]
pub(super) enum Operand {
    /// A float of this type that has no exact value.
    Float(DataType),
    /// A double that has an exact value. A long one is a literal that a double would change.
    Literal {
        size: Size,
        is_long: bool,
    },
    Decimal(Size),
    Integer {
        size: Size,
        is_long: bool,
    },
    Date,
    /// A timestamp with this zone.
    Instant(Arc<str>),
    Null,
    Other,
}

impl Operand {
    /// Returns the role of an expression that is being planned.
    pub(super) fn of_planned(expr: &Expr, schema: &DFSchema) -> Self {
        let values = ExactValues { schema, inputs: &[] };
        match expr {
            Expr::Alias(it) => Self::of_planned(&it.expr, schema),
            Expr::Cast(it)
                if it.field.name() == IMPLICIT
                    && element(it.field.data_type()).is_decimal()
                    && let Some(exact) = values.of_planned(&it.expr) =>
            {
                Self::Literal { size: exact.size, is_long: true }
            }
            _ => Self::new(expr, values, || values.of_planned(expr).map(|it| it.size)),
        }
    }

    fn new(expr: &Expr, values: ExactValues<'_>, exact: impl FnOnce() -> Option<Size>) -> Self {
        let Ok(data_type) = expr.get_type(values.schema) else { return Self::Other };
        match (element(&data_type), Size::of_type(&data_type)) {
            (DataType::Float64, _) if let Some(size) = exact() => {
                Self::Literal { size, is_long: is_long_literal(expr) }
            }
            (float, _) if float.is_floating() => Self::Float(float.clone()),
            (decimal, Some(size)) if decimal.is_decimal() => Self::Decimal(size),
            (_, Some(size)) => Self::Integer { size, is_long: is_long_literal(expr) },
            (DataType::Date32 | DataType::Date64, _) => Self::Date,
            (DataType::Timestamp(_, Some(zone)), _) => Self::Instant(Arc::clone(zone)),
            (DataType::Null, _) => Self::Null,
            _ => Self::Other,
        }
    }

    fn size(&self) -> Option<Size> {
        match self {
            Self::Literal { size, .. } | Self::Decimal(size) | Self::Integer { size, .. } => {
                Some(*size)
            }
            _ => None,
        }
    }

    fn literal_size(&self) -> Option<Size> {
        self.size().filter(|_| matches!(self, Self::Literal { .. }))
    }
}

pub(super) fn is_long_literal(expr: &Expr) -> bool {
    let is_long = |it: u64| it.checked_shr(it.trailing_zeros()) >= Some(1 << f64::MANTISSA_DIGITS);
    match expr {
        Expr::Negative(it) => is_long_literal(it),
        Expr::Literal(ScalarValue::Int64(Some(it)), _) => is_long(it.unsigned_abs()),
        Expr::Literal(ScalarValue::UInt64(Some(it)), _) => is_long(*it),
        Expr::Cast(Cast { expr, field }) if field.name() == IMPLICIT => {
            matches!(&**expr, Expr::Cast(it) if matches!(*it.expr, Expr::Literal(ScalarValue::Utf8(_), _)))
        }
        _ => false,
    }
}

/// The change that a group of operands needs.
pub(super) enum Conversion {
    None,
    /// Decimals become floats of this type.
    ToFloat(DataType),
    /// Decimals, and doubles with an exact value, become `REAL`.
    ToReal,
    /// Doubles with an exact value become decimals of this type.
    ToDecimal(DataType),
    /// Integers fail if a double would change them.
    CheckIntegers,
    /// Dates become midnight in this zone.
    ToZone(Arc<str>),
}

impl Conversion {
    /// Returns the conversion of the values of one result, as in `CASE`, `UNION` or `coalesce`.
    pub(super) fn shared(operands: &[Operand]) -> Self {
        let has = |test: fn(&Operand) -> bool| operands.iter().any(test);
        let has_decimal = has(|it| matches!(it, Operand::Decimal(_)));
        let has_long = has(|it| {
            matches!(
                it,
                Operand::Literal { is_long: true, .. } | Operand::Integer { is_long: true, .. }
            )
        });
        if has(|it| matches!(it, Operand::Other)) {
            return Self::None;
        }
        let fits_real = largest(operands, Operand::literal_size)
            .is_none_or(|it| it.whole.max(it.places) <= REAL_EXPONENT_MAX);
        if fits_real && widest_float(operands) == Some(DataType::Float32) {
            return Self::ToReal;
        }
        let (Some(literals), None) =
            (largest(operands, Operand::literal_size), widest_float(operands))
        else {
            return Self::inexact(operands);
        };
        let all = largest(operands, Operand::size).unwrap_or(literals);
        let size = match (has_decimal, has_long) {
            (true, _) if has(|it| matches!(it, Operand::Literal { is_long: false, .. })) => {
                literals.max(SHARED_SIZE_MIN)
            }
            (true, _) => literals,
            (false, true) => all.at_least(DECIMAL128_MAX_PRECISION),
            (false, false) => return Self::CheckIntegers,
        };
        Self::exact(size, all)
    }

    /// Returns the conversion of values that are compared.
    fn compared(operands: &[Operand]) -> Self {
        let (Some(literals), None) =
            (largest(operands, Operand::literal_size), widest_float(operands))
        else {
            return Self::inexact(operands);
        };
        let all = largest(operands, Operand::size).unwrap_or(literals);
        // Text is read as the type of the number, and a decimal would round it.
        let needs_digits = if operands.iter().any(|it| matches!(it, Operand::Other)) {
            operands.iter().any(|it| matches!(it, Operand::Literal { is_long: true, .. }))
        } else {
            // Two integers would also be compared with each other as doubles.
            let integers = operands.iter().filter(|it| matches!(it, Operand::Integer { .. }));
            literals.digits() > SHORT_DIGITS_MAX || integers.count() > 1
        };
        if !needs_digits && !operands.iter().any(|it| matches!(it, Operand::Decimal(_))) {
            return Self::None;
        }
        // A narrow decimal keeps the other operand usable for pruning, but must leave it room before the point.
        Self::exact(if literals.places > SHARED_SIZE_MIN.places { all } else { literals }, all)
    }

    /// Returns the conversion of an `IN` list with several items. Unlike `=`, it compares a `REAL` with literals as `REAL`.
    fn listed(operands: &[Operand]) -> Self {
        match Self::shared(operands) {
            Self::ToReal => Self::ToReal,
            _ => Self::compared(operands),
        }
    }

    fn exact(size: Size, all: Size) -> Self {
        match (size.decimal(), size.max(all).decimal()) {
            (Some(decimal), Some(_)) => Self::ToDecimal(decimal),
            _ => Self::ToFloat(DataType::Float64),
        }
    }

    fn inexact(operands: &[Operand]) -> Self {
        let zone = operands.iter().find_map(|it| match it {
            Operand::Instant(zone) => Some(Self::ToZone(Arc::clone(zone))),
            _ => None,
        });
        widest_float(operands).map(Self::ToFloat).or(zone).unwrap_or(Self::None)
    }

    /// Returns the type that a value of the type `own` gets.
    pub(super) fn result(&self, own: &DataType) -> DataType {
        let to = match (self, element(own)) {
            (Self::ToFloat(to), from) if from.is_decimal() => to.clone(),
            (Self::ToReal, from) if from.is_decimal() || from.is_floating() => DataType::Float32,
            (Self::ToDecimal(to), DataType::Float64) => to.clone(),
            (Self::ToZone(zone), DataType::Date32 | DataType::Date64) => {
                DataType::Timestamp(TimeUnit::Microsecond, Some(Arc::clone(zone)))
            }
            (_, from) => from.clone(),
        };
        with_element(own, &to)
    }

    /// Converts a value of the type `own`.
    pub(super) fn apply(&self, value: Expr, own: &DataType) -> Expr {
        let to = self.result(own);
        match (self, element(own)) {
            (Self::CheckIntegers, DataType::Int64 | DataType::UInt64)
                if value.as_literal().is_none() =>
            {
                Step::FitsDouble.of(value)
            }
            _ if to == *own => value,
            // An implicit cast would read the date in the session's zone.
            (Self::ToZone(_), _) => cast(value, to),
            _ => implicit(value, to),
        }
    }

    /// Converts a value in the analyzer, where no later step replaces a double with its exact value.
    fn apply_exactly(&self, value: Expr, values: ExactValues<'_>) -> Expr {
        let Ok(own) = value.get_type(values.schema) else { return value };
        match self {
            Self::ToDecimal(_) if let Some(exact) = values.of(&value) => {
                cast(exact.value, self.result(&own))
            }
            _ => self.apply(value, &own),
        }
    }
}

fn largest(operands: &[Operand], size: fn(&Operand) -> Option<Size>) -> Option<Size> {
    operands.iter().filter_map(size).reduce(Size::max)
}

/// Returns the widest type of the floats, if one of them has no exact value.
fn widest_float(operands: &[Operand]) -> Option<DataType> {
    let floats = operands.iter().filter_map(|it| match it {
        Operand::Float(own) => Some(own.clone()),
        _ => None,
    });
    floats.max_by_key(DataType::primitive_width)
}

/// Converts the expressions of one result while they are planned.
pub(super) fn align_results(results: Vec<&mut Expr>, schema: &DFSchema) {
    let types = results.iter().map(|it| it.get_type(schema));
    let Ok(types) = types.collect::<Result<Vec<_>>>() else { return };
    if types.iter().all(|it| *it == types[0]) {
        return;
    }
    let operands: Vec<_> = results.iter().map(|it| Operand::of_planned(it, schema)).collect();
    let conversion = Conversion::shared(&operands);
    for (result, own) in results.into_iter().zip(&types) {
        *result = conversion.apply(std::mem::take(result), own);
    }
}

/// Converts the operands of all comparisons of a node.
pub(super) fn align_comparisons(mut node: LogicalPlan) -> Result<LogicalPlan> {
    let inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
    let inputs: Vec<&LogicalPlan> = inputs.iter().collect();
    // These are the equalities of `USING`, `INTERSECT` and `EXCEPT`, whose inputs may have the same column names.
    if let LogicalPlan::Join(join) = &mut node {
        let [left, right] = [0, 1].map(|it| values_of(&inputs[it..=it]));
        join.on
            .iter_mut()
            .for_each(|(a, b)| align(vec![(a, left), (b, right)], Conversion::compared));
    }
    let values = ExactValues { schema: &merge_schema(&inputs), inputs: &inputs };
    rewrite_expressions(node, |mut expr| {
        let is_list = matches!(&expr, Expr::InList(it) if it.list.len() > 1);
        let choose = if is_list { Conversion::listed } else { Conversion::compared };
        let operands = match &mut expr {
            Expr::InSubquery(InSubquery { expr: value, subquery, .. })
            | Expr::SetComparison(SetComparison { expr: value, subquery, .. }) => {
                align_with_rows(value, subquery, values)?;
                Vec::new()
            }
            Expr::Case(Case { expr: Some(value), when_then_expr, .. }) => {
                when_then_expr.iter_mut().map(|it| &mut *it.0).chain([&mut **value]).collect()
            }
            // The planner makes such calls of `ANY`, `ALL` and `@>`.
            Expr::ScalarFunction(call) if call.name().starts_with("array_has") => {
                let operands = list_operands(call);
                align(operands.iter_mut().map(|it| (it, values)).collect(), Conversion::compared);
                unify_decimals(operands, values.schema);
                Vec::new()
            }
            // The type of a long difference of numbers takes long to compute, so the last operand is examined first.
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) => {
                let is_time = right.get_type(values.schema).is_ok_and(|it| it.is_temporal());
                if is_time { vec![&mut **left, &mut **right] } else { Vec::new() }
            }
            other => compared_values(other),
        };
        align(operands.into_iter().map(|it| (it, values)).collect(), choose);
        Ok(expr)
    })
}

fn values_of<'a>(input: &'a [&'a LogicalPlan]) -> ExactValues<'a> {
    ExactValues { schema: input[0].schema(), inputs: input }
}

fn operand(expr: &Expr, values: ExactValues<'_>) -> Operand {
    // A column may have been rounded, and then equals other numbers only as a double.
    let is_kept = |it: &Size| !is_column(expr, values.schema) || it.digits() <= DOUBLE_DIGITS_MAX;
    Operand::new(expr, values, || values.of(expr).map(|it| it.size).filter(is_kept))
}

/// Returns whether an expression is a column of doubles, with or without the mark of [`super::literals::exact_column`].
fn is_column(expr: &Expr, schema: &DFSchema) -> bool {
    match expr {
        Expr::Cast(it) if it.field.name() == IMPLICIT => is_column(&it.expr, schema),
        Expr::ScalarFunction(it) if it.name() == OPAQUE => is_column(&it.args[0], schema),
        Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::ScalarSubquery(_) => {
            expr.get_type(schema).is_ok_and(|it| element(&it).is_floating())
        }
        _ => false,
    }
}

fn align(compared: Vec<(&mut Expr, ExactValues<'_>)>, choose: fn(&[Operand]) -> Conversion) {
    let operands: Vec<_> = compared.iter().map(|(it, values)| operand(it, *values)).collect();
    let conversion = choose(&operands);
    if !matches!(conversion, Conversion::None) {
        for (expr, values) in compared {
            *expr = conversion.apply_exactly(std::mem::take(expr), values);
        }
    }
}

fn align_with_rows(value: &mut Expr, rows: &mut Subquery, values: ExactValues<'_>) -> Result<()> {
    let plan = Arc::clone(&rows.subquery);
    let ([column], input) = (&plan.schema().columns()[..], [&*plan]) else { return Ok(()) };
    let (written, mut column) = (Expr::Column(column.clone()), Expr::Column(column.clone()));
    align(vec![(value, values), (&mut column, values_of(&input))], Conversion::compared);
    if column == written { Ok(()) } else { project_rows(rows, column) }
}
