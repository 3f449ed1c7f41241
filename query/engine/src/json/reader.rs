//! Extracts the fields that a query needs from JSON records into columns.

use datafusion::arrow::array::ArrayRef;

use super::column::{Column, ValueError};
use super::cursor::{Cursor, Malformed};
use super::kind::Kind;

/// The maximum number of field names per object whose positions are remembered from the previous record.
const STEPS_MAX: usize = 64;

/// The names that lead to a top-level or nested field.
type Path = Vec<String>;

/// A reader that fills one column for each requested field.
#[derive(Debug)]
pub(crate) struct Reader {
    requested: Object,
    columns: Vec<Column>,
    /// The number of records in the current batch.
    rows: usize,
}

/// The requested fields of an object.
#[derive(Debug, Default)]
struct Object {
    fields: Vec<RequestedField>,
    /// The bytes that preceded each value in the previous record. Most records have the same names in the same order,
    /// so one comparison of these bytes usually identifies the field without parsing its name.
    steps: Vec<Step>,
}

/// The bytes that precede a value (a comma, the field name and a colon), and the field that they identify.
#[derive(Debug)]
struct Step {
    text: Vec<u8>,
    next: Next,
}

/// The next element of an object.
#[derive(Clone, Copy, Debug)]
enum Next {
    /// The value of the requested field with this index.
    Requested(usize),
    /// A value that the query does not need.
    Other,
    End,
}

/// A field whose value or nested fields are requested.
#[derive(Debug, Default)]
struct RequestedField {
    name: String,
    /// The index of the column for the whole value, if it is requested.
    column: Option<usize>,
    /// The indexes of further columns, which have other types.
    others: Vec<usize>,
    /// The requested nested fields.
    inner: Object,
}

impl Reader {
    /// Creates a reader with one column for each of `fields`.
    pub(crate) fn new(fields: &[(Path, Kind)]) -> Self {
        let mut requested = Object::default();
        for (column, (path, _)) in fields.iter().enumerate() {
            request(&mut requested, path, column);
        }
        let columns = fields.iter().map(|(_, kind)| Column::new(kind)).collect();
        Self { requested, columns, rows: 0 }
    }

    /// Adds a record. Returns `false` on a type mismatch, after which the columns must be discarded. A record that is
    /// not a JSON object has null in every column.
    pub(crate) fn push(&mut self, record: Option<&[u8]>) -> bool {
        let row = self.rows;
        self.rows += 1;
        let read = record.map_or(Ok(()), |record| self.read(&mut Cursor::new(record), row));
        self.columns.iter_mut().for_each(|column| column.fill(row + 1));
        read != Err(ValueError::TypeMismatch)
    }

    fn read(&mut self, cursor: &mut Cursor<'_>, row: usize) -> Result<(), ValueError> {
        if self.columns.is_empty() || cursor.peek() != b'{' {
            return Ok(());
        }
        Pass { row, left: self.columns.len() }.object(
            cursor,
            &mut self.requested,
            &mut self.columns,
        )
    }

    /// Returns the columns and resets the reader.
    pub(crate) fn finish(&mut self) -> Vec<ArrayRef> {
        self.rows = 0;
        self.columns.iter_mut().map(Column::finish).collect()
    }
}

fn request(object: &mut Object, path: &[String], column: usize) {
    let Some((name, rest)) = path.split_first() else { return };
    let fields = &mut object.fields;
    let index = fields.iter().position(|field| field.name == *name).unwrap_or_else(|| {
        fields.push(RequestedField { name: name.clone(), ..RequestedField::default() });
        fields.len() - 1
    });
    if rest.is_empty() {
        let RequestedField { column: first, others, .. } = &mut fields[index];
        others.extend(first.replace(column));
    } else {
        request(&mut fields[index].inner, rest, column);
    }
}

impl Object {
    /// Consumes the next field name, or the end of the object.
    fn next(&mut self, cursor: &mut Cursor<'_>, position: usize) -> Result<Next, Malformed> {
        if let Some(step) = self.steps.get(position)
            && cursor.skip(&step.text)
        {
            return Ok(step.next);
        }
        let before = cursor.clone();
        let Some(name) = cursor.field(&mut (position == 0))? else { return Ok(Next::End) };
        let field = self.fields.iter().position(|field| name.is(&field.name));
        let next = field.map_or(Next::Other, Next::Requested);
        let text = before.until(cursor);
        match self.steps.get_mut(position) {
            Some(step) => {
                step.next = next;
                step.text.clear();
                step.text.extend_from_slice(text);
            }
            None if position < STEPS_MAX => self.steps.push(Step { text: text.to_vec(), next }),
            None => {}
        }
        Ok(next)
    }
}

/// The state of reading one record.
struct Pass {
    row: usize,
    /// The number of columns that have no value yet. At zero, the rest of the record is skipped.
    left: usize,
}

impl Pass {
    fn object(
        &mut self,
        cursor: &mut Cursor<'_>,
        object: &mut Object,
        columns: &mut [Column],
    ) -> Result<(), ValueError> {
        cursor.take(b'{');
        let mut position = 0;
        loop {
            match object.next(cursor, position)? {
                Next::Requested(field) => self.value(cursor, &mut object.fields[field], columns)?,
                Next::Other => drop(cursor.raw()?),
                Next::End => return Ok(()),
            }
            if self.left == 0 {
                return Ok(());
            }
            position += 1;
        }
    }

    fn value(
        &mut self,
        cursor: &mut Cursor<'_>,
        requested: &mut RequestedField,
        columns: &mut [Column],
    ) -> Result<(), ValueError> {
        if matches!(cursor.peek(), b'{' | b'[') {
            // Within a truncated container, the fields of the next record would pass for its own.
            cursor.clone().field_value()?;
        }
        let column = requested.column.filter(|column| columns[*column].len() <= self.row);
        if !requested.inner.fields.is_empty() && cursor.peek() == b'{' {
            if column.is_none() {
                return self.object(cursor, &mut requested.inner, columns);
            }
            self.object(&mut cursor.clone(), &mut requested.inner, columns)?;
        }
        match column {
            Some(column) => {
                for other in &requested.others {
                    // The last column reports a malformed value.
                    let pushed = columns[*other].push_field(&mut cursor.clone());
                    if pushed == Err(ValueError::TypeMismatch) {
                        return Err(ValueError::TypeMismatch);
                    }
                }
                columns[column].push_field(cursor)?;
                self.left -= 1 + requested.others.len();
            }
            None => {
                cursor.raw()?;
            }
        }
        Ok(())
    }
}
