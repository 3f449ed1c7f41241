//! Parses graph patterns, triples and property paths.

use std::cell::RefCell;

use super::Parser;
use super::lexer::Token;
use crate::Result;
use crate::algebra::{
    Element, Expression, Group, Kind, Operand, Path, PathPattern, Scan, Slot, Slots, Template,
};
use crate::evaluation::function::Function;
use crate::evaluation::table::Table;
use crate::term::{OrderedSet, RDF, RDF_TYPE, Term};

/// The keywords that can follow triples without a dot between them.
const ELEMENT_STARTS: [&str; 9] =
    ["{", "}", "OPTIONAL", "MINUS", "GRAPH", "SERVICE", "FILTER", "BIND", "VALUES"];

/// The receiver of parsed triples.
pub(super) enum Triples<'t> {
    /// Patterns, which may have paths, and whose blank nodes are variables.
    Patterns(&'t mut Vec<Element>),
    /// Templates for a graph.
    Templates(&'t mut Vec<Template>, &'t Operand),
}

enum Verb {
    Simple(Operand),
    Path(Path),
}

/// The content of a group, apart from its filters, and the conditions of these filters.
type GroupParts = (Vec<Element>, Vec<Expression>);

impl Parser<'_> {
    pub(super) fn group(&mut self) -> Result<Group> {
        let parts = self.enclosed(["{", "}"], Self::group_parts)?;
        self.filtered(parts)
    }

    fn filtered(&mut self, (mut elements, conditions): GroupParts) -> Result<Group> {
        for condition in conditions {
            elements.push(self.element(Kind::Filter(condition))?);
        }
        let mut group = Group::new(elements);
        for (slot, terms) in group.restrictions() {
            let (mut table, mut seen) =
                (Table::new(1, self.meter), OrderedSet::<Term>::new(self.meter));
            for term in terms {
                if seen.add(&term)? {
                    table.push(&[Some(term)])?;
                }
            }
            group.elements.insert(0, Element::new(Kind::Values(vec![slot], table.into())));
        }
        Ok(group)
    }

    fn group_parts(&mut self) -> Result<GroupParts> {
        if self.is("SELECT") {
            return Ok((vec![self.subquery()?], Vec::new()));
        }
        let (mut elements, mut conditions) = (Vec::<Element>::new(), Vec::new());
        let (mut block, mut in_scope) = (self.meter.next_serial(), Slots::new());
        while !self.is("}") {
            let start = elements.len();
            if self.eat("FILTER")? {
                match self.with_aggregates(false, Self::constraint)? {
                    Expression::Call(Function::And, parts) => conditions.extend(parts),
                    other => conditions.push(other),
                }
            } else if let Some(kind) = self.keyword_element(&in_scope)? {
                elements.push(self.element(kind)?);
                block = self.meter.next_serial();
            } else {
                self.block = block;
                self.triples(&mut Triples::Patterns(&mut elements))?;
                if !self.is(".") && !ELEMENT_STARTS.iter().any(|it| self.is(it)) {
                    return self.expected("`.` or `}`");
                }
            }
            in_scope.extend(elements[start..].iter().flat_map(|it| &it.footprint.possible));
            self.eat(".")?;
        }
        Ok((elements, conditions))
    }

    /// Parses an element other than a filter or triples, if one follows.
    fn keyword_element(&mut self, in_scope: &Slots) -> Result<Option<Kind>> {
        Ok(Some(if self.is("{") {
            Kind::Union(self.separated("UNION", Self::group)?)
        } else if self.eat("OPTIONAL")? {
            let (elements, conditions) = self.enclosed(["{", "}"], Self::group_parts)?;
            let right = self.element(Kind::Union(vec![Group::new(elements)]))?;
            Kind::Optional(right.into(), conditions)
        } else if self.eat("MINUS")? {
            let right = Kind::Union(vec![self.group()?]);
            Kind::Minus(self.element(right)?.into())
        } else if self.eat("GRAPH")? {
            Kind::Graph(self.variable_or_iri()?, self.group()?.into())
        } else if self.eat("SERVICE")? {
            if !self.eat("SILENT")? {
                return Err(crate::Error::Unsupported("SERVICE".into()));
            }
            // The result of a silent failure is one empty solution.
            self.variable_or_iri()?;
            self.group()?;
            Kind::Union(vec![Group::new(Vec::new())])
        } else if self.eat("BIND")? {
            let position = self.span.start;
            let (expression, slot) = self.with_aggregates(false, Self::assignment)?;
            if in_scope.contains(&slot) {
                return Err(self.already_bound(position, slot));
            }
            Kind::Bind(slot, expression)
        } else if self.eat("VALUES")? {
            self.values()?
        } else {
            return Ok(None);
        }))
    }

    /// Parses `(expression AS ?variable)`.
    pub(super) fn assignment(&mut self) -> Result<(Expression, Slot)> {
        self.enclosed(["(", ")"], |parser| {
            let expression = parser.expression()?;
            parser.expect("AS")?;
            Ok((expression, parser.variable()?))
        })
    }

    /// Parses the rest of `VALUES`.
    pub(super) fn values(&mut self) -> Result<Kind> {
        let (has_parentheses, mut slots) = (self.eat("(")?, Vec::new());
        while if has_parentheses { !self.eat(")")? } else { slots.is_empty() } {
            let (position, slot) = (self.span.start, self.variable()?);
            if slots.contains(&slot) {
                return Err(self.already_bound(position, slot));
            }
            slots.push(slot);
        }
        let cell = |parser: &mut Self| match parser.constant()? {
            None if !parser.eat("UNDEF")? => parser.expected("an IRI, a literal or UNDEF"),
            cell => Ok(cell),
        };
        let row =
            |parser: &mut Self| slots.iter().map(|_| cell(parser)).collect::<Result<Vec<_>>>();
        let mut table = Table::new(slots.len(), self.meter);
        self.expect("{")?;
        while !self.eat("}")? {
            table.push(&if has_parentheses {
                self.enclosed(["(", ")"], row)?
            } else {
                row(self)?
            })?;
        }
        Ok(Kind::Values(slots, table.into()))
    }

    /// Parses the triples of one subject.
    pub(super) fn triples(&mut self, triples: &mut Triples<'_>) -> Result<()> {
        let (subject, has_content) = self.node(triples)?;
        if has_content && !self.is_verb() { Ok(()) } else { self.properties(&subject, triples) }
    }

    fn is_verb(&self) -> bool {
        self.is_variable()
            || self.is_iri()
            || matches!(self.token, Token::Word("a" | "^" | "!" | "("))
    }

    fn properties(&mut self, subject: &Operand, triples: &mut Triples<'_>) -> Result<()> {
        loop {
            let verb = match triples {
                _ if self.is_variable() => Verb::Simple(Operand::Variable(self.variable()?)),
                _ if !self.is_verb() => return self.expected("a predicate"),
                Triples::Patterns(_) => Verb::Path(self.path()?),
                Triples::Templates(..) => Verb::Simple(Operand::Constant(self.predicate()?)),
            };
            self.separated(",", |parser| {
                let (subject, object) = (subject.clone(), parser.node(triples)?.0);
                match (&verb, &mut *triples) {
                    (Verb::Simple(verb), triples) => {
                        parser.add([subject, verb.clone(), object], triples)
                    }
                    (Verb::Path(path), Triples::Patterns(elements)) => {
                        parser.add_path(path, [subject, object], elements)
                    }
                    (Verb::Path(_), Triples::Templates(..)) => {
                        unreachable!("templates have no paths")
                    }
                }
            })?;
            let is_continued = self.is(";");
            while self.eat(";")? {}
            if !is_continued || !self.is_verb() {
                return Ok(());
            }
        }
    }

    /// Parses a subject or an object. Also returns whether it contains triples, as `[ :p 1 ]` does.
    fn node(&mut self, triples: &mut Triples<'_>) -> Result<(Operand, bool)> {
        let operand = match self.token {
            Token::Word("[") => {
                return self.enclosed(["[", "]"], |parser| {
                    let (node, has_content) = (parser.unlabeled_node(triples)?, !parser.is("]"));
                    if has_content {
                        parser.properties(&node, triples)?;
                    }
                    Ok((node, has_content))
                });
            }
            Token::Word("(") => return self.enclosed(["(", ")"], |it| it.collection(triples)),
            Token::Variable(_) => Operand::Variable(self.variable()?),
            Token::Blank(label) => {
                let operand = match (triples, self.labels.get(label).copied()) {
                    (Triples::Templates(..), _) => Operand::Constant(Term::resource(label)),
                    (_, Some((block, slot))) if block == self.block => Operand::Variable(slot),
                    (_, Some(_)) => {
                        return Err(self.error(format_args!("{label} is used in another pattern")));
                    }
                    (_, None) => {
                        let slot = self.unnamed_slot()?;
                        self.labels.insert(label, (self.block, slot));
                        Operand::Variable(slot)
                    }
                };
                self.advance().map(|_| operand)?
            }
            _ => match self.constant()? {
                Some(term) => Operand::Constant(term),
                None => return self.expected("a variable, an IRI or a literal"),
            },
        };
        Ok((operand, false))
    }

    fn unlabeled_node(&mut self, triples: &Triples<'_>) -> Result<Operand> {
        Ok(match triples {
            Triples::Patterns(_) => Operand::Variable(self.unnamed_slot()?),
            // No label of the request contains `#`.
            Triples::Templates(..) => {
                Operand::Constant(Term::resource(&format!("_:#{}", self.meter.next_serial())))
            }
        })
    }

    fn collection(&mut self, triples: &mut Triples<'_>) -> Result<(Operand, bool)> {
        let [first, rest, mut list] = ["first", "rest", "nil"]
            .map(|it| Operand::Constant(Term::resource(&[RDF, it].concat())));
        let mut items = Vec::new();
        while !self.is(")") {
            items.push(self.node(triples)?.0);
        }
        for item in items.iter().rev() {
            let node = self.unlabeled_node(triples)?;
            self.add([node.clone(), first.clone(), item.clone()], triples)?;
            self.add([node.clone(), rest.clone(), list], triples)?;
            list = node;
        }
        Ok((list, !items.is_empty()))
    }

    fn add(&mut self, triple: [Operand; 3], triples: &mut Triples<'_>) -> Result<()> {
        match triples {
            Triples::Patterns(elements) => elements.push(self.element(Kind::triple(triple))?),
            Triples::Templates(templates, graph) => {
                self.meter.allocate(size_of::<Template>())?;
                templates.push(Template { triple, graph: (*graph).clone() });
            }
        }
        Ok(())
    }

    /// Adds a path as triples, unions and filters, which keep duplicates. Only repetitions need a search.
    fn add_path(
        &mut self,
        path: &Path,
        ends: [Operand; 2],
        elements: &mut Vec<Element>,
    ) -> Result<()> {
        let [mut subject, object] = ends;
        let kind = match path {
            Path::Link(scan) => {
                let predicate = scan.constants[1].clone().expect("a link has a predicate");
                Kind::triple([subject, Operand::Constant(predicate), object])
            }
            Path::Negated(_, excluded) => {
                let predicate = Operand::Variable(self.unnamed_slot()?);
                let mut arguments = vec![Expression::Operand(predicate.clone())];
                arguments.extend(excluded.iter().cloned().map(Expression::constant));
                self.meter.allocate(size_of_val(&arguments[..]))?;
                let condition = Expression::Call(Function::NotIn, arguments);
                let triple = self.element(Kind::triple([subject, predicate, object]))?;
                Kind::Union(vec![self.filtered((vec![triple], vec![condition]))?])
            }
            Path::Inverse(path) => return self.add_path(path, [object, subject], elements),
            Path::Sequence(paths) => {
                let (last, others) = paths.split_last().expect("a sequence is not empty");
                for path in others {
                    let next = Operand::Variable(self.unnamed_slot()?);
                    self.add_path(path, [subject, next.clone()], elements)?;
                    subject = next;
                }
                return self.add_path(last, [subject, object], elements);
            }
            Path::Alternative(paths) => {
                let branches = paths.iter().map(|path| {
                    let mut branch = Vec::new();
                    self.add_path(path, [subject.clone(), object.clone()], &mut branch)?;
                    Ok(Group::new(branch))
                });
                Kind::Union(branches.collect::<Result<_>>()?)
            }
            Path::Repeat { .. } => {
                let (path, ends) = (self.copy_path(path)?, [subject, object]);
                Kind::Path(PathPattern { path, ends, recent: RefCell::default() }.into())
            }
        };
        self.element(kind).map(|element| elements.push(element))
    }

    /// Copies a path for one of its objects. Each copy has its own state.
    fn copy_path(&self, path: &Path) -> Result<Path> {
        self.meter.allocate(size_of::<(Path, Scan)>())?;
        let all = |paths: &[Path]| paths.iter().map(|it| self.copy_path(it)).collect::<Result<_>>();
        Ok(match path {
            Path::Link(scan) => {
                Path::Link(Scan { constants: scan.constants.clone(), ..Scan::default() }.into())
            }
            Path::Negated(_, excluded) => {
                self.meter.allocate(size_of_val(&excluded[..]))?;
                Path::Negated(Box::default(), excluded.clone())
            }
            Path::Inverse(path) => Path::Inverse(self.copy_path(path)?.into()),
            Path::Sequence(paths) => Path::Sequence(all(paths)?),
            Path::Alternative(paths) => Path::Alternative(all(paths)?),
            &Path::Repeat { ref path, is_optional, is_unbounded } => {
                Path::Repeat { path: self.copy_path(path)?.into(), is_optional, is_unbounded }
            }
        })
    }

    fn predicate(&mut self) -> Result<Term> {
        // This is the only keyword that is case-sensitive.
        if self.token == Token::Word("a") {
            self.advance().map(|_| Term::resource(RDF_TYPE))
        } else {
            self.iri()
        }
    }

    fn path(&mut self) -> Result<Path> {
        let sequence =
            |it: &mut Self| Ok(combine(it.separated("/", Self::path_step)?, Path::Sequence));
        Ok(combine(self.separated("|", sequence)?, Path::Alternative))
    }

    fn path_step(&mut self) -> Result<Path> {
        let is_inverse = self.eat("^")?;
        let mut path = if self.is("(") {
            self.enclosed(["(", ")"], Self::path)?
        } else if self.eat("!")? {
            self.negated_path()?
        } else {
            let constants = [None, Some(self.predicate()?), None];
            Path::Link(Scan { constants, ..Scan::default() }.into())
        };
        if let Token::Word(modifier @ ("?" | "*" | "+")) = self.token {
            let (is_optional, is_unbounded) = (modifier != "+", modifier != "?");
            path = Path::Repeat { path: path.into(), is_optional, is_unbounded };
            self.advance()?;
        }
        Ok(if is_inverse { Path::Inverse(path.into()) } else { path })
    }

    fn negated_path(&mut self) -> Result<Path> {
        let (mut forward, mut backward) = (Vec::new(), Vec::new());
        let mut member = |parser: &mut Self| {
            let excluded = if parser.eat("^")? { &mut backward } else { &mut forward };
            parser.predicate().map(|it| excluded.push(it))
        };
        if self.is("(") {
            self.enclosed(["(", ")"], |parser| {
                if parser.is(")") { Ok(()) } else { parser.separated("|", member).map(drop) }
            })?;
        } else {
            member(self)?;
        }
        let mut paths = Vec::new();
        if !forward.is_empty() || backward.is_empty() {
            paths.push(Path::Negated(Box::default(), forward));
        }
        if !backward.is_empty() {
            paths.push(Path::Inverse(Path::Negated(Box::default(), backward).into()));
        }
        Ok(combine(paths, Path::Alternative))
    }

    /// Parses triples up to a closing brace or `GRAPH`.
    pub(super) fn templates(
        &mut self,
        graph: &Operand,
        templates: &mut Vec<Template>,
    ) -> Result<()> {
        while !self.is("}") && !self.is("GRAPH") {
            self.triples(&mut Triples::Templates(templates, graph))?;
            if !self.eat(".")? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the pattern of `CONSTRUCT WHERE` or `DELETE WHERE`, given their templates and the name of their default graph.
    pub(super) fn pattern_of(&mut self, templates: &[Template], default: &Term) -> Result<Group> {
        let (mut elements, mut blanks) = (Vec::new(), hashbrown::HashMap::new());
        for template in templates {
            let mut triple = template.triple.clone();
            for operand in &mut triple {
                if let Some(blank) = operand.constant().filter(|it| it.is_blank()).cloned() {
                    if !blanks.contains_key(&blank) {
                        blanks.insert(blank.clone(), self.unnamed_slot()?);
                    }
                    *operand = Operand::Variable(blanks[&blank]);
                }
            }
            let mut element = self.element(Kind::triple(triple))?;
            if template.graph.constant() != Some(default) {
                let group = Group::new(vec![element]);
                element = Element::new(Kind::Graph(template.graph.clone(), group.into()));
            }
            elements.push(element);
        }
        Ok(Group::new(elements))
    }
}

/// Returns the only item, or the combination of several.
pub(super) fn combine<T>(mut items: Vec<T>, several: impl FnOnce(Vec<T>) -> T) -> T {
    if items.len() == 1 { items.swap_remove(0) } else { several(items) }
}
