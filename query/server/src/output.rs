//! Writes query results in human-readable and machine-readable formats.

pub(crate) mod columns;
mod csv;
mod json;
pub(crate) mod postgres;
mod table;

use std::io::{self, Write};
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::arrow::ipc::writer::StreamWriter;

use datafusion::parquet::arrow::ArrowWriter;
use pyralog_engine::{intervals_as_durations, parquet_properties, with_unique_names};
use pyralog_values::foreign::export;

use crate::limits::HELD_BYTES;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::Sink;

use postgres::Forms;
pub use pyralog_text::terminal::plain;

/// The output format of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A human-readable table.
    Table,
    /// A JSON object for each row.
    Json,
    /// One JSON document that includes the column names and types.
    Document,
    /// Comma-separated values with a header line.
    Csv,
    /// Messages of the `PostgreSQL` protocol.
    Postgres,
    /// A Parquet file.
    Parquet,
    /// An Arrow stream.
    Arrow,
}

impl Format {
    /// Returns whether the format is binary, and therefore unsuitable for a terminal.
    #[must_use]
    pub fn is_binary(self) -> bool {
        matches!(self, Self::Parquet | Self::Arrow)
    }
}

/// Writes results to `W`. The start of each result is buffered, so that a query that fails early writes no output.
#[derive(Debug)]
pub struct Printer<W: Write> {
    format: Format,
    /// The width of the terminal, if the output is a terminal.
    width: Option<usize>,
    rows_max: Option<u64>,
    rows: u64,
    out: W,
    encoder: Option<Encoder>,
    /// Whether part of the result has been written to `out`.
    has_begun: bool,
    /// The wire formats of the columns, for [`Format::Postgres`].
    forms: Forms,
}

/// An encoder that writes the current result into a buffer.
enum Encoder {
    Table(table::Table),
    Json(json::Json),
    Csv(csv::Csv),
    Postgres(postgres::Messages),
    Parquet(Box<ArrowWriter<Vec<u8>>>),
    Arrow(Box<StreamWriter<Vec<u8>>>),
}

impl std::fmt::Debug for Encoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Encoder")
    }
}

fn unwritable(error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::BrokenPipe {
        // The reader closed the pipe on purpose, as `head` does.
        return Failure::new(Status::Ok, "");
    }
    Failure::new(Status::Failure, format!("cannot write the result: {error}"))
}

fn for_parquet(rows: &RecordBatch) -> Result<RecordBatch, Failure> {
    let (schema, mut columns, _) = export(rows)?.into_parts();
    let mut fields = with_unique_names(&schema).fields().to_vec();
    let intervals = fields
        .iter_mut()
        .zip(&mut columns)
        .filter(|it| matches!(it.0.data_type(), DataType::Interval(_)));
    for (field, column) in intervals {
        *column = intervals_as_durations(column)?;
        Arc::make_mut(field).set_data_type(column.data_type().clone());
    }
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
}

impl<W: Write> Printer<W> {
    /// Creates a printer that rejects results with more than `rows_max` rows.
    pub fn new(out: W, format: Format, width: Option<usize>, rows_max: Option<u64>) -> Self {
        let forms = Forms::default();
        Self { format, width, rows_max, rows: 0, out, encoder: None, has_begun: false, forms }
    }

    /// Sets the wire formats of the columns.
    pub(crate) fn with_forms(self, forms: Forms) -> Self {
        Self { forms, ..self }
    }

    /// Writes the buffer to `out` if it is full, if output has already started, or if `is_last` is set.
    fn drain(&mut self, is_last: bool) -> Result<(), Failure> {
        let held = match &mut self.encoder {
            Some(Encoder::Json(writer)) => &mut writer.text,
            Some(Encoder::Csv(writer)) => &mut writer.text,

            Some(Encoder::Postgres(messages)) => &mut messages.text,
            Some(Encoder::Parquet(writer)) => writer.inner_mut(),
            Some(Encoder::Arrow(writer)) => writer.get_mut(),
            Some(Encoder::Table(table)) => &mut table.text,
            None => return Ok(()),
        };
        if is_last || held.len() >= HELD_BYTES || (self.has_begun && !held.is_empty()) {
            self.out.write_all(held).map_err(|error| unwritable(&error))?;
            held.clear();
            self.has_begun = true;
        }
        Ok(())
    }
}

impl<W: Write> Sink for Printer<W> {
    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure> {
        (self.rows, self.has_begun) = (0, false);
        if schema.fields().is_empty() && !matches!(self.format, Format::Document | Format::Postgres)
        {
            return Ok(()); // The statement has no result.
        }
        let (buffer, no_rows) = (Vec::new(), || RecordBatch::new_empty(Arc::clone(schema)));
        self.encoder = Some(match self.format {
            Format::Table => Encoder::Table(table::Table::new(schema, self.width)),
            Format::Csv => Encoder::Csv(csv::Csv::new(schema)),
            Format::Postgres => {
                Encoder::Postgres(postgres::Messages::new(schema, self.forms.clone()))
            }
            Format::Document => Encoder::Json(json::Json::document(schema)),
            Format::Json => Encoder::Json(json::Json::lines(schema)),
            Format::Parquet => {
                let schema = for_parquet(&no_rows())?.schema();
                let writer =
                    ArrowWriter::try_new(buffer, schema, Some(parquet_properties().build()))?;
                Encoder::Parquet(Box::new(writer))
            }
            Format::Arrow => Encoder::Arrow(Box::new(StreamWriter::try_new(
                buffer,
                &export(&no_rows())?.schema(),
            )?)),
        });
        Ok(())
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        self.rows += rows.num_rows() as u64;
        if let Some(most) = self.rows_max.filter(|most| self.rows > *most) {
            let message = format!("the result has more than {most} rows");
            return Err(Failure::new(Status::Failure, message).hint(
                "add a LIMIT, or raise the limit with --max-rows or the setting query.max_rows",
            ));
        }
        match &mut self.encoder {
            Some(Encoder::Table(table)) => table.write(rows)?,
            Some(Encoder::Json(writer)) => writer.write(rows)?,
            Some(Encoder::Csv(writer)) => writer.write(rows)?,

            Some(Encoder::Postgres(messages)) => messages.write(rows)?,
            Some(Encoder::Parquet(writer)) => writer.write(&for_parquet(rows)?)?,
            Some(Encoder::Arrow(writer)) => writer.write(&export(rows)?)?,
            None => {}
        }
        self.drain(false)
    }

    fn end(&mut self) -> Result<(), Failure> {
        match &mut self.encoder {
            Some(Encoder::Table(table)) => table.finish(),
            Some(Encoder::Json(writer)) => writer.finish(),
            Some(Encoder::Postgres(messages)) => messages.finish(),
            Some(Encoder::Csv(_)) | None => {}
            Some(Encoder::Parquet(writer)) => drop(writer.finish()?),
            Some(Encoder::Arrow(writer)) => writer.finish()?,
        }
        self.drain(true)?;
        (self.encoder, self.has_begun) = (None, false);
        self.out.flush().map_err(|error| unwritable(&error))
    }

    fn flush(&mut self) -> Result<(), Failure> {
        match &mut self.encoder {
            Some(Encoder::Table(table)) => table.finish(),
            Some(Encoder::Parquet(writer)) => writer.flush()?,
            _ => {}
        }
        self.drain(true)?;
        self.out.flush().map_err(|error| unwritable(&error))
    }
}
