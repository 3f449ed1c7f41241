//! Reads the rows of a result, and selects the form in which the text formats show each type.

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Schema;
use pyralog_engine::failure::Failure;
use pyralog_values::column::Reader;
use pyralog_values::json::{self, Style};
use pyralog_values::{Category, Datum, Environment, Type, foreign, text, time};

/// The types of the columns of a result, and the settings with which their values are shown.
#[derive(Debug)]
pub(crate) struct Columns {
    pub(crate) types: Vec<Type>,
    pub(crate) environment: Environment,
}

impl Columns {
    pub(crate) fn of(schema: &Schema) -> Self {
        let types = schema.fields().iter().map(|it| Type::of_field(it)).collect();
        Self { types, environment: Environment::of_schema(schema) }
    }

    /// Passes the values of each row to `visit`.
    pub(crate) fn for_each_row(
        &self,
        rows: &RecordBatch,
        mut visit: impl FnMut(&[Datum<'_>]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let arrays = rows.columns().iter().zip(&self.types).map(|(array, sql_type)| {
            if *array.data_type() == sql_type.arrow() {
                Ok(array.clone())
            } else {
                foreign::import(array, sql_type)
            }
        });
        let arrays = arrays.collect::<Result<Vec<_>, _>>()?;
        let readers: Vec<_> =
            self.types.iter().zip(&arrays).map(|(it, array)| Reader::new(it, array)).collect();
        let mut values = Vec::with_capacity(readers.len());
        (0..rows.num_rows()).try_for_each(|row| {
            values.clear();
            values.extend(readers.iter().map(|it| it.get(row)));
            visit(&values)
        })
    }

    /// Appends a value as a table or a CSV file shows it. A null has no text.
    pub(super) fn write_text(&self, column: usize, value: &Datum<'_>, out: &mut String) {
        let (sql_type, environment) = (&self.types[column], &self.environment);
        match (sql_type, value) {
            (_, Datum::Null) => {}
            (_, Datum::Float(it)) if !it.is_finite() => {
                text::write(sql_type, value, environment, out);
            }
            (_, Datum::Bool(_) | Datum::Float(_) | Datum::List(_)) => {
                json::write(sql_type, value, environment, Style::Export, out);
            }
            (Type::Bytea, Datum::Bytes(bytes)) => text::write_hex(bytes, out),
            _ if sql_type.category() == Category::DateTime => {
                time::write_iso(sql_type, value, environment, true, out);
            }
            _ => text::write(sql_type, value, environment, out),
        }
    }

    /// Appends a value as JSON. A column of documents or of mixed values has strings, so that all its values have one JSON type.
    pub(crate) fn write_json(&self, column: usize, value: &Datum<'_>, out: &mut String) {
        match &self.types[column] {
            _ if value.is_null() => out.push_str("null"),
            Type::Real | Type::Double if value.float().is_finite() => {
                self.write_text(column, value, out);
            }
            sql_type @ (Type::Json | Type::Jsonb | Type::Mixed) => {
                json::quote(&text::to_string(sql_type, value, &self.environment), out);
            }
            sql_type => json::write(sql_type, value, &self.environment, Style::Result, out),
        }
    }
}
