//! The functions that need a window. `DataFusion` computes them unless their numbers or defaults vary between rows.

use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Int32Array, new_null_array};
use datafusion::arrow::compute::interleave;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use datafusion::common::{self, ScalarValue};
use datafusion::functions_window::{cume_dist, lead_lag, nth_value, ntile, rank, row_number};
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{
    PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl,
};
use pyralog_values::{Datum, Error, Result, Type};

use crate::functions::{Functions, to_datafusion};
use crate::{Binder, Invocation, Typed};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Lag,
    Lead,
    Nth,
    Tile,
}

/// A function whose arguments are all columns.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Varying(Kind, Signature);

#[derive(Debug)]
struct Evaluator {
    kind: Kind,
    /// The position in the partition of the row whose frame comes next.
    row: usize,
}

pub(super) fn declare(all: &mut Functions) {
    for (function, result) in [
        (row_number::row_number_udwf(), Type::BigInt),
        (rank::rank_udwf(), Type::BigInt),
        (rank::dense_rank_udwf(), Type::BigInt),
        (rank::percent_rank_udwf(), Type::Double),
        (cume_dist::cume_dist_udwf(), Type::Double),
    ] {
        let signature = format!("{}() {}", function.name(), result.internal_name());
        all.window(&signature, move |binder, call, it| {
            binder.window(call, Arc::clone(&function), it, result.clone())
        });
    }
    for function in [nth_value::first_value_udwf(), nth_value::last_value_udwf()] {
        all.window(&format!("{}(T) T", function.name()), move |binder, call, it| {
            let result = it[0].sql_type.clone();
            binder.window(call, Arc::clone(&function), it, result)
        });
    }
    for (signature, kind) in [
        ("lag(T, int8 = 1) T", Kind::Lag),
        ("lag(T, int8, T) T", Kind::Lag),
        ("lead(T, int8 = 1) T", Kind::Lead),
        ("lead(T, int8, T) T", Kind::Lead),
        ("nth_value(T, int8) T", Kind::Nth),
        ("ntile(int8) int4", Kind::Tile),
    ] {
        all.window(signature, move |binder, call, it| bind(binder, call, kind, it));
    }
}

fn bind(
    binder: &mut Binder<'_>,
    call: &Invocation,
    kind: Kind,
    arguments: Vec<Typed>,
) -> Result<Typed> {
    let (function, least) = match kind {
        Kind::Lag => (lead_lag::lag_udwf(), i32::MIN),
        Kind::Lead => (lead_lag::lead_udwf(), i32::MIN),
        Kind::Nth => (nth_value::nth_value_udwf(), 1),
        Kind::Tile => (ntile::ntile_udwf(), 1),
    };
    let (number, result) =
        if kind == Kind::Tile { (0, Type::Integer) } else { (1, arguments[0].sql_type.clone()) };
    let is_valid = matches!(arguments[number].literal(), Some(Datum::Int(it)) if i32::try_from(it).is_ok_and(|it| it >= least));
    if is_valid && arguments.get(2).is_none_or(|it| it.literal().is_some()) {
        return binder.window(call, function, arguments, result);
    } else if call.ignores_nulls {
        return Err(Error::unsupported(
            "IGNORE NULLS with an offset or a default that is not a constant",
        ));
    }
    binder.window(
        call,
        Arc::new(WindowUDF::from(Varying(kind, Signature::variadic_any(Volatility::Immutable)))),
        arguments,
        result,
    )
}

impl WindowUDFImpl for Varying {
    fn name(&self) -> &str {
        match self.0 {
            Kind::Lag => "varying_lag",
            Kind::Lead => "varying_lead",
            Kind::Nth => "varying_nth_value",
            Kind::Tile => "varying_ntile",
        }
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn partition_evaluator(
        &self,
        _: PartitionEvaluatorArgs<'_>,
    ) -> common::Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(Evaluator { kind: self.0, row: 0 }))
    }

    fn field(&self, call: WindowUDFFieldArgs<'_>) -> common::Result<FieldRef> {
        let result = if self.0 == Kind::Tile {
            &DataType::Int32
        } else {
            call.input_fields()[0].data_type()
        };
        Ok(Field::new(call.name(), result.clone(), true).into())
    }
}

/// Returns the number in a row, which must be positive unless it is null.
fn positive(
    column: &ArrayRef,
    row: usize,
    (code, name): (&'static str, &str),
) -> common::Result<Option<usize>> {
    let number = column
        .is_valid(row)
        .then(|| usize::try_from(column.as_primitive::<Int64Type>().value(row)).unwrap_or(0));
    if number == Some(0) {
        return Err(to_datafusion(Error::new(
            code,
            format!("argument of {name} must be greater than zero"),
        )));
    }
    Ok(number)
}

impl PartitionEvaluator for Evaluator {
    fn uses_window_frame(&self) -> bool {
        self.kind == Kind::Nth
    }

    fn evaluate(
        &mut self,
        columns: &[ArrayRef],
        frame: &Range<usize>,
    ) -> common::Result<ScalarValue> {
        let number = positive(&columns[1], self.row, ("22016", "nth_value"))?;
        self.row += 1;
        match number.and_then(|it| frame.clone().nth(it - 1)) {
            Some(row) => ScalarValue::try_from_array(&columns[0], row),
            None => ScalarValue::try_from(columns[0].data_type()),
        }
    }

    fn evaluate_all(&mut self, columns: &[ArrayRef], rows: usize) -> common::Result<ArrayRef> {
        if self.kind == Kind::Tile {
            let count =
                if rows == 0 { None } else { positive(&columns[0], 0, ("22014", "ntile"))? };
            // The first `rows % count` tiles have one more row.
            let tile = |row: usize| {
                let (size, larger) = (rows / count?, rows % count?);
                i32::try_from(
                    1 + if row < larger * (size + 1) {
                        row / (size + 1)
                    } else {
                        (row - larger) / size
                    },
                )
                .ok()
            };
            return Ok(Arc::new((0..rows).map(tile).collect::<Int32Array>()));
        }
        let null = new_null_array(columns[0].data_type(), 1);
        let source = |(row, offset): (usize, Option<i64>)| {
            let Some(offset) = offset.and_then(|it| isize::try_from(it).ok()) else {
                return (0, 0);
            };
            let other = if self.kind == Kind::Lag {
                row.checked_sub_signed(offset)
            } else {
                row.checked_add_signed(offset)
            };
            other
                .filter(|it| *it < rows)
                .map_or(if columns.len() > 2 { (2, row) } else { (0, 0) }, |it| (1, it))
        };
        let sources: Vec<_> =
            columns[1].as_primitive::<Int64Type>().iter().enumerate().map(source).collect();
        Ok(interleave(&[&*null, &*columns[0], &**columns.get(2).unwrap_or(&null)], &sources)?)
    }
}
