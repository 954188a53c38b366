//! Text tables. Columns are as wide as their widest cell, measured in terminal columns instead of bytes.

use anyhow::{Result, bail};

use crate::text::escape_controls;

/// Width below which a column is not wrapped.
const MIN_WRAP_WIDTH: usize = 16;
/// A line of a cell with at least this many words counts as a sentence. Sentences are hard to read in the compact
/// layout, which separates columns only by spaces.
const SENTENCE_WORDS: usize = 4;
/// Spaces between columns in the layouts without borders.
const COLUMN_GAP: usize = 2;

/// A selectable column: its letter, its heading, and the function that formats its cell.
pub(crate) type Column<T> = (char, &'static str, fn(&T) -> String);

/// Returns the columns with these letters, which may be separated by commas. Errors refer to the help of `command`.
pub(crate) fn select_columns<'a, T>(
    columns: &'a [Column<T>],
    letters: &str,
    command: &str,
) -> Result<Vec<&'a Column<T>>> {
    let find_column = |letter| match columns.iter().find(|(column_letter, ..)| *column_letter == letter) {
        Some(column) => Ok(column),
        None => bail!("unknown column {letter:?}: see `basalt {command} --help`"),
    };
    letters.chars().filter(|&letter| letter != ',').map(find_column).collect()
}

/// Headings and rows of text. A cell may have several lines.
#[derive(Debug, Clone, Default)]
pub(crate) struct Table {
    headings: Vec<String>,
    rows: Vec<Vec<String>>,
    /// Whether to omit the headings.
    omits_headings: bool,
}

impl Table {
    pub(crate) fn new<H: Into<String>>(headings: impl IntoIterator<Item = H>) -> Self {
        Self { headings: headings.into_iter().map(Into::into).collect(), rows: Vec::new(), omits_headings: false }
    }

    /// Builds a table with one row for each object.
    pub(crate) fn from_objects<T>(columns: &[&Column<T>], objects: &[T]) -> Self {
        let mut table = Self::new(columns.iter().map(|(_, heading, _)| *heading));
        for object in objects {
            table.add_row(columns.iter().map(|(.., cell)| cell(object)));
        }
        table
    }

    pub(crate) fn add_row<C: Into<String>>(&mut self, cells: impl IntoIterator<Item = C>) {
        let mut row: Vec<String> = cells
            .into_iter()
            .map(|cell| -> String { cell.into() })
            .map(|cell| escape_controls(&cell).into_owned())
            .collect();
        row.resize(self.headings.len(), String::new());
        self.rows.push(row);
    }

    /// The same table without headings.
    pub(crate) fn without_headings(self) -> Self {
        Self { omits_headings: true, ..self }
    }

    /// Renders the table with borders around all cells.
    pub(crate) fn render_boxed(&self) -> String {
        let widths = self.column_widths();
        let separator: String =
            widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).collect::<String>() + "+\n";
        let mut text = separator.clone();
        if !self.omits_headings {
            text.push_str(&boxed_row(&self.headings, &widths));
            text.push_str(&separator);
        }
        for row in &self.rows {
            text.push_str(&boxed_row(row, &widths));
            text.push_str(&separator);
        }
        text
    }

    /// Renders the table for a terminal of this width. Cells are wrapped only between words, so that addresses and IDs
    /// can still be copied. If the wrapped table is still too wide, it is rendered in the compact layout or, if its
    /// cells contain sentences, as one paragraph for each row.
    pub(crate) fn render_to_fit(&self, terminal_width: usize) -> String {
        let mut widths = self.column_widths();
        let longest_word = |index: usize| {
            let cells = self.rows.iter().chain([&self.headings]).map(|row| &row[index]);
            cells.flat_map(|cell| cell.split_whitespace()).map(text_width).max().unwrap_or(0)
        };
        let min_width: Vec<usize> = (0..widths.len()).map(|index| longest_word(index).max(MIN_WRAP_WIDTH)).collect();
        // Each column takes three more characters: a border, and a space on either side of the text.
        while widths.iter().map(|width| width + 3).sum::<usize>() >= terminal_width {
            let wrappable_columns =
                widths.iter_mut().zip(&min_width).filter(|(width, min_width)| **width > **min_width);
            match wrappable_columns.max_by_key(|(width, _)| **width) {
                Some((width, _)) => *width -= 1,
                None if self.has_sentences() => return self.render_paragraphs(terminal_width),
                None => return self.render_compact(),
            }
        }
        let wrap_row = |row: &Vec<String>| -> Vec<String> {
            row.iter().zip(&widths).map(|(cell, width)| wrap_cell(cell, *width).join("\n")).collect()
        };
        Self {
            headings: wrap_row(&self.headings),
            rows: self.rows.iter().map(wrap_row).collect(),
            omits_headings: self.omits_headings,
        }
        .render_boxed()
    }

    fn has_sentences(&self) -> bool {
        let mut lines = self.rows.iter().flatten().flat_map(|cell| cell.lines());
        lines.any(|line| line.split_whitespace().count() >= SENTENCE_WORDS)
    }

    /// A paragraph for each row, with the heading before each cell that is not empty.
    fn render_paragraphs(&self, terminal_width: usize) -> String {
        let indent = self.headings.iter().map(|heading| text_width(heading)).max().unwrap_or(0) + COLUMN_GAP;
        let format_paragraph = |row: &Vec<String>| {
            let cells = self.headings.iter().zip(row).filter(|(_, cell)| !cell.is_empty());
            let lines = cells.map(|(heading, cell)| {
                let cell = wrap_cell(cell, terminal_width.saturating_sub(indent)).join(&format!("\n{:indent$}", ""));
                format!("{heading:indent$}{cell}\n")
            });
            lines.collect::<String>()
        };
        self.rows.iter().map(format_paragraph).collect::<Vec<_>>().join("\n")
    }

    /// Renders the compact layout: one line for each row, with columns separated by spaces instead of borders.
    pub(crate) fn render_compact(&self) -> String {
        let widths = self.column_widths();
        let mut text = if self.omits_headings { String::new() } else { compact_row(&self.headings, &widths) };
        for row in &self.rows {
            text.push_str(&compact_row(row, &widths));
        }
        text
    }

    /// Comma-separated values, without headings.
    pub(crate) fn render_csv(&self) -> String {
        self.rows.iter().map(|row| csv_row(row)).collect()
    }

    /// Comma-separated values after a line of headings.
    pub(crate) fn render_csv_with_headings(&self) -> String {
        csv_row(&self.headings) + &self.render_csv()
    }

    fn column_widths(&self) -> Vec<usize> {
        let mut widths = vec![0; self.headings.len()];
        let headings = (!self.omits_headings).then_some(&self.headings);
        for row in headings.into_iter().chain(&self.rows) {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = (*width).max(cell.lines().map(text_width).max().unwrap_or(0));
            }
        }
        widths
    }
}

/// Splits a cell into lines, and wraps those that are too wide between words.
fn wrap_cell(cell: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for line in cell.lines() {
        if text_width(line) <= width {
            lines.push(line.to_owned());
            continue;
        }
        let mut words = line.split_whitespace();
        let mut current_line = words.next().unwrap_or_default().to_owned();
        for word in words {
            if text_width(&current_line) + 1 + text_width(word) > width {
                lines.push(std::mem::take(&mut current_line));
            } else {
                current_line.push(' ');
            }
            current_line.push_str(word);
        }
        lines.push(current_line);
    }
    lines
}

fn boxed_row(row: &[String], widths: &[usize]) -> String {
    let height = row.iter().map(|cell| cell.lines().count()).max().unwrap_or(1).max(1);
    let mut text = String::new();
    for index in 0..height {
        for (cell, width) in row.iter().zip(widths) {
            let line = cell.lines().nth(index).unwrap_or("");
            text.push_str(&format!("| {line}{} ", " ".repeat(width - text_width(line))));
        }
        text.push_str("|\n");
    }
    text
}

fn compact_row(row: &[String], widths: &[usize]) -> String {
    let mut text = String::new();
    for (cell, width) in row.iter().zip(widths) {
        let line = cell.lines().collect::<Vec<_>>().join(" ");
        let padding = width.saturating_sub(text_width(&line)) + COLUMN_GAP;
        text.push_str(&format!("{line}{}", " ".repeat(padding)));
    }
    text.truncate(text.trim_end().len());
    text.push('\n');
    text
}

fn csv_row(row: &[String]) -> String {
    row.iter().map(|cell| csv_cell(cell)).collect::<Vec<_>>().join(",") + "\n"
}

fn csv_cell(cell: &str) -> String {
    // Spreadsheets evaluate a cell that begins like a formula, unless an apostrophe marks it as text. A single
    // character, such as `@` for the apex of a DNS zone, is not a formula.
    if cell.len() > 1 && cell.starts_with(['=', '+', '-', '@', '\t']) && cell.parse::<f64>().is_err() {
        return csv_cell(&format!("'{cell}"));
    }
    if cell.contains([',', '"', '\n', '\r']) { format!("\"{}\"", cell.replace('"', "\"\"")) } else { cell.to_owned() }
}

fn text_width(text: &str) -> usize {
    text.chars().filter_map(unicode_width::UnicodeWidthChar::width).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let mut table = Table::new(["NAME", "IPV4"]);
        table.add_row(["web", "10.0.0.2 (eth0)\n10.1.0.2 (eth1)"]);
        table.add_row(["数据", ""]);
        table
    }

    #[test]
    fn boxes_fit_wide_characters_and_several_lines() {
        let expected = "\
+------+-----------------+
| NAME | IPV4            |
+------+-----------------+
| web  | 10.0.0.2 (eth0) |
|      | 10.1.0.2 (eth1) |
+------+-----------------+
| 数据 |                 |
+------+-----------------+
";
        assert_eq!(table().render_boxed(), expected);
    }

    #[test]
    fn tables_fit_the_terminal() {
        let mut table = Table::new(["ID", "NOTE", "MESSAGE"]);
        table.add_row(["0123-4567-89ab-cdef", "", "the pool is not available on this member"]);
        assert_eq!(table.render_to_fit(73), table.render_boxed());
        let expected = "\
+---------------------+------+-------------------+
| ID                  | NOTE | MESSAGE           |
+---------------------+------+-------------------+
| 0123-4567-89ab-cdef |      | the pool is not   |
|                     |      | available on this |
|                     |      | member            |
+---------------------+------+-------------------+
";
        assert_eq!(table.render_to_fit(50), expected);
        let records = "ID       0123-4567-89ab-cdef\nMESSAGE  the pool is not available on\n         this member\n";
        assert_eq!(table.render_to_fit(40), records);
        assert_eq!(self::table().render_to_fit(20), self::table().render_compact());
    }

    #[test]
    fn csv_quotes_special_characters() {
        assert_eq!(table().render_csv(), "web,\"10.0.0.2 (eth0)\n10.1.0.2 (eth1)\"\n数据,\n");
        let mut quotes = Table::new(["A"]);
        quotes.add_row(["say \"hi\", twice"]);
        assert_eq!(quotes.render_csv(), "\"say \"\"hi\"\", twice\"\n");
    }

    #[test]
    fn headings_can_be_left_out_or_added() {
        let table = table();
        assert!(table.render_csv_with_headings().starts_with("NAME,IPV4\nweb,"));
        let boxed = table.clone().without_headings().render_boxed();
        let compact = table.without_headings().render_compact();
        assert!(!boxed.contains("NAME") && boxed.lines().next().is_some_and(|line| line.starts_with('+')), "{boxed}");
        assert!(compact.starts_with("web "), "{compact}");
    }

    #[test]
    fn control_characters_and_formulas_are_escaped() {
        let mut table = Table::new(["A", "B", "C", "D"]);
        table.add_row(["=1+1", "-5", "@x,y", "\x1b[2J"]);
        assert_eq!(table.render_csv(), "'=1+1,-5,\"'@x,y\",\\x1b[2J\n");
        assert_eq!(csv_cell("@"), "@");
        assert!(table.render_boxed().contains("| =1+1 | -5 | @x,y | \\x1b[2J |"), "{}", table.render_boxed());
    }

    #[test]
    fn compact_has_no_trailing_blanks() {
        assert!(table().render_compact().lines().all(|line| line == line.trim_end()));
    }
}
