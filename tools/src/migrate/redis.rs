//! `pyralog migrate redis`: copies the keys of a Redis or Valkey server, or of its RDB file, into key-value spaces.

mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::path::Path;

use pyralog_client::blocking::{Client, Space};
use pyralog_client::{ClientError, CreateSpace, Reply, SpaceConfig};
use pyralog_formats::quantity::{count_human, counted};
use pyralog_kv::limits::IMPORT_STEP_BYTES;
use pyralog_kv::{DumpedKey, RdbError, RdbFile, RdbItem};
use pyralog_text::exit::Failure;
use pyralog_wire::resp::slot;
use serde_json::json;

use super::connector::Connector;
use crate::args::MigrateRedisArgs;
use crate::connect::{check_address, connect, explain};
use crate::limits::MIGRATE_PROBLEMS_MAX;
use crate::output::{Output, plain};
use crate::progress::Progress;
use crate::session::Session;
use server::RedisServer;

/// Runs `migrate redis`.
///
/// # Errors
/// Fails if any key could not be copied.
pub(super) fn run(session: &Session, args: &MigrateRedisArgs) -> Result<(), Failure> {
    let (connected, output) = (connect(session, &args.client)?, session.output);
    let mut import =
        Import { client: &connected.client, databases: BTreeMap::new(), notes: BTreeSet::new() };
    let mut progress = Progress::start(output, "copying", Some(0), false);
    if let Some(address) = &args.from {
        check_address(address)?;
        let connector = Connector::new(&args.source, connected.config.request_timeout)?;
        import.copy_server(RedisServer::connect(&connector, address)?, &mut progress)?;
    } else if let Some(path) = &args.file {
        import.copy_file(path, &mut progress)?;
    }
    import.databases.values_mut().try_for_each(DatabaseImport::finish)?;
    progress.finish();
    import.report(output)
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn failed(error: ClientError) -> Failure {
    explain(&error)
}

struct Import<'c> {
    client: &'c Client,
    databases: BTreeMap<u16, DatabaseImport>,
    notes: BTreeSet<&'static str>,
}

impl Import<'_> {
    fn copy_server(
        &mut self,
        mut server: RedisServer,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let info = server.info()?;
        if info.is_cluster {
            self.notes
                .insert("the source is one node of a cluster: run the command for each primary");
        }
        progress.set_total(info.key_counts.values().sum());
        let mut keys = 0;
        for database in info.key_counts.into_keys() {
            server.scan(database, &mut |key| {
                keys += 1;
                progress.update_progress(keys, keys, 0);
                self.add(key)
            })?;
        }
        Ok(())
    }

    fn copy_file(&mut self, path: &Path, progress: &mut Progress) -> Result<(), Failure> {
        let unreadable = |error: RdbError| Failure::failed(format!("{}: {error}", path.display()));
        let file = OpenOptions::new().read(true).open(path).map_err(|it| unreadable(it.into()))?;
        progress.set_total(file.metadata().map_or(0, |it| it.len()));
        let (mut file, mut keys) = (RdbFile::open(file).map_err(unreadable)?, 0);
        while let Some(item) = file.next_item().map_err(unreadable)? {
            match item {
                RdbItem::Key(key) => self.add(*key)?,
                RdbItem::Function => {
                    self.notes.insert("function libraries are not copied");
                }
            }
            keys += 1;
            progress.update_progress(file.position(), keys, file.position());
        }
        Ok(())
    }

    fn add(&mut self, key: DumpedKey) -> Result<(), Failure> {
        if let Some(database) = self.databases.get_mut(&key.database) {
            return database.add(key);
        }
        let database = DatabaseImport::open(self.client, key.database).map_err(failed)?;
        self.databases.entry(key.database).or_insert(database).add(key)
    }

    fn report(&self, output: Output) -> Result<(), Failure> {
        if output.json() {
            let database = |(number, it): (&u16, &DatabaseImport)| {
                let problems =
                    it.problems.iter().map(|(key, why)| json!({ "key": key, "problem": why }));
                json!({
                    "database": number,
                    "space": it.name,
                    "keys": it.keys - it.failed_keys,
                    "failed_keys": it.failed_keys,
                    "problems": problems.collect::<Vec<_>>(),
                })
            };
            let databases: Vec<_> = self.databases.iter().map(database).collect();
            output.document(&json!({ "databases": databases, "notes": self.notes }))?;
        } else {
            let row = |(number, it): (&u16, &DatabaseImport)| {
                let counts = [it.keys - it.failed_keys, it.failed_keys].map(count_human);
                [[number.to_string(), it.name.clone()], counts].concat()
            };
            let rows: Vec<_> = self.databases.iter().map(row).collect();
            output.table(&["DATABASE", "SPACE", "KEYS", "NOT COPIED"], &rows)?;
            for (number, database) in &self.databases {
                for (key, why) in &database.problems {
                    output.note(&plain(&format!("database {number}, key {key}: {why}")));
                }
            }
            for note in &self.notes {
                output.note(note);
            }
        }
        match self.databases.values().map(|it| it.failed_keys).sum() {
            0 => Ok(()),
            count => Err(Failure::failed(format!("{} could not be copied", counted(count, "key")))),
        }
    }
}

/// The keys of rejected commands, each with the error.
type Rejected = Vec<(Vec<u8>, String)>;

/// Returns a temporary key in the same hash slot as `key`, and therefore in the same partition.
fn staging_key(key: &[u8]) -> Vec<u8> {
    let mut candidates = (0..u32::MAX).map(|tag| format!("pyralog-import:{{{tag}}}").into_bytes());
    let wanted = slot(key);
    candidates.find(|it| slot(it) == wanted).expect("every slot has a number below 110,000")
}

/// The import of one database into its key-value space.
struct DatabaseImport {
    name: String,
    space: Space,
    /// The space's count of evicted keys at the start.
    evicted_before: u64,
    /// The commands that wait to be sent, and their size.
    queued: Vec<Vec<Vec<u8>>>,
    queued_bytes: usize,
    keys: u64,
    failed_keys: u64,
    /// The first failed keys, each with the reason.
    problems: Vec<(String, String)>,
}

impl DatabaseImport {
    /// Opens the space of a database. If there is none, creates it as the first use by a Redis client would.
    fn open(client: &Client, database: u16) -> Result<Self, ClientError> {
        let config = SpaceConfig { database: Some(database), ..SpaceConfig::default() };
        let found =
            client.list_spaces()?.into_iter().find(|it| it.config.database == config.database);
        let name = if database == 0 { "default".to_owned() } else { format!("default-{database}") };
        let create = CreateSpace { partitions: 1, ..CreateSpace::new(&name, config) };
        let name = found.map_or_else(|| client.create_space(create), Ok)?.name;
        let space = client.space(&name)?;
        let evicted_before = space.stats()?.evicted_keys;
        let (queued, queued_bytes, keys, failed_keys, problems) = Default::default();
        Ok(Self { name, space, evicted_before, queued, queued_bytes, keys, failed_keys, problems })
    }

    fn add(&mut self, key: DumpedKey) -> Result<(), Failure> {
        self.keys += 1;
        match key.value.and_then(|value| value.into_commands(&key.name, key.expiry)) {
            Err(problem) => self.record_problem(&key.name, &problem.0),
            Ok(commands) if commands.len() == 1 => {
                for (key, problem) in self.enqueue(commands)? {
                    self.record_problem(&key, &problem);
                }
            }
            Ok(commands) => {
                self.flush()?;
                let staging = staging_key(&key.name);
                let replaced = self.replace_through(&staging, &key.name, commands);
                self.space.delete(&staging).map_err(failed)?;
                replaced?.iter().for_each(|problem| self.record_problem(&key.name, problem));
            }
        }
        Ok(())
    }

    /// Builds a value under the key `staging`, and then renames it, so that `key` never has a part of the value. Returns
    /// the error of the first rejected command.
    fn replace_through(
        &mut self,
        staging: &[u8],
        key: &[u8],
        mut commands: Vec<Vec<Vec<u8>>>,
    ) -> Result<Option<String>, Failure> {
        for words in &mut commands {
            words[1] = staging.to_vec();
        }
        let rejected = [self.enqueue(commands)?, self.send()?].concat();
        if let Some((_, problem)) = rejected.into_iter().next() {
            return Ok(Some(problem));
        }
        // An eviction may have removed the first part of the value.
        self.check_evictions()?;
        let replies = self.space.run(&[&[b"rename", staging, key]]).map_err(failed)?;
        Ok(match replies.into_iter().next() {
            // The value has expired.
            Some(Reply::Error(text)) if text.contains("no such key") => {
                self.space.delete(key).map(|_| None).map_err(failed)?
            }
            Some(Reply::Error(text)) => Some(text),
            _ => None,
        })
    }

    /// Queues commands, and sends the queue whenever it is full.
    fn enqueue(&mut self, commands: Vec<Vec<Vec<u8>>>) -> Result<Rejected, Failure> {
        let mut rejected = Rejected::new();
        for command in commands {
            self.queued_bytes += command.iter().map(Vec::len).sum::<usize>();
            self.queued.push(command);
            if self.queued_bytes >= IMPORT_STEP_BYTES {
                rejected.extend(self.send()?);
            }
        }
        Ok(rejected)
    }

    fn send(&mut self) -> Result<Rejected, Failure> {
        let (queued, mut rejected) = (std::mem::take(&mut self.queued), Rejected::new());
        self.queued_bytes = 0;
        let words: Vec<Vec<&[u8]>> =
            queued.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
        let commands: Vec<_> = words.iter().map(Vec::as_slice).collect();
        for (words, reply) in commands.iter().zip(self.space.run(&commands).map_err(failed)?) {
            match reply {
                Reply::Error(text) if text.starts_with("OOM") => return Err(self.too_small()),
                Reply::Error(text) => rejected.push((words[1].to_vec(), text)),
                _ => {}
            }
        }
        Ok(rejected)
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.send()?.iter().for_each(|(key, problem)| self.record_problem(key, problem));
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Failure> {
        self.flush()?;
        self.check_evictions()
    }

    fn check_evictions(&self) -> Result<(), Failure> {
        let has_evicted = self.space.stats().map_err(failed)?.evicted_keys > self.evicted_before;
        if has_evicted { Err(self.too_small()) } else { Ok(()) }
    }

    fn record_problem(&mut self, key: &[u8], problem: &str) {
        self.failed_keys += 1;
        if self.problems.len() < MIGRATE_PROBLEMS_MAX {
            let key = format!("{:.200}", String::from_utf8_lossy(key));
            self.problems.push((key, problem.trim_start_matches("ERR ").to_owned()));
        }
    }

    fn too_small(&self) -> Failure {
        let name = &self.name;
        Failure::failed(format!("the keys do not fit in the memory budget of the space {name}"))
            .hint(format!(
                "run `pyralog kv alter {name} --memory SIZE`, and then this command again"
            ))
    }
}
