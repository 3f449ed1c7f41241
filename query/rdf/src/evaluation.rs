//! Evaluates graph patterns.
//!
//! An operator receives a row, and calls its receiver once for each of its solutions that is compatible with that row, merged into it.
//! A group is therefore a series of nested loops over indexes, needs no memory, and stops as soon as `LIMIT` is reached.
//!
//! The standard evaluates each group on its own, and joins afterwards. Both orders agree, except for a variable that `FILTER`, `BIND`,
//! `OPTIONAL` or `MINUS` uses while the group may not have bound it. A group hides such variables, and joins them at its end.

mod aggregate;
mod expression;
pub(crate) mod function;
mod order;
mod path;
mod regex;
mod select;
pub(crate) mod table;

use std::rc::Rc;

use oxiri::Iri;

use crate::algebra::{
    Element, Expression, GRAPH_SLOT, Group, Kind, Materialized, Operand, Scan, Slot,
};
use crate::budget::{Meter, until, with_stack};
use crate::dataset::{Dataset, pattern_of};
use crate::term::Term;
use crate::{Error, Result};
use table::Table;

/// The lookups after which a scan first considers a hash table. Fewer take less than a millisecond.
const LOOKUPS_BEFORE_HASHING: usize = 256;

/// The entries that can be read in sequence and hashed in the time of one lookup.
const ENTRIES_PER_LOOKUP: usize = 8;

pub(crate) struct Evaluator<'a> {
    pub(crate) dataset: Dataset<'a>,
    meter: &'a Rc<Meter>,
    base: Option<&'a Iri<String>>,
    regexes: regex::RegexCache,
}

/// A solution under construction.
struct Row {
    cells: Vec<Option<Term>>,
    /// The slots that have been bound, in order, so that they can be unbound again.
    trail: Vec<Slot>,
    /// The identity of the solution, for `BNODE`.
    serial: u64,
}

#[derive(Clone, Copy)]
struct Context<'c> {
    /// The values that an enclosing `EXISTS` has substituted for variables. They are never hidden.
    substituted: &'c [Option<Term>],
    /// Whether the operator may run more than once.
    is_repeated: bool,
}

type Receiver<'r> = &'r mut dyn FnMut(&mut Row) -> Result<()>;

pub(crate) type CellsVisitor<'r> = &'r mut dyn FnMut(&[Option<Term>]) -> Result<()>;

impl Row {
    fn new(cells: Vec<Option<Term>>) -> Self {
        Self { cells, trail: Vec::new(), serial: 0 }
    }

    /// Calls `out` with further bindings, if they are compatible with the row. The row is unchanged afterwards.
    fn with<'t>(
        &mut self,
        bindings: impl IntoIterator<Item = (Slot, &'t Term)>,
        out: Receiver<'_>,
    ) -> Result<()> {
        let start = self.trail.len();
        let is_compatible = bindings.into_iter().all(|(slot, term)| match &mut self.cells[slot] {
            Some(bound) => bound == term,
            cell => {
                *cell = Some(term.clone());
                self.trail.push(slot);
                true
            }
        });
        let result = if is_compatible { out(self) } else { Ok(()) };
        for slot in self.trail.drain(start..) {
            self.cells[slot] = None;
        }
        result
    }

    fn with_cells(
        &mut self,
        slots: &[Slot],
        cells: &[Option<Term>],
        out: Receiver<'_>,
    ) -> Result<()> {
        self.with(slots.iter().zip(cells).filter_map(|(slot, it)| Some((*slot, it.as_ref()?))), out)
    }

    fn project(&self, slots: &[Slot]) -> Vec<Option<Term>> {
        slots.iter().map(|it| self.cells[*it].clone()).collect()
    }

    fn join(&mut self, slots: &[Slot], table: &Table, out: Receiver<'_>) -> Result<()> {
        table.probe(&self.project(slots), &mut |cells| self.with_cells(slots, cells, out))
    }
}

impl Context<'_> {
    fn repeated(self) -> Self {
        Self { is_repeated: true, ..self }
    }
}

impl<'a> Evaluator<'a> {
    pub(crate) fn new(dataset: Dataset<'a>, base: Option<&'a Iri<String>>) -> Self {
        Self { meter: dataset.meter, dataset, base, regexes: regex::RegexCache::default() }
    }

    fn group(
        &self,
        group: &Group,
        row: &mut Row,
        context: Context<'_>,
        out: Receiver<'_>,
    ) -> Result<()> {
        let hidden = group.hidden.iter().filter(|it| context.substituted[**it].is_none());
        let hidden: Vec<_> = hidden.filter_map(|it| Some((*it, row.cells[*it].take()?))).collect();
        row.serial = self.meter.next_serial();
        let result = self.order(group, row).and_then(|order| {
            let mut out = |row: &mut Row| row.with(hidden.iter().map(|it| (it.0, &it.1)), out);
            self.steps((&group.elements, order), row, context, &mut out)
        });
        for (slot, term) in hidden {
            row.cells[slot] = Some(term);
        }
        result
    }

    /// Runs the elements at these positions as nested loops.
    fn steps(
        &self,
        (elements, order): (&[Element], &[usize]),
        row: &mut Row,
        context: Context<'_>,
        out: Receiver<'_>,
    ) -> Result<()> {
        let Some((first, rest)) = order.split_first() else { return out(row) };
        let element = &elements[*first];
        let is_scalar = matches!(element.kind, Kind::Bind(..) | Kind::Filter(_));
        let mut next = |row: &mut Row| {
            if is_scalar {
                return self.steps((elements, rest), row, context, out);
            }
            row.serial = self.meter.next_serial();
            self.steps((elements, rest), row, context.repeated(), out)
        };
        self.meter.check()?;
        with_stack(|| self.element(element, row, context, &mut next))
    }

    fn element(
        &self,
        element: &Element,
        row: &mut Row,
        context: Context<'_>,
        out: Receiver<'_>,
    ) -> Result<()> {
        let is_materialized = context.is_repeated && is_evaluated_once(element, row, context);
        let needs_graph = match element.kind {
            Kind::Triple(..) | Kind::Values(..) | Kind::Graph(..) => false,
            Kind::Union(_) => is_materialized,
            Kind::Bind(..) | Kind::Filter(_) => {
                element.footprint.has_exists || element.footprint.is_volatile
            }
            Kind::Path(_) | Kind::Select(..) | Kind::Optional(..) | Kind::Minus(_) => true,
        };
        if needs_graph && row.cells[GRAPH_SLOT].is_none() {
            self.each_graph(row, &mut |row| self.element(element, row, context, out))
        } else if is_materialized {
            let (slots, table) = self.materialize(element, row, context)?;
            row.join(&slots, &table, out)
        } else {
            self.execute(element, row, context, out)
        }
    }

    fn execute(
        &self,
        element: &Element,
        row: &mut Row,
        context: Context<'_>,
        out: Receiver<'_>,
    ) -> Result<()> {
        match &element.kind {
            Kind::Triple(scan, operands) => {
                let [s, p, o] = operands.each_ref().map(|it| it.value(&row.cells).cloned());
                let wanted = [s, p, o, row.cells[GRAPH_SLOT].clone()];
                let [s, p, o] = operands.each_ref().map(Operand::slot);
                self.lookup(scan, &wanted, &mut |cells| {
                    let pairs = [s, p, o, Some(GRAPH_SLOT)].into_iter().zip(cells);
                    row.with(pairs.filter_map(|(slot, it)| slot.zip(it.as_ref())), out)
                })
            }
            Kind::Path(pattern) => self.path(pattern, row, context, out),
            Kind::Union(groups) => {
                groups.iter().try_for_each(|it| self.group(it, row, context, out))
            }
            Kind::Graph(name, group) => self.graph((name, group), row, context, out),
            Kind::Values(slots, table) => row.join(slots, table, out),
            Kind::Select(slots, select) => {
                let mut start = vec![None; select.width];
                start[GRAPH_SLOT].clone_from(&row.cells[GRAPH_SLOT]);
                for (outer, inner) in slots.iter().zip(&select.projection) {
                    start[*inner].clone_from(&context.substituted[*outer]);
                }
                self.subquery(select, &start, &mut |cells| row.with_cells(slots, cells, out))
            }
            Kind::Optional(right, conditions) => {
                self.optional((right, conditions), row, context, out)
            }
            Kind::Minus(right) => {
                if self.is_removed(right, row, context)? {
                    Ok(())
                } else {
                    out(row)
                }
            }
            Kind::Bind(slot, expression) => {
                let (value, charge) = (self.term(expression, row)?, self.meter.charge());
                charge.add(value.as_ref().map_or(0, Term::bytes))?;
                row.with(value.as_ref().map(|it| (*slot, it)), out)
            }
            Kind::Filter(condition) => {
                if self.holds(condition, row)? {
                    out(row)
                } else {
                    Ok(())
                }
            }
        }
    }

    fn graph(
        &self,
        (name, group): (&Operand, &Group),
        row: &mut Row,
        context: Context<'_>,
        out: Receiver<'_>,
    ) -> Result<()> {
        let given = name.value(&row.cells).cloned();
        let outer = std::mem::replace(&mut row.cells[GRAPH_SLOT], given);
        let mut leave = |row: &mut Row| {
            let graph = std::mem::replace(&mut row.cells[GRAPH_SLOT], outer.clone());
            let result = row.with(name.slot().zip(graph.as_ref()), out);
            row.cells[GRAPH_SLOT] = graph;
            result
        };
        let result = self.group(group, row, context, &mut |row| match &row.cells[GRAPH_SLOT] {
            None => self.each_graph(row, &mut leave),
            Some(_) if group.footprint.has_triple => leave(row),
            Some(graph) if self.dataset.has_named_graph(graph)? => leave(row),
            Some(_) => Ok(()),
        });
        row.cells[GRAPH_SLOT] = outer;
        result
    }

    fn each_graph(&self, row: &mut Row, out: Receiver<'_>) -> Result<()> {
        self.dataset.named_graphs()?.items.iter().try_for_each(|graph| {
            self.meter.check()?;
            row.with([(GRAPH_SLOT, graph)], out)
        })
    }

    fn optional(
        &self,
        (right, conditions): (&Element, &[Expression]),
        row: &mut Row,
        context: Context<'_>,
        out: Receiver<'_>,
    ) -> Result<()> {
        let mut has_match = false;
        self.element(right, row, context, &mut |row| {
            for condition in conditions {
                if !self.holds(condition, row)? {
                    return Ok(());
                }
            }
            has_match = true;
            out(row)
        })?;
        if has_match { Ok(()) } else { out(row) }
    }

    /// Returns whether the right side of `MINUS` has a solution that is compatible with a row, and shares a variable with it.
    fn is_removed(&self, right: &Element, row: &mut Row, context: Context<'_>) -> Result<bool> {
        let is_bound = |slot: &Slot| row.cells[*slot].is_some();
        if !right.footprint.possible.iter().any(is_bound) {
            return Ok(false);
        }
        if right.footprint.certain.iter().any(is_bound) {
            return until(|stop| self.element(right, row, context, &mut |_| stop()));
        }
        let (slots, table) = self.materialize(right, row, context)?;
        let left = row.project(&slots);
        until(|stop| {
            table.probe(&left, &mut |cells| {
                let is_shared = left.iter().zip(cells).any(|(a, b)| a.is_some() && b.is_some());
                if is_shared { stop() } else { Ok(()) }
            })
        })
    }

    /// Returns all solutions of an element in the active graph, and the slots of their columns.
    fn materialize(
        &self,
        element: &Element,
        row: &Row,
        context: Context<'_>,
    ) -> Result<(Vec<Slot>, Rc<Table>)> {
        let slots: Vec<_> = element.footprint.possible.iter().copied().collect();
        let graph = &row.cells[GRAPH_SLOT];
        let substituted = element.footprint.mentioned.iter().map(|it| &context.substituted[*it]);
        if let Some(known) = element.solutions.borrow().get(graph)
            && known.substituted.iter().eq(substituted.clone())
        {
            return Ok((slots, Rc::clone(&known.table)));
        }
        element.solutions.borrow_mut().remove(graph);
        let mut table = Table::new(slots.len(), self.meter);
        let mut start = Row::new(context.substituted.to_vec());
        start.cells[GRAPH_SLOT].clone_from(graph);
        let once = Context { is_repeated: false, ..context };
        self.execute(element, &mut start, once, &mut |row| table.push(&row.project(&slots)))?;
        let table = Rc::new(table);
        let known =
            Materialized { substituted: substituted.cloned().collect(), table: Rc::clone(&table) };
        element.solutions.borrow_mut().insert(graph.clone(), known);
        Ok((slots, table))
    }

    /// Visits the quads that have the wanted subject, predicate, object and graph. The cells of wanted terms may be empty.
    ///
    /// Sizes are unknown in advance, so a join begins with index lookups. It switches to a hash table when it has spent as much time on
    /// them as reading all matches of the constants would take. It thus costs only a few times as much as the better method.
    fn lookup(
        &self,
        scan: &Scan,
        wanted: &[Option<Term>; 4],
        visit: CellsVisitor<'_>,
    ) -> Result<()> {
        let lookups = scan.lookups.replace(scan.lookups.get() + 1);
        if lookups >= LOOKUPS_BEFORE_HASHING
            && lookups.is_power_of_two()
            && scan.table.get().is_none()
            && !self.dataset.is_in_memory(scan.constants.each_ref().map(Option::as_ref))
        {
            let limit = lookups * ENTRIES_PER_LOOKUP;
            if self.meter.has_spare_memory() && self.count(scan, limit) < limit {
                self.hash(scan, wanted[3].as_ref())?;
            }
        }
        match scan.table.get() {
            Some(table) => table.probe(wanted, visit),
            None => self.read(wanted, visit),
        }
    }

    /// Builds the table of a scan, if it fits. A scan reads either only the default graph or only named graphs.
    fn hash(&self, scan: &Scan, graph: Option<&Term>) -> Result<()> {
        let ([s, p, o], mut table) = (scan.constants.clone(), Table::new(4, self.meter));
        let all = [s, p, o, graph.filter(|it| it.text().is_empty()).cloned()];
        let read = self.read(&all, &mut |cells| {
            if self.meter.has_spare_memory() { table.push(cells) } else { Err(Error::Memory) }
        });
        match read {
            Ok(()) => drop(scan.table.set(table)),
            Err(Error::Memory) => {}
            Err(other) => return Err(other),
        }
        Ok(())
    }

    fn read(&self, wanted: &[Option<Term>; 4], visit: CellsVisitor<'_>) -> Result<()> {
        let [s, p, o, g] = wanted.each_ref().map(Option::as_ref);
        self.dataset.triples([s, p, o], g, &mut |[subject, predicate, object, datatype, graph]| {
            visit(&[
                s.is_none().then(|| Term::resource(subject)),
                p.is_none().then(|| Term::resource(predicate)),
                o.is_none().then(|| Term::new(object, datatype)),
                g.is_none().then(|| Term::resource(graph)),
            ])
        })
    }

    /// Returns the number of stored quads that have the constants of a scan, up to `limit`.
    fn count(&self, scan: &Scan, limit: usize) -> usize {
        let (count, earlier_limit) = scan.sample.get();
        if count == earlier_limit && earlier_limit < limit {
            let pattern = pattern_of(scan.constants.each_ref().map(Option::as_ref));
            scan.sample.set((self.dataset.store.count(pattern, limit), limit));
        }
        scan.sample.get().0.min(limit)
    }
}

/// Returns whether an element must not, or should not, be evaluated again for each row that it is joined with.
fn is_evaluated_once(element: &Element, row: &Row, context: Context<'_>) -> bool {
    let groups = match &element.kind {
        Kind::Select(..) => return true,
        Kind::Union(groups) => &groups[..],
        Kind::Graph(_, group) => std::slice::from_ref(&**group),
        _ => return false,
    };
    let is_bound = |slot: &Slot| row.cells[*slot].is_some();
    let hides_all_join_keys = |group: &Group| {
        group.hidden.iter().any(|it| is_bound(it) && context.substituted[*it].is_none())
            && !group.footprint.possible.difference(&group.hidden).any(is_bound)
    };
    element.footprint.is_volatile || groups.iter().any(hides_all_join_keys)
}
