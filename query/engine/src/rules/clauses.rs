//! Rewrites or rejects the clauses that the parser accepts and the planner would ignore.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::common::{DataFusionError, not_impl_datafusion_err, plan_datafusion_err};
use datafusion::execution::SessionState;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    AssignmentTarget, ColumnOption, Cte, Distinct, DuplicateTreatment, Expr, Fetch, Function,
    FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, GroupByExpr, Ident,
    JoinConstraint, JoinOperator, LimitClause, NamedWindowDefinition, NamedWindowExpr, OrderBy,
    OrderByKind, OrderByOptions, PipeOperator, Query, Select, SelectItem, SetExpr,
    Statement as Sql, TableFactor, Update, Value, VisitorMut, WindowSpec, WindowType,
};

use super::calls::bare;
use super::frames::mark_offsets;
use super::group_keys::plain_keys;
use super::selects::{column_name, each_own_expression, each_select, quoted};
use super::set_operands::is_by_name;
use super::with::VOLATILE_FUNCTIONS;
use super::with::reads;
use crate::statement::{arguments, wildcard_options};
use crate::walk::visit_expressions;

type Flow = ControlFlow<DataFusionError>;

/// Visits a statement before it is planned. Breaks with the error for an unsupported clause.
pub(crate) struct CheckClauses<'a> {
    state: &'a SessionState,
    /// The `WINDOW` clause of each enclosing query.
    windows: Vec<Vec<NamedWindowDefinition>>,
}

impl<'a> CheckClauses<'a> {
    pub(crate) fn new(state: &'a SessionState) -> Self {
        Self { state, windows: Vec::new() }
    }

    /// Rejects the clauses of an aggregate in a call that would ignore or misread them.
    fn check_aggregate_clauses(&self, call: &Function) -> Flow {
        let FunctionArguments::List(list) = &call.args else { return Continue(()) };
        let name = call.name.to_string().to_lowercase();
        let key = list.clauses.iter().find_map(|it| match it {
            FunctionArgumentClause::OrderBy(keys) => Some(&keys.first()?.expr),
            _ => None,
        });
        let has_clause = key.is_some()
            || call.filter.is_some()
            || call.over.is_some()
            || list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
        // The planner would take the sort key for the value.
        let has_other_key = matches!((key, arguments(call).as_deref()), (Some(key), Some([value, _, ..])) if key != *value);
        reject([
            (
                has_clause && self.state.scalar_functions().contains_key(&name),
                "DISTINCT, ORDER BY, FILTER or OVER for a function that is not an aggregate",
            ),
            (
                has_other_key && (name.contains("percentile_cont") || name == "quantile_cont"),
                "a percentile that is ordered by another value\nremove ORDER BY",
            ),
        ])
    }
}

impl VisitorMut for CheckClauses<'_> {
    type Break = DataFusionError;

    fn pre_visit_statement(&mut self, statement: &mut Sql) -> Flow {
        use ColumnOption::{Collation, DialectSpecific, Generated, Identity};
        if let Sql::Update(update) = statement {
            check_assignments(update)?;
        }
        let Sql::CreateTable(table) = statement else { return Continue(()) };
        let mut options = table.columns.iter().flat_map(|it| &it.options);
        reject([(
            options.any(|it| {
                matches!(
                    it.option,
                    Collation(_) | Generated { .. } | Identity(_) | DialectSpecific(_)
                )
            }),
            "GENERATED, AUTO_INCREMENT or COLLATE in a temporary table",
        )])
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        let recursive = query.with.iter().filter(|it| it.recursive).flat_map(|it| &it.cte_tables);
        let is_limited = |it: &Cte| {
            (it.query.limit_clause.is_some() || it.query.fetch.is_some())
                && reads(&*it.query, &it.alias.name) > 0
        };
        let matches_names = |it: &Cte| {
            matches!(*it.query.body, SetExpr::SetOperation { set_quantifier, .. } if is_by_name(set_quantifier))
                && reads(&*it.query, &it.alias.name) > 0
        };
        reject([
            (recursive.clone().any(matches_names), "BY NAME in a recursive query"),
            (
                recursive.clone().any(is_limited),
                "LIMIT in a recursive query\nlimit the query that reads it",
            ),
            (query.settings.is_some(), "SETTINGS"),
            (query.format_clause.is_some(), "FORMAT"),
            (query.for_clause.is_some(), "FOR JSON, XML or BROWSE"),
        ])?;
        query.pipe_operators.iter().try_for_each(check_pipe)?;
        fetch_as_limit(query)?;
        if let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = &mut query.order_by {
            // The planner would take a position in parentheses for a constant.
            for key in keys {
                key.expr = position(&key.expr).map_or_else(|| key.expr.clone(), number);
            }
        }
        order_by_position(query);
        // `ORDER BY` can name the windows of the query's `SELECT`.
        self.windows.push(match &*query.body {
            SetExpr::Select(select) => select.named_window.clone(),
            _ => Vec::new(),
        });
        Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> Flow {
        self.windows.pop();
        Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        reject([(
            wildcard_options(select).any(|it| it.opt_ilike.is_some() || it.opt_alias.is_some()),
            "ILIKE or an alias after *",
        )])?;
        let (GroupByExpr::All(modifiers) | GroupByExpr::Expressions(_, modifiers)) =
            &select.group_by;
        reject([
            (select.into.is_some(), "INTO in this place"),
            (select.prewhere.is_some(), "PREWHERE"),
            (!select.connect_by.is_empty(), "CONNECT BY"),
            (!modifiers.is_empty(), "GROUP BY … WITH\nwrite GROUP BY ROLLUP (…) or CUBE (…)"),
        ])?;
        if let GroupByExpr::Expressions(keys, _) = &mut select.group_by {
            *keys = std::mem::take(keys).into_iter().flat_map(plain_keys).collect();
        } else if has_only_constant_keys(&select.projection, self.state) {
            // `GROUP BY ALL` then has no keys, so an empty input still gives one row.
            select.group_by = GroupByExpr::Expressions(Vec::new(), Vec::new());
        } else if let Some(values) = selected_values(&select.projection)
            && (select.having.is_some() || values.iter().any(|it| contains(it, &is_window)))
        {
            // `HAVING` would not find a key that has an alias, and a window would become a key.
            let keys = values
                .into_iter()
                .zip(1..)
                .filter(|it| !contains(it.0, &|it| is_aggregate(it, self.state) || is_window(it)));
            select.group_by =
                GroupByExpr::Expressions(keys.map(|it| number(it.1)).collect(), Vec::new());
        }
        for join in select.from.iter_mut().flat_map(|it| &mut it.joins) {
            match &join.join_operator {
                JoinOperator::Semi(on) => join.join_operator = JoinOperator::LeftSemi(on.clone()),
                JoinOperator::Anti(on) => join.join_operator = JoinOperator::LeftAnti(on.clone()),
                _ => {}
            }
        }
        // The planner would take a position for a constant, and return one row.
        if let Some(Distinct::On(keys)) = &mut select.distinct {
            for key in keys {
                let Some(at) = position(key) else { continue };
                let Some(item) = item_at(&select.projection, at) else {
                    return Break(plan_datafusion_err!(
                        "DISTINCT ON cannot find position {at} in the select list\nwrite the name of the column"
                    ));
                };
                *key = item;
            }
        }
        for at in 0..select.named_window.len() {
            let (earlier, rest) = select.named_window.split_at_mut(at);
            if let NamedWindowExpr::WindowSpec(window) = &mut rest[0].1 {
                inherit(window, earlier)?;
            }
        }
        self.windows.push(select.named_window.clone());
        Continue(())
    }

    fn post_visit_select(&mut self, _: &mut Select) -> Flow {
        self.windows.pop();
        Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> Flow {
        use TableFactor::{Derived, Function, Table};
        reject([
            (
                matches!(table, Table { sample: Some(_), .. } | Derived { sample: Some(_), .. }),
                "TABLESAMPLE\nwrite WHERE random() < 0.01 for a sample of one percent",
            ),
            (
                matches!(table, Table { partitions, .. } if !partitions.is_empty()),
                "PARTITION (…)\nwrite WHERE _partition IN (…) for the partitions of a log",
            ),
            (
                matches!(
                    table,
                    Table { with_ordinality: true, .. } | Function { with_ordinality: true, .. }
                ),
                "WITH ORDINALITY",
            ),
        ])
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        let Expr::Function(call) = expr else { return Continue(()) };
        if let Some(window) = &mut call.over {
            resolve(window, self.windows.last().map_or(&[], Vec::as_slice))?;
            if let WindowType::WindowSpec(window) = window {
                mark_offsets(window)?;
            }
        }
        self.check_aggregate_clauses(call)?;
        reject([
            (
                matches!(&call.args, FunctionArguments::List(list) if list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
                    && matches!(list.args[..], [FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(_))])),
                "DISTINCT t.* in this place\ncount the rows of SELECT DISTINCT",
            ),
            (call.parameters != FunctionArguments::None, "a second list of arguments"),
            (
                matches!(call.args, FunctionArguments::Subquery(_)),
                "ARRAY(SELECT …)\nwrite (SELECT array_agg(x ORDER BY x) FROM …)",
            ),
        ])
    }
}

/// Rejects the targets of `SET` that the planner would misread. It looks only at the last part of each name.
fn check_assignments(update: &Update) -> Flow {
    let TableFactor::Table { name: table, alias, .. } = &update.table.relation else {
        return Continue(());
    };
    let own =
        || table.0.iter().filter_map(|it| it.as_ident()).chain(alias.iter().map(|it| &it.name));
    let mut targets = BTreeSet::new();
    for assignment in &update.assignments {
        let AssignmentTarget::ColumnName(target) = &assignment.target else { continue };
        let mut parts = target.0.iter().rev().filter_map(|it| it.as_ident());
        if let Some(column) = parts.next().filter(|it| !targets.insert(&it.value)) {
            return Break(plan_datafusion_err!("UPDATE sets `{}` twice", column.value));
        }
        reject([(
            !parts.all(|part| own().any(|it| is_same(it, part))),
            "a nested field or another table in SET\nassign the whole column",
        )])?;
    }
    Continue(())
}

fn check_pipe(operator: &PipeOperator) -> Flow {
    use JoinOperator::{FullOuter, Right, RightOuter};
    match operator {
        PipeOperator::Aggregate { full_table_exprs, group_by_expr } => reject([
            (
                full_table_exprs
                    .iter()
                    .chain(group_by_expr)
                    .any(|it| it.order_by != OrderByOptions::default()),
                "ASC or DESC in AGGREGATE\nadd |> ORDER BY after it",
            ),
            (
                group_by_expr.iter().any(|it| position(&it.expr.expr).is_some()),
                "a position in the GROUP BY of AGGREGATE\nwrite the name of the column",
            ),
        ]),
        PipeOperator::Join(join) => reject([(
            matches!(&join.join_operator, FullOuter(it) | Right(it) | RightOuter(it) if !matches!(it, JoinConstraint::On(_))),
            "a right or full join with USING or NATURAL after |>\nwrite ON",
        )]),
        _ => Continue(()),
    }
}

/// Returns whether a select list has aggregates, and otherwise only constants.
fn has_only_constant_keys(items: &[SelectItem], state: &SessionState) -> bool {
    let has_aggregate = |item: &Expr| contains(item, &|it| is_aggregate(it, state));
    let is_variable = |it: &Expr| column_name(it).is_some() || is_unrepeatable(it);
    selected_values(items).is_some_and(|all| {
        all.iter().any(|it| has_aggregate(it))
            && all.iter().all(|it| has_aggregate(it) || !contains(it, &is_variable))
    })
}

/// Returns the expressions of a select list, unless it has a `*`.
fn selected_values(items: &[SelectItem]) -> Option<Vec<&Expr>> {
    let values = items.iter().map(|item| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
        _ => None,
    });
    values.collect()
}

fn is_window(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(call) if call.over.is_some())
}

fn is_aggregate(expr: &Expr, state: &SessionState) -> bool {
    matches!(expr, Expr::Function(call) if call.over.is_none()
        && state.aggregate_functions().contains_key(&call.name.to_string().to_lowercase()))
}

/// Returns whether an expression must not be evaluated a second time.
fn is_unrepeatable(expr: &Expr) -> bool {
    match expr {
        Expr::Function(call) => {
            VOLATILE_FUNCTIONS.contains(&&*call.name.to_string().to_lowercase())
        }
        _ => matches!(expr, Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. }),
    }
}

/// Breaks at the first clause that is present. A second line of its name is a hint.
fn reject<const N: usize>(clauses: [(bool, &str); N]) -> Flow {
    match clauses.into_iter().find(|(is_present, _)| *is_present) {
        Some((_, clause)) => Break(not_impl_datafusion_err!("{clause}")),
        None => Continue(()),
    }
}

fn fetch_as_limit(query: &mut Query) -> Flow {
    let Some(Fetch { with_ties, percent, quantity }) = query.fetch.take() else {
        return Continue(());
    };
    reject([(with_ties, "FETCH … WITH TIES\nfilter by rank()"), (percent, "FETCH … PERCENT")])?;
    let none = LimitClause::LimitOffset { limit: None, offset: None, limit_by: Vec::new() };
    let LimitClause::LimitOffset { limit: limit @ None, .. } =
        query.limit_clause.get_or_insert(none)
    else {
        return Break(plan_datafusion_err!("a query cannot have both LIMIT and FETCH"));
    };
    *limit = quantity.or_else(|| Some(number(1)));
    Continue(())
}

/// Replaces each sort key that repeats a selected expression with its position. The planner does not find an expression that
/// has an alias, and would resolve the names in it as aliases.
fn order_by_position(query: &mut Query) {
    // The first operand of a set operation determines its columns.
    let mut first = &*query.body;
    while let SetExpr::SetOperation { left, .. } = first {
        first = left;
    }
    let (SetExpr::Select(select), Some(OrderBy { kind: OrderByKind::Expressions(keys), .. })) =
        (first, &mut query.order_by)
    else {
        return;
    };
    for key in keys.iter_mut().filter(|it| !matches!(it.expr, Expr::Identifier(_) | Expr::Value(_)))
    {
        // The positions after `*` are unknown.
        let mut selected = select.projection.iter().map_while(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
            _ => None,
        });
        if let Some(at) = selected.position(|it| *it == key.expr) {
            key.expr = number(at + 1);
        }
    }
    // `DISTINCT ON` sorts its input, in which the planner finds aliases but no positions.
    if let Some(Select { distinct: Some(Distinct::On(_)), .. }) = query.body.as_select() {
        for key in keys {
            if let Some(item) = position(&key.expr).and_then(|it| item_at(&select.projection, it)) {
                key.expr = item;
            }
        }
    }
}

/// Lets a grouped query be sorted by the position of a computed item, such as `sum(n) + 1` or `key + 1`. The planner finds it only if it has an alias.
/// Where possible, the expression replaces the position instead, so that the column keeps its name.
pub(crate) fn order_by_aggregates(statement: &mut Statement, state: &SessionState) {
    let is_aggregate = |it: &Expr| is_aggregate(it, state);
    each_select(statement, |select, order| {
        let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = order else { return };
        let mut is_grouped =
            matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if !keys.is_empty());
        each_own_expression(&mut select.projection, |it| is_grouped |= is_aggregate(it));
        for key in keys.iter_mut().filter(|_| is_grouped) {
            let Some(at) = position(&key.expr) else { continue };
            let Some(item) = item_at(&select.projection, at) else { continue };
            let is_repeatable = !contains(&item, &is_unrepeatable);
            if column_name(&item).is_some()
                || is_group_key(&item, at, select)
                || matches!(select.group_by, GroupByExpr::All(_)) && !contains(&item, &is_aggregate)
                || is_aggregate(&bare(&item)) && is_repeatable
            {
                continue;
            }
            // With `DISTINCT`, the planner does not find the expression either.
            if (contains(&item, &is_aggregate) || casts_a_key(&item, select))
                && is_repeatable
                && select.distinct != Some(Distinct::Distinct)
            {
                key.expr = item;
            } else if let SelectItem::UnnamedExpr(expr) = select.projection[at - 1].clone() {
                let alias = quoted(&expr.to_string());
                select.projection[at - 1] = SelectItem::ExprWithAlias { expr, alias };
            }
        }
    });
}

fn contains(item: &Expr, test: &dyn Fn(&Expr) -> bool) -> bool {
    visit_expressions(item, |it| if test(it) { Break(()) } else { Continue(()) }).is_break()
}

fn is_group_key(item: &Expr, at: usize, select: &Select) -> bool {
    let GroupByExpr::Expressions(keys, _) = &select.group_by else { return false };
    keys.iter().any(|key| key == item || position(key) == Some(at))
}

/// Returns whether an item is a cast of a group key, but not a key itself.
fn casts_a_key(item: &Expr, select: &Select) -> bool {
    let GroupByExpr::Expressions(keys, _) = &select.group_by else { return false };
    matches!(item, Expr::Cast { expr, .. } if keys.contains(expr) && !keys.contains(item))
}

fn number(value: usize) -> Expr {
    Expr::value(Value::Number(value.to_string(), false))
}

fn position(key: &Expr) -> Option<usize> {
    match key {
        Expr::Nested(inner) => position(inner),
        Expr::Value(it) => it.to_string().parse().ok(),
        _ => None,
    }
}

/// Returns the alias or the expression at a position in a select list, unless that is in or after a `*`.
fn item_at(items: &[SelectItem], position: usize) -> Option<Expr> {
    let mut selected = items.iter().map_while(|item| match item {
        SelectItem::UnnamedExpr(it @ Expr::Value(_)) => Some(Expr::Nested(Box::new(it.clone()))),
        SelectItem::UnnamedExpr(expr) => Some(expr.clone()),
        SelectItem::ExprWithAlias { alias, .. } => Some(Expr::Identifier(alias.clone())),
        _ => None,
    });
    position.checked_sub(1).and_then(|it| selected.nth(it))
}

/// Replaces the name of a window with its definition. Outside the select list, the planner would ignore `OVER name`.
fn resolve(window: &mut WindowType, named: &[NamedWindowDefinition]) -> Flow {
    let name = match window {
        WindowType::WindowSpec(window) => return inherit(window, named),
        WindowType::NamedWindow(name) => name,
    };
    let Some(at) = named.iter().position(|it| is_same(&it.0, name)) else {
        return Break(plan_datafusion_err!("there is no window `{}`", name.value));
    };
    let mut others = named.to_vec();
    *window = match others.remove(at).1 {
        NamedWindowExpr::NamedWindow(name) => WindowType::NamedWindow(name),
        NamedWindowExpr::WindowSpec(window) => WindowType::WindowSpec(window),
    };
    resolve(window, &others)
}

/// Copies the partitioning and the order into a window that extends a named one, as in `OVER (w ORDER BY id)`.
fn inherit(window: &mut WindowSpec, named: &[NamedWindowDefinition]) -> Flow {
    let Some(name) = window.window_name.take() else { return Continue(()) };
    let at = named.iter().position(|it| is_same(&it.0, &name));
    let Some((earlier, [definition, ..])) = at.map(|at| named.split_at(at)) else {
        return Break(plan_datafusion_err!("there is no window `{}`", name.value));
    };
    let NamedWindowExpr::WindowSpec(mut base) = definition.1.clone() else {
        return reject([(true, "extending a window that is only another name")]);
    };
    inherit(&mut base, earlier)?;
    let is_overridden = !window.partition_by.is_empty()
        || !window.order_by.is_empty() && !base.order_by.is_empty()
        || base.window_frame.is_some();
    if is_overridden {
        return Break(plan_datafusion_err!(
            "a window can only add an order and a frame to `{}`, which must have no frame",
            name.value
        ));
    }
    window.partition_by = base.partition_by;
    window.order_by.extend(base.order_by);
    Continue(())
}

/// Returns whether two identifiers are the same name. Case matters only if both have quotes.
pub(super) fn is_same(a: &Ident, b: &Ident) -> bool {
    a.value == b.value
        || a.quote_style.and(b.quote_style).is_none() && a.value.eq_ignore_ascii_case(&b.value)
}
