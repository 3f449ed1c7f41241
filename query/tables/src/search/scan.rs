//! Chooses a search index for the filters of a scan.

use datafusion::catalog::Session;
use datafusion::logical_expr::Expr;
use pyralog_engine::search::nearest::{Nearest, without_vector_casts};
use pyralog_engine::search::settings::PlanSettings;
use pyralog_engine::search::text::{StatisticsRequest, TextSearch};
use pyralog_search::Method;

use super::{IndexView, NearestSearch, SearchFiles};
use crate::catalog::SearchIndex;
use crate::cell::Bytes;
use crate::error::Result;
use crate::provider::TableScan;

/// The name of an index, and the keys of the rows that a scan must read.
type Candidates = Option<(String, Vec<Bytes>)>;

impl TableScan {
    /// Returns `None` if no search index narrows the scan.
    pub(crate) fn search(&self, session: &dyn Session, filters: &[Expr]) -> Result<Candidates> {
        if self.table.search_indexes.is_empty() || !PlanSettings::of(session.config()).uses_indexes
        {
            return Ok(None);
        }
        if let Some((request, search)) = StatisticsRequest::among(filters) {
            let Some((name, view)) = self.text_view(&search)? else { return Ok(None) };
            let Some(statistics) = view.statistics(&search.query)? else { return Ok(None) };
            request.supply(statistics);
            return Ok(Some((name, view.changed)));
        }
        let nearest = Nearest::of(filters);
        if let Some(ranked) = nearest.filter(|it| it.is_text())
            && let Some(found) = self.nearest(session, ranked)?
        {
            return Ok(Some(found));
        }
        for search in TextSearch::among(filters) {
            if let Some((name, view)) = self.text_view(&search)?
                && let Some(keys) = view.matching(&search.query)?
            {
                return Ok(Some((name, keys)));
            }
        }
        nearest.filter(|it| !it.is_text()).map_or(Ok(None), |it| self.nearest(session, it))
    }

    fn text_view(&self, search: &TextSearch<'_>) -> Result<Option<(String, IndexView)>> {
        let (slot, method) =
            (self.slot(search.operand), Method::Inverted(search.query.tokenizer()));
        let mut indexes = self.table.search_indexes.iter();
        let Some(index) = indexes.find(|it| Some(it.slot) == slot && it.method == method) else {
            return Ok(None);
        };
        Ok(self.view(index)?.map(|view| (index.name.clone(), view)))
    }

    fn view(&self, index: &SearchIndex) -> Result<Option<IndexView>> {
        SearchFiles::find(&self.database, &self.transaction, (&self.table, index))
    }

    fn nearest(&self, session: &dyn Session, nearest: &Nearest) -> Result<Candidates> {
        let all = self.output();
        let index = without_vector_casts(&nearest.operand).filter_map(|it| self.slot(it)).find_map(
            |slot| {
                self.table
                    .search_indexes
                    .iter()
                    .find(|it| it.slot == slot && nearest.suits(it.method))
            },
        );
        let (Some(index), Some(target), Some(condition)) =
            (index, nearest.target(), nearest.condition(session, &all.schema))
        else {
            return Ok(None);
        };
        let (Some(view), columns) = (self.view(index)?, all.project(&condition.columns)?) else {
            return Ok(None);
        };
        let search = NearestSearch {
            target,
            wanted: nearest.wanted,
            effort: nearest.effort,
            candidates_max: usize::MAX,
        };
        let count = |rows: &[Bytes]| condition.count(&columns.batch(&[], rows).ok()?);
        let keys = view.nearest(
            &self.transaction,
            &search,
            (!condition.is_trivial()).then_some(&count),
            None,
        )?;
        Ok(keys.map(|keys| (index.name.clone(), keys)))
    }
}
