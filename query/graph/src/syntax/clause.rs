//! Parses queries and their clauses.

use super::parser::Parser;
use super::{
    Assignment, Change, Clause, ClauseKind, Expr, Form, IndexCommand, Item, Match, Operator,
    ProcedureCall, Projection, Query, SortKey, Yields,
};
use crate::error::{Error, Result};
use crate::limits::CLAUSES_MAX;
use crate::value::{Name, Value};

/// The first words of the clauses of other dialects.
const UNSUPPORTED_CLAUSES: [&str; 7] =
    ["CALL {", "FOREACH", "LOAD CSV", "USE", "SHOW", "EXPLAIN", "PROFILE"];

impl Parser<'_> {
    pub(super) fn query(mut self) -> Result<Query> {
        let index_command = self.index_command()?;
        let mut query =
            Query { text: self.text.into(), parts: Vec::new(), is_distinct: false, index_command };
        while query.index_command.is_none() {
            query.parts.push(self.clauses()?);
            let at = self.position();
            if !self.accept("UNION") {
                break;
            }
            let is_distinct = !self.accept("ALL");
            if query.parts.len() > 1 && is_distinct != query.is_distinct {
                let message = "a query cannot have both UNION and UNION ALL";
                return Err(Error::syntax("InvalidClauseComposition", message).at(at.0));
            }
            query.is_distinct = is_distinct;
        }
        self.accept(";");
        if self.sees("") { Ok(query) } else { Err(self.expected("a clause or the end")) }
    }

    /// Parses one or more clauses. `RETURN` is the last.
    pub(super) fn clauses(&mut self) -> Result<Vec<Clause>> {
        let mut clauses = Vec::<Clause>::new();
        while !clauses.last().is_some_and(|it| matches!(it.kind, ClauseKind::Return(_))) {
            let at = self.position();
            let Some(kind) = self.clause().map_err(|error| error.at(at.0))? else { break };
            self.clauses += 1;
            if self.clauses > CLAUSES_MAX {
                return Err(Error::limit("the query", CLAUSES_MAX, "clauses"));
            }
            clauses.push(Clause { kind, at });
        }
        if clauses.is_empty() { Err(self.expected("a clause, such as MATCH")) } else { Ok(clauses) }
    }

    fn clause(&mut self) -> Result<Option<ClauseKind>> {
        if let Some(words) = UNSUPPORTED_CLAUSES.iter().find(|it| self.sees(it)) {
            return Err(Error::unsupported(format_args!("`{words}`")));
        }
        Ok(Some(if self.accept("MATCH") {
            ClauseKind::Match(self.matching()?)
        } else if self.accept("OPTIONAL MATCH") {
            ClauseKind::Match(Match { is_optional: true, ..self.matching()? })
        } else if self.accept("UNWIND") {
            let (list, ()) = (self.expression()?, self.expect("AS")?);
            ClauseKind::Unwind(list, self.name()?)
        } else if self.accept("CALL") {
            ClauseKind::Call(self.procedure_call()?)
        } else if self.accept("WITH") {
            let projection = self.projection()?;
            ClauseKind::With(Projection { condition: self.condition()?, ..projection })
        } else if self.accept("RETURN") {
            ClauseKind::Return(self.projection()?)
        } else if self.accept("CREATE") {
            ClauseKind::Create(self.separated(",", Self::pattern)?)
        } else if self.accept("MERGE") {
            self.merge()?
        } else if self.accept("SET") {
            ClauseKind::Set(self.separated(",", Self::assignment)?)
        } else if self.accept("REMOVE") {
            ClauseKind::Set(self.separated(",", Self::removal)?)
        } else if self.sees("DELETE") || self.sees("DETACH DELETE") {
            let (is_detach, ()) = (self.accept("DETACH"), self.expect("DELETE")?);
            ClauseKind::Delete { targets: self.separated(",", Self::expression)?, is_detach }
        } else {
            return Ok(None);
        }))
    }

    /// Parses the patterns and the condition of `MATCH`.
    pub(super) fn matching(&mut self) -> Result<Match> {
        let patterns = self.separated(",", Self::pattern)?;
        Ok(Match { patterns, condition: self.condition()?, is_optional: false })
    }

    pub(super) fn condition(&mut self) -> Result<Option<Expr>> {
        self.after("WHERE", Self::expression)
    }

    fn procedure_call(&mut self) -> Result<ProcedureCall> {
        let name = self.dotted_name()?;
        let arguments = self.after("(", |it| it.until(")", Self::expression))?;
        let (mut yields, mut condition) = (Yields::Nothing, None);
        if self.accept("YIELD *") {
            yields = Yields::All;
        } else if self.accept("YIELD") {
            yields = Yields::Listed(self.separated(",", |it| {
                let column = it.name()?;
                Ok((Name::clone(&column), it.after("AS", Self::name)?.unwrap_or(column)))
            })?);
            condition = self.condition()?;
        }
        Ok(ProcedureCall { name, arguments, yields, condition })
    }

    fn projection(&mut self) -> Result<Projection> {
        let (is_distinct, has_star) = (self.accept("DISTINCT"), self.accept("*"));
        let has_items = !has_star || self.accept(",");
        let items = if has_items { self.separated(",", Self::item)? } else { Vec::new() };
        let order = self.after("ORDER BY", |it| it.separated(",", Self::sort_key))?;
        Ok(Projection {
            is_distinct,
            has_star,
            items,
            order: order.unwrap_or_default(),
            skip: self.after("SKIP", Self::expression)?,
            limit: self.after("LIMIT", Self::expression)?,
            condition: None,
        })
    }

    fn item(&mut self) -> Result<Item> {
        let (start, expr) = (self.position(), self.expression()?);
        let (name, is_named) = match (self.after("AS", Self::name)?, &expr.form) {
            (Some(alias), _) => (alias, true),
            (None, Form::Variable(name)) => (Name::clone(name), true),
            (None, _) => (self.text_since(start).into(), false),
        };
        Ok(Item { expr, name, is_named })
    }

    fn sort_key(&mut self) -> Result<SortKey<Expr>> {
        let expr = self.expression()?;
        let order = ["ASC", "ASCENDING", "DESC", "DESCENDING"].iter().find(|it| self.accept(it));
        Ok(SortKey { expr, is_descending: order.is_some_and(|it| it.starts_with('D')) })
    }

    fn merge(&mut self) -> Result<ClauseKind> {
        let (pattern, mut on_create, mut on_match) = (self.pattern()?, Vec::new(), Vec::new());
        loop {
            if self.accept("ON CREATE SET") {
                on_create.extend(self.separated(",", Self::assignment)?);
            } else if self.accept("ON MATCH SET") {
                on_match.extend(self.separated(",", Self::assignment)?);
            } else {
                return Ok(ClauseKind::Merge { pattern, on_create, on_match });
            }
        }
    }

    fn assignment(&mut self) -> Result<Assignment<Expr>> {
        let mut assignment = self.target(Change::AddLabels)?;
        match assignment.change {
            Change::AddLabels(_) => return Ok(assignment),
            Change::ReplaceProperties if self.accept("+=") => {
                assignment.change = Change::AddProperties;
            }
            _ => self.expect("=")?,
        }
        Ok(Assignment { value: self.expression()?, ..assignment })
    }

    fn removal(&mut self) -> Result<Assignment<Expr>> {
        match self.target(Change::RemoveLabels)? {
            Assignment { change: Change::ReplaceProperties, .. } => {
                Err(self.expected("a property or a label"))
            }
            removal => Ok(removal),
        }
    }

    /// Parses a property, a variable with labels or a variable, and returns its assignment of null.
    fn target(&mut self, with_labels: fn(Vec<Name>) -> Change) -> Result<Assignment<Expr>> {
        let (mut target, value) = (self.selection()?, self.literal(Value::Null));
        let change = match &target.form {
            Form::Operator(Operator::Property(key)) => Change::Property(Name::clone(key)),
            Form::Variable(_) if self.accept(":") => with_labels(self.separated(":", Self::name)?),
            Form::Variable(_) => Change::ReplaceProperties,
            _ => {
                let message = "only a property or a variable can be changed";
                return Err(Error::syntax("UnexpectedSyntax", message).at(target.at.0));
            }
        };
        Ok(Assignment { target: target.operands.pop().unwrap_or(target), change, value })
    }

    fn index_command(&mut self) -> Result<Option<IndexCommand>> {
        if self.accept("DROP INDEX") || self.accept("DROP CONSTRAINT") {
            let name = self.name()?;
            return Ok(Some(IndexCommand::Drop { name, may_be_missing: self.accept("IF EXISTS") }));
        }
        let is_unique = self.sees("CREATE CONSTRAINT");
        // `CREATE index = (a)` creates a path.
        if self.is_at(self.next + 2, "=")
            || !self.accept("CREATE CONSTRAINT") && !self.accept("CREATE INDEX")
        {
            return Ok(None);
        }
        let is_named = !self.sees("FOR (") && !self.sees("IF NOT EXISTS");
        let name = is_named.then(|| self.name()).transpose()?;
        let (may_exist, ()) = (self.accept("IF NOT EXISTS"), self.expect("FOR (")?);
        let (variable, (), label) = (self.name()?, self.expect(":")?, self.name()?);
        self.expect(if is_unique { ") REQUIRE" } else { ") ON" })?;
        if self.sees("(") && self.encloses(",") {
            return Err(Error::unsupported("an index on several properties"));
        }
        let property = self.selection()?;
        let key = match (property.form, &property.operands[..]) {
            (Form::Operator(Operator::Property(key)), [Expr { form: Form::Variable(it), .. }])
                if *it == variable =>
            {
                key
            }
            _ => return Err(Error::unsupported("an index on anything but a property of its node")),
        };
        if is_unique {
            self.expect("IS UNIQUE")?;
        }
        Ok(Some(IndexCommand::Create { name, may_exist, label, key, is_unique }))
    }
}
