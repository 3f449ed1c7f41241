//! Replaces Arrow's view types and narrow decimals with the older layouts that every Arrow library reads.

use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, FieldRef, Fields, Schema};
use pyralog_engine::failure::Failure;
use pyralog_engine::padded::Form;

/// Returns rows in their Arrow form, without view types at any depth.
pub(super) fn batch(rows: &RecordBatch) -> Result<RecordBatch, Failure> {
    let (schema, columns, count) = Form::Arrow.batch(rows)?.into_parts();
    let fields: Fields = schema.fields().iter().map(field).collect();
    let columns = columns.iter().zip(&fields).map(|(it, field)| cast(it, field.data_type()));
    let columns = columns.collect::<Result<_, _>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(count));
    Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)?)
}

fn field(of: &FieldRef) -> FieldRef {
    Arc::new(of.as_ref().clone().with_data_type(data_type(of.data_type())))
}

fn data_type(of: &DataType) -> DataType {
    match of {
        DataType::Utf8View => DataType::Utf8,
        DataType::BinaryView => DataType::Binary,
        DataType::Decimal32(precision, scale) | DataType::Decimal64(precision, scale) => {
            DataType::Decimal128(*precision, *scale)
        }
        DataType::List(item) | DataType::ListView(item) => DataType::List(field(item)),
        DataType::LargeList(item) | DataType::LargeListView(item) => {
            DataType::LargeList(field(item))
        }
        DataType::FixedSizeList(item, size) => DataType::FixedSizeList(field(item), *size),
        DataType::Struct(members) => DataType::Struct(members.iter().map(field).collect()),
        DataType::Map(entries, is_sorted) => DataType::Map(field(entries), *is_sorted),
        DataType::Dictionary(_, values) => data_type(values),
        other => other.clone(),
    }
}
