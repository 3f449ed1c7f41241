//! Finds the documents with the highest scores from the posting lists alone.
//!
//! The terms are added one at a time, from the rarest. Once the remaining terms cannot lift an unseen document among the best, their
//! long lists are only probed for the documents that are still in the running. This is `MaxScore` (Turtle and Flood, 1995).

use tantivy::postings::{Postings as _, SegmentPostings};
use tantivy::schema::IndexRecordOption;
use tantivy::{DocSet as _, Result, SegmentReader, TERMINATED};

use super::postings::{Bound, FIELD, Postings, word};
use super::query::Node;
use super::score::Scorer;

/// The rounding errors of a sum of shares stay below this fraction.
const ROUNDING: f64 = 1e-9;

/// A document and the sum of its shares so far.
type Scored = (u32, f64);

/// A search for the best documents of a segment. All terms of its query must be exact words.
pub(super) struct Ranking<'a> {
    pub(super) segment: &'a SegmentReader,
    pub(super) scorer: &'a Scorer,
    /// Returns the number of words of a document, or `None` if it is null or excluded.
    pub(super) words: &'a dyn Fn(u32) -> Option<u32>,
    pub(super) count: usize,
}

impl Ranking<'_> {
    /// Returns the `count` best matches, and all that tie with the last, from the best.
    pub(super) fn best(&self) -> Result<Vec<u32>> {
        let query = &self.scorer.query;
        let (mut scored, mut is_open) = (Vec::new(), is_any_word(&query.root));
        if !is_open {
            let postings = Postings { segment: self.segment, terms: &query.terms };
            let matches = postings.select(&query.root, None, Bound::Superset)?.into_iter();
            scored.extend(matches.filter(|it| (self.words)(*it).is_some()).map(|it| (it, 0.0)));
        }
        let inverted = self.segment.inverted_index(FIELD)?;
        for (position, &(term, weight)) in self.scorer.weights.iter().enumerate() {
            let list =
                inverted.read_postings(&word(&query.terms[term]), IndexRecordOption::WithFreqs)?;
            match list {
                Some(list) if is_open => scored = self.merge(&scored, list, weight),
                Some(list) => self.probe(&mut scored, list, weight),
                None => {}
            }
            let (least, rest) =
                (self.least(&scored) * (1.0 - ROUNDING), self.scorer.bound(position + 1));
            is_open &= least <= rest;
            scored.retain(|it| it.1 + rest >= least);
        }
        let least = self.least(&scored);
        scored.retain(|it| it.1 >= least);
        scored.sort_by(|a, b| b.1.total_cmp(&a.1));
        Ok(scored.into_iter().map(|it| it.0).collect())
    }

    /// Returns the lowest score among the `count` best, or 0 if there are fewer.
    fn least(&self, scored: &[Scored]) -> f64 {
        let Some(last) = self.count.checked_sub(1).filter(|it| *it < scored.len()) else {
            return 0.0;
        };
        let mut sums: Vec<_> = scored.iter().map(|it| it.1).collect();
        *sums.select_nth_unstable_by(last, |a, b| b.total_cmp(a)).1
    }

    fn share(&self, list: &SegmentPostings, weight: f64) -> Option<f64> {
        let words = (self.words)(list.doc())?;
        Some(self.scorer.share(weight, list.term_freq() as usize, words as usize))
    }

    /// Adds the shares of all documents of a list.
    fn merge(&self, scored: &[Scored], mut list: SegmentPostings, weight: f64) -> Vec<Scored> {
        let mut merged = Vec::with_capacity(scored.len() + list.size_hint() as usize);
        let mut earlier = scored.iter().copied().peekable();
        while list.doc() != TERMINATED {
            merged.extend(std::iter::from_fn(|| earlier.next_if(|it| it.0 < list.doc())));
            let sum = earlier.next_if(|it| it.0 == list.doc()).map_or(0.0, |it| it.1);
            merged.extend(self.share(&list, weight).map(|share| (list.doc(), sum + share)));
            list.advance();
        }
        merged.extend(earlier);
        merged
    }

    /// Adds the shares of the documents that already have a score.
    fn probe(&self, scored: &mut [Scored], mut list: SegmentPostings, weight: f64) {
        for (document, sum) in scored {
            if list.doc() == *document
                || list.doc() < *document && list.seek(*document) == *document
            {
                *sum += self.share(&list, weight).unwrap_or(0.0);
            }
        }
    }
}

/// Returns whether each text that has one of the terms matches.
fn is_any_word(node: &Node) -> bool {
    match node {
        Node::Phrase(terms) => terms.len() == 1,
        Node::Any(nodes) => nodes.iter().all(is_any_word),
        Node::All(_) | Node::Not(_) => false,
    }
}
