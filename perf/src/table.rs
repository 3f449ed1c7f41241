//! Tables of results, rendered as aligned text or as HTML.

use std::fmt;

/// A header and rows of equal length. The first and last columns are left-aligned text, and the columns between them
/// are right-aligned numbers.
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with the given column names.
    pub(crate) fn new(head: &[&str]) -> Self {
        Self { rows: vec![head.iter().map(ToString::to_string).collect()] }
    }

    /// Returns the table with `rows` appended.
    pub(crate) fn with<const N: usize>(mut self, rows: impl Iterator<Item = [String; N]>) -> Self {
        self.rows.extend(rows.map(Vec::from));
        self
    }

    /// Returns whether the table has no rows below its header.
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.len() < 2
    }

    /// Renders the table as HTML, or returns an empty string if it has no rows.
    pub(crate) fn html(&self) -> String {
        if self.is_empty() {
            return String::new();
        }
        let row = |tag: &str, cells: &[String]| {
            let cells = cells.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell)));
            format!("<tr>{}</tr>", cells.collect::<String>())
        };
        let rows: String = self.rows[1..].iter().map(|cells| row("td", cells)).collect();
        format!("<div class=\"wide\"><table>{}{rows}</table></div>", row("th", &self.rows[0]))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header: Vec<&str> = self.rows[0].iter().map(String::as_str).collect();
        let is_numeric = |column| column > 0 && column + 1 < header.len();
        f.write_str(
            &pyralog_text::table::lines(&header, &self.rows[1..], None, is_numeric).join("\n"),
        )
    }
}

/// Escapes `text` for use as element content or in a quoted attribute. Control characters and bidirectional formatting
/// characters are replaced, because they could hide content.
pub(crate) fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            '\n' | '\t' => safe.push(letter),
            '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => safe.push('\u{fffd}'),
            _ if letter.is_control() => safe.push('\u{fffd}'),
            _ => safe.push(letter),
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_aligned_at_the_right_and_texts_at_the_left() {
        let rows = [["one", "1", "a"], ["eleven", "11", "b"]].map(|row| row.map(str::to_owned));
        let table = Table::new(&["name", "count", "note"]).with(rows.into_iter());
        assert_eq!(table.to_string(), "name    count  note\none         1  a\neleven     11  b");
    }

    #[test]
    fn no_letter_with_a_meaning_is_left() {
        assert_eq!(escape("<a b=\"c\">&'"), "&lt;a b=&quot;c&quot;&gt;&amp;&#39;");
        assert_eq!(escape("a\u{202e}b\u{0}c\n"), "a\u{fffd}b\u{fffd}c\n");
    }
}
