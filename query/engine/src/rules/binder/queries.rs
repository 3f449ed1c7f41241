//! Binds the clauses of a query, each in its scope, and derives the names of the query's columns.

use datafusion::sql::sqlparser::ast::{
    Distinct, Expr, Ident, Join, JoinConstraint, JoinOperator, ObjectNamePart, OrderByKind,
    PipeOperator, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, TableAlias,
    TableFactor, TableWithJoins, WildcardAdditionalOptions,
};

use super::scope::{
    Column, Columns, Scope, aliased, find, matches, others, qualified, respell, respell_column,
};
use super::{Binder, call_text};
use crate::rules::clauses::is_same;
use crate::rules::selects::each_own_expression;
use crate::rules::set_operands::is_by_name;
use crate::rules::using::{constraint, name_subqueries};
use crate::statement::wildcard_names;

impl Binder<'_> {
    /// Binds a query, and returns its columns. `recursive` is the name by which it can read its own rows.
    pub(super) fn query(&mut self, query: &mut Query, recursive: Option<&TableAlias>) -> Columns {
        let visible = self.queries.len();
        if let Some(with) = &mut query.with {
            for it in &mut with.cte_tables {
                let columns = self.query(&mut it.query, with.recursive.then_some(&it.alias));
                self.define(&it.alias, columns);
            }
        }
        let mut scope = self.body(&mut query.body, recursive);
        if let Some(OrderByKind::Expressions(keys)) = query.order_by.as_mut().map(|it| &mut it.kind)
        {
            let items = query.body.as_select().map_or(&[][..], |it| &it.projection);
            scope = self.keys(keys.iter_mut().map(|it| &mut it.expr), items, scope);
        }
        self.bind(&mut query.limit_clause);
        let mut columns = scope.into_result();
        for operator in &mut query.pipe_operators {
            columns = self.pipe(operator, columns);
        }
        self.queries.truncate(visible);
        columns
    }

    fn define(&mut self, alias: &TableAlias, columns: Columns) {
        self.queries.push((alias.name.clone(), aliased(columns, Some(alias))));
    }

    fn body(&mut self, mut first: &mut SetExpr, recursive: Option<&TableAlias>) -> Scope {
        // A chain of set operations can be too long for recursion.
        let mut rest = Vec::new();
        while let SetExpr::SetOperation { left, right, set_quantifier, .. } = first {
            rest.push((right, is_by_name(*set_quantifier)));
            first = left;
        }
        let mut scope = Scope::default();
        match first {
            SetExpr::Select(select) => scope = self.select(select),
            SetExpr::Query(query) => scope.outputs = self.query(query, recursive),
            SetExpr::Values(values) => {
                self.bind(values);
                let numbers = 1..=values.rows.first().map_or(0, |it| it.len());
                scope.outputs.extend(numbers.map(|it| Column::unqualified(&format!("column{it}"))));
            }
            other => self.bind(other),
        }
        if let Some(alias) = recursive.filter(|_| !rest.is_empty()) {
            self.define(alias, &scope.outputs | &scope.implied);
        }
        if !rest.is_empty() {
            // A sort key sees the inputs only if it repeats an item of the first operand.
            scope.inputs = others(scope.inputs, &scope.outputs);
        }
        for (operand, is_by_name) in rest.into_iter().rev() {
            let columns = self.body(operand, None).into_result();
            if is_by_name {
                scope.outputs.extend(others(columns, &scope.outputs));
            }
        }
        scope
    }

    fn select(&mut self, select: &mut Select) -> Scope {
        let inputs = self.tables(&mut select.from);
        let scope = self.within(Scope::reading(inputs), |own| own.bind(&mut select.selection));
        let scope = self.items(&mut select.projection, scope.inputs);
        let scope = self.within(scope, |own| {
            own.bind(&mut select.group_by);
            own.bind(&mut select.having);
            own.bind(&mut select.named_window);
            own.bind(&mut select.qualify);
            own.bind(&mut select.distribute_by);
        });
        if has_hidden_input(select, &scope.inputs) || has_name_clash(&scope.inputs) {
            name_subqueries(select);
        }
        match &mut select.distinct {
            Some(Distinct::On(keys)) => self.keys(keys, &select.projection, scope),
            _ => scope,
        }
    }

    /// Binds a select list, and returns the scope of the clauses after it.
    fn items(&mut self, items: &mut [SelectItem], inputs: Columns) -> Scope {
        let (mut outputs, mut implied) = (Columns::new(), Columns::new());
        let scope = self.within(Scope::reading(inputs), |own| {
            for item in &mut *items {
                own.bind(item);
                match item {
                    SelectItem::ExprWithAlias { alias, .. } => {
                        outputs.insert(Column::unqualified(&alias.value));
                    }
                    SelectItem::UnnamedExpr(expr) => match own.selected(expr) {
                        Some(column) => drop(outputs.insert(column)),
                        None => implied.extend(implied_name(expr).map(Column::unqualified)),
                    },
                    _ => {}
                }
            }
        });
        for item in items {
            use SelectItemQualifiedWildcardKind::ObjectName;
            match item {
                SelectItem::Wildcard(options) => {
                    outputs.extend(wildcard(None, options, &scope.inputs));
                }
                SelectItem::QualifiedWildcard(ObjectName(name), options) => {
                    let Some(ObjectNamePart::Identifier(table)) = name.0.last_mut() else {
                        continue;
                    };
                    let tables = scope.inputs.iter().flat_map(|it| &it.table);
                    let alike: Vec<_> = tables.filter(|it| matches(table, it)).collect();
                    respell(table, alike);
                    outputs.extend(wildcard(Some(table), options, &scope.inputs));
                }
                _ => {}
            }
        }
        Scope { outputs, implied, ..scope }
    }

    /// Returns the column of an item that is nothing else.
    fn selected(&mut self, item: &mut Expr) -> Option<Column> {
        match item {
            Expr::Identifier(name) => self.column(None, name).map(|it| it.selected()),
            Expr::CompoundIdentifier(parts) => self.name(parts).map(|it| it.selected()),
            Expr::Nested(inner) => self.selected(inner),
            _ => None,
        }
    }

    /// Binds the keys of `ORDER BY` or `DISTINCT ON`.
    fn keys<'e>(
        &mut self,
        keys: impl IntoIterator<Item = &'e mut Expr>,
        items: &[SelectItem],
        mut scope: Scope,
    ) -> Scope {
        for mut key in keys {
            while let Expr::Nested(inner) = key {
                key = inner;
            }
            if let Expr::Identifier(name) = key {
                self.warnings.extend(skipped_output(name, &scope.outputs));
            }
            if let Expr::Identifier(name) = key
                && let found @ [_, ..] = &find(&scope.outputs, None, name)[..]
            {
                respell(name, found.iter().map(|it| &it.name));
                // The planner would also find the columns of the other tables with this name.
                if let [Column { table: Some(table), .. }] = found
                    && scope.inputs.iter().filter(|it| it.name == name.value).count() > 1
                    && let Some(item) = items.iter().find_map(|it| as_qualified(it, table, name))
                {
                    *key = item.clone();
                }
            } else {
                scope = self.within(scope, |own| own.bind(key));
            }
        }
        scope
    }

    /// Binds a `FROM` clause, and returns its columns.
    pub(super) fn tables<'t>(
        &mut self,
        from: impl IntoIterator<Item = &'t mut TableWithJoins>,
    ) -> Columns {
        let mut columns = Columns::new();
        for chain in from {
            columns.extend(self.chain(chain, &columns));
        }
        columns
    }

    /// Binds a chain of joins. `earlier` are the columns to its left, which only a lateral table sees.
    fn chain(&mut self, chain: &mut TableWithJoins, earlier: &Columns) -> Columns {
        let first = self.table(&mut chain.relation, earlier);
        chain.joins.iter_mut().fold(first, |left, join| self.join(left, join, earlier))
    }

    fn join(&mut self, left: Columns, join: &mut Join, earlier: &Columns) -> Columns {
        use JoinOperator::{Anti, LeftAnti, LeftSemi, RightAnti, RightSemi, Semi};
        let right = self.table(&mut join.relation, &(earlier | &left));
        let names: Vec<_> = match constraint(&mut join.join_operator) {
            Some(JoinConstraint::Natural) => left.iter().map(|it| Ident::new(&it.name)).collect(),
            Some(JoinConstraint::Using(names)) => {
                names.iter().filter_map(|it| it.0.last()?.as_ident().cloned()).collect()
            }
            _ => Vec::new(),
        };
        let mut both = &left | &right;
        for name in &names {
            if let ([a], [b]) = (&find(&left, None, name)[..], &find(&right, None, name)[..]) {
                both.retain(|it| it != *a && it != *b);
                both.insert(Column { is_merged: true, ..b.selected() });
                both.insert(a.shared(b, &join.join_operator));
            }
        }
        let both = self.within(Scope::reading(both), |own| own.bind(&mut join.join_operator));
        match join.join_operator {
            Semi(_) | Anti(_) | LeftSemi(_) | LeftAnti(_) => left,
            RightSemi(_) | RightAnti(_) => right,
            _ => both.inputs,
        }
    }

    fn table(&mut self, table: &mut TableFactor, earlier: &Columns) -> Columns {
        use TableFactor::{Derived, Function, NestedJoin, Table, UNNEST};
        let (call, mut columns) = (call_text(table), Columns::new());
        let lateral = || Scope { is_lateral: true, ..Scope::reading(earlier.clone()) };
        match table {
            Table { name, args: None, .. } => {
                let name_of = |it: &Ident| matches!(&name.0[..], [ObjectNamePart::Identifier(name)] if is_same(name, it));
                columns = match self.queries.iter().rfind(|it| name_of(&it.0)) {
                    Some((_, columns)) => columns.clone(),
                    None => self.stored(name, None),
                };
            }
            Derived { lateral: false, subquery, .. } => columns = self.query(subquery, None),
            Derived { subquery, .. } => {
                self.within(lateral(), |own| columns = own.query(subquery, None));
            }
            NestedJoin { table_with_joins, .. } => columns = self.chain(table_with_joins, earlier),
            _ => {
                if let (Table { name, .. } | Function { name, .. }, Some(_)) = (&*table, &call) {
                    columns = self.stored(name, call);
                }
                self.within(lateral(), |own| own.bind(table));
            }
        }
        match table {
            Table { alias, .. }
            | Derived { alias, .. }
            | Function { alias, .. }
            | NestedJoin { alias, .. }
            | UNNEST { alias, .. } => aliased(columns, alias.as_ref()),
            _ => columns,
        }
    }

    /// Binds a pipe operator, and returns the columns after it.
    fn pipe(&mut self, operator: &mut PipeOperator, mut columns: Columns) -> Columns {
        match operator {
            PipeOperator::Select { exprs } => self.items(exprs, columns).into_result(),
            PipeOperator::Extend { exprs } => {
                &self.items(exprs, columns.clone()).into_result() | &columns
            }
            PipeOperator::As { alias } => qualified(alias, columns.iter().map(|it| &it.name)),
            PipeOperator::Join(join) => self.join(columns, join, &Columns::new()),
            PipeOperator::Aggregate { full_table_exprs, group_by_expr } => {
                let mut outputs = Columns::new();
                self.within(Scope::reading(columns), |own| {
                    for it in full_table_exprs.iter_mut().chain(group_by_expr) {
                        own.bind(it);
                        let alias = it.expr.alias.as_ref().map(|it| Column::unqualified(&it.value));
                        outputs.extend(alias.or_else(|| own.selected(&mut it.expr.expr)));
                    }
                });
                outputs
            }
            PipeOperator::Union { set_quantifier, queries } if is_by_name(*set_quantifier) => {
                for query in queries {
                    columns.extend(others(self.query(query, None), &columns));
                }
                columns
            }
            other => self.within(Scope::reading(columns), |own| own.bind(other)).inputs,
        }
    }
}

/// Respells the names after a `*`, and returns the columns that it selects.
fn wildcard(
    table: Option<&Ident>,
    options: &mut WildcardAdditionalOptions,
    inputs: &Columns,
) -> Columns {
    let selected = inputs.iter().filter(|it| it.is_in(table));
    let mut columns = selected.map(Column::selected).collect();
    let mut named = Vec::new();
    for name in wildcard_names(options) {
        respell_column(name, &columns);
        named.push(name.value.clone());
    }
    columns.retain(|it| !named.contains(&it.name));
    let replaced = options.opt_replace.iter().flat_map(|it| &it.items);
    columns.extend(replaced.map(|it| Column::unqualified(&it.column_name.value)));
    columns
}

/// Returns a warning if its exact spelling keeps a key from meaning a selected column.
fn skipped_output(key: &Ident, outputs: &Columns) -> Option<String> {
    let name = &key.value;
    let other = outputs.iter().find(|it| it.name != *name && it.name.eq_ignore_ascii_case(name))?;
    // With quotes, the choice between two selected columns is deliberate. Without, a single one matches.
    (outputs.iter().any(|it| it.name == *name) == key.quote_style.is_none()).then(|| {
        format!(
            "the key `{name}` is not the selected column `{0}`: write \"{0}\" for that one",
            other.name
        )
    })
}

/// Returns the name that an enclosing query may use for a nested field or a cast.
fn implied_name(item: &Expr) -> Option<&str> {
    match item {
        Expr::Identifier(name) => Some(&name.value),
        Expr::CompoundIdentifier(parts) => parts.last().map(|it| &*it.value),
        Expr::Nested(inner) | Expr::Cast { expr: inner, .. } => implied_name(inner),
        _ => None,
    }
}

/// Returns the expression of an item if it is `table.name`.
fn as_qualified<'a>(item: &'a SelectItem, table: &str, name: &Ident) -> Option<&'a Expr> {
    let SelectItem::UnnamedExpr(expr @ Expr::CompoundIdentifier(parts)) = item else { return None };
    matches!(&parts[..], [.., own, last] if own.value == table && last.value == name.value)
        .then_some(expr)
}

/// Returns whether a column without a table has the name of one with a table. The planner rejects such a join.
fn has_name_clash(inputs: &Columns) -> bool {
    let is_shared = |it: &Column| inputs.contains(&Column::unqualified(&it.name));
    inputs.iter().any(|it| it.table.is_some() && is_shared(it))
}

/// Returns whether `HAVING` or `QUALIFY` uses a column that has no table, and that an alias also names. The planner would use the alias.
fn has_hidden_input(select: &mut Select, inputs: &Columns) -> bool {
    let mut is_hidden = false;
    let is_alias = |name: &Ident| {
        let has_name = |it: &SelectItem| matches!(it, SelectItem::ExprWithAlias { alias, .. } if alias.value == name.value);
        select.projection.iter().any(has_name)
    };
    for clause in [&mut select.having, &mut select.qualify] {
        each_own_expression(clause, |it| {
            is_hidden |= matches!(it, Expr::Identifier(name) if inputs.contains(&Column::unqualified(&name.value)) && is_alias(name));
        });
    }
    is_hidden
}
