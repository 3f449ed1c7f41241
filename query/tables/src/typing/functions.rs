//! The functions whose types or results in the engine differ from those in `PostgreSQL`.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, Int32Array, Int64Array, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Float64Type, Int64Type, IntervalMonthDayNanoType};
use datafusion::common::ScalarValue;
use datafusion::functions::regex::expr_fn::regexp_match;
use datafusion::functions_nested::expr_fn::array_element;
use datafusion::functions_nested::remove::array_remove_all_udf;
use datafusion::functions_nested::replace::array_replace_all_udf;
use datafusion::logical_expr::{Expr, ExprSchemable as _, lit, when};
use pyralog_engine::{is_of_doubles, regex_replacement};

use super::coercion::{Operand, Typer, text};
use super::operators::checked_double;
use super::series;
use crate::column_type::ColumnType::{
    self, BigInt, Boolean, Bytea, Char, Date, Double, Integer, Interval, Numeric, PlainNumeric,
    Real, Text, Time, Timestamp, TimestampTz, Uuid,
};
use crate::connection::is_stored_function;
use crate::error::{Result, fail, unsupported};
use crate::json::JSONB;
use crate::limits::WIDE_NUMERIC_SCALE;
use crate::scalar::calendar::{self, Zone};
use crate::scalar::decimal::{Decimal, Rounding};
use crate::scalar::{interval, map, zip};
use crate::uuid;

/// The scalar functions that only move their arguments, which therefore keep their padding.
const KEEP_PADDING: &str =
    "array_element array_slice array_reverse named_struct struct get_field arrow_typeof";

impl Typer<'_> {
    /// Types a call of a scalar function.
    pub(super) fn function(&self, mut expr: Expr) -> Result<Expr> {
        let Expr::ScalarFunction(call) = &mut expr else { return Ok(expr) };
        // The engine's functions of these names change only the first match.
        match call.name() {
            "array_remove" => call.func = array_remove_all_udf(),
            "array_replace" => call.func = array_replace_all_udf(),
            _ => {}
        }
        let function = Arc::clone(&call.func);
        let first = call.args.first().and_then(|it| self.type_of(it));
        self.convert_arguments(function.name(), &mut call.args, first)?;
        match (function.name(), &mut call.args[..]) {
            ("nullif", [value, other]) => {
                let original = value.clone();
                self.compare(vec![value, other])?;
                // The result has the type, the scale or the length of the value.
                if *value != original
                    && self.type_of(value).is_some_and(|it| {
                        it.is_decimal() || first.is_some_and(ColumnType::is_moment) || it == Char(0)
                    })
                {
                    let original = match first.filter(|it| it.is_integer()) {
                        Some(integer) if let Some(to) = integer.as_numeric() => {
                            self.coerce(original, to)?
                        }
                        _ => original,
                    };
                    let kept =
                        when(value.clone().eq(other.clone()).is_not_true(), original).end()?;
                    return self.tagged(kept, first);
                }
                if first == Some(Real) { self.coerce(expr, Real) } else { self.tagged(expr, first) }
            }
            ("coalesce" | "greatest" | "least", values) => {
                let to = self.choose(values.iter_mut().collect())?;
                self.tagged(expr, to)
            }
            ("make_array", values)
                if values
                    .iter()
                    .filter_map(|it| self.type_of(it))
                    .any(|it| it.is_decimal() || matches!(it, Char(_) | ColumnType::Tensor(_))) =>
            {
                // The elements of a list have no metadata that could state their length.
                if let Some(Char(_)) = self.choose(values.iter_mut().collect())? {
                    values.iter_mut().try_for_each(|it| self.keep_length(it))?;
                }
                Ok(expr)
            }
            (name, _) if name.contains("json") || KEEP_PADDING.split(' ').any(|it| it == name) => {
                Ok(expr)
            }
            _ if is_stored_function(&function) => Ok(expr),
            _ => self.computation(expr, first),
        }
    }

    /// Types a call of a function that does not only select among its arguments. `first` is the type of the first one.
    fn computation(&self, mut expr: Expr, first: Option<ColumnType>) -> Result<Expr> {
        let Expr::ScalarFunction(call) = &mut expr else { return Ok(expr) };
        let function = Arc::clone(&call.func);
        let replaced = match (function.name(), &mut call.args[..]) {
            ("abs", [value]) if first == Some(PlainNumeric) => {
                Some(self.call(("abs", PlainNumeric), vec![value.clone()], |values| {
                    let numbers = Decimal::read(&values[0]).into_iter();
                    Decimal::write(numbers.map(|it| Ok(it.map(Decimal::abs))), PlainNumeric)
                }))
            }
            (name @ ("gcd" | "lcm"), values @ [_, _])
                if values.iter().any(|it| self.type_of(it).is_some_and(ColumnType::is_decimal)) =>
            {
                Some(self.common_factor(name, values)?)
            }
            // The query server gives a parameter its type in this way.
            ("arrow_cast", [value @ (Expr::Placeholder(_) | Expr::Column(_)), name]) => {
                let is_typed = text(name) == Some(&value.get_type(self.schema)?.to_string());
                is_typed.then(|| value.clone())
            }
            (series::NAME, values) => {
                let to = self.series_arguments(values)?;
                let list = DataType::new_list(to.arrow(&self.time_zone), true);
                return Ok(datafusion::logical_expr::cast(expr, list));
            }
            ("uuid", []) => return self.coerce(expr, Uuid),
            (uuid::CAST, [value]) => Some(self.cast(value.clone(), Uuid)?),
            ("character_length" | "octet_length", [value]) if first == Some(Bytea) => {
                Some(self.byte_length(value.clone()))
            }
            ("date_part", arguments) => {
                self.extract(arguments)?.map(|it| self.cast(it, Double)).transpose()?
            }
            ("date_trunc", [unit, value]) => self.truncate_time(unit, value)?,
            ("to_char", [_, template])
                if first.is_some_and(|it| it.is_number() || it == Interval)
                    && text(template).is_none_or(|it| !it.contains('%')) =>
            {
                return Err(unsupported("to_char for a number or an interval"));
            }
            ("round" | "trunc" | "floor" | "ceil", [value, places @ ..]) if places.len() < 2 => {
                self.round(function.name(), value, places.first())?
            }
            ("power", [base, exponent]) if first.is_some() => {
                Some(self.power(base.clone(), exponent.clone())?)
            }
            ("sqrt" | "exp" | "ln" | "log" | "log10", [value])
                if first.is_some_and(ColumnType::is_number) =>
            {
                Some(self.transcendental(function.name(), value.clone())?)
            }
            (name, values)
                if is_of_doubles(name)
                    && values.iter().any(|it| self.type_of(it) == Some(Real)) =>
            {
                let doubles = values.iter().map(|it| self.coerce(it.clone(), Double));
                Some(function.call(doubles.collect::<Result<_>>()?))
            }
            _ => None,
        };
        replaced.map_or_else(|| self.unpad_operands(expr), Ok)
    }

    /// Converts the arguments of a function whose result is otherwise right. `first` is the type of the first one.
    fn convert_arguments(
        &self,
        name: &str,
        arguments: &mut [Expr],
        first: Option<ColumnType>,
    ) -> Result<()> {
        match (name, arguments) {
            ("to_hex", [value]) if first == Some(Integer) => {
                *value = std::mem::take(value) & lit(i64::from(u32::MAX));
            }
            ("concat" | "concat_ws", values) => {
                values.iter_mut().try_for_each(|it| self.print(it))?;
            }
            ("regexp_replace", [_, _, replacement, ..]) => {
                *replacement = self.replacement(replacement.clone())?;
            }
            ("date_bin", [_, time, origin])
                if let Some(to) = self.type_of(time).filter(|it| it.is_moment()) =>
            {
                *origin = self.coerce(origin.clone(), to)?;
            }
            ("octet_length", [value]) => self.pad(value)?,
            ("array_to_string", [list, ..]) => self.show(list)?,
            _ => {}
        }
        Ok(())
    }

    /// Plans `gcd` or `lcm` of two decimals.
    fn common_factor(&self, name: &str, values: &[Expr]) -> Result<Expr> {
        let compute = if name == "gcd" { Decimal::gcd } else { Decimal::lcm };
        let operands = values.iter().map(|it| self.exact_number(name, it.clone()));
        Ok(self.call((name, PlainNumeric), operands.collect::<Result<_>>()?, move |values| {
            let others = Decimal::read(&values[1]);
            Decimal::zip(&values[0], others, PlainNumeric, |a, b| Ok(compute(a, b)))
        }))
    }

    fn byte_length(&self, bytes: Expr) -> Expr {
        self.call(("length", Integer), vec![bytes], |values| {
            let lengths = values[0].as_binary::<i32>().iter().map(|it| it?.len().try_into().ok());
            Ok(Arc::new(lengths.collect::<Int32Array>()))
        })
    }

    /// Plans `SUBSTRING(text FROM pattern)`. Returns `None` if the second argument is a position.
    pub(super) fn matched_text(&self, arguments: &[Expr]) -> Result<Option<Expr>> {
        let is_text =
            |it: &Expr| matches!(self.operand(it), Operand::Untyped | Operand::Typed(Text));
        match arguments {
            [value, pattern] if is_text(pattern) => {
                let (value, pattern) =
                    (self.coerce(value.clone(), Text)?, self.coerce(pattern.clone(), Text)?);
                let groups = regexp_match(value, pattern, Some(lit("s")));
                Ok(Some(array_element(groups, lit(1_i64))))
            }
            [_, pattern, escape] if text(pattern).and(text(escape)).is_some() => {
                Err(unsupported("SUBSTRING with an SQL regular expression"))
            }
            _ => Ok(None),
        }
    }

    fn replacement(&self, text: Expr) -> Result<Expr> {
        Ok(self.call(("replacement", Text), vec![self.coerce(text, Text)?], |values| {
            let texts = cast(&values[0], &DataType::Utf8)?;
            let texts =
                texts.as_string::<i32>().iter().map(|it| it.map(|it| regex_replacement(it, '1')));
            Ok(cast(&texts.collect::<StringArray>(), values[0].data_type())?)
        }))
    }

    /// Converts a value to the text in which a client receives it.
    fn print(&self, value: &mut Expr) -> Result<()> {
        match self.type_of(value) {
            Some(Boolean) => {
                *value = when(value.clone(), lit("t")).when(!value.clone(), lit("f")).end()?;
            }
            Some(Char(_)) => self.pad(value)?,
            Some(_) => *value = self.coerce(std::mem::take(value), Text)?,
            None if self.field(value).is_some_and(|it| *it.data_type() == JSONB) => {
                *value = self.conversion(std::mem::take(value), Text);
            }
            None => {}
        }
        Ok(())
    }

    fn round(&self, name: &str, value: &Expr, places: Option<&Expr>) -> Result<Option<Expr>> {
        let rounding = match name {
            "round" => Rounding::Nearest,
            "trunc" => Rounding::TowardZero,
            "floor" => Rounding::Floor,
            _ => Rounding::Ceiling,
        };
        let from = match (self.type_of(value), places) {
            (Some(from), None)
                if rounding == Rounding::Nearest && from.is_number() && !from.is_decimal() =>
            {
                let operands = vec![self.coerce(value.clone(), Double)?];
                return Ok(Some(self.call((name, Double), operands, |values| {
                    map::<Float64Type, Float64Type>(&values[0], |it| Ok(it.round_ties_even()))
                })));
            }
            (Some(from @ (Numeric(..) | PlainNumeric)), _) => from,
            (Some(from), Some(_)) if let Some(numeric) = from.as_numeric() => numeric,
            _ => return Ok(None),
        };
        let (precision, scale) = from.digits().unwrap_or_default();
        let places = self.coerce(places.cloned().unwrap_or(lit(0)), Integer)?;
        let result = match places.as_literal() {
            Some(ScalarValue::Int32(Some(places @ ..=38))) => {
                ColumnType::numeric(i32::from(precision) - i32::from(scale) + 1, (*places).max(0))
            }
            _ => PlainNumeric,
        };
        let operands = vec![self.coerce(value.clone(), from)?, places];
        Ok(Some(self.call((name, result), operands, move |values| {
            let places: &Int32Array = values[1].as_primitive();
            Decimal::zip(&values[0], places, result, |it, places| {
                Ok(it
                    .rescale(places.clamp(-100, it.scale.max(WIDE_NUMERIC_SCALE.into())), rounding))
            })
        })))
    }

    pub(super) fn power(&self, base: Expr, exponent: Expr) -> Result<Expr> {
        if let Some(from @ (Numeric(..) | PlainNumeric)) = self.type_of(&base)
            && self.type_of(&exponent).is_some_and(ColumnType::is_integer)
        {
            let operands = vec![self.coerce(base, from)?, self.coerce(exponent, BigInt)?];
            return Ok(self.call(("power", PlainNumeric), operands, |values| {
                let exponents = values[1].as_primitive::<Int64Type>();
                Decimal::zip(&values[0], exponents, PlainNumeric, |a, b| Ok(a.power(b)))
            }));
        }
        let operands = vec![self.coerce(base, Double)?, self.coerce(exponent, Double)?];
        Ok(self.call(("power", Double), operands, |operands| {
            zip::<Float64Type, Float64Type, Float64Type>(operands, |base, exponent| {
                if base == 0.0 && exponent < 0.0 || base < 0.0 && exponent.fract().abs() > 0.0 {
                    return Err(fail(
                        "2201F",
                        format!("{base} to the power of {exponent} is undefined"),
                    ));
                }
                checked_double(base.powf(exponent), &[base, exponent])
            })
        }))
    }

    fn transcendental(&self, name: &str, value: Expr) -> Result<Expr> {
        let compute: fn(f64) -> Result<f64> = match name {
            "exp" => |it| Ok(it.exp()),
            "sqrt" => |it| {
                if it < 0.0 {
                    Err(fail("2201F", format!("{it} has no square root")))
                } else {
                    Ok(it.sqrt())
                }
            },
            "ln" => |it| logarithm(it, f64::ln),
            _ => |it| logarithm(it, f64::log10),
        };
        Ok(self.call((name, Double), vec![self.coerce(value, Double)?], move |values| {
            map::<Float64Type, Float64Type>(&values[0], |it| checked_double(compute(it)?, &[it]))
        }))
    }

    /// Returns the zone in which the fields of a value of this type are computed.
    pub(super) fn zone(&self, column_type: ColumnType) -> Result<Zone> {
        if column_type == TimestampTz { Zone::parse(&self.time_zone) } else { Ok(Zone::Fixed(0)) }
    }

    /// Plans `extract` with a constant unit.
    pub(super) fn extract(&self, arguments: &[Expr]) -> Result<Option<Expr>> {
        let [unit, value] = arguments else { return Ok(None) };
        let (Some(unit), Some(from @ (Date | Time | Timestamp | TimestampTz | Interval))) =
            (text(unit).map(interval::unit_name), self.type_of(value))
        else {
            return Ok(None);
        };
        let scale = match &*unit {
            "second" | "epoch" if from != Date => 6,
            "millisecond" => 3,
            _ => 0,
        };
        let (zone, result) = (self.zone(from)?, Numeric(24, scale));
        Ok(Some(self.call(
            (format!("extract_{unit}"), result),
            vec![self.coerce(value.clone(), from)?],
            move |values| {
                if let Some(intervals) = values[0].as_primitive_opt::<IntervalMonthDayNanoType>() {
                    return Decimal::write(
                        intervals
                            .iter()
                            .map(|it| it.map(|it| interval::extract(it, &unit)).transpose()),
                        result,
                    );
                }
                let field = |it| {
                    if from == Time {
                        calendar::extract_from_time(it, &unit)
                    } else {
                        zone.extract(it, &unit)
                    }
                };
                let micros = from.micros(&values[0])?;
                Decimal::write(
                    micros.as_primitive::<Int64Type>().iter().map(|it| it.map(field).transpose()),
                    result,
                )
            },
        )))
    }

    fn truncate_time(&self, unit: &Expr, value: &Expr) -> Result<Option<Expr>> {
        let (Some(unit), Some(from @ (Date | Timestamp | TimestampTz))) =
            (text(unit).map(interval::unit_name), self.type_of(value))
        else {
            return Ok(None);
        };
        let to = if from == Date { TimestampTz } else { from };
        let (name, zone) = (format!("date_trunc_{unit}"), self.zone(to)?);
        let session = Arc::clone(&self.time_zone);
        Ok(Some(self.call((name, to), vec![self.coerce(value.clone(), to)?], move |values| {
            let truncate = |it| zone.truncate(it, &unit);
            to.of_micros(&map::<Int64Type, Int64Type>(&to.micros(&values[0])?, truncate)?, &session)
        })))
    }

    /// Returns the local time of an instant in a zone, or the instant of a local time.
    pub(super) fn at_time_zone(&self, value: Expr, zone: Expr) -> Result<Expr> {
        let (from, to) = match self.operand(&value) {
            Operand::Typed(Timestamp) => (Timestamp, TimestampTz),
            Operand::Typed(other) if !other.is_moment() && other != Text => {
                return Err(unsupported(format!("AT TIME ZONE for type {other}")));
            }
            _ => (TimestampTz, Timestamp),
        };
        if self.type_of(&zone) == Some(Interval) {
            return Err(unsupported("AT TIME ZONE with an interval"));
        }
        let (operands, session) = (
            vec![self.coerce(value, from)?, self.coerce(zone, Text)?],
            Arc::clone(&self.time_zone),
        );
        Ok(self.call(("at_time_zone", to), operands, move |values| {
            let (micros, names) = (from.micros(&values[0])?, Text.convert(&values[1], &session)?);
            let convert = |(time, name): (i64, &str)| {
                let zone = Zone::parse_posix(name)?;
                if to == Timestamp { zone.local(time) } else { zone.instant(time) }
            };
            let rows = micros.as_primitive::<Int64Type>().iter().zip(names.as_string::<i32>());
            let times = rows.map(|(time, name)| time.zip(name).map(convert).transpose());
            to.of_micros(&(Arc::new(times.collect::<Result<Int64Array>>()?) as _), &session)
        }))
    }
}

fn logarithm(number: f64, function: fn(f64) -> f64) -> Result<f64> {
    if number <= 0.0 {
        Err(fail("2201E", format!("{number} has no logarithm")))
    } else {
        Ok(function(number))
    }
}
