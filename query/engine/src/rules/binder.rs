//! Gives each unquoted name the exact spelling of the column that it refers to. The planner accepts no other.
//!
//! A name belongs to the nearest query that has such a column in any letter case. In that query, a column of `FROM` takes
//! precedence over an alias, unless the name alone is a key of `ORDER BY` or `DISTINCT ON`.

mod queries;
mod scope;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Continue};

use datafusion::common::{Result, SchemaError, schema_err};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    self, AccessExpr, AssignmentTarget, Expr, FromTable, Ident, Insert, ObjectName, ObjectNamePart,
    Query, TableFactor, TableObject, UpdateTableFromKind, VisitMut, VisitorMut,
};

use super::qualifiers::subscript;
use super::selects::quoted;
use crate::statement::{call, dotted, visit};
use crate::walk::walk_mut;
use scope::{Column, Columns, Scope, qualified, respell, respell_column};

/// Maps the name of each table, and the [`call_text`] of each table function, to the names of its columns.
pub(crate) type TableColumns = BTreeMap<String, Vec<String>>;

/// Respells the names of a statement, and returns the warnings about them. An unknown name stays as it is, and the planner reports it.
///
/// # Errors
/// Fails if a name is ambiguous in a subquery, where the planner would take it for a column of an outer query.
pub(crate) fn bind_names(
    statement: &mut Statement,
    tables: &TableColumns,
) -> Result<BTreeSet<String>> {
    let mut binder = Binder {
        tables,
        queries: Vec::new(),
        scopes: Vec::new(),
        skipped: 0,
        ambiguous: None,
        warnings: BTreeSet::new(),
    };
    visit(statement, &mut binder);
    binder.ambiguous.map_or(Ok(binder.warnings), |name| {
        let field = Box::new(datafusion::common::Column::from_name(name));
        schema_err!(SchemaError::AmbiguousReference { field })
    })
}

/// Returns the text of a table function's call, unless an alias names its columns.
pub(crate) fn call_text(table: &TableFactor) -> Option<String> {
    match table {
        TableFactor::Table { args: Some(_), alias, .. } | TableFactor::Function { alias, .. }
            if alias.as_ref().is_none_or(|it| it.columns.is_empty()) =>
        {
            Some(table.to_string())
        }
        _ => None,
    }
}

struct Binder<'a> {
    tables: &'a TableColumns,
    /// The visible `WITH` queries, with the nearest one last.
    queries: Vec<(Ident, Columns)>,
    /// The scopes of the enclosing queries, with the nearest one last.
    scopes: Vec<Scope>,
    /// How deep the visitor is in a node that has been bound as a whole.
    skipped: usize,
    ambiguous: Option<String>,
    warnings: BTreeSet<String>,
}

impl Binder<'_> {
    fn bind(&mut self, node: &mut impl VisitMut) {
        let _flow = walk_mut(node, self);
    }

    /// Calls `bind` with a further scope, and returns that scope.
    fn within(&mut self, scope: Scope, bind: impl FnOnce(&mut Self)) -> Scope {
        self.scopes.push(scope);
        bind(self);
        self.scopes.pop().expect("each scope is removed by the call that added it")
    }

    /// Binds a name that may have several parts. Returns its column, unless it selects a nested field.
    fn name(&mut self, parts: &mut [Ident]) -> Option<Column> {
        let (at, column) = self.locate(parts)?;
        (at + 1 == parts.len()).then_some(column)
    }

    /// Works like [`Self::name`], but returns the position of the column: after a table, first, or after a table with its schema and catalog.
    fn locate(&mut self, parts: &mut [Ident]) -> Option<(usize, Column)> {
        [1, 0, 2, 3].into_iter().find_map(|at| {
            let (qualifiers, name) = parts.get_mut(..=at)?.split_at_mut(at);
            Some((at, self.column(qualifiers.last_mut(), &mut name[0])?))
        })
    }

    /// Binds a name with dots. The planner finds the nested fields of an outer column only by subscripts.
    fn dotted(&mut self, expr: &mut Expr, is_moved: bool) {
        if let Expr::CompoundIdentifier(parts) = expr
            && let Some((at, _)) = self.locate(parts).filter(|it| it.0 + 1 < parts.len())
            && let Some(own) = self.scopes.last()
            && (own.is_lateral || at == 0 && (is_moved || own.find(None, &parts[0]).is_empty()))
        {
            let access_chain = parts.drain(at + 1..).map(subscript).collect();
            let root = if at == 0 { Expr::Identifier(parts.remove(0)) } else { expr.clone() };
            *expr = Expr::CompoundFieldAccess { root: Box::new(root), access_chain };
        }
    }

    fn column(&mut self, table: Option<&mut Ident>, name: &mut Ident) -> Option<Column> {
        let mut scopes = self.scopes.iter().rev();
        let (depth, found) =
            (scopes.by_ref().map(|it| it.find(table.as_deref(), name)).enumerate())
                .find(|it| !it.1.is_empty())?;
        // Only quotes can skip a nearer column.
        let any_case = |it: &Ident| Ident::new(&it.value);
        let mut nearer = self.scopes.iter().rev().take(depth);
        let is_nearer = |it: &'_ Scope| {
            it.find(table.as_deref().map(any_case).as_ref(), &any_case(name))
                .first()
                .map(|it| it.name.clone())
        };
        if let Some(own) = nearer.find_map(is_nearer) {
            self.warnings.insert(format!(
                "`{}` is a column of the outer query: write \"{own}\" for that of the subquery",
                name.value
            ));
        }
        respell(name, found.iter().map(|it| &it.name));
        if let Some(table) = table {
            respell(table, found.iter().flat_map(|it| &it.table));
        } else if found.len() > 1 && scopes.any(|it| it.has_exactly(&name.value)) {
            self.ambiguous.get_or_insert_with(|| name.value.clone());
        }
        Some(found[0].clone())
    }

    /// Returns the value of a column of `USING` in a subquery or a lateral table. The rewrite of its join does not look there.
    fn outer_value(&mut self, column: &Column) -> Option<Expr> {
        let has_column = |it: &&Scope| it.inputs.contains(column);
        let is_own = self.scopes.last().is_some_and(|it| has_column(&it) && !it.is_lateral);
        if column.sources.is_empty() || is_own {
            return None;
        }
        let inputs = &self.scopes.iter().rfind(has_column)?.inputs;
        let mut values = Vec::new();
        for Column { table, name, .. } in &column.sources {
            values.push(match table {
                Some(table) => Expr::CompoundIdentifier(vec![quoted(table), quoted(name)]),
                None => Expr::Identifier(quoted(name)),
            });
            if table.is_none() && inputs.iter().filter(|it| it.name == *name).count() > 1 {
                self.ambiguous.get_or_insert_with(|| name.clone());
            }
        }
        if values.len() > 1 { Some(call("coalesce", values)) } else { values.pop() }
    }

    /// Binds `root.a.b[i].c`, of which `root.a.b` is one name.
    fn access(&mut self, root: &mut Expr, steps: &mut [AccessExpr]) {
        let first = match root {
            Expr::Identifier(name) => std::slice::from_mut(name),
            Expr::CompoundIdentifier(names) => names,
            other => {
                self.bind(other);
                &mut []
            }
        };
        if !first.is_empty() {
            let rest = steps.iter_mut().map_while(|step| match step {
                AccessExpr::Dot(Expr::Identifier(name)) => Some(name),
                _ => None,
            });
            let places: Vec<_> = first.iter_mut().chain(rest).collect();
            let mut parts: Vec<_> = places.iter().map(|it| Ident::clone(it)).collect();
            self.name(&mut parts);
            for (place, part) in places.into_iter().zip(parts) {
                *place = part;
            }
        }
        for step in steps.iter_mut().filter(|it| matches!(it, AccessExpr::Subscript(_))) {
            self.bind(step);
        }
    }

    /// Returns the names of two operands that tell two columns apart by their case, as in `ID = id`. These are read as if they had quotes.
    fn differing_in_case<'e>(&self, left: &'e Expr, right: &'e Expr) -> Option<[&'e str; 2]> {
        let (Expr::Identifier(a), Expr::Identifier(b)) = (left, right) else { return None };
        let names @ [a, b] = [&*a.value, &*b.value];
        let exists = |name| self.scopes.iter().flat_map(|it| &it.inputs).any(|it| it.name == name);
        (a != b && a.eq_ignore_ascii_case(b) && exists(a) && exists(b)).then_some(names)
    }

    /// Binds an expression as a whole, or returns false if the visitor must bind its operands.
    fn expression(&mut self, expr: &mut Expr) -> bool {
        match expr {
            Expr::Identifier(name) => {
                if let Some(value) = self.column(None, name).and_then(|it| self.outer_value(&it)) {
                    *expr = value;
                }
            }
            Expr::CompoundIdentifier(_) => self.dotted(expr, false),
            // The elements of the row are moved into the subquery later.
            Expr::InSubquery { expr: row, .. } => {
                if let Expr::Tuple(elements) = &mut **row {
                    for element in elements {
                        self.dotted(element, true);
                    }
                }
                return false;
            }
            Expr::CompoundFieldAccess { root, access_chain } => self.access(root, access_chain),
            Expr::Lambda(it) => {
                let parameters = it.params.iter().map(|it| Column::unqualified(&it.name.value));
                self.within(Scope::reading(parameters.collect()), |own| own.bind(&mut it.body));
            }
            Expr::BinaryOp { left, right, .. }
                if let Some(names) = self.differing_in_case(left, right) =>
            {
                for name in names {
                    self.column(None, &mut quoted(name));
                }
            }
            _ => return false,
        }
        true
    }

    /// Returns the columns of the table with this name, or of the function with this call.
    fn stored(&self, name: &ObjectName, call: Option<String>) -> Columns {
        let names = self.tables.get(&call.unwrap_or_else(|| dotted(name)));
        let table = name.0.last().and_then(ObjectNamePart::as_ident);
        table.zip(names).map_or_default(|(table, names)| qualified(table, names))
    }

    /// Binds the columns that a statement writes, and returns those that its expressions can read.
    fn change(&mut self, statement: &mut ast::Statement) -> Columns {
        use FromTable::{WithFromKeyword, WithoutKeyword};
        use UpdateTableFromKind::{AfterSet, BeforeSet};
        let respell_all = |targets: &mut [ObjectName], columns: &Columns| {
            for target in targets {
                if let Some(ObjectNamePart::Identifier(name)) = target.0.last_mut() {
                    respell_column(name, columns);
                }
            }
        };
        match statement {
            ast::Statement::Insert(Insert {
                table: TableObject::TableName(table),
                columns,
                ..
            }) => {
                respell_all(columns, &self.stored(table, None));
                Columns::new()
            }
            ast::Statement::Update(it) => {
                let mut columns = self.tables([&mut it.table]);
                for assignment in &mut it.assignments {
                    let targets = match &mut assignment.target {
                        AssignmentTarget::ColumnName(name) => std::slice::from_mut(name),
                        AssignmentTarget::Tuple(names) => names,
                    };
                    respell_all(targets, &columns);
                }
                if let Some(BeforeSet(from) | AfterSet(from)) = &mut it.from {
                    columns.extend(self.tables(from));
                }
                columns
            }
            ast::Statement::Delete(it) => {
                let (WithFromKeyword(from) | WithoutKeyword(from)) = &mut it.from;
                self.tables(from.iter_mut().chain(it.using.iter_mut().flatten()))
            }
            _ => Columns::new(),
        }
    }
}

impl VisitorMut for Binder<'_> {
    type Break = ();

    fn pre_visit_statement(&mut self, statement: &mut ast::Statement) -> ControlFlow<()> {
        let columns = if self.skipped == 0 { self.change(statement) } else { Columns::new() };
        self.scopes.push(Scope::reading(columns));
        Continue(())
    }

    fn post_visit_statement(&mut self, _: &mut ast::Statement) -> ControlFlow<()> {
        self.scopes.pop();
        Continue(())
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if self.skipped == 0 {
            self.query(query, None);
        }
        self.skipped += 1;
        Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.skipped -= 1;
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if self.skipped > 0 || self.expression(expr) {
            self.skipped += 1;
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<()> {
        self.skipped = self.skipped.saturating_sub(1);
        Continue(())
    }
}
