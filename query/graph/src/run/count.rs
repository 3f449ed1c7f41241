//! Counts the matches of a chain of relationships without listing them.
//!
//! The number of ways to finish a chain depends only on the node at which it continues, so it is computed once for each node.
//! That number is too high if some of these ways repeat a relationship of the partial match. It is then corrected for the last
//! relationship of the chain, and not used for the others. Counting the paths of two or three relationships in one direction
//! therefore visits each relationship of the graph only a few times.

use super::Context;
use super::matching::{TrailEdge, Walk};
use crate::error::{Error, Result};
use crate::plan::Expand;
use crate::syntax::Direction;

/// The memory of a remembered count in its hash table.
const ENTRY_BYTES: usize = 64;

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
        let [first, rest @ ..] = tail else { return Ok(1) };
        let hops = || self.reader.hops(node, first.direction, &first.kinds);
        let may_repeat = |expand: &Expand, node| {
            walk.trail.iter().any(|it| it.may_leave(node, expand.direction))
        };
        match rest {
            _ if walk.trail.is_empty() => self.remembered(tail, node, walk),
            [] if may_repeat(first, node) => {
                let mut count = self.remembered(tail, node, walk)?;
                for &hop in hops()?.iter() {
                    count -= i64::from(walk.has_used(hop) && self.accepts(first, hop, walk.row)?);
                }
                Ok(count)
            }
            [] => self.remembered(tail, node, walk),
            [second]
                if !may_repeat(first, node)
                    && !hops()?.iter().any(|it| may_repeat(second, it.node)) =>
            {
                self.remembered(tail, node, walk)
            }
            _ => self.enumerate(tail, node, walk),
        }
    }

    /// Counts as if the match had no relationships yet.
    fn remembered(&self, tail: &[Expand], node: i64, walk: &mut Walk<'_>) -> Result<i64> {
        let key = (tail[0].edge, node);
        if let Some(count) = self.scratch.counts.borrow().get(&key) {
            return Ok(*count);
        }
        let used = std::mem::take(&mut walk.trail);
        let count = self.enumerate(tail, node, walk)?;
        walk.trail = used;
        self.budget().reserve(ENTRY_BYTES)?;
        self.scratch.counts.borrow_mut().insert(key, count);
        Ok(count)
    }

    fn enumerate(&self, tail: &[Expand], from: i64, walk: &mut Walk<'_>) -> Result<i64> {
        let [first, rest @ ..] = tail else { return Ok(1) };
        let hops = self.reader.hops(from, first.direction, &first.kinds)?;
        if rest.is_empty() && first.conditions.is_empty() && walk.trail.is_empty() {
            return hops.len().try_into().map_err(|_| Error::overflow());
        }
        let mut total = 0_i64;
        for &hop in hops.iter() {
            if !walk.has_used(hop) && self.accepts(first, hop, walk.row)? {
                walk.trail.push(TrailEdge { from, hop, direction: first.direction });
                total = total
                    .checked_add(self.count(rest, hop.node, walk)?)
                    .ok_or_else(Error::overflow)?;
                walk.trail.pop();
            }
        }
        Ok(total)
    }
}
