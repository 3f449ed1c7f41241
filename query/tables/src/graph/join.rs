//! Rewrites the graph patterns in a `FROM` clause to joins of the tables of a mapped graph.
//!
//! Each variable becomes an alias of the one table that its labels and its neighbors allow. A variable that is the alias of an
//! earlier table in the same join stands for that table's row. As in SQL/PGQ, a match may have an edge twice.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Join, JoinConstraint,
    JoinOperator, Select, SelectItem, SetExpr, TableAlias, TableFactor, TableWithJoins, Value,
    VisitorMut,
};
use pyralog_engine::failure::Failure;
use pyralog_engine::moment;
use pyralog_engine::statement::{GRAPH_PATTERN, try_visit};

use super::schema::{identifier, table_names};
use super::{EdgeTable, ElementTable, Graph, missing_graph};
use crate::catalog::Catalog;
use crate::dialect::{binary, last_name, name, parse_expression, parse_query, quoted, take};
use crate::error::{Result, fail, unsupported};
use crate::storage::Transaction;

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

/// An edge table, and whether its source is on the right of the pattern.
type Orientation = (usize, bool);

/// The tables that a pattern uses in a graph.
struct Resolution<'a> {
    graph: &'a Graph,
    /// The vertex table of each variable.
    nodes: BTreeMap<&'a str, usize>,
    /// For the position of each edge, its table in one or both orientations.
    edges: BTreeMap<usize, Vec<Orientation>>,
}

struct Rewriter<'a> {
    transaction: &'a Transaction,
    catalog: &'a Catalog,
    anonymous: usize,
    /// The variables of the patterns in the current `SELECT`.
    variables: Vec<String>,
}

/// Replaces all graph patterns of a statement, and each `GRAPH name` with the edges of that graph.
pub(crate) fn rewrite(statement: &mut Statement, transaction: &Transaction) -> Result<()> {
    try_visit(
        statement,
        &mut Rewriter {
            transaction,
            catalog: &transaction.catalog,
            anonymous: 0,
            variables: Vec::new(),
        },
    )
}

impl VisitorMut for Rewriter<'_> {
    type Break = Failure;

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
        let variables = std::mem::take(&mut self.variables);
        for item in &mut select.projection {
            count_matches(item, &variables);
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
        let arguments =
            arguments.filter(|_| table == GRAPH_PATTERN).map(|it| it.args).unwrap_or_default();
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
                aliases.insert(alias.map_or_else(|| table.clone(), |it| it.name.value), table);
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
            // The engine distinguishes the cases of an alias, so all occurrences get the first spelling.
            let is_same = |it: &&String| {
                variable.quote_style.is_none() && it.eq_ignore_ascii_case(&variable.value)
            };
            let known = aliases.keys().chain(&self.variables).find(is_same);
            let variable = quoted(known.unwrap_or(&variable.value));
            self.variables.push(variable.value.clone());
            variable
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

impl Element {
    fn allows(&self, table: &ElementTable) -> bool {
        self.labels.is_empty()
            || self
                .labels
                .iter()
                .any(|it| table.labels.iter().any(|own| own.eq_ignore_ascii_case(it)))
    }
}

impl<'a> Resolution<'a> {
    fn new(graph: &'a Graph, elements: &'a [Element], aliases: &Aliases) -> Result<Self> {
        if graph.is_native() {
            return Err(unsupported("a pattern in SQL for a native graph")
                .hint("use the table function CYPHER"));
        }
        let (mut nodes, mut edges) =
            (BTreeMap::<&str, Vec<usize>>::new(), BTreeMap::<usize, Vec<Orientation>>::new());
        for (position, element) in elements.iter().enumerate() {
            let (variable, bound) = (element.variable.as_str(), aliases.get(&element.variable));
            if element.kind == NODE {
                let tables =
                    nodes.entry(variable).or_insert_with(|| (0..graph.vertices.len()).collect());
                tables.retain(|it| {
                    let table = &graph.vertices[*it].element;
                    element.allows(table) && bound.is_none_or(|it| *it == table.table)
                });
            } else if bound.is_some()
                || elements.iter().filter(|it| it.variable == variable).count() > 1
            {
                return Err(fail(
                    "42712",
                    format!("the edge `{variable}` has a name that is already in use"),
                ));
            } else {
                let tables =
                    (0..graph.edges.len()).filter(|it| element.allows(&graph.edges[*it].element));
                let excluded = |is_reversed| if is_reversed { "->" } else { "<-" };
                let orientations = tables.flat_map(|it| [(it, false), (it, true)]);
                edges.insert(
                    position,
                    orientations.filter(|it| element.kind != excluded(it.1)).collect(),
                );
            }
        }
        // Each round passes what is known about a table along the pattern, in both directions.
        let positions: Vec<_> = edges.keys().copied().collect();
        for &position in
            positions.iter().chain(positions.iter().rev()).cycle().take(4 * positions.len())
        {
            let neighbors = [position - 1, position + 1]
                .map(|it| elements.get(it).map_or("", |it| &it.variable));
            let vertex = |(table, is_reversed): Orientation, side: usize| {
                graph.edges[table].ends[side ^ usize::from(is_reversed)].vertex
            };
            let candidates = edges.entry(position).or_default();
            candidates.retain(|it| {
                (0..2).all(|side| {
                    nodes.get(neighbors[side]).is_some_and(|all| all.contains(&vertex(*it, side)))
                })
            });
            for (side, neighbor) in neighbors.into_iter().enumerate() {
                nodes
                    .entry(neighbor)
                    .or_default()
                    .retain(|table| candidates.iter().any(|it| vertex(*it, side) == *table));
            }
        }
        let is_single = |it: &Vec<Orientation>| it.iter().all(|other| other.0 == it[0].0);
        if nodes.values().any(Vec::is_empty) {
            return Err(fail(
                "42P01",
                format!("no tables of the graph `{}` fit the pattern", graph.name),
            ));
        } else if nodes.values().any(|it| it.len() > 1) || !edges.values().all(is_single) {
            return Err(unsupported("a node or edge in SQL that several tables fit")
                .hint("add a label, or use the table function CYPHER"));
        }
        Ok(Self {
            graph,
            nodes: nodes.into_iter().map(|(variable, it)| (variable, it[0])).collect(),
            edges,
        })
    }

    /// Returns the name of the table of an element, and the SQL for its rows.
    fn source(
        &self,
        position: usize,
        variable: &str,
        source: impl Fn(&ElementTable) -> String,
    ) -> (&'a str, String) {
        let Some(orientations) = self.edges.get(&position) else {
            let element = &self.graph.vertices[self.nodes[variable]].element;
            return (&element.table, source(element));
        };
        let EdgeTable { element, ends } = &self.graph.edges[orientations[0].0];
        if orientations.len() == 1 {
            return (&element.table, source(element));
        }
        // An edge without a direction occurs once in each, unless it is a loop.
        let [forward, backward] = [0, 1].map(|first| {
            let sides = (0..2).flat_map(|side| {
                ends[side ^ first].columns.iter().enumerate().map(move |it| (side, it))
            });
            let keys: Vec<_> = sides
                .map(|(side, (index, it))| {
                    format!("{} AS {}", identifier(it), end_column(side, index))
                })
                .collect();
            format!("SELECT *, {} FROM {}", keys.join(", "), source(element))
        });
        let pairs = ends[0].columns.iter().zip(&ends[1].columns);
        let differences: Vec<_> =
            pairs.map(|it| format!("{} <> {}", identifier(it.0), identifier(it.1))).collect();
        (
            &element.table,
            format!("({forward} UNION ALL {backward} WHERE {})", differences.join(" OR ")),
        )
    }

    /// Returns the conditions that join the edges with their nodes, each with its two variables.
    fn links<'e>(&self, elements: &'e [Element]) -> Vec<([&'e str; 2], String)> {
        let mut links = Vec::new();
        for (&position, orientations) in &self.edges {
            let ((table, is_reversed), edge) =
                (orientations[0], elements[position].variable.as_str());
            for (side, node) in [position - 1, position + 1]
                .map(|it| elements[it].variable.as_str())
                .into_iter()
                .enumerate()
            {
                let end = &self.graph.edges[table].ends[side ^ usize::from(is_reversed)];
                for (index, (column, key)) in
                    end.columns.iter().zip(&self.graph.vertices[end.vertex].key).enumerate()
                {
                    let column = if orientations.len() == 1 {
                        identifier(column)
                    } else {
                        end_column(side, index)
                    };
                    links.push((
                        [edge, node],
                        format!(
                            "{}.{column} = {}.{}",
                            identifier(edge),
                            identifier(node),
                            identifier(key)
                        ),
                    ));
                }
            }
        }
        links
    }
}

/// Turns the result column `count(variable)` into `count(variable.*)`, which does not build the value of each row.
fn count_matches(item: &mut SelectItem, variables: &[String]) {
    let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else {
        return;
    };
    let written = quoted(&expr.to_string());
    if let Expr::Function(call) = expr
        && last_name(&call.name) == "count"
        && let FunctionArguments::List(list) = &mut call.args
        && let [FunctionArg::Unnamed(argument)] = &mut list.args[..]
        && let FunctionArgExpr::Expr(Expr::Identifier(variable)) = argument
        && variables.contains(&variable.value)
    {
        *argument = FunctionArgExpr::QualifiedWildcard(variable.clone().into());
        if let SelectItem::UnnamedExpr(expr) = item {
            *item = SelectItem::ExprWithAlias { expr: take(expr), alias: written };
        }
    }
}

/// Returns the name of a column of the key that an edge without a direction has for its left or right node.
fn end_column(side: usize, index: usize) -> String {
    format!("\"${} {index}\"", ["left", "right"][side])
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
