//! Formats Arrow values as text.

use datafusion::arrow::array::{Array, ArrayRef, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::arrow::error::ArrowError;

use datafusion::arrow::json::writer::{EncoderOptions, NullableEncoder, make_encoder};
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use pyralog_engine::tensors::TensorColumn;
use pyralog_engine::{format_instants, padded};

/// A formatter for the values of one column.
pub(super) enum Texts<'a> {
    Plain(ArrayFormatter<'a>),
    /// Padded values, or instants whose offsets Arrow would get wrong.
    Formatted(StringArray),
    /// Vectors or tensors. Their text is made on request, because a binary format needs none.
    Tensors(TensorColumn<'a>),
    /// Objects and lists, as JSON.
    Nested(NullableEncoder<'a>),
}

const OPTIONS: FormatOptions<'static> = FormatOptions::new().with_display_error(false);

impl<'a> Texts<'a> {
    /// Creates a formatter with the default options.
    pub(super) fn new(
        field: &'a FieldRef,
        column: &'a ArrayRef,
        options: &'a EncoderOptions,
    ) -> Result<Self, ArrowError> {
        Self::formatted(field, column, (options, &OPTIONS))
    }

    /// Creates a formatter with custom formats for times.
    pub(super) fn formatted(
        field: &'a FieldRef,
        column: &'a ArrayRef,
        (options, times): (&'a EncoderOptions, &'a FormatOptions<'a>),
    ) -> Result<Self, ArrowError> {
        if let Some(tensors) = TensorColumn::of(column) {
            return Ok(Self::Tensors(tensors));
        }
        if let Some(texts) = padded::texts(field, column) {
            return Ok(Self::Formatted(texts));
        }
        if let Some(texts) = format_instants(column, times)? {
            return Ok(Self::Formatted(texts));
        }
        if column.data_type().is_nested() {
            return Ok(Self::Nested(make_encoder(field, column, options)?));
        }
        ArrayFormatter::try_new(column, times).map(Self::Plain)
    }

    /// Appends the value of a row, which must not be null.
    pub(super) fn write(&mut self, row: usize, text: &mut String) -> Result<(), ArrowError> {
        match self {
            Self::Plain(values) => values.value(row).write(text),
            Self::Formatted(texts) => {
                text.push_str(texts.value(row));
                Ok(())
            }
            Self::Tensors(tensors) => {
                let value = tensors.get(row).map_err(|it| ArrowError::ExternalError(it.into()))?;
                text.extend(value.map(|it| it.to_string()));
                Ok(())
            }
            Self::Nested(values) => {
                let mut json = Vec::new();
                values.encode(row, &mut json);
                text.push_str(&String::from_utf8_lossy(&json));
                Ok(())
            }
        }
    }
}

/// Returns whether a column may hold arbitrary text from users.
pub(super) fn is_text(field: &Field) -> bool {
    !padded::value_type(field.data_type()).is_primitive() && *field.data_type() != DataType::Boolean
}
