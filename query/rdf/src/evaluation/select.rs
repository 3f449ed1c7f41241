//! Applies the solution modifiers: `ORDER BY`, the projection, `DISTINCT`, `OFFSET` and `LIMIT`.

use std::cmp::Ordering;

use super::{CellsVisitor, Context, Evaluator, Receiver, Row};
use crate::Result;
use crate::algebra::{GRAPH_SLOT, Select};
use crate::budget::{Charge, until};
use crate::term::{RowSet, Term};
use crate::value::Typed;

/// Rows beyond twice its limit that a sort collects before it discards the surplus.
const SORT_SURPLUS_ROWS: usize = 256;

struct SortedRow {
    keys: Vec<Option<Typed>>,
    cells: Vec<Option<Term>>,
    _charge: Charge,
}

impl Evaluator<'_> {
    /// Visits the projected solutions of a query.
    pub(crate) fn select(&self, select: &Select, visit: CellsVisitor<'_>) -> Result<()> {
        let mut start = vec![None; select.width];
        start[GRAPH_SLOT] = Some(Term::default());
        self.subquery(select, &start, visit)
    }

    /// Visits the projected solutions, given the active graph and the substituted values.
    pub(super) fn subquery(
        &self,
        select: &Select,
        start: &[Option<Term>],
        visit: CellsVisitor<'_>,
    ) -> Result<()> {
        if select.limit == Some(0) {
            return Ok(());
        }
        let end = select.limit.map_or(usize::MAX, |it| it.saturating_add(select.offset));
        let (mut seen, mut count) = (RowSet::new(self.meter), 0);
        let run = |stop: &dyn Fn() -> Result<()>| {
            let mut emit = |cells: &[Option<Term>]| {
                self.meter.check()?;
                if select.is_distinct && !seen.add(cells)?.1 {
                    return Ok(());
                }
                count += 1;
                if count > select.offset {
                    visit(cells)?;
                }
                if count == end { stop() } else { Ok(()) }
            };
            if select.order.is_empty() {
                return self
                    .solutions(select, start, &mut |row| emit(&row.project(&select.projection)));
            }
            self.sorted(select, start, end)?.iter().try_for_each(|row| emit(&row.cells))
        };
        until(run).map(drop)
    }

    fn solutions(&self, select: &Select, start: &[Option<Term>], out: Receiver<'_>) -> Result<()> {
        let context = Context { substituted: start, is_repeated: false };
        let mut tail = |row: &mut Row| self.group(&select.tail, row, context, out);
        match &select.grouping {
            Some(grouping) => self.aggregate((&select.pattern, grouping), context, &mut tail),
            None => self.group(&select.pattern, &mut Row::new(start.to_vec()), context, &mut tail),
        }
    }

    /// Returns the solutions in order. It may omit those after the first `count` distinct ones, and so needs memory only for these.
    fn sorted(
        &self,
        select: &Select,
        start: &[Option<Term>],
        count: usize,
    ) -> Result<Vec<SortedRow>> {
        let compare = |a: &[Option<Typed>], b: &[Option<Typed>]| {
            let mut orders = select.order.iter().zip(a.iter().zip(b)).map(|(key, pair)| {
                let order = match pair {
                    (Some(a), Some(b)) => a.sort_order(b),
                    (a, b) => a.is_some().cmp(&b.is_some()),
                };
                if key.is_descending { order.reverse() } else { order }
            });
            orders.find(|it| it.is_ne()).unwrap_or(Ordering::Equal)
        };
        let (mut rows, mut is_full) = (Vec::<SortedRow>::new(), false);
        self.solutions(select, start, &mut |row| {
            let (mut keys, charge) = (Vec::with_capacity(select.order.len()), self.meter.charge());
            for key in &select.order {
                let value = self.typed(&key.expression, row)?;
                charge.add(size_of_val(&value) + value.as_ref().map_or(0, Typed::bytes))?;
                keys.push(value);
            }
            if is_full && compare(&keys, &rows[count - 1].keys).is_ge() {
                return Ok(());
            }
            let cells = row.project(&select.projection);
            charge.add_cells(&cells)?;
            charge.add(2 * size_of::<SortedRow>())?;
            rows.push(SortedRow { keys, cells, _charge: charge });
            if rows.len() / 2 >= count.saturating_add(SORT_SURPLUS_ROWS) {
                rows.sort_by(|a, b| compare(&a.keys, &b.keys));
                if select.is_distinct {
                    let mut seen = hashbrown::HashSet::new();
                    rows.retain(|it| seen.insert(it.cells.clone()));
                }
                rows.truncate(count);
                is_full = rows.len() == count;
            }
            Ok(())
        })?;
        rows.sort_by(|a, b| compare(&a.keys, &b.keys));
        Ok(rows)
    }
}
