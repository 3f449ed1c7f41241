//! Gives an expression the text that a value has in its source, where the value itself has lost something.
//!
//! A number has lost the spelling of its [cell](cells), and a mixed value its [JSON type](json). The text is a hidden column of the scan,
//! which is [passed up](trace) to the expression. All other expressions keep the value, so one statement can use a column in both ways.

mod cells;
mod compared;
mod inputs;
mod json;
mod stored;
mod trace;

pub(crate) use cells::{CellText, MarkTextOperands, use_cell_text};
pub(crate) use json::{use_json_types, with_json_types};
pub(crate) use stored::StoredCells;
