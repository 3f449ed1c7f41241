//! Quotes the cells of a CSV file.

use std::borrow::Cow;
use std::collections::HashMap;

use super::columns::KEEP;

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
}

impl Default for Quoting {
    fn default() -> Self {
        Self {
            special: ['"', ',', '\r', '\n'],
            null: String::new(),
            escape: None,
            doubles_quote: true,
        }
    }
}

impl Quoting {
    /// Returns the rules for the options of a `COPY`, unless these set the style of quoting, or a cell other than text may need quotes.
    pub(super) fn of(options: &HashMap<String, String>) -> Option<Self> {
        // A number stands for the character with that code.
        let sign = |it: &str| {
            it.parse().ok().filter(|it: &char| !it.is_alphanumeric() && !"+-.: ".contains(*it))
        };
        let (mut quoting, mut patterns) = (Self::default(), String::new());
        for (name, value) in options {
            match name.strip_prefix("format.").unwrap_or(name) {
                "quote" => quoting.special[0] = sign(value)?,
                "delimiter" => quoting.special[1] = sign(value)?,
                "null_value" => quoting.null.clone_from(value),
                "escape" => quoting.escape = Some(sign(value)?),
                "double_quote" => quoting.doubles_quote = value.to_lowercase().parse().ok()?,
                "has_header" | KEEP => {}
                name if name.ends_with("_format") => patterns.push_str(value),
                _ => return None,
            }
        }
        let unquoted = [("%t", "\t"), ("%n", "\n"), ("%D", "/"), ("%x", "/")]
            .iter()
            .fold(patterns, |all, (field, sign)| all.replace(field, sign));
        (!(unquoted + &quoting.null).contains(quoting.special)).then_some(quoting)
    }

    /// Returns the cell for a text that is not null.
    #[must_use]
    pub fn cell<'a>(&self, text: &'a str) -> Cow<'a, str> {
        // Readers trim cells and skip blank lines, and `PostgreSQL` stops at `\.`.
        if text != self.null && text != "\\." && text.trim() == text && !text.contains(self.special)
        {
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
