//! Runs the statements that store, list and drop modules.

use std::collections::BTreeSet;
use std::iter::successors;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch, StringViewArray};
use datafusion::arrow::datatypes::SchemaRef;
use pyralog_client::{Permission, Rights, Scope};
use pyralog_engine::session::Session;

use super::attempts::Attempts;
use super::routines::{is_built_in, job_key};
use super::{Connection, View};
use crate::catalog::Table;
use crate::cell::StorageId;
use crate::column_type::ColumnType;
use crate::error::{Result, arrow, fail, too_large};
use crate::execution::Outcome;
use crate::limits::{BACKGROUND_ROUTINES_MAX, MODULE_BYTES_MAX, MODULES_MAX, NAME_BYTES_MAX};
use crate::module::syntax::{ModuleChange, Request};
use crate::module::{Module, ModuleCommand, Modules, Routine, RoutineKind, Trigger};
use crate::storage::Transaction;

impl Connection {
    /// Returns the modules of the selected database, without checking a permission.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    #[boxed]
    pub async fn modules(&self) -> Result<Arc<Modules>> {
        let view = self.view(&mut *self.state.lock().await).await?;
        Ok(view.map_or_default(|it| Arc::clone(&it.transaction.catalog.modules)))
    }

    pub(super) async fn module_command(
        &self,
        session: &mut Session,
        command: &ModuleCommand,
        rights: &Rights,
    ) -> Result<Outcome> {
        let state = &mut *self.state.lock().await;
        let (name, change) = match &command.0 {
            Request::Change(name, change) => (name, change),
            Request::Evaluate(source) => return self.evaluate(state, source, rights).await,
            Request::Show => {
                let view = self.view(state).await?.ok_or_else(|| self.missing_database())?;
                view.database.require(rights, Permission::Read)?;
                let columns = command.columns().expect("the statement has a result");
                return listing(&view.transaction.catalog.modules, columns);
            }
        };
        if matches!(change, ModuleChange::Create { .. }) {
            self.prepare_creation(session, state, &[]).await?;
        }
        let mut attempts = Attempts::new(self, state);
        loop {
            let mut view = attempts.begin().await?.ok_or_else(|| self.missing_database())?;
            let result = self.change_module(session, (name, change), &mut view, rights).await;
            if let Some(tag) = attempts.end(view, result).await? {
                return Ok(Outcome::done(tag));
            }
        }
    }

    async fn change_module(
        &self,
        session: &Session,
        (name, change): (&str, &ModuleChange),
        View { database, transaction }: &mut View,
        rights: &Rights,
    ) -> Result<&'static str> {
        database.require(rights, Permission::Manage)?;
        // The modules are compiled together, and their triggers name tables.
        transaction.guard_range(&StorageId::CATALOG.range());
        let mut all = transaction.catalog.modules.all.clone();
        let old = all.remove(name);
        let (source, tag) = match (change, &old) {
            (ModuleChange::Create { may_exist: false, .. }, Some(_)) => {
                return Err(fail("42710", format!("the module `{name}` already exists"))
                    .hint("use CREATE OR REPLACE MODULE"));
            }
            (ModuleChange::Create { source, .. }, _) => (Some(source.clone()), "CREATE MODULE"),
            (ModuleChange::Drop { may_be_missing: true }, None) => return Ok("DROP MODULE"),
            (_, None) => return Err(fail("42704", format!("there is no module `{name}`"))),
            (ModuleChange::Drop { .. }, _) => (None, "DROP MODULE"),
            (ModuleChange::Rollback, Some(old)) => {
                let missing = || fail("55000", format!("`{name}` has no previous version"));
                (Some(old.previous.clone().ok_or_else(missing)?), "ALTER MODULE")
            }
        };
        if let Some(source) = source {
            check_name(name)?;
            if source.len() > MODULE_BYTES_MAX || all.len() >= MODULES_MAX {
                let kibibytes = MODULE_BYTES_MAX >> 10;
                return Err(too_large(format!(
                    "a database can have {MODULES_MAX} modules of {kibibytes} KiB each"
                )));
            }
            let module = Module {
                name: name.to_owned(),
                source,
                routines: Vec::new(),
                version: old.as_ref().map_or(1, |it| it.version + 1),
                author: rights.account.clone(),
                previous: old.as_ref().map(|it| it.source.clone()),
            };
            all.insert(name.to_owned(), module);
        }
        // The options of a routine can depend on the definitions of any module.
        let draft = Modules::new(all.clone());
        for module in all.values_mut() {
            module.routines =
                self.databases.language()?.routines(Arc::clone(&draft), &module.name).await?;
        }
        let modules = Modules::new(all);
        check_routines(session, &modules, rights)?;
        install_modules(transaction, &modules).map(|()| tag)
    }
}

/// Stores the modules that differ from those of the catalog, with their triggers and jobs.
fn install_modules(transaction: &mut Transaction, modules: &Arc<Modules>) -> Result<()> {
    let stored = Arc::clone(&transaction.catalog.modules);
    for name in stored.all.keys().chain(modules.all.keys()).collect::<BTreeSet<_>>() {
        let versions = [stored.all.get(name), modules.all.get(name)];
        if versions[0] != versions[1] {
            let [old, new] = versions.map(|it| it.map_or(&[][..], |it| &it.routines));
            check_supervisors(modules, new)?;
            check_flocks(old, new)?;
            install_triggers(transaction, name, new)?;
            schedule_jobs(transaction, old, new)?;
            transaction.save_module(name, Arc::clone(modules))?;
        }
    }
    Ok(())
}

fn check_name(name: &str) -> Result<()> {
    let is_allowed = |it: char| matches!(it, 'a'..='z' | '0'..='9' | '-' | '_');
    let has_letter = name.starts_with(|it: char| it.is_ascii_lowercase());
    if has_letter && name.len() <= NAME_BYTES_MAX && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(fail("42602", format!("`{name}` is not a valid name for a module or a routine"))
        .hint("start with a lowercase letter, and add digits, hyphens and underscores"))
}

/// Checks the routines of all modules. A routine can call any module, so every change needs the rights on all their logs.
fn check_routines(session: &Session, modules: &Modules, rights: &Rights) -> Result<()> {
    if modules.routines().filter(|it| it.kind.is_background()).count() > BACKGROUND_ROUTINES_MAX {
        return Err(too_large(format!(
            "a database can have {BACKGROUND_ROUTINES_MAX} background routines"
        )));
    }
    let mut names = BTreeSet::new();
    for Routine { name, kind } in modules.routines() {
        check_name(&name.local)?;
        let name = name.in_sql();
        let is_function = matches!(kind, RoutineKind::Function { .. });
        if !names.insert(name.clone()) || is_function && is_built_in(session, &name) {
            return Err(fail("42723", format!("a function or routine `{name}` already exists")));
        }
        match kind {
            RoutineKind::Function { returns } => ColumnType::named(returns).map(drop)?,
            RoutineKind::Transform(logs) | RoutineKind::Actor(logs) => {
                rights.require(Permission::Read, Scope::Log, &logs.from)?;
                for log in logs.outputs() {
                    rights.require(Permission::Write, Scope::Log, log)?;
                    if *log == logs.from || log.starts_with('_') {
                        return Err(fail("22023", format!("`{name}` cannot write to `{log}`")));
                    }
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Checks that the supervisors of a module form trees of its background routines.
fn check_supervisors(modules: &Modules, routines: &[Routine]) -> Result<()> {
    for child in routines.iter().flat_map(|it| it.kind.children()) {
        let invalid = |problem: &str| fail("42P13", format!("the child `{child}` {problem}"));
        let found = routines.iter().find(|it| it.name.local == *child);
        let found = found.filter(|it| it.kind.is_background() && !it.kind.is_flock());
        let found = found.ok_or_else(|| {
            invalid("is not a job, transform, actor or supervisor of this module")
        })?;
        if modules.supervisors_of(&found.name).count() > 1 {
            return Err(invalid("is listed twice"));
        }
        let mut ancestors = successors(Some(found), |it| modules.supervisors_of(&it.name).next());
        if ancestors.nth(routines.len()).is_some() {
            return Err(invalid("is in a cycle of supervisors"));
        }
    }
    Ok(())
}

/// Checks that no routine becomes a flock, or stops being one. It would lose its offsets, and handle all records again.
fn check_flocks(old: &[Routine], new: &[Routine]) -> Result<()> {
    let streams = |all| <[Routine]>::iter(all).filter(|it| it.kind.logs().is_some());
    for Routine { name, kind } in streams(new) {
        if streams(old).any(|it| it.name == *name && it.kind.is_flock() != kind.is_flock()) {
            let text = format!(
                "`{}` cannot keep its offsets if it changes to or from a flock",
                name.local
            );
            return Err(fail("42P13", text).hint("rename it to handle all records again"));
        }
    }
    Ok(())
}

/// Replaces the triggers of a module in the definitions of all tables.
fn install_triggers(
    transaction: &mut Transaction,
    module: &str,
    routines: &[Routine],
) -> Result<()> {
    for table in Arc::clone(&transaction.catalog).tables.values() {
        let mut triggers = table.triggers.clone();
        triggers.retain(|it| it.name.module != module);
        if triggers.len() < table.triggers.len() {
            transaction.save_table(Table { triggers, ..(**table).clone() })?;
        }
    }
    for Routine { name, kind } in routines {
        let RoutineKind::Trigger { on, when } = kind else { continue };
        let mut table = (*transaction.table(on)?).clone();
        table.triggers.push(Trigger { name: name.clone(), operations: when.clone() });
        table.triggers.sort_by(|a, b| a.name.local.cmp(&b.name.local));
        transaction.save_table(table)?;
    }
    Ok(())
}

/// Makes new jobs start with their next scheduled time, and removes the progress of dropped ones.
fn schedule_jobs(transaction: &mut Transaction, old: &[Routine], new: &[Routine]) -> Result<()> {
    let [old, new] = [old, new].map(|routines| {
        let jobs = routines.iter().filter(|it| matches!(it.kind, RoutineKind::Job { .. }));
        jobs.map(|it| job_key(&it.name)).collect::<BTreeSet<_>>()
    });
    let now = transaction.time_us.to_le_bytes().to_vec();
    old.difference(&new).try_for_each(|key| transaction.delete(key))?;
    new.difference(&old).try_for_each(|key| transaction.put(key, now.clone().into()))
}

fn listing(modules: &Modules, columns: SchemaRef) -> Result<Outcome> {
    let texts = |text: fn(&Module) -> String| -> ArrayRef {
        Arc::new(StringViewArray::from_iter_values(modules.all.values().map(text)))
    };
    let values = vec![
        texts(|it| it.name.clone()),
        Arc::new(Int64Array::from_iter_values(modules.all.values().map(|it| it.version))) as _,
        texts(|it| it.author.clone()),
        texts(|it| it.routines.iter().map(|it| it.name.in_sql()).collect::<Vec<_>>().join(" ")),
        texts(|it| it.source.clone()),
    ];
    Ok(Outcome::table("SELECT", RecordBatch::try_new(columns, values).map_err(arrow)?))
}
