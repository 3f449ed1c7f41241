//! Chooses the order in which the elements of a group run.
//!
//! The choice is greedy: among consecutive joins, the one with the fewest expected rows runs next. The store keeps no statistics, so a
//! pattern that has no bound variable is counted, but only as far as is necessary to find the smallest. A group is ordered when it first
//! runs, for the variables that are bound then. The order never affects the solutions.

use super::{Evaluator, Row};
use crate::Result;
use crate::algebra::{Element, Group, Kind, Operand, Slots};
use crate::limits::SAMPLE_ENTRIES_MAX;

/// The expected rows of a pattern that is larger than any sample.
const LARGE: usize = 16 * SAMPLE_ENTRIES_MAX;

/// The expected rows of a subquery. It is evaluated in full in any order, and its rows need no memory if it runs first.
const SUBQUERY_ROWS: usize = 64;

impl Evaluator<'_> {
    pub(super) fn order<'g>(&self, group: &'g Group, row: &Row) -> Result<&'g [usize]> {
        if let Some(order) = group.order.get() {
            return Ok(order);
        }
        let elements = &group.elements;
        let (mut filters, mut pending): (Vec<_>, Vec<_>) =
            (0..elements.len()).partition(|it| matches!(elements[*it].kind, Kind::Filter(_)));
        let mentioned = group.footprint.mentioned.iter().copied();
        let mut bound: Slots = mentioned.filter(|it| row.cells[*it].is_some()).collect();
        let filtered =
            filters.iter().flat_map(|it| &elements[*it].footprint.mentioned).copied().collect();
        let (mut order, mut certain) = (Vec::new(), Slots::new());
        while !pending.is_empty() {
            self.meter.check()?;
            // A filter runs as soon as no remaining element can change its variables.
            let open = pending.iter().take_while(|_| !filters.is_empty());
            let open: Slots = open
                .flat_map(|it| elements[*it].footprint.possible.difference(&certain))
                .copied()
                .collect();
            order.extend(filters.extract_if(.., |it| {
                let footprint = &elements[*it].footprint;
                !footprint.is_volatile && footprint.mentioned.is_disjoint(&open)
            }));
            let joins: Vec<_> =
                pending.iter().map(|it| &elements[*it]).take_while(|it| it.is_join()).collect();
            let next = pending.remove(self.smallest(&joins, &bound, &filtered)?);
            certain.extend(&elements[next].footprint.certain);
            bound.extend(&elements[next].footprint.possible);
            order.push(next);
        }
        order.extend(filters);
        Ok(group.order.get_or_init(|| order))
    }

    /// Returns the position of the join that should run next, or zero if there is no choice.
    fn smallest(&self, joins: &[&Element], bound: &Slots, filtered: &Slots) -> Result<usize> {
        let (mut limit, mut best) = (16, 0);
        while joins.len() > 1 && limit <= SAMPLE_ENTRIES_MAX {
            let mut costs = Vec::new();
            for element in joins {
                self.meter.check()?;
                let mut new = element.footprint.possible.difference(bound);
                let is_unfiltered = !new.clone().any(|it| filtered.contains(it));
                costs.push((self.rows(element, bound, limit), is_unfiltered, new.by_ref().count()));
            }
            best = (0..costs.len()).min_by_key(|it| costs[*it]).unwrap_or(0);
            if costs[best].0 < limit {
                break;
            }
            limit *= 16;
        }
        Ok(best)
    }

    /// Estimates the rows that an element returns for each input row. Samples end at `limit`.
    fn rows(&self, element: &Element, bound: &Slots, limit: usize) -> usize {
        let is_known = |operand: &Operand| operand.slot().is_none_or(|it| bound.contains(&it));
        let is_connected = !element.footprint.possible.is_disjoint(bound);
        let of_group = |group: &Group| {
            let joins = group.elements.iter().take_while(|it| it.is_join());
            joins.map(|it| self.rows(it, bound, limit)).min().unwrap_or(1)
        };
        match &element.kind {
            // A subject has few values for a predicate, whereas many subjects can share an object.
            Kind::Triple(scan, operands) => match operands.each_ref().map(is_known) {
                [true, _, true] if is_connected => 0,
                [true, true, false] if is_connected => 1,
                [false, true, true] if is_connected => 3,
                [true, false, false] if is_connected => 4,
                [false, false, true] if is_connected => 6,
                _ => self.count(scan, limit),
            },
            Kind::Path(pattern) => match pattern.ends.each_ref().map(is_known) {
                [true, true] => 1,
                [false, false] => LARGE,
                _ => 12,
            },
            Kind::Union(groups) => groups.iter().map(of_group).sum(),
            Kind::Graph(_, group) => of_group(group),
            _ if is_connected => 1,
            Kind::Values(_, table) => table.len().min(SAMPLE_ENTRIES_MAX - 1),
            Kind::Select(_, select) => select.limit.unwrap_or(LARGE).min(SUBQUERY_ROWS),
            _ => LARGE,
        }
    }
}
