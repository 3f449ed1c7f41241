//! `CREATE INDEX`, `DROP INDEX` and `SHOW INDEXES` for logs, and the upkeep of the files.

use crate::session::listing;
use pyralog_sql::Bound;
use pyralog_values::Datum;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use async_recursion::async_recursion as boxed;
use datafusion::sql::sqlparser::ast::{CreateIndex, Expr, Ident};
use pyralog_client::{Client, Permission, Scope};
use pyralog_search::Method;

use super::{FOLDER, IndexDefinition, IndexFiles};
use crate::bridge::{detach, pause};
use crate::catalog::{Catalog, Change};
use crate::copies::copy_in_background;
use crate::derived::{lock, remove_folders};
use crate::failure::{Failure, explain, refused};
use crate::found::{ResolvedTable, Tables};
use crate::json::Kind;
use crate::limits::{INDEX_BUILD_BYTES_MAX, INDEX_NAME_BYTES_MAX, LOG_INDEXES_MAX};
use crate::log::{Log, identity};
use crate::schema::{RecordSchema, Source};
use crate::search::definition::search_index;
use crate::session::Session;
use pyralog_sql::syntax::dotted;

impl Session {
    /// Executes a `CREATE INDEX` statement on a log, and builds the index. Returns `false` if there is no such log.
    ///
    /// # Errors
    /// Fails if the index is invalid or exists, if the account lacks `manage:query` or may not read the log, or with a connection,
    /// timeout or server error.
    #[boxed(?Send)]
    pub async fn create_log_index(&mut self, create: &CreateIndex) -> Result<bool, Failure> {
        let Some(log) = self.readable_log(&dotted(&create.table_name)).await? else {
            return Ok(false);
        };
        let Some((method, column)) = search_index(create)? else {
            let failure = Failure::usage(format!(
                "`{}` is a log, which can only have search indexes",
                log.name
            ));
            return Err(failure.with_sqlstate("0A000").hint("add USING inverted or USING hnsw"));
        };
        if !log.is_on_disk {
            let failure = Failure::usage(format!(
                "`{}` cannot have an index, because it is in memory",
                log.name
            ));
            return Err(failure.with_sqlstate("0A000").hint("it is searched without one"));
        }
        let client = self.index_client().await?;
        let schema = Box::pin(self.complete_schema(&log)).await.map_err(|it| explain(&it))?;
        let field = indexed_field(&log, &schema, column, method)?;
        self.clean_indexes().await?;
        // An attempt may see its own earlier change, so the existence is checked only before the first.
        let catalog = Catalog::read(&client).await.map_err(refused)?;
        let name = create.name.as_ref();
        let name = name.map_or_else(|| default_name(&catalog, &log, &field, method), dotted);
        let definition = IndexDefinition { name, log: log.name.clone(), field, method };
        match check_new(&catalog, &log, &definition) {
            Err(failure) if create.if_not_exists && failure.sqlstate() == Some("42P07") => {
                return Ok(true);
            }
            checked => checked?,
        }
        let add = |catalog: &Catalog| {
            let mut all = catalog.indexes().remove(&*log.identity).unwrap_or_default();
            all.push(definition.clone());
            let change = Change::Indexes(log.identity.clone(), all);
            check_new(catalog, &log, &definition).ok().map(|()| change).into_iter().collect()
        };
        Catalog::change(&client, add).await.map_err(refused)?;
        let catalog = Catalog::read(&client).await.map_err(refused)?;
        if catalog.indexes().get(&*log.identity).is_none_or(|all| !all.contains(&definition)) {
            check_new(&catalog, &log, &definition)?;
        }
        // The files of an encrypted log would end with a command's process.
        if (self.is_served() || !log.is_encrypted)
            && let Err(failure) = self.build_index(&log, definition, self.settings().threads).await
        {
            self.warn(format!("the index does not cover all records yet: {}", failure.message()));
        }
        Ok(true)
    }

    /// Returns whether the account can see a log with this name.
    ///
    /// # Errors
    /// Fails if the account may not read that log, or with a connection, timeout or server error.
    pub async fn has_log(&mut self, name: &str) -> Result<bool, Failure> {
        Ok(self.open_log(name, Permission::Read).await?.is_some())
    }

    /// Returns whether a log that the account may see has an index with this name.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn has_log_index(&mut self, name: &str) -> Result<bool, Failure> {
        Ok(self.visible_indexes().await?.iter().any(|it| it.1.name.eq_ignore_ascii_case(name)))
    }

    /// Removes the indexes of logs that have these names.
    ///
    /// # Errors
    /// Fails if the account lacks `manage:query`, or with a connection, timeout or server error.
    #[boxed(?Send)]
    pub async fn drop_log_indexes(&mut self, names: &[String]) -> Result<(), Failure> {
        let (client, rights) = (self.index_client().await?, self.rights().await?);
        let is_dropped = |index: &IndexDefinition| {
            rights.show(Scope::Log, &index.log)
                && names.iter().any(|it| it.eq_ignore_ascii_case(&index.name))
        };
        let remove = |catalog: &Catalog| {
            let changed = catalog.indexes().into_iter().filter(|it| it.1.iter().any(is_dropped));
            let without = |(log, mut all): (String, Vec<_>)| {
                all.retain(|it| !is_dropped(it));
                Change::Indexes(log, all)
            };
            changed.map(without).collect()
        };
        Catalog::change(&client, remove).await.map_err(refused)?;
        self.clean_indexes().await
    }

    /// Returns the result of `SHOW INDEXES [FROM log]`, or `None` if other words follow `SHOW`.
    pub(crate) async fn index_listing(
        &mut self,
        variable: &[Ident],
    ) -> Result<Option<Bound>, Failure> {
        let is = |word: &Ident, text: &str| word.value.eq_ignore_ascii_case(text);
        let only = match variable {
            [first] if is(first, "indexes") => None,
            [first, from, name @ ..] if is(first, "indexes") && is(from, "from") => {
                Some(dotted(&name.to_vec().into()))
            }
            _ => return Ok(None),
        };
        if let Some(name) = &only
            && !self.has_log(name).await?
        {
            self.require(Permission::Read, name).await?;
            let failure =
                Failure::usage(format!("there is no log `{name}`")).with_sqlstate("42P01");
            return Err(
                failure.hint("on the PostgreSQL port, pg_indexes lists the indexes of tables")
            );
        }
        let mut rows = Vec::new();
        for (identity, definition) in self.visible_indexes().await? {
            if only.as_ref().is_none_or(|it| it.eq_ignore_ascii_case(&definition.log))
                && self.rights().await?.allow(Permission::Read, Scope::Log, &definition.log)
                && let Some(log) =
                    self.readable_log(&definition.log).await?.filter(|it| it.identity == identity)
            {
                rows.push(listed(&log, &definition));
            }
        }
        rows.sort_by(|a, b| (a[1].text(), a[0].text()).cmp(&(b[1].text(), b[0].text())));
        listing(
            "name log definition records indexed_records bytes",
            &["records", "indexed_records", "bytes"],
            &rows,
        )
        .map(Some)
    }

    /// Builds the missing files of all indexes, and removes the files of dropped indexes and of deleted records.
    ///
    /// # Errors
    /// Fails if the server is unavailable.
    #[boxed(?Send)]
    pub async fn refresh_indexes(&mut self) -> Result<(), Failure> {
        self.clean_indexes().await?;
        for (identity, definition) in self.visible_indexes().await? {
            if self.rights().await?.allow(Permission::Read, Scope::Log, &definition.log)
                && let Ok(Some(log)) = self.readable_log(&definition.log).await
                && log.identity == identity
            {
                // Queries read the records that have no file, and report their errors.
                self.build_index(&log, definition, 1).await.ok();
            }
        }
        Ok(())
    }

    /// Builds the missing files of a log's indexes. Returns whether it has any.
    pub(crate) async fn update_indexes(&mut self, log: &Log) -> Result<bool, Failure> {
        let Some(indexes) = &log.indexes else { return Ok(false) };
        let definitions = indexes.definitions.clone().await;
        for definition in &definitions {
            self.build_index(log, definition.clone(), self.settings().threads).await?;
        }
        if !definitions.is_empty() {
            self.clean_indexes().await?;
        }
        Ok(!definitions.is_empty())
    }

    /// Starts building the files that a query has missed, unless they are being built.
    pub(crate) fn extend_indexes(&self, tables: &Tables) {
        for table in tables.values() {
            let ResolvedTable::Log(
                log @ Log { indexes: Some(indexes), derived: Some(source), .. },
                _,
            ) = table
            else {
                continue;
            };
            let definitions =
                indexes.definitions.peek().filter(|_| indexes.is_behind.load(Ordering::Relaxed));
            let idle = definitions.into_iter().flatten().filter_map(|definition| {
                let index = IndexFiles::open(source, definition.clone());
                let lock = lock(&index.files.folder).ok()??;
                (index.files.room() > 0).then_some((index, lock))
            });
            if self.is_served() {
                idle.for_each(|(index, lock)| {
                    detach("log_index", index.build(log.clone(), lock, 1));
                });
            } else if !log.is_encrypted && idle.count() > 0 {
                copy_in_background(self.settings(), &log.name).ok(); // The next query tries again.
            }
        }
    }

    /// Cleans and builds an index, after any other build of it has ended.
    async fn build_index(
        &self,
        log: &Log,
        definition: IndexDefinition,
        threads: usize,
    ) -> Result<(), Failure> {
        let Some(source) = &log.derived else { return Ok(()) };
        let mut index = IndexFiles::open(source, definition);
        let lock = loop {
            match lock(&index.files.folder).map_err(|it| explain(&it.into()))? {
                Some(lock) => break lock,
                None => pause().await,
            }
        };
        index.clean(log);
        let threads = threads.min(self.settings().memory / INDEX_BUILD_BYTES_MAX).max(1);
        Box::pin(index.build(log.clone(), lock, threads)).await.map_err(|it| explain(&it))
    }

    /// Removes the definitions of the indexes of deleted logs, and the directories that have no definition.
    async fn clean_indexes(&mut self) -> Result<(), Failure> {
        let Some((client, rights)) = self.catalog_client(Permission::Read).await? else {
            return Ok(());
        };
        // The logs are listed last, so that a new log does not count as deleted.
        let catalog = Catalog::read(&client).await.map_err(refused)?;
        let (logs, cluster) =
            (client.list_logs("").await.map_err(refused)?, client.server().cluster);
        let (deleted, alive): (Vec<_>, Vec<_>) =
            catalog.indexes().into_iter().partition(|(stored, all)| {
                all.iter().all(|it| rights.show(Scope::Log, &it.log))
                    && logs.iter().all(|it| identity(cluster, it.id) != *stored)
            });
        let alive: BTreeSet<_> =
            alive.iter().flat_map(|(log, all)| all.iter().map(|it| it.folder(log))).collect();
        for root in self.cache.roots(self.settings().cache.as_deref()) {
            let folder = root.path.join(FOLDER);
            remove_folders(&folder, |name| {
                name.starts_with(&format!("{cluster:x}-"))
                    && !alive.contains(name)
                    && matches!(lock(&folder.join(name)), Ok(Some(_)))
            });
        }
        if !deleted.is_empty()
            && let Some((client, _)) = self.catalog_client(Permission::Write).await?
        {
            let remove = |_: &Catalog| {
                deleted.iter().map(|it| Change::Indexes(it.0.clone(), Vec::new())).collect()
            };
            Catalog::change(&client, remove).await.map_err(refused)?;
        }
        Ok(())
    }

    /// Returns the indexes of the logs that the account may see, each with the identity of its log.
    async fn visible_indexes(&mut self) -> Result<Vec<(String, IndexDefinition)>, Failure> {
        let Some((client, _)) = self.catalog_client(Permission::Read).await? else {
            return Ok(Vec::new());
        };
        let (catalog, rights) =
            (Catalog::read(&client).await.map_err(refused)?, self.rights().await?);
        let all = catalog
            .indexes()
            .into_iter()
            .flat_map(|(log, all)| all.into_iter().map(move |it| (log.clone(), it)));
        Ok(all.filter(|it| rights.show(Scope::Log, &it.1.log)).collect())
    }

    /// Returns the session's client, if its account may change definitions.
    async fn index_client(&mut self) -> Result<Client, Failure> {
        self.rights().await?.require(Permission::Manage, Scope::Query, "")?;
        self.client().await.cloned().map_err(refused)
    }

    async fn readable_log(&mut self, name: &str) -> Result<Option<Log>, Failure> {
        Ok(match Box::pin(self.find_log(name, None)).await? {
            Some(ResolvedTable::Log(log, _)) => Some(log),
            _ => None,
        })
    }
}

/// Returns a name that no different index has. As in `PostgreSQL`, it gets a number if necessary.
fn default_name(catalog: &Catalog, log: &Log, field: &[String], method: Method) -> String {
    let plain = format!("{}_{}_idx", log.name, field.last().map_or("value", String::as_str));
    let mut others: Vec<_> = catalog.indexes().into_values().flatten().collect();
    others.retain(|it| (&it.log, &it.field[..], it.method) != (&log.name, field, method));
    let (mut name, mut number) = (plain.clone(), 0);
    while others.iter().any(|it| it.name.eq_ignore_ascii_case(&name)) {
        number += 1;
        name = format!("{plain}{number}");
    }
    name
}

/// Fails if the catalog cannot take a new index.
fn check_new(catalog: &Catalog, log: &Log, new: &IndexDefinition) -> Result<(), Failure> {
    let all = catalog.indexes();
    let (text, sqlstate) = if all
        .values()
        .flatten()
        .any(|it| it.name.eq_ignore_ascii_case(&new.name))
    {
        (format!("the index `{}` already exists", new.name), "42P07")
    } else if all.get(&*log.identity).map_or(0, Vec::len) >= LOG_INDEXES_MAX {
        (format!("a log can have at most {LOG_INDEXES_MAX} indexes"), "54000")
    } else if new.name.len().max(new.field.iter().map(String::len).sum()) > INDEX_NAME_BYTES_MAX {
        (
            format!(
                "the names of an index and of its field can have at most {INDEX_NAME_BYTES_MAX} bytes"
            ),
            "42622",
        )
    } else {
        return Ok(());
    };
    Err(Failure::usage(text).with_sqlstate(sqlstate))
}

/// Returns the path of the field that a column of `CREATE INDEX` names. An empty log accepts any field.
fn indexed_field(
    log: &Log,
    schema: &RecordSchema,
    column: &Expr,
    method: Method,
) -> Result<Vec<String>, Failure> {
    let unsuitable = || {
        let wanted =
            if matches!(method, Method::Inverted(_)) { "text" } else { "lists of numbers" };
        let text = format!(
            "an {} index of a log needs `value` or a field that has {wanted}, not `{column}`",
            method.name()
        );
        Failure::usage(text).with_sqlstate("42804")
    };
    let names = match column {
        Expr::Identifier(name) => std::slice::from_ref(name),
        Expr::CompoundIdentifier(names) => names,
        Expr::Nested(inner) => return indexed_field(log, schema, inner, method),
        _ => return Err(unsuitable()),
    };
    let columns = schema.log_columns().into_iter();
    let top = find(&names[0], columns.map(|it| (it.field.name().clone(), it.source)).collect());
    let source = names[1..].iter().fold(top, |parent, name| {
        let Source::Field(path, Kind::Object(fields)) = parent? else { return None };
        let inner = |(name, kind): (String, Kind)| {
            (name.clone(), Source::Field([path.clone(), vec![name]].concat(), kind))
        };
        find(name, fields.named.into_iter().map(inner).collect())
    });
    let field = match &source {
        None if log.ranges().is_empty() => {
            return Ok(names.iter().map(|it| it.value.clone()).collect());
        }
        None => {
            let text = format!("no record of `{}` has the field `{column}`", log.name);
            return Err(Failure::usage(text).with_sqlstate("42703"));
        }
        Some(Source::Field(path, _)) => path.clone(),
        Some(_) => Vec::new(),
    };
    let index = IndexDefinition { name: String::new(), log: String::new(), field, method };
    if source.is_some_and(|it| index.covers(&it)) { Ok(index.field) } else { Err(unsuitable()) }
}

/// Looks up a name as a query does: exactly, or else in any case unless it is quoted.
fn find(name: &Ident, mut all: Vec<(String, Source)>) -> Option<Source> {
    let is_alike = |it: &(String, Source)| {
        name.quote_style.is_none() && it.0.eq_ignore_ascii_case(&name.value)
    };
    let index =
        all.iter().position(|it| it.0 == name.value).or_else(|| all.iter().position(is_alike))?;
    Some(all.swap_remove(index).1)
}

/// Returns the row of `SHOW INDEXES`.
fn listed(log: &Log, definition: &IndexDefinition) -> Vec<Datum<'static>> {
    let (ranges, mut indexed, mut bytes) = (log.ranges(), 0, 0);
    if let Some(index) = log.derived.as_ref().map(|it| IndexFiles::open(it, definition.clone())) {
        for (range, span) in ranges.iter().flat_map(|it| index.cut(it)) {
            let file = span.and_then(|span| index.files.file(span).path.metadata().ok());
            (indexed, bytes) =
                file.map_or((indexed, bytes), |it| (indexed + range.len(), bytes + it.len()));
        }
    }
    let column = match &definition.field[..] {
        [] => "value".to_owned(),
        path => path
            .iter()
            .map(|it| Ident::with_quote('"', it).to_string())
            .collect::<Vec<_>>()
            .join("."),
    };
    let texts = [&definition.name, &definition.log, &definition.method.clauses(&column, "vector")];
    let numbers = [ranges.iter().map(crate::log::PartitionRange::len).sum::<u64>(), indexed, bytes];
    texts
        .map(|it| it.clone().into())
        .into_iter()
        .chain(numbers.map(|it| it.cast_signed().into()))
        .collect()
}
