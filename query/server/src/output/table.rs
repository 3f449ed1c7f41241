//! The human-readable table format. Columns are sized to their content, and numbers are right-aligned.

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use pyralog_engine::failure::Failure;
use pyralog_values::Type;
use unicode_width::UnicodeWidthStr as _;

use super::columns::Columns;
use super::plain;

/// The number of rows that determine the column widths. Later rows use the same widths, so that a long result need not
/// be buffered.
const MEASURED_ROWS: usize = 1000;

/// The width below which a column is not narrowed to fit the terminal.
const CELL_MIN: usize = 8;

/// Spaces between two columns.
const GAP: usize = 2;

/// An encoder for a result in table format.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) text: Vec<u8>,
    columns: Columns,
    names: Vec<String>,
    is_number: Vec<bool>,
    /// The width of the terminal.
    width: Option<usize>,
    /// Rows that are not printed yet.
    rows: Vec<Vec<String>>,
    /// The column widths, once they have been determined.
    widths: Option<Vec<usize>>,
    /// Whether the result is a query plan, which is printed verbatim.
    is_plan: bool,
    is_truncated: bool,
}

impl Table {
    pub(super) fn new(schema: &SchemaRef, width: Option<usize>) -> Self {
        let (fields, columns) = (schema.fields(), Columns::of(schema));
        let names: Vec<String> = fields.iter().map(|field| plain(field.name())).collect();
        Self {
            text: Vec::new(),
            is_plan: names == ["plan_type", "plan"],
            names,
            is_number: columns.types.iter().map(Type::is_number).collect(),
            columns,
            width,
            rows: Vec::new(),
            widths: None,
            is_truncated: false,
        }
    }

    pub(super) fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        let mut text = String::new();
        self.columns.for_each_row(rows, |values| {
            let mut cells = values.iter().enumerate().map(|(index, value)| {
                text.clear();
                self.columns.write_text(index, value, &mut text);
                if self.is_plan { text.trim_end().to_owned() + "\n" } else { plain(&text) }
            });
            if self.is_plan {
                self.text.extend(cells.nth(1).unwrap_or_default().bytes());
            } else {
                self.rows.push(cells.collect());
            }
            Ok(())
        })?;
        if self.widths.is_some() || self.rows.len() >= MEASURED_ROWS {
            self.print();
        }
        Ok(())
    }

    pub(super) fn finish(&mut self) {
        if !self.is_plan {
            self.print();
        }
        if self.is_truncated {
            self.text.extend_from_slice(
                "… truncated to fit the terminal: use --format json or csv for full values\n"
                    .as_bytes(),
            );
        }
    }

    /// Prints the buffered rows. The first call also prints the header.
    fn print(&mut self) {
        let rows = std::mem::take(&mut self.rows);
        let widths = self.widths.take().unwrap_or_else(|| {
            let widths = self.measured(&rows[..rows.len().min(MEASURED_ROWS)]);
            let names = self.names.clone();
            self.line(&names, &widths);
            let rule: Vec<String> = widths.iter().map(|width| "─".repeat(*width)).collect();
            self.line(&rule, &widths);
            widths
        });
        for row in &rows {
            self.line(row, &widths);
        }
        self.widths = Some(widths);
    }

    /// Returns the width of each column: that of its widest cell, reduced if the terminal is too narrow.
    fn measured(&self, rows: &[Vec<String>]) -> Vec<usize> {
        let widest = |index: usize| rows.iter().map(|row| row[index].width()).max().unwrap_or(0);
        let names = self.names.iter().enumerate();
        let mut widths: Vec<usize> =
            names.map(|(index, name)| name.width().max(widest(index))).collect();
        let Some(room) = self.width.map(|width| width.saturating_sub(GAP * (widths.len() - 1)))
        else {
            return widths;
        };
        while widths.iter().sum::<usize>() > room {
            let over = widths.iter().sum::<usize>() - room;
            let words =
                widths.iter_mut().zip(&self.is_number).filter(|(_, is_number)| !**is_number);
            let Some((longest, _)) = words.max().filter(|(longest, _)| **longest > CELL_MIN) else {
                break; // No column can shrink further, so the lines wrap.
            };
            *longest -= over.min((*longest - CELL_MIN).div_ceil(2));
        }
        widths
    }

    fn line(&mut self, cells: &[String], widths: &[usize]) {
        let mut line = String::new();
        for (index, (cell, width)) in cells.iter().zip(widths).enumerate() {
            let is_last = index + 1 == widths.len();
            let must_fit = self.width.is_some() && cell.width() > *width;
            let cell = if must_fit { truncate(cell, *width) } else { cell.clone() };
            self.is_truncated |= must_fit;
            let pad = " ".repeat(width.saturating_sub(cell.width()));
            let (before, after) = if self.is_number[index] { (&*pad, "") } else { ("", &*pad) };
            line.push_str(before);
            line.push_str(&cell);
            line.push_str(after);
            line.push_str(if is_last { "" } else { "  " });
        }
        self.text.extend_from_slice(line.trim_end().as_bytes());
        self.text.push(b'\n');
    }
}

/// Truncates a cell to `width` terminal columns, including an ellipsis.
fn truncate(cell: &str, width: usize) -> String {
    let mut kept = String::new();
    for c in cell.chars() {
        kept.push(c);
        if kept.width() >= width {
            kept.pop();
            break;
        }
    }
    kept.push('…');
    kept
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use datafusion::arrow::array::{Int64Array, StringArray};
    use datafusion::arrow::datatypes::{DataType, Field, Schema};

    use super::*;

    fn printed(names: &[&str], numbers: Vec<Option<i64>>, width: Option<usize>) -> String {
        let schema = Arc::new(Schema::new(vec![
            Field::new("name", DataType::Utf8, true),
            Field::new("count", DataType::Int64, true),
        ]));
        let names = Arc::new(StringArray::from(names.to_vec()));
        let rows = RecordBatch::try_new(
            Arc::clone(&schema),
            vec![names, Arc::new(Int64Array::from(numbers))],
        );
        let mut table = Table::new(&schema, width);
        table.write(&rows.unwrap()).unwrap();
        table.finish();
        String::from_utf8(table.text).unwrap()
    }

    #[test]
    fn text_is_left_aligned_and_numbers_right_aligned() {
        let text = printed(&["a", "日本"], vec![Some(7), None], None);
        assert_eq!(text, "name  count\n────  ─────\na         7\n日本\n");
    }

    #[test]
    fn control_characters_are_escaped() {
        let text = printed(&["a\u{1b}[2Jb\nc"], vec![Some(1)], None);
        assert!(text.contains("a\\u{1b}[2Jb\\u{a}c"), "{text}");
    }

    #[test]
    fn text_is_truncated_to_the_terminal_but_numbers_are_not() {
        let text = printed(&[&"x".repeat(100)], vec![Some(1234)], Some(30));
        assert!(text.lines().take(3).all(|line| line.width() <= 30), "{text}");
        assert!(text.contains("x…   1234") && text.ends_with("full values\n"), "{text}");
    }
}
