//! The aggregate and window functions whose types or results in the engine differ from those in `PostgreSQL`.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Int64Array};
use datafusion::arrow::datatypes::Int64Type;
use datafusion::common::ScalarValue;
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::functions_aggregate::min_max::max_udaf;
use datafusion::logical_expr::{AggregateUDF, Expr, Operator, ScalarUDF};
use pyralog_engine::{QUOTED_OFFSET, padded, range_offsets};

use super::coercion::Typer;
use crate::column_type::ColumnType::{self, BigInt, Char, Interval, PlainNumeric, Real};
use crate::error::{Result, fail, unsupported};
use crate::scalar::interval;

/// The aggregate and window functions that return one of their values.
pub(super) const SELECTING: [&str; 8] =
    ["min", "max", "any_value", "first_value", "last_value", "nth_value", "lag", "lead"];

impl Typer<'_> {
    /// Types a call of an aggregate or window function.
    pub(super) fn aggregate(&self, mut expr: Expr) -> Result<Expr> {
        self.read_offsets(&mut expr)?;
        let (name, arguments) = match &mut expr {
            Expr::AggregateFunction(it) => (it.func.name().to_owned(), &mut it.params.args),
            Expr::WindowFunction(it) => (it.fun.name().to_owned(), &mut it.params.args),
            _ => return Ok(expr),
        };
        if let ("lag" | "lead", [value, _, default]) = (&*name, &mut arguments[..]) {
            self.choose(vec![value, default])?;
        }
        let first = arguments.first().and_then(|it| self.type_of(it));
        match (&*name, &mut arguments[..]) {
            ("nth_value" | "lag" | "lead", [_, number, ..]) | ("ntile", [number])
                if number.any_column_refs() =>
            {
                return Err(unsupported(format!("{name} with a number that depends on the row")));
            }
            ("nth_value", [_, Expr::Literal(ScalarValue::Int64(Some(..=0)), _)]) => {
                return Err(fail("22016", "the position of nth_value must be greater than zero"));
            }
            ("sum" | "avg", [value]) if let Some(from) = first => {
                let value = value.clone();
                return self.sum_or_average(&name, expr, (value, from));
            }
            ("array_agg", [value]) if matches!(first, Some(Char(1..))) => {
                self.keep_length(value)?;
            }
            ("count" | "array_agg" | "grouping", _) => {}
            (name, _) if SELECTING.contains(&name) => return self.tagged(expr, first),
            (_, all) => all.iter_mut().try_for_each(|it| self.unpad(it))?,
        }
        Ok(expr)
    }

    /// Makes `sum` and `avg` of exact numbers exact.
    fn sum_or_average(
        &self,
        name: &str,
        call: Expr,
        (mut value, from): (Expr, ColumnType),
    ) -> Result<Expr> {
        let with = |function: &Arc<AggregateUDF>, argument: Expr| {
            let (mut call, function) = (call.clone(), Arc::clone(function));
            match &mut call {
                Expr::AggregateFunction(it) => {
                    (it.func, it.params.args) = (function, vec![argument]);
                }
                Expr::WindowFunction(it) => {
                    (it.fun, it.params.args) = (function.into(), vec![argument]);
                }
                _ => {}
            }
            call
        };
        let original = value.clone();
        let summand = match from {
            // An integer literal has the type `bigint` here, but its sum should not become a numeric.
            BigInt if value.as_literal().is_none() && !matches!(value, Expr::Case(_)) => {
                Some(ColumnType::BIGINT_NUMERIC)
            }
            PlainNumeric => Some(ColumnType::WIDE_NUMERIC),
            Real if name == "sum" => return self.coerce(call, Real),
            _ if from.digits().is_none() && from != Interval => return Ok(call),
            _ => None,
        };
        if let Some(to) = summand {
            let zone = Arc::clone(&self.time_zone);
            let convert = self.define(("summand", to), move |it| to.convert(&it[0], &zone));
            value = ScalarUDF::from(convert.hidden()).call(vec![value]);
        }
        let mut sum = with(self.sum, value);
        if from == PlainNumeric {
            let scale = with(
                &max_udaf(),
                self.call(("scale", BigInt), vec![original.clone()], |it| Ok(scales(&it[0]))),
            );
            let pad = self.define(("with_scale", PlainNumeric), |it| Ok(with_scales(it)));
            sum = ScalarUDF::from(pad.hidden()).call(vec![sum, scale]);
        }
        if name == "sum" {
            return Ok(sum);
        }
        let count = self.coerce(with(&count_udaf(), original), ColumnType::BIGINT_NUMERIC)?;
        self.binary(sum, Operator::Divide, count)
    }

    /// Reads the offsets of a `RANGE` frame on dates or timestamps as intervals.
    fn read_offsets(&self, expr: &mut Expr) -> Result<()> {
        let Expr::WindowFunction(call) = expr else { return Ok(()) };
        let key = call.params.order_by.first().and_then(|it| self.type_of(&it.expr));
        if !key.is_some_and(ColumnType::is_moment) {
            return Ok(());
        }
        for offset in range_offsets(&mut call.params.window_frame) {
            if let Some(text) =
                offset.try_as_str().flatten().and_then(|it| it.strip_prefix(QUOTED_OFFSET))
            {
                *offset = ScalarValue::IntervalMonthDayNano(Some(interval::parse(text)?));
            }
        }
        Ok(())
    }
}

pub(super) fn is_string_agg(expr: &Expr) -> bool {
    matches!(expr, Expr::AggregateFunction(it) if it.func.name() == "string_agg")
        || matches!(expr, Expr::WindowFunction(it) if it.fun.name() == "string_agg")
}

fn scales(numbers: &ArrayRef) -> ArrayRef {
    let (values, widths) = padded::parts(numbers).expect("the numbers are padded");
    let scales = widths.values().iter().map(|it| i64::from(*it)).collect();
    Arc::new(Int64Array::new(scales, values.logical_nulls()))
}

fn with_scales(parts: &[ArrayRef]) -> ArrayRef {
    let widths = parts[1].as_primitive::<Int64Type>().unary_opt(|it| it.try_into().ok());
    padded::with_widths(Arc::clone(&parts[0]), widths)
}
