//! Chooses the order in which the parts of patterns are matched.
//!
//! There are no statistics. The search starts at the node that is easiest to find, follows relationships from the nodes that
//! are bound, and checks each condition as soon as its variables are bound.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Usage;
use crate::error::{Error, Result};
use crate::plan::{Expand, Expr, Move, Repeat, Scan, Seek, SeekKey, Slot};
use crate::syntax::{Comparison, Direction, Operator, Shortest};
use crate::value::Name;

pub(super) struct Condition {
    pub(super) expr: Expr,
    pub(super) usage: Usage,
}

pub(super) struct PatternEdge {
    /// The left and the right node.
    pub(super) ends: [Slot; 2],
    pub(super) slot: Slot,
    pub(super) direction: Direction,
    pub(super) kinds: Vec<Name>,
    pub(super) repeat: Option<Repeat>,
    /// The conditions for each relationship.
    pub(super) conditions: Vec<Condition>,
}

#[derive(Default)]
struct PatternNode {
    labels: Vec<Name>,
    /// The ways to find the node, each with the slots that it needs.
    seeks: Vec<(Seek, BTreeSet<Slot>)>,
    has_condition: bool,
}

/// The parts of the patterns of one clause that have not become moves yet.
#[derive(Default)]
pub(super) struct PatternGraph {
    /// The slots below this one are bound before the clause.
    pub(super) first_slot: Slot,
    unbound: BTreeSet<Slot>,
    nodes: BTreeMap<Slot, PatternNode>,
    edges: Vec<PatternEdge>,
    /// The path variables, each with its nodes and relationships.
    paths: Vec<(Slot, Vec<Slot>)>,
    conditions: Vec<Condition>,
    /// The slots that hold a shortest path or its relationships.
    shortest: BTreeSet<Slot>,
    /// The slot for the number of matches, if the next clause needs only that and the slots in `needed`.
    weight: Option<Slot>,
    needed: BTreeSet<Slot>,
    moves: Vec<Move>,
}

impl Condition {
    pub(super) fn on(slots: impl Into<BTreeSet<Slot>>, expr: Expr) -> Self {
        Self { expr, usage: Usage { reads: slots.into(), is_random: false } }
    }

    /// Returns the label that the condition requires of a node, if it requires nothing else.
    fn label_of(&self, node: Slot) -> Option<Name> {
        let Expr::Operator(Operator::HasLabel(label), operands) = &self.expr else { return None };
        matches!(operands[..], [Expr::Slot(it)] if it == node).then(|| Name::clone(label))
    }
}

impl PatternEdge {
    fn is_shortest(&self) -> bool {
        self.repeat.is_some_and(|it| it.shortest.is_some())
    }
}

impl PatternGraph {
    pub(super) fn new(first_slot: Slot) -> Self {
        Self { first_slot, ..Self::default() }
    }

    pub(super) fn add_node(&mut self, slot: Slot) {
        if slot < self.first_slot {
            let is_node = Expr::Operator(Operator::IsNode, vec![Expr::Slot(slot)]);
            self.conditions.insert(0, Condition::on([slot], is_node));
        } else {
            self.unbound.insert(slot);
            self.nodes.entry(slot).or_default();
        }
    }

    pub(super) fn add_edge(&mut self, mut edge: PatternEdge) -> Result<()> {
        self.unbound.insert(edge.slot);
        let Some(repeat) = edge.repeat else {
            self.conditions.append(&mut edge.conditions);
            self.edges.push(edge);
            return Ok(());
        };
        let mut reads = edge.conditions.iter().flat_map(|it| &it.usage.reads);
        if reads.any(|slot| *slot >= self.first_slot && *slot != edge.slot) {
            return Err(Error::unsupported(
                "a variable of the same clause in the properties of a relationship with a `*`",
            ));
        }
        self.unbound.extend(repeat.list);
        self.shortest.extend(repeat.shortest.and(repeat.list));
        self.edges.push(edge);
        Ok(())
    }

    pub(super) fn add_path(&mut self, slot: Slot, chain: Vec<Slot>, shortest: Option<Shortest>) {
        self.unbound.insert(slot);
        self.shortest.extend(shortest.map(|_| slot));
        self.paths.push((slot, chain));
    }

    pub(super) fn add_condition(&mut self, condition: Condition) -> Result<()> {
        // The shortest path that satisfies a condition is not the shortest path, if that satisfies it.
        if !condition.usage.reads.is_disjoint(&self.shortest) {
            return Err(Error::unsupported("a condition on a shortest path in the same MATCH"));
        }
        if let Some(slot) = condition.usage.reads.first()
            && let Some(node) = self.nodes.get_mut(slot)
            && condition.usage.reads.len() == 1
        {
            match condition.label_of(*slot) {
                Some(label) => node.labels.push(label),
                None => node.has_condition = true,
            }
        }
        let usage = &condition.usage;
        match &condition.expr {
            _ if usage.is_random => {}
            Expr::Operator(Operator::In, operands) => {
                self.find_seek(&operands[0], operands[1].clone(), usage);
            }
            Expr::Operator(Operator::Compare(chain), operands) if chain == &[Comparison::Equal] => {
                for (key, value) in operands.iter().zip(operands.iter().rev()) {
                    self.find_seek(key, Expr::Operator(Operator::List, vec![value.clone()]), usage);
                }
            }
            _ => {}
        }
        self.conditions.push(condition);
        Ok(())
    }

    /// Adds a seek if `subject` is the id or a property of a node.
    fn find_seek(&mut self, subject: &Expr, values: Expr, usage: &Usage) {
        let (key, operands) = match subject {
            Expr::Operator(Operator::Property(key), it) => (SeekKey::Property(key.clone()), it),
            Expr::Call(function, it) if function.name == "id" => (SeekKey::Id, it),
            _ => return,
        };
        if let [Expr::Slot(slot)] = operands[..]
            && !values.may_read(slot)
        {
            self.add_seek(slot, key, values, usage);
        }
    }

    pub(super) fn add_seek(&mut self, slot: Slot, key: SeekKey, values: Expr, usage: &Usage) {
        if let Some(node) = self.nodes.get_mut(&slot) {
            let needs = usage.reads.iter().copied().filter(|it| *it != slot);
            node.seeks.push((Seek { key, values }, needs.collect()));
        }
    }

    /// Lets a row stand for several matches that agree in the slots `needed`. Their number is in the slot `weight`.
    pub(super) fn count_into(&mut self, weight: Slot, needed: BTreeSet<Slot>) {
        (self.weight, self.needed) = (Some(weight), needed);
    }

    /// Returns an upper bound for the work of [`Self::into_moves`].
    pub(super) fn ordering_steps(&self) -> usize {
        self.unbound.len() * (self.unbound.len() + self.conditions.len())
    }

    pub(super) fn into_moves(mut self) -> Vec<Move> {
        loop {
            self.place_ready_conditions();
            if let Some(edge) = self.next_edge(|it| !it.is_shortest()) {
                self.expand(edge);
            } else if let Some(slot) = self.next_node() {
                self.scan(slot);
            } else if let Some(edge) = self.next_edge(PatternEdge::is_shortest) {
                self.expand(edge);
            } else {
                break;
            }
        }
        let random: Vec<_> = self.conditions.drain(..).map(|it| it.expr).collect();
        self.moves.extend((!random.is_empty()).then_some(Move::Filter(random)));
        if let Some(weight) = self.weight {
            let tail = self.take_tail();
            self.moves.push(Move::Count(tail, weight));
        }
        self.moves
    }

    fn place_ready_conditions(&mut self) {
        let unbound = &mut self.unbound;
        let is_complete = |it: &mut (Slot, Vec<Slot>)| it.1.iter().all(|it| !unbound.contains(it));
        // A path needs nodes that are not null, so the conditions for those come first.
        let paths: Vec<_> = self.paths.extract_if(.., is_complete).collect();
        let is_ready =
            |it: &mut Condition| !it.usage.is_random && it.usage.reads.is_disjoint(unbound);
        let ready: Vec<_> = self.conditions.extract_if(.., is_ready).map(|it| it.expr).collect();
        self.moves.extend((!ready.is_empty()).then_some(Move::Filter(ready)));
        if !paths.is_empty() {
            for (slot, chain) in paths {
                unbound.remove(&slot);
                self.moves.push(Move::Assign(slot, Expr::Path(chain)));
            }
            self.place_ready_conditions();
        }
    }

    /// Removes the best relationship that touches a bound node.
    fn next_edge(&mut self, is_candidate: fn(&PatternEdge) -> bool) -> Option<PatternEdge> {
        let bound =
            |edge: &PatternEdge| edge.ends.iter().filter(|it| !self.unbound.contains(it)).count();
        let candidates =
            self.edges.iter().enumerate().filter(|(_, it)| is_candidate(it) && bound(it) > 0);
        let best = candidates.min_by_key(|(_, edge)| {
            let target = edge.ends.iter().find_map(|it| self.nodes.get(it));
            Reverse((edge.repeat.is_none(), bound(edge), target.is_some_and(|it| it.has_condition)))
        });
        Some(self.edges.remove(best?.0))
    }

    /// Returns the best node at which to start.
    fn next_node(&self) -> Option<Slot> {
        // One search finds the shortest paths from a node to all others.
        let searched =
            self.edges.iter().filter(|it| it.ends.iter().any(|it| !self.unbound.contains(it)));
        let searched: BTreeSet<_> = searched.flat_map(|it| it.ends).collect();
        let ranks = self.nodes.iter().filter_map(|(slot, node)| {
            let seeks = node.seeks.iter().filter(|it| it.1.is_disjoint(&self.unbound));
            let seek = seeks.map(|it| Reverse(&it.0.key)).max();
            let rank =
                (seek, self.needed.contains(slot), node.has_condition, !node.labels.is_empty());
            (seek.is_some() || !searched.contains(slot)).then_some((Reverse(rank), *slot))
        });
        ranks.min().map(|it| it.1)
    }

    fn scan(&mut self, slot: Slot) {
        let PatternNode { labels, seeks, .. } = self.nodes.remove(&slot).unwrap_or_default();
        let usable = seeks.into_iter().filter(|it| it.1.is_disjoint(&self.unbound));
        let mut seeks: Vec<_> = usable.map(|it| it.0).collect();
        seeks.sort_by(|left, right| left.key.cmp(&right.key));
        self.unbound.remove(&slot);
        self.moves.push(Move::Scan(Scan { slot, labels, seeks }));
    }

    fn expand(&mut self, mut edge: PatternEdge) {
        let ([left, right], slot) = (edge.ends, edge.slot);
        let is_reversed = self.unbound.contains(&left);
        let (from, to) = if is_reversed { (right, left) } else { (left, right) };
        let is_target_bound = self.nodes.remove(&to).is_none();
        for bound in [to, slot].into_iter().chain(edge.repeat.and_then(|it| it.list)) {
            self.unbound.remove(&bound);
        }
        if edge.repeat.is_none() {
            let is_local = |it: &mut Condition| {
                !it.usage.is_random && it.usage.reads.iter().all(|it| [slot, to].contains(it))
            };
            edge.conditions.extend(self.conditions.extract_if(.., is_local));
        }
        let is_label = |it: &mut Condition| {
            edge.repeat.is_none() && !is_target_bound && it.label_of(to).is_some()
        };
        let labels = edge.conditions.extract_if(.., is_label).filter_map(|it| it.label_of(to));
        let labels = labels.collect();
        self.moves.push(Move::Expand(Expand {
            from,
            edge: slot,
            to,
            is_target_bound,
            direction: if is_reversed { edge.direction.reversed() } else { edge.direction },
            kinds: edge.kinds,
            labels,
            tests_edge: edge.conditions.iter().any(|it| it.usage.reads.contains(&slot)),
            conditions: edge.conditions.into_iter().map(|it| it.expr).collect(),
            repeat: edge.repeat.map(|it| Repeat { is_reversed, ..it }),
        }));
    }

    /// Removes the chain of single relationships at the end of the moves whose variables nothing needs.
    fn take_tail(&mut self) -> Vec<Expand> {
        let mut tail = Vec::<Expand>::new();
        while let Some(Move::Expand(expand)) = self.moves.pop_if(|last| {
            matches!(last, Move::Expand(it) if it.repeat.is_none()
                && !it.is_target_bound
                && !self.needed.contains(&it.to)
                && !self.needed.contains(&it.edge)
                && tail.first().is_none_or(|next| next.from == it.to))
        }) {
            tail.insert(0, expand);
        }
        tail
    }
}
