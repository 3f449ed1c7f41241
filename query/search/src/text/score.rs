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

/// A query with the weights that its terms have in one collection.
#[derive(Clone, Debug)]
pub struct Scorer {
    pub(super) query: TextQuery,
    /// The terms that are not negated, with their inverse document frequencies, from the rarest. A score adds them in this order, so
    /// an index and a scan compute the same bits.
    pub(super) weights: Vec<(usize, f64)>,
    average_words: f64,
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^53")]
impl Scorer {
    /// Weighs the terms of a query among the documents of `statistics`.
    #[must_use]
    pub fn new(query: TextQuery, statistics: &Statistics) -> Self {
        let documents = statistics.documents.max(1) as f64;
        let is_wanted = |term: &usize| query.wanted.iter().any(|phrase| phrase.contains(term));
        let weights = (0..query.terms.len()).filter(is_wanted).map(|term| {
            let frequency = statistics.frequencies.get(term).map_or(0.0, |it| *it as f64);
            (term, ((documents - frequency + 0.5) / (frequency + 0.5)).ln_1p())
        });
        let mut weights: Vec<_> = weights.collect();
        weights.sort_by(|a, b| b.1.total_cmp(&a.1));
        Self { query, weights, average_words: statistics.words.max(1) as f64 / documents }
    }

    /// Returns the query.
    #[must_use]
    pub fn query(&self) -> &TextQuery {
        &self.query
    }

    /// Returns the BM25 score of a text, or 0 if it does not match.
    #[must_use]
    pub fn score(&self, text: &str) -> f64 {
        let hits = self.query.may_match(text).then(|| self.query.hits(text, |_| {}));
        let Some(hits) = hits.filter(|it| self.query.root.holds(it)) else { return 0.0 };
        self.weights.iter().fold(0.0, |sum, (term, weight)| {
            sum + self.share(*weight, hits.count(*term), hits.words)
        })
    }

    /// Returns what a term adds to the score of a text with this many words, if it occurs `count` times.
    #[inline]
    pub(super) fn share(&self, weight: f64, count: usize, words: usize) -> f64 {
        let damping = K1 * (1.0 - B + B * words as f64 / self.average_words);
        weight * count as f64 * (K1 + 1.0) / (count as f64 + damping)
    }

    /// Returns more than the terms from this position of [`Self::weights`] on can add to any score.
    pub(super) fn bound(&self, position: usize) -> f64 {
        self.weights[position..].iter().map(|it| it.1 * (K1 + 1.0)).sum()
    }
}
