//! Comparisons, concatenation and arithmetic.

use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, Float64Type, Int64Type, IntervalMonthDayNanoType};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator::{
    self, Divide, Eq, Gt, GtEq, ILikeMatch, IsDistinctFrom, IsNotDistinctFrom, LikeMatch, Lt, LtEq,
    Minus, Modulo, Multiply, NotEq, NotILikeMatch, NotLikeMatch, Plus, RegexIMatch, RegexMatch,
    RegexNotIMatch, RegexNotMatch, StringConcat,
};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{Expr, binary_expr, lit};
use pyralog_engine::failure::Failure;

use super::coercion::{Operand, Typer, common, is_parameter};
use crate::column_type::ColumnType::{
    self, BigInt, Bytea, Date, Double, Integer, Interval, PlainNumeric, Real, SmallInt, Text, Time,
    Timestamp, TimestampTz,
};
use crate::error::{Result, fail};
use crate::limits::WIDE_NUMERIC_DIGITS;
use crate::scalar::calendar::{self, DAY_US, Zone};
use crate::scalar::decimal::Decimal;
use crate::scalar::{interval, map, zip};

fn division_by_zero() -> Failure {
    fail("22012", "division by zero")
}

/// Checks the result of an operation on finite or infinite doubles. Arrow distinguishes the signs of zero and NaN, so it drops them.
pub(super) fn checked_double(result: f64, operands: &[f64]) -> Result<f64> {
    if result.is_infinite() && operands.iter().all(|it| it.is_finite()) {
        return Err(Double.out_of_range("the result"));
    }
    Ok(if result.is_nan() { f64::NAN } else { result + 0.0 })
}

impl Typer<'_> {
    pub(super) fn binary(&self, mut left: Expr, op: Operator, mut right: Expr) -> Result<Expr> {
        match op {
            Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom => {
                self.compare(vec![&mut left, &mut right])?;
            }
            StringConcat => {
                let operands = [self.operand(&left), self.operand(&right)];
                let is_binary = operands.contains(&Operand::Typed(Bytea))
                    && !operands.contains(&Operand::Typed(Text));
                if !operands.contains(&Operand::Foreign) && !operands.contains(&Operand::Pending) {
                    let to = if is_binary { Bytea } else { Text };
                    (left, right) = (self.coerce(left, to)?, self.coerce(right, to)?);
                } else if [&left, &right].iter().all(|it| !self.is_list(it)) {
                    self.choose_text(vec![&mut left, &mut right])?;
                }
            }
            RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch | LikeMatch | ILikeMatch
            | NotLikeMatch | NotILikeMatch => self.pad(&mut left)?,
            Plus | Minus | Multiply | Divide | Modulo => return self.arithmetic(left, op, right),
            _ => {}
        }
        self.unpad_operands(binary_expr(left, op, right))
    }

    fn is_list(&self, value: &Expr) -> bool {
        self.field(value).is_some_and(|it| matches!(it.data_type(), DataType::List(_)))
    }

    /// Plans `IN`. Several constants get one common type with the value, and each other item is compared on its own.
    pub(super) fn in_list(&self, InList { expr, list, negated }: &mut InList) -> Result<Expr> {
        let is_constant = |it: &mut Expr| it.column_refs().into_iter().all(is_parameter);
        let (mut constants, mut tests): (Vec<_>, _) =
            (list.extract_if(.., is_constant).collect(), Vec::new());
        if constants.len() > 1 {
            let mut value = (**expr).clone();
            self.unify(constants.iter_mut().chain([&mut value]).collect())?;
            tests.push(value.in_list(std::mem::take(&mut constants), *negated));
        }
        let (op, connective) = if *negated { (NotEq, Operator::And) } else { (Eq, Operator::Or) };
        for item in constants.into_iter().chain(list.drain(..)) {
            tests.push(self.binary((**expr).clone(), op, item)?);
        }
        Ok(tests.into_iter().reduce(|a, b| binary_expr(a, connective, b)).unwrap_or(lit(*negated)))
    }

    pub(super) fn negate(&self, value: Expr) -> Result<Expr> {
        match self.type_of(&value) {
            Some(float @ (Real | Double)) => {
                self.arithmetic(value, Multiply, self.coerce(lit(-1), float)?)
            }
            Some(PlainNumeric) => self.arithmetic(value, Multiply, lit(-1)),
            _ => Ok(Expr::Negative(Box::new(value))),
        }
    }

    fn arithmetic(&self, left: Expr, op: Operator, right: Expr) -> Result<Expr> {
        let resolve = |value: Expr, other: Operand| match (self.operand(&value), other) {
            (Operand::Untyped, Operand::Typed(other)) => self.resolve(
                value,
                match (other, op) {
                    (Date | Time | Timestamp | TimestampTz, Plus) => Interval,
                    (Interval, Multiply | Divide) => Double,
                    _ => other,
                },
            ),
            (Operand::Typed(BigInt), Operand::Typed(SmallInt | Integer)) => {
                Ok(match value.as_literal() {
                    Some(ScalarValue::Int64(Some(it))) if let Ok(narrow) = i32::try_from(*it) => {
                        lit(narrow)
                    }
                    _ => value,
                })
            }
            _ => Ok(value),
        };
        let (a, b) = (self.operand(&left), self.operand(&right));
        let (left, right) = (resolve(left, b)?, resolve(right, a)?);
        match (self.type_of(&left), self.type_of(&right)) {
            (None | Some(Text), _) | (_, None | Some(Text)) => {
                self.unpad_operands(binary_expr(left, op, right))
            }
            (Some(a), Some(b)) if a.is_integer() && b.is_integer() => {
                Ok(binary_expr(left, op, right))
            }
            (Some(a), Some(b)) if a.digits().and(b.digits()).is_some() => {
                self.decimals(left, op, right)
            }
            (Some(a), Some(b)) if a.is_number() && b.is_number() => {
                let result = self.doubles(left, op, right)?;
                self.coerce(result, if (a, b) == (Real, Real) { Real } else { Double })
            }
            (Some(a), Some(b)) => {
                let is_swapped = op == Plus && (b.is_moment() || (a, b) == (Interval, Time))
                    || op == Multiply && b == Interval;
                let planned = if is_swapped {
                    self.times((right, b), op, (left, a))
                } else {
                    self.times((left, a), op, (right, b))
                };
                planned?.ok_or_else(|| fail("42883", format!("there is no operator {a} {op} {b}")))
            }
        }
    }

    fn doubles(&self, left: Expr, op: Operator, right: Expr) -> Result<Expr> {
        let operands = vec![self.coerce(left, Double)?, self.coerce(right, Double)?];
        let compute = move |a: f64, b: f64| {
            let result = match op {
                Plus => a + b,
                Minus => a - b,
                Multiply => a * b,
                _ if b == 0.0 && !a.is_nan() => return Err(division_by_zero()),
                Divide => a / b,
                _ => a % b,
            };
            if result == 0.0
                && matches!(op, Multiply | Divide)
                && a != 0.0
                && b != 0.0
                && b.is_finite()
            {
                return Err(Double.out_of_range("the result"));
            }
            checked_double(result, &[a, b])
        };
        Ok(self.call((op, Double), operands, move |it| {
            zip::<Float64Type, Float64Type, Float64Type>(it, compute)
        }))
    }

    fn decimals(&self, left: Expr, op: Operator, right: Expr) -> Result<Expr> {
        let [a, b] = [&left, &right]
            .map(|it| self.narrowest(it).and_then(ColumnType::as_numeric).unwrap_or(PlainNumeric));
        let [x, y] = [a, b].map(|it| {
            let (precision, scale) = it.digits().unwrap_or_default();
            (i32::from(precision) - i32::from(scale), i32::from(scale))
        });
        let result = match op {
            _ if op == Divide || a.is_plain_numeric() || b.is_plain_numeric() => PlainNumeric,
            Multiply => ColumnType::numeric(x.0 + y.0 + 1, x.1 + y.1),
            _ => ColumnType::numeric(x.0.max(y.0) + 1, x.1.max(y.1)),
        };
        let (left, right) = (self.coerce(left, a)?, self.coerce(right, b)?);
        // Arrow is faster, and exact unless it has to limit the precision.
        if op != Modulo && matches!(result, ColumnType::Numeric(..=38, _)) {
            return Ok(binary_expr(left, op, right));
        }
        Ok(self.call((op, result), vec![left, right], move |operands| {
            Decimal::zip(&operands[0], Decimal::read(&operands[1]), result, |a, b| match op {
                Plus => Ok(a.add(b)),
                Minus => Ok(a.add(b.negated())),
                Multiply => Ok(a.multiply(b)),
                _ if b.is_zero() => Err(division_by_zero()),
                Divide => Ok(a.divide(b)),
                _ => Ok(a.remainder(b)),
            })
        }))
    }

    /// Plans `div`, which is the quotient of two numerics without its fraction.
    pub(super) fn quotient(&self, left: Expr, right: Expr) -> Result<Expr> {
        let operands = vec![self.exact_number("div", left)?, self.exact_number("div", right)?];
        let result = ColumnType::numeric(WIDE_NUMERIC_DIGITS.into(), 0);
        Ok(self.call(("div", result), operands, move |operands| {
            Decimal::zip(&operands[0], Decimal::read(&operands[1]), result, |a, b| {
                if b.is_zero() { Err(division_by_zero()) } else { Ok(a.quotient(b)) }
            })
        }))
    }

    pub(super) fn exact_number(&self, function: &str, value: Expr) -> Result<Expr> {
        match self.type_of(&value) {
            Some(other) if other.digits().is_none() => {
                Err(fail("42883", format!("{function} does not take a value of type {other}")))
            }
            _ => self.resolve(value, PlainNumeric),
        }
    }

    pub(super) fn sign(&self, value: Expr) -> Result<Expr> {
        let result = match self.type_of(&value) {
            Some(from) if from.is_decimal() => ColumnType::Numeric(1, 0),
            Some(other) if !other.is_number() => {
                return Err(fail("42883", format!("sign does not take a value of type {other}")));
            }
            _ => Double,
        };
        let zone = Arc::clone(&self.time_zone);
        Ok(self.call(("sign", result), vec![self.coerce(value, Double)?], move |values| {
            let sign = |it: f64| Ok(f64::from(i8::from(it > 0.0) - i8::from(it < 0.0)));
            result.convert(&map::<Float64Type, Float64Type>(&values[0], sign)?, &zone)
        }))
    }

    /// Plans `age`, which is a difference in months, days and time.
    pub(super) fn age(&self, end: Expr, start: Expr) -> Result<Expr> {
        let types = [&end, &start].map(|it| self.type_of(it));
        if let Some(other) = types.into_iter().flatten().find(|it| !it.is_moment()) {
            return Err(fail("42883", format!("age does not take a value of type {other}")));
        }
        let is_local = types.contains(&Some(Timestamp)) && !types.contains(&Some(TimestampTz));
        let from = if is_local { Timestamp } else { TimestampTz };
        let (zone, operands) =
            (self.zone(from)?, vec![self.coerce(end, from)?, self.coerce(start, from)?]);
        Ok(self.call(("age", Interval), operands, move |operands| {
            zip::<Int64Type, Int64Type, IntervalMonthDayNanoType>(
                &[from.micros(&operands[0])?, from.micros(&operands[1])?],
                |end, start| zone.age(end, start),
            )
        }))
    }

    /// Plans arithmetic on dates, times and intervals. Returns `None` if there is no such operator.
    fn times(
        &self,
        (left, a): (Expr, ColumnType),
        op: Operator,
        (right, b): (Expr, ColumnType),
    ) -> Result<Option<Expr>> {
        let sign = if op == Minus { -1 } else { 1 };
        let [x, y, result] = match (a, op, b) {
            (Date, Plus | Minus, SmallInt | Integer | BigInt) => [Date, BigInt, Date],
            (Date, Minus, Date) => [Date, Date, Integer],
            (Date, Plus | Minus, Interval | Time) => [Timestamp, Interval, Timestamp],
            (Timestamp | TimestampTz, Plus | Minus, Interval | Time)
            | (Time | Interval, Plus | Minus, Interval) => [a, Interval, a],
            (Time, Minus, Time) => [Time, Time, Interval],
            (_, Minus, _)
                if a.is_moment()
                    && let Some(both) = common(a, b) =>
            {
                [both, both, Interval]
            }
            (Interval, Multiply | Divide, _) if b.is_number() => [Interval, Double, Interval],
            _ => return Ok(None),
        };
        let (operands, time_zone) =
            (vec![self.coerce(left, x)?, self.coerce(right, y)?], Arc::clone(&self.time_zone));
        let zone = if x == TimestampTz { Zone::parse(&time_zone)? } else { Zone::Fixed(0) };
        Ok(Some(self.call((op, result), operands, move |operands| {
            if x == Interval {
                return intervals(op, operands);
            }
            let second = if matches!(y, Interval | BigInt) {
                Arc::clone(&operands[1])
            } else {
                y.micros(&operands[1])?
            };
            let operands = &[x.micros(&operands[0])?, second];
            let micros = match (y, result) {
                (_, Interval) => {
                    return zip::<Int64Type, Int64Type, IntervalMonthDayNanoType>(
                        operands,
                        |a, b| interval::between(a - b),
                    );
                }
                (_, Integer) => {
                    let days = zip::<Int64Type, Int64Type, Int64Type>(operands, |a, b| {
                        Ok((a - b) / DAY_US)
                    })?;
                    return Integer.convert(&days, &time_zone);
                }
                (BigInt, _) => zip::<Int64Type, Int64Type, Int64Type>(operands, |date, days| {
                    calendar::checked(
                        days.checked_mul(DAY_US * sign).and_then(|it| it.checked_add(date)),
                    )
                }),
                (_, Time) => {
                    zip::<Int64Type, IntervalMonthDayNanoType, Int64Type>(operands, |time, it| {
                        Ok((time + it.nanoseconds / 1000 * sign).rem_euclid(DAY_US))
                    })
                }
                _ => zip::<Int64Type, IntervalMonthDayNanoType, Int64Type>(operands, |time, it| {
                    zone.add(
                        time,
                        if op == Minus {
                            it.checked_neg().ok_or_else(calendar::out_of_range)?
                        } else {
                            it
                        },
                    )
                }),
            };
            result.of_micros(&micros?, &time_zone)
        })))
    }
}

fn intervals(op: Operator, operands: &[ArrayRef]) -> Result<ArrayRef> {
    type Intervals = IntervalMonthDayNanoType;
    if matches!(op, Plus | Minus) {
        return zip::<Intervals, Intervals, Intervals>(operands, |a, b| {
            if op == Plus { a.checked_add(b) } else { a.checked_sub(b) }
                .ok_or_else(calendar::out_of_range)
        });
    }
    zip::<Intervals, Float64Type, Intervals>(operands, |it, number| match op {
        Multiply => interval::scale(it, |part| part * number),
        _ if number == 0.0 => Err(division_by_zero()),
        _ => interval::scale(it, |part| part / number),
    })
}
