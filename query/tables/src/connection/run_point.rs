//! Runs point statements.

use pyralog_engine::session::Description;
use pyralog_sql::Parameter;
use pyralog_values::{Environment, Type};
use std::sync::Arc;

use pyralog_client::Rights;
use pyralog_engine::search::settings::PlanSettings;

use super::attempts::Attempts;
use super::{Connection, State, View};
use crate::catalog::{Privilege, Table};
use crate::databases::OpenDatabase;
use crate::error::Result;
use crate::execution::{Execution, Outcome};
use crate::expression::{Inputs, Planner};
use crate::point::{PointPlan, Shape};
use crate::search::EarlySearch;
use crate::shared_read::Arrival;
use crate::storage::Isolation;
use crate::writer::Writer;

/// The inputs of a statement that may be a point statement.
pub struct PointRequest<'a> {
    /// The values of its own parameters.
    pub parameters: &'a [Parameter],
    /// The settings of the connection.
    pub environment: Environment,
    /// Its variables for searches.
    pub search: PlanSettings,
    /// The rights of the user.
    pub rights: &'a Rights,
    /// A point after the statement was received. It sees the commits that were acknowledged before.
    pub arrival: Arrival,
    /// The result of [`Connection::search_early`] for the same statement and inputs.
    pub early: Option<EarlySearch>,
}

/// A point statement with the values of all its parameters.
struct PointCall<'a> {
    shape: &'a Shape,
    parameters: Vec<Parameter>,
    planner: Arc<Planner>,
    rights: &'a Rights,
}

impl Connection {
    /// Returns the open database and its table with this name, as far as they are known without a request.
    fn known_table(&self, state: &State, name: &str) -> Option<(Arc<OpenDatabase>, Arc<Table>)> {
        if let Some(View { database, transaction }) =
            state.open.as_ref().and_then(|open| open.view.as_ref())
        {
            return Some((Arc::clone(database), Arc::clone(transaction.catalog.tables.get(name)?)));
        }
        let database = self.databases.opened(state.database.as_ref()?)?;
        let table = Arc::clone(database.storage.follower.latest().catalog.tables.get(name)?);
        Some((database, table))
    }

    /// Returns whether the database is open and has the table of a statement.
    pub async fn has_table(&self, shape: &Shape) -> bool {
        self.known_table(&*self.state.lock().await, &shape.table).is_some()
    }

    /// Describes a point statement whose parameters have these types, of which the unknown ones are inferred. Returns `None` if the
    /// statement needs the engine.
    pub async fn point_parameters(
        &self,
        shape: &Shape,
        mut types: Vec<Type>,
        environment: Environment,
        rights: &Rights,
    ) -> Option<Description> {
        let ((database, table), count) =
            (self.known_table(&*self.state.lock().await, &shape.table)?, types.len());
        types.extend(shape.literals.iter().map(|it| it.sql_type.clone()));
        let plan = database.plans.plan(
            shape,
            &table,
            &*self.databases.planner(environment).ok()?,
            types.clone(),
        )?;
        database.authorize(rights, &table, plan.privileges()).ok()?;
        let mut description = plan.describe(count);
        for (inferred, given) in
            description.parameters.iter_mut().zip(types).filter(|it| it.1 != Type::Unknown)
        {
            *inferred = given;
        }
        Some(description)
    }

    /// Requests the snapshot for a point read at the same time as `rights`, so that the read waits for one round trip. Concurrent
    /// reads share both requests. The caller must still obtain both results, which then usually needs no request.
    pub async fn prefetch<F: Future>(&self, arrival: Arrival, rights: impl FnOnce() -> F) {
        let state = self.state.lock().await;
        let has_snapshot = state.open.as_ref().is_some_and(|open| open.view.is_some());
        let name = state.database.as_ref().filter(|_| !has_snapshot);
        let Some(database) = name.and_then(|name| self.databases.opened(name)) else { return };
        drop(state);
        let both =
            || async { tokio::join!(rights(), database.storage.follower.snapshot()).1.map(drop) };
        database.prefetches.update(arrival, both).await.ok(); // The statement repeats a failed request.
    }

    /// Searches the vector index of a statement without waiting for its snapshot. Returns `None` for any other statement.
    pub async fn search_early(
        &self,
        shape: &Shape,
        request: &PointRequest<'_>,
    ) -> Option<EarlySearch> {
        let (database, table) = self.known_table(&*self.state.lock().await, &shape.table)?;
        let call = self.point_call(shape, request).ok()?;
        let plan = call.plan_for(&database, &table).ok()??;
        let PointPlan::Nearest(select) = &*plan else { return None };
        // The vector and the limit do not depend on the time.
        select.search_early(&database, &table, request.search, call.inputs(0))
    }

    fn point_call<'a>(
        &self,
        shape: &'a Shape,
        request: &PointRequest<'a>,
    ) -> Result<PointCall<'a>> {
        Ok(PointCall {
            shape,
            parameters: [request.parameters, &shape.literals].concat(),
            planner: self.databases.planner(request.environment)?,
            rights: request.rights,
        })
    }

    /// Runs a statement on the calling task. Returns `None`, without any effect, if it needs the engine.
    ///
    /// # Errors
    /// Fails like [`Connection::run`].
    pub async fn run_point(
        &self,
        shape: &Shape,
        request: PointRequest<'_>,
    ) -> Result<Option<Outcome>> {
        let state = &mut *self.state.lock().await;
        if self.known_table(state, &shape.table).is_none() {
            return Ok(None);
        }
        let call = self.point_call(shape, &request)?;
        if !shape.is_change() {
            let Some(view) = self.view_after(state, request.arrival).await? else {
                return Ok(None);
            };
            return call.select(&view, state, &request);
        }
        let mut attempts = Attempts::new(self, state);
        loop {
            let Some(mut view) = attempts.begin().await? else { return Ok(None) };
            let result = call.change(&mut view).await;
            if let Some(outcome) = attempts.end(view, result).await? {
                return Ok(outcome);
            }
        }
    }
}

impl PointPlan {
    fn privileges(&self) -> &'static [Privilege] {
        match self {
            Self::Select(it) if it.lock.is_some() => &[Privilege::Select, Privilege::Update],
            Self::Select(_) | Self::Nearest(_) => &[Privilege::Select],
            Self::Change(change) => change.privileges(),
        }
    }
}

impl PointCall<'_> {
    /// Returns the table and the plan, if the user may run it.
    fn plan(
        &self,
        View { database, transaction }: &View,
    ) -> Result<Option<(Arc<Table>, Arc<PointPlan>)>> {
        let Ok(table) = transaction.table(&self.shape.table) else { return Ok(None) };
        Ok(self.plan_for(database, &table)?.map(|plan| (table, plan)))
    }

    fn plan_for(
        &self,
        database: &OpenDatabase,
        table: &Arc<Table>,
    ) -> Result<Option<Arc<PointPlan>>> {
        let types = self.parameters.iter().map(|it| it.sql_type.clone()).collect();
        let plan = database.plans.plan(self.shape, table, &self.planner, types);
        plan.map(|it| database.authorize(self.rights, table, it.privileges()).map(|()| it))
            .transpose()
    }

    fn inputs(&self, time_us: i64) -> Inputs<'_> {
        Inputs { rows: [&[], &[]], parameters: &self.parameters, time_us }
    }

    fn select(
        &self,
        view: &View,
        state: &State,
        request: &PointRequest<'_>,
    ) -> Result<Option<Outcome>> {
        let Some((table, plan)) = self.plan(view)? else { return Ok(None) };
        let inputs = self.inputs(view.transaction.time_us);
        let select = match &*plan {
            PointPlan::Select(select) => select,
            PointPlan::Nearest(it) => {
                let rows = it.run((view, state.read_isolation()), &table, request, inputs);
                return Ok(rows.map(|rows| Outcome::table("SELECT", rows)));
            }
            PointPlan::Change(_) => return Ok(None),
        };
        let lookup = select.lookup.bind(&table, inputs)?;
        let Some(mut rows) =
            lookup.rows(&view.transaction, &table, state.read_isolation(), inputs)?
        else {
            return Ok(None);
        };
        rows.truncate(select.limit);
        if let Some(mode) = select.lock {
            state.check_writable()?;
            for row in &rows {
                view.transaction.lock(&table.primary().key(row, &table), mode)?;
            }
        }
        Ok(Some(Outcome::table("SELECT", select.projection.evaluate(inputs.on(&rows))?)))
    }

    async fn change(&self, view: &mut View) -> Result<Option<Outcome>> {
        let Some((table, plan)) = self.plan(view)? else { return Ok(None) };
        let (PointPlan::Change(change), inputs) = (&*plan, self.inputs(view.transaction.time_us))
        else {
            return Ok(None);
        };
        let (storage, transaction, mut rows) =
            (&view.database.storage, &mut view.transaction, None);
        if let Some(lookup) = &change.lookup {
            let lookup = lookup.bind(&table, inputs)?;
            if let Some(key) = lookup
                .access
                .as_ref()
                .and_then(|access| access.row_key())
                .filter(|_| transaction.isolation == Isolation::Serializable)
            {
                storage.refresh(transaction, key).await?;
            }
            let Some(found) = lookup.rows(transaction, &table, transaction.isolation, inputs)?
            else {
                return Ok(None);
            };
            rows = Some(found);
        }
        let mut execution = Execution::new(
            change,
            Writer::new(transaction, storage, &self.planner),
            &self.parameters,
        );
        match rows {
            Some(rows) => execution.modify(&rows, &[])?,
            None => execution.insert_values()?,
        }
        execution.finish().map(Some)
    }
}
