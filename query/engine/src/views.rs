//! Session-local views, whose queries are substituted for their names.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    CreateView, Ident, ObjectType, Query, Statement as SqlStatement, TableAlias,
    TableAliasColumnDef, TableFactor, VisitorMut,
};

use crate::failure::Failure;
use crate::session::parse;
use crate::statement::{dotted, visit};

/// The views of a session, keyed by lowercase name.
#[derive(Clone, Debug, Default)]
pub struct Views(BTreeMap<String, View>);

#[derive(Clone, Debug)]
struct View {
    name: String,
    columns: Vec<TableAliasColumnDef>,
    query: Box<Query>,
}

impl Views {
    /// Returns the names as they were written.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.values().map(|view| view.name.as_str())
    }

    /// Returns the total length of the SQL text of the views, including the text of the views that they use.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.values().map(|view| view.query.to_string().len()).sum()
    }

    /// Replaces each reference to a view with the view's query, if the name is in `tables`.
    pub(crate) fn expand(
        &self,
        statement: &mut Statement,
        tables: &[String],
    ) -> Result<(), Failure> {
        struct Expand<'a>(&'a Views, &'a [String]);
        impl VisitorMut for Expand<'_> {
            type Break = ();

            // A pre-visit would also expand the substituted query, which may read a table with the view's name.
            fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
                if let TableFactor::Table { name, alias, args: None, .. } = table
                    && self.1.contains(&dotted(name))
                    && let Some(view) = self.0.0.get(&dotted(name).to_lowercase())
                {
                    let name = Ident::with_quote('"', &view.name);
                    let mut alias = alias.take().unwrap_or(TableAlias {
                        explicit: true,
                        name,
                        columns: Vec::new(),
                        at: None,
                    });
                    if alias.columns.is_empty() {
                        alias.columns.clone_from(&view.columns);
                    }
                    *table = TableFactor::Derived {
                        lateral: false,
                        subquery: view.query.clone(),
                        alias: Some(alias),
                        sample: None,
                    };
                }
                ControlFlow::Continue(())
            }
        }
        if let Statement::Statement(described) = statement
            && let SqlStatement::ExplainTable { table_name, .. } = &**described
            && self.0.contains_key(&dotted(table_name).to_lowercase())
        {
            let query = parse(&format!("DESCRIBE SELECT * FROM {table_name}"));
            *statement = query?.swap_remove(0);
        }
        if !self.0.is_empty() {
            visit(statement, &mut Expand(self, tables));
        }
        Ok(())
    }

    /// Adds the view that a statement creates, and returns its name. Returns `None` for any other statement.
    ///
    /// # Errors
    /// Fails if the view exists and the statement lacks `OR REPLACE`.
    pub(crate) fn create(&mut self, statement: &Statement) -> Result<Option<String>, Failure> {
        let Statement::Statement(statement) = statement else { return Ok(None) };
        let SqlStatement::CreateView(view) = &**statement else { return Ok(None) };
        let CreateView { name, columns, query, .. } = view;
        let name = dotted(name);
        if !view.or_replace && self.0.contains_key(&name.to_lowercase()) {
            let failure = Failure::usage(format!("view `{name}` already exists"));
            return Err(failure
                .hint("use CREATE OR REPLACE VIEW to replace it")
                .with_sqlstate("42P07"));
        }
        let column = |name: &Ident| TableAliasColumnDef { name: name.clone(), data_type: None };
        let columns = columns.iter().map(|defined| column(&defined.name)).collect();
        let made = View { name: name.clone(), columns, query: query.clone() };
        self.0.insert(name.to_lowercase(), made);
        Ok(Some(name))
    }

    /// Executes a `DROP VIEW` statement. Returns `false` for any other statement, or if one of the names is not a view
    /// of this session.
    pub(crate) fn drop(&mut self, statement: &Statement) -> bool {
        let Statement::Statement(statement) = statement else { return false };
        let SqlStatement::Drop { object_type: ObjectType::View, names, .. } = &**statement else {
            return false;
        };
        let names: Vec<String> = names.iter().map(|name| dotted(name).to_lowercase()).collect();
        let are_ours = names.iter().all(|name| self.0.contains_key(name));
        if are_ours {
            self.0.retain(|name, _| !names.contains(name));
        }
        are_ours
    }
}
