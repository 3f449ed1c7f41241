//! Runs `CREATE VIEW` and `DROP VIEW` for the views that a database stores.

use std::collections::BTreeSet;

use datafusion::sql::sqlparser::ast::{CreateView, ObjectType, Statement as Sql};
use pyralog_engine::session::{Session, reference};
use pyralog_sql::syntax::{make_printable, referenced_tables};
use pyralog_values::Type;

use super::attach::query_statement;
use super::{Connection, State, View};
use crate::dialect::{has_tables, name, quoted, table_name};
use crate::error::{Result, fail, unsupported};
use crate::model_function::Call;
use crate::view::StoredView;

impl Connection {
    /// Returns whether a statement concerns views that last only for the session.
    pub(super) async fn is_for_session(
        &self,
        session: &mut Session,
        sql: &Sql,
        state: &mut State,
    ) -> Result<bool> {
        let names = match sql {
            Sql::CreateView(_) => return Ok(state.database.is_none()),
            Sql::Drop { object_type: ObjectType::View, names, .. } => names,
            _ => return Ok(false),
        };
        let is_own =
            |name: &String| session.views_mut().names().any(|it| it.eq_ignore_ascii_case(name));
        let names: Vec<_> = names.iter().filter_map(|it| table_name(it).ok()).collect();
        if names.iter().any(is_own) {
            return Ok(true);
        }
        // The engine drops materialized views, and reports the names that do not exist.
        let catalog = self.view(state).await?.map_or_default(|view| view.transaction.catalog);
        Ok(!names
            .iter()
            .any(|it| catalog.views.contains_key(it) || catalog.tables.contains_key(it)))
    }

    /// Binds the query of a new view, and returns the definition without its number.
    pub(super) async fn bind_view(
        &self,
        session: &mut Session,
        create: &CreateView,
        view: &View,
    ) -> Result<StoredView> {
        let (mut query, catalog) = (create.query.clone(), &view.transaction.catalog);
        make_printable(&mut query);
        let written = query_statement(&query);
        if !session.used_views(&written).is_empty()
            || referenced_tables(&written).iter().any(|it| session.is_temporary(it))
        {
            return Err(unsupported("a stored view that reads a temporary table or view")
                .hint("use CREATE TEMP VIEW"));
        }
        let attached = self.attach(session, &written, view, None).await?;
        let description = session.describe(&attached.statement).await?;
        let fields = description.schema.fields();
        if !description.parameters.is_empty() {
            return Err(fail("42P02", "a view cannot have parameters"));
        } else if create.columns.len() > fields.len() {
            return Err(fail("42601", "CREATE VIEW has more names than its query has columns"));
        }
        let named = |at: usize| {
            create.columns.get(at).map_or_else(|| fields[at].name().clone(), |it| name(&it.name))
        };
        let (columns, mut seen): (Vec<_>, _) = (
            (0..fields.len()).map(|at| (named(at), Type::of_field(&fields[at]))).collect(),
            BTreeSet::new(),
        );
        if let Some((name, _)) = columns.iter().find(|it| !seen.insert(&it.0)) {
            return Err(fail("42701", format!("the view would have two columns `{name}`")));
        }
        let read: Vec<_> = referenced_tables(&attached.statement).iter().map(reference).collect();
        let own = read.iter().filter(|it| it.schema().is_none_or(has_tables));
        let sources = catalog
            .sources(attached.query()?, own.map(datafusion::common::TableReference::table))?;
        let mut sql = query.to_string();
        // A log can get further fields, which would move the columns of a `*`.
        if read.iter().any(|it| !sources.contains_key(it.table()) && Call::of(it).is_none())
            && sql.replace("(*)", "").contains('*')
        {
            let list: Vec<_> = fields.iter().map(|it| quoted(it.name()).to_string()).collect();
            sql = format!("SELECT {} FROM ({sql}) AS v", list.join(", "));
        }
        Ok(StoredView { name: table_name(&create.name)?, number: 0, sql, columns, sources })
    }
}
