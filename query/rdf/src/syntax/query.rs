//! Parses queries and subqueries, and checks the scope of their variables (SPARQL 1.1, section 18.2).

use std::rc::Rc;

use oxiri::Iri;

use super::lexer::Token;
use super::{Parser, Request};
use crate::Result;
use crate::algebra::{
    Aggregate, Element, Expression, GraphSelection, Group, Grouping, Kind, Operand, Select,
    SetFunction, Slot, Slots, SortKey, Template,
};
use crate::budget::{Meter, with_stack};
use crate::term::Term;

pub(crate) struct Query {
    pub(crate) form: Form,
    /// The solutions. Except for [`Form::Select`], they have all slots.
    pub(crate) select: Select,
    pub(crate) graphs: GraphSelection,
    pub(crate) base: Option<Iri<String>>,
}

pub(crate) enum Form {
    /// The names of the columns.
    Select(Vec<String>),
    Ask,
    Construct(Vec<Template>),
    Describe(Vec<Operand>),
}

struct SelectClause {
    position: usize,
    is_distinct: bool,
    /// The variables, each with the expression that computes it. An empty list stands for `*`.
    items: Vec<(Slot, Option<Expression>)>,
}

impl Query {
    pub(crate) fn parse(request: &Request, meter: &Rc<Meter>) -> Result<Self> {
        with_stack(|| Parser::new(request, meter)?.query())
    }
}

impl Select {
    /// Returns all slots of the solutions of a pattern.
    pub(super) fn all(pattern: Group, width: usize) -> Self {
        Self {
            width,
            pattern,
            grouping: None,
            tail: Group::sequence(Vec::new()),
            order: Vec::new(),
            projection: (0..width).collect(),
            is_distinct: false,
            offset: 0,
            limit: None,
        }
    }
}

impl Parser<'_> {
    fn query(mut self) -> Result<Query> {
        self.prologue()?;
        let (mut clause, default_graph) = (None, Operand::Constant(Term::default()));
        let triples = |parser: &mut Self| {
            let mut templates = Vec::new();
            parser.enclosed(["{", "}"], |it| it.templates(&default_graph, &mut templates))?;
            Result::Ok(templates)
        };
        let mut is_abbreviated = false;
        let mut form = if self.is("SELECT") {
            clause = Some(self.select_clause()?);
            Form::Select(Vec::new())
        } else if self.eat("ASK")? {
            Form::Ask
        } else if self.eat("CONSTRUCT")? {
            is_abbreviated = !self.is("{");
            Form::Construct(if is_abbreviated { Vec::new() } else { triples(&mut self)? })
        } else if self.eat("DESCRIBE")? {
            Form::Describe(self.described()?)
        } else {
            return self.expected("SELECT, ASK, CONSTRUCT or DESCRIBE");
        };
        let graphs = self.request.graphs()?.or(self.graph_selection("FROM")?);
        let pattern = if is_abbreviated {
            self.expect("WHERE")?;
            let templates = triples(&mut self)?;
            let pattern = self.pattern_of(&templates, &Term::default())?;
            form = Form::Construct(templates);
            pattern
        } else if self.eat("WHERE")? || self.is("{") || !matches!(form, Form::Describe(_)) {
            self.group()?
        } else {
            Group::new(Vec::new())
        };
        let select = self.modifiers(clause, pattern)?;
        self.expect_end()?;
        match &mut form {
            Form::Select(names) => {
                names.extend(select.projection.iter().map(|it| self.scope.names[*it].to_owned()));
            }
            Form::Describe(all) if all.is_empty() => {
                let named = self.named(&select.pattern.footprint.possible);
                all.extend(named.into_iter().map(Operand::Variable));
            }
            _ => {}
        }
        let graphs = graphs.unwrap_or_else(|| GraphSelection::with_default(""));
        Ok(Query { form, select, graphs, base: self.base })
    }

    /// Parses the resources of `DESCRIBE`. An empty list stands for `*`.
    fn described(&mut self) -> Result<Vec<Operand>> {
        let mut all = Vec::new();
        if !self.eat("*")? {
            while all.is_empty() || self.is_variable() || self.is_iri() {
                all.push(self.variable_or_iri()?);
            }
        }
        Ok(all)
    }

    pub(super) fn subquery(&mut self) -> Result<Element> {
        let outer = std::mem::take(&mut self.scope);
        let clause = self.select_clause()?;
        self.eat("WHERE")?;
        let pattern = self.group()?;
        let select = self.modifiers(Some(clause), pattern)?;
        let inner = std::mem::replace(&mut self.scope, outer);
        let slots = select.projection.iter().map(|it| self.slot_of(inner.names[*it]));
        let slots = slots.collect::<Result<_>>()?;
        self.element(Kind::Select(slots, select.into()))
    }

    fn select_clause(&mut self) -> Result<SelectClause> {
        let position = self.span.start;
        self.expect("SELECT")?;
        let (is_distinct, mut items) = (self.eat("DISTINCT")?, Vec::new());
        if !is_distinct {
            self.eat("REDUCED")?;
        }
        let mut seen = Slots::new();
        while self.is_variable() || self.is("(") {
            let position = self.span.start;
            let (slot, expression) = if self.is("(") {
                let (expression, slot) = self.with_aggregates(true, Self::assignment)?;
                (slot, Some(expression))
            } else {
                (self.variable()?, None)
            };
            if seen.insert(slot) {
                items.push((slot, expression));
            } else if expression.is_some() {
                return Err(self.already_bound(position, slot));
            }
        }
        if items.is_empty() && !self.eat("*")? {
            return self.expected("`*`, a variable or `(`");
        }
        Ok(SelectClause { position, is_distinct, items })
    }

    /// Parses the clauses after the pattern.
    fn modifiers(&mut self, clause: Option<SelectClause>, pattern: Group) -> Result<Select> {
        let named = self.named(&pattern.footprint.possible);
        let (keys, mut pattern) = self.group_clause(pattern)?;
        let mut tail = Vec::new();
        if self.eat("HAVING")? {
            while tail.is_empty() || self.is_constraint() {
                let condition = self.with_aggregates(true, Self::constraint)?;
                tail.push(self.element(Kind::Filter(condition))?);
            }
        }
        let order = self.with_aggregates(true, Self::order_clause)?;
        let (offset, limit) = self.slice()?;
        let aggregates = std::mem::take(&mut self.scope.aggregates);
        let is_grouped = !keys.is_empty() || !aggregates.is_empty();
        if self.eat("VALUES")? {
            let values = self.values()?;
            let values = self.element(values)?;
            if is_grouped || !tail.is_empty() {
                tail.push(values);
            } else {
                pattern = Group::new(vec![Element::new(Kind::Union(vec![pattern])), values]);
            }
        }
        let grouping = is_grouped.then_some(Grouping { keys, aggregates, named });
        let all = Select::all(pattern, self.scope.names.len());
        let mut select = Select { grouping, order, offset, limit, ..all };
        if let Some(clause) = clause {
            self.project(clause, &mut select, &mut tail)?;
        }
        select.tail = Group::sequence(tail);
        sample_ungrouped(&mut select);
        Ok(select)
    }

    /// Checks the projection, and adds its expressions to `tail`.
    fn project(
        &mut self,
        clause: SelectClause,
        select: &mut Select,
        tail: &mut Vec<Element>,
    ) -> Result<()> {
        let SelectClause { position, is_distinct, items } = clause;
        let mut in_scope = match &select.grouping {
            None => select.pattern.footprint.possible.clone(),
            Some(_) if items.is_empty() => {
                return Err(self.error_at(position, "a query with groups cannot select `*`"));
            }
            Some(it) => it.aggregates.iter().map(|it| it.result).chain(it.keys.clone()).collect(),
        };
        in_scope.extend(tail.iter().flat_map(|it| &it.footprint.possible));
        select.is_distinct = is_distinct;
        select.projection = if items.is_empty() {
            self.named(&in_scope)
        } else {
            items.iter().map(|it| it.0).collect()
        };
        for (slot, expression) in items {
            let mut ungrouped = None;
            expression.as_ref().unwrap_or(&Expression::variable(slot)).walk(&mut |part| {
                if let Expression::Operand(Operand::Variable(used)) = part
                    && select.grouping.is_some()
                    && !in_scope.contains(used)
                {
                    ungrouped = Some(self.scope.names[*used]);
                }
            });
            if let Some(name) = ungrouped {
                let reason = format!("?{name} must be in GROUP BY or in an aggregate");
                return Err(self.error_at(position, reason));
            }
            let Some(expression) = expression else { continue };
            if !in_scope.insert(slot) {
                return Err(self.already_bound(position, slot));
            }
            tail.push(self.element(Kind::Bind(slot, expression))?);
        }
        Ok(())
    }

    /// Parses `GROUP BY`. Returns the keys, and the pattern with the assignments of those that are expressions.
    fn group_clause(&mut self, pattern: Group) -> Result<(Vec<Slot>, Group)> {
        if !self.eat("GROUP")? {
            return Ok((Vec::new(), pattern));
        }
        self.expect("BY")?;
        let (mut keys, mut in_scope) = (Vec::new(), pattern.footprint.possible.clone());
        let mut elements = vec![Element::new(Kind::Union(vec![pattern]))];
        while keys.is_empty() || self.is_variable() || self.is_constraint() {
            let position = self.span.start;
            let key = if self.is("(") {
                self.enclosed(["(", ")"], |it| {
                    Ok((it.expression()?, it.eat("AS")?.then(|| it.variable()).transpose()?))
                })?
            } else {
                (self.variable_or_constraint()?, None)
            };
            let (expression, slot) = match key {
                (Expression::Operand(Operand::Variable(slot)), None) => {
                    keys.push(slot);
                    continue;
                }
                (expression, None) => (expression, self.unnamed_slot()?),
                (expression, Some(slot)) if in_scope.insert(slot) => (expression, slot),
                (_, Some(slot)) => return Err(self.already_bound(position, slot)),
            };
            keys.push(slot);
            elements.push(self.element(Kind::Bind(slot, expression))?);
        }
        Ok((keys, Group::new(elements)))
    }

    fn order_clause(&mut self) -> Result<Vec<SortKey>> {
        let mut keys = Vec::new();
        if !self.eat("ORDER")? {
            return Ok(keys);
        }
        self.expect("BY")?;
        loop {
            let is_descending = self.eat("DESC")?;
            let expression = if is_descending || self.eat("ASC")? {
                self.enclosed(["(", ")"], Self::expression)?
            } else if keys.is_empty() || self.is_variable() || self.is_constraint() {
                self.variable_or_constraint()?
            } else {
                return Ok(keys);
            };
            keys.push(SortKey { expression, is_descending });
        }
    }

    fn variable_or_constraint(&mut self) -> Result<Expression> {
        if self.is_variable() {
            self.variable().map(Expression::variable)
        } else {
            self.constraint()
        }
    }

    /// Parses `OFFSET` and `LIMIT` in any order.
    fn slice(&mut self) -> Result<(usize, Option<usize>)> {
        let mut count = |keyword| match (self.eat(keyword)?, &self.token) {
            (false, _) => Ok(None),
            (_, Token::Number(digits, "xsd:integer")) if !digits.starts_with(['+', '-']) => {
                let count = digits.parse().unwrap_or(usize::MAX);
                self.advance().map(|_| Some(count))
            }
            _ => self.expected("a number of rows"),
        };
        let (limit, offset) = (count("LIMIT")?, count("OFFSET")?);
        Ok((offset.unwrap_or(0), if limit.is_some() { limit } else { count("LIMIT")? }))
    }

    /// Returns those of the slots that are variables of the request, in the order of their first appearance.
    fn named(&self, slots: &Slots) -> Vec<Slot> {
        slots.iter().copied().filter(|it| !self.scope.names[*it].is_empty()).collect()
    }
}

/// Makes each variable in `HAVING` and `ORDER BY` that is not a key stand for a sample of its group (section 18.2.4.1).
fn sample_ungrouped(select: &mut Select) {
    let Some(grouping) = &mut select.grouping else { return };
    let conditions = select.tail.elements.iter().filter_map(|element| match &element.kind {
        Kind::Filter(condition) => Some(condition),
        _ => None,
    });
    let mut used = Slots::new();
    for expression in conditions.chain(select.order.iter().map(|it| &it.expression)) {
        expression.walk(&mut |part| {
            if let Expression::Operand(operand) = part {
                used.extend(operand.slot());
            }
        });
    }
    for slot in used.intersection(&select.pattern.footprint.possible) {
        if !grouping.keys.contains(slot) && !select.tail.footprint.possible.contains(slot) {
            let (function, argument) = (SetFunction::Sample, Some(Expression::variable(*slot)));
            grouping.aggregates.push(Aggregate {
                function,
                argument,
                is_distinct: false,
                result: *slot,
            });
        }
    }
}
