//! Binds the patterns of `MATCH` and `MERGE`, and turns their labels and properties into conditions.

use super::order::{Condition, PatternEdge, PatternGraph};
use super::projection::{aggregate_calls, is_aggregate};
use super::{Binder, Usage};
use crate::error::{Error, Result};
use crate::limits::MATCHED_NODES_MAX;
use crate::plan::{Expr, Move, Repeat, SeekKey, Slot, Step};
use crate::syntax::{
    self, COUNT_ROWS, Clause, ClauseKind, Comparison, EdgePattern, Element, Form, Match, Operator,
    Pattern, Projection,
};
use crate::typing::Type;
use crate::value::Name;

/// The slots of the parts of a pattern.
#[derive(Default)]
pub(super) struct PatternSlots {
    pub(super) nodes: Vec<Slot>,
    pub(super) edges: Vec<Slot>,
    pub(super) path: Option<Slot>,
}

impl PatternSlots {
    /// Returns the nodes, with the relationships between them.
    pub(super) fn chain(&self) -> Vec<Slot> {
        let steps = self.edges.iter().zip(&self.nodes[1..]).flat_map(|(edge, node)| [*edge, *node]);
        self.nodes[..1].iter().copied().chain(steps).collect()
    }
}

impl Binder<'_> {
    /// Binds `MATCH`. If the `next` clause only counts the matches, they need not be listed.
    pub(super) fn matching(&mut self, matching: &Match, next: Option<&Clause>) -> Result<()> {
        let (mut graph, mut slots) = (PatternGraph::new(self.width), Vec::new());
        let mut edge_names = std::collections::BTreeSet::new();
        for pattern in &matching.patterns {
            slots.push(self.declare_pattern(pattern)?);
            let mut names = pattern.edges.iter().filter_map(|it| it.element.variable.as_ref());
            if let Some(name) = names.find(|it| !edge_names.insert(*it)) {
                let message = format!("the relationship `{name}` cannot occur twice in one MATCH");
                return Err(Error::syntax("RelationshipUniquenessViolation", message));
            }
        }
        let declared = (graph.first_slot..self.width).collect();
        for (pattern, slots) in matching.patterns.iter().zip(&slots) {
            self.add_pattern(&mut graph, pattern, slots)?;
        }
        for conjunct in matching.condition.iter().flat_map(conjuncts) {
            let (expr, usage) = self.tracked(|it| it.condition(conjunct))?;
            graph.add_condition(Condition { expr, usage }).map_err(|it| it.at(conjunct.at.0))?;
        }
        if let Some(Clause { kind: ClauseKind::With(it) | ClauseKind::Return(it), .. }) = next
            && !matching.is_optional
            && self.only_counts(it, graph.first_slot)
        {
            self.spend(self.scope.len() * it.items.len())?;
            let is_used =
                |name| it.items.iter().any(|item| is_used_outside_aggregates(&item.expr, name));
            let used = self.scope.iter().filter(|it| is_used(it.0)).map(|it| it.1.slot).collect();
            let weight = self.variable(Type::INTEGER).slot;
            graph.count_into(weight, used);
            self.weight = Some(weight);
        }
        let moves = self.order(graph)?;
        self.open
            .steps
            .push(Step::Match { moves, unmatched: matching.is_optional.then_some(declared) });
        Ok(())
    }

    pub(super) fn order(&mut self, graph: PatternGraph) -> Result<Vec<Move>> {
        self.spend(graph.ordering_steps()).map(|()| graph.into_moves())
    }

    /// Returns whether all aggregates of a projection count rows. A variable from `first_slot` on is never null.
    fn only_counts(&self, projection: &Projection, first_slot: Slot) -> bool {
        let counts_rows = |call: &&syntax::Expr| match (&call.form, &call.operands[..]) {
            (Form::Call { name, .. }, []) => &**name == COUNT_ROWS,
            (
                Form::Call { name, is_distinct: false },
                [syntax::Expr { form: Form::Variable(it), .. }],
            ) => &**name == "count" && self.scope.get(it).is_some_and(|it| it.slot >= first_slot),
            _ => false,
        };
        let calls: Vec<_> =
            projection.items.iter().flat_map(|it| aggregate_calls(&it.expr)).collect();
        // A random grouping key differs between the matches.
        let is_fixed =
            !projection.has_star && !projection.items.iter().any(|it| may_be_random(&it.expr));
        is_fixed && !calls.is_empty() && calls.iter().all(counts_rows)
    }

    fn declare_pattern(&mut self, pattern: &Pattern) -> Result<PatternSlots> {
        let mut slots = PatternSlots::default();
        for (index, node) in pattern.nodes.iter().enumerate() {
            slots.nodes.push(self.element(node, Type::NODE)?);
            if let Some(EdgePattern { element, length, .. }) = pattern.edges.get(index) {
                let value_type = length.map_or(Type::RELATIONSHIP, |_| Type::RELATIONSHIP.list());
                slots.edges.push(self.element(element, value_type)?);
            }
        }
        slots.path =
            pattern.variable.as_ref().map(|it| self.declare(it, Type::PATH)).transpose()?;
        Ok(slots)
    }

    /// Returns the slot of a node or relationship, and declares its variable if that is new.
    pub(super) fn element(&mut self, element: &Element, expected: Type) -> Result<Slot> {
        let Some(name) = &element.variable else { return Ok(self.variable(expected).slot) };
        match self.find(name).map_err(|error| error.at(element.at.0))? {
            None => self.declare(name, expected),
            Some(variable) if variable.value_type.may_be(expected) => {
                self.read(variable);
                Ok(variable.slot)
            }
            Some(variable) => {
                let message = format!("`{name}` is {}, not {expected}", variable.value_type);
                Err(Error::syntax("VariableTypeConflict", message).at(element.at.0))
            }
        }
    }

    pub(super) fn add_pattern(
        &mut self,
        graph: &mut PatternGraph,
        pattern: &Pattern,
        slots: &PatternSlots,
    ) -> Result<()> {
        self.matched_nodes += pattern.nodes.len();
        if self.matched_nodes > MATCHED_NODES_MAX {
            return Err(Error::limit("the query", MATCHED_NODES_MAX, "nodes in its patterns"));
        }
        if pattern.shortest.is_some()
            && !matches!(pattern.edges[..], [EdgePattern { length: Some((0 | 1, _)), .. }])
        {
            return Err(Error::unsupported(
                "a shortest path that is not one relationship with a `*` and a least length of 0 or 1",
            ));
        }
        for (node, &slot) in pattern.nodes.iter().zip(&slots.nodes) {
            graph.add_node(slot);
            let labels = node.labels.iter().map(|alternatives| {
                let test = |it: &Name| {
                    Expr::Operator(Operator::HasLabel(it.clone()), vec![Expr::Slot(slot)])
                };
                match &alternatives[..] {
                    [only] => test(only),
                    _ => Expr::Operator(Operator::Or, alternatives.iter().map(test).collect()),
                }
            });
            let conditions = labels.map(|it| Condition::on([slot], it));
            for condition in conditions.chain(self.property_conditions(node, slot)?) {
                graph.add_condition(condition)?;
            }
        }
        for index in 0..pattern.edges.len() {
            self.add_edge(graph, pattern, slots, index)?;
        }
        slots
            .path
            .into_iter()
            .for_each(|path| graph.add_path(path, slots.chain(), pattern.shortest));
        Ok(())
    }

    fn add_edge(
        &mut self,
        graph: &mut PatternGraph,
        pattern: &Pattern,
        slots: &PatternSlots,
        index: usize,
    ) -> Result<()> {
        let EdgePattern { element, direction, length } = &pattern.edges[index];
        let (named, ends) = (slots.edges[index], [slots.nodes[index], slots.nodes[index + 1]]);
        // A variable that is already bound is compared with what the pattern finds.
        let is_bound = named < graph.first_slot;
        let found = if is_bound { self.variable(Type::ANY).slot } else { named };
        let slot = if length.is_some() { self.variable(Type::RELATIONSHIP).slot } else { found };
        let is_listed = element.variable.is_some() || slots.path.is_some();
        let repeat = length.map(|(min, max)| Repeat {
            min,
            max,
            list: is_listed.then_some(found),
            is_reversed: false,
            shortest: pattern.shortest,
        });
        let mut kinds = element.labels.concat();
        kinds.sort();
        kinds.dedup();
        let mut conditions = self.property_conditions(element, slot)?;
        let slots_of = |left, right| vec![Expr::Slot(left), Expr::Slot(right)];
        if is_bound && length.is_some() {
            conditions.push(Condition::on(
                [slot, named],
                Expr::Operator(Operator::In, slots_of(slot, named)),
            ));
        } else if is_bound {
            let values = Expr::Operator(Operator::List, vec![Expr::Slot(named)]);
            for it in &ends {
                graph.add_seek(*it, SeekKey::Relationship, values.clone(), &Usage::default());
            }
        }
        let edge = PatternEdge { ends, slot, direction: *direction, kinds, repeat, conditions };
        graph.add_edge(edge).map_err(|error| error.at(element.at.0))?;
        if is_bound {
            graph.add_condition(Condition::on([found, named], equality(slots_of(found, named))))?;
        }
        Ok(())
    }

    /// Returns the conditions of the map in a node or relationship.
    fn property_conditions(&mut self, element: &Element, slot: Slot) -> Result<Vec<Condition>> {
        let Some(map) = &element.properties else { return Ok(Vec::new()) };
        let conditions = keys_of(map)?.iter().zip(&map.operands).map(|(key, value)| {
            let ((value, _), mut usage) = self.tracked(|it| it.expression(value))?;
            let property = Expr::Operator(Operator::Property(key.clone()), vec![Expr::Slot(slot)]);
            usage.reads.insert(slot);
            Ok(Condition { expr: equality(vec![property, value]), usage })
        });
        conditions.collect()
    }
}

/// Returns the keys of the properties in a pattern that is matched. They must be known before the query runs.
pub(super) fn keys_of(map: &syntax::Expr) -> Result<&[Name]> {
    let Form::Operator(Operator::Map(keys)) = &map.form else {
        let message = "a parameter cannot stand for all properties here; write {key: $map.key}";
        return Err(Error::syntax("InvalidParameterUse", message).at(map.at.0));
    };
    Ok(keys)
}

fn equality(operands: Vec<Expr>) -> Expr {
    Expr::Operator(Operator::Compare(vec![Comparison::Equal]), operands)
}

fn conjuncts(condition: &syntax::Expr) -> Vec<&syntax::Expr> {
    match condition.form {
        Form::Operator(Operator::And) => condition.operands.iter().flat_map(conjuncts).collect(),
        _ => vec![condition],
    }
}

/// Returns whether an expression without subqueries reads a variable outside its aggregates.
fn is_used_outside_aggregates(expr: &syntax::Expr, variable: &Name) -> bool {
    match &expr.form {
        Form::Variable(name) => name == variable,
        _ if is_aggregate(expr) => false,
        _ => expr.operands.iter().any(|it| is_used_outside_aggregates(it, variable)),
    }
}

fn may_be_random(expr: &syntax::Expr) -> bool {
    match &expr.form {
        Form::Pattern(_) | Form::Subquery(..) => true,
        Form::Call { name, .. } if &**name == "rand" => true,
        _ => expr.operands.iter().any(may_be_random),
    }
}
