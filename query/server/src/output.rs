//! Answers as text for people and as data for programs.

mod csv;
mod document;
pub(crate) mod postgres;
mod table;
mod text;

use std::io::{self, Write};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::arrow::json::writer::{LineDelimited, Writer as JsonWriter, WriterBuilder};
use datafusion::parquet::arrow::ArrowWriter;
use pyralog_engine::parquet_properties;

use crate::limits::HELD_BYTES;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::Sink;

use postgres::Forms;
pub use pyralog_text::terminal::plain;

/// The forms of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A table for people.
    Table,
    /// A JSON object for each row.
    Json,
    /// One JSON document, with the columns.
    Document,
    /// Comma-separated values with a line of names.
    Csv,
    /// Messages of the `PostgreSQL` protocol.
    Postgres,
    /// A Parquet file.
    Parquet,
    /// An Arrow stream.
    Arrow,
}

impl Format {
    /// Whether it is no text.
    #[must_use]
    pub fn is_binary(self) -> bool {
        matches!(self, Self::Parquet | Self::Arrow)
    }
}

/// Writes answers to `W`. The first bytes of each are held back, so that it can begin again.
#[derive(Debug)]
pub struct Printer<W: Write> {
    format: Format,
    /// Columns of the terminal, if it is one.
    width: Option<usize>,
    rows_max: Option<u64>,
    rows: u64,
    out: W,
    answer: Option<Answer>,
    /// Whether part of the answer has left.
    has_begun: bool,
    /// The forms of columns, for [`Format::Postgres`].
    forms: Forms,
}

/// An answer on its way into a buffer.
enum Answer {
    Table(table::Table),
    Json(JsonWriter<Vec<u8>, LineDelimited>),
    Document(document::Document),
    Csv(csv::Csv),
    Postgres(postgres::Messages),
    Parquet(Box<ArrowWriter<Vec<u8>>>),
    Arrow(Box<StreamWriter<Vec<u8>>>),
}

impl std::fmt::Debug for Answer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Answer")
    }
}

fn unwritable(error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return Failure::new(Status::Ok, ""); // The reader has seen enough, as `head` does.
    }
    Failure::new(Status::Failure, format!("cannot write the answer: {error}"))
}

impl<W: Write> Printer<W> {
    /// A printer for answers of at most so many rows.
    pub fn new(out: W, format: Format, width: Option<usize>, rows_max: Option<u64>) -> Self {
        let forms = Forms::default();
        Self { format, width, rows_max, rows: 0, out, answer: None, has_begun: false, forms }
    }

    /// The same with columns in these forms.
    pub(crate) fn with_forms(self, forms: Forms) -> Self {
        Self { forms, ..self }
    }

    /// Lets what was gathered leave, if it is much or `is_last`.
    fn pour(&mut self, is_last: bool) -> Result<(), Failure> {
        let held = match &mut self.answer {
            Some(Answer::Json(writer)) => writer.get_mut(),
            Some(Answer::Csv(writer)) => &mut writer.text,
            Some(Answer::Document(document)) => &mut document.text,
            Some(Answer::Postgres(messages)) => &mut messages.text,
            Some(Answer::Parquet(writer)) => writer.inner_mut(),
            Some(Answer::Arrow(writer)) => writer.get_mut(),
            Some(Answer::Table(table)) => &mut table.text,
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
            return Ok(()); // A statement without an answer.
        }
        let buffer = Vec::new();
        self.answer = Some(match self.format {
            Format::Table => Answer::Table(table::Table::new(schema, self.width)),
            Format::Csv => Answer::Csv(csv::Csv::new(schema)),
            Format::Postgres => {
                Answer::Postgres(postgres::Messages::new(schema, self.forms.clone()))
            }
            Format::Document => Answer::Document(document::Document::new(schema)),
            Format::Json => {
                Answer::Json(WriterBuilder::new().with_explicit_nulls(true).build(buffer))
            }
            Format::Parquet => {
                let schema = SchemaRef::clone(schema);
                let writer =
                    ArrowWriter::try_new(buffer, schema, Some(parquet_properties().build()))?;
                Answer::Parquet(Box::new(writer))
            }
            Format::Arrow => Answer::Arrow(Box::new(StreamWriter::try_new(buffer, schema)?)),
        });
        Ok(())
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        self.rows += rows.num_rows() as u64;
        if let Some(most) = self.rows_max.filter(|most| self.rows > *most) {
            let message = format!("the answer has more than {most} rows");
            return Err(Failure::new(Status::Failure, message).hint(
                "LIMIT asks for fewer; --max-rows, or the setting query.max_rows, allows more",
            ));
        }
        match &mut self.answer {
            Some(Answer::Table(table)) => table.write(rows)?,
            Some(Answer::Json(writer)) => writer.write(rows)?,
            Some(Answer::Csv(writer)) => writer.write(rows)?,
            Some(Answer::Document(document)) => document.write(rows)?,
            Some(Answer::Postgres(messages)) => messages.write(rows)?,
            Some(Answer::Parquet(writer)) => writer.write(rows)?,
            Some(Answer::Arrow(writer)) => writer.write(rows)?,
            None => {}
        }
        self.pour(false)
    }

    fn end(&mut self) -> Result<(), Failure> {
        match &mut self.answer {
            Some(Answer::Table(table)) => table.finish()?,
            Some(Answer::Json(writer)) => writer.finish()?,
            Some(Answer::Document(document)) => document.finish(),
            Some(Answer::Postgres(messages)) => messages.finish(),
            Some(Answer::Csv(_)) | None => {}
            Some(Answer::Parquet(writer)) => drop(writer.finish()?),
            Some(Answer::Arrow(writer)) => writer.finish()?,
        }
        self.pour(true)?;
        (self.answer, self.has_begun) = (None, false);
        self.out.flush().map_err(|error| unwritable(&error))
    }

    fn flush(&mut self) -> Result<(), Failure> {
        match &mut self.answer {
            Some(Answer::Table(table)) => table.finish()?,
            Some(Answer::Parquet(writer)) => writer.flush()?,
            _ => {}
        }
        self.pour(true)?;
        self.out.flush().map_err(|error| unwritable(&error))
    }
}
