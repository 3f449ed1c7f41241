//! The databases of a cluster, and those that this process has open.

use pyralog_values::Environment;
use pyralog_values::time::Zone;
use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pyralog_client::{
    Client, ClientError, Durability, ErrorCode, LogChanges, LogOptions, LogStorage, Permission,
    Rights, Scope,
};
use pyralog_engine::bridge::SharedCell;
use pyralog_engine::failure::Failure;
use pyralog_engine::session::ServerAccount;
use pyralog_engine::settings::Settings;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, RwLock};

use crate::catalog::{Privilege, Table};
use crate::columnar::Columnar;
use crate::error::{Result, fail};
use crate::expression::Planner;
use crate::images::ImageCache;
use crate::limits::{BLOCK_CACHE_DIVISOR, HISTORY_DEFAULT, PLANNERS_MAX};
use crate::module::Language;
use crate::point::PlanCache;
use crate::rdf::cache::Demand;
use crate::search::SearchFiles;
use crate::shared_read::SharedRead;
use crate::storage::{Database, StoreOptions};

/// The database that a query server uses unless a client names another. It always exists, but has a log only once it needs one.
pub const DEFAULT_DATABASE: &str = "pyralog";

/// The start of the name of a database's log.
pub const LOG_PREFIX: &str = "_db.";

/// The databases that the connections of one process share.
pub struct Databases {
    pub(crate) settings: Settings,
    /// The account that reads and writes the logs of databases. It acts for users, whose privileges are checked here.
    pub(crate) account: Arc<dyn ServerAccount>,
    /// The runtime for commits and for the connections to the log server.
    runtime: Handle,
    pub(crate) open: SharedCell<BTreeMap<String, Arc<OpenDatabase>>>,
    /// Admits one task that opens a database.
    opening: Mutex<()>,
    planners: SharedCell<HashMap<Zone, Arc<Planner>>>,
    /// Signals a commit with change events.
    pub(crate) events: Notify,
    language: OnceLock<&'static dyn Language>,
}

/// A database and its caches.
pub(crate) struct OpenDatabase {
    pub(crate) name: String,
    pub(crate) storage: Database,
    pub(crate) columnar: Columnar,
    pub(crate) search: SearchFiles,
    pub(crate) images: ImageCache,
    pub(crate) quad_demand: Demand,
    pub(crate) plans: PlanCache,
    /// Groups point reads, so that they share their requests to the log server.
    pub(crate) prefetches: SharedRead,
    /// Commits share this lock. A statement that keeps failing with conflicts holds it alone while it runs.
    pub(crate) gate: Arc<RwLock<()>>,
    /// The position in the outbox before which all events have been relayed.
    pub(crate) relayed: Mutex<u64>,
}

/// The settings of `CREATE DATABASE` and `ALTER DATABASE`.
#[derive(Clone, Debug, Default)]
pub struct DatabaseOptions {
    pub(crate) history: Option<Duration>,
    /// The name of the server's master key.
    pub(crate) encryption_key: Option<String>,
}

pub(crate) fn log_name(database: &str) -> String {
    format!("{LOG_PREFIX}{database}")
}

pub(crate) fn unknown_database(name: &str) -> Failure {
    fail("3D000", format!("there is no database `{name}`"))
        .hint("SHOW DATABASES lists those that this account may read, and CREATE DATABASE creates one. Privileges on single tables need a query server")
}

pub(crate) fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Creates a synced log with one partition. Returns `false` if a log has this name.
pub(crate) async fn create_log(
    client: &Client,
    log: &str,
    changes: LogChanges,
    master: Option<&str>,
) -> Result<bool> {
    let changeable = LogChanges { durability: Some(Durability::Synced), ..changes };
    let options = LogOptions {
        partitions: Some(1),
        storage: Some(LogStorage::Durable),
        integrity: Some(pyralog_client::Integrity::None),
        changeable,
    };
    if client.metadata(log).await.is_ok() {
        return Ok(false);
    }
    let created = match master {
        Some(master) => client.create_encrypted_log(log, options, master).await,
        None => client.create_log_with(log, options).await,
    };
    match created {
        Err(error) if error.code() == Some(ErrorCode::LogExists) => Ok(false),
        // Only a server without a data directory makes a durable log an in-memory one.
        Err(error)
            if error.code() == Some(ErrorCode::InvalidConfig)
                && error.to_string().contains("in-memory log") =>
        {
            let text =
                "a database needs durable storage, but the log server runs with --memory-only";
            Err(fail("55000", text).hint("start it with `pyralog serve --data-dir DIR`"))
        }
        created => Ok(created.map(|_| true)?),
    }
}

impl Databases {
    /// Creates the registry without connecting. `runtime` must have several threads.
    #[must_use]
    pub fn new(settings: Settings, account: Arc<dyn ServerAccount>, runtime: Handle) -> Arc<Self> {
        let (open, opening, planners, events, language) = Default::default();
        Arc::new(Self { settings, account, runtime, open, opening, planners, events, language })
    }

    /// Sets the language of modules. Until then, every statement that needs a routine fails. Only the first call has an effect.
    pub fn set_language(&self, language: &'static dyn Language) {
        self.language.get_or_init(|| language);
    }

    pub(crate) fn language(&self) -> Result<&'static dyn Language> {
        self.language.get().copied().ok_or_else(|| fail("0A000", "this program runs no modules"))
    }

    pub(crate) fn planner(&self, environment: Environment) -> Result<Arc<Planner>> {
        if let Some(planner) = self.planners.read(|all| all.get(&environment.zone).cloned()) {
            return Ok(planner);
        }
        let planner = Arc::new(Planner::new(self.settings.clone(), environment)?);
        self.planners.change(|all| {
            if all.len() >= PLANNERS_MAX {
                all.clear();
            }
            all.insert(environment.zone, Arc::clone(&planner));
        });
        Ok(planner)
    }

    pub(crate) fn folder(&self) -> PathBuf {
        let temporary = || std::env::temp_dir().join(format!("pyralog-{}", std::process::id()));
        self.settings.cache.clone().unwrap_or_else(temporary).join("databases")
    }

    /// Returns whether this process has any database open.
    #[must_use]
    pub fn has_open(&self) -> bool {
        self.open.read(|open| !open.is_empty())
    }

    pub(crate) fn opened(&self, name: &str) -> Option<Arc<OpenDatabase>> {
        self.open.read(|open| open.get(name).filter(|it| !it.is_discarded()).cloned())
    }

    /// Checks that a database exists, and that this process may read it, without opening it.
    pub(crate) async fn check_exists(&self, name: &str) -> Result<()> {
        if name == DEFAULT_DATABASE || self.reader(&log_name(name)).await?.is_some() {
            return Ok(());
        }
        Err(unknown_database(name))
    }

    /// Opens a database. Returns `None` if it does not exist, or if this process may not read it.
    pub(crate) async fn find(self: &Arc<Self>, name: &str) -> Result<Option<Arc<OpenDatabase>>> {
        if let Some(database) = self.opened(name) {
            return Ok(Some(database));
        }
        // The task continues if the statement is cancelled, because the first catch-up may take longer than its time limit.
        let (this, name) = (Arc::clone(self), name.to_owned());
        let task = self.runtime.spawn(async move { Box::pin(this.open_database(name)).await });
        task.await.map_err(crate::error::storage)?
    }

    /// Returns the client of this process, if a database's log exists and the client may read it.
    async fn reader(&self, log: &str) -> Result<Option<Client>> {
        let client = match Arc::clone(&self.account).client().await {
            Ok((client, rights)) if rights.allow(Permission::Read, Scope::Log, log) => client,
            Err(failure) if !failure.is_refusal() => return Err(failure),
            _ => return Ok(None),
        };
        match client.metadata(log).await {
            Err(ClientError::UnknownLog { .. } | ClientError::Name(_)) => return Ok(None),
            // The log server protects only a compacted log from other producers.
            Ok(route) if !route.config.compaction.is_on => {
                return Err(fail(
                    "55000",
                    format!("the log {log} is not compacted, so it is not a database"),
                )
                .hint("turn its compaction on if it was created by CREATE DATABASE"));
            }
            found => drop(found?),
        }
        Ok(Some(client))
    }

    async fn open_database(&self, name: String) -> Result<Option<Arc<OpenDatabase>>> {
        let log = log_name(&name);
        let Some(client) = self.reader(&log).await? else { return Ok(None) };
        let _turn = self.opening.lock().await;
        if let Some(database) = self.opened(&name) {
            return Ok(Some(database));
        }
        let mut discarded = None;
        self.open.change(|open| discarded = open.remove(&name));
        drop(discarded); // Closing its files can take a while, so it happens outside the lock.
        let cache_bytes = self.settings.memory as u64 / BLOCK_CACHE_DIVISOR;
        let options = StoreOptions { folder: self.folder(), cache_bytes };
        let storage = Database::open(client, log, &options, &self.runtime).await?;
        let folder = &storage.follower.folder;
        let plain = |name| (!folder.is_encrypted).then(|| folder.path.join(name));
        let (columnar, search) =
            (Columnar::open(plain("columns")), SearchFiles::new(plain("search"), &self.settings));
        let (plans, gate, relayed) = Default::default();
        let prefetches = SharedRead::gathering();
        let database = Arc::new(OpenDatabase {
            name: name.clone(),
            storage,
            columnar,
            search,
            images: ImageCache::new(self.settings.memory),
            quad_demand: Demand::default(),
            plans,
            prefetches,
            gate,
            relayed,
        });
        self.open.change(|open| drop(open.insert(name, Arc::clone(&database))));
        Ok(Some(database))
    }

    /// Closes a database if a failure shows that its log, its local copy or this process's login is gone. Returns whether it did.
    pub(crate) fn close_if_gone(&self, database: &Arc<OpenDatabase>, failure: &Failure) -> bool {
        let is_gone = failure.is_refusal() || failure.is_unknown_log() || database.is_discarded();
        if is_gone {
            self.open.change(|open| open.retain(|_, it| !Arc::ptr_eq(it, database)));
        }
        is_gone
    }

    /// Returns the client of this process, after checking that a user may manage a database.
    async fn manager(&self, name: &str, rights: &Rights) -> Result<Client> {
        rights.require(Permission::Manage, Scope::Log, &log_name(name))?;
        let own = Arc::clone(&self.account).client().await.and_then(|(client, own)| {
            own.require(Permission::Manage, Scope::Log, &log_name(name))?;
            Ok(client)
        });
        own.map_err(|failure| {
            failure.hint(format!("the query server's own account needs manage:log:{LOG_PREFIX}*"))
        })
    }

    /// Creates a database. Returns `false` if it exists.
    pub(crate) async fn create(
        &self,
        name: &str,
        options: &DatabaseOptions,
        rights: &Rights,
    ) -> Result<bool> {
        // Compaction alone removes records, whatever the server's defaults are.
        let changes = LogChanges {
            compaction: Some(true),
            compaction_lag_ms: Some(milliseconds(options.history.unwrap_or(HISTORY_DEFAULT))),
            tombstone_ms: Some(milliseconds(
                options.history.unwrap_or_default() + Duration::from_hours(24),
            )),
            retention_ms: Some(0),
            retention_bytes: Some(0),
            is_tiered: Some(false),
            key_index: Some(false),
            ..LogChanges::default()
        };
        create_log(
            &self.manager(name, rights).await?,
            &log_name(name),
            changes,
            options.encryption_key.as_deref(),
        )
        .await
    }

    pub(crate) async fn set_history(
        &self,
        name: &str,
        history: Duration,
        rights: &Rights,
    ) -> Result<()> {
        if name == DEFAULT_DATABASE {
            self.create(name, &DatabaseOptions::default(), rights).await?;
        }
        let tombstone_ms = Some(milliseconds(history + Duration::from_hours(24)));
        let changes = LogChanges {
            compaction_lag_ms: Some(milliseconds(history)),
            tombstone_ms,
            ..LogChanges::default()
        };
        match self.manager(name, rights).await?.alter_log(&log_name(name), changes).await {
            Err(ClientError::UnknownLog { .. }) => Err(unknown_database(name)),
            altered => Ok(altered.map(drop)?),
        }
    }

    /// Deletes a database. Returns `false` if it does not exist.
    pub(crate) async fn delete(&self, name: &str, rights: &Rights) -> Result<bool> {
        let client = self.manager(name, rights).await?;
        self.open.change(|open| drop(open.remove(name)));
        match client.delete_log(&log_name(name)).await {
            Err(ClientError::UnknownLog { .. }) => Ok(false),
            deleted => {
                let folder =
                    self.folder().join(format!("{:x}-{}", client.server().cluster, deleted?));
                std::fs::remove_dir_all(folder).ok(); // This host may have no copy.
                Ok(true)
            }
        }
    }
}

impl OpenDatabase {
    /// Returns whether the local copy has failed. The database must then be opened again.
    pub(crate) fn is_discarded(&self) -> bool {
        self.storage.follower.folder.is_discarded()
    }

    /// Returns the time for which `AS OF` can read earlier states.
    pub(crate) async fn history(&self) -> Result<Duration> {
        let follower = &self.storage.follower;
        Ok(Duration::from_millis(
            follower.client.describe_log(&follower.log).await?.config.compaction.lag_ms,
        ))
    }

    /// Checks that a user has a permission on the whole database.
    pub(crate) fn require(&self, rights: &Rights, permission: Permission) -> Result<()> {
        Ok(rights.require(permission, Scope::Log, &self.storage.follower.log)?)
    }

    /// Checks that a user has privileges on a table, or the corresponding permissions on the whole database.
    pub(crate) fn authorize(
        &self,
        rights: &Rights,
        table: &Table,
        privileges: &[Privilege],
    ) -> Result<()> {
        let lacks = |it: &&Privilege| !table.allows(rights, &self.storage.follower.log, **it);
        let Some(privilege) = privileges.iter().find(lacks) else { return Ok(()) };
        let (account, privilege) = (&rights.account, privilege.name());
        let text = format!(
            "{account} lacks the privilege {privilege} on `{}` in the database `{}`",
            table.name, self.name
        );
        Err(pyralog_client::ErrorReply::new(ErrorCode::Denied, text).into())
    }
}
