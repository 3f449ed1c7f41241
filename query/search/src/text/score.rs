//! BM25 scores, with the inverse document frequency and the parameters of Lucene.
//!
//! A prefix or a fuzzy word counts as one term that all its matching words share. A score therefore needs one document frequency
//! per term of the query, whatever the vocabulary of each index file is.

use std::ops::AddAssign;

use super::query::TextQuery;

/// The saturation of the term frequency.
const K1: f64 = 1.2;
/// The influence of the document's length.
const B: f64 = 0.75;

/// The counts of a set of documents that the scores of one query need. The sum for disjoint sets is that of their union.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Statistics {
    /// The number of texts that are not null.
    pub(super) documents: u64,
    pub(super) words: u64,
    /// The number of documents that have each term of the query. Missing entries are zero.
    pub(super) frequencies: Vec<u64>,
}

impl Statistics {
    /// Counts one more document.
    pub fn add_document(&mut self, query: &TextQuery, text: &str) {
        let hits = query.hits(text, |_| {});
        self.documents += 1;
        self.words += hits.words as u64;
        self.frequencies.resize(query.terms.len(), 0);
        for (term, frequency) in self.frequencies.iter_mut().enumerate() {
            *frequency += u64::from(hits.count(term) > 0);
        }
    }
}

impl AddAssign<&Self> for Statistics {
    fn add_assign(&mut self, other: &Self) {
        self.documents += other.documents;
        self.words += other.words;
        self.frequencies.resize(self.frequencies.len().max(other.frequencies.len()), 0);
        for (sum, frequency) in self.frequencies.iter_mut().zip(&other.frequencies) {
            *sum += frequency;
        }
    }
}

impl TextQuery {
    /// Returns the BM25 score of a text among the documents of `statistics`, or 0 if it does not match.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "counts are far below 2^53")]
    pub fn score(&self, text: &str, statistics: &Statistics) -> f64 {
        let hits = self.may_match(text).then(|| self.hits(text, |_| {}));
        let Some(hits) = hits.filter(|it| self.root.holds(it)) else { return 0.0 };
        let documents = statistics.documents.max(1) as f64;
        let average = statistics.words.max(1) as f64 / documents;
        let damping = K1 * (1.0 - B + B * hits.words as f64 / average);
        let is_wanted = |term: &usize| self.wanted.iter().any(|phrase| phrase.contains(term));
        (0..self.terms.len()).filter(is_wanted).fold(0.0, |sum, term| {
            let frequency = statistics.frequencies.get(term).map_or(0.0, |it| *it as f64);
            let rarity = ((documents - frequency + 0.5) / (frequency + 0.5)).ln_1p();
            let count = hits.count(term) as f64;
            sum + rarity * count * (K1 + 1.0) / (count + damping)
        })
    }
}
