//! SQL statements and their results.
//!
//! The text of a statement consists of keywords, names from the catalog and row counts. All other values of a request are parameters.

use crate::limits::{PARAMETERS_MAX, ROWS_BYTES_MAX, ROWS_MAX, TABLES_MAX};
use crate::response::{Error, Result};
use crate::scalar::Scalar;

/// The SQL of an empty list of conditions.
pub(crate) const NO_CONDITION: &str = "TRUE";

/// An SQL statement with the values of its placeholders.
#[derive(Debug, Default)]
pub struct Statement {
    /// The text, with the placeholders `$1`, `$2` and so on.
    pub sql: String,
    /// The values, which behave like literals. A value may be unused.
    pub parameters: Vec<Parameter>,
    tables: usize,
}

/// The value of a placeholder.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are the kinds of SQL literals")]
pub enum Parameter {
    Null,
    Boolean(bool),
    Integer(i64),
    Text(String),
}

/// The result of a statement. Each cell is JSON text.
#[derive(Debug, Default)]
pub struct Rows {
    /// The number of rows that the statement has changed.
    pub changed: u64,
    count: usize,
    width: usize,
    text: Vec<u8>,
    /// The end of each cell in `text`, row by row.
    ends: Vec<usize>,
}

impl Statement {
    /// Adds a parameter, and returns its placeholder.
    pub(crate) fn bind(&mut self, parameter: Parameter) -> Result<String> {
        if self.parameters.len() == PARAMETERS_MAX {
            return Err(Error::limit(format!("a statement can have {PARAMETERS_MAX} values")));
        }
        self.parameters.push(parameter);
        Ok(format!("${}", self.parameters.len()))
    }

    pub(crate) fn bind_text(&mut self, text: &str) -> Result<String> {
        self.bind(Parameter::Text(text.to_owned()))
    }

    /// Adds a parameter, and returns SQL that can be compared with a column of this type.
    pub(crate) fn operand(&mut self, scalar: Scalar, parameter: Parameter) -> Result<String> {
        Ok(scalar.cast(&self.bind(parameter)?))
    }

    /// Returns the alias for a further table.
    pub(crate) fn alias(&mut self) -> Result<String> {
        self.tables += 1;
        if self.tables > TABLES_MAX {
            return Err(Error::limit(format!("an operation can read {TABLES_MAX} tables at once")));
        }
        Ok(format!("t{}", self.tables))
    }
}

impl Rows {
    /// Adds a row. `encode` appends the JSON text of the column with the given position.
    ///
    /// # Errors
    /// Fails if the result exceeds a limit.
    pub fn push(
        &mut self,
        width: usize,
        mut encode: impl FnMut(usize, &mut Vec<u8>),
    ) -> Result<()> {
        (self.width, self.count) = (width, self.count + 1);
        for column in 0..width {
            encode(column, &mut self.text);
            self.ends.push(self.text.len());
            if self.count > ROWS_MAX || self.text.len() + size_of_val(&*self.ends) > ROWS_BYTES_MAX
            {
                let mebibytes = ROWS_BYTES_MAX >> 20;
                let text = format!("the result exceeds {ROWS_MAX} rows or {mebibytes} MiB");
                return Err(Error::limit(text + ": add a filter or a limit"));
            }
        }
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    pub(crate) fn cell(&self, row: usize, column: usize) -> &[u8] {
        let index = row * self.width + column;
        &self.text[index.checked_sub(1).map_or(0, |it| self.ends[it])..self.ends[index]]
    }
}

/// Returns a name as an SQL identifier.
pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns the condition that holds if all of these do.
pub(crate) fn all(conditions: &[String]) -> String {
    if conditions.is_empty() {
        NO_CONDITION.to_owned()
    } else {
        format!("({})", conditions.join(" AND "))
    }
}

/// Returns the condition that holds if one of these does.
pub(crate) fn any(conditions: &[String]) -> String {
    if conditions.is_empty() {
        "FALSE".to_owned()
    } else {
        format!("({})", conditions.join(" OR "))
    }
}
