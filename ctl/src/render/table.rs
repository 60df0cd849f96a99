//! Text tables: each column is as wide as its widest cell, with two spaces between columns and none after the last.

use anstyle::Style;
use unicode_width::UnicodeWidthStr;

#[derive(Debug)]
pub struct Table {
    header: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
}

#[derive(Clone, Debug)]
pub struct Cell {
    text: String,
    style: Style,
}

impl Cell {
    pub fn styled(text: impl Into<String>, style: Style) -> Self {
        Self { text: clean(&text.into()), style }
    }
}

impl<T: Into<String>> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::styled(text, Style::new())
    }
}

/// Replaces control characters, including newlines, so that text from containers and users cannot inject terminal
/// escape sequences.
pub fn clean(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

impl Table {
    pub fn new<const N: usize>(header: [&'static str; N]) -> Self {
        Self { header: header.to_vec(), rows: Vec::new() }
    }

    /// Adds a row. Cells missing at the end are left empty.
    pub fn row(&mut self, cells: impl IntoIterator<Item = Cell>) {
        self.rows.push(cells.into_iter().collect());
    }

    /// Never truncates, however narrow the terminal, because the last column holds the reason and must stay readable.
    pub fn render(&self) -> String {
        let mut widths: Vec<usize> = self.header.iter().map(|title| title.width()).collect();
        for row in &self.rows {
            for (column, cell) in row.iter().enumerate().take(widths.len()) {
                widths[column] = widths[column].max(cell.text.width());
            }
        }
        let header: Vec<Cell> = self.header.iter().map(|title| Cell::styled(*title, super::style::STRONG)).collect();
        std::iter::once(&header).chain(&self.rows).map(|row| line(row, &widths)).collect()
    }
}

fn line(row: &[Cell], widths: &[usize]) -> String {
    let mut out = String::new();
    let last = row.iter().rposition(|cell| !cell.text.is_empty()).unwrap_or(0);
    for (column, Cell { text, style }) in row.iter().enumerate().take(last + 1) {
        out.push_str(&format!("{style}{text}{style:#}"));
        if column < last {
            out.extend(std::iter::repeat_n(' ', widths[column] - text.width() + 2));
        }
    }
    out.push('\n');
    out
}

/// Truncates the text to `room` columns, with an ellipsis.
pub fn cut(text: &str, room: usize) -> String {
    if text.width() <= room {
        return text.to_owned();
    }
    let mut out = String::new();
    let mut used = 0;
    for c in text.chars() {
        let width = unicode_width::UnicodeWidthChar::width(c).unwrap_or(0);
        if used + width + 1 > room {
            break;
        }
        used += width;
        out.push(c);
    }
    if room > 0 {
        out.push('…');
    }
    out
}
