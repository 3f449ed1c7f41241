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
        _: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        if !array.data_type().is_string() || Classes::of(field).own() != TextClass::Mixed {
            return Ok(None);
        }
        let encoder = MixedEncoder(cast(array, &DataType::Utf8View)?);
        Ok(Some(NullableEncoder::new(Box::new(encoder), array.nulls().cloned())))
    }
}

struct MixedEncoder(ArrayRef);

impl Encoder for MixedEncoder {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let text = self.0.as_string_view().value(row);
        if is_json_number(text) {
            out.extend_from_slice(text.as_bytes());
        } else {
            serde_json::to_writer(out, text).expect("a string can be written to memory");
        }
    }
}
