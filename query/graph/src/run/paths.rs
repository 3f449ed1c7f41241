//! Matches relationships of variable length, and shortest paths. Neither search recurses, so a path can have any length.

use hashbrown::hash_map::Entry;
use hashbrown::{HashMap, HashSet};

use super::matching::{TrailEdge, Walk};
use super::{Context, Flow};
use crate::budget::Lease;
use crate::error::Result;
use crate::plan::{Expand, Move, Repeat};
use crate::syntax::{Direction, Shortest};
use crate::value::Value;

/// The memory of a relationship that a search holds, with the spare capacity of its vectors and tables.
const EDGE_BYTES: usize = 160;

/// A breadth-first search.
struct Search<'a> {
    direction: Direction,
    /// For each node that has been reached, its distance and the position of one of its links.
    reached: HashMap<i64, (usize, Option<usize>)>,
    /// The last relationships of shortest paths. Each has the position of the next link to the same node.
    links: Vec<(TrailEdge, Option<usize>)>,
    /// The nodes at the distance `depth`.
    frontier: Vec<i64>,
    depth: usize,
    memory: Lease<'a>,
}

impl<'a> Context<'a> {
    /// Finds all paths that have no relationship twice.
    pub(super) fn trails(
        &self,
        expand: &Expand,
        repeat: Repeat,
        rest: &[Move],
        walk: &mut Walk<'_>,
    ) -> Flow {
        let (base, target, direction) = (walk.trail.len(), walk.target(expand)?, expand.direction);
        let mut used: HashSet<_> = walk.trail.iter().map(|it| it.hop.edge).collect();
        // The relationships that remain to be tried, each with the length of the trail before it.
        let (mut pending, mut node) = (Vec::new(), walk.node(expand.from)?);
        let mut memory = self.budget().lease(0)?;
        loop {
            let length = walk.trail.len() - base;
            if (repeat.min..=repeat.max).contains(&length) && target.is_none_or(|it| it == node) {
                walk.row[expand.to] = Value::Node(node);
                self.arrive(repeat, base, rest, walk)?;
            }
            if length < repeat.max {
                let hops = self.reader.hops(node, direction, &expand.kinds, &[])?;
                let edges = hops.iter().rev().map(|&hop| TrailEdge { from: node, hop, direction });
                pending.extend(edges.map(|it| (walk.trail.len(), it)));
                memory.cover((pending.len() + length) * EDGE_BYTES)?;
            }
            node = loop {
                let Some((before, edge)) = pending.pop() else {
                    walk.trail.truncate(base);
                    return Ok(());
                };
                for abandoned in walk.trail.drain(before..) {
                    used.remove(&abandoned.hop.edge);
                }
                if self.accepts(expand, edge.hop, walk.row)? && used.insert(edge.hop.edge) {
                    walk.trail.push(edge);
                    break edge.hop.node;
                }
            };
        }
    }

    /// Continues a match whose trail ends with a path, which starts at the position `base`.
    fn arrive(&self, repeat: Repeat, base: usize, rest: &[Move], walk: &mut Walk<'_>) -> Flow {
        self.budget().check()?;
        if let Some(slot) = repeat.list {
            let edges = walk.trail[base..].iter().map(|it| Value::Relationship(it.hop.edge));
            walk.row[slot] =
                if repeat.is_reversed { Value::list(edges.rev()) } else { Value::list(edges) }?;
        }
        self.advance(rest, walk)
    }

    /// Finds the shortest paths to a bound node by searching from both ends, or else those to all nodes.
    pub(super) fn shortest_paths(
        &self,
        expand: &Expand,
        repeat: Repeat,
        rest: &[Move],
        walk: &mut Walk<'_>,
    ) -> Flow {
        let base = walk.trail.len();
        let mut forward = self.search(walk.node(expand.from)?, expand.direction)?;
        let Some(target) = walk.target(expand)? else {
            while !forward.frontier.is_empty() {
                for &node in forward.frontier.iter().filter(|_| forward.depth >= repeat.min) {
                    walk.row[expand.to] = Value::Node(node);
                    forward.each_path(node, walk, &mut |walk| {
                        walk.trail[base..].reverse();
                        self.arrive(repeat, base, rest, walk)
                    })?;
                }
                if forward.depth >= repeat.max {
                    break;
                }
                self.deepen(&mut forward, expand, repeat, walk)?;
            }
            return Ok(());
        };
        let mut backward = self.search(target, expand.direction.reversed())?;
        let mut meetings: Vec<_> =
            forward.reached.contains_key(&target).then_some(target).into_iter().collect();
        while meetings.is_empty() && forward.depth + backward.depth < repeat.max {
            let mut searches = [&mut forward, &mut backward];
            searches.sort_by_key(|it| it.frontier.len());
            let [smaller, other] = searches;
            if smaller.frontier.is_empty() {
                break;
            }
            self.deepen(smaller, expand, repeat, walk)?;
            meetings.extend(smaller.frontier.iter().filter(|it| other.reached.contains_key(*it)));
        }
        meetings.retain(|_| forward.depth + backward.depth >= repeat.min);
        meetings.truncate(if repeat.shortest == Some(Shortest::One) { 1 } else { usize::MAX });
        meetings.into_iter().try_for_each(|node| {
            forward.each_path(node, walk, &mut |walk| {
                walk.trail[base..].reverse();
                backward.each_path(node, walk, &mut |walk| self.arrive(repeat, base, rest, walk))
            })
        })
    }

    fn search(&self, start: i64, direction: Direction) -> Result<Search<'a>> {
        let (reached, memory) = (HashMap::from([(start, (0, None))]), self.budget().lease(0)?);
        Ok(Search {
            direction,
            reached,
            links: Vec::new(),
            frontier: vec![start],
            depth: 0,
            memory,
        })
    }

    /// Finds the nodes that are one relationship further from the start.
    fn deepen(
        &self,
        search: &mut Search<'_>,
        expand: &Expand,
        repeat: Repeat,
        walk: &mut Walk<'_>,
    ) -> Result<()> {
        let (direction, finds_all) = (search.direction, repeat.shortest == Some(Shortest::All));
        search.depth += 1;
        for from in std::mem::take(&mut search.frontier) {
            self.budget().check()?;
            for &hop in self.reader.hops(from, direction, &expand.kinds, &[])?.iter() {
                let entry = search.reached.entry(hop.node);
                if matches!(&entry, Entry::Occupied(it) if !finds_all || it.get().0 < search.depth)
                    || walk.has_used(hop)
                    || !self.accepts(expand, hop, walk.row)?
                {
                    continue;
                }
                let next = entry.or_insert((search.depth, None)).1.replace(search.links.len());
                search.frontier.extend(next.is_none().then_some(hop.node));
                search.links.push((TrailEdge { from, hop, direction }, next));
            }
            search.memory.cover(search.links.len() * EDGE_BYTES)?;
        }
        Ok(())
    }
}

impl Search<'_> {
    /// Visits each path that has been found to a node. The trail then ends with its relationships, from the last to the first.
    fn each_path(
        &self,
        mut node: i64,
        walk: &mut Walk<'_>,
        visit: &mut dyn FnMut(&mut Walk<'_>) -> Flow,
    ) -> Flow {
        let (base, mut path) = (walk.trail.len(), Vec::new());
        loop {
            while let Some(link) = self.reached[&node].1 {
                path.push(link);
                node = self.links[link].0.from;
            }
            walk.trail.extend(path.iter().map(|link| self.links[*link].0));
            visit(walk)?;
            walk.trail.truncate(base);
            let alternative = std::iter::from_fn(|| path.pop()).find_map(|link| self.links[link].1);
            let Some(link) = alternative else { return Ok(()) };
            path.push(link);
            node = self.links[link].0.from;
        }
    }
}
