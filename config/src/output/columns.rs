//! Aligns the columns of a table for the terminal.

use std::ops::Range;

use unicode_width::UnicodeWidthStr;

use crate::printable;

/// One line per row, with its line ending. The columns in `amounts` are aligned to the right, and the others
/// to the left. A column whose cells are all empty is left out, and unprintable characters are escaped.
pub fn align<Row: AsRef<[String]>>(rows: &[Row], amounts: Range<usize>) -> Vec<String> {
    let mut widths = Vec::new();
    for row in rows {
        widths.resize(widths.len().max(row.as_ref().len()), 0);
        for (width, cell) in widths.iter_mut().zip(row.as_ref()) {
            *width = printable::line(cell).width().max(*width);
        }
    }
    rows.iter().map(|row| line(row.as_ref(), &widths, &amounts)).collect()
}

fn line(cells: &[String], widths: &[usize], amounts: &Range<usize>) -> String {
    let mut line = String::new();
    for (column, (cell, &width)) in cells.iter().zip(widths).enumerate().filter(|(_, (_, width))| **width > 0)
    {
        let cell = printable::line(cell);
        let padding = " ".repeat(width - cell.width());
        if amounts.contains(&column) {
            line.extend([&padding, &*cell, "  "]);
        } else {
            line.extend([&*cell, &padding, "  "]);
        }
    }
    format!("{}\n", line.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_with_wide_combining_and_escaped_characters() {
        let rows = [
            ["tenant", "", "used", "plan"],
            ["株式会社", "", "5", "gold"],
            ["Zu\u{308}rich", "", "12345", ""],
            ["a\nb", "", "0", "free"],
        ];
        let expected = "\
tenant     used  plan
株式会社      5  gold
Zu\u{308}rich    12345
a\\nb          0  free
";
        assert_eq!(align(&rows.map(|row| row.map(str::to_owned)), 2..3).concat(), expected);
    }
}
