//! The test fixture: an in-process log server, and methods that run statements against it.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientConfig, LogConfig, LogOptions, LogProperty, ProducerConfig, Record, Security, Timestamp,
};
use pyralog_query::output::{Format, Printer};
use pyralog_query::{Bridge, Failure, Session, Settings, parse};
use pyralog_shard::{DataConfig, Server, ServerConfig};

/// The first microsecond of 2026.
const YEAR_2026_US: i64 = 1_767_225_600_000_000;

/// An in-process log server. By default, it keeps its records in memory.
pub(crate) struct Served {
    server: Server,
    pub(crate) client: Client,
    bridge: Bridge,
}

impl Served {
    pub(crate) fn start() -> Self {
        Self::start_with(DataConfig::MemoryOnly { max_memory: 1 << 30 })
    }

    /// Starts a server with the storage configuration `data`.
    pub(crate) fn start_with(data: DataConfig) -> Self {
        Self::start_as(ServerConfig { data, ..ServerConfig::default() })
    }

    /// Starts a server with its data directory and master key in `folder`, and creates the encrypted log `log`.
    pub(crate) fn start_encrypting(folder: &Path, log: &str) -> Self {
        std::fs::write(folder.join("master"), "secret".repeat(8)).unwrap();
        let data = DataConfig::Dir(folder.join("data"));
        let mut config = ServerConfig { data, ..ServerConfig::default() };
        config.encryption.keys = Some(folder.to_owned());
        let served = Self::start_as(config);
        served.client.create_encrypted_log(log, LogOptions::default(), "master").unwrap();
        served
    }

    pub(crate) fn start_as(config: ServerConfig) -> Self {
        let mut config = ServerConfig {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            shards: 1,
            pin: false,
            http: None,
            ..config
        };
        config.memory.io_bytes = 8 << 20;
        let server = Server::start(config).unwrap();
        let address = server.addresses().listen.to_string();
        let client = Client::connect([address], ClientConfig::default()).unwrap();
        Self { server, client, bridge: Bridge::start(2).unwrap() }
    }

    pub(crate) fn address(&self) -> String {
        self.server.addresses().listen.to_string()
    }

    /// Creates a log if necessary, and appends one record per value to the partitions in round-robin order. The
    /// records' times are one second apart, from the start of 2026.
    pub(crate) fn fill<'v>(
        &self,
        log: &str,
        partitions: u32,
        values: impl IntoIterator<Item = &'v str>,
    ) {
        let config = LogConfig { partitions, ..LogConfig::default() };
        self.client.create_or_open_log(log, config).unwrap();
        let mut producer = self.client.producer(log, ProducerConfig::default()).unwrap();
        for (number, value) in (0..).zip(values) {
            let record = Record {
                create_time: Some(Timestamp::new(YEAR_2026_US + i64::from(number) * 1_000_000)),
                partition: Some((number % partitions).into()),
                ..Record::new(value.as_bytes())
            };
            producer.send_detached(record).unwrap();
        }
        producer.close().unwrap();
    }

    pub(crate) fn declare_time_field(&self, log: &str, field: &str) {
        let set = async {
            let client =
                pyralog_client::Client::connect([self.address()], ClientConfig::default()).await?;
            Ok(client.set_log_property(log, LogProperty::TIME_FIELD, Some(field)).await?)
        };
        self.bridge.run(None, set).unwrap();
    }

    /// Removes the records of a partition before an offset.
    pub(crate) fn truncate(&self, log: &str, partition: u32, before: u64) {
        self.client.truncate_before(log, partition, before).unwrap();
    }

    pub(crate) fn delete(&self, log: &str) {
        self.client.delete_log(log).unwrap();
    }

    /// Returns a new session and its settings.
    pub(crate) fn session(&self) -> (Session, Settings) {
        self.session_in(None)
    }

    /// Returns a new session with the cache directory `cache`, and its settings.
    pub(crate) fn session_in(&self, cache: Option<PathBuf>) -> (Session, Settings) {
        let settings = Settings {
            servers: vec![self.address()],
            security: Security::default(),
            timeout: Duration::from_secs(20),
            memory: 256 << 20,
            time: None,
            rows: None,
            files: true,
            file_roots: [].into(),
            iceberg: pyralog_engine::settings::IcebergSettings::default(),
            threads: 2,
            cache,
            shared_cache: None,
        };
        (Session::new(settings.clone()).unwrap(), settings)
    }

    /// Runs the statements of `sql` in a new session, and returns their results.
    pub(crate) fn ask(&self, sql: &str, format: Format) -> Result<String, Failure> {
        self.ask_in(&mut self.session().0, sql, format)
    }

    /// Runs the statements of `sql` in an existing session, and returns their results.
    pub(crate) fn ask_in(
        &self,
        session: &mut Session,
        sql: &str,
        format: Format,
    ) -> Result<String, Failure> {
        let mut text = Vec::new();
        for statement in parse(sql)? {
            let mut printer = Printer::new(&mut text, format, None, None);
            self.bridge.run(None, session.run(&statement, &mut printer))?;
        }
        Ok(String::from_utf8(text).unwrap())
    }
}
