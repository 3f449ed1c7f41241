//! Converts the text of cells and JSON values to the types of a table, like a cast. Digits are lost only where the user has declared so.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray as _, BinaryArray, ListArray, StringViewArray, StructArray,
};
use datafusion::arrow::compute::kernels::zip::zip;
use datafusion::arrow::compute::{cast_with_options, is_not_null};
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use datafusion::common::{Result, exec_datafusion_err, exec_err};

use super::time_forms::TimeForms;
use crate::file::layout::Layout;
use crate::file::{is_json_number, starts_like_code};
use crate::json::{Fields, Kind};
use crate::mixed::fraction_digits;
use crate::rules::{Convert, check_epoch, explicit_cast, in_zone, parse_bytea, session_zone};

/// The type as which the reader returns a value, and the conversion from that type.
type Converter = (Kind, Arc<Convert>);

/// Builds the converters of one scan.
pub(super) struct Converters<'a> {
    layout: &'a Layout,
    options: &'a ConfigOptions,
    known: HashMap<DataType, Converter>,
}

impl<'a> Converters<'a> {
    pub(super) fn new(layout: &'a Layout, options: &'a ConfigOptions) -> Self {
        Self { layout, options, known: HashMap::new() }
    }

    pub(super) fn of(&mut self, to: &DataType) -> Result<Converter> {
        if let Some(known) = self.known.get(to) {
            return Ok(known.clone());
        }
        let converter = match to {
            DataType::Timestamp(..) if self.layout.csv.is_some() => {
                (Kind::Text, self.of_time(to.clone(), time_cell)?)
            }
            _ if self.layout.csv.is_some() => (Kind::Text, self.of_text(to)?),
            DataType::Struct(fields) => self.of_struct(fields.to_vec())?,
            DataType::List(item) | DataType::FixedSizeList(item, _) => {
                self.of_list(Arc::clone(item), to.clone())?
            }
            _ if to.is_temporal() => (Kind::Json, self.of_time(to.clone(), time_string)?),
            _ => (Kind::Mixed, self.of_text(to)?),
        };
        self.known.insert(to.clone(), converter.clone());
        Ok(converter)
    }

    fn of_struct(&mut self, fields: Vec<FieldRef>) -> Result<Converter> {
        let (mut named, mut converters) = (Vec::new(), Vec::new());
        for field in &fields {
            let (kind, convert) = self.of(field.data_type())?;
            named.push((field.name().clone(), kind));
            converters.push(convert);
        }
        let convert = move |values: &ArrayRef| {
            let parts = values.as_struct().columns().iter().zip(&converters);
            let parts = parts.map(|(part, convert)| convert(part)).collect::<Result<_>>()?;
            Ok(Arc::new(StructArray::try_new(
                fields.clone().into(),
                parts,
                values.nulls().cloned(),
            )?) as _)
        };
        Ok((Kind::Selection(Fields { named, ..Fields::default() }), Arc::new(convert)))
    }

    fn of_list(&mut self, item: FieldRef, to: DataType) -> Result<Converter> {
        let (kind, convert) = self.of(item.data_type())?;
        let convert = move |values: &ArrayRef| {
            let (_, offsets, items, nulls) = values.as_list::<i32>().clone().into_parts();
            let lists = ListArray::try_new(Arc::clone(&item), offsets, convert(&items)?, nulls)?;
            strict_cast(&(Arc::new(lists) as _), &to)
        };
        Ok((Kind::List(Box::new(kind)), Arc::new(convert)))
    }

    /// Converts times. `as_text` returns the text of one, or `None` for a number, which counts the units of the type.
    fn of_time(&self, to: DataType, as_text: fn(&str) -> Option<&str>) -> Result<Arc<Convert>> {
        let of_string = self.of_text(&to)?;
        let of_number = explicit_cast(&DataType::Utf8View, &DataType::Int64, self.options)?;
        Ok(Arc::new(move |values| {
            let texts = values.as_string_view();
            let select = |pick: &dyn Fn(&str) -> Option<&str>| -> ArrayRef {
                Arc::new(texts.iter().map(|it| pick(it?)).collect::<StringViewArray>())
            };
            let times = of_string(&select(&as_text))?;
            let numbers = select(&|it| as_text(it).is_none().then_some(it));
            if numbers.null_count() == numbers.len() {
                return Ok(times);
            }
            let numbers = of_number(&numbers)?;
            check_epoch(&numbers, &to)?;
            Ok(zip(&is_not_null(&numbers)?, &strict_cast(&numbers, &to)?, &times)?)
        }))
    }

    fn of_text(&self, to: &DataType) -> Result<Arc<Convert>> {
        let to = to.clone();
        if to.is_binary() {
            return Ok(Arc::new(move |texts| strict_cast(&from_hex(texts)?, &to)));
        }
        // A local time is in the zone of the query.
        let zoned = session_zone(self.options).map_or_else(|| to.clone(), |it| in_zone(&to, it));
        let cast = explicit_cast(&DataType::Utf8View, &zoned, self.options)?;
        let is_declared = self.layout.is_declared;
        Ok(Arc::new(move |texts| {
            let mut all = texts.as_string_view().iter().flatten();
            if !is_declared && let Some(text) = all.find(|it| !fits(it.trim(), &to)) {
                return exec_err!(
                    "{text:.100} does not fit the inferred type\ncreate the table again"
                );
            }
            if to.is_integer() {
                if let Ok(integers) = strict_cast(texts, &to) {
                    return Ok(integers);
                } else if let Some(text) =
                    texts.as_string_view().iter().flatten().find(|it| fraction_digits(it) > Some(0))
                {
                    return exec_err!(
                        "it has the number {text}, which is not an integer\ndeclare it as DOUBLE or DECIMAL"
                    );
                }
            }
            strict_cast(&cast(texts)?, &to)
        }))
    }
}

/// Returns whether an inferred type holds a value without a change. A file that was added later may have any value.
fn fits(text: &str, to: &DataType) -> bool {
    match *to {
        _ if to.is_numeric() && starts_like_code(text) => false,
        DataType::Int64 => !text.contains(['.', 'e', 'E']) || fraction_digits(text) <= Some(0),
        DataType::Float64 => !matches!(Kind::of_token(text.as_bytes()), Kind::Int | Kind::Whole),
        DataType::Decimal128(_, places) => fraction_digits(text) <= Some(places.into()),
        DataType::Date32 | DataType::Timestamp(..) => TimeForms::of(text).fit(to),
        _ => true,
    }
}

fn time_string(json: &str) -> Option<&str> {
    json.strip_prefix('"')?.strip_suffix('"')
}

/// Digits such as `20260131` may be a date.
fn time_cell(cell: &str) -> Option<&str> {
    Some(cell)
        .filter(|it| matches!(it.parse(), Ok(19_000_101..21_000_101_u32)) || !is_json_number(it))
}

fn strict_cast(values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    Ok(cast_with_options(values, to, &DEFAULT_CAST_OPTIONS)?)
}

/// Decodes hexadecimal digits, which may follow `\x`.
fn from_hex(texts: &ArrayRef) -> Result<ArrayRef> {
    let decode = |text: &str| {
        parse_bytea(&format!("\\x{}", text.trim_start_matches("\\x"))).ok_or_else(|| {
            exec_datafusion_err!("'{text:.100}' is not hexadecimal\ndeclare it as TEXT")
        })
    };
    let all = texts.as_string_view().iter().map(|it| it.map(decode).transpose());
    Ok(Arc::new(all.collect::<Result<BinaryArray>>()?))
}
