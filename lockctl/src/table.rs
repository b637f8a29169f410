//! Printing rows in aligned columns.

use unicode_width::UnicodeWidthStr as _;

use crate::say;

/// A wider cell overflows its column, so that one long value does not pad every other row.
const MAX_WIDTH: usize = 60;

/// Prints a table. Cells are never truncated, and must already be escaped.
pub(crate) fn print(headings: &[&str], rows: &[Vec<String>]) {
    let mut widths: Vec<_> = headings.iter().map(|heading| heading.width()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            if (*width..=MAX_WIDTH).contains(&cell.width()) {
                *width = cell.width();
            }
        }
    }
    say::raw(format!("{}\n", say::styled(&align(headings, &widths), 1)).as_bytes());
    for row in rows.iter().take_while(|_| say::is_open()) {
        say::line(&align(row, &widths));
    }
}

fn align(cells: &[impl AsRef<str>], widths: &[usize]) -> String {
    let mut line = String::new();
    for (cell, width) in cells.iter().map(AsRef::as_ref).zip(widths) {
        line += cell;
        line += &" ".repeat(width.saturating_sub(cell.width()) + 2);
    }
    line.trim_end().to_owned()
}
