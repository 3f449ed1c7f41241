//! Renders a table as aligned columns of text, without borders.

use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement, Table, presets};

/// Number of spaces between two columns.
pub const GAP: u16 = 2;

/// Returns the lines of a table, starting with its header. The columns for which `is_numeric` returns true are
/// right-aligned. The other columns are left-aligned, and wrap if the table would be wider than `width`.
pub fn lines(
    header: &[&str],
    rows: &[Vec<String>],
    width: Option<u16>,
    is_numeric: impl Fn(usize) -> bool,
) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header).add_rows(rows);
    if let Some(width) = width {
        table.set_width(width).set_content_arrangement(ContentArrangement::Dynamic);
    }
    for (index, column) in table.column_iter_mut().enumerate() {
        // Padding after the last column would make the line wrap.
        column.set_padding((0, if index + 1 == header.len() { 0 } else { GAP }));
        if is_numeric(index) {
            column.set_cell_alignment(CellAlignment::Right);
            column.set_constraint(ColumnConstraint::ContentWidth);
        }
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect()
}
