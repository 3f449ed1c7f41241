//! Iceberg tables of logs and of database tables: their statements, their visibility, and their upkeep by query servers.

mod maintenance;
pub(crate) mod syntax;
mod table_export;

use pyralog_values::Environment;
use std::collections::BTreeMap;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch, StringViewArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use pyralog_client::{Permission, Scope};
use pyralog_engine::iceberg::{
    IcebergDefinition, IcebergTable, LogExport, is_commit_conflict, location_url,
};
use pyralog_engine::session::Session;
use pyralog_iceberg::Design;
use pyralog_sql::syntax::dotted;

use crate::catalog::Privilege;
use crate::connection::Interface;
use crate::databases::{Databases, log_name, unknown_database};
use crate::error::{Result, fail};
use crate::limits::ICEBERG_ATTEMPTS_MAX;
use crate::provider::TableScan;
use crate::storage::Isolation;
use syntax::CreateIcebergTable;
use table_export::TableExport;

/// The Iceberg tables, with the permissions of a session's account.
pub struct IcebergCatalog<'a> {
    /// The databases whose tables can be sources.
    pub databases: &'a Arc<Databases>,
    /// The session.
    pub session: &'a mut Session,
}

/// A snapshot of the source of an Iceberg table.
enum Source {
    Log(Box<LogExport>),
    Table(Box<TableExport>),
}

/// A row of `SHOW ICEBERG TABLES`.
#[derive(Default)]
struct TableStatus {
    /// The name, the source and the location.
    texts: [String; 3],
    /// The rows, the files, the bytes, the lag, and the time of the last snapshot in microseconds.
    numbers: [Option<u64>; 5],
    error: Option<String>,
}

/// Returns the columns of `SHOW ICEBERG TABLES`.
pub(crate) fn status_columns() -> SchemaRef {
    let texts = ["name", "source", "location"].map(|it| (it, DataType::Utf8View));
    let numbers = ["rows", "files", "bytes", "lag"].map(|it| (it, DataType::Int64));
    let time = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    let all = texts
        .into_iter()
        .chain(numbers)
        .chain([("committed_at", time), ("error", DataType::Utf8View)]);
    Arc::new(Schema::new(
        all.map(|(name, data_type)| Field::new(name, data_type, true)).collect::<Vec<_>>(),
    ))
}

impl Source {
    fn id(&self) -> &str {
        match self {
            Self::Log(log) => log.id(),
            Self::Table(table) => &table.id,
        }
    }
}

impl IcebergCatalog<'_> {
    /// Returns the names of the tables whose sources the account may read, in order.
    ///
    /// # Errors
    /// Fails if the log server is unavailable.
    pub async fn names(&mut self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for (name, definition) in self.session.iceberg_definitions().await? {
            if self.may_read(&definition).await? {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Returns a table with its current metadata, or `None` if it does not exist or the account may not read its source.
    ///
    /// # Errors
    /// Fails if the metadata cannot be read, or if the log server is unavailable.
    #[boxed(?Send)]
    pub async fn load(&mut self, name: &str) -> Result<Option<IcebergTable>> {
        let Some(definition) = self.session.iceberg_definitions().await?.remove(name) else {
            return Ok(None);
        };
        if !self.may_read(&definition).await? {
            return Ok(None);
        }
        let mut table = IcebergTable::open(self.session, &definition).await?;
        table.load_metadata().await?;
        // A privilege on a table does not extend to an earlier table with the same name.
        if !self.may_read_log(&definition).await? {
            table.check_source(self.source(&definition).await?.id())?;
        }
        Ok(Some(table))
    }

    async fn may_read_log(&mut self, definition: &IcebergDefinition) -> Result<bool> {
        let log =
            definition.database.as_deref().map_or_else(|| definition.source.clone(), log_name);
        Ok(self.session.rights().await?.allow(Permission::Read, Scope::Log, &log))
    }

    async fn may_read(&mut self, definition: &IcebergDefinition) -> Result<bool> {
        Ok(self.may_read_log(definition).await?
            || definition.database.is_some() && self.source(definition).await.is_ok())
    }

    /// Takes a snapshot of a source, if the account may read it.
    async fn source(&mut self, definition: &IcebergDefinition) -> Result<Source> {
        let missing =
            || fail("42P01", format!("there is no log or table `{}`", definition.source_name()));
        let Some(name) = &definition.database else {
            let log = Box::pin(LogExport::open(self.session, &definition.source)).await?;
            return Ok(Source::Log(Box::new(log.ok_or_else(missing)?)));
        };
        let database = self.databases.find(name).await?.ok_or_else(|| unknown_database(name))?;
        let transaction =
            database.storage.begin(Isolation::Snapshot).await.inspect_err(|failure| {
                self.databases.close_if_gone(&database, failure);
            })?;
        let table =
            Arc::clone(transaction.catalog.tables.get(&definition.source).ok_or_else(missing)?);
        database.authorize(&self.session.rights().await?, &table, &[Privilege::Select])?;
        let follower = &database.storage.follower;
        let id = format!(
            "{:x}-{}-{}",
            follower.client.server().cluster,
            follower.log_id(),
            table.number
        );
        let planner = self.databases.planner(Environment::default())?;
        let scan = TableScan::new(&database, &planner, transaction, table);
        Ok(Source::Table(Box::new(TableExport { scan, id })))
    }

    /// Executes `CREATE ICEBERG TABLE`. `table` is the database and the name of the source, unless that is a log.
    pub(crate) async fn create(
        &mut self,
        create: &CreateIcebergTable,
        table: Option<(String, String)>,
        interface: Interface,
    ) -> Result<()> {
        let (name, all) = (&create.name, self.managed_definitions().await?);
        let exists = || {
            let text = format!("the Iceberg table `{name}` already exists");
            if create.may_exist { Ok(()) } else { Err(fail("42P07", text)) }
        };
        if all.contains_key(name) {
            return exists();
        }
        let (database, source) =
            table.map_or_else(|| (None, dotted(&create.source)), |it| (Some(it.0), it.1));
        let mut definition = IcebergDefinition {
            database,
            source,
            location: self.location(create, &all)?,
            commit_interval: create.commit_interval,
            snapshot_retention: create.snapshot_retention,
            is_archive: create.is_archive,
            error: None,
        };
        let source = self.source(&definition).await?;
        let is_encrypted = match &source {
            Source::Log(log) => {
                log.name().clone_into(&mut definition.source);
                log.is_encrypted()
            }
            Source::Table(_) if create.design != Design::default() => {
                return Err(fail(
                    "0A000",
                    "only the Iceberg table of a log can have a mode or PARTITION BY",
                )
                .hint("the export of a table always has its current rows"));
            }
            Source::Table(table) => table.scan.database.storage.follower.folder.is_encrypted,
        };
        if is_encrypted && !create.allows_plaintext {
            let text =
                format!("`{}` is encrypted, but Iceberg files are not", definition.source_name());
            return Err(fail("55000", text).hint("add WITH (plaintext = true) to export it anyway"));
        }
        // Query servers only continue tables that exist. A catalog entry alone, which needs no access to the source, exports nothing.
        let mut table = IcebergTable::open(self.session, &definition).await?;
        table.create(source.id(), create.design).await?;
        if !self.session.replace_iceberg_definition(name, None, Some(&definition)).await? {
            return exists();
        }
        if interface == Interface::CommandLine {
            if let Err(failure) = self.session.check_iceberg_root(&definition.location) {
                self.session.warn(format!(
                    "{}, so only REFRESH ICEBERG TABLE updates it",
                    failure.message()
                ));
            }
            let hint =
                format!("the table has been created; continue with REFRESH ICEBERG TABLE {name}");
            self.refresh_table(&definition, &mut table).await.map_err(|it| it.hint(hint))?;
        }
        Ok(())
    }

    fn location(
        &self,
        create: &CreateIcebergTable,
        all: &BTreeMap<String, IcebergDefinition>,
    ) -> Result<String> {
        let default = || Some(format!("{}/{}", self.session.default_iceberg_root()?, create.name));
        let Some(location) = create.location.clone().or_else(default) else {
            return Err(fail("22023", "the Iceberg table has no location").hint(
                "add LOCATION '/path' or LOCATION 's3://bucket/prefix', or set query.iceberg_roots",
            ));
        };
        let url = location_url(&location)?;
        let is_within =
            |inner: &str, outer: &str| format!("{inner}/").starts_with(&format!("{outer}/"));
        match all
            .iter()
            .find(|(_, it)| is_within(&it.location, &url) || is_within(&url, &it.location))
        {
            Some((name, IcebergDefinition { location, .. })) => Err(fail(
                "42P07",
                format!("{location} is the location of the Iceberg table `{name}`"),
            )
            .hint("the locations of two tables must not overlap")),
            None => Ok(url),
        }
    }

    /// Returns all definitions, if the account may change them.
    async fn managed_definitions(&mut self) -> Result<BTreeMap<String, IcebergDefinition>> {
        self.session.rights().await?.require(Permission::Manage, Scope::Query, "")?;
        self.session.iceberg_definitions().await
    }

    /// Executes `REFRESH ICEBERG TABLE`.
    pub(crate) async fn refresh(&mut self, name: &str) -> Result<()> {
        let definition =
            self.managed_definitions().await?.remove(name).ok_or_else(|| unknown_table(name))?;
        let mut table = IcebergTable::open(self.session, &definition).await?;
        self.refresh_table(&definition, &mut table).await?;
        self.report(name, &definition, None).await
    }

    async fn refresh_table(
        &mut self,
        definition: &IcebergDefinition,
        table: &mut IcebergTable,
    ) -> Result<()> {
        let mut updated = self.update(definition, table).await;
        for _ in 1..ICEBERG_ATTEMPTS_MAX {
            if updated.as_ref().is_err_and(is_commit_conflict) {
                updated = self.update(definition, table).await;
            }
        }
        updated?;
        table.clean().await
    }

    /// Makes one attempt to bring a table up to date.
    async fn update(
        &mut self,
        definition: &IcebergDefinition,
        table: &mut IcebergTable,
    ) -> Result<()> {
        // In this order, the snapshot of the source is at least as new as the one that any other process has exported.
        table.load().await?;
        let source = self.source(definition).await?;
        table.check_source(source.id())?;
        match source {
            Source::Log(log) => log.update(self.session, table).await,
            Source::Table(source) => Box::pin(source.update(table)).await,
        }
    }

    /// Stores the result of an update in the catalog, if it differs from the stored one.
    async fn report(
        &mut self,
        name: &str,
        stored: &IcebergDefinition,
        error: Option<String>,
    ) -> Result<()> {
        if stored.error != error {
            let new = IcebergDefinition { error, ..stored.clone() };
            self.session.replace_iceberg_definition(name, Some(stored), Some(&new)).await?;
        }
        Ok(())
    }

    /// Executes `DROP ICEBERG TABLE`. Returns `false` if there is no such table.
    pub(crate) async fn drop_table(&mut self, name: &str) -> Result<bool> {
        let Some(definition) = self.managed_definitions().await?.remove(name) else {
            return Ok(false);
        };
        self.session.replace_iceberg_definition(name, Some(&definition), None).await.map(|_| true)
    }

    /// Executes `SHOW ICEBERG TABLES`.
    pub(crate) async fn show(&mut self) -> Result<RecordBatch> {
        let (rights, mut rows) = (self.session.rights().await?, Vec::new());
        for (name, definition) in self.session.iceberg_definitions().await? {
            let may_read = self.may_read(&definition).await?;
            let texts = [name, definition.source_name(), definition.location.clone()];
            let mut status =
                TableStatus { texts, error: definition.error.clone(), ..TableStatus::default() };
            if may_read && let Err(failure) = self.measure(&definition, &mut status.numbers).await {
                status.error = Some(failure.message().to_owned());
            }
            if may_read || rights.allow(Permission::Manage, Scope::Query, "") {
                rows.push(status);
            }
        }
        let mut columns = Vec::<ArrayRef>::new();
        for index in 0..3 {
            columns.push(Arc::new(StringViewArray::from_iter_values(
                rows.iter().map(|it| &it.texts[index]),
            )));
        }
        let schema = status_columns();
        for index in 0..5 {
            let numbers: Int64Array =
                rows.iter().map(|it| it.numbers[index].map(u64::cast_signed)).collect();
            columns.push(cast(&numbers, schema.field(columns.len()).data_type())?);
        }
        columns
            .push(Arc::new(rows.iter().map(|it| it.error.as_ref()).collect::<StringViewArray>()));
        Ok(RecordBatch::try_new(schema, columns)?)
    }

    /// Fills the numbers of a [`TableStatus`] as far as possible.
    async fn measure(
        &mut self,
        definition: &IcebergDefinition,
        numbers: &mut [Option<u64>; 5],
    ) -> Result<()> {
        let mut table = IcebergTable::open(self.session, definition).await?;
        table.load_metadata().await?;
        let snapshot = table.metadata().snapshots.last();
        let [files, rows, bytes] =
            snapshot.map_or_default(pyralog_iceberg::Snapshot::totals).map(Some);
        *numbers =
            [rows, files, bytes, None, snapshot.map(|it| it.timestamp_ms.saturating_mul(1000))];
        let (source, exported) =
            (self.source(definition).await?, table.metadata().position().unwrap_or_default());
        table.check_source(source.id())?;
        numbers[3] = Some(match source {
            Source::Log(log) => log.lag(&exported),
            Source::Table(table) => table.lag(&exported),
        });
        Ok(())
    }
}

pub(crate) fn unknown_table(name: &str) -> pyralog_engine::failure::Failure {
    fail("42P01", format!("there is no Iceberg table `{name}`"))
        .hint("SHOW ICEBERG TABLES lists them")
}
