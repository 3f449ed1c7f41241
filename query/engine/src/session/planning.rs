//! Turns a statement whose tables are registered into a logical plan.

mod grouping_sets;

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Column, DFSchema, Result};
use datafusion::execution::{FunctionRegistry as _, SessionState};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast;

use super::defaults::Defaults;
use super::names::{Spellings, bind_names, plan_bound};
use super::pitfalls::Pitfalls;
use super::time_zone::{self, IMPLIED_ZONE};
use super::{Session, StatementRewrite};
use crate::bridge::check_time_limit;
use crate::failure::explain;
use crate::file::check_files;
use crate::file::zarr::push_down_slices;
use crate::rules;
use crate::statement::visit;

impl Session {
    /// Plans a statement.
    pub(crate) async fn plan(
        &self,
        state: SessionState,
        mut statement: Statement,
        rewrite: Option<&StatementRewrite>,
    ) -> Result<LogicalPlan> {
        rules::check_planning_cost(&mut statement)?;
        grouping_sets::check(&mut statement).map_err(crate::error::external)?;
        Box::pin(self.convert_changed_tables(&statement)).await?;
        let is_on_tables = matches!(rewrite, Some(StatementRewrite(Some(_))));
        let zone = (!is_on_tables).then_some(self.time_zone());
        let pitfalls = Pitfalls::of(&mut statement, &self.parameters, zone);
        let spellings = Spellings::of(&mut statement);
        let defaults = Defaults::of(&statement);
        let plan = Box::pin(self.plan_with_cells(state, statement, rewrite)).await;
        // The limit may have failed a step whose errors are ignored or reworded.
        check_time_limit()?;
        let plan = rules::ConvertedTables(self.explicit_time_zone()).convert_copied(plan?)?;
        let mut plan = rules::convert_epochs(rules::use_json_types(plan)?)?;
        let comparisons = [rules::equality_warning(&plan)?, rules::mixed_time_warning(&plan)?];
        for warning in
            rules::function_warnings(&plan)?.into_iter().chain(comparisons.into_iter().flatten())
        {
            self.warn(warning);
        }
        defaults.record(&mut plan);
        self.plan_defaults(&mut plan, rewrite).await?;
        rules::keep_inserted(&mut plan, &|it| self.warn(it))?;
        rules::convert_stored(&mut plan, &self.time_zone(), &|it| self.warn(it))?;
        spellings.check(&plan, |it| self.warn(it))?;
        pitfalls.check(&plan, |it| self.warn(it))?;
        Box::pin(check_files(&plan, &self.context, |it| self.warn(it))).await?;
        push_down_slices(plan)
    }

    /// Plans the query of a stored view, if `reader` has `AT TIME ZONE` and the view's columns lack a zone that it may need.
    pub(crate) async fn plan_with_zone(
        &self,
        query: &Statement,
        reader: &mut Statement,
    ) -> Result<Option<LogicalPlan>> {
        let Some(state) = time_zone::implied_for(&self.context.state(), reader)? else {
            return Ok(None);
        };
        let plan = Box::pin(self.plan_in(state, query.clone(), None)).await?;
        let has_zone = plan.schema().fields().iter().any(|field| {
            matches!(field.data_type(), DataType::Timestamp(_, Some(it)) if &**it == IMPLIED_ZONE)
        });
        Ok(has_zone.then_some(plan))
    }

    /// Plans a statement, and gives its text operations the [cells of delimited text](rules::CellText) if it reads any.
    async fn plan_with_cells(
        &self,
        mut state: SessionState,
        statement: Statement,
        rewrite: Option<&StatementRewrite>,
    ) -> Result<LogicalPlan> {
        if state.config().get_extension::<rules::CellText>().is_none() {
            return Box::pin(self.plan_in(state, statement, rewrite)).await;
        }
        let marked = Box::pin(self.plan_in(state.clone(), statement.clone(), rewrite)).await?;
        let stored = self.stored_cells.read(Clone::clone);
        let (marks, warnings) = rules::CellText::needed_by(marked, &stored)?;
        for warning in warnings {
            self.warn(warning);
        }
        state.config_mut().set_extension(Arc::new(marks));
        rules::use_cell_text(Box::pin(self.plan_in(state, statement, rewrite)).await?, &stored)
    }

    /// Plans a statement, and again with other types if it needs [parts of tables as text](rules::TextParts).
    pub(super) async fn plan_in(
        &self,
        state: SessionState,
        statement: Statement,
        rewrite: Option<&StatementRewrite>,
    ) -> Result<LogicalPlan> {
        let plan = Box::pin(self.plan_fields(state.clone(), statement.clone(), rewrite)).await?;
        if !rules::reads_irregular_parts(&plan)? {
            return Ok(plan);
        }
        // The analysis fails if the statement uses a part as text, as in `level = 'error'`.
        let analyzed = self.analyze(&state, &plan).ok();
        let Some(parts) = rules::TextParts::of(&plan, analyzed.as_ref(), &self.parameters)? else {
            return Ok(plan);
        };
        let accepts_structure = analyzed.is_some();
        if accepts_structure {
            parts.check(&plan)?;
        }
        for (name, table) in parts.tables() {
            self.context.deregister_table(name.clone())?;
            self.context.register_table(name.clone(), Arc::new(table))?;
        }
        for warning in &parts.warnings {
            self.warn(warning.clone());
        }
        match Box::pin(self.plan_fields(state.clone(), statement, rewrite)).await {
            Ok(changed) if !accepts_structure || self.analyze(&state, &changed).is_ok() => {
                Ok(changed)
            }
            Err(error) if !accepts_structure => Err(error),
            _ => Err(parts.conflict()),
        }
    }

    /// Applies the analyzer to a plan, with the values of its parameters if they are known.
    pub(super) fn analyze(&self, state: &SessionState, plan: &LogicalPlan) -> Result<LogicalPlan> {
        let plan = match &self.parameters[..] {
            [] => plan.clone(),
            values => plan.clone().with_param_values(values.to_vec())?,
        };
        state.analyzer().execute_and_check(plan, state.config_options(), |_, _| {})
    }

    /// Plans a statement, and again with the names of the nested fields in its subqueries if it needs them.
    async fn plan_fields(
        &self,
        state: SessionState,
        mut statement: Statement,
        rewrite: Option<&StatementRewrite>,
    ) -> Result<LogicalPlan> {
        visit(&mut statement, &mut rules::NameMatchedItems);
        let warnings = self.warnings.read(Clone::clone);
        let plain = Box::pin(self.plan_corrected(state.clone(), statement.clone(), rewrite, false));
        let plain = plain.await;
        if !rules::needs_field_names(&mut statement, &plain) {
            return plain;
        }
        self.warnings.change(|all| *all = warnings);
        let named = Box::pin(self.plan_corrected(state, statement, rewrite, true)).await;
        named.or_else(|error| plain.map_err(|_| error))
    }

    async fn plan_corrected(
        &self,
        mut state: SessionState,
        mut statement: Statement,
        rewrite: Option<&StatementRewrite>,
        names_fields: bool,
    ) -> Result<LogicalPlan> {
        let is_on_tables = matches!(rewrite, Some(StatementRewrite(Some(_))));
        rules::resolve_shadowing_aliases(&mut statement, &state);
        if !is_on_tables {
            rules::name_columns_by_aliases(&mut statement, |it| self.warn(it));
            rules::name_shared_items(&mut statement);
            visit(&mut statement, &mut rules::NormalizeIntervals);
            for warning in Box::pin(bind_names(&state, &mut statement)).await? {
                self.warn(warning);
            }
        }
        let written = (!is_on_tables && is_query(&statement)).then(|| statement.clone());
        rules::before_planning(&mut statement, &state)?;
        rules::order_by_aggregates(&mut statement, &state);
        // The state may have an implied zone, which does not apply to the columns of tables.
        let zone = self.explicit_time_zone();
        state.register_relation_planner(Arc::new(rules::ConvertedTables(zone.clone())))?;
        if zone.is_none() && (is_on_tables || stores_rows(&statement)) {
            // Without a zone, a file or a text column would store an instant as a local time.
            time_zone::apply(&mut state, "UTC")?;
        }
        if !is_on_tables {
            state = time_zone::implied_for(&state, &mut statement)?.unwrap_or(state);
        }
        let plan = |statement| Box::pin(self.plan_names(&state, statement, rewrite, names_fields));
        rules::merge_using_columns(&mut statement, is_on_tables, plan, |it| self.warn(it)).await?;
        rules::prefer_input_columns(&mut statement, plan).await?;
        let is_rewritten = written.as_ref() != Some(&statement);
        let plan = plan(statement).await?;
        let has_computed_name =
            plan.schema().fields().iter().any(|it| it.name().contains([' ', '(']));
        if let Some(written) =
            written.filter(|_| !names_fields && (is_rewritten || has_computed_name))
            && let Ok(uncorrected) = Box::pin(plan_bound(&state, written, false)).await
        {
            return Ok(with_names(plan, uncorrected.schema()));
        }
        Ok(plan)
    }

    /// Plans a statement without the keys of its subqueries, unless it selects a column that only such a key groups.
    async fn plan_names(
        &self,
        state: &SessionState,
        statement: Statement,
        rewrite: Option<&StatementRewrite>,
        names_fields: bool,
    ) -> Result<LogicalPlan> {
        let changed = |forgets_keys| {
            let (mut state, changes) =
                (state.clone(), rules::RelationChanges { forgets_keys, names_fields });
            state.register_relation_planner(Arc::new(rules::ChangedRelations::new(changes)))?;
            Result::<_>::Ok(state)
        };
        match Box::pin(self.plan_rewritten(changed(true)?, statement.clone(), rewrite)).await {
            Err(error) if explain(&error).sqlstate() == Some("42803") => {
                Box::pin(self.plan_rewritten(changed(false)?, statement, rewrite)).await
            }
            planned => planned,
        }
    }

    /// Applies the last rewrites to a statement, and plans it.
    async fn plan_rewritten(
        &self,
        mut state: SessionState,
        mut statement: Statement,
        rewrite: Option<&StatementRewrite>,
    ) -> Result<LogicalPlan> {
        let rewrites = rewrite.and_then(|it| it.0.as_ref());
        rules::separate_items(&mut statement);
        visit(&mut statement, &mut rules::BalanceChains);
        let zone = state.config_options().execution.time_zone.as_deref();
        let zone = zone.filter(|it| *it != "UTC" || time_zone::has_conversion(&mut statement));
        if let Some(mut zoned) = zone.map(rules::ZonedStrings::new) {
            visit(&mut statement, &mut zoned);
            state.register_expr_planner(Arc::new(zoned))?;
        }
        if let Some(planner) = state.config().get_extension::<rules::CellText>() {
            visit(&mut statement, &mut rules::MarkTextOperands);
            state.register_expr_planner(planner)?;
        }
        if let Some(rewrites) = rewrites {
            (rewrites.statement)(self, &mut statement);
            // These rewrites name the columns of series. Quotes work as in `PostgreSQL`, so they need no warning.
            Box::pin(bind_names(&state, &mut statement)).await?;
        } else {
            visit(&mut statement, &mut rules::ExpandRowTests);
            visit(&mut statement, &mut rules::MarkExactCasts);
            rules::mark_inserted(&mut statement);
            state.register_expr_planner(Arc::new(rules::ExactArithmetic))?;
            if let Some(planner) = rules::LongLiterals::mark(&mut statement) {
                state.register_expr_planner(Arc::new(planner))?;
            }
        }
        visit(&mut statement, &mut rules::ExpandRowComparisons::BySortOrder);
        if let Some(rewrites) = rewrites {
            return (rewrites.plan)(Box::pin(plan_bound(&state, statement, true)).await?);
        }
        let zone = state.config_options().execution.time_zone.as_deref();
        let mut planner = rules::FinalTypes::mark(&mut statement, &self.parameters, zone);
        let mut plan = Box::pin(with_final_types(&state, &statement, &planner)).await?;
        // The marks of the second plan can keep an output from matching its group key.
        if planner.find_special_operands(&plan)?
            && let Ok(exact) = Box::pin(with_final_types(&state, &statement, &planner)).await
        {
            plan = exact;
        }
        let plan = rules::compute_exactly(plan, state.config_options())?;
        if let Some(literals) = rules::SpelledLiterals::mark(&mut statement, &plan)? {
            state.register_expr_planner(Arc::new(literals))?;
            // Some functions accept only a plain literal.
            if let Ok(spelled) = Box::pin(with_final_types(&state, &statement, &planner)).await {
                let spelled = rules::compute_exactly(spelled, state.config_options())?;
                return Ok(rules::exact_texts(spelled)?.data);
            }
        }
        Ok(plan)
    }
}

async fn with_final_types(
    state: &SessionState,
    statement: &Statement,
    planner: &rules::FinalTypes,
) -> Result<LogicalPlan> {
    let mut state = state.clone();
    state.register_expr_planner(Arc::new(planner.clone()))?;
    rules::unify_unions(Box::pin(plan_bound(&state, statement.clone(), false)).await?)
}

fn stores_rows(statement: &Statement) -> bool {
    match statement {
        Statement::Statement(it) => {
            matches!(**it, ast::Statement::Insert(_) | ast::Statement::Update(_))
        }
        other => matches!(other, Statement::CopyTo(_)),
    }
}

fn is_query(statement: &Statement) -> bool {
    matches!(statement, Statement::Statement(it) if matches!(**it, ast::Statement::Query(_)))
}

/// Gives a plan the column names of the statement as it was written. The planner names a column after its expression, so a
/// correction of that expression would change the name.
fn with_names(plan: LogicalPlan, names: &DFSchema) -> LogicalPlan {
    let (own, names) = (plan.schema().columns(), names.columns());
    let is_renamed = |(it, name): (&Column, &Column)| it.relation.is_none() && it != name;
    if own.len() != names.len() || !own.iter().zip(&names).any(is_renamed) {
        return plan;
    }
    let outputs = own.iter().zip(&names).map(|pair @ (it, name)| match Expr::Column(it.clone()) {
        column if is_renamed(pair) => column.alias_qualified(name.relation.clone(), &name.name),
        column => column,
    });
    Projection::try_new(outputs.collect(), Arc::new(plan.clone()))
        .map_or(plan, LogicalPlan::Projection)
}
