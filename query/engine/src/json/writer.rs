//! Encodes values as JSON. The numbers of a [mixed](crate::mixed) value are written without quotes, so that a reader infers
//! a column that is ordered in the same way.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray as _, StringArray, StringBuilder};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::writer::{
    Encoder, EncoderFactory, EncoderOptions, NullableEncoder, make_encoder,
};

use crate::file::is_json_number;
use crate::mixed::{Classes, TextClass};
use crate::padded;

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

#[derive(Debug)]
struct MixedEncoders;

impl EncoderFactory for MixedEncoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        if !array.data_type().is_string() || Classes::of(field).own() != TextClass::Mixed {
            return PaddedEncoders.make_default_encoder(field, array, options);
        }
        let encoder = MixedEncoder(cast(array, &DataType::Utf8View)?);
        Ok(Some(NullableEncoder::new(Box::new(encoder), array.nulls().cloned())))
    }
}

/// Encodes [padded values](crate::padded) as numbers and strings, with their padding.
#[derive(Debug)]
pub struct PaddedEncoders;

impl PaddedEncoders {
    /// Returns the default options with these encoders.
    #[must_use]
    pub fn options() -> EncoderOptions {
        EncoderOptions::default().with_encoder_factory(Arc::new(Self))
    }
}

impl EncoderFactory for PaddedEncoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        _: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let is_number = padded::value_type(array.data_type()).is_decimal();
        Ok(padded::texts(field, array).map(|texts| {
            let nulls = texts.nulls().cloned();
            NullableEncoder::new(Box::new(PaddedEncoder { texts, is_number }), nulls)
        }))
    }
}

struct PaddedEncoder {
    texts: StringArray,
    is_number: bool,
}

impl Encoder for PaddedEncoder {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        push(self.texts.value(row), |_| self.is_number, out);
    }
}

struct MixedEncoder(ArrayRef);

impl Encoder for MixedEncoder {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        push(self.0.as_string_view().value(row), is_json_number, out);
    }
}

fn push(text: &str, is_number: impl Fn(&str) -> bool, out: &mut Vec<u8>) {
    if is_number(text) {
        out.extend_from_slice(text.as_bytes());
    } else {
        serde_json::to_writer(out, text).expect("a string can be written to memory");
    }
}
