//! Rewrites the graph patterns in a `FROM` clause to joins of the tables of a mapped graph.
//!
//! Each variable becomes an alias of the one table that its labels and its neighbors allow. A variable that is the alias of an
//! earlier table in the same join stands for that table's row. As in SQL/PGQ, a match may have an edge twice.

mod resolution;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Delete, Expr, FromTable, FunctionArg, FunctionArgExpr, Join, JoinConstraint,
    JoinOperator, Query, Select, SetExpr, Statement as Sql, TableAlias, TableFactor,
    TableWithJoins, Value, VisitorMut,
};
use pyralog_engine::failure::Failure;
use pyralog_engine::moment;
use pyralog_sql::syntax::{GRAPH_PATTERN, try_visit};

use super::schema::{identifier, table_names};
use super::{EdgeTable, ElementTable, missing_graph};
use crate::catalog::Catalog;
use crate::dialect::{self, binary, last_name, name, parse_expression, parse_query, quoted};
use crate::error::{Result, fail, unsupported};
use crate::storage::Transaction;
use resolution::Resolution;

/// The kind of a node in the arguments of [`GRAPH_PATTERN`].
const NODE: &str = "()";

/// The tables of the aliases in a join so far. Anything but a table has an empty name.
type Aliases = BTreeMap<String, String>;

/// A node or an edge of a pattern. An edge stands between its nodes.
struct Element {
    kind: String,
    variable: String,
    labels: Vec<String>,
    conditions: Vec<Expr>,
}

struct Rewriter<'a> {
    transaction: &'a Transaction,
    catalog: &'a Catalog,
    anonymous: usize,
    /// The aliases of each query that is being visited.
    queries: Vec<Vec<String>>,
    /// For each enclosing subquery that may be correlated, the aliases of the query around it.
    outer: Vec<Vec<String>>,
}

/// Replaces all graph patterns of a statement, and each `GRAPH name` with the edges of that graph.
pub(crate) fn rewrite(statement: &mut Statement, transaction: &Transaction) -> Result<()> {
    try_visit(
        statement,
        &mut Rewriter {
            transaction,
            catalog: &transaction.catalog,
            anonymous: 0,

            queries: Vec::new(),
            outer: Vec::new(),
        },
    )
}

impl VisitorMut for Rewriter<'_> {
    type Break = Failure;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<Failure> {
        self.queries.push(Vec::new());
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<Failure> {
        self.queries.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Failure> {
        self.outer
            .extend(is_subquery(expr).then(|| self.queries.last().cloned().unwrap_or_default()));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Failure> {
        self.outer.pop_if(|_| is_subquery(expr));
        ControlFlow::Continue(())
    }

    fn pre_visit_statement(&mut self, statement: &mut Sql) -> ControlFlow<Failure> {
        let targets = match statement {
            Sql::Update(it) => std::slice::from_ref(&it.table),
            Sql::Delete(Delete { from: FromTable::WithFromKeyword(tables), .. }) => tables,
            _ => &[][..],
        };
        let aliases = targets.iter().filter_map(|it| match &it.relation {
            TableFactor::Table { name, alias, .. } => {
                Some(alias.as_ref().map_or_else(|| last_name(name), |it| dialect::name(&it.name)))
            }
            _ => None,
        });
        self.queries.push(aliases.collect());
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Failure> {
        self.outer.pop_if(|_| matches!(factor, TableFactor::Derived { lateral: true, .. }));
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Failure> {
        for from in &mut select.from {
            match self.joins(from) {
                Ok(condition) => {
                    select.selection =
                        conjunction(select.selection.take().into_iter().chain(condition));
                }
                Err(failure) => return ControlFlow::Break(failure),
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Failure> {
        match factor {
            TableFactor::Table { name, .. } if last_name(name) == GRAPH_PATTERN => {
                ControlFlow::Break(
                    unsupported("GRAPH in this place")
                        .hint("use it in the FROM clause of a SELECT"),
                )
            }
            TableFactor::Derived { lateral: true, .. } => {
                self.outer.push(self.queries.last().cloned().unwrap_or_default());
                ControlFlow::Continue(())
            }
            _ => ControlFlow::Continue(()),
        }
    }
}

impl Rewriter<'_> {
    /// Rewrites a chain of joins. Returns the condition for its first relation, which belongs in `WHERE`.
    fn joins(&mut self, from: &mut TableWithJoins) -> Result<Option<Expr>> {
        let mut aliases = Aliases::new();
        let first = self.relation(&mut from.relation, &mut aliases)?;
        for Join { relation, join_operator, .. } in &mut from.joins {
            let is_outer = matches!(
                join_operator,
                JoinOperator::Right(_) | JoinOperator::RightOuter(_) | JoinOperator::FullOuter(_)
            );
            if is_outer && first.is_some() {
                return Err(unsupported("a RIGHT or FULL JOIN after a graph pattern"));
            }
            let Some(condition) = self.relation(relation, &mut aliases)? else { continue };
            if matches!(join_operator, JoinOperator::CrossJoin(_)) {
                *join_operator = JoinOperator::Inner(JoinConstraint::None);
            }
            let (JoinOperator::Join(constraint)
            | JoinOperator::Inner(constraint)
            | JoinOperator::Left(constraint)
            | JoinOperator::LeftOuter(constraint)) = join_operator
            else {
                return Err(unsupported("this kind of join with a graph pattern"));
            };
            *constraint = JoinConstraint::On(match &*constraint {
                JoinConstraint::None => condition,
                JoinConstraint::On(own) => and(condition, own.clone()),
                _ => return Err(unsupported("USING or NATURAL with a graph pattern")),
            });
        }
        if let Some(known) = self.queries.last_mut() {
            known.extend(aliases.into_keys());
        }
        Ok(first)
    }

    /// Rewrites a relation, and adds its aliases. For a pattern, returns the condition that is not part of the new relation.
    fn relation(
        &mut self,
        relation: &mut TableFactor,
        aliases: &mut Aliases,
    ) -> Result<Option<Expr>> {
        let (table, alias, arguments) = match &*relation {
            TableFactor::Table { name, alias, args, .. } => {
                (last_name(name), alias.clone(), args.clone())
            }
            TableFactor::Derived { alias, .. } => (String::new(), alias.clone(), None),
            _ => return Ok(None),
        };
        let arguments = arguments.filter(|_| table == GRAPH_PATTERN).map_or_default(|it| it.args);
        match (&arguments.iter().map(expression).collect::<Result<Vec<_>>>()?[..], alias) {
            ([Expr::Identifier(graph)], Some(alias)) => {
                *relation = self.edge_rows(&name(graph), alias)?;
            }
            // In `FROM GRAPH name`, the parser sees the table `graph` with an alias.
            ([], Some(alias))
                if table == "graph"
                    && self.catalog.find(&table).is_none()
                    && self.catalog.graphs.contains_key(&name(&alias.name)) =>
            {
                *relation = self.edge_rows(&name(&alias.name), alias)?;
            }
            ([], alias) => {
                let table = moment::split(&table).0.to_owned();
                aliases.insert(alias.map_or_else(|| table.clone(), |it| name(&it.name)), table);
            }
            (_, Some(_)) => return Err(unsupported("an alias for a graph pattern")),
            ([graph, elements @ ..], None) => {
                let graph =
                    if let Expr::Identifier(graph) = graph { Some(name(graph)) } else { None };
                let elements = elements
                    .iter()
                    .map(|it| self.element(it, aliases))
                    .collect::<Result<Vec<_>>>()?;
                let (joined, condition) = self.pattern(graph.as_deref(), &elements, aliases)?;
                *relation = joined;
                return Ok(Some(condition));
            }
        }
        Ok(None)
    }

    /// Returns the edges of a graph with the columns `src`, `dst` and `type`. Those of a single table also have its columns.
    fn edge_rows(&self, graph: &str, alias: TableAlias) -> Result<TableFactor> {
        let (graph, moment) = moment::split(graph);
        let graph = self.transaction.graph(graph)?;
        let selects = graph.edges.iter().map(|EdgeTable { element, ends }| {
            let [[source], [target]] = ends.each_ref().map(|it| &it.columns[..]) else {
                return Err(unsupported("GRAPH without a pattern for keys of several columns"));
            };
            let label = format!("'{}'", element.labels[0].replace('\'', "''"));
            let mut columns =
                vec![(identifier(source), "src"), (identifier(target), "dst"), (label, "type")];
            let (is_only, table) =
                (graph.edges.len() == 1, self.catalog.tables.get(&element.table));
            columns.retain(|(value, name)| {
                !is_only
                    || *value != identifier(name)
                        && table.is_none_or(|it| it.find_slot(name).is_none())
            });
            let columns = columns.iter().map(|(value, name)| format!("{value} AS {name}"));
            let columns: Vec<_> = columns.chain(is_only.then(|| "*".to_owned())).collect();
            Ok(format!(
                "SELECT {} FROM {}",
                columns.join(", "),
                element.source(self.catalog, moment)
            ))
        });
        let mut selects = selects.collect::<Result<Vec<_>>>()?;
        if graph.is_native() {
            let [_, table] = table_names(&graph.name);
            let edges = ElementTable { table, labels: Vec::new(), properties: None };
            selects.push(format!("SELECT * FROM {}", edges.source(self.catalog, moment)));
        } else if selects.is_empty() {
            return Err(fail("42809", format!("the graph `{}` has no edge table", graph.name)));
        }
        let subquery = parse_query(&selects.join(" UNION ALL "))?;
        Ok(TableFactor::Derived { lateral: false, subquery, alias: Some(alias), sample: None })
    }

    fn element(&mut self, tuple: &Expr, aliases: &Aliases) -> Result<Element> {
        let members = if let Expr::Tuple(members) = tuple { &members[..] } else { &[] };
        let [Expr::Value(kind), variable, Expr::Value(labels), condition, properties @ ..] =
            members
        else {
            return Err(invalid());
        };
        let variable = if let Expr::Identifier(variable) = variable {
            let variable = name(variable);
            if !aliases.contains_key(&variable)
                && self.outer.iter().flatten().any(|it| *it == variable)
            {
                let failure = fail(
                    "42712",
                    format!(
                        "the variable `{variable}` of a graph pattern is an alias of an outer query"
                    ),
                );
                return Err(failure.hint("rename it, and compare the keys of the two in WHERE"));
            }
            quoted(&variable)
        } else {
            self.anonymous += 1;
            quoted(&format!("$element {}", self.anonymous))
        };
        let mut conditions: Vec<_> = Some(condition.clone())
            .filter(|it| *it != Expr::value(Value::Boolean(true)))
            .into_iter()
            .collect();
        for pair in properties.chunks(2) {
            let [Expr::Identifier(key), value] = pair else { return Err(invalid()) };
            let column = Expr::CompoundIdentifier(vec![variable.clone(), key.clone()]);
            conditions.push(binary(
                column,
                BinaryOperator::Eq,
                Expr::Nested(Box::new(value.clone())),
            ));
        }
        let [kind, labels] =
            [kind, labels].map(|it| it.value.clone().into_string().unwrap_or_default());
        let labels = labels.split_terminator('|').map(str::to_owned).collect();
        Ok(Element { kind, variable: variable.value, labels, conditions })
    }

    /// Returns the join of the new variables of a pattern, and the remaining condition.
    fn pattern(
        &self,
        graph: Option<&str>,
        elements: &[Element],
        aliases: &mut Aliases,
    ) -> Result<(TableFactor, Expr)> {
        let (graph, moment) = graph.map(moment::split).unzip();
        let resolution = self.resolve(graph, elements, aliases)?;
        self.transaction.graph(&resolution.graph.name)?;
        let (mut links, mut placed, mut from) =
            (resolution.links(elements), BTreeSet::new(), Vec::new());
        for (position, Element { variable, .. }) in elements.iter().enumerate() {
            if aliases.contains_key(variable) {
                continue;
            }
            let (table, source) = resolution
                .source(position, variable, |it| it.source(self.catalog, moment.flatten()));
            aliases.insert(variable.clone(), table.to_owned());
            placed.insert(variable.as_str());
            let own: Vec<_> = links
                .extract_if(.., |it| it.0.iter().all(|it| placed.contains(it)))
                .map(|it| it.1)
                .collect();
            let source = format!("{source} AS {}", identifier(variable));
            from.push(match &own[..] {
                _ if from.is_empty() => source,
                [] => format!("CROSS JOIN {source}"),
                _ => format!("JOIN {source} ON {}", own.join(" AND ")),
            });
        }
        let from = match &from[..] {
            [] => return Err(fail("42601", "a graph pattern needs a new variable")),
            [only] => only.clone(),
            _ => format!("({})", from.join(" ")),
        };
        let SetExpr::Select(mut select) = *parse_query(&format!("SELECT 1 FROM {from}"))?.body
        else {
            return Err(invalid());
        };
        let links = links.iter().map(|it| parse_expression(&it.1)).collect::<Result<Vec<_>>>()?;
        let condition = conjunction(
            links.into_iter().chain(elements.iter().flat_map(|it| it.conditions.clone())),
        );
        Ok((
            select.from.swap_remove(0).relation,
            condition.unwrap_or(Expr::value(Value::Boolean(true))),
        ))
    }

    /// Resolves a pattern in the named graph, or else in the only graph that it fits.
    fn resolve<'a>(
        &'a self,
        graph: Option<&str>,
        elements: &'a [Element],
        aliases: &Aliases,
    ) -> Result<Resolution<'a>> {
        if let Some(graph) = graph {
            let graph = self.catalog.graphs.get(graph).ok_or_else(|| missing_graph(graph))?;
            return Resolution::new(graph, elements, aliases);
        }
        let graphs = self.catalog.graphs.values().filter(|it| !it.is_native());
        let (mut fits, mut failures): (Vec<_>, Vec<_>) =
            graphs.map(|it| Resolution::new(it, elements, aliases)).partition(Result::is_ok);
        match (fits.len(), failures.len()) {
            (1, _) => fits.remove(0),
            (0, 1) => failures.remove(0),
            (0, _) => Err(fail("42P01", "no property graph fits the pattern")
                .hint("CREATE PROPERTY GRAPH defines one")),
            _ => Err(fail("42P09", "several property graphs fit the pattern")
                .hint("name one after GRAPH")),
        }
    }
}

fn is_subquery(expr: &Expr) -> bool {
    matches!(expr, Expr::Exists { .. } | Expr::Subquery(_) | Expr::InSubquery { .. })
}

fn expression(argument: &FunctionArg) -> Result<&Expr> {
    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = argument {
        Ok(expr)
    } else {
        Err(invalid())
    }
}

fn and(left: Expr, right: Expr) -> Expr {
    let [left, right] = [left, right].map(|it| Expr::Nested(Box::new(it)));
    binary(left, BinaryOperator::And, right)
}

fn conjunction(conditions: impl Iterator<Item = Expr>) -> Option<Expr> {
    conditions.reduce(and)
}

fn invalid() -> Failure {
    fail("42601", "invalid graph pattern")
}
