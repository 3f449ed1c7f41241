//! The operators `+`, `-`, `*`, `/` and `%`.
//!
//! A batch is computed by a loop without branches that also covers the slots of nulls, and only notes whether any result is
//! suspect. If one is, the rows are computed again one by one, which finds the error, if there is one.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, ArrowNativeTypeOp, AsArray, PrimitiveArray, new_null_array,
};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::datatypes::{
    ArrowPrimitiveType, DataType, Decimal128Type, Decimal256Type, Float32Type, Float64Type,
    Int16Type, Int32Type, Int64Type,
};
use datafusion::logical_expr::ColumnarValue;
use pyralog_values::cast::{self, Context};
use pyralog_values::column::out_of_range;
use pyralog_values::{Datum, Error, Result, Type};

use super::{INTEGERS, floats};
use crate::functions::{Call, Functions, from_datafusion};
use crate::{Binder, Typed};
use Operator::{Add, Divide, Multiply, Remainder, Subtract};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

pub(super) fn declare(all: &mut Functions) {
    for (symbol, operator) in
        [("+", Add), ("-", Subtract), ("*", Multiply), ("/", Divide), ("%", Remainder)]
    {
        let mut signatures = vec![format!("${symbol}(numeric, numeric) numeric")];
        for types in [&INTEGERS[..], &["float4", "float8"]] {
            for (left, right) in
                types.iter().flat_map(|left| types.iter().map(move |right| (left, right)))
            {
                // The names sort like the widths.
                signatures.push(format!("{symbol}({left}, {right}) {}", left.max(right)));
            }
        }
        for signature in signatures {
            let declaration = all.batch(&signature, move |call, arguments, rows| {
                operator.evaluate(call, arguments, rows)
            });
            if matches!(operator, Divide | Remainder) {
                declaration.partial();
            }
        }
        all.rewrite(&format!("{symbol}(numeric, numeric) numeric"), move |binder, it| {
            operator.bind_numerics(binder, symbol, it)
        });
    }
    all.alias("mod", "%");
    for own in INTEGERS.into_iter().chain(["float4", "float8", "numeric"]) {
        all.rewrite(&format!("+({own}) {own}"), |_, mut it| Ok(it.remove(0)));
    }
    all.rewrite("true_divide(any, any) numeric", |binder, arguments| {
        let are_integers = arguments.iter().all(|it| it.sql_type.is_integer());
        let operands = arguments.into_iter().map(|it| match it.sql_type {
            _ if are_integers => binder.cast(it, &Type::decimal(19, 0)),
            Type::Text => binder.cast(it, &Type::Numeric),
            _ => Ok(it),
        });
        let operands = operands.collect::<Result<_>>()?;
        binder.call("/", operands)
    });
}

impl Operator {
    /// The result is a decimal that cannot overflow, if there is one. Each quotient has its own scale.
    fn bind_numerics(
        self,
        binder: &mut Binder<'_>,
        symbol: &str,
        mut operands: Vec<Typed>,
    ) -> Result<Typed> {
        for operand in &mut operands {
            if let Some(Datum::Numeric(number)) = operand.literal() {
                *operand = Typed::constant(&number.clone().into(), number.decimal_type())?;
            }
        }
        let result = match (self, operands[0].sql_type.digits().zip(operands[1].sql_type.digits()))
        {
            (Divide, _) | (_, None) => Type::Numeric,
            (Multiply, Some((left, right))) => Type::decimal(left.0 + right.0, left.1 + right.1),
            (_, Some((left, right))) => Type::decimal(
                left.0.max(right.0) + u32::from(self != Remainder),
                left.1.max(right.1),
            ),
        };
        binder.call_as(&format!("${symbol}"), operands, result)
    }

    fn evaluate(self, call: &Call, arguments: &[ColumnarValue], rows: usize) -> Result<ArrayRef> {
        let results = match call.result.arrow() {
            DataType::Int16 => self.exact::<Int16Type>(call, arguments, rows)?,
            DataType::Int32 => self.exact::<Int32Type>(call, arguments, rows)?,
            DataType::Int64 => self.exact::<Int64Type>(call, arguments, rows)?,
            DataType::Decimal128(..) => self.exact::<Decimal128Type>(call, arguments, rows)?,
            DataType::Decimal256(..) => self.exact::<Decimal256Type>(call, arguments, rows)?,
            DataType::Float32 => self.rounded::<Float32Type>(call, arguments, rows)?,
            DataType::Float64 => self.rounded::<Float64Type>(call, arguments, rows)?,
            _ => None,
        };
        results.map_or_else(
            || call.map_rows(arguments, rows, &|it| self.apply(&it[0], &it[1], &call.result)),
            Ok,
        )
    }

    fn exact<T: ArrowPrimitiveType>(
        self,
        call: &Call,
        arguments: &[ColumnarValue],
        rows: usize,
    ) -> Result<Option<ArrayRef>> {
        let operands = [self.operand(call, arguments, 0)?, self.operand(call, arguments, 1)?];
        let (result, zero) = (&call.result, T::Native::ZERO);
        let checked = |it: Option<T::Native>| (it.unwrap_or(zero), it.is_none());
        Ok(match self {
            Add => zip::<T>(&operands, rows, result, |a, b| {
                let sum = a.add_wrapping(b);
                (sum, sum.is_lt(a) != b.is_lt(zero))
            }),
            Subtract => zip::<T>(&operands, rows, result, |a, b| {
                let difference = a.sub_wrapping(b);
                (difference, difference.is_gt(a) != b.is_lt(zero))
            }),
            Multiply if !result.is_integer() => {
                zip::<T>(&operands, rows, result, |a, b| (a.mul_wrapping(b), false))
            }
            Multiply => zip::<T>(&operands, rows, result, |a, b| checked(a.mul_checked(b).ok())),
            Divide => zip::<T>(&operands, rows, result, |a, b| checked(a.div_checked(b).ok())),
            Remainder => zip::<T>(&operands, rows, result, |a, b| checked(a.mod_checked(b).ok())),
        })
    }

    fn rounded<T: ArrowPrimitiveType<Native: Into<f64>>>(
        self,
        call: &Call,
        arguments: &[ColumnarValue],
        rows: usize,
    ) -> Result<Option<ArrayRef>> {
        let operands = [self.operand(call, arguments, 0)?, self.operand(call, arguments, 1)?];
        let is_zero = |it: T::Native| it.into() == 0.0;
        // Adding 0 removes the sign of -0.
        let checked = |it: T::Native, can_underflow: bool| {
            (
                it.add_wrapping(T::Native::ZERO),
                !it.into().is_finite() | (can_underflow & is_zero(it)),
            )
        };
        Ok(match self {
            Add => {
                zip::<T>(&operands, rows, &call.result, |a, b| checked(a.add_wrapping(b), false))
            }
            Subtract => {
                zip::<T>(&operands, rows, &call.result, |a, b| checked(a.sub_wrapping(b), false))
            }
            Multiply => zip::<T>(&operands, rows, &call.result, |a, b| {
                checked(a.mul_wrapping(b), !is_zero(a) & !is_zero(b))
            }),
            Divide => zip::<T>(&operands, rows, &call.result, |a, b| {
                checked(a.div_wrapping(b), !is_zero(a))
            }),
            Remainder => None,
        })
    }

    /// Gives an argument the type of the result, except that a factor keeps its scale. A constant becomes an array of one row.
    fn operand(
        self,
        call: &Call,
        arguments: &[ColumnarValue],
        position: usize,
    ) -> Result<ArrayRef> {
        let (values, from) =
            (arguments[position].to_array(1).map_err(from_datafusion)?, &call.types[position]);
        let to = match (from, &call.result) {
            (&Type::Decimal(_, own), &Type::Decimal(precision, scale)) => {
                let scale = if self == Multiply { own } else { scale };
                if own == scale
                    && from.arrow().primitive_width() == call.result.arrow().primitive_width()
                {
                    return Ok(values);
                }
                Type::Decimal(precision, scale)
            }
            (_, result) => result.clone(),
        };
        cast::array(&values, from, &to.into(), Context::Implicit, &call.environment)
    }

    fn apply(self, left: &Datum<'_>, right: &Datum<'_>, result: &Type) -> Result<Datum<'static>> {
        let division_by_zero = || Err(Error::new("22012", "division by zero"));
        match (left, right) {
            (Datum::Null, _) | (_, Datum::Null) => Ok(Datum::Null),
            (&Datum::Int(a), &Datum::Int(b)) => {
                let integer = match self {
                    Add => a.checked_add(b),
                    Subtract => a.checked_sub(b),
                    Multiply => a.checked_mul(b),
                    _ if b == 0 => return division_by_zero(),
                    Divide => a.checked_div(b),
                    Remainder => Some(a.wrapping_rem(b)),
                };
                integer.map(Datum::Int).ok_or_else(|| out_of_range(result))
            }
            (&Datum::Float(a), &Datum::Float(b)) => match self {
                Add => floats::finite(a + b, &[a, b]),
                Subtract => floats::finite(a - b, &[a, b]),
                Multiply => floats::nonzero(a * b, &[a, b]),
                _ if b == 0.0 && !a.is_nan() => division_by_zero(),
                Divide => floats::nonzero(a / b, &[a, b]),
                Remainder => Ok((a % b).into()),
            },
            _ => {
                let (a, b) = (left.numeric(), right.numeric());
                let number = match self {
                    Add => a.add(b),
                    Subtract => a.sub(b),
                    Multiply => a.mul(b),
                    Divide => a.div(b),
                    Remainder => a.rem(b),
                };
                number.map(Datum::from)
            }
        }
    }
}

/// Applies a function that returns a result and whether it is suspect. Returns `None` if any is.
fn zip<T: ArrowPrimitiveType>(
    operands: &[ArrayRef; 2],
    rows: usize,
    result: &Type,
    function: impl Fn(T::Native, T::Native) -> (T::Native, bool),
) -> Option<ArrayRef> {
    let [left, right] = operands.each_ref().map(AsArray::as_primitive::<T>);
    if left.null_count() == left.len() || right.null_count() == right.len() {
        return Some(new_null_array(&result.arrow(), rows));
    }
    let (mut values, mut is_suspect) = (vec![T::Native::ZERO; rows], false);
    let mut store = |slot: &mut T::Native, (value, is_own_suspect): (T::Native, bool)| {
        *slot = value;
        is_suspect |= is_own_suspect;
    };
    match (&left.values()[..], &right.values()[..]) {
        (&[a], &[b]) => values.iter_mut().for_each(|slot| store(slot, function(a, b))),
        (all, &[b]) => {
            values.iter_mut().zip(all).for_each(|(slot, a)| store(slot, function(*a, b)));
        }
        (&[a], all) => {
            values.iter_mut().zip(all).for_each(|(slot, b)| store(slot, function(a, *b)));
        }
        (left, right) => values
            .iter_mut()
            .zip(left)
            .zip(right)
            .for_each(|((slot, a), b)| store(slot, function(*a, *b))),
    }
    let nulls = NullBuffer::union(
        left.nulls().filter(|it| it.null_count() > 0),
        right.nulls().filter(|it| it.null_count() > 0),
    );
    (!is_suspect).then(|| {
        Arc::new(PrimitiveArray::<T>::new(values.into(), nulls).with_data_type(result.arrow()))
            as ArrayRef
    })
}
