//! Values whose text has trailing zeros or blanks that comparisons ignore: `numeric` without a scale, and `character`.
//!
//! An Arrow type has one scale for all of its values, but `19.90` and `0.5` can share a `numeric` column. A *padded value* is
//! therefore a struct of the value and its width: the decimal places of a number, or the length of a text. The type `char(n)`
//! needs no struct, because its field states the width of all values.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray as _, ListArray, RecordBatch, StringArray, StructArray, UInt32Array,
    new_empty_array,
};
use datafusion::arrow::compute::{is_null, nullif};
use datafusion::arrow::datatypes::{
    DataType, Decimal256Type, DecimalType as _, Field, FieldRef, Fields, Schema,
};
use datafusion::arrow::error::ArrowError;
use datafusion::logical_expr::{ColumnarValue, Expr, LogicalPlan, LogicalPlanBuilder, ScalarUDF};

use crate::function::Function;
use crate::tensors::{self, TensorColumn};

type Result<T> = std::result::Result<T, ArrowError>;

/// The key of the field metadata that names a column's SQL type, where its Arrow type does not identify it.
pub const TYPE_KEY: &str = "pyralog.type";

/// The decimal places of [`NUMBER`]: those of a product of two quotients, which have about 20 each, and four more.
pub const NUMBER_SCALE: i8 = 44;

/// The type of the value of a padded number. Without a width, its text has no trailing zeros.
pub const NUMBER: DataType = DataType::Decimal256(Decimal256Type::MAX_PRECISION, NUMBER_SCALE);

/// The name of the function that [`Form::Value`] applies.
pub const UNPADDED: &str = "unpadded";

const VALUE: &str = "$value";

/// Returns the type of padded values of a type.
#[must_use]
pub fn padded_type(value: DataType) -> DataType {
    DataType::Struct(fields(value))
}

fn fields(value: DataType) -> Fields {
    vec![Field::new(VALUE, value, true), Field::new("$width", DataType::UInt32, true)].into()
}

/// Returns the type of the values without their widths. Any other type is returned as it is.
#[must_use]
pub fn value_type(data_type: &DataType) -> &DataType {
    match data_type {
        DataType::Struct(fields)
            if let [value, width] = &fields[..]
                && (value.name() == VALUE && *width.data_type() == DataType::UInt32) =>
        {
            value.data_type()
        }
        other => other,
    }
}

/// Returns whether a type is that of padded values.
#[must_use]
pub fn is_padded(data_type: &DataType) -> bool {
    !std::ptr::eq(value_type(data_type), data_type)
}

/// Returns the length to which the values of a field are padded, if it has the type `char(n)`.
#[must_use]
pub fn char_length(field: &Field) -> Option<u32> {
    let tag = field.metadata().get(TYPE_KEY).filter(|_| *field.data_type() == DataType::Utf8)?;
    tag.strip_prefix("bpchar(")?.strip_suffix(')')?.parse().ok()
}

/// Combines values with their widths. Both arrays have the same length.
#[must_use]
pub fn with_widths(values: ArrayRef, widths: UInt32Array) -> ArrayRef {
    let (fields, nulls) = (fields(values.data_type().clone()), values.logical_nulls());
    Arc::new(StructArray::new(fields, vec![values, Arc::new(widths)], nulls))
}

/// Returns the values and the widths of an array, if it is padded.
#[must_use]
pub fn parts(array: &dyn Array) -> Option<(ArrayRef, &UInt32Array)> {
    let padded = array.as_struct_opt().filter(|it| is_padded(it.data_type()))?;
    let values = match padded.null_count() {
        0 => Arc::clone(padded.column(0)),
        _ => nullif(padded.column(0), &is_null(padded).ok()?).ok()?,
    };
    Some((values, padded.column(1).as_primitive()))
}

/// Returns the text of each value, or `None` if Arrow's own text is right for this field.
#[must_use]
pub fn texts(field: &Field, array: &dyn Array) -> Option<StringArray> {
    if let Some(tensors) = TensorColumn::of(array) {
        return Some(tensors.texts());
    }
    let padded = parts(array);
    let (values, length) = (padded.as_ref().map_or(array, |it| &*it.0), char_length(field));
    let width = |row| padded.as_ref().map_or(length.unwrap_or(0), |it| it.1.value(row)) as usize;
    if *values.data_type() == NUMBER {
        let numbers = values.as_primitive::<Decimal256Type>();
        let text = |row| {
            // A sum can have one digit more than the precision, and Arrow would cut that off.
            let format =
                || Decimal256Type::format_decimal(numbers.value(row), u8::MAX, NUMBER_SCALE);
            let mut text = numbers.is_valid(row).then(format)?;
            let kept = text.trim_end_matches('0').len().max(text.find('.')? + 1 + width(row));
            text.truncate(kept);
            text.truncate(text.trim_end_matches('.').len());
            Some(text)
        };
        return Some((0..numbers.len()).map(text).collect());
    }
    let texts = values.as_string_opt::<i32>().filter(|_| padded.is_some() || length.is_some())?;
    let pad = |row, text: &str| {
        [text, &" ".repeat(width(row).saturating_sub(text.chars().count()))].concat()
    };
    Some(texts.iter().enumerate().map(|(row, text)| Some(pad(row, text?))).collect())
}

/// A representation without padded values and [tensors], for code that does not know them. It also applies within lists and structs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// The values as they are compared.
    Value,
    /// The values as they are shown.
    Text,
    /// Numbers as decimals and texts with their blanks, for a file that has Arrow's types.
    Arrow,
}

impl Form {
    /// Returns whether this form changes the values of a field.
    #[must_use]
    pub fn changes(self, field: &Field) -> bool {
        match field.data_type() {
            own if is_padded(own) || tensors::type_of(own).is_some() => true,
            DataType::List(element) => self.changes(element),
            DataType::Struct(members) => members.iter().any(|it| self.changes(it)),
            &NUMBER => self == Self::Text,
            _ => self != Self::Value && char_length(field).is_some(),
        }
    }

    /// Converts the values of a field.
    ///
    /// # Errors
    /// Fails if the array does not have the type of the field, or if Arrow has no type for its tensors.
    pub fn array(self, field: &Field, array: &ArrayRef) -> Result<ArrayRef> {
        let is_number = value_type(field.data_type()).is_decimal();
        Ok(match field.data_type() {
            _ if !self.changes(field) => Arc::clone(array),
            _ if let Some(tensors) = TensorColumn::of(array) => match self {
                Self::Value => tensors.keys(),
                Self::Text => Arc::new(tensors.texts()),
                Self::Arrow => tensors.canonical()?,
            },
            _ if let Some((values, _)) = parts(array)
                && (self == Self::Value || self == Self::Arrow && is_number) =>
            {
                values
            }
            _ if let Some(texts) = texts(field, array) => Arc::new(texts),
            DataType::List(element) => {
                let (_, offsets, values, nulls) = array.as_list::<i32>().clone().into_parts();
                let values = self.array(element, &values)?;
                Arc::new(ListArray::try_new(self.field(element)?, offsets, values, nulls)?)
            }
            _ => {
                let (fields, columns, nulls) = array.as_struct().clone().into_parts();
                let (fields, columns) = self.columns(&fields, &columns)?;
                Arc::new(StructArray::try_new(fields, columns, nulls)?)
            }
        })
    }

    /// Converts all columns of a batch.
    ///
    /// # Errors
    /// Fails like [`Self::array`].
    pub fn batch(self, rows: &RecordBatch) -> Result<RecordBatch> {
        if !rows.schema_ref().fields().iter().any(|it| self.changes(it)) {
            return Ok(rows.clone());
        }
        let (fields, columns) = self.columns(rows.schema_ref().fields(), rows.columns())?;
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)
    }

    fn columns(self, fields: &Fields, columns: &[ArrayRef]) -> Result<(Fields, Vec<ArrayRef>)> {
        let columns = fields.iter().zip(columns).map(|(field, it)| self.array(field, it));
        let fields = fields.iter().map(|it| self.field(it));
        Ok((fields.collect::<Result<_>>()?, columns.collect::<Result<_>>()?))
    }

    fn field(self, field: &FieldRef) -> Result<FieldRef> {
        if !self.changes(field) {
            return Ok(Arc::clone(field));
        }
        let converted = self.array(field, &new_empty_array(field.data_type()))?;
        let extension = tensors::type_of(field.data_type()).filter(|_| self == Self::Arrow);
        let metadata = extension.map_or_default(tensors::extension);
        Ok(Arc::new(
            Field::new(field.name(), converted.data_type().clone(), true).with_metadata(metadata),
        ))
    }

    /// Converts an expression whose result has this field.
    ///
    /// # Errors
    /// Fails like [`Self::array`].
    pub fn expr(self, value: Expr, field: &FieldRef) -> Result<Expr> {
        if !self.changes(field) {
            return Ok(value);
        }
        let name = if self == Self::Value { UNPADDED } else { "padded" };
        let (result, field) =
            (Field::clone(&*self.field(field)?).with_name(name), Arc::clone(field));
        let function = Function::new(name, result, move |call| {
            Ok(self.array(&field, &ColumnarValue::values_to_arrays(&call.args)?[0])?)
        });
        Ok(ScalarUDF::from(function).call(vec![value]))
    }

    /// Converts the columns of a plan, and keeps their names.
    pub(crate) fn plan(self, plan: &mut Arc<LogicalPlan>) -> datafusion::common::Result<()> {
        let schema = Arc::clone(plan.schema());
        if !schema.fields().iter().any(|it| self.changes(it)) {
            return Ok(());
        }
        let columns = schema.iter().map(|(table, field)| match Expr::from((table, field)) {
            column if self.changes(field) => {
                Ok(self.expr(column, field)?.alias_qualified(table.cloned(), field.name()))
            }
            column => Ok(column),
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        *plan = Arc::new(LogicalPlanBuilder::from(Arc::clone(plan)).project(columns)?.build()?);
        Ok(())
    }
}
