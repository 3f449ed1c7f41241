//! Regular expressions that select names, with limits on their size.

use regex::bytes::{Regex, RegexBuilder};

use crate::limits::{PATTERN_BYTES_MAX, PATTERN_MEMORY_MAX};
use crate::{CoordinatorError, Rejection};

/// A regular expression for names. An empty `text` means that there is no pattern.
#[derive(Clone, Debug, Default)]
pub struct Pattern {
    pub(super) text: String,
    pub(super) regex: Option<Regex>,
}

impl Pattern {
    /// Returns whether there is a pattern, and it matches the whole name.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        self.regex.as_ref().is_some_and(|regex| regex.is_match(name.as_bytes()))
    }

    /// Compiles a pattern.
    ///
    /// # Errors
    /// Fails if the pattern is invalid or too large.
    pub fn new(text: &str) -> Result<Self, Rejection> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let refuse = |problem| (CoordinatorError::InvalidPattern, problem);
        if text.len() > PATTERN_BYTES_MAX {
            return Err(refuse(format!(
                "the regular expression is longer than {PATTERN_BYTES_MAX} bytes"
            )));
        }
        // As in Kafka, the pattern must match the whole name.
        let mut builder = RegexBuilder::new(&format!("^(?:{text})$"));
        builder.unicode(false).size_limit(PATTERN_MEMORY_MAX).dfa_size_limit(PATTERN_MEMORY_MAX);
        let regex = builder.build().map_err(|problem| refuse(problem.to_string()))?;
        Ok(Self { text: text.to_owned(), regex: Some(regex) })
    }
}
