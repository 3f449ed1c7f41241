//! Chooses a search index for the filters of a scan.

use datafusion::catalog::Session;
use datafusion::logical_expr::Expr;
use pyralog_engine::search::nearest::{Nearest, without_vector_cast};
use pyralog_engine::search::settings::SearchSettings;

use super::{IndexView, SearchFiles, VectorSearch};
use crate::catalog::SearchIndex;
use crate::cell::Bytes;
use crate::error::Result;
use crate::provider::TableScan;

/// The name of an index, and the keys of the rows that a scan must read.
type Candidates = Option<(String, Vec<Bytes>)>;

impl TableScan {
    /// Returns `None` if no search index narrows the scan.
    pub(crate) fn search(&self, session: &dyn Session, filters: &[Expr]) -> Result<Candidates> {
        if self.table.search_indexes.is_empty() || !SearchSettings::of(session.config()).uses_indexes {
            return Ok(None);
        }
        match (self.matching(filters)?, Nearest::of(filters)) {
            (None, Some(nearest)) => self.nearest(session, nearest),
            (matching, _) => Ok(matching),
        }
    }

    fn view(&self, index: &SearchIndex) -> Result<Option<IndexView>> {
        SearchFiles::find(&self.database, &self.transaction, (&self.table, index))
    }

    fn nearest(&self, session: &dyn Session, nearest: &Nearest) -> Result<Candidates> {
        let (operand, all) = (&nearest.operand, self.output());
        let index = [operand, without_vector_cast(operand)].into_iter().find_map(|it| self.table.vector_index(self.slot(it)?, nearest.metric));
        let (Some(index), Some(query), Some(condition)) = (index, nearest.query(), nearest.condition(session, &all.schema))
        else {
            return Ok(None);
        };
        let (Some(view), columns) = (self.view(index)?, all.project(&condition.columns)?) else { return Ok(None) };
        let search = VectorSearch {
            query: &query,
            wanted: nearest.wanted,
            ef_search: nearest.ef_search,
            count: &|rows| condition.count(&columns.batch(&[], rows).ok()?),
            candidates_max: usize::MAX,
        };
        Ok(view.nearest(&self.transaction, &search)?.map(|keys| (index.name.clone(), keys)))
    }
}
