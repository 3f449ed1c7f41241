//! Runs the statements for schema categories, migrations and rewrites.

use std::sync::Arc;

use datafusion::prelude::SessionContext;
use datafusion::sql::parser::Statement as EngineStatement;
use pyralog_client::{Permission, Rights};
use pyralog_engine::bridge::run_blocking;
use pyralog_engine::session::{Session, parse};

use super::attempts::Attempts;
use super::{Connection, View};
use crate::catalog::Privilege;
use crate::category::report::{Rows, elements};
use crate::category::syntax::{Request, SchemaCommand};
use crate::category::verify::{counterexamples, enforce};
use crate::ddl::Ddl;
use crate::ddl::migrate::Migration;
use crate::error::Result;
use crate::execution::Outcome;
use crate::expression::Planner;
use crate::rewrite::Rewrites;

/// Makes `EXPLAIN` include logical plans. Dropping it restores the previous setting.
struct LogicalPlans(SessionContext, bool);

impl LogicalPlans {
    fn set(context: &SessionContext, is_physical_only: bool) -> bool {
        let state = context.state_ref();
        let mut state = state.write();
        std::mem::replace(
            &mut state.config_mut().options_mut().explain.physical_plan_only,
            is_physical_only,
        )
    }
}

impl Drop for LogicalPlans {
    fn drop(&mut self) {
        Self::set(&self.0, self.1);
    }
}

impl Connection {
    pub(super) async fn schema_command(
        &self,
        session: &mut Session,
        command: &SchemaCommand,
        rights: &Rights,
    ) -> Result<Outcome> {
        let rows = match &command.0 {
            Request::Rewrite(query) => self.rewrites(session, query).await?,
            Request::Show(None) => elements(&self.catalog(rights).await?.1)?,
            Request::Show(name) => {
                let other = Self::new(Arc::clone(&self.databases), self.interface, name.clone());
                elements(&other.catalog(rights).await?.1)?
            }
            request @ (Request::Verify { category, .. } | Request::History(category)) => {
                let view = self.view(&mut *self.state.lock().await).await?;
                let view = view.ok_or_else(|| self.missing_database())?;
                run_blocking(|| view.inspect(request, category, rights))?
            }
            request => {
                let planner = self.databases.planner(session.environment())?;
                let state = &mut *self.state.lock().await;
                let mut attempts = Attempts::new(self, state);
                attempts.definitions = Some(Arc::clone(&planner));
                loop {
                    let mut view =
                        attempts.begin().await?.ok_or_else(|| self.missing_database())?;
                    let result = run_blocking(|| view.change_schema(request, &planner, rights));
                    if let Some(rows) = attempts.end(view, result).await? {
                        break rows;
                    }
                }
            }
        };
        command.outcome(&rows)
    }

    async fn rewrites(&self, session: &mut Session, query: &EngineStatement) -> Result<Rows> {
        let mut statement = parse("EXPLAIN VERBOSE SELECT 1")?.swap_remove(0);
        if let EngineStatement::Explain(explain) = &mut statement {
            *explain.statement = query.clone();
        }
        let _restored =
            LogicalPlans(session.context().clone(), LogicalPlans::set(session.context(), false));
        let mut rewrites = Rewrites::default();
        Box::pin(self.read(session, &statement, &mut rewrites)).await?;
        Ok(rewrites.0)
    }
}

impl View {
    fn inspect(&self, request: &Request, category: &str, rights: &Rights) -> Result<Rows> {
        let category = self.transaction.catalog.category(category)?;
        let Request::Verify { limit, .. } = request else {
            self.database.require(rights, Permission::Read)?;
            return Ok(category.migrations.iter().flat_map(Migration::rows).collect());
        };
        for name in &category.objects {
            self.database.authorize(
                rights,
                &*self.transaction.table(name)?,
                &[Privilege::Select],
            )?;
        }
        let found = counterexamples(&self.transaction, category, *limit)?;
        Ok(found.into_iter().map(|it| vec![it.rule, it.object, it.row, it.problem]).collect())
    }

    fn change_schema(
        &mut self,
        request: &Request,
        planner: &Planner,
        rights: &Rights,
    ) -> Result<Rows> {
        self.database.require(rights, Permission::Manage)?;
        let storage = &self.database.storage;
        match request {
            Request::Create(declaration) => {
                Ddl::new(&mut self.transaction, storage, planner)?.create_category(declaration)?;
            }
            Request::Drop { category, may_be_missing }
                if !may_be_missing
                    || self.transaction.catalog.categories.contains_key(category) =>
            {
                Ddl::new(&mut self.transaction, storage, planner)?.drop_category(category)?;
            }
            Request::Migrate(migration) => {
                // The classification names rows.
                self.database.require(rights, Permission::Read)?;
                if !migration.is_dry_run {
                    return Ddl::new(&mut self.transaction, storage, planner)?.migrate(migration);
                }
                let mut trial = self.transaction.clone();
                let rows = Ddl::new(&mut trial, storage, planner)?.migrate(migration)?;
                return enforce(&trial).map(|()| rows);
            }
            _ => {}
        }
        Ok(Rows::new())
    }
}
