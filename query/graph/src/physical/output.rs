//! Turns the rows of a pipeline into batches, and back.
//!
//! Between pipelines, a batch has the column [`KEY`] by which it is sorted or grouped, and the column [`ROW`] with the encoded
//! values of the variables. The input of an aggregation also has the column [`POSITION`], and one for each aggregate.

use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray as _, BooleanBuilder, Float64Builder, Int64Builder, LargeBinaryBuilder,
    LargeStringArray, RecordBatch, RecordBatchOptions, StringBuilder,
};
use datafusion::arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};

use crate::error::{Error, Result};
use crate::limits::{BATCH_BYTES, BATCH_ROWS};
use crate::plan::{AggregateFunction, Output, Plan, Slot};
use crate::run::Context;
use crate::syntax::SortKey;
use crate::value::Value;

pub(crate) const KEY: &str = "key";
pub(crate) const ROW: &str = "row";
pub(crate) const POSITION: &str = "position";

/// Collects the rows of a pipeline.
pub(super) struct BatchWriter {
    schema: SchemaRef,
    columns: Vec<Column>,
    /// The number of rows and bytes since the last batch.
    rows: usize,
    bytes: usize,
    /// The number of all rows so far.
    position: i64,
    buffer: Vec<u8>,
}

enum Column {
    Boolean(BooleanBuilder),
    Integer(Int64Builder),
    Float(Float64Builder),
    Text(StringBuilder),
    /// Encoded values, keys or JSON.
    Bytes(LargeBinaryBuilder),
}

pub(crate) fn schema(output: &Output, plan: &Plan) -> SchemaRef {
    let bytes = |name| Field::new(name, DataType::LargeBinary, true);
    let mut fields = vec![bytes(KEY), bytes(ROW)];
    match output {
        Output::Columns(_) => return plan.schema(),
        Output::Rows(_) | Output::Sorted { .. } => {}
        Output::Groups { aggregates, .. } => {
            fields.push(Field::new(POSITION, DataType::Int64, true));
            fields.extend(aggregates.iter().enumerate().map(|(index, it)| {
                let is_tally = it.function == AggregateFunction::Tally;
                let data_type = if is_tally { DataType::Int64 } else { DataType::LargeBinary };
                Field::new(index.to_string(), data_type, true)
            }));
        }
    }
    Arc::new(Schema::new(fields))
}

/// Decodes a row of a batch that has come from a pipeline, a sort or an aggregation.
pub(super) fn read_row(
    batch: &RecordBatch,
    index: usize,
    slots: &[Slot],
    row: &mut [Value],
) -> Result<()> {
    let mut slots = slots.iter();
    let first = usize::from(batch.schema_ref().field(0).name() == KEY);
    for column in &batch.columns()[first..] {
        let mut store = |value| row[*slots.next().expect("each value has a slot")] = value;
        if let Some(tallies) = column.as_primitive_opt::<Int64Type>() {
            store(Value::Integer(if column.is_valid(index) { tallies.value(index) } else { 0 }));
            continue;
        }
        let mut encoded = column.as_binary::<i64>().value(index);
        while !encoded.is_empty() {
            store(Value::decode(&mut encoded)?);
        }
    }
    Ok(())
}

impl BatchWriter {
    pub(super) fn new(schema: SchemaRef) -> Self {
        let columns = schema.fields().iter().map(|field| match field.data_type() {
            DataType::Boolean => Column::Boolean(BooleanBuilder::with_capacity(0)),
            DataType::Int64 => Column::Integer(Int64Builder::with_capacity(0)),
            DataType::Float64 => Column::Float(Float64Builder::with_capacity(0)),
            DataType::Utf8 => Column::Text(StringBuilder::with_capacity(0, 0)),
            _ => Column::Bytes(LargeBinaryBuilder::with_capacity(0, 0)),
        });
        Self {
            columns: columns.collect(),
            schema,
            rows: 0,
            bytes: 0,
            position: 0,
            buffer: Vec::new(),
        }
    }

    /// Adds a row, and returns a batch if one is full.
    pub(super) fn push(
        &mut self,
        output: &Output,
        context: &Context<'_>,
        row: &mut [Value],
    ) -> Result<Option<RecordBatch>> {
        match output {
            Output::Rows(slots) => self.push_key_and_row(slots, context, row)?,
            Output::Sorted { slots, keys, .. } => {
                for SortKey { expr, is_descending } in keys {
                    let start = self.buffer.len();
                    context.evaluate(expr, row)?.push_key(&mut self.buffer);
                    self.buffer[start..]
                        .iter_mut()
                        .filter(|_| *is_descending)
                        .for_each(|it| *it = !*it);
                    context.reader.budget.check_room(self.buffer.len())?;
                }
                // Equal rows keep their order.
                self.buffer.extend(self.position.to_be_bytes());
                self.push_key_and_row(slots, context, row)?;
            }
            Output::Groups { keys, aggregates } => {
                for slot in keys {
                    row[*slot].push_key(&mut self.buffer);
                }
                self.push_key_and_row(keys, context, row)?;
                self.push_value(2, &self.position.into())?;
                for (column, aggregate) in (3..).zip(aggregates) {
                    self.push_value(column, &context.evaluate(&aggregate.argument, row)?)?;
                    context.reader.budget.check_room(self.bytes)?;
                }
            }
            Output::Columns(columns) => {
                for (column, (slot, _)) in columns.iter().enumerate() {
                    if matches!(self.columns[column], Column::Bytes(_)) && !row[*slot].is_null() {
                        context.reader.write_json(&row[*slot], &mut self.buffer)?;
                        self.push_buffer(column);
                    } else {
                        self.push_value(column, &row[*slot])?;
                    }
                    context.reader.budget.check_room(self.bytes)?;
                }
            }
        }
        (self.rows, self.position) = (self.rows + 1, self.position + 1);
        if self.rows < BATCH_ROWS && self.bytes < BATCH_BYTES { Ok(None) } else { self.flush() }
    }

    /// Adds the key that is in the buffer, and the values of some slots.
    fn push_key_and_row(
        &mut self,
        slots: &[Slot],
        context: &Context<'_>,
        row: &[Value],
    ) -> Result<()> {
        context.reader.budget.check_room(slots.iter().map(|slot| row[*slot].bytes()).sum())?;
        self.push_buffer(0);
        for slot in slots {
            row[*slot].encode(&mut self.buffer);
        }
        self.push_buffer(1);
        Ok(())
    }

    fn push_buffer(&mut self, column: usize) {
        if let Column::Bytes(builder) = &mut self.columns[column] {
            builder.append_value(&self.buffer);
        }
        self.bytes += self.buffer.len();
        self.buffer.clear();
    }

    fn push_value(&mut self, column: usize, value: &Value) -> Result<()> {
        match (&mut self.columns[column], value) {
            (Column::Boolean(builder), Value::Null) => builder.append_null(),
            (Column::Boolean(builder), Value::Boolean(value)) => builder.append_value(*value),
            (Column::Integer(builder), Value::Null) => builder.append_null(),
            (Column::Integer(builder), Value::Integer(value)) => builder.append_value(*value),
            (Column::Float(builder), Value::Null | Value::Integer(_) | Value::Float(_)) => {
                builder.append_option(value.as_float());
            }
            (Column::Text(builder), Value::Null | Value::String(_) | Value::Temporal(_)) => {
                self.bytes += value.bytes();
                builder.append_option(value.to_text());
            }
            (Column::Bytes(builder), Value::Null) => builder.append_null(),
            (Column::Bytes(_), _) => {
                value.encode(&mut self.buffer);
                self.push_buffer(column);
            }
            _ => {
                let (name, found) = (self.schema.field(column).name(), value.kind());
                return Err(Error::wrong_type(format_args!(
                    "the column `{name}` cannot hold {found}"
                )));
            }
        }
        Ok(())
    }

    /// Returns the rows since the last batch, if there are any.
    pub(super) fn flush(&mut self) -> Result<Option<RecordBatch>> {
        let rows = std::mem::take(&mut self.rows);
        self.bytes = 0;
        if rows == 0 {
            return Ok(None);
        }
        let columns = self.columns.iter_mut().zip(self.schema.fields()).map(|(column, field)| {
            Ok::<ArrayRef, Error>(match column {
                Column::Boolean(builder) => Arc::new(builder.finish()),
                Column::Integer(builder) => Arc::new(builder.finish()),
                Column::Float(builder) => Arc::new(builder.finish()),
                Column::Text(builder) => Arc::new(builder.finish()),
                Column::Bytes(builder) if *field.data_type() == DataType::LargeUtf8 => {
                    Arc::new(LargeStringArray::try_from_binary(builder.finish())?)
                }
                Column::Bytes(builder) => Arc::new(builder.finish()),
            })
        });
        let (columns, options) =
            (columns.collect::<Result<_>>()?, RecordBatchOptions::new().with_row_count(Some(rows)));
        Ok(Some(RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)?))
    }
}
