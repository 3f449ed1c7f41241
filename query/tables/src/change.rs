//! Plans `INSERT`, `UPDATE` and `DELETE`. Each takes its rows from values, an index lookup or a query.

use crate::dialect::{
    has_subquery, indexed_form, last_name, literal, name, parameter, parse_expression, parse_query,
    quoted,
};
use datafusion::arrow::datatypes::Schema;
use pyralog_engine::failure::Failure;
use pyralog_engine::session::Description;
use pyralog_sql::Parameter;
use pyralog_values::{Declared, Type};
use std::sync::Arc;

use datafusion::sql::sqlparser::ast::{
    Assignment, AssignmentTarget, ConflictTarget, Expr, FromTable, Ident, Insert, ObjectName,
    OnConflict, OnConflictAction, OnInsert, Query, SelectItem, SetExpr, Statement as Sql,
    TableFactor, TableObject, TableWithJoins, UpdateTableFromKind,
};

use pyralog_sql::syntax::{
    CONFLICT_EXPRESSION, CONFLICT_PREDICATE, INSERT_ALIAS, INSERT_OVERRIDING,
};

use crate::catalog::{Fill, Identity, Privilege, Table};
use crate::error::{Result, fail, unsupported};
use crate::expression::{Expression, Planner, Scope};
use crate::lookup::{Lookup, Projection};
use crate::provider::KEY_COLUMN;

/// The name under which the query of an `UPDATE` or `DELETE` reads the target with its keys.
pub(crate) const TARGET: &str = "$target";

/// A planned change of one table.
pub(crate) struct Change {
    pub(crate) table: Arc<Table>,
    pub(crate) action: Action,
    /// The rows of `INSERT … VALUES`.
    pub(crate) values: Vec<Vec<Value>>,
    pub(crate) lookup: Option<Lookup>,
    /// The query for the inserted rows, or for the keys of the changed rows and their [`Value::Queried`] values.
    pub(crate) query: Option<Box<Query>>,
    pub(crate) returning: Option<Projection>,
}

#[expect(clippy::large_enum_variant, reason = "a statement has one plan")]
pub(crate) enum Action {
    /// Inserts rows that have values for these slots.
    Insert(Vec<usize>, Option<Upsert>),
    Update(Vec<(usize, Value)>),
    Delete,
}

/// A value that is assigned to a column.
#[expect(clippy::large_enum_variant, reason = "most values are planned")]
pub(crate) enum Value {
    Default,
    Planned(Expression),
    /// The column of the query with this position.
    Queried(usize),
}

/// An `ON CONFLICT` clause.
pub(crate) struct Upsert {
    /// The positions of the unique indexes whose conflicts it handles.
    pub(crate) indexes: Vec<usize>,
    /// The assignments of `DO UPDATE`, or none for `DO NOTHING`.
    pub(crate) assignments: Vec<(usize, Value)>,
    pub(crate) condition: Option<Expression>,
}

/// The clauses that the three statements share.
pub(crate) struct Clauses<'a> {
    pub(crate) table: &'a ObjectName,
    pub(crate) alias: String,
    assignments: Option<&'a [Assignment]>,
    others: &'a [TableWithJoins],
    condition: Option<&'a Expr>,
    returning: Option<&'a [SelectItem]>,
}

/// Returns the name and alias of a plain table.
pub(crate) fn plain_table(from: &TableWithJoins) -> Option<(&ObjectName, String)> {
    let TableFactor::Table { name: table, alias, args: None, sample: None, .. } = &from.relation
    else {
        return None;
    };
    let is_plain = from.joins.is_empty() && alias.as_ref().is_none_or(|it| it.columns.is_empty());
    is_plain.then(|| (table, alias.as_ref().map_or_else(|| last_name(table), |it| name(&it.name))))
}

impl<'a> Clauses<'a> {
    /// Returns the clauses of a change, or `None` for another statement or one with a clause of another dialect.
    pub(crate) fn of(sql: &'a Sql) -> Option<Self> {
        Some(match sql {
            Sql::Insert(
                insert @ Insert {
                    table: TableObject::TableName(table),
                    or: None,
                    ignore: false,
                    overwrite: false,
                    replace_into: false,
                    ..
                },
            ) => {
                let alias = insert
                    .columns
                    .iter()
                    .find_map(|it| Some(last_name(it).strip_prefix(INSERT_ALIAS)?.to_owned()));
                let alias = alias.unwrap_or_else(|| last_name(table));
                let returning = insert.returning.as_deref();
                insert.assignments.is_empty().then_some(Self {
                    table,
                    alias,
                    assignments: None,
                    others: &[],
                    condition: None,
                    returning,
                })?
            }
            Sql::Update(update)
                if update.or.is_none() && update.limit.is_none() && update.order_by.is_empty() =>
            {
                let (table, alias) = plain_table(&update.table)?;
                let others = match &update.from {
                    Some(
                        UpdateTableFromKind::AfterSet(others)
                        | UpdateTableFromKind::BeforeSet(others),
                    ) => &others[..],
                    None => &[],
                };
                let (condition, returning) =
                    (update.selection.as_ref(), update.returning.as_deref());
                Self {
                    table,
                    alias,
                    assignments: Some(&update.assignments),
                    others,
                    condition,
                    returning,
                }
            }
            Sql::Delete(delete)
                if delete.tables.is_empty()
                    && delete.limit.is_none()
                    && delete.order_by.is_empty() =>
            {
                let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) =
                    &delete.from;
                let (table, alias) = plain_table(from.first().filter(|_| from.len() == 1)?)?;
                let (others, condition) =
                    (delete.using.as_deref().unwrap_or_default(), delete.selection.as_ref());
                Self {
                    table,
                    alias,
                    assignments: None,
                    others,
                    condition,
                    returning: delete.returning.as_deref(),
                }
            }
            _ => return None,
        })
    }

    pub(crate) fn has_other_tables(&self) -> bool {
        !self.others.is_empty()
    }

    /// Returns the query for the keys of the changed rows, followed by some values.
    pub(crate) fn query(&self, values: &[&Expr]) -> Result<Box<Query>> {
        let (alias, key, target) = (quoted(&self.alias), quoted(KEY_COLUMN), quoted(TARGET));
        let mut query = parse_query(&format!("SELECT {alias}.{key} FROM {target} AS {alias}"))?;
        if let SetExpr::Select(select) = &mut *query.body {
            select
                .projection
                .extend(values.iter().map(|it| SelectItem::UnnamedExpr((*it).clone())));
            select.from.extend_from_slice(self.others);
            select.selection = self.condition.cloned();
        }
        Ok(query)
    }
}

fn is_default(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("default"))
}

/// Returns the slot and expression of each assignment.
pub(crate) fn assigned<'a>(
    table: &Table,
    assignments: &'a [Assignment],
) -> Result<Vec<(usize, &'a Expr)>> {
    let mut all = Vec::new();
    for Assignment { target, value } in assignments {
        let (columns, values) = match (target, value) {
            (AssignmentTarget::ColumnName(column), value) => {
                (std::slice::from_ref(column), std::slice::from_ref(value))
            }
            (AssignmentTarget::Tuple(columns), Expr::Tuple(values))
                if columns.len() == values.len() =>
            {
                (&columns[..], &values[..])
            }
            _ => return Err(unsupported(format!("the assignment to {target}"))),
        };
        for (column, value) in columns.iter().zip(values) {
            let slot = table.slot(&last_name(column))?;
            if all.iter().any(|(known, _)| *known == slot) {
                return Err(fail("42601", format!("the column `{column}` is assigned twice")));
            }
            all.push((slot, value));
        }
    }
    Ok(all)
}

/// Returns the column list of an `INSERT`, without the entries that stand for other clauses.
pub(crate) fn columns(insert: &Insert) -> impl Iterator<Item = String> {
    insert
        .columns
        .iter()
        .map(last_name)
        .filter(|it| !it.starts_with(INSERT_ALIAS) && it != INSERT_OVERRIDING)
}

/// Returns whether an expression has failed because only a query has its tables or its functions, such as those of sequences.
fn needs_query(expr: &Expr, failure: &Failure) -> bool {
    has_subquery(expr) || matches!(failure.sqlstate(), Some("42883" | "42703" | "42P01" | "0A000"))
}

/// Returns a table whose identity columns accept values.
fn overridden(table: &Table) -> Arc<Table> {
    let mut table = table.clone();
    for column in &mut table.columns {
        if let Fill::Identity(identity) = &mut column.fill {
            identity.is_always = false;
        }
    }
    Arc::new(table)
}

/// Returns the slots of a column list. An empty list means all columns.
pub(crate) fn listed_slots(
    table: &Table,
    columns: impl Iterator<Item = String>,
) -> Result<Vec<usize>> {
    let mut slots = Vec::new();
    for column in columns {
        let slot = table.slot(&column)?;
        if slots.contains(&slot) {
            return Err(fail("42701", format!("the column `{column}` is listed twice")));
        }
        slots.push(slot);
    }
    Ok(if slots.is_empty() { table.visible().map(|it| it.0).collect() } else { slots })
}

/// Checks that a statement may supply values for a column.
pub(crate) fn check_writable(table: &Table, slot: usize) -> Result<()> {
    let column = &table.columns[slot];
    if matches!(
        column.fill,
        Fill::Generated(_) | Fill::Version | Fill::Identity(Identity { is_always: true, .. })
    ) {
        return Err(fail(
            "428C9",
            format!("the column `{}` is generated, and accepts only DEFAULT", table.label(slot)),
        ));
    }
    Ok(())
}

/// Checks the number of values of an inserted row. Without a column list, the last columns may be omitted.
pub(crate) fn check_width(slots: &[usize], has_list: bool, width: usize) -> Result<()> {
    if width > slots.len() || has_list && width < slots.len() {
        return Err(fail(
            "42601",
            format!("INSERT has {width} values for {} columns", slots.len()),
        ));
    }
    Ok(())
}

fn plan_value(scope: Scope<'_>, table: &Table, slot: usize, expr: &Expr) -> Result<Value> {
    if is_default(expr) {
        return Ok(Value::Default);
    }
    let column_type = table.columns[slot].column_type;
    check_writable(table, slot)?;
    let value = scope.value(expr, column_type)?;
    let accepted = column_type.accept(&value.sql_type);
    accepted.map_err(|failure| failure.within(&format!("column `{}`", table.label(slot))))?;
    Ok(Value::Planned(value))
}

impl Change {
    pub(crate) fn plan(
        sql: &Sql,
        table: &Arc<Table>,
        planner: &Planner,
        parameters: &[Parameter],
    ) -> Result<Self> {
        let clauses = Clauses::of(sql).ok_or_else(|| unsupported("this form of the statement"))?;
        if table.model.is_rdf() && !matches!(sql, Sql::Delete(_)) {
            return Err(crate::rdf::not_a_table(table));
        }
        let overrides = matches!(sql, Sql::Insert(it) if it.columns.iter().any(|it| last_name(it) == INSERT_OVERRIDING));
        let table = &if overrides { overridden(table) } else { Arc::clone(table) };
        let scope = Scope { planner, tables: &[(&clauses.alias, table)], parameters };
        let returning =
            clauses.returning.map(|items| Projection::plan(scope, items)).transpose()?;
        let mut change = Self {
            table: Arc::clone(table),
            action: Action::Delete,
            values: Vec::new(),
            lookup: None,
            query: None,
            returning,
        };
        if let Sql::Insert(insert) = sql {
            change.plan_insert(scope, insert)?;
            return Ok(change);
        }
        let mut queried = Vec::new();
        if let Some(assignments) = clauses.assignments {
            let values = assigned(table, assignments)?.into_iter().map(|(slot, expr)| {
                let is_constant =
                    is_default(expr) || literal(expr).is_some() || parameter(expr).is_some();
                if is_constant || clauses.others.is_empty() {
                    match plan_value(scope, table, slot, expr) {
                        Err(failure) if needs_query(expr, &failure) => {}
                        value => return Ok((slot, value?)),
                    }
                }
                queried.push(expr);
                check_writable(table, slot).map(|()| (slot, Value::Queried(queried.len())))
            });
            change.action = Action::Update(values.collect::<Result<_>>()?);
        }
        let condition =
            clauses.condition.filter(|_| queried.is_empty() && clauses.others.is_empty());
        change.lookup = condition.and_then(|condition| Lookup::plan(scope, condition));
        change.query = Some(clauses.query(&queried)?);
        Ok(change)
    }

    fn plan_insert(&mut self, scope: Scope<'_>, insert: &Insert) -> Result<()> {
        let (table, has_list) = (scope.tables[0].1, columns(insert).next().is_some());
        let mut slots = listed_slots(table, columns(insert))?;
        match insert.source.as_deref() {
            None => self.values.push(Vec::new()),
            Some(
                query @ Query {
                    body,
                    with: None,
                    order_by: None,
                    limit_clause: None,
                    fetch: None,
                    ..
                },
            ) if let SetExpr::Values(values) = &**body => {
                let width = values.rows.first().map_or(0, |row| row.len());
                check_width(&slots, has_list, width)?;
                slots.truncate(width);
                values.rows.iter().try_for_each(|row| check_width(&slots, true, row.len()))?;
                let scope = Scope { tables: &[], ..scope };
                let plan = |(slot, expr): (&usize, &Expr)| {
                    plan_value(scope, table, *slot, expr).map_err(|it| (needs_query(expr, &it), it))
                };
                match values
                    .rows
                    .iter()
                    .map(|row| slots.iter().zip(row.iter()).map(plan).collect())
                    .collect()
                {
                    Ok(rows) => self.values = rows,
                    Err((true, _)) => self.query = Some(without_defaults(query, &mut slots)?),
                    Err((false, failure)) => return Err(failure),
                }
            }
            Some(query) => self.query = Some(Box::new(query.clone())),
        }
        let upsert = match &insert.on {
            None => None,
            Some(OnInsert::OnConflict(clause)) => Some(Upsert::plan(scope, clause)?),
            Some(other) => return Err(unsupported(other.to_string().trim())),
        };
        self.action = Action::Insert(slots, upsert);
        Ok(())
    }

    /// Returns the type that each column of the query is converted to.
    pub(crate) fn targets(&self) -> Vec<Option<Declared>> {
        let target = |slot: &usize| Some(self.table.columns[*slot].column_type.declared());
        match &self.action {
            Action::Insert(slots, _) => slots.iter().map(target).collect(),
            Action::Update(values) => {
                let queried = values.iter().filter(|it| matches!(it.1, Value::Queried(_)));
                [None].into_iter().chain(queried.map(|it| target(&it.0))).collect()
            }
            Action::Delete => Vec::new(),
        }
    }

    /// Describes a statement with this many parameters, apart from what only its query determines.
    pub(crate) fn describe(&self, parameters: usize) -> Description {
        let (assignments, condition) = match &self.action {
            Action::Insert(_, Some(upsert)) => (&upsert.assignments[..], upsert.condition.as_ref()),
            Action::Update(assignments) => (&assignments[..], None),
            _ => (&[][..], None),
        };
        let values = self.values.iter().flatten().chain(assignments.iter().map(|it| &it.1));
        let values =
            values.filter_map(|it| if let Value::Planned(it) = it { Some(it) } else { None });
        let looked_up = self.lookup.iter().flat_map(Lookup::expressions);
        let returned = self.returning.iter().flat_map(|it| &it.expressions);
        let schema = self
            .returning
            .as_ref()
            .map_or_else(|| Arc::new(Schema::empty()), |it| Arc::clone(&it.schema));
        Description {
            parameters: parameter_types(
                looked_up.chain(values).chain(condition).chain(returned),
                parameters,
            ),
            schema,
        }
    }

    /// Returns the privileges that the statement needs.
    pub(crate) fn privileges(&self) -> &'static [Privilege] {
        use Privilege::{Delete, Insert, Select, Update};
        match &self.action {
            Action::Insert(_, Some(upsert)) if !upsert.assignments.is_empty() => {
                &[Insert, Update, Select]
            }
            Action::Insert(..) if self.returning.is_some() => &[Insert, Select],
            Action::Insert(..) => &[Insert],
            Action::Update(_) => &[Update, Select],
            Action::Delete => &[Delete, Select],
        }
    }
}

/// Returns the type that the first of some expressions to use it gives each parameter.
pub(crate) fn parameter_types<'a>(
    expressions: impl Iterator<Item = &'a Expression>,
    count: usize,
) -> Vec<Type> {
    let mut types = vec![Type::Unknown; count];
    for (number, inferred) in expressions.flat_map(|it| &it.parameters) {
        if let Some(known @ Type::Unknown) = types.get_mut(*number) {
            *known = inferred.general();
        }
    }
    types
}

/// Removes the columns that are `DEFAULT` in every row from a list of values and from their slots.
fn without_defaults(query: &Query, slots: &mut Vec<usize>) -> Result<Box<Query>> {
    let mut query = Box::new(query.clone());
    let SetExpr::Values(values) = &mut *query.body else { return Ok(query) };
    for position in (0..slots.len()).rev() {
        let defaults = values.rows.iter().filter(|row| is_default(&row[position])).count();
        if defaults == values.rows.len() {
            slots.remove(position);
            values.rows.iter_mut().for_each(|row| drop(row.remove(position)));
        } else if defaults > 0 {
            return Err(unsupported(
                "DEFAULT in some of several rows that have a subquery or call a routine",
            ));
        }
    }
    Ok(query)
}

impl Upsert {
    fn plan(scope: Scope<'_>, clause: &OnConflict) -> Result<Self> {
        let (alias, table) = scope.tables[0];
        let unique = table.indexes.iter().enumerate().filter(|(_, index)| index.is_unique);
        let indexes: Vec<usize> = match &clause.conflict_target {
            None => unique.map(|it| it.0).collect(),
            Some(ConflictTarget::OnConstraint(constraint)) => unique
                .filter(|it| it.1.name == Some(last_name(constraint)))
                .map(|it| it.0)
                .collect(),
            Some(ConflictTarget::Columns(target)) => {
                let target = target
                    .iter()
                    .map(|it| conflict_slots(scope, it))
                    .collect::<Result<Vec<_>>>()?;
                let matches = |slots: &[usize]| {
                    slots.iter().all(|slot| target.iter().any(|it| it.0.contains(slot)))
                        && target.iter().all(|(own, is_predicate)| {
                            *is_predicate || own.iter().any(|it| slots.contains(it))
                        })
                };
                unique.filter(|it| matches(&it.1.slots)).map(|it| it.0).collect()
            }
        };
        if indexes.is_empty() {
            return Err(fail("42P10", "no unique constraint matches the ON CONFLICT clause"));
        }
        let OnConflictAction::DoUpdate(update) = &clause.action else {
            return Ok(Self { indexes, assignments: Vec::new(), condition: None });
        };
        if clause.conflict_target.is_none() {
            return Err(fail("42601", "ON CONFLICT DO UPDATE needs columns or a constraint"));
        }
        let scope = Scope { tables: &[(alias, table), ("excluded", table)], ..scope };
        let assignments = assigned(table, &update.assignments)?.into_iter();
        let assignments = assignments
            .map(|(slot, expr)| Ok((slot, plan_value(scope, table, slot, expr)?)))
            .collect::<Result<_>>()?;
        Ok(Self {
            indexes,
            assignments,
            condition: update.selection.as_ref().map(|it| scope.condition(it)).transpose()?,
        })
    }
}

/// Returns the slots that hold an element of a conflict target, and whether it is the predicate, which an index need not have.
fn conflict_slots(scope: Scope<'_>, element: &Ident) -> Result<(Vec<usize>, bool)> {
    let (table, predicate) = (scope.tables[0].1, element.value.strip_prefix(CONFLICT_PREDICATE));
    let expr = match (predicate, element.value.strip_prefix(CONFLICT_EXPRESSION)) {
        (Some(sql), _) => parse_expression(&format!("CASE WHEN {sql} THEN true END"))?,
        (_, Some(sql)) => parse_expression(sql)?,
        _ => table.slot(&name(element)).map(|_| Expr::Identifier(element.clone()))?,
    };
    let expr = indexed_form(scope, &expr)?;
    if let Some(slot) = scope.slot(&expr) {
        return Ok((vec![slot], false));
    }
    let (wanted, rules) = (scope.plan(&expr)?.logical, table.rules(scope.planner)?);
    let slots = (0..table.columns.len()).filter(|slot| {
        table.columns[*slot].name.is_none()
            && rules.fills[*slot].as_ref().is_some_and(|it| it.logical == wanted)
    });
    Ok((slots.collect(), predicate.is_some()))
}
