//! Quotes the cells of a CSV file.

use std::borrow::Cow;

use datafusion::common::config::CsvOptions;
use datafusion::common::parsers::CsvQuoteStyle;

/// The rules by which a cell is quoted. The default is RFC 4180, with an empty cell for null.
#[derive(Clone, Debug)]
pub struct Quoting {
    /// The characters that only a quoted cell can contain. The first is the quote.
    special: [char; 4],
    null: String,
    /// The character that precedes itself within quotes, if there is one.
    escape: Option<char>,
    /// Whether a quote within quotes is written twice. Otherwise `escape` precedes it.
    doubles_quote: bool,
    style: CsvQuoteStyle,
    comment: Option<char>,
}

impl Default for Quoting {
    fn default() -> Self {
        Self {
            special: ['"', ',', '\r', '\n'],
            null: String::new(),
            escape: None,
            doubles_quote: true,
            style: CsvQuoteStyle::Necessary,
            comment: None,
        }
    }
}

impl Quoting {
    pub(super) fn of(options: &CsvOptions) -> Self {
        Self {
            special: [options.quote.into(), options.delimiter.into(), '\r', '\n'],
            null: options.null_value.clone().unwrap_or_default(),
            escape: options.escape.filter(|it| *it != options.quote).map(char::from),
            doubles_quote: options.double_quote.unwrap_or(true),
            style: options.quote_style,
            comment: options.comment.map(char::from),
        }
    }

    /// Appends the cell for a text or a null.
    pub(super) fn push(&self, text: Option<&str>, line: &mut String) {
        line.push_str(&text.map_or(Cow::Borrowed(&*self.null), |it| self.cell(it)));
    }

    /// Returns the cell for a text that is not null.
    #[must_use]
    pub fn cell<'a>(&self, text: &'a str) -> Cow<'a, str> {
        // Readers trim cells and skip blank lines, and `PostgreSQL` stops at `\.`.
        let is_plain = text != self.null
            && text != "\\."
            && text.trim() == text
            && !text.contains(self.special);
        let is_plain = is_plain && !self.comment.is_some_and(|it| text.starts_with(it));
        let is_bare = match self.style {
            CsvQuoteStyle::Necessary => is_plain,
            CsvQuoteStyle::NonNumeric => is_plain && text.parse::<f64>().is_ok(),
            style => style == CsvQuoteStyle::Never,
        };
        if is_bare {
            return text.into();
        }
        let quote = self.special[0];
        let before_quote = if self.doubles_quote { quote } else { self.escape.unwrap_or('\\') };
        let prefix = |it| {
            if it == quote {
                Some(before_quote)
            } else {
                self.escape.filter(|escape| *escape == it)
            }
        };
        let content = text.chars().flat_map(|it| prefix(it).into_iter().chain([it]));
        [quote].into_iter().chain(content).chain([quote]).collect::<String>().into()
    }
}
