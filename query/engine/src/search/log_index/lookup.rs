//! Narrows the scan of a log with an index.

use pyralog_sql::functions::Call;
use pyralog_values::Type;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use datafusion::catalog::Session;
use datafusion::common::{DFSchema, Result};
use datafusion::execution::memory_pool::MemoryLimit;
use datafusion::logical_expr::Expr;
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use pyralog_search::text::{Statistics, TextQuery};
use pyralog_search::{Effort, Method, Round};

use super::{IndexFiles, OpenIndex, OpenIndexes};
use crate::bounds::ScanBounds;
use crate::bridge::give_way;
use crate::derived::Span;
use crate::error::external;
use crate::limits::{COPY_CANDIDATES_MIN, OPEN_INDEX_BYTES_MAX, SPAN_RECORDS};
use crate::log::{Log, LogScanTask, PartitionRange, divide_ranges};
use crate::records::{Batch, Part, ScanTask};
use crate::scan::{Scan, picked_source};
use crate::schema::TableColumn;
use crate::search::nearest::{Nearest, RowCondition, Target, without_vector_casts};
use crate::search::settings::PlanSettings;
use crate::search::text::{StatisticsRequest, TextSearch};

/// A scan of a log that is being planned.
#[derive(Clone, Copy)]
pub(crate) struct ScanRequest<'a> {
    pub(crate) session: &'a dyn Session,
    /// All columns of the log.
    pub(crate) columns: &'a [TableColumn],
    pub(crate) schema: &'a DFSchema,
    pub(crate) filters: &'a [Expr],
    pub(crate) bounds: &'a ScanBounds,
}

/// An index that a scan has chosen.
struct ChosenIndex {
    log: Log,
    index: IndexFiles,
    open: OpenIndexes,
    open_bytes_max: usize,
}

enum Search {
    Text(TextQuery),
    Nearest(Box<NearestSearch>),
}

struct NearestSearch {
    target: Target,
    wanted: usize,
    effort: Effort,
    condition: RowCondition,
    /// The columns that the condition reads.
    columns: Vec<TableColumn>,
    bounds: ScanBounds,
}

/// A task that consults each file when it reaches its span, so that a `LIMIT` saves the others.
struct IndexedTask {
    /// The task that reads the same ranges without the index.
    plain: LogScanTask,
    shared: Arc<(ChosenIndex, Search)>,
}

/// Returns the tasks of a scan, or `None` if no index of the log serves its filters.
pub(crate) async fn indexed_tasks(
    log: &Log,
    request: ScanRequest<'_>,
) -> Result<Option<Vec<Arc<dyn ScanTask>>>> {
    let streams = request.session.config().target_partitions();
    if let Some((statistics, TextSearch { operand, query })) =
        StatisticsRequest::among(request.filters)
    {
        let is_suitable = |method| method == Method::Inverted(query.tokenizer());
        let Some(chosen) = request.choose(log, operand, is_suitable).await else { return Ok(None) };
        let (counted, rest) = chosen.statistics(&query).await;
        statistics.supply(counted);
        return Ok(Some(log.tasks_for(rest, streams)));
    }
    let Some(shared) = request.search(log).await.map(Arc::new) else { return Ok(None) };
    let ranges = log.ranges_within(request.bounds).await.map_err(external)?;
    let task = |pieces| -> Arc<dyn ScanTask> {
        Arc::new(IndexedTask { plain: log.task(pieces), shared: Arc::clone(&shared) })
    };
    Ok(Some(divide_ranges(ranges, streams).into_iter().map(task).collect()))
}

impl ScanRequest<'_> {
    async fn search(self, log: &Log) -> Option<(ChosenIndex, Search)> {
        let nearest = Nearest::of(self.filters);
        if let Some(ranked) = nearest.filter(|it| it.is_text())
            && let Some(found) = self.nearest(log, ranked).await
        {
            return Some(found);
        }
        for TextSearch { operand, query } in TextSearch::among(self.filters).collect::<Vec<_>>() {
            let is_suitable = |method| method == Method::Inverted(query.tokenizer());
            if let Some(chosen) = self.choose(log, operand, is_suitable).await {
                return Some((chosen, Search::Text(query)));
            }
        }
        self.nearest(log, nearest?).await
    }

    async fn nearest(self, log: &Log, nearest: &Nearest) -> Option<(ChosenIndex, Search)> {
        let operand = without_vector_casts(&nearest.operand).last()?;
        let chosen = self.choose(log, operand, |method| nearest.suits(method)).await?;
        let condition = nearest.condition(self.session, self.schema.as_arrow())?;
        let search = NearestSearch {
            target: nearest.target()?,
            wanted: nearest.wanted,
            effort: nearest.effort,
            columns: condition.columns.iter().map(|index| self.columns[*index].clone()).collect(),
            condition,
            bounds: self.bounds.clone(),
        };
        Some((chosen, Search::Nearest(Box::new(search))))
    }

    async fn choose(
        self,
        log: &Log,
        operand: &Expr,
        is_suitable: impl Fn(Method) -> bool,
    ) -> Option<ChosenIndex> {
        let (indexes, derived) = log.indexes.as_ref().zip(log.derived.as_ref())?;
        PlanSettings::of(self.session.config()).uses_indexes.then_some(())?;
        // The text of a mixed value has the same words.
        let operand = match Call::of(operand) {
            Some((call, [value]))
                if call.result == Type::Text
                    && matches!(call.types[0], Type::Mixed | Type::TimestampText)
                    && ["$cast", "$assign"].contains(&&*call.declaration.signature.name) =>
            {
                value
            }
            _ => operand,
        };
        let operand = self.session.create_physical_expr(operand.clone(), self.schema).ok()?;
        let source = picked_source(&operand, self.columns)?;
        let mut definitions = indexes.definitions.clone().await.into_iter();
        let index = IndexFiles::open(
            derived,
            definitions.find(|it| is_suitable(it.method) && it.covers(&source))?,
        );
        indexes.is_behind.fetch_or(!index.missing(&log.ranges()).is_empty(), Ordering::Relaxed);
        let open_bytes_max = match self.session.runtime_env().memory_pool.memory_limit() {
            MemoryLimit::Finite(bytes) => bytes.min(OPEN_INDEX_BYTES_MAX),
            _ => OPEN_INDEX_BYTES_MAX,
        };
        Some(ChosenIndex { log: log.clone(), index, open: indexes.open.clone(), open_bytes_max })
    }
}

impl ChosenIndex {
    fn read<T>(&self, span: Span, read: impl Fn(&Arc<OpenIndex>) -> Option<T>) -> Option<T> {
        let file = (&self.index.files.file(span), self.index.definition.method);
        self.open.read(file, self.open_bytes_max, read)
    }

    /// Returns the statistics of the records that files cover, and the ranges of the other records.
    async fn statistics(&self, query: &TextQuery) -> (Statistics, Vec<PartitionRange>) {
        let (mut total, mut rest) = (Statistics::default(), Vec::new());
        for range in self.log.ranges() {
            for (range, span) in self.index.cut(&range) {
                let counted = span.and_then(|span| {
                    let (all, wanted) = (rows(span, &span.range()), rows(span, &range));
                    let excluded: Vec<_> = (0..wanted.start).chain(wanted.end..all.end).collect();
                    self.read(span, |index| match &**index {
                        OpenIndex::Text(index) => index.statistics(query, &excluded).ok(),
                        OpenIndex::Vectors(_) => None,
                    })
                });
                match counted {
                    Some(counted) => total += &counted,
                    None => rest.push(range),
                }
                give_way().await;
            }
        }
        (total, rest)
    }

    /// Returns the rows of a span that a search must read, in ascending order, or `None` if it must read all of `range`.
    async fn candidates(
        &self,
        search: &Search,
        span: Span,
        range: &PartitionRange,
    ) -> Option<Vec<u32>> {
        let matching = |query| {
            self.read(span, |index| match &**index {
                OpenIndex::Text(index) => index.candidates(query).ok(),
                OpenIndex::Vectors(_) => None,
            })
        };
        let mut found = match search {
            Search::Text(query) => matching(query)?,
            Search::Nearest(search) => {
                match (self.nearest(search, span, range).await, &search.target) {
                    (None, Target::Text(scorer)) => matching(scorer.query())?,
                    (found, _) => found?,
                }
            }
        };
        let wanted = rows(span, range);
        found.retain(|row| wanted.contains(row));
        found.sort_unstable();
        Some(found)
    }

    /// Returns rows that include the nearest wanted ones of `range`.
    async fn nearest(
        &self,
        search: &NearestSearch,
        span: Span,
        range: &PartitionRange,
    ) -> Option<Vec<u32>> {
        let (index, included) =
            (self.read(span, |index| Some(Arc::clone(index)))?, rows(span, range));
        let mut round = Round::first(search.wanted, included.len())?;
        loop {
            let (count, is_included) = (round.count, |row| included.contains(&row));
            let (mut found, irregular) = match (&*index, &search.target) {
                (OpenIndex::Vectors(index), Target::Vector(query)) => (
                    index.search(query, count, search.effort, is_included),
                    index.irregular_rows().collect(),
                ),
                (OpenIndex::Text(index), Target::Text(scorer)) => {
                    (index.best(scorer, count, search.effort, is_included).ok()??, Vec::new())
                }
                _ => return None,
            };
            found.sort_unstable();
            let passed = self.count_passing(search, span, &found).await?;
            if passed >= search.wanted {
                return Some([found, irregular].concat());
            }
            round = round.next(passed).filter(|_| found.len() >= count)?;
        }
    }

    /// Returns the number of these rows of a span that satisfy the conditions of a search.
    async fn count_passing(
        &self,
        search: &NearestSearch,
        span: Span,
        rows: &[u32],
    ) -> Option<usize> {
        if search.condition.is_trivial() && search.bounds == ScanBounds::default() {
            return Some(rows.len());
        }
        let task = Arc::new(self.task(span, rows));
        let mut batches =
            Scan::read(&self.log.name, search.columns.clone(), search.bounds.clone(), task);
        let mut passed = 0;
        // The scan that replaces the search reports any failure.
        while let Some(batch) = batches.try_next().await.ok()? {
            passed += search.condition.count(&batch)?;
        }
        Some(passed)
    }

    /// Returns a task that reads these rows of a span.
    fn task(&self, span: Span, rows: &[u32]) -> LogScanTask {
        let (partition, offsets) = span.range().numbers();
        self.log
            .point_task(partition, rows.iter().map(|row| offsets.start + u64::from(*row)).collect())
    }
}

/// Returns the numbers that the file of a span gives to the offsets of a range within that span.
fn rows(span: Span, range: &PartitionRange) -> std::ops::Range<u32> {
    let (start, offsets) = (span.range().numbers().1.start, range.numbers().1);
    let row = |offset: u64| u32::try_from(offset - start).expect("a span of level 1 is small");
    row(offsets.start)..row(offsets.end)
}

impl IndexedTask {
    fn cut(&self) -> Vec<(PartitionRange, Option<Span>)> {
        self.plain.pieces.iter().flat_map(|piece| self.shared.0.index.cut(piece)).collect()
    }
}

/// Returns the parts that read the candidates of a range.
async fn narrow(
    shared: Arc<(ChosenIndex, Search)>,
    range: PartitionRange,
    span: Option<Span>,
) -> Vec<Part> {
    let (chosen, search) = &*shared;
    give_way().await;
    if let Some(span) = span
        && let Some(rows) = chosen.candidates(search, span, &range).await
    {
        if rows.is_empty() {
            return Vec::new();
        }
        let prefers_copy = rows.len() >= COPY_CANDIDATES_MIN && range.len() > SPAN_RECORDS;
        let copy = prefers_copy.then(|| chosen.log.task(vec![range.clone()]).parts().pop()?.copy);
        let copy = copy.flatten().filter(|it| it.piece == range);
        return vec![Part { copy, records: Box::new(chosen.task(span, &rows)) }];
    }
    let task = chosen.log.task(vec![range]);
    let parts = task.parts();
    if parts.is_empty() { vec![Part { copy: None, records: Box::new(task) }] } else { parts }
}

impl ScanTask for IndexedTask {
    fn start(&self) -> BoxStream<'static, Result<Batch>> {
        self.plain.start()
    }

    fn ranges(&self) -> Option<&LogScanTask> {
        Some(&self.plain)
    }

    fn part_stream(&self) -> Option<BoxStream<'static, Part>> {
        let shared = Arc::clone(&self.shared);
        let parts = stream::iter(self.cut())
            .then(move |(range, span)| narrow(Arc::clone(&shared), range, span));
        Some(parts.flat_map(stream::iter).boxed())
    }
}

impl fmt::Display for IndexedTask {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let indexed: u64 = self.cut().iter().filter(|it| it.1.is_some()).map(|it| it.0.len()).sum();
        write!(
            formatter,
            "{} ({indexed} in index {})",
            self.plain, self.shared.0.index.definition.name
        )
    }
}

impl fmt::Debug for IndexedTask {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}
