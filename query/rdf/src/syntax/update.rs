//! Parses updates.

use std::rc::Rc;

use hashbrown::HashMap;
use oxiri::Iri;

use super::lexer::Token;
use super::{Parser, Request, Scope};
use crate::Result;
use crate::algebra::{GraphSelection, Group, Operand, Select, Template};
use crate::budget::{Meter, with_stack};
use crate::term::Term;

/// An operation of an update. The name of the default graph is empty.
pub(crate) enum Operation {
    InsertData(Vec<Template>),
    DeleteData(Vec<Template>),
    Modify(Box<Modify>),
    Load {
        is_silent: bool,
    },
    /// `CLEAR` or `DROP`.
    Clear(Target),
    Create {
        graph: Term,
        is_silent: bool,
    },
    /// `ADD`, `COPY` or `MOVE`.
    Transfer {
        mode: TransferMode,
        source: Term,
        destination: Term,
        is_silent: bool,
    },
}

pub(crate) struct Modify {
    pub(crate) delete: Vec<Template>,
    pub(crate) insert: Vec<Template>,
    pub(crate) select: Select,
    pub(crate) graphs: GraphSelection,
    pub(crate) base: Option<Iri<String>>,
}

#[derive(PartialEq, Eq)]
pub(crate) enum Target {
    Graph(Term),
    Named,
    All,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransferMode {
    Add,
    Copy,
    Move,
}

/// Parses all operations of an update.
pub(crate) fn parse(request: &Request, meter: &Rc<Meter>) -> Result<Vec<Operation>> {
    with_stack(|| {
        let (mut parser, mut operations) = (Parser::new(request, meter)?, Vec::new());
        let mut owners = HashMap::new();
        loop {
            parser.prologue()?;
            if parser.token == Token::End {
                return Ok(operations);
            }
            (parser.scope, parser.labels) = (Scope::default(), HashMap::new());
            let (position, operation) = (parser.span.start, parser.operation()?);
            if let Operation::InsertData(data) = &operation
                && let Some(label) = blank_nodes(data)
                    .find(|it| *owners.entry((*it).clone()).or_insert(position) != position)
            {
                let reason = format!("{} is used in another operation", label.text());
                return Err(parser.error_at(position, reason));
            }
            operations.push(operation);
            if !parser.eat(";")? {
                return parser.expect_end().map(|()| operations);
            }
        }
    })
}

fn blank_nodes(templates: &[Template]) -> impl Iterator<Item = &Term> {
    templates
        .iter()
        .flat_map(|it| &it.triple)
        .filter_map(Operand::constant)
        .filter(|it| it.is_blank())
}

impl Parser<'_> {
    fn operation(&mut self) -> Result<Operation> {
        if ["INSERT", "DELETE", "WITH"].iter().any(|it| self.is(it)) {
            return self.change();
        }
        let keywords = ["LOAD", "CLEAR", "DROP", "CREATE", "ADD", "COPY", "MOVE"];
        let Some(keyword) = keywords.into_iter().find(|it| self.is(it)) else {
            return self.expected("an update operation, such as INSERT or DELETE");
        };
        self.advance()?;
        let is_silent = self.eat("SILENT")?;
        let mode = match keyword {
            "ADD" => TransferMode::Add,
            "COPY" => TransferMode::Copy,
            "MOVE" => TransferMode::Move,
            "CREATE" => return Ok(Operation::Create { graph: self.graph()?, is_silent }),
            "LOAD" => {
                self.iri()?;
                if self.eat("INTO")? {
                    self.graph()?;
                }
                return Ok(Operation::Load { is_silent });
            }
            _ => return Ok(Operation::Clear(self.target()?)),
        };
        let source = self.graph_or_default()?;
        self.expect("TO")?;
        Ok(Operation::Transfer { mode, source, destination: self.graph_or_default()?, is_silent })
    }

    fn graph(&mut self) -> Result<Term> {
        self.expect("GRAPH")?;
        self.iri()
    }

    fn graph_or_default(&mut self) -> Result<Term> {
        if self.eat("DEFAULT")? {
            return Ok(Term::default());
        }
        self.eat("GRAPH")?;
        self.iri()
    }

    fn target(&mut self) -> Result<Target> {
        Ok(if self.eat("ALL")? {
            Target::All
        } else if self.eat("NAMED")? {
            Target::Named
        } else if self.eat("DEFAULT")? {
            Target::Graph(Term::default())
        } else {
            Target::Graph(self.graph()?)
        })
    }

    /// Parses an operation that begins with `WITH`, `DELETE` or `INSERT`.
    fn change(&mut self) -> Result<Operation> {
        let (position, has_with) = (self.span.start, self.eat("WITH")?);
        let default = if has_with { self.iri()? } else { Term::default() };
        let (deletes, mut delete, mut insert) = (self.eat("DELETE")?, Vec::new(), Vec::new());
        let is_abbreviated = deletes && !has_with && self.eat("WHERE")?;
        if deletes {
            let is_data = !has_with && !is_abbreviated && self.eat("DATA")?;
            delete = self.quads(&default)?;
            if blank_nodes(&delete).next().is_some() {
                return Err(self.error_at(position, "DELETE cannot have blank nodes"));
            }
            if is_data {
                return self.check_data(position, delete).map(Operation::DeleteData);
            }
        }
        if !deletes || !is_abbreviated && self.is("INSERT") {
            self.expect("INSERT")?;
            let is_data = !has_with && !deletes && self.eat("DATA")?;
            insert = self.quads(&default)?;
            if is_data {
                return self.check_data(position, insert).map(Operation::InsertData);
            }
        }
        let (using, pattern) = if is_abbreviated {
            (None, self.pattern_of(&delete, &default)?)
        } else {
            self.where_clause()?
        };
        let given = self.request.graphs()?;
        if given.is_some() && (has_with || using.is_some()) {
            return Err(
                self.error_at(position, "USING and WITH exclude the parameter using-graph-uri")
            );
        }
        let graphs =
            given.or(using).unwrap_or_else(|| GraphSelection::with_default(default.text()));
        let (select, base) = (Select::all(pattern, self.scope.names.len()), self.base.clone());
        Ok(Operation::Modify(Modify { delete, insert, select, graphs, base }.into()))
    }

    fn where_clause(&mut self) -> Result<(Option<GraphSelection>, Group)> {
        let using = self.graph_selection("USING")?;
        self.expect("WHERE")?;
        Ok((using, self.group()?))
    }

    fn quads(&mut self, default: &Term) -> Result<Vec<Template>> {
        let (default, mut templates) = (Operand::Constant(default.clone()), Vec::new());
        self.enclosed(["{", "}"], |parser| {
            parser.templates(&default, &mut templates)?;
            while parser.eat("GRAPH")? {
                let graph = parser.variable_or_iri()?;
                parser.enclosed(["{", "}"], |it| it.templates(&graph, &mut templates))?;
                parser.eat(".")?;
                parser.templates(&default, &mut templates)?;
            }
            Ok(templates)
        })
    }

    fn check_data(&self, position: usize, data: Vec<Template>) -> Result<Vec<Template>> {
        if !self.scope.slots.is_empty() {
            Err(self.error_at(position, "DATA cannot have variables"))
        } else if data.iter().any(|it| it.triple[0].constant().is_some_and(Term::is_literal)) {
            Err(self.error_at(position, "a literal cannot be a subject"))
        } else {
            Ok(data)
        }
    }
}
