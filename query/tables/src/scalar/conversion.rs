//! Converts arrays between column types. Assignments, casts and the implicit conversions of operands all use this module.

use std::fmt::{Display, LowerExp};
use std::str::FromStr;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, BinaryArray, Decimal128Array, Int64Array, PrimitiveArray,
    StringArray, new_null_array,
};
use datafusion::arrow::compute::{CastOptions, cast, cast_with_options};
use datafusion::arrow::datatypes::{
    ArrowPrimitiveType, DataType, DurationMicrosecondType, Float32Type, Float64Type, Int64Type,
    IntervalMonthDayNanoType, TimeUnit,
};
use datafusion::arrow::util::display::array_value_to_string;
use pyralog_engine::padded;
use pyralog_engine::tensors::TensorColumn;

use super::calendar::{self, DAY_US, WrittenTime, Zone};
use super::decimal::Decimal;
use super::{interval, map};
use crate::column_type::ColumnType::{
    self, BigInt, Boolean, Bytea, Date, Double, Integer, Interval, Real, SmallInt, Text, Time,
    Timestamp, TimestampTz,
};
use crate::column_type::bytea;
use crate::error::{Result, arrow, fail};

impl ColumnType {
    /// Returns whether `CAST` converts values of a type to this type.
    pub(crate) fn has_cast_from(self, source: Self) -> bool {
        if let Self::Rounded(..) = self {
            return self.unrounded().has_cast_from(source);
        }
        self == source
            || self.is_text()
            || source.is_text()
            || self.is_number() && source.is_number()
            || self.is_moment() && source.is_moment()
            || matches!((self, source), (Self::Tensor(_), Self::Tensor(_)))
            || self.is_tensor() && source.is_number()
            || self.is_number() && source.is_tensor()
            || matches!(
                (source, self),
                (Timestamp | TimestampTz | Interval, Time) | (Time, Interval)
            )
            || self == Boolean && source.is_integer()
            || (source, self) == (Boolean, Integer)
    }

    /// Converts values of a type for which `has_cast_from` holds.
    ///
    /// # Errors
    /// Fails if a value is invalid or out of range.
    pub fn convert(self, values: &ArrayRef, time_zone: &Arc<str>) -> Result<ArrayRef> {
        let target = self.arrow(time_zone);
        if values.data_type().is_null() {
            return Ok(new_null_array(&target, values.len()));
        }
        if (self.is_text() || self == Self::Uuid)
            && let Some(uuids) = crate::uuid::texts(values)
        {
            return self.convert(&(Arc::new(uuids) as _), time_zone);
        }
        if let Self::Rounded(_, places) = self {
            let to = self.unrounded();
            return to.round(&to.convert(values, time_zone)?, 10_i64.pow(6 - u32::from(places)));
        }
        if let Self::Tensor(to) = self {
            return super::tensor::convert(values, to);
        }
        if let Some(tensors) = TensorColumn::of(values) {
            if self.is_number() {
                return super::tensor::to_number(&tensors, self);
            }
            return self.convert(&(Arc::new(tensors.texts()) as _), time_zone);
        }
        if self == Self::Jsonb {
            return crate::json::canonical(values);
        }
        if values.data_type() == &target
            && (matches!(self, Text | Self::UNLIMITED_VARCHAR) || target != DataType::Utf8)
        {
            return Ok(Arc::clone(values));
        }
        if let Some((numbers, _)) = padded::parts(values).filter(|it| *it.0.data_type() == target)
            && self.is_decimal()
        {
            return Ok(numbers);
        }
        let (source, values) = normalized(values, time_zone)?;
        let zone = || Zone::parse(time_zone);
        match (source, self) {
            (Text, _) => self.parse(&values, time_zone),
            _ if target == DataType::Utf8 => {
                self.parse(&format(source, &values, zone()?)?, time_zone)
            }
            _ if source.is_number() && self.is_number() => self.convert_numbers(source, &values),
            (Interval, Time) => {
                let time = |it: <IntervalMonthDayNanoType as ArrowPrimitiveType>::Native| {
                    Ok((it.nanoseconds / 1000).rem_euclid(DAY_US))
                };
                strict_cast(&map::<IntervalMonthDayNanoType, Int64Type>(&values, time)?, &target)
            }
            (Time, Interval) => {
                let times = strict_cast(&values, &DataType::Int64)?;
                map::<Int64Type, IntervalMonthDayNanoType>(&times, |it| interval::new(0, 0, it))
            }
            _ if source.is_moment() && source != self => {
                let (zone, times) = (zone()?, source.micros(&values)?);
                let local = |it| if source == TimestampTz { zone.local(it) } else { Ok(it) };
                let times = map::<Int64Type, Int64Type>(&times, |it| match self {
                    TimestampTz => zone.instant(it),
                    Time => Ok(local(it)?.rem_euclid(DAY_US)),
                    _ => local(it),
                });
                self.of_micros(&times?, time_zone)
            }
            _ => strict_cast(&values, &target),
        }
    }

    /// Converts values as an explicit cast does, which truncates a text that is too long.
    pub(crate) fn cast(self, values: &ArrayRef, time_zone: &Arc<str>) -> Result<ArrayRef> {
        if !matches!(self, Self::Varchar(_) | Self::Char(_)) {
            return self.convert(values, time_zone);
        }
        let texts = Text.convert(values, time_zone)?;
        let texts = texts.as_string::<i32>().iter().map(|it| it.map(|it| self.truncate(it)));
        Ok(Arc::new(texts.collect::<StringArray>()))
    }

    /// Rounds times to a multiple of `step_us`. A tie goes away from zero, which is the year 2000 for a timestamp.
    fn round(self, values: &ArrayRef, step_us: i64) -> Result<ArrayRef> {
        const YEAR_2000_US: i64 = 10_957 * DAY_US;
        let round = |it: i64| (it + it.signum() * (step_us / 2)) / step_us * step_us;
        if self == Interval {
            return map::<IntervalMonthDayNanoType, IntervalMonthDayNanoType>(values, |it| {
                interval::new(it.months.into(), it.days.into(), round(it.nanoseconds / 1000))
            });
        }
        let rounded = map::<Int64Type, Int64Type>(&self.micros(values)?, |it| match self {
            Time if round(it) == DAY_US => Err(crate::error::unsupported("the time 24:00")),
            Time => Ok(round(it)),
            _ => Ok(round(calendar::checked(Some(it))? - YEAR_2000_US) + YEAR_2000_US),
        });
        strict_cast(&rounded?, values.data_type())
    }

    /// Returns dates, times or timestamps of this type as microseconds.
    pub(crate) fn micros(self, values: &ArrayRef) -> Result<ArrayRef> {
        let numbers = strict_cast(values, &DataType::Int64)?;
        if self != Date {
            return Ok(numbers);
        }
        map::<Int64Type, Int64Type>(&numbers, |days| calendar::checked(days.checked_mul(DAY_US)))
    }

    /// Reverses [`Self::micros`].
    pub(crate) fn of_micros(self, micros: &ArrayRef, time_zone: &Arc<str>) -> Result<ArrayRef> {
        if self != Date {
            return strict_cast(micros, &self.arrow(time_zone));
        }
        let days = map::<Int64Type, Int64Type>(micros, |it| Ok(it.div_euclid(DAY_US)))?;
        strict_cast(&days, &DataType::Date32)
    }

    fn convert_numbers(self, source: Self, values: &ArrayRef) -> Result<ArrayRef> {
        let (from, to) = (values.data_type(), self.arrow(&Arc::default()));
        if source.is_decimal() {
            let numbers = Decimal::read(values).into_iter();
            return match self {
                Real => collect::<Float32Type, _>(numbers, |it| parse_float(&it.to_string(), self)),
                Double => {
                    collect::<Float64Type, _>(numbers, |it| parse_float(&it.to_string(), self))
                }
                _ if self.is_decimal() => Decimal::write(numbers.map(Ok), self),
                _ => {
                    let integer =
                        |it: Decimal| it.to_integer().ok_or_else(|| self.out_of_range(it));
                    self.checked_cast(&collect::<Int64Type, _>(numbers, integer)?)
                }
            };
        }
        if from.is_integer() && self.is_decimal() {
            let integers = strict_cast(values, &DataType::Int64)?;
            let integers = integers.as_primitive::<Int64Type>();
            if self == Self::BIGINT_NUMERIC {
                let numbers: Decimal128Array = integers.unary(i128::from);
                return Ok(Arc::new(numbers.with_data_type(to)));
            }
            return Decimal::write(
                integers.iter().map(|it| Ok(it.map(|it| Decimal::new(it, 0)))),
                self,
            );
        }
        if from.is_integer() || self == Double {
            return self.checked_cast(values);
        }
        let doubles = strict_cast(values, &DataType::Float64)?;
        if self.is_decimal() {
            // A float stands for the decimal digits that its type always preserves.
            let places = if source == Real { f32::DIGITS } else { f64::DIGITS } as usize - 1;
            let number = |it: f64| Ok(Decimal::parse(&format!("{it:.places$e}"))?.trimmed());
            let numbers = doubles.as_primitive::<Float64Type>().iter();
            return Decimal::write(numbers.map(|it| it.map(number).transpose()), self);
        }
        if self == Real {
            return map::<Float64Type, Float32Type>(&doubles, |double| {
                #[expect(clippy::cast_possible_truncation, reason = "the result is checked")]
                let real = double as f32;
                let is_lost =
                    real.is_finite() != double.is_finite() || (real == 0.0) != (double == 0.0);
                if is_lost { Err(self.out_of_range(format!("{double:e}"))) } else { Ok(real) }
            });
        }
        self.checked_cast(&map::<Float64Type, Float64Type>(
            &doubles,
            |it| Ok(it.round_ties_even()),
        )?)
    }

    /// Converts with Arrow's cast, and names the first value for which that fails.
    fn checked_cast(self, values: &ArrayRef) -> Result<ArrayRef> {
        let converted = cast(values, &self.arrow(&Arc::default())).map_err(arrow)?;
        if converted.null_count() == values.null_count() {
            return Ok(converted);
        }
        let row = (0..values.len()).find(|row| converted.is_null(*row) && values.is_valid(*row));
        let text = array_value_to_string(values, row.unwrap_or(0)).map_err(arrow)?;
        let digits = text.strip_prefix(['+', '-']).unwrap_or(&text);
        let is_integer = !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
        let is_number = self.is_number() && (is_integer || values.data_type().is_numeric());
        Err(if is_number { self.out_of_range(text) } else { self.invalid(&text) })
    }

    fn parse(self, values: &ArrayRef, time_zone: &Arc<str>) -> Result<ArrayRef> {
        let texts = values.as_string::<i32>().iter();
        match self {
            Text => Ok(Arc::clone(values)),
            // Most values need no trimming, which would copy their text.
            Boolean | SmallInt | Integer | BigInt => self.checked_cast(values).or_else(|_| {
                let trimmed: StringArray = texts.map(|it| it.map(str::trim)).collect();
                self.checked_cast(&(Arc::new(trimmed) as _))
            }),
            Real => collect::<Float32Type, _>(texts, |it| parse_float(it, self)),
            Double => collect::<Float64Type, _>(texts, |it| parse_float(it, self)),
            Self::Numeric(..) | Self::PlainNumeric => {
                Decimal::write(texts.map(|it| it.map(Decimal::parse).transpose()), self)
            }
            Bytea => Ok(Arc::new(
                texts.map(|it| it.map(bytea).transpose()).collect::<Result<BinaryArray>>()?,
            )),
            Interval => collect::<IntervalMonthDayNanoType, _>(texts, interval::parse),
            Date | Time | Timestamp | TimestampTz => {
                let session = Zone::parse(time_zone)?;
                let micros = collect::<Int64Type, _>(texts, |text| {
                    let WrittenTime { date, time, zone } = WrittenTime::parse(text, self)?;
                    match self {
                        Date => Ok(date),
                        Time if time == DAY_US => Err(crate::error::unsupported("the time 24:00")),
                        Time => Ok(time),
                        Timestamp => Ok(date + time),
                        _ => zone.unwrap_or(session).instant(date + time),
                    }
                });
                self.of_micros(&micros?, time_zone)
            }
            _ => {
                let cleaned = texts.map(|it| it.map(|text| self.clean(text)).transpose());
                Ok(Arc::new(cleaned.collect::<Result<StringArray>>()?))
            }
        }
    }

    pub(crate) fn out_of_range(self, value: impl Display) -> pyralog_engine::failure::Failure {
        let shown: String = value.to_string().chars().take(100).collect();
        fail("22003", format!("{shown} is out of range for type {self}"))
    }
}

/// Returns the column type of values, and the values in its Arrow type. Decimals keep theirs.
fn normalized(values: &ArrayRef, time_zone: &Arc<str>) -> Result<(ColumnType, ArrayRef)> {
    let source = ColumnType::of_values(values.data_type())?;
    let values = match values.data_type() {
        DataType::Duration(_) => {
            let lengths = strict_cast(values, &DataType::Duration(TimeUnit::Microsecond))?;
            map::<DurationMicrosecondType, IntervalMonthDayNanoType>(&lengths, interval::between)?
        }
        _ if source == ColumnType::PlainNumeric => Arc::clone(values),
        _ if let Some((texts, _)) = padded::parts(values) => return Ok((Text, texts)),
        _ => strict_cast(values, &source.arrow(time_zone))?,
    };
    Ok((source, values))
}

fn strict_cast(values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    cast_with_options(values, to, &CastOptions { safe: false, ..CastOptions::default() })
        .map_err(arrow)
}

fn collect<R: ArrowPrimitiveType, T>(
    values: impl Iterator<Item = Option<T>>,
    convert: impl Fn(T) -> Result<R::Native>,
) -> Result<ArrayRef> {
    let converted = values.map(|it| it.map(&convert).transpose());
    Ok(Arc::new(converted.collect::<Result<PrimitiveArray<R>>>()?))
}

fn parse_float<F: FromStr + Into<f64> + Copy>(text: &str, to: ColumnType) -> Result<F> {
    // Arrow orders a NaN with a sign before all numbers.
    let number = Some(text.trim()).filter(|it| !it.eq_ignore_ascii_case("-nan")).unwrap_or("nan");
    let float: F = number.parse().map_err(|_| to.invalid(text))?;
    let has_digits =
        || number.split(['e', 'E']).take(1).any(|it| it.contains(|it| matches!(it, '1'..='9')));
    if (float.into().is_infinite() || float.into() == 0.0) && has_digits() {
        return Err(to.out_of_range(number));
    }
    Ok(float)
}

/// Formats a float with the fewest digits that identify it. It has an exponent if it is small, or has more than `digits` digits.
#[must_use]
pub fn format_float<F: Display + LowerExp + FromStr + PartialEq + Copy>(
    float: F,
    digits: u32,
) -> String {
    let mut scientific = format!("{float:e}");
    loop {
        let Some((mantissa, exponent)) = scientific.split_once('e') else {
            return scientific.replace("inf", "Infinity");
        };
        let exponent: i64 = exponent.parse().unwrap_or_default();
        if (-4..digits.into()).contains(&exponent) {
            return float.to_string();
        }
        // Unlike Rust, `PostgreSQL` never prints the number halfway between two floats, which can be short only if it is large.
        let places = mantissa.split_once('.').map_or(0, |it| it.1.len());
        if exponent < 0 || !is_halfway::<F>(mantissa, exponent) {
            return format!("{mantissa}e{exponent:+03}");
        }
        scientific = format!("{float:.*e}", places + 1);
    }
}

/// Returns whether the numbers just above and just below a decimal number round to different floats.
fn is_halfway<F: FromStr + PartialEq>(mantissa: &str, exponent: i64) -> bool {
    let digits = mantissa.replace(['-', '.'], "");
    let (number, len) = (digits.parse::<u128>().unwrap_or(1), digits.len());
    let near = |number: u128, rest: &str| {
        format!("0.{number:0len$}{rest}e{}", exponent + 1).parse::<F>().ok()
    };
    near(number, &format!("{:040}", 1)) != near(number - 1, &"9".repeat(40))
}

fn format(source: ColumnType, values: &ArrayRef, zone: Zone) -> Result<ArrayRef> {
    fn texts<T>(
        values: impl IntoIterator<Item = Option<T>>,
        format: impl Fn(T) -> Result<String>,
    ) -> Result<ArrayRef> {
        let texts = values.into_iter().map(|it| it.map(&format).transpose());
        Ok(Arc::new(texts.collect::<Result<StringArray>>()?))
    }
    match source {
        Real => texts(values.as_primitive::<Float32Type>(), |it| Ok(format_float(it, f32::DIGITS))),
        Double => {
            texts(values.as_primitive::<Float64Type>(), |it| Ok(format_float(it, f64::DIGITS)))
        }
        Interval => texts(values.as_primitive::<IntervalMonthDayNanoType>(), |it| {
            Ok(pyralog_engine::format_interval(it))
        }),
        Bytea => texts(values.as_binary::<i32>(), |it| {
            Ok(format!("\\x{}", pyralog_formats::hex::to_hex(it)))
        }),
        Date | Time | Timestamp | TimestampTz => {
            let micros = source.micros(values)?;
            let micros: &Int64Array = micros.as_primitive();
            texts(micros, |it| match source {
                Date => calendar::format_date(it),
                Time => Ok(calendar::format_time(it)),
                Timestamp => calendar::format_timestamp(it),
                _ => calendar::format_instant(it, zone),
            })
        }
        _ if source.is_decimal() => texts(Decimal::read(values), |it| Ok(it.to_string())),
        _ => strict_cast(values, &DataType::Utf8),
    }
}
