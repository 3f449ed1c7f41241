//! Finds the rows that a search must read.

use std::sync::Arc;

use pyralog_engine::search::nearest::Target;
use pyralog_search::text::{Statistics, TextQuery};
use pyralog_search::{Effort, Round};

use super::content::{Content, IndexedColumn};
use crate::cell::Bytes;
use crate::derived::rows_of;
use crate::error::Result;
use crate::limits::{SEARCH_CHANGES_MIN, SEARCH_MATCHES_DIVISOR};
use crate::rows::batches;
use crate::storage::Transaction;

/// A search index as one transaction sees it.
pub(crate) struct IndexView {
    content: Arc<Content>,
    /// The keys of the rows that the index does not cover, in order.
    pub(crate) changed: Vec<Bytes>,
    /// The outdated rows of the index, in order.
    masked: Vec<u32>,
}

/// A search for the rows that are nearest to a vector, or most relevant to a text.
pub(crate) struct NearestSearch {
    pub(crate) target: Target,
    pub(crate) wanted: usize,
    pub(crate) effort: Effort,
    /// The number of candidates above which the search is abandoned.
    pub(crate) candidates_max: usize,
}

/// Counts the rows that satisfy a query's condition, or returns `None` if that fails.
pub(crate) type RowCounter<'a> = &'a dyn Fn(&[Bytes]) -> Option<usize>;

/// The first round of a vector search, which has run before the statement had its snapshot.
///
/// The content of an index is immutable, so the result holds for each snapshot in which none of these rows has changed.
pub struct EarlySearch {
    content: Arc<Content>,
    rows: Vec<u32>,
}

impl IndexView {
    pub(super) fn new(content: Arc<Content>, mut changed: Vec<Bytes>) -> Self {
        changed.sort_unstable();
        changed.dedup();
        let mut masked: Vec<_> =
            changed.iter().filter_map(|it| content.numbers.get(it).copied()).collect();
        masked.sort_unstable();
        Self { content, changed, masked }
    }

    fn is_current(&self, row: u32) -> bool {
        !self.content.keys[row as usize].is_empty() && self.masked.binary_search(&row).is_err()
    }

    fn keys(&self, rows: impl IntoIterator<Item = u32>) -> Vec<Bytes> {
        let current = rows.into_iter().filter(|row| self.is_current(*row));
        current.map(|row| self.content.keys[row as usize].clone()).collect()
    }

    /// Returns the keys of all rows that may match, or `None` if reading the whole table is faster.
    pub(crate) fn matching(&self, query: &TextQuery) -> Result<Option<Vec<Bytes>>> {
        let IndexedColumn::Text(index, _) = &self.content.column else { return Ok(None) };
        let rows = index.candidates(query)?;
        let is_selective =
            rows.len() <= self.content.rows() / SEARCH_MATCHES_DIVISOR + SEARCH_CHANGES_MIN;
        Ok(is_selective.then(|| [self.keys(rows), self.changed.clone()].concat()))
    }

    /// Returns the statistics of the rows that have not changed.
    pub(crate) fn statistics(&self, query: &TextQuery) -> Result<Option<Statistics>> {
        let IndexedColumn::Text(index, _) = &self.content.column else { return Ok(None) };
        Ok(Some(index.statistics(query, &self.masked)?))
    }

    fn first_round(&self, search: &NearestSearch) -> Option<Round> {
        Round::first(search.wanted, self.content.rows())
            .filter(|it| it.count <= search.candidates_max)
    }

    fn candidates(&self, search: &NearestSearch, round: Round) -> Result<Option<Vec<u32>>> {
        let is_current = |row| self.is_current(row);
        Ok(match (&self.content.column, &search.target) {
            (IndexedColumn::Vectors(index), Target::Vector(query)) => {
                Some(index.search(query, round.count, search.effort, is_current))
            }
            (IndexedColumn::Text(index, _), Target::Text(scorer)) => {
                index.best(scorer, round.count, search.effort, is_current)?
            }
            _ => None,
        })
    }

    /// Runs the first round of [`Self::nearest`].
    pub(crate) fn search_early(&self, search: &NearestSearch) -> Option<EarlySearch> {
        let rows = self.candidates(search, self.first_round(search)?).ok()??;
        Some(EarlySearch { content: Arc::clone(&self.content), rows })
    }

    /// Returns the keys of rows that probably include the wanted ones, or `None` if the query must read the whole table. `count` is
    /// `None` if the query has no condition.
    pub(crate) fn nearest(
        &self,
        view: &Transaction,
        search: &NearestSearch,
        count: Option<RowCounter<'_>>,
        early: Option<&EarlySearch>,
    ) -> Result<Option<Vec<Bytes>>> {
        let mut early = early.filter(|it| {
            Arc::ptr_eq(&it.content, &self.content)
                && it.rows.iter().all(|row| self.is_current(*row))
        });
        let mut next = self.first_round(search);
        while let Some(round) = next.filter(|it| it.count <= search.candidates_max) {
            let rows = early
                .take()
                .map_or_else(|| self.candidates(search, round), |it| Ok(Some(it.rows.clone())));
            let Some(keys) = rows?.map(|it| self.keys(it)) else { break };
            let mut passed = if count.is_some() { 0 } else { keys.len() };
            if let Some(count) = count {
                for batch in batches(rows_of(view, keys.clone())) {
                    let Some(count) = count(&batch?.1) else { return Ok(None) };
                    passed += count;
                }
            }
            if passed >= search.wanted {
                let irregular = match &self.content.column {
                    IndexedColumn::Vectors(index) => self.keys(index.irregular_rows()),
                    IndexedColumn::Text(..) => Vec::new(),
                };
                return Ok(Some([keys, irregular, self.changed.clone()].concat()));
            }
            next = round.next(passed).filter(|_| keys.len() >= round.count);
        }
        Ok(None)
    }
}
