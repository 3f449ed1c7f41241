//! JSON records read where they lie: only the fields that a query needs, straight into Arrow columns.
//!
//! [`Cursor`] walks over the text of one record. [`Kind`] is what the values of a field have been so far, `Column` collects
//! them, and [`Reader`] fills the columns of a query from records, one after the other.
//!
//! What a field of a record is, does not depend on the other fields of the query: it is the value at its first occurrence, if the
//! text up to the end of that value is JSON. So reading may stop behind the last field that is needed. What is skipped is checked
//! only as far as it takes to find its end.

mod column;
mod cursor;
mod kind;
mod reader;
#[cfg(test)]
mod tests;

pub(crate) use cursor::Cursor;
pub(crate) use kind::{Fields, Kind, MIXED, free_name};
pub(crate) use reader::{Expected, Reader};
