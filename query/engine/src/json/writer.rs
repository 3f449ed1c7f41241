//! Encodes values as JSON. A [mixed](crate::mixed) value gets the type that its text has in JSON. In an
//! [ambiguous](TextClass::Ambiguous) column that could change a string, so all its values are written as strings.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray as _, LargeStringArray, MapArray, StringArray, StringBuilder,
    StructArray,
};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::writer::{
    Encoder, EncoderFactory, EncoderOptions, NullableEncoder, make_encoder,
};
use datafusion::arrow::util::display::FormatOptions;

use super::literal::{as_json, standard_json};
use crate::file::is_json_number;
use crate::mixed::{Classes, TextClass};
use crate::time_text::{format_instants, ticks_per_second};
use crate::{padded, tensors};

/// The Arrow type of `jsonb`.
pub const JSONB: DataType = DataType::LargeUtf8;

/// Returns whether a field has the type `json`. A cast to text keeps the tag, but changes the Arrow type.
#[must_use]
pub fn is_json(field: &Field) -> bool {
    *field.data_type() == DataType::Utf8
        && field.metadata().get(padded::TYPE_KEY).is_some_and(|it| it == "json")
}

/// Returns the JSON text of each value that is not null. Null fields of a struct are omitted.
pub(crate) fn encode(values: &ArrayRef, classes: &Classes) -> Result<StringArray, ArrowError> {
    let field = classes.mark(&Field::new("", values.data_type().clone(), true));
    let values = cast(values, field.data_type())?;
    let options = EncoderOptions::default().with_encoder_factory(Arc::new(MixedEncoders));
    let mut encoder = make_encoder(&field, &values, &options)?;
    let (mut texts, mut json) = (StringBuilder::new(), Vec::new());
    for row in 0..values.len() {
        if encoder.is_null(row) {
            texts.append_null();
        } else {
            json.clear();
            encoder.encode(row, &mut json);
            texts.append_value(String::from_utf8_lossy(&json));
        }
    }
    Ok(texts.finish())
}

/// Works like `encode` with the classes of a field.
///
/// # Errors
/// Fails if the type has no JSON form.
pub fn nested_json(field: &Field, values: &ArrayRef) -> Result<StringArray, ArrowError> {
    encode(values, &Classes::of(field))
}

/// Returns the JSON that a text stands for, unless it is a string.
#[must_use]
pub fn json_of_text<'t>(field: &Field, text: &'t str) -> Option<Cow<'t, str>> {
    conversion(field)?(text)
}

type Conversion = fn(&str) -> Option<Cow<'_, str>>;

fn conversion(field: &Field) -> Option<Conversion> {
    match Classes::of(field).written() {
        TextClass::Mixed => Some(as_json),
        TextClass::Json => Some(standard_json),
        _ => None,
    }
}

#[derive(Debug)]
struct MixedEncoders;

impl EncoderFactory for MixedEncoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let convert = match array.data_type() {
            &JSONB => standard_json,
            own if own.is_string()
                && let Some(convert) = conversion(field) =>
            {
                convert
            }
            DataType::Map(..)
                if Classes::of(field) != Classes::default()
                    || array.as_map().values().logical_null_count() > 0 =>
            {
                let maps = with_encoded_values(array.as_map(), &Classes::of(field))?;
                let texts = encode(&maps, &Classes::default())?;
                let encoder = TextEncoder { texts, is_number: false, is_json: true };
                return Ok(Some(NullableEncoder::new(Box::new(encoder), array.nulls().cloned())));
            }
            _ => return JsonEncoders.make_default_encoder(field, array, options),
        };
        let encoder = MixedEncoder { texts: cast(array, &DataType::Utf8View)?, convert };
        Ok(Some(NullableEncoder::new(Box::new(encoder), array.nulls().cloned())))
    }
}

/// Converts the values of maps to `jsonb`, because Arrow does not pass their field to their encoder, and omits nulls.
fn with_encoded_values(maps: &MapArray, classes: &Classes) -> Result<ArrayRef, ArrowError> {
    let (field, offsets, entries, nulls, is_sorted) = maps.clone().into_parts();
    let (fields, mut columns, _) = entries.into_parts();
    let name = fields[1].name();
    let texts = encode(&columns[1], &classes.field(name))?;
    let texts = texts.iter().map(|it| Some(it.unwrap_or("null")));
    columns[1] = Arc::new(texts.collect::<LargeStringArray>());
    let fields = vec![Arc::clone(&fields[0]), Field::new(name, JSONB, true).into()];
    let entries = StructArray::try_new(fields.into(), columns, None)?;
    let field = Field::clone(&field).with_data_type(entries.data_type().clone());
    Ok(Arc::new(MapArray::try_new(field.into(), offsets, entries, nulls, is_sorted)?))
}

/// Encodes [padded values](crate::padded) with their padding, tensors as arrays, the floats that JSON lacks as strings, and
/// instants after 2099 with daylight saving time.
#[derive(Debug)]
pub struct JsonEncoders;

impl JsonEncoders {
    /// Returns the default options with these encoders.
    #[must_use]
    pub fn options() -> EncoderOptions {
        EncoderOptions::default().with_encoder_factory(Arc::new(Self))
    }
}

impl EncoderFactory for JsonEncoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        static WITH_NULLS: LazyLock<EncoderOptions> =
            LazyLock::new(|| JsonEncoders::options().with_explicit_nulls(true));
        // Unlike the field of a struct, the key of a map is data even if its value is null.
        if !options.explicit_nulls()
            && array.as_map_opt().is_some_and(|it| it.values().logical_null_count() > 0)
        {
            return make_encoder(field, array, &WITH_NULLS).map(Some);
        }
        check_years(array)?;
        let value_type = padded::value_type(array.data_type());
        let with_text_keys = with_text_keys(array.data_type());
        let texts = match padded::texts(field, array) {
            None if let Some(to) = &with_text_keys => {
                Some(encode(&cast(array, to)?, &Classes::default())?)
            }
            None if value_type.is_floating() => special_floats(array)?,
            None => format_instants(array, &FormatOptions::new())?,
            texts => texts,
        };
        Ok(texts.map(|texts| {
            let (nulls, is_number) = (texts.nulls().cloned(), value_type.is_numeric());
            let is_json = with_text_keys.is_some() || tensors::type_of(value_type).is_some();
            NullableEncoder::new(Box::new(TextEncoder { texts, is_number, is_json }), nulls)
        }))
    }
}

/// Fails if a date or a timestamp is too distant to be written. Arrow would write its error message as the value.
fn check_years(values: &dyn Array) -> Result<(), ArrowError> {
    const SECONDS_MAX: i64 = 8_200_000_000_000;
    let limit = match *values.data_type() {
        DataType::Date32 => SECONDS_MAX / 86_400,
        DataType::Timestamp(unit, _)
            if let Some(limit) = SECONDS_MAX.checked_mul(ticks_per_second(unit)) =>
        {
            limit
        }
        _ => return Ok(()),
    };
    let ticks = cast(values, &DataType::Int64)?;
    if ticks.as_primitive::<Int64Type>().iter().flatten().all(|it| (-limit..limit).contains(&it)) {
        return Ok(());
    }
    Err(ArrowError::CastError("a date or a timestamp is out of range".to_owned()))
}

/// Returns the type that a map must be cast to, if its keys cannot be the names of a JSON object.
fn with_text_keys(map: &DataType) -> Option<DataType> {
    let DataType::Map(entries, is_sorted) = map else { return None };
    let DataType::Struct(parts) = entries.data_type() else { return None };
    let key = parts.first().filter(|it| !it.data_type().is_string())?;
    let parts = [Field::clone(key).with_data_type(DataType::Utf8), Field::clone(&parts[1])];
    let entries =
        Field::clone(entries).with_data_type(DataType::Struct(parts.into_iter().collect()));
    Some(DataType::Map(entries.into(), *is_sorted))
}

/// Returns the texts of floats, if one of them is not finite.
fn special_floats(floats: &dyn Array) -> Result<Option<StringArray>, ArrowError> {
    let doubles = cast(floats, &DataType::Float64)?;
    if doubles.as_primitive::<Float64Type>().iter().flatten().all(f64::is_finite) {
        return Ok(None);
    }
    let texts = cast(floats, &DataType::Utf8)?;
    Ok(Some(
        texts.as_string::<i32>().iter().map(|it| Some(it?.replace("inf", "Infinity"))).collect(),
    ))
}

struct TextEncoder {
    texts: StringArray,
    is_number: bool,
    is_json: bool,
}

impl Encoder for TextEncoder {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let text = self.texts.value(row);
        push(text, (self.is_json || self.is_number && is_json_number(text)).then_some(text), out);
    }
}

struct MixedEncoder {
    texts: ArrayRef,
    convert: Conversion,
}

impl Encoder for MixedEncoder {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let text = self.texts.as_string_view().value(row);
        push(text, (self.convert)(text).as_deref(), out);
    }
}

/// Writes `json`, or else `text` as a string.
fn push(text: &str, json: Option<&str>, out: &mut Vec<u8>) {
    if let Some(json) = json {
        out.extend_from_slice(json.as_bytes());
    } else {
        serde_json::to_writer(out, text).expect("a string can be written to memory");
    }
}
