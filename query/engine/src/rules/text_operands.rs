//! Reads the text that stands for a decimal, a time or a boolean.
//!
//! Coercion would round it to the places of the other operand, read it as nanoseconds, which end in the year 2262, or reject it.

use std::sync::Arc;

use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::datatypes::{
    DECIMAL128_MAX_SCALE, DataType, Date32Type, TimeUnit, TimestampNanosecondType,
};
use datafusion::arrow::temporal_conversions::NANOSECONDS_IN_DAY;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::{Expr, ExprSchemable as _, cast, lit};

use super::bytes::decode_literals;
use super::literals::Exact;
use super::numbers::INTERVAL;
use super::quotients::wide_decimal;
use crate::function::conversion;
use crate::mixed::without_exponent;
use crate::time_text::to_rfc_3339;

/// The digits of a fraction of a second that microseconds hold.
const MICROSECOND_DIGITS: usize = 6;

const NANOSECONDS: DataType = DataType::Timestamp(TimeUnit::Nanosecond, None);

/// Casts the text and the dates among the operands of a comparison. None of them may be mixed.
pub(super) fn read_compared(mut operands: Vec<&mut Expr>, schema: &DFSchema) {
    read_intervals(&mut operands, schema);
    decode_literals(&mut operands, schema);
    let types: Vec<_> =
        operands.iter().map(|it| it.get_type(schema).unwrap_or(DataType::Null)).collect();
    let is_read = |it: &&DataType| {
        it.is_decimal() || matches!(it, DataType::Timestamp(..) | DataType::Boolean)
    };
    let other = types.iter().find(is_read);
    let Some(other) = other else { return };
    for (date, _) in operands.iter_mut().zip(&types).filter(|it| *it.1 == DataType::Date32) {
        **date = match other {
            &NANOSECONDS => nearest_midnight(std::mem::take(*date)),
            DataType::Timestamp(_, None) => cast(std::mem::take(*date), other.clone()),
            _ => continue,
        };
    }
    for (text, _) in operands.into_iter().zip(&types).filter(|it| it.1.is_string()) {
        let literal = text.as_literal().and_then(|it| it.try_as_str()?);
        *text = match other {
            DataType::Timestamp(_, zone) if literal.is_some_and(|it| !has_nanoseconds(it)) => {
                cast(text.clone(), DataType::Timestamp(TimeUnit::Microsecond, zone.clone()))
            }
            DataType::Boolean if literal.is_some() => cast(text.clone(), DataType::Boolean),
            DataType::Timestamp(..) | DataType::Boolean => continue,
            _ if let Some(exact) = literal.and_then(without_exponent).and_then(Exact::literal) => {
                exact.value
            }
            _ => cast(text.clone(), wide_decimal(DECIMAL128_MAX_SCALE)),
        };
    }
}

/// Converts a date to nanoseconds. One that is out of their range, such as 9999-12-31, becomes their first or last time.
fn nearest_midnight(date: Expr) -> Expr {
    let convert = conversion("midnight", [DataType::Date32, NANOSECONDS], |dates| {
        let midnight = |days: i32| i64::from(days).saturating_mul(NANOSECONDS_IN_DAY);
        Ok(Arc::new(
            dates.as_primitive::<Date32Type>().unary::<_, TimestampNanosecondType>(midnight),
        ))
    });
    convert.call(vec![date])
}

/// Makes all operands intervals, if they include both text and an interval or a difference of timestamps.
pub(super) fn read_intervals(operands: &mut [&mut Expr], schema: &DFSchema) {
    let types: Vec<_> = operands.iter().flat_map(|it| it.get_type(schema)).collect();
    if types.iter().any(DataType::is_string)
        && types.iter().any(|it| matches!(it, DataType::Interval(_) | DataType::Duration(_)))
    {
        for operand in operands {
            **operand = cast(std::mem::take(*operand), INTERVAL);
        }
    }
}

/// Replaces a literal time that nanoseconds cannot hold with their first or last time, if it is a bound for such times.
pub(super) fn clamp_bounds(expr: &mut Expr, schema: &DFSchema) {
    let (times, bounds) = match expr {
        Expr::BinaryExpr(it) if it.op.supports_propagation() => match extreme(&it.left) {
            Some(_) => (&it.right, vec![&mut it.left]),
            None => (&it.left, vec![&mut it.right]),
        },
        Expr::Between(it) => (&it.expr, vec![&mut it.low, &mut it.high]),
        _ => return,
    };
    for bound in bounds {
        if let Some(time_ns) = extreme(bound).filter(|_| extreme(times).is_none())
            && let Ok(DataType::Timestamp(TimeUnit::Nanosecond, zone)) = times.get_type(schema)
        {
            **bound = lit(ScalarValue::TimestampNanosecond(Some(time_ns), zone));
        }
    }
}

/// Returns the nearest time in nanoseconds to a literal whose year is outside their range.
fn extreme(time: &Expr) -> Option<i64> {
    match time {
        Expr::Cast(it)
            if matches!(it.field.data_type(), DataType::Date32 | DataType::Timestamp(..)) =>
        {
            extreme(&it.expr)
        }
        Expr::Literal(it @ (ScalarValue::Date32(_) | ScalarValue::TimestampMicrosecond(..)), _) => {
            extreme(&lit(it.cast_to(&DataType::Utf8).ok()?))
        }
        _ => match to_rfc_3339(time.as_literal()?.try_as_str()??)?.get(..4)?.parse::<u16>().ok()? {
            ..1677 => Some(i64::MIN),
            2263.. => Some(i64::MAX),
            _ => None,
        },
    }
}

fn has_nanoseconds(time: &str) -> bool {
    let digits = |it: &str| it.bytes().take_while(u8::is_ascii_digit).count();
    time.split('.').skip(1).any(|it| digits(it) > MICROSECOND_DIGITS)
}
