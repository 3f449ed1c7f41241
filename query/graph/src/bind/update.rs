//! Binds the clauses that change a graph.

use super::order::PatternGraph;
use super::pattern::{PatternSlots, keys_of};
use super::{Binder, already_bound};
use crate::error::{Error, Result};
use crate::plan::{Creation, Expr, Merge, Slot, Update};
use crate::syntax::{
    self, Assignment, Change, Direction, EdgePattern, Element, Form, Operator, Pattern,
};
use crate::typing::Type;

impl Binder<'_> {
    pub(super) fn create(&mut self, patterns: &[Pattern]) -> Result<Update> {
        let mut creations = Vec::new();
        for pattern in patterns {
            self.creations(pattern, &mut creations)?;
            if let Some(edge) = pattern.edges.iter().find(|it| it.direction == Direction::Either) {
                let message = "a new relationship needs one direction";
                return Err(
                    Error::syntax("RequiresDirectedRelationship", message).at(edge.element.at.0)
                );
            }
        }
        Ok(Update::Create(creations))
    }

    pub(super) fn merge(
        &mut self,
        pattern: &Pattern,
        on_create: &[Assignment<syntax::Expr>],
        on_match: &[Assignment<syntax::Expr>],
    ) -> Result<Update> {
        let (mut graph, mut creations) = (PatternGraph::new(self.width), Vec::new());
        let elements = pattern.nodes.iter().chain(pattern.edges.iter().map(|it| &it.element));
        elements
            .filter_map(|it| it.properties.as_ref())
            .try_for_each(|it| keys_of(it).map(drop))?;
        let slots = self.creations(pattern, &mut creations)?;
        self.add_pattern(&mut graph, pattern, &slots)?;
        Ok(Update::Merge(Merge {
            moves: self.order(graph)?,
            creations,
            on_create: self.assignments(on_create)?,
            on_match: self.assignments(on_match)?,
        }))
    }

    /// Declares the variables of a pattern, and appends what creates its new parts.
    fn creations(&mut self, pattern: &Pattern, out: &mut Vec<Creation>) -> Result<PatternSlots> {
        if pattern.shortest.is_some() {
            return Err(Error::syntax("UnexpectedSyntax", "a shortest path cannot be created"));
        }
        let mut slots = PatternSlots::default();
        for node in &pattern.nodes {
            slots.nodes.push(self.new_node(node, pattern, out).map_err(|it| it.at(node.at.0))?);
        }
        for (edge, ends) in pattern.edges.iter().zip(slots.nodes.windows(2)) {
            let slot = self.new_edge(edge, [ends[0], ends[1]], out);
            slots.edges.push(slot.map_err(|error| error.at(edge.element.at.0))?);
        }
        slots.path =
            pattern.variable.as_ref().map(|it| self.declare(it, Type::PATH)).transpose()?;
        out.extend(slots.path.map(|slot| Creation::Path(slot, Expr::Path(slots.chain()))));
        Ok(slots)
    }

    fn new_node(
        &mut self,
        node: &Element,
        pattern: &Pattern,
        out: &mut Vec<Creation>,
    ) -> Result<Slot> {
        if let Some(name) = node.variable.as_ref().filter(|it| self.scope.contains_key(*it)) {
            if pattern.edges.is_empty() || !node.labels.is_empty() || node.properties.is_some() {
                return Err(already_bound(name));
            }
            return self.element(node, Type::NODE);
        }
        if node.labels.iter().any(|alternatives| alternatives.len() > 1) {
            return Err(Error::syntax(
                "UnexpectedSyntax",
                "a new node cannot have alternative labels",
            ));
        }
        let (properties, slot) = (self.new_properties(node)?, self.element(node, Type::NODE)?);
        out.push(Creation::Node { slot, labels: node.labels.concat(), properties });
        Ok(slot)
    }

    fn new_edge(
        &mut self,
        edge: &EdgePattern,
        mut ends: [Slot; 2],
        out: &mut Vec<Creation>,
    ) -> Result<Slot> {
        let element = &edge.element;
        if let Some(name) = element.variable.as_ref().filter(|it| self.scope.contains_key(*it)) {
            return Err(already_bound(name));
        }
        if edge.length.is_some() {
            return Err(Error::syntax("CreatingVarLength", "a new relationship cannot have a `*`"));
        }
        let Ok([kind]) = <[_; 1]>::try_from(element.labels.concat()) else {
            return Err(Error::syntax(
                "NoSingleRelationshipType",
                "a new relationship needs one type",
            ));
        };
        if edge.direction == Direction::Incoming {
            ends.reverse();
        }
        let properties = self.new_properties(element)?;
        let slot = self.element(element, Type::RELATIONSHIP)?;
        out.push(Creation::Edge { slot, kind, ends, properties });
        Ok(slot)
    }

    fn new_properties(&mut self, element: &Element) -> Result<Expr> {
        let empty = Expr::Operator(Operator::Map(Vec::new()), Vec::new());
        element.properties.as_ref().map_or(Ok(empty), |it| self.typed(it, Type::MAP))
    }

    pub(super) fn assignments(
        &mut self,
        all: &[Assignment<syntax::Expr>],
    ) -> Result<Vec<Assignment<Expr>>> {
        let bound = all.iter().map(|Assignment { target, change, value }| {
            let (target_type, value_type) = match change {
                Change::Property(_) => (Type::ENTITY, Type::ANY),
                Change::ReplaceProperties | Change::AddProperties => (Type::ENTITY, Type::RECORD),
                Change::AddLabels(_) | Change::RemoveLabels(_) => (Type::NODE, Type::ANY),
            };
            let (target, value) =
                (self.typed(target, target_type)?, self.typed(value, value_type)?);
            Ok(Assignment { target, change: change.clone(), value })
        });
        bound.collect()
    }

    pub(super) fn deleted(&mut self, target: &syntax::Expr) -> Result<Expr> {
        if let Form::Operator(Operator::HasLabel(_)) = target.form {
            let message = "DELETE cannot remove a label; use REMOVE";
            return Err(Error::syntax("InvalidDelete", message).at(target.at.0));
        }
        self.typed(target, Type::ENTITY | Type::PATH)
    }
}
