//! Evaluates a query on the posting lists of one segment.
//!
//! Tantivy finds the documents of each word and phrase, and this module combines them. The boolean queries of Tantivy 0.27 seek
//! backwards in a negated phrase, which fails one of its own assertions.

use tantivy::query::{EnableScoring, FuzzyTermQuery, PhraseQuery, Query, TermQuery, Weight};
use tantivy::schema::{Field, IndexRecordOption};
use tantivy::{DocSet as _, Result, SegmentReader};

use super::query::{Node, Term, TermKind};

/// The only field of a segment.
pub(super) const FIELD: Field = Field::from_field_id(0);

/// The direction in which the selected documents may differ from those that match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Bound {
    Superset,
    Subset,
}

/// A segment and the terms of a query.
pub(super) struct Postings<'a> {
    pub(super) segment: &'a SegmentReader,
    pub(super) terms: &'a [Term],
}

impl Postings<'_> {
    /// Returns the documents that satisfy a node, among all or among those `within` a list. Both lists are in ascending order.
    pub(super) fn select(
        &self,
        node: &Node,
        within: Option<&[u32]>,
        bound: Bound,
    ) -> Result<Vec<u32>> {
        // A prefix query of Tantivy panics on an empty segment.
        if within.is_some_and(<[u32]>::is_empty) || self.segment.max_doc() == 0 {
            return Ok(Vec::new());
        }
        let all = || within.map_or_else(|| (0..self.segment.max_doc()).collect(), <[u32]>::to_vec);
        match node {
            Node::Phrase(phrase) => self.phrase(phrase, within, bound),
            Node::All(nodes) => {
                // The rarest operand comes first, so that the others skip most of their lists.
                let sized = nodes.iter().map(|node| Ok((self.estimate(node)?, node)));
                let (mut sized, mut found) = (sized.collect::<Result<Vec<_>>>()?, None);
                sized.sort_by_key(|it| it.0);
                for (_, node) in sized {
                    found = Some(self.select(node, found.as_deref().or(within), bound)?);
                }
                Ok(found.unwrap_or_else(all))
            }
            Node::Any(nodes) => nodes.iter().try_fold(Vec::new(), |mut found, node| {
                found.extend(self.select(node, within, bound)?);
                // The stable sort merges two ascending runs in linear time.
                found.sort_by_key(|it| *it);
                found.dedup();
                Ok(found)
            }),
            Node::Not(node) => {
                let opposite =
                    if bound == Bound::Superset { Bound::Subset } else { Bound::Superset };
                let mut excluded = self.select(node, within, opposite)?.into_iter().peekable();
                Ok(all().into_iter().filter(|it| excluded.next_if_eq(it).is_none()).collect())
            }
        }
    }

    fn phrase(&self, phrase: &[usize], within: Option<&[u32]>, bound: Bound) -> Result<Vec<u32>> {
        match phrase {
            [term] => documents(self.segment, &*term_query(&self.terms[*term]), within),
            // Tantivy has positions only for exact words, unless it may ignore some of the words with a prefix.
            [exact @ .., last] if self.terms[*last].kind != TermKind::Exact => match bound {
                Bound::Superset => {
                    self.phrase(&[*last], Some(&self.phrase(exact, within, bound)?), bound)
                }
                Bound::Subset => Ok(Vec::new()),
            },
            _ => {
                let words = phrase.iter().map(|it| word(&self.terms[*it]));
                documents(self.segment, &PhraseQuery::new(words.collect()), within)
            }
        }
    }

    /// Returns an upper bound of the number of documents that satisfy a node.
    fn estimate(&self, node: &Node) -> Result<u32> {
        let all = self.segment.max_doc();
        match node {
            Node::Phrase(phrase) => {
                let inverted = self.segment.inverted_index(FIELD)?;
                let mut exact = phrase
                    .iter()
                    .map(|it| &self.terms[*it])
                    .filter(|it| it.kind == TermKind::Exact);
                exact.try_fold(all, |least, term| Ok(least.min(inverted.doc_freq(&word(term))?)))
            }
            Node::All(nodes) => {
                nodes.iter().try_fold(all, |least, it| Ok(least.min(self.estimate(it)?)))
            }
            Node::Any(nodes) => {
                nodes.iter().try_fold(0, |sum, it| Ok(self.estimate(it)?.saturating_add(sum)))
            }
            Node::Not(_) => Ok(u32::MAX),
        }
    }
}

/// Returns the number of documents that have a term and are not `excluded`.
pub(super) fn frequency(segment: &SegmentReader, term: &Term, excluded: &[u32]) -> Result<u64> {
    let query = term_query(term);
    let removed =
        if excluded.is_empty() { 0 } else { documents(segment, &*query, Some(excluded))?.len() };
    Ok(u64::from(weight(segment, &*query)?.count(segment)?) - removed as u64)
}

fn documents(
    segment: &SegmentReader,
    query: &dyn Query,
    within: Option<&[u32]>,
) -> Result<Vec<u32>> {
    let (weight, mut found) = (weight(segment, query)?, Vec::new());
    if let Some(within) = within {
        let mut cursor = weight.scorer(segment, 1.0)?;
        found.extend(
            within.iter().filter(|it| {
                cursor.doc() == **it || cursor.doc() < **it && cursor.seek(**it) == **it
            }),
        );
    } else {
        weight.for_each_no_score(segment, &mut |block| found.extend_from_slice(block))?;
    }
    Ok(found)
}

fn weight(segment: &SegmentReader, query: &dyn Query) -> Result<Box<dyn Weight>> {
    query.weight(EnableScoring::disabled_from_schema(segment.schema()))
}

pub(super) fn word(term: &Term) -> tantivy::Term {
    tantivy::Term::from_field_text(FIELD, &term.word)
}

fn term_query(term: &Term) -> Box<dyn Query> {
    match term.kind {
        TermKind::Exact => Box::new(TermQuery::new(word(term), IndexRecordOption::Basic)),
        TermKind::Prefix => Box::new(FuzzyTermQuery::new_prefix(word(term), 0, false)),
        TermKind::Fuzzy(edits) => Box::new(FuzzyTermQuery::new(word(term), edits, true)),
    }
}
