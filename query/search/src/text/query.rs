//! A parsed query, and its evaluation on one text.

use std::ops::Range;

use memchr::{memchr, memchr2_iter};

use super::parser;
use super::tokenizer::{Tokenizer, Words};
use crate::error::Result;

/// A full-text query for the words of one [`Tokenizer`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TextQuery {
    pub(super) tokenizer: Tokenizer,
    /// The distinct terms, in the order of their first occurrence.
    pub(super) terms: Vec<Term>,
    pub(super) root: Node,
    /// The phrases that are not negated. Their terms count for scores and snippets.
    pub(super) wanted: Vec<Vec<usize>>,
    /// A substring that every matching ASCII text has, in any case.
    required: Option<String>,
}

/// A pattern for one word.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Term {
    pub(super) word: String,
    pub(super) kind: TermKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum TermKind {
    Exact,
    Prefix,
    /// A word within this many insertions, deletions, substitutions and transpositions.
    Fuzzy(u8),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Node {
    /// One or more adjacent words, as indexes of terms. Only the last can be a prefix or fuzzy.
    Phrase(Vec<usize>),
    All(Vec<Node>),
    Any(Vec<Node>),
    Not(Box<Node>),
}

/// The words of one text that match terms.
#[derive(Default)]
pub(super) struct Hits {
    /// The position of a word and the index of its term, in ascending order.
    pub(super) found: Vec<(usize, usize)>,
    /// The number of words in the text.
    pub(super) words: usize,
}

impl TextQuery {
    /// Parses a query. Unbalanced quotes and parentheses are accepted, and a query without words matches nothing.
    ///
    /// # Errors
    /// Fails if the query exceeds one of the [limits](super::limits).
    pub fn parse(text: &str, tokenizer: Tokenizer) -> Result<Self> {
        let (root, terms) = parser::parse(text, tokenizer)?;
        let mut wanted = Vec::new();
        root.collect_phrases(true, &mut wanted);
        // A stem need not be a substring of its word.
        let required = root.required(&terms).filter(|_| tokenizer == Tokenizer::Default);
        let required = required.map(str::to_owned);
        Ok(Self { tokenizer, terms, root, wanted, required })
    }

    /// Returns the tokenizer with which the query splits texts.
    #[must_use]
    pub fn tokenizer(&self) -> Tokenizer {
        self.tokenizer
    }

    /// Returns whether a text satisfies the query.
    #[must_use]
    pub fn matches(&self, text: &str) -> bool {
        self.may_match(text) && self.root.holds(&self.hits(text, |_| {}))
    }

    /// Rules out most texts without splitting them into words.
    pub(super) fn may_match(&self, text: &str) -> bool {
        let Some(word) = self.required.as_ref().map(String::as_bytes) else { return true };
        let bytes = text.as_bytes();
        let is_at = |at: usize| {
            bytes.get(at..at + word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word))
        };
        memchr2_iter(word[0], word[0].to_ascii_uppercase(), bytes).any(is_at)
            || !text.is_ascii()
            || (memchr(b'\\', bytes).is_some() && text.contains("\\u"))
    }

    /// Finds the terms in a text, and passes the bytes of each word to `visit`.
    pub(super) fn hits(&self, text: &str, mut visit: impl FnMut(Range<usize>)) -> Hits {
        let (mut words, mut word, mut hits) = (Words::new(text), String::new(), Hits::default());
        while let Some(bytes) = words.advance(&mut word) {
            // Stemming is slow, and keeps the first letter.
            if self.terms.iter().any(|term| term.may_start_with(word.as_bytes()[0])) {
                self.tokenizer.stem(&mut word);
                let terms = self.terms.iter().enumerate().filter(|(_, term)| term.matches(&word));
                hits.found.extend(terms.map(|(index, _)| (hits.words, index)));
            }
            hits.words += 1;
            visit(bytes);
        }
        hits
    }
}

impl Term {
    fn may_start_with(&self, byte: u8) -> bool {
        matches!(self.kind, TermKind::Fuzzy(_)) || self.word.as_bytes()[0] == byte
    }

    fn matches(&self, word: &str) -> bool {
        match self.kind {
            TermKind::Exact => word == self.word,
            TermKind::Prefix => word.starts_with(&self.word),
            TermKind::Fuzzy(edits) => {
                // Each character that the other word lacks needs an edit. That is much cheaper to count than the distance.
                word.chars().count().abs_diff(self.word.chars().count()) <= edits.into()
                    && word.chars().filter(|it| !self.word.contains(*it)).count() <= edits.into()
                    && strsim::osa_distance(word, &self.word) <= edits.into()
            }
        }
    }
}

impl Node {
    pub(super) fn holds(&self, hits: &Hits) -> bool {
        match self {
            Self::Phrase(terms) => hits.starts(terms).next().is_some(),
            Self::All(nodes) => nodes.iter().all(|node| node.holds(hits)),
            Self::Any(nodes) => nodes.iter().any(|node| node.holds(hits)),
            Self::Not(node) => !node.holds(hits),
        }
    }

    fn collect_phrases(&self, is_wanted: bool, phrases: &mut Vec<Vec<usize>>) {
        match self {
            Self::Phrase(terms) => phrases.extend(is_wanted.then(|| terms.clone())),
            Self::All(nodes) | Self::Any(nodes) => {
                for node in nodes {
                    node.collect_phrases(is_wanted, phrases);
                }
            }
            Self::Not(node) => node.collect_phrases(!is_wanted, phrases),
        }
    }

    /// Returns the longest word or prefix that every matching text has.
    fn required<'t>(&self, terms: &'t [Term]) -> Option<&'t str> {
        match self {
            Self::Phrase(indexes) => (indexes.iter().map(|index| &terms[*index]))
                .filter(|term| !matches!(term.kind, TermKind::Fuzzy(_)))
                .map(|term| term.word.as_str())
                .max_by_key(|word| word.len()),
            Self::All(nodes) => {
                nodes.iter().filter_map(|node| node.required(terms)).max_by_key(|word| word.len())
            }
            Self::Any(_) | Self::Not(_) => None,
        }
    }
}

impl Hits {
    /// Returns the positions at which a phrase starts.
    pub(super) fn starts(&self, phrase: &[usize]) -> impl Iterator<Item = usize> {
        let firsts = self.found.iter().filter(|hit| hit.1 == phrase[0]).map(|hit| hit.0);
        firsts.filter(|start| {
            let mut rest = (*start..).zip(phrase.iter().copied()).skip(1);
            rest.all(|hit| self.found.binary_search(&hit).is_ok())
        })
    }

    /// Returns the number of words that match a term.
    pub(super) fn count(&self, term: usize) -> usize {
        self.found.iter().filter(|hit| hit.1 == term).count()
    }
}
