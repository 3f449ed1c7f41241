//! The function `to_char`. A format with a `%` is a `strftime` pattern, and any other is a template of `PostgreSQL`.

use std::sync::Arc;

use chrono::{DateTime, Datelike as _, FixedOffset};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{ArrayRef, AsArray as _, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, Int64Type, TimeUnit};
use datafusion::common::{Result, not_impl_err};
use datafusion::functions::datetime::to_char;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::computed::counted;
use crate::rules::reject_late_times;
use crate::time_text::with_offset;

/// The numeric fields of a template, each with its `strftime` specifier. A name precedes its own prefixes.
const NUMBERS: [(&str, &str); 17] = [
    ("HH24", "%H"),
    ("HH12", "%I"),
    ("HH", "%I"),
    ("MI", "%M"),
    ("SS", "%S"),
    ("MS", "%3f"),
    ("FF3", "%3f"),
    ("US", "%6f"),
    ("FF6", "%6f"),
    ("YYYY", "%Y"),
    ("YY", "%y"),
    ("IYYY", "%G"),
    ("MM", "%m"),
    ("DDD", "%j"),
    ("DD", "%d"),
    ("IW", "%V"),
    ("ID", "%u"),
];

/// The fields that are words, each with its specifier and the width to which it is padded.
const WORDS: [(&str, &str, usize); 6] = [
    ("MONTH", "%B", 9),
    ("MON", "%b", 0),
    ("DAY", "%A", 9),
    ("DY", "%a", 0),
    ("AM", "%p", 0),
    ("PM", "%p", 0),
];

/// The beginnings of the other fields of `PostgreSQL`. Those in the first list begin with a supported field.
const UNSUPPORTED: [&str; 2] = ["SSSS IDDD", "Y I J CC RM TZ TM FX FF AD BC A.D. B.C. A.M. P.M."];

/// Returns the function, which replaces that of `DataFusion`.
pub(crate) fn function() -> ScalarUDF {
    ToChar(to_char(), Signature::user_defined(Volatility::Immutable)).into()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ToChar(Arc<ScalarUDF>, Signature);

impl ToChar {
    fn compute(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&call.args)?;
        if matches!(call.args[1], ColumnarValue::Array(_)) {
            // With a constant time, the built-in function would use only the first format.
            call.args[0] = Arc::clone(&arrays[0]).into();
        }
        let templates = arrays[1].as_string::<i32>();
        let is_template = |format: &str| !format.contains('%');
        let formats = || templates.iter().flatten();
        if matches!(arrays[0].data_type(), DataType::Duration(_)) {
            // The built-in function has two formats for a duration, and ignores any other.
            if formats().any(|it| !["pretty", "iso8601"].contains(&&*it.to_lowercase())) {
                return not_impl_err!(
                    "to_char for a difference of times\nuse extract(epoch FROM a - b)"
                );
            }
            return self.0.invoke_with_args(call);
        } else if !formats().any(is_template) {
            reject_late_times(&arrays[0])?;
            return self.0.invoke_with_args(call);
        }
        let texts = times(&arrays[0])?.into_iter().zip(templates).map(|row| match row {
            (Some(time), Some(template)) => format(time, template).map(Some),
            _ => Ok(None),
        });
        Ok(ColumnarValue::Array(Arc::new(texts.collect::<Result<StringArray>>()?)))
    }
}

impl ScalarUDFImpl for ToChar {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    // The built-in signature converts timestamps to nanoseconds, which end in the year 2262.
    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        if let [time @ (DataType::Timestamp(..) | DataType::Date32), _] = arguments {
            return Ok(vec![time.clone(), DataType::Utf8]);
        }
        let fields = arguments.iter().map(|it| Arc::new(Field::new("", it.clone(), true)));
        let fields = fields_with_udf(&fields.collect::<Vec<_>>(), &*self.0)?;
        Ok(fields.iter().map(|it| it.data_type().clone()).collect())
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        counted(self, call, &|call| self.compute(call))
    }
}

fn times(values: &ArrayRef) -> Result<Vec<Option<DateTime<FixedOffset>>>> {
    let (zone, target) = match values.data_type() {
        DataType::Timestamp(_, zone) => {
            (zone.clone(), DataType::Timestamp(TimeUnit::Microsecond, zone.clone()))
        }
        DataType::Time32(_) | DataType::Time64(_) => {
            (None, DataType::Time64(TimeUnit::Microsecond))
        }
        _ => (None, DataType::Timestamp(TimeUnit::Microsecond, None)),
    };
    let zone: Tz = zone.as_deref().unwrap_or("+00:00").parse()?;
    let times_us = cast(&cast(values, &target)?, &DataType::Int64)?;
    let time = |us| Some(with_offset(DateTime::from_timestamp_micros(us?)?, zone));
    Ok(times_us.as_primitive::<Int64Type>().iter().map(time).collect())
}

fn format(time: DateTime<FixedOffset>, mut template: &str) -> Result<String> {
    let mut text = String::new();
    while let Some(first) = template.chars().next() {
        if let Some(quoted) = template.strip_prefix('"') {
            let (literal, rest) = quoted.split_once('"').unwrap_or((quoted, ""));
            text.push_str(literal);
            template = rest;
            continue;
        }
        let is_padded = strip(&mut template, "FM").is_none();
        if let Some(number) = number(time, &mut template, is_padded)? {
            text.push_str(&number);
        } else if let Some(word) = word(time, &mut template, is_padded) {
            text.push_str(&word);
        } else if is_padded {
            reject(UNSUPPORTED[1], template)?;
            text.push(first);
            template = &template[first.len_utf8()..];
        }
    }
    Ok(text)
}

/// Removes a field, in upper or lower case, from the start of a template, and returns it.
fn strip<'a>(template: &mut &'a str, field: &str) -> Option<&'a str> {
    let (written, rest) = template.split_at_checked(field.len())?;
    (written == field || written == field.to_lowercase()).then(|| {
        *template = rest;
        written
    })
}

fn reject(fields: &str, template: &str) -> Result<()> {
    match fields.split(' ').find_map(|field| strip(&mut { template }, field)) {
        Some(field) => not_impl_err!("the field of to_char that begins with {field}"),
        None => Ok(()),
    }
}

/// Formats the numeric field at the start of a template, with its ordinal suffix.
fn number(
    time: DateTime<FixedOffset>,
    template: &mut &str,
    is_padded: bool,
) -> Result<Option<String>> {
    reject(UNSUPPORTED[0], template)?;
    if strip(&mut { *template }, "YYYY").is_none() {
        reject("YYY", template)?;
    }
    let mut text = match NUMBERS.iter().find(|it| strip(template, it.0).is_some()) {
        Some((_, specifier)) if specifier.ends_with('f') => {
            return Ok(Some(time.format(specifier).to_string()));
        }
        Some((_, specifier)) => time.format(specifier).to_string().replace('+', ""),
        None if word(time, &mut { *template }, is_padded).is_some() => return Ok(None),
        None if strip(template, "WW").is_some() => format!("{:02}", time.ordinal0() / 7 + 1),
        None if strip(template, "W").is_some() => (time.day0() / 7 + 1).to_string(),
        None if strip(template, "Q").is_some() => time.quarter().to_string(),
        None if strip(template, "D").is_some() => time.weekday().number_from_sunday().to_string(),
        None if strip(template, "OF").is_some() => {
            // `%:z` would round the seconds of an old offset.
            let mut offset = time.format("%::z").to_string();
            offset.truncate("+00:00".len());
            return Ok(Some(offset.strip_suffix(":00").unwrap_or(&offset).to_owned()));
        }
        None => return Ok(None),
    };
    let value: i32 = text.parse().unwrap_or_default();
    if !is_padded {
        text = value.to_string();
    }
    if let Some(written) = strip(template, "TH") {
        let suffix = match (value % 100, value % 10) {
            (11..=13, _) | (_, 0 | 4..) => "th",
            (_, 1) => "st",
            (_, 2) => "nd",
            _ => "rd",
        };
        text += &if written == "TH" { suffix.to_uppercase() } else { suffix.to_owned() };
    }
    Ok(Some(text))
}

/// Formats the word at the start of a template, in the case in which the template has it.
fn word(time: DateTime<FixedOffset>, template: &mut &str, is_padded: bool) -> Option<String> {
    WORDS.into_iter().find_map(|(field, specifier, width)| {
        let text = || time.format(specifier).to_string();
        let capitalized = format!("{}{}", &field[..1], field[1..].to_lowercase());
        let text = match strip(template, field) {
            Some(written) if written == field => text().to_uppercase(),
            Some(_) => text().to_lowercase(),
            None => strip(template, &capitalized).map(|_| text())?,
        };
        Some(if is_padded { format!("{text:width$}") } else { text })
    })
}
