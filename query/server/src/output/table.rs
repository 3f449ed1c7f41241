//! A table for people: columns as wide as what is in them, numbers to the right.

use datafusion::arrow::array::{Array, RecordBatch};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::error::ArrowError;

use unicode_width::UnicodeWidthStr as _;

use super::plain;
use super::text::Texts;
use datafusion::arrow::json::writer::EncoderOptions;

/// Rows that decide how wide the columns are. Later ones are printed in the same widths, so that a long answer needs no memory.
const MEASURED_ROWS: usize = 1000;

/// Columns of a terminal that a cell keeps, however narrow it is.
const CELL_MIN: usize = 8;

/// Spaces between two columns.
const GAP: usize = 2;

/// An answer in the making.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) text: Vec<u8>,
    names: Vec<String>,
    is_number: Vec<bool>,
    /// Columns of the terminal.
    width: Option<usize>,
    /// Rows that are not printed yet.
    rows: Vec<Vec<String>>,
    /// The widths, once they are decided.
    widths: Option<Vec<usize>>,
    /// Whether the answer is a plan, which is text already.
    is_plan: bool,
    is_cut: bool,
}

impl Table {
    pub(super) fn new(schema: &SchemaRef, width: Option<usize>) -> Self {
        let fields = schema.fields();
        let names: Vec<String> = fields.iter().map(|field| plain(field.name())).collect();
        Self {
            text: Vec::new(),
            is_plan: names == ["plan_type", "plan"],
            names,
            is_number: fields.iter().map(|field| field.data_type().is_numeric()).collect(),
            width,
            rows: Vec::new(),
            widths: None,
            is_cut: false,
        }
    }

    pub(super) fn write(&mut self, rows: &RecordBatch) -> Result<(), ArrowError> {
        let (schema, options) = (rows.schema(), EncoderOptions::default());
        let mut columns = Vec::with_capacity(rows.num_columns());
        for (field, column) in schema.fields().iter().zip(rows.columns()) {
            columns.push((column, Texts::new(field, column, &options)?));
        }
        let mut value = String::new();
        for row in 0..rows.num_rows() {
            let mut cells = Vec::with_capacity(columns.len());
            for (column, texts) in &mut columns {
                value.clear();
                if !column.is_null(row) {
                    texts.write(row, &mut value)?;
                }
                cells.push(if self.is_plan { value.clone() } else { plain(&value) });
            }
            if self.is_plan {
                self.text.extend_from_slice(cells[1].trim_end().as_bytes());
                self.text.push(b'\n');
                continue;
            }
            self.rows.push(cells);
            if self.widths.is_some() || self.rows.len() >= MEASURED_ROWS {
                self.print();
            }
        }
        Ok(())
    }

    #[expect(clippy::unnecessary_wraps, reason = "as the writers of the other forms")]
    pub(super) fn finish(&mut self) -> Result<(), ArrowError> {
        if !self.is_plan {
            self.print();
        }
        if self.is_cut {
            self.text.extend_from_slice(
                "… wider than the terminal: --format json or csv has all\n".as_bytes(),
            );
        }
        Ok(())
    }

    /// Prints the rows so far, and before the first ones the names.
    fn print(&mut self) {
        let rows = std::mem::take(&mut self.rows);
        let widths = self.widths.take().unwrap_or_else(|| {
            let widths = self.measured(&rows);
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

    /// The width of each column: that of its longest cell, less where the terminal is too narrow.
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
                break; // It wraps.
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
            let cell = if must_fit { cut(cell, *width) } else { cell.clone() };
            self.is_cut |= must_fit;
            let pad = " ".repeat(width.saturating_sub(cell.width()));
            let (before, behind) = if self.is_number[index] { (&*pad, "") } else { ("", &*pad) };
            line.push_str(before);
            line.push_str(&cell);
            line.push_str(behind);
            line.push_str(if is_last { "" } else { "  " });
        }
        self.text.extend_from_slice(line.trim_end().as_bytes());
        self.text.push(b'\n');
    }
}

/// The beginning of a cell in `width` columns.
fn cut(cell: &str, width: usize) -> String {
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
        table.finish().unwrap();
        String::from_utf8(table.text).unwrap()
    }

    #[test]
    fn words_stand_left_and_numbers_right() {
        let text = printed(&["a", "日本"], vec![Some(7), None], None);
        assert_eq!(text, "name  count\n────  ─────\na         7\n日本\n");
    }

    #[test]
    fn text_of_users_moves_no_cursor() {
        let text = printed(&["a\u{1b}[2Jb\nc"], vec![Some(1)], None);
        assert!(text.contains("a\\u{1b}[2Jb\\u{a}c"), "{text}");
    }

    #[test]
    fn cells_are_cut_to_the_terminal_and_numbers_stay_whole() {
        let text = printed(&[&"x".repeat(100)], vec![Some(1234)], Some(30));
        assert!(text.lines().take(3).all(|line| line.width() <= 30), "{text}");
        assert!(text.contains("x…   1234") && text.ends_with("has all\n"), "{text}");
    }
}
