//! Excerpts of a text in which the matches of a query are marked.

use std::cmp::Reverse;
use std::ops::Range;

use super::limits::{MARKER_BYTES_MAX, SNIPPET_WORDS_MAX};
use super::query::TextQuery;
use crate::error::{Result, error};

/// The length and the markers of a snippet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnippetStyle<'m> {
    /// The maximum number of words.
    pub words: usize,
    /// The text before each match.
    pub start: &'m str,
    /// The text after each match.
    pub end: &'m str,
}

impl Default for SnippetStyle<'_> {
    /// Returns markers that are not HTML, because the text between them is not escaped.
    fn default() -> Self {
        Self { words: 24, start: "**", end: "**" }
    }
}

impl TextQuery {
    /// Returns the part of a text that has the most distinct words and phrases of the query, or else its beginning. `…` stands for
    /// the omitted parts.
    ///
    /// # Errors
    /// Fails if the style exceeds a [limit](super::limits).
    pub fn snippet(&self, text: &str, style: SnippetStyle<'_>) -> Result<String> {
        if !(1..=SNIPPET_WORDS_MAX).contains(&style.words) {
            return Err(error(
                "22023",
                format!("a snippet has from 1 to {SNIPPET_WORDS_MAX} words"),
            ));
        } else if style.start.len().max(style.end.len()) > MARKER_BYTES_MAX {
            return Err(error("22023", format!("a marker has at most {MARKER_BYTES_MAX} bytes")));
        }
        let mut words = Vec::new();
        let hits = self.hits(text, |bytes| words.push(bytes));
        let mut matches = Vec::new();
        for (index, phrase) in self.wanted.iter().enumerate() {
            matches.extend(hits.starts(phrase).map(|start| (start..start + phrase.len(), index)));
        }
        matches.sort_by_key(|it| it.0.start);
        let window = self.best_window(&matches, words.len(), style.words);
        let is_cut = window.end < words.len();
        let mut copied = if window.start == 0 { 0 } else { words[window.start].start };
        let mut snippet = String::from(if window.start == 0 { "" } else { "…" });
        let mut marks = matches
            .iter()
            .map(|it| it.0.start.max(window.start)..it.0.end.min(window.end))
            .filter(|it| !it.is_empty())
            .peekable();
        while let Some(mut mark) = marks.next() {
            while let Some(overlapping) = marks.next_if(|it| it.start < mark.end) {
                mark.end = mark.end.max(overlapping.end);
            }
            let bytes = words[mark.start].start..words[mark.end - 1].end;
            snippet.extend([
                &text[copied..bytes.start],
                style.start,
                &text[bytes.clone()],
                style.end,
            ]);
            copied = bytes.end;
        }
        let end = if is_cut { words[window.end - 1].end } else { text.len() };
        snippet.extend([&text[copied..end], if is_cut { "…" } else { "" }]);
        Ok(snippet)
    }

    /// Chooses `len` of a text's `words`. `matches` has the words and the index of each phrase, sorted by their start.
    fn best_window(
        &self,
        matches: &[(Range<usize>, usize)],
        words: usize,
        len: usize,
    ) -> Range<usize> {
        let (mut counts, mut distinct, mut next) = (vec![0_usize; self.wanted.len()], 0, 0);
        let candidates = matches.iter().map(|(first, phrase)| {
            while let Some((_, entering)) =
                matches.get(next).filter(|it| it.0.start < first.start + len)
            {
                distinct += usize::from(counts[*entering] == 0);
                counts[*entering] += 1;
                next += 1;
            }
            let candidate = (Reverse(distinct), first.start, matches[next - 1].0.end);
            counts[*phrase] -= 1;
            distinct -= usize::from(counts[*phrase] == 0);
            candidate
        });
        let (_, start, end) = candidates.min().unwrap_or_default();
        let context = len.saturating_sub(end - start) / 2;
        let start = start.saturating_sub(context).min(words.saturating_sub(len));
        start..words.min(start + len)
    }
}
