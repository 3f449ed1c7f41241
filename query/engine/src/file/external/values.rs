//! Converts cells, JSON values and the columns of Parquet files to the types of a table. Digits are lost only where the user has
//! declared so.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, ListArray, StructArray, new_null_array,
};
use datafusion::arrow::compute::cast_with_options;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use pyralog_values::cast::{self, Context};
use pyralog_values::column::{Builder, Reader};
use pyralog_values::time::{DAY_US, SECOND_US};
use pyralog_values::{
    Category, Datum, Declared, Environment, Error, Modifier, Result, Type, mixed, text,
};

use super::time_forms::TimeForms;
use crate::file::cells::is_plain_number;
use crate::file::{is_json_number, map_texts, starts_like_code};
use crate::json::{Fields, Kind, fraction_digits};

/// The rules of the conversions of one statement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Converter {
    /// Whether the user has chosen the types. Otherwise no value may be changed to fit one.
    pub(super) is_declared: bool,
    pub(super) environment: Environment,
}

/// Returns the kind as which the JSON values for a column of this type are read.
pub(super) fn json_kind(to: &Type) -> Kind {
    match to {
        Type::Record(fields) => {
            let named = fields.iter().map(|(name, it)| (name.clone(), json_kind(it))).collect();
            Kind::Selection(Fields { named, ..Fields::default() })
        }
        Type::Array(element) => Kind::List(Box::new(json_kind(element))),
        _ => Kind::Mixed,
    }
}

impl Converter {
    /// Converts the cells of delimited text.
    pub(super) fn cells(self, cells: &ArrayRef, to: &Declared) -> Result<ArrayRef> {
        if to.sql_type != Type::Mixed {
            return self.convert(cells, &Type::Text, to);
        }
        Ok(map_texts(cells, |it| {
            if is_plain_number(it) || matches!(it, "true" | "false") {
                it.into()
            } else {
                mixed::of_string(it)
            }
        }))
    }

    /// Converts values like a cast, but matches the fields of records by name.
    pub(super) fn convert(self, values: &ArrayRef, from: &Type, to: &Declared) -> Result<ArrayRef> {
        let part = |it: &Type| Declared { sql_type: it.clone(), modifier: to.modifier };
        match (from, &to.sql_type, to.sql_type.arrow()) {
            (from, own, _) if from == own && to.modifier == Modifier::None => {
                Ok(Arc::clone(values))
            }
            (Type::Record(own), Type::Record(wanted), DataType::Struct(fields)) => {
                let parts =
                    wanted.iter().map(|(name, to)| match own.iter().position(|it| it.0 == *name) {
                        Some(at) => {
                            self.convert(values.as_struct().column(at), &own[at].1, &part(to))
                        }
                        None => Ok(new_null_array(&to.arrow(), values.len())),
                    });
                let (parts, nulls) = (parts.collect::<Result<_>>()?, values.nulls().cloned());
                Ok(Arc::new(StructArray::try_new_with_length(fields, parts, nulls, values.len())?))
            }
            (Type::Array(own), Type::Array(wanted), DataType::List(field)) => {
                let (_, offsets, items, nulls) = values.as_list::<i32>().clone().into_parts();
                Ok(Arc::new(ListArray::try_new(
                    field,
                    offsets,
                    self.convert(&items, own, &part(wanted))?,
                    nulls,
                )?))
            }
            _ => self.scalars(values, from, to),
        }
    }

    fn scalars(self, values: &ArrayRef, from: &Type, to: &Declared) -> Result<ArrayRef> {
        let (target, environment) = (&to.sql_type, &self.environment);
        let (is_text, is_time) =
            (from.category() == Category::String, target.category() == Category::DateTime);
        let is_checked = !self.is_declared
            && (target.is_number() || is_time && (is_text || *target == Type::Date));
        if is_text
            && target.is_integer()
            && !values
                .as_string_view()
                .iter()
                .flatten()
                .any(|it| is_checked && starts_like_code(it))
            && let Ok(integers) = cast_with_options(values, &target.arrow(), &DEFAULT_CAST_OPTIONS)
        {
            return Ok(integers);
        }
        let reader = Reader::new(from, values);
        if is_checked || target.is_integer() && !from.is_integer() {
            for value in (0..values.len()).map(|row| reader.get(row)).filter(|it| !it.is_null()) {
                self.check(self.text(from, &value).trim(), target)?;
            }
        }
        if !(is_text && (is_time || target.is_integer() || *target == Type::Bytea)
            || is_time && from.is_number())
        {
            // An explicit cast would truncate text that is too long.
            let context = if target.category() == Category::String && is_text {
                Context::Assignment
            } else {
                Context::Explicit
            };
            return cast::array(values, from, to, context, environment);
        }
        let mut results = Builder::new(target, values.len());
        for value in (0..values.len()).map(|row| reader.get(row)) {
            let Some(text) = value.non_null().map(|it| self.text(from, it)) else {
                results.push(&value)?;
                continue;
            };
            // Digits such as `20260131` and `20260131120000` may be a date.
            let is_count = is_json_number(&text)
                && !matches!(
                    text.parse(),
                    Ok(19_000_101..21_000_101_u64 | 19_000_101_000_000..21_000_101_000_000)
                );
            results.push(&match target {
                Type::Bytea => text::parse(
                    target,
                    &format!("\\x{}", text.trim_start_matches("\\x")),
                    environment,
                )?
                .into_owned(),
                _ if is_time && is_count => time_of_number(&text, to)?,
                _ if is_time => {
                    cast::datum(text.into(), &Type::Text, to, Context::Explicit, environment)?
                }
                _ => cast::datum(
                    text::parse(&Type::Numeric, &text, environment)?,
                    &Type::Numeric,
                    to,
                    Context::Explicit,
                    environment,
                )?
                .into_owned(),
            })?;
        }
        Ok(results.finish())
    }

    fn text<'a>(&self, from: &Type, value: &'a Datum<'_>) -> Cow<'a, str> {
        match value {
            Datum::Text(text) if *from == Type::Mixed => mixed::text(text).into(),
            Datum::Text(text) => Cow::Borrowed(text),
            other => text::to_string(from, other, &self.environment).into(),
        }
    }

    /// Fails if a type would change a value. A file that was added later may have any value.
    fn check(self, text: &str, to: &Type) -> Result<()> {
        if to.is_integer() && fraction_digits(text) > Some(0) {
            let message = format!("it has the number {text:.100}, which is not an integer");
            return Err(
                Error::new("22P02", message).hint("declare it as DOUBLE PRECISION or NUMERIC")
            );
        }
        let fits = self.is_declared
            || match to {
                _ if to.is_number() && starts_like_code(text) => false,
                Type::Double => !matches!(Kind::of_token(text.as_bytes()), Kind::Int | Kind::Whole),
                Type::Decimal(_, places) => fraction_digits(text) <= Some((*places).into()),
                Type::Time => true,
                Type::Date => TimeForms::of(text.trim_end_matches(" 00:00:00")).fit(to),
                _ => to.is_number() || TimeForms::of(text).fit(to),
            };
        let unfit = || {
            Error::new("22P02", format!("{text:.100} does not fit the inferred type"))
                .hint("create the table again")
        };
        if fits { Ok(()) } else { Err(unfit()) }
    }
}

/// Converts a number that counts the units of a type since 1970.
fn time_of_number(number: &str, to: &Declared) -> Result<Datum<'static>> {
    /// The days since 1970 from the year 1 to the year 9999.
    const DAYS: std::ops::Range<i64> = -719_162..2_932_897;
    let (factor, per_day) = match (&to.sql_type, to.modifier) {
        (Type::Date, _) => (1, 1),
        (Type::Nanoseconds { .. }, _) => (1, DAY_US * 1000),
        (_, Modifier::Seconds(0)) => (SECOND_US, DAY_US),
        (_, Modifier::Seconds(1..=3)) => (1000, DAY_US),
        _ => (1, DAY_US),
    };
    // A large count that stays within a year of 1970 has a coarser unit.
    let is_likely = |ticks: i64| {
        DAYS.contains(&(ticks / per_day))
            && ((ticks / factor).unsigned_abs() < 100_000_000 || (ticks / per_day).abs() > 365)
    };
    let ticks = number
        .parse::<i64>()
        .ok()
        .and_then(|it| it.checked_mul(factor))
        .filter(|it| to.sql_type != Type::Time && is_likely(*it));
    ticks.map(Datum::Int).ok_or_else(|| {
        Error::new(
            "22008",
            format!("the number {number:.100} does not count the units of a {}", to.sql_type),
        )
        .hint("declare seconds since 1970 as TIMESTAMP(0), and milliseconds as TIMESTAMP(3)")
    })
}
