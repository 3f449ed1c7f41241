//! Rewrites the patterns for which the evaluator deviates from the standard, or rejects them.

use std::collections::BTreeSet;
use std::mem::take;

use oxrdf::{BlankNode, NamedNode, Term, Variable};
use spargebra::algebra::{
    AggregateExpression, AggregateFunction, Expression, Function, GraphPattern as Pattern,
    OrderExpression, PropertyPathExpression as Path, QueryDataset,
};
use spargebra::term::{GroundTerm, NamedNodePattern, TermPattern};

use crate::limits::GRAPH_COPIES_MAX;
use crate::term::GRAPH;
use crate::{Error, Result, Store};

struct Corrector<'a> {
    store: &'a dyn Store,
    dataset: Option<&'a QueryDataset>,
    /// The number of subqueries and `MINUS` operators so far.
    scopes: usize,
    /// The number of patterns so far, including copies.
    size: usize,
}

pub(crate) fn correct(
    pattern: &mut Pattern,
    dataset: Option<&QueryDataset>,
    store: &dyn Store,
) -> Result<()> {
    Corrector { store, dataset, scopes: 0, size: 0 }.pattern(pattern)
}

impl Corrector<'_> {
    fn pattern(&mut self, pattern: &mut Pattern) -> Result<()> {
        let (scopes, size) = (self.scopes, self.size);
        self.children(pattern)?;
        self.size += 1;
        match pattern {
            Pattern::Project { .. } | Pattern::Minus { .. } => self.scopes += 1,
            Pattern::Path { .. } => add_empty_path(pattern),
            Pattern::Group { .. } => drop_languages(pattern),
            // The evaluator treats the graph as a further variable of each triple pattern.
            Pattern::Graph { name: NamedNodePattern::Variable(graph), inner }
                if self.scopes > scopes || !reads_graph(inner) =>
            {
                let graphs = self.named_graphs()?;
                self.size += graphs.len() * (self.size - size);
                if self.size > GRAPH_COPIES_MAX {
                    return Err(Error::Limit(format!(
                        "GRAPH {graph} with a subquery or MINUS is evaluated for each graph, and can have {GRAPH_COPIES_MAX} patterns in all"
                    )));
                }
                *pattern = for_each_graph(&graphs, graph, inner);
            }
            _ => {}
        }
        Ok(())
    }

    fn children(&mut self, pattern: &mut Pattern) -> Result<()> {
        match pattern {
            Pattern::Bgp { .. }
            | Pattern::Path { .. }
            | Pattern::Values { .. }
            | Pattern::Service { .. } => Ok(()),
            Pattern::Join { left, right }
            | Pattern::Union { left, right }
            | Pattern::Minus { left, right } => self.pattern(left).and(self.pattern(right)),
            Pattern::LeftJoin { left, right, expression } => {
                self.expressions(expression).and(self.pattern(left)).and(self.pattern(right))
            }
            Pattern::Filter { expr: expression, inner }
            | Pattern::Extend { expression, inner, .. } => {
                self.expression(expression).and(self.pattern(inner))
            }
            Pattern::OrderBy { inner, expression } => {
                let keys = expression
                    .iter_mut()
                    .map(|(OrderExpression::Asc(it) | OrderExpression::Desc(it))| it);
                self.expressions(keys).and(self.pattern(inner))
            }
            Pattern::Group { inner, aggregates, .. } => {
                let arguments =
                    aggregates.iter_mut().filter_map(|(_, aggregate)| match aggregate {
                        AggregateExpression::FunctionCall { expr, .. } => Some(expr),
                        AggregateExpression::CountSolutions { .. } => None,
                    });
                self.expressions(arguments).and(self.pattern(inner))
            }
            Pattern::Graph { inner, .. }
            | Pattern::Project { inner, .. }
            | Pattern::Distinct { inner }
            | Pattern::Reduced { inner }
            | Pattern::Slice { inner, .. } => self.pattern(inner),
        }
    }

    fn expressions<'e>(&mut self, all: impl IntoIterator<Item = &'e mut Expression>) -> Result<()> {
        all.into_iter().try_for_each(|it| self.expression(it))
    }

    fn expression(&mut self, expression: &mut Expression) -> Result<()> {
        use Expression as E;
        match expression {
            E::NamedNode(_) | E::Literal(_) | E::Variable(_) | E::Bound(_) => Ok(()),
            // The evaluator would return the same node for different solutions.
            E::FunctionCall(Function::BNode, arguments) if !arguments.is_empty() => {
                Err(Error::Unsupported("BNODE with an argument".into()))
            }
            E::FunctionCall(_, all) | E::Coalesce(all) => self.expressions(all),
            E::Exists(pattern) => self.pattern(pattern),
            E::UnaryPlus(a) | E::UnaryMinus(a) | E::Not(a) => self.expression(a),
            E::In(a, all) => self.expression(a).and(self.expressions(all)),
            E::If(a, b, c) => self.expressions([a, b, c].map(|it| &mut **it)),
            E::Or(a, b)
            | E::And(a, b)
            | E::Equal(a, b)
            | E::SameTerm(a, b)
            | E::Greater(a, b)
            | E::GreaterOrEqual(a, b)
            | E::Less(a, b)
            | E::LessOrEqual(a, b)
            | E::Add(a, b)
            | E::Subtract(a, b)
            | E::Multiply(a, b)
            | E::Divide(a, b) => self.expression(a).and(self.expression(b)),
        }
    }

    /// Returns the named graphs, or enough of them to exceed the limit.
    fn named_graphs(&self) -> Result<Vec<NamedNode>> {
        if let Some(named) = self.dataset.and_then(|it| it.named.as_ref()) {
            return Ok(named.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect());
        }
        let (mut quads, mut names) = (self.store.quads([None; 5]), BTreeSet::new());
        while names.len() <= GRAPH_COPIES_MAX
            && let Some(mut quad) = quads.next().transpose()?
        {
            names.extend(Some(take(&mut quad[GRAPH])).filter(|name| !name.is_empty()));
        }
        if names.iter().any(|name| name.starts_with("_:")) {
            return Err(Error::Unsupported(
                "a subquery or MINUS in a graph whose name is a blank node".into(),
            ));
        }
        Ok(names.into_iter().map(NamedNode::new_unchecked).collect())
    }
}

/// Returns whether every solution of a pattern comes from a triple.
fn reads_graph(pattern: &Pattern) -> bool {
    match pattern {
        Pattern::Bgp { .. } | Pattern::Path { .. } => true,
        Pattern::Join { left, right } => reads_graph(left) || reads_graph(right),
        Pattern::Union { left, right } => reads_graph(left) && reads_graph(right),
        Pattern::LeftJoin { left: inner, .. }
        | Pattern::Filter { inner, .. }
        | Pattern::Extend { inner, .. } => reads_graph(inner),
        _ => false,
    }
}

fn binding(variable: &Variable, value: GroundTerm) -> Pattern {
    Pattern::Values { variables: vec![variable.clone()], bindings: vec![vec![Some(value)]] }
}

/// Returns the union of a pattern over some graphs, as a balanced tree.
fn for_each_graph(graphs: &[NamedNode], variable: &Variable, inner: &Pattern) -> Pattern {
    match graphs {
        [] => Pattern::Values { variables: vec![variable.clone()], bindings: Vec::new() },
        [graph] => Pattern::Join {
            left: Box::new(Pattern::Graph {
                name: graph.clone().into(),
                inner: Box::new(inner.clone()),
            }),
            right: Box::new(binding(variable, graph.clone().into())),
        },
        _ => {
            let halves: [_; 2] = graphs.split_at(graphs.len() / 2).into();
            let [left, right] = halves.map(|half| Box::new(for_each_graph(half, variable, inner)));
            Pattern::Union { left, right }
        }
    }
}

fn can_be_empty(path: &Path) -> bool {
    match path {
        Path::ZeroOrMore(_) | Path::ZeroOrOne(_) => true,
        Path::Reverse(path) | Path::OneOrMore(path) => can_be_empty(path),
        Path::Alternative(a, b) => can_be_empty(a) || can_be_empty(b),
        _ => false,
    }
}

/// Makes a path of length zero match a constant that the graph does not have.
fn add_empty_path(pattern: &mut Pattern) {
    let Pattern::Path { subject, path, object } = &*pattern else { return };
    let constant = |it: &TermPattern| GroundTerm::try_from(Term::try_from(it.clone()).ok()?).ok();
    let (value, inner) = match (constant(subject), constant(object), subject, object) {
        _ if !can_be_empty(path) => return,
        (Some(value), _, _, TermPattern::Variable(other))
        | (_, Some(value), TermPattern::Variable(other), _) => {
            (value.clone(), binding(other, value))
        }
        (Some(value), Some(other), ..) if value == other => (value, Pattern::default()),
        _ => return,
    };
    let term = TermPattern::from(Term::from(value));
    let found = Pattern::Path { subject: term.clone(), path: path.clone(), object: term };
    let expr = Expression::Not(Box::new(Expression::Exists(Box::new(found))));
    let missing = Pattern::Filter { expr, inner: Box::new(inner) };
    *pattern = Pattern::Union { left: Box::new(take(pattern)), right: Box::new(missing) };
}

/// Removes the language from the results of `GROUP_CONCAT`.
fn drop_languages(pattern: &mut Pattern) {
    let Pattern::Group { aggregates, .. } = pattern else { return };
    let mut renamed = Vec::new();
    for (variable, aggregate) in aggregates {
        if matches!(
            aggregate,
            AggregateExpression::FunctionCall { name: AggregateFunction::GroupConcat { .. }, .. }
        ) {
            let tagged = Variable::new_unchecked(BlankNode::default().into_string());
            renamed.push((std::mem::replace(variable, tagged.clone()), tagged));
        }
    }
    for (variable, tagged) in renamed {
        let expression = Expression::FunctionCall(Function::Str, vec![tagged.into()]);
        *pattern = Pattern::Extend { inner: Box::new(take(pattern)), variable, expression };
    }
}
