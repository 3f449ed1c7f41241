//! Fields of records, each into the column that a query wants it in.

use datafusion::arrow::array::ArrayRef;

use super::column::{Column, Refused};
use super::cursor::{Cursor, Malformed};
use super::kind::Kind;

/// Names of an object that are expected where they were the last time.
const STEPS_MAX: usize = 64;

/// A field of a record, or of an object within it: the names that lead there.
type Path = Vec<String>;

/// Fills the columns of some fields from records.
#[derive(Debug)]
pub(crate) struct Reader {
    wanted: Object,
    columns: Vec<Column>,
    /// Records so far.
    rows: usize,
}

/// What is wanted of an object.
#[derive(Debug, Default)]
struct Object {
    fields: Vec<Wanted>,
    /// What stands before each value, as it was the last time. Most records have the same names in the same order, and then comparing
    /// these bytes finds a name, and what is wanted there.
    steps: Vec<Step>,
}

/// What stands before a value: a comma, its name and a colon.
#[derive(Debug)]
struct Step {
    text: Vec<u8>,
    next: Next,
}

/// What comes next in an object.
#[derive(Clone, Copy, Debug)]
enum Next {
    /// The value of this field.
    Wanted(usize),
    /// A value that is not wanted.
    Other,
    End,
}

/// A name at which something is wanted.
#[derive(Debug, Default)]
struct Wanted {
    name: String,
    /// The column of the value itself.
    column: Option<usize>,
    /// What is wanted within the value.
    inner: Object,
}

impl Reader {
    /// Creates a reader with one column for each of `fields`, whose paths must be distinct.
    pub(crate) fn new(fields: &[(Path, Kind)]) -> Self {
        let mut wanted = Object::default();
        for (column, (path, _)) in fields.iter().enumerate() {
            want(&mut wanted, path, column);
        }
        let columns = fields.iter().map(|(_, kind)| Column::new(kind)).collect();
        Self { wanted, columns, rows: 0 }
    }

    /// Adds a record. `false` if it has something that the columns do not hold: then they are of no use any more. A text that is no
    /// object has no fields.
    pub(crate) fn push(&mut self, record: Option<&[u8]>) -> bool {
        let row = self.rows;
        self.rows += 1;
        let read = record.map_or(Ok(()), |record| self.read(&mut Cursor::new(record), row));
        self.columns.iter_mut().for_each(|column| column.fill(row + 1));
        read != Err(Refused::Misfit)
    }

    fn read(&mut self, cursor: &mut Cursor<'_>, row: usize) -> Result<(), Refused> {
        if self.columns.is_empty() || cursor.peek() != b'{' {
            return Ok(());
        }
        Pass { row, left: self.columns.len() }.object(cursor, &mut self.wanted, &mut self.columns)
    }

    /// The columns of the records so far, which leaves them empty.
    pub(crate) fn finish(&mut self) -> Vec<ArrayRef> {
        self.rows = 0;
        self.columns.iter_mut().map(Column::finish).collect()
    }
}

fn want(object: &mut Object, path: &[String], column: usize) {
    let Some((name, rest)) = path.split_first() else { return };
    let fields = &mut object.fields;
    let index = fields.iter().position(|field| field.name == *name).unwrap_or_else(|| {
        fields.push(Wanted { name: name.clone(), ..Wanted::default() });
        fields.len() - 1
    });
    if rest.is_empty() {
        fields[index].column = Some(column);
    } else {
        want(&mut fields[index].inner, rest, column);
    }
}

impl Object {
    /// Takes the next name, or the end of the object.
    fn next(&mut self, cursor: &mut Cursor<'_>, turn: usize) -> Result<Next, Malformed> {
        if let Some(step) = self.steps.get(turn)
            && cursor.skip(&step.text)
        {
            return Ok(step.next);
        }
        let before = cursor.clone();
        let Some(name) = cursor.field(&mut (turn == 0))? else { return Ok(Next::End) };
        let field = self.fields.iter().position(|field| name.is(&field.name));
        let next = field.map_or(Next::Other, Next::Wanted);
        let text = before.until(cursor);
        match self.steps.get_mut(turn) {
            Some(step) => {
                step.next = next;
                step.text.clear();
                step.text.extend_from_slice(text);
            }
            None if turn < STEPS_MAX => self.steps.push(Step { text: text.to_vec(), next }),
            None => {}
        }
        Ok(next)
    }
}

/// One record on its way into the columns.
struct Pass {
    row: usize,
    /// Columns that did not get their value yet: without any, the rest of the record need not be read.
    left: usize,
}

impl Pass {
    fn object(
        &mut self,
        cursor: &mut Cursor<'_>,
        object: &mut Object,
        columns: &mut [Column],
    ) -> Result<(), Refused> {
        cursor.take(b'{');
        let mut turn = 0;
        loop {
            match object.next(cursor, turn)? {
                Next::Wanted(field) => self.value(cursor, &mut object.fields[field], columns)?,
                Next::Other => drop(cursor.raw()?),
                Next::End => return Ok(()),
            }
            if self.left == 0 {
                return Ok(());
            }
            turn += 1;
        }
    }

    fn value(
        &mut self,
        cursor: &mut Cursor<'_>,
        wanted: &mut Wanted,
        columns: &mut [Column],
    ) -> Result<(), Refused> {
        let column = wanted.column.filter(|column| columns[*column].len() <= self.row);
        if !wanted.inner.fields.is_empty() && cursor.peek() == b'{' {
            if column.is_none() {
                return self.object(cursor, &mut wanted.inner, columns);
            }
            self.object(&mut cursor.clone(), &mut wanted.inner, columns)?;
        }
        match column {
            Some(column) => {
                columns[column].push(cursor)?;
                self.left -= 1;
            }
            None => {
                cursor.raw()?;
            }
        }
        Ok(())
    }
}
