//! Counts the matches of a chain of relationships without listing them.
//!
//! The number of ways to finish a chain depends only on the node at which it continues, so it is computed once for each node.
//! That number is too high if some of these ways repeat a relationship of the partial match. It is then corrected for the last
//! relationship of the chain, and not used for the others. Counting the paths of two or three relationships in one direction
//! therefore visits each relationship of the graph only a few times.

use super::Context;
use super::matching::{TrailEdge, Walk};
use crate::error::{Error, Result};
use crate::id_map::IdMap;
use crate::plan::{Expand, Slot};
use crate::store::{Edge, Hop};
use crate::syntax::Direction;

/// The memory of a remembered count.
const ENTRY_BYTES: usize = 64;

const FILTER_ENTRIES: usize = 2048;

impl TrailEdge {
    /// Returns whether an expansion from `node` in `direction` could follow this relationship.
    fn may_leave(&self, node: i64, direction: Direction) -> bool {
        let allows = |other| direction == other || [direction, other].contains(&Direction::Either);
        node == self.from && allows(self.direction)
            || node == self.hop.node && allows(self.direction.reversed())
    }
}

impl Context<'_> {
    /// Returns the number of ways to finish a match with a chain of expansions.
    pub(super) fn count_tail(&self, tail: &[Expand], walk: &mut Walk<'_>) -> Result<i64> {
        tail.first().map_or(Ok(1), |first| self.count(tail, walk.node(first.from)?, walk))
    }

    fn count(&self, tail: &[Expand], node: i64, walk: &mut Walk<'_>) -> Result<i64> {
        let may_repeat = |expand: &Expand, node| {
            walk.trail.iter().any(|it| it.may_leave(node, expand.direction))
        };
        match tail {
            [] => Ok(1),
            _ if walk.trail.is_empty() => self.remembered(tail, node, walk),
            [last] => Ok(self.remembered(tail, node, walk)? - self.count_used(last, node, walk)?),
            [first, second]
                if !may_repeat(first, node)
                    && !self.hops(first, node)?.iter().any(|it| may_repeat(second, it.node)) =>
            {
                self.remembered(tail, node, walk)
            }
            _ => self.enumerate(tail, node, walk),
        }
    }

    /// Counts the relationships of the partial match that an expansion from `node` would follow.
    fn count_used(&self, expand: &Expand, node: i64, walk: &mut Walk<'_>) -> Result<i64> {
        let mut count = 0;
        for used in walk.trail.iter().filter(|it| it.may_leave(node, expand.direction)) {
            let Edge { kind, source, target, .. } = self.reader.edge(used.hop.edge)?;
            let hop = Hop { node: if source == node { target } else { source }, ..used.hop };
            let has_direction = match expand.direction {
                Direction::Outgoing => source == node,
                Direction::Incoming => target == node,
                Direction::Either => true,
            };
            count += i64::from(
                has_direction
                    && (expand.kinds.is_empty() || expand.kinds.contains(&kind))
                    && self.reader.has_labels(hop.node, &expand.labels)?
                    && self.accepts(expand, hop, walk.row)?,
            );
        }
        Ok(count)
    }

    /// Counts as if the match had no relationships yet.
    fn remembered(&self, tail: &[Expand], node: i64, walk: &mut Walk<'_>) -> Result<i64> {
        let used = std::mem::take(&mut walk.trail);
        let count = self.with_counts(tail[0].edge, |known| {
            self.remember(known, node, || self.enumerate(tail, node, walk))
        });
        walk.trail = used;
        count
    }

    fn enumerate(&self, tail: &[Expand], from: i64, walk: &mut Walk<'_>) -> Result<i64> {
        let [first, rest @ ..] = tail else { return Ok(1) };
        let hops = self.reader.hops(from, first.direction, &first.kinds, &first.labels)?;
        if rest.is_empty() && first.conditions.is_empty() && walk.trail.is_empty() {
            return hops.len().try_into().map_err(|_| Error::overflow());
        }
        self.budget().spend(hops.len())?;
        let returning =
            if walk.trail.is_empty() { self.returning(tail, from, &hops)? } else { None };
        let Some(returning) = returning else {
            return sum(hops.iter().map(|&hop| self.count_after(tail, from, hop, walk)));
        };
        // These counts are those after the arrival at a node, so they include its conditions.
        self.with_counts(first.to, |known| {
            // A loop that only reads lets the CPU wait for many counts at once.
            let ready =
                hops.iter().try_fold(0_i64, |total, it| total.checked_add(known.get(it.node)?));
            let mut compute = |&hop: &Hop| {
                self.remember(known, hop.node, || {
                    let is_accepted = self.accepts(first, hop, walk.row)?;
                    if is_accepted { self.enumerate(rest, hop.node, walk) } else { Ok(0) }
                })
            };
            let mut total = ready.map_or_else(|| sum(hops.iter().map(&mut compute)), Ok)?;
            for &hop in hops.iter() {
                if hop.node == from || returning.binary_search(&hop.node).is_ok() {
                    let assumed = known.get(hop.node).unwrap_or(0);
                    total -= assumed - self.count_after(tail, from, hop, walk)?;
                }
            }
            Ok(total)
        })
    }

    /// Counts the ways to finish a chain that begin with one relationship.
    fn count_after(
        &self,
        tail: &[Expand],
        from: i64,
        hop: Hop,
        walk: &mut Walk<'_>,
    ) -> Result<i64> {
        if walk.has_used(hop) || !self.accepts(&tail[0], hop, walk.row)? {
            return Ok(0);
        }
        walk.trail.push(TrailEdge { from, hop, direction: tail[0].direction });
        let count = self.count(&tail[1..], hop.node, walk);
        walk.trail.pop();
        count
    }

    /// Returns sorted nodes that include the neighbors from which the second relationship of a chain can return to `from`. After any
    /// other neighbor, the count does not depend on the first relationship. Returns `None` for a chain for which that does not hold.
    fn returning(&self, tail: &[Expand], from: i64, hops: &[Hop]) -> Result<Option<Vec<i64>>> {
        let direction = tail[0].direction;
        let is_one_way =
            direction != Direction::Either && tail.iter().all(|it| it.direction == direction);
        Ok(match tail {
            _ if tail[0].tests_edge => None,
            [_] => Some(Vec::new()),
            [_, _] if is_one_way => Some(Vec::new()),
            [_, second, _] if is_one_way => {
                // A filter on the low bits of ids drops most other nodes, which spares the sort and the searches.
                let mut may_be_neighbor = [false; FILTER_ENTRIES];
                for hop in hops {
                    may_be_neighbor[filter_entry(hop.node)] = true;
                }
                let back = self.reader.hops(from, direction.reversed(), &second.kinds, &[])?;
                let nodes = back.iter().map(|it| it.node);
                let mut nodes: Vec<_> =
                    nodes.filter(|it| may_be_neighbor[filter_entry(*it)]).collect();
                nodes.sort_unstable();
                Some(nodes)
            }
            _ => None,
        })
    }

    /// Lends `work` the counts of a slot. The rest of the chain uses other slots meanwhile.
    fn with_counts(&self, slot: Slot, work: impl FnOnce(&mut IdMap) -> Result<i64>) -> Result<i64> {
        let mut all = self.scratch.counts.borrow_mut();
        if all.len() <= slot {
            all.resize_with(slot + 1, IdMap::default);
        }
        let mut known = std::mem::take(&mut all[slot]);
        drop(all);
        let count = work(&mut known);
        self.scratch.counts.borrow_mut()[slot] = known;
        count
    }

    #[inline]
    fn remember(
        &self,
        known: &mut IdMap,
        node: i64,
        compute: impl FnOnce() -> Result<i64>,
    ) -> Result<i64> {
        if let Some(count) = known.get(node) {
            return Ok(count);
        }
        self.budget().reserve(ENTRY_BYTES)?;
        compute().inspect(|count| known.insert(node, *count))
    }
}

fn filter_entry(node: i64) -> usize {
    usize::try_from(node.unsigned_abs() % FILTER_ENTRIES as u64).unwrap_or(0)
}

fn sum(mut counts: impl Iterator<Item = Result<i64>>) -> Result<i64> {
    counts.try_fold(0_i64, |total, count| total.checked_add(count?).ok_or_else(Error::overflow))
}
