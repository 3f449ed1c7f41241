//! Finds the matches of patterns by a depth-first search. No match has a relationship twice.

use std::borrow::Cow;

use super::{Context, Emit, Flow};
use crate::error::Result;
use crate::plan::{Expand, Expr, Move, Slot};
use crate::store::Hop;
use crate::syntax::Direction;
use crate::typing::Type;
use crate::value::Value;

/// Relationships up to which searching a trail is faster than reading the graph.
const SEARCHED_TRAIL_MAX: usize = 64;

/// A partial match.
pub(super) struct Walk<'a> {
    pub(super) row: &'a mut [Value],
    /// The relationships that the match has so far.
    pub(super) trail: Vec<TrailEdge>,
    emit: Emit<'a>,
}

/// A relationship that the search has followed from a node, in a direction.
#[derive(Clone, Copy, Debug)]
pub(super) struct TrailEdge {
    pub(super) from: i64,
    pub(super) hop: Hop,
    pub(super) direction: Direction,
}

impl Walk<'_> {
    pub(super) fn node(&self, slot: Slot) -> Result<i64> {
        match &self.row[slot] {
            Value::Node(id) => Ok(*id),
            other => Err(other.mismatch(Type::NODE)),
        }
    }

    /// Returns the node at which an expansion must end, if there is one.
    pub(super) fn target(&self, expand: &Expand) -> Result<Option<i64>> {
        expand.is_target_bound.then(|| self.node(expand.to)).transpose()
    }

    pub(super) fn has_used(&self, hop: Hop) -> bool {
        self.trail.iter().any(|it| it.hop.edge == hop.edge)
    }
}

impl Context<'_> {
    pub(super) fn find_matches(&self, moves: &[Move], row: &mut [Value], emit: Emit<'_>) -> Flow {
        self.advance(moves, &mut Walk { row, trail: Vec::new(), emit })
    }

    pub(super) fn advance(&self, moves: &[Move], walk: &mut Walk<'_>) -> Flow {
        let [first, rest @ ..] = moves else { return (walk.emit)(walk.row) };
        match first {
            Move::Scan(scan) => {
                let found = self.seek(scan, walk.row)?;
                let _memory = self.budget().lease(found.as_deref().map_or(0, size_of_val))?;
                let mut visit = |id| {
                    self.budget().check()?;
                    walk.row[scan.slot] = Value::Node(id);
                    self.advance(rest, walk)
                };
                return match found {
                    Some(ids) => ids.into_iter().try_for_each(visit),
                    None => self.reader.scan(scan.labels.first(), &mut visit),
                };
            }
            Move::Expand(expand) => {
                return match expand.repeat {
                    None => self.expand(expand, rest, walk),
                    Some(repeat) if repeat.shortest.is_none() => {
                        self.trails(expand, repeat, rest, walk)
                    }
                    Some(repeat) => self.shortest_paths(expand, repeat, rest, walk),
                };
            }
            Move::Assign(slot, Expr::Path(chain)) if walk.trail.len() <= SEARCHED_TRAIL_MAX => {
                walk.row[*slot] = self.path(chain, walk.row, &walk.trail)?;
            }
            Move::Assign(slot, expr) => walk.row[*slot] = self.evaluate(expr, walk.row)?,
            Move::Filter(conditions) if self.all_hold(conditions, walk.row)? => {}
            Move::Filter(_) => return Ok(()),
            Move::Count(tail, slot) => match self.count_tail(tail, walk)? {
                0 => return Ok(()),
                count => walk.row[*slot] = count.into(),
            },
        }
        self.advance(rest, walk)
    }

    fn expand(&self, expand: &Expand, rest: &[Move], walk: &mut Walk<'_>) -> Flow {
        let (from, target) = (walk.node(expand.from)?, walk.target(expand)?);
        for &hop in self.hops(expand, from)?.iter() {
            if target.is_none_or(|it| it == hop.node)
                && !walk.has_used(hop)
                && self.accepts(expand, hop, walk.row)?
            {
                walk.trail.push(TrailEdge { from, hop, direction: expand.direction });
                self.advance(rest, walk)?;
                walk.trail.pop();
            }
        }
        Ok(())
    }

    /// Returns the relationships that an expansion may follow from a node, apart from its conditions.
    pub(super) fn hops(&self, expand: &Expand, from: i64) -> Result<Cow<'_, [Hop]>> {
        let hops = self.reader.hops(from, expand.direction, &expand.kinds, &expand.labels)?;
        self.budget().spend(hops.len()).map(|()| hops)
    }

    /// Binds a relationship, and its other node if the pattern has no `*`. Returns whether they satisfy the conditions.
    #[inline]
    pub(super) fn accepts(&self, expand: &Expand, hop: Hop, row: &mut [Value]) -> Result<bool> {
        self.budget().check()?;
        row[expand.edge] = Value::Relationship(hop.edge);
        if expand.repeat.is_none() {
            row[expand.to] = Value::Node(hop.node);
        }
        self.all_hold(&expand.conditions, row)
    }
}
