//! Encodes a result as messages of the `PostgreSQL` protocol: `RowDescription`, `DataRow` and `CommandComplete`.

pub(crate) mod oid;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Schema;
use pyralog_engine::failure::Failure;
use pyralog_values::json::{self, Style};
use pyralog_values::{Type, binary, text};

use super::columns::Columns;

/// The formats in which a client wants its values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Forms {
    /// The format codes of a `Bind` message: none for text, one for all values, or one per value.
    pub(crate) codes: Vec<u16>,
    /// The command tag of a statement that is not a query.
    pub(crate) tag: String,
}

/// Returns whether format codes select the binary format for a column or a parameter.
pub(crate) fn is_binary(codes: &[u16], index: usize) -> bool {
    codes.get(if codes.len() == 1 { 0 } else { index }) == Some(&1)
}

/// The way in which the values of a column are written.
#[derive(Clone, Copy, Debug)]
enum Encoding {
    Text,
    Binary,
    /// For a type that `PostgreSQL` lacks. The binary format of `json` is its text.
    Json,
}

/// The encoder of one result.
#[derive(Debug)]
pub(super) struct Messages {
    pub(super) text: Vec<u8>,
    columns: Columns,
    encodings: Vec<Encoding>,
    tag: String,
}

impl Messages {
    /// Starts a result with its `RowDescription`.
    pub(super) fn new(schema: &Schema, Forms { codes, tag }: Forms) -> Self {
        let columns = Columns::of(schema);
        let encodings =
            columns.types.iter().enumerate().map(|(index, sql_type)| match oid::of(sql_type) {
                oid::JSON if *sql_type != Type::Json => Encoding::Json,
                _ if is_binary(&codes, index) => Encoding::Binary,
                _ => Encoding::Text,
            });
        Self { text: row_description(schema, &codes), encodings: encodings.collect(), columns, tag }
    }

    pub(super) fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        let (out, environment, mut cell) =
            (&mut self.text, &self.columns.environment, String::new());
        self.columns.for_each_row(rows, |values| {
            out.push(b'D');
            let row = reserve_length(out);
            count(out, values.len());
            for ((value, sql_type), encoding) in
                values.iter().zip(&self.columns.types).zip(&self.encodings)
            {
                let start = reserve_length(out);
                cell.clear();
                match encoding {
                    _ if value.is_null() => continue,
                    Encoding::Text => text::write(sql_type, value, environment, &mut cell),
                    Encoding::Binary => binary::write(sql_type, value, environment, out)?,
                    Encoding::Json => {
                        json::write(sql_type, value, environment, Style::Result, &mut cell);
                    }
                }
                out.extend_from_slice(cell.as_bytes());
                set_length(out, start, start + 4)?;
            }
            set_length(out, row, row)
        })
    }

    /// Marks the end of the result. The connection supplies the tag of a query, because a client can fetch the rows in parts.
    pub(super) fn finish(&mut self) {
        message(&mut self.text, b'C', |out| string(out, &self.tag));
    }
}

/// Appends the length of a null, and returns its position.
fn reserve_length(out: &mut Vec<u8>) -> usize {
    out.extend_from_slice(&(-1_i32).to_be_bytes());
    out.len() - 4
}

/// Stores the number of bytes from `start` to the end at the position `at`.
fn set_length(out: &mut [u8], at: usize, start: usize) -> Result<(), Failure> {
    let too_long = |_| Failure::usage("a row can have 2 GiB").with_sqlstate("54000");
    let length = i32::try_from(out.len() - start).map_err(too_long)?;
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

/// Appends a message with this type byte. `body` writes its contents.
pub(crate) fn message(out: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut Vec<u8>)) {
    out.push(kind);
    let start = reserve_length(out);
    body(out);
    set_length(out, start, start).expect("only a row can be that long");
}

/// Appends a null-terminated string. Text after an embedded null byte is dropped.
pub(crate) fn string(out: &mut Vec<u8>, text: &str) {
    out.extend(text.bytes().take_while(|byte| *byte != 0));
    out.push(0);
}

/// Returns the `RowDescription` message for a result with these format codes.
pub(crate) fn row_description(schema: &Schema, codes: &[u16]) -> Vec<u8> {
    let mut out = Vec::new();
    message(&mut out, b'T', |out| {
        count(out, schema.fields().len());
        for (index, field) in schema.fields().iter().enumerate() {
            let sql_type = Type::of_field(field);
            string(out, field.name());
            out.extend_from_slice(&[0; 6]); // No table OID and no column number.
            out.extend_from_slice(&oid::of(&sql_type).to_be_bytes());
            out.extend_from_slice(&oid::length(&sql_type).to_be_bytes());
            out.extend_from_slice(&oid::modifier(&sql_type).to_be_bytes());
            out.extend_from_slice(&u16::from(is_binary(codes, index)).to_be_bytes());
        }
    });
    out
}

/// Appends a number of columns or parameters, which the protocol stores in two bytes.
pub(crate) fn count(out: &mut Vec<u8>, count: usize) {
    out.extend_from_slice(&u16::try_from(count).unwrap_or(u16::MAX).to_be_bytes());
}
