//! Gives the shared column of `RIGHT JOIN … USING` and `FULL JOIN … USING` the value of whichever side has a row. The planner
//! always takes one side's column, which is null in the rows that only the other side has.
//!
//! For `*` it takes the side whose name sorts first, which is also wrong for some left joins.

use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::common::{DataFusionError, not_impl_datafusion_err};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, ExcludeSelectItem, Expr, Function, FunctionArg, FunctionArgumentList,
    FunctionArguments, Ident, JoinConstraint, JoinOperator, OrderByKind, Query, Select, SelectItem,
    SelectItemQualifiedWildcardKind, SetExpr, TableAlias, TableFactor, TableWithJoins,
    VisitMut as _, VisitorMut, WildcardAdditionalOptions,
};

use super::clauses::is_same;

type Flow<T = ()> = ControlFlow<DataFusionError, T>;

/// Visits a statement before it is planned.
pub(crate) struct MergeUsingColumns {
    /// Whether `*` has the shared columns first, as in `PostgreSQL`.
    pub(crate) is_on_tables: bool,
}

impl VisitorMut for MergeUsingColumns {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        let SetExpr::Select(select) = &mut *query.body else { return Continue(()) };
        let mut scope = merge(select)?;
        if let Some(OrderByKind::Expressions(keys)) = query.order_by.as_mut().map(|it| &mut it.kind)
        {
            let is_output = |key: &Expr| {
                select.projection.iter().any(|item| match (item, key) {
                    (SelectItem::ExprWithAlias { alias, .. }, Expr::Identifier(name)) => {
                        is_same(alias, name)
                    }
                    _ => false,
                })
            };
            for key in keys.iter_mut().filter(|key| !is_output(&key.expr)) {
                key.visit(&mut scope)?;
            }
        }
        Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        merge(select)?;
        keep_left_columns(select, self.is_on_tables)
    }
}

/// The tables of a `FROM` clause. As a visitor, it replaces the names of their shared columns.
#[derive(Default)]
struct Scope {
    tables: Vec<Ident>,
    shared: Vec<SharedColumn>,
    /// The number of subqueries around the visited expression. They have their own columns.
    depth: usize,
    /// Whether a shared column may come from an unknown table on the left. It then has an empty name for that table.
    allows_unknown: bool,
}

/// A column of `USING`. In each row, all of its values that are not null are equal.
struct SharedColumn {
    name: Ident,
    tables: Vec<Ident>,
}

impl SharedColumn {
    fn of(&self, table: &Ident) -> Expr {
        Expr::CompoundIdentifier(vec![table.clone(), self.name.clone()])
    }

    fn value(&self) -> Expr {
        if let [table] = &self.tables[..] {
            return self.of(table);
        }
        let args = self.tables.iter().map(|it| FunctionArg::Unnamed(self.of(it).into())).collect();
        let list = FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() };
        Expr::Function(Function {
            name: Ident::new("coalesce").into(),
            uses_odbc_syntax: false,
            parameters: FunctionArguments::None,
            args: FunctionArguments::List(list),
            filter: None,
            null_treatment: None,
            over: None,
            within_group: Vec::new(),
        })
    }
}

/// Rewrites a `SELECT` with such a join to use `ON` and `coalesce`. The scope of any other `SELECT` is empty.
fn merge(select: &mut Select) -> Flow<Scope> {
    let mut scope = Scope::default();
    if !select.from.iter().any(is_affected) {
        qualify_condition(select);
        return Continue(scope);
    }
    for from in &mut select.from {
        scope.add(from)?;
    }
    for item in std::mem::take(&mut select.projection) {
        match item {
            SelectItem::Wildcard(options) => select.projection.extend(scope.expand(&options)?),
            SelectItem::UnnamedExpr(Expr::Identifier(name)) if scope.find(&name).is_some() => {
                let expr = Expr::Identifier(name.clone());
                select.projection.push(SelectItem::ExprWithAlias { expr, alias: name });
            }
            item => select.projection.push(item),
        }
    }
    // The conditions of the joins have been rewritten, each with the columns that it sees.
    let from = std::mem::take(&mut select.from);
    select.visit(&mut scope)?;
    select.from = from;
    Continue(scope)
}

/// Expands `*` if the planner would take a shared column from the right side of a left join.
fn keep_left_columns(select: &mut Select, is_on_tables: bool) -> Flow {
    let has_wildcard = select.projection.iter().any(|it| matches!(it, SelectItem::Wildcard(_)));
    if !has_wildcard || !select.from.iter().any(|it| prefers_right(it, &mut Vec::new())) {
        return Continue(());
    }
    let mut scope = Scope { allows_unknown: !is_on_tables, ..Scope::default() };
    for from in &mut select.from {
        let mut named = from.clone();
        scope.add(&mut named)?;
        // Derived tables keep the names that they have been given, and the joins keep `USING`.
        let tables =
            from.joins.iter_mut().zip(named.joins).map(|(a, b)| (&mut a.relation, b.relation));
        for (table, named) in tables.chain([(&mut from.relation, named.relation)]) {
            if matches!(table, TableFactor::Derived { .. }) {
                *table = named;
            }
        }
    }
    for item in std::mem::take(&mut select.projection) {
        let SelectItem::Wildcard(options) = item else {
            select.projection.push(item);
            continue;
        };
        let first = scope.shared.iter().filter(|_| is_on_tables);
        select.projection.extend(first.map(|it| SelectItem::UnnamedExpr(it.of(&it.tables[0]))));
        select.projection.extend(scope.other_columns(&options, usize::from(!is_on_tables))?);
    }
    Continue(())
}

/// Returns whether the right side of a left join with shared columns has a name that sorts before one of the `earlier` tables.
fn prefers_right<'a>(from: &'a TableWithJoins, earlier: &mut Vec<Option<&'a str>>) -> bool {
    use JoinConstraint::{Natural, Using};
    use JoinOperator::{Left, LeftOuter};
    let joined = from.joins.iter().map(|it| {
        (
            &it.relation,
            matches!(it.join_operator, Left(Using(_) | Natural) | LeftOuter(Using(_) | Natural)),
        )
    });
    [(&from.relation, false)].into_iter().chain(joined).any(|(table, is_optional)| {
        let count = earlier.len();
        match table {
            TableFactor::NestedJoin { table_with_joins, alias: None } => {
                if prefers_right(table_with_joins, earlier) {
                    return true;
                }
            }
            TableFactor::Table { alias: Some(alias), .. }
            | TableFactor::Derived { alias: Some(alias), .. } => {
                earlier.push(Some(&alias.name.value));
            }
            TableFactor::Table { name, .. } => {
                earlier.push(name.0.last().and_then(|it| Some(&*it.as_ident()?.value)));
            }
            _ => earlier.push(None),
        }
        is_optional && earlier[count..].iter().min() < earlier[..count].iter().max()
    })
}

/// Qualifies the shared columns of other joins in `WHERE`, where the planner would report them as ambiguous.
fn qualify_condition(select: &mut Select) {
    let mut scope = Scope::default();
    let mut joined = select.from.iter().filter(|it| !it.joins.is_empty());
    if joined.all(|from| scope.add(&mut from.clone()).is_continue()) {
        scope.shared.iter_mut().for_each(|it| it.tables.truncate(1));
        drop(select.selection.visit(&mut scope)); // A scope never breaks.
    }
}

fn is_affected(from: &TableWithJoins) -> bool {
    use JoinOperator::{FullOuter, Right, RightOuter};
    let is_nested = |table: &TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, .. } => is_affected(table_with_joins),
        _ => false,
    };
    let shares_columns = |operator: &JoinOperator| match operator {
        Right(it) | RightOuter(it) | FullOuter(it) => {
            matches!(it, JoinConstraint::Using(_) | JoinConstraint::Natural)
        }
        _ => false,
    };
    is_nested(&from.relation)
        || from.joins.iter().any(|it| is_nested(&it.relation) || shares_columns(&it.join_operator))
}

fn unsupported<T>(reason: &str) -> Flow<T> {
    Break(not_impl_datafusion_err!(
        "an outer join without ON {reason}\nwrite ON a.id = b.id, and select coalesce(a.id, b.id)"
    ))
}

impl Scope {
    fn find(&self, name: &Ident) -> Option<&SharedColumn> {
        self.shared.iter().find(|it| is_same(&it.name, name))
    }

    /// Adds the tables of a chain of joins, and turns each `USING` into `ON`.
    fn add(&mut self, from: &mut TableWithJoins) -> Flow {
        use JoinOperator::{FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
        let first = self.tables.len();
        self.add_table(&mut from.relation)?;
        for join in &mut from.joins {
            let right = self.tables.len();
            self.add_table(&mut join.relation)?;
            let (Join(it) | Inner(it) | Left(it) | LeftOuter(it) | Right(it) | RightOuter(it)
            | FullOuter(it)) = &mut join.join_operator
            else {
                continue;
            };
            match it {
                JoinConstraint::On(condition) => condition.visit(self)?,
                JoinConstraint::Natural => return unsupported("in a query with NATURAL JOIN"),
                JoinConstraint::Using(names) => {
                    let mut equalities = Vec::new();
                    for name in names.iter().filter_map(|it| it.0.last()?.as_ident()) {
                        equalities.push(self.share(name, first, right)?);
                    }
                    let all =
                        equalities.into_iter().reduce(|a, b| binary(a, BinaryOperator::And, b));
                    *it = all.map_or(JoinConstraint::None, JoinConstraint::On);
                }
                JoinConstraint::None => {}
            }
        }
        Continue(())
    }

    fn add_table(&mut self, table: &mut TableFactor) -> Flow {
        use TableFactor::{Derived, NestedJoin, Table, UNNEST};
        let name = match table {
            NestedJoin { table_with_joins, alias: None } => return self.add(table_with_joins),
            Table { alias: Some(alias), .. }
            | Derived { alias: Some(alias), .. }
            | UNNEST { alias: Some(alias), .. } => Some(alias.name.clone()),
            Table { name, args: None, .. } => name.0.last().and_then(|it| it.as_ident()).cloned(),
            // The name cannot be written without quotes, so it hides no other.
            Derived { alias, .. } => {
                let name = Ident::with_quote('"', format!("subquery {}", self.tables.len() + 1));
                let columns = Vec::new();
                let new = TableAlias { explicit: true, name, columns, at: None };
                Some(alias.insert(new).name.clone())
            }
            _ => None,
        };
        let Some(name) = name else { return unsupported("on a table without a name") };
        self.tables.push(name);
        Continue(())
    }

    /// Joins the tables from `first` with those from `right` by a column, and returns the condition.
    fn share(&mut self, name: &Ident, first: usize, right: usize) -> Flow<Expr> {
        let mut sides = Vec::new();
        for tables in [&self.tables[first..right], &self.tables[right..]] {
            let is_known =
                |it: &SharedColumn| is_same(&it.name, name) && tables.contains(&it.tables[0]);
            sides.push(match (self.shared.iter().position(is_known), tables) {
                (Some(at), _) => self.shared.remove(at),
                (None, [_]) => SharedColumn { name: name.clone(), tables: tables.to_vec() },
                _ if self.allows_unknown && sides.is_empty() => {
                    SharedColumn { name: name.clone(), tables: vec![Ident::new("")] }
                }
                _ => return unsupported("after a join by other columns"),
            });
        }
        let condition = binary(sides[0].value(), BinaryOperator::Eq, sides[1].value());
        let tables = sides.into_iter().flat_map(|it| it.tables).collect();
        self.shared.push(SharedColumn { name: name.clone(), tables });
        Continue(condition)
    }

    /// Returns the items that `*` stands for: the shared columns, and then the other columns of each table.
    fn expand(&self, options: &WildcardAdditionalOptions) -> Flow<Vec<SelectItem>> {
        let shared = self
            .shared
            .iter()
            .map(|it| SelectItem::ExprWithAlias { expr: it.value(), alias: it.name.clone() });
        Continue(shared.chain(self.other_columns(options, 0)?).collect())
    }

    /// Returns an item for the columns of each table. Only the first `kept` tables of a shared column have it.
    fn other_columns(
        &self,
        options: &WildcardAdditionalOptions,
        kept: usize,
    ) -> Flow<Vec<SelectItem>> {
        if *options != WildcardAdditionalOptions::default() {
            return unsupported("and with options after *");
        }
        let others = self.tables.iter().map(|table| {
            let shared = self.shared.iter().filter(|it| it.tables[kept..].contains(table));
            let names: Vec<_> = shared.map(|it| it.name.clone().into()).collect();
            let opt_exclude = (!names.is_empty()).then_some(ExcludeSelectItem::Multiple(names));
            let table = SelectItemQualifiedWildcardKind::ObjectName(table.clone().into());
            SelectItem::QualifiedWildcard(
                table,
                WildcardAdditionalOptions { opt_exclude, ..options.clone() },
            )
        });
        Continue(others.collect())
    }
}

impl VisitorMut for Scope {
    type Break = DataFusionError;

    fn pre_visit_query(&mut self, _: &mut Query) -> Flow {
        self.depth += 1;
        Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> Flow {
        self.depth -= 1;
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        if let Expr::Identifier(name) = expr
            && let Some(shared) = self.find(name).filter(|_| self.depth == 0)
        {
            *expr = shared.value();
        }
        Continue(())
    }
}

fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}
