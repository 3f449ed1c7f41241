//! The client: connects, administers logs, and creates producers and consumers.

use std::path::PathBuf;

use pyo3::prelude::*;
use pyralog_client::receipts::Document;
use pyralog_client::{
    self as native, Acks, ClientConfig, ClientError, Codec, CounterConfig, Durability, ErrorCode,
    Integrity, LogConfig, ProducerConfig, ReadLevel, ScarabId, Security, Tls, TransactionConfig,
};

use crate::consumer::{Consumer, ConsumerOptions, Reader};
use crate::error::{choose, exception, usage};
use crate::producer::{Producer, TransactionalProducer};
use crate::shared::{Background, Shared, duration};

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct ConnectOptions {
    login: Option<(String, String)>,
    token: Option<String>,
    tls: bool,
    ca_file: Option<PathBuf>,
    certificate: Option<(PathBuf, PathBuf)>,
    timeout: f64,
}

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct LogOptions {
    partitions: u32,
    durability: String,
    retention: Option<f64>,
    compact: bool,
    integrity: String,
    exist_ok: bool,
}

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct ProducerOptions {
    acks: String,
    compression: String,
    linger: f64,
    batch_bytes: usize,
    buffer_bytes: usize,
    delivery_timeout: f64,
}

#[pyclass(frozen, module = "pyralog._native")]
pub(crate) struct Client(Shared<native::Client>);

#[pymethods]
impl Client {
    #[new]
    fn new(py: Python<'_>, addresses: Vec<String>, options: ConnectOptions) -> PyResult<Self> {
        let (request_timeout, default) = (duration(py, options.timeout)?, ClientConfig::default());
        let connect_timeout = default.connect_timeout.min(request_timeout);
        let name = "pyralog-python".to_owned();
        let config = ClientConfig { name, connect_timeout, request_timeout, ..default };
        let security = py.detach(|| options.security()).map_err(|error| exception(py, &error))?;
        let background = Background::start()?;
        let client =
            background.run(py, native::Client::connect_with(addresses, config, security))?;
        Ok(Self(Shared::new(background, client)))
    }

    fn create_log(&self, py: Python<'_>, log: String, options: LogOptions) -> PyResult<()> {
        let LogOptions { partitions, durability, retention, compact, integrity, exist_ok } =
            options;
        let mut config = LogConfig { partitions, ..LogConfig::default() };
        config.durability = choose(py, &durability, &Durability::ALL.map(|it| (it.name(), it)))?;
        let levels =
            [("none", Integrity::None), ("hash", Integrity::Hash), ("signed", Integrity::Signed)];
        config.integrity = choose(py, &integrity, &levels)?;
        config.compaction.is_on = compact;
        if let Some(seconds) = retention {
            let age_ms = u64::try_from(duration(py, seconds)?.as_millis()).ok();
            let invalid = || usage(py, "retention must be at least a millisecond, or None");
            config.retention.age_ms = age_ms.filter(|age| *age > 0).ok_or_else(invalid)?;
        }
        self.call(py, move |client| async move {
            if exist_ok {
                client.create_or_open_log(&log, config).await.map(drop)
            } else {
                client.create_log(&log, config).await.map(drop)
            }
        })
    }

    fn list_logs(&self, py: Python<'_>, prefix: String) -> PyResult<Vec<String>> {
        let logs = self.call(py, |client| async move { client.list_logs(&prefix).await })?;
        Ok(logs.into_iter().map(|log| log.name).collect())
    }

    fn delete_log(&self, py: Python<'_>, log: String) -> PyResult<()> {
        self.call(py, |client| async move { client.delete_log(&log).await.map(drop) })
    }

    fn ids(&self, py: Python<'_>, count: u32) -> PyResult<Vec<u64>> {
        let ids = self.call(py, move |client| async move { client.take_ids(count).await })?;
        Ok(ids.into_iter().map(ScarabId::get).collect())
    }

    fn create_counter(&self, py: Python<'_>, counter: String) -> PyResult<()> {
        self.call(py, |client| async move {
            match client.create_counter(&counter, CounterConfig::default()).await {
                Err(error) if error.code() != Some(ErrorCode::CounterExists) => Err(error),
                _ => Ok(()),
            }
        })
    }

    fn take_numbers(&self, py: Python<'_>, counter: String, count: u32) -> PyResult<u64> {
        let take =
            move |client: native::Client| async move { client.counter_take(&counter, count).await };
        Ok(self.call(py, take)?.start)
    }

    fn notarize(
        &self,
        py: Python<'_>,
        log: String,
        content: &[u8],
        texts: (String, String),
    ) -> PyResult<String> {
        let (name, note) = texts;
        let document = Document { name, note, ..py.detach(|| Document::read(content))? };
        self.call(py, |client| async move { client.notarize(&log, document).await })
    }

    fn producer(
        &self,
        py: Python<'_>,
        log: String,
        options: ProducerOptions,
    ) -> PyResult<Producer> {
        let ProducerOptions { acks, compression, batch_bytes, buffer_bytes, .. } = options;
        let levels = [("leader", Acks::Leader), ("quorum", Acks::Quorum), ("all", Acks::All)];
        let acks = choose(py, &acks, &levels)?;
        let config = ProducerConfig {
            codec: codec(py, &compression)?,
            linger: duration(py, options.linger)?,
            batch_bytes,
            buffer_bytes,
            delivery_timeout: duration(py, options.delivery_timeout)?,
            ..ProducerConfig::default()
        };
        let producer = self.call(py, move |client| async move {
            client.with_acks(acks).producer(&log, config).await
        })?;
        Ok(Producer(self.0.sibling(producer)))
    }

    fn transactional_producer(
        &self,
        py: Python<'_>,
        id: String,
        timeout: f64,
        compression: &str,
    ) -> PyResult<TransactionalProducer> {
        let config =
            TransactionConfig { timeout: duration(py, timeout)?, codec: codec(py, compression)? };
        let producer = self
            .call(py, |client| async move { client.transactional_producer(&id, config).await })?;
        Ok(TransactionalProducer(self.0.sibling(producer)))
    }

    fn consumer(
        &self,
        py: Python<'_>,
        log: String,
        options: ConsumerOptions,
    ) -> PyResult<Consumer> {
        let levels = [("committed", false), ("linearizable", true)];
        let is_linearizable = choose(py, &options.read_level, &levels)?;
        let level = if is_linearizable { ReadLevel::Linearizable } else { ReadLevel::Committed };
        let config = options.config(py)?;
        let reader = self.call(py, |client| {
            Reader::open(client.with_read_level(level), log, options.group, config)
        })?;
        Ok(Consumer::new(self.0.sibling(reader)))
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.0.run(py, |state| async move {
            state.slot().await.take();
            Ok(())
        })
    }
}

impl Client {
    /// Runs a call on a clone of the client, so that calls from several threads overlap.
    fn call<R: Send + 'static, F>(
        &self,
        py: Python<'_>,
        call: impl FnOnce(native::Client) -> F + Send + 'static,
    ) -> PyResult<R>
    where
        F: Future<Output = Result<R, ClientError>> + Send + 'static,
    {
        self.0.run(py, |state| async move {
            let client = state.lock().await?.clone();
            Box::pin(call(client)).await
        })
    }
}

impl ConnectOptions {
    fn security(self) -> Result<Security, ClientError> {
        let mut security = Security::default();
        if self.tls || self.ca_file.is_some() || self.certificate.is_some() {
            let mut tls = self.ca_file.map_or_else(Tls::trusting_system, Tls::trusting)?;
            if let Some((certificate, key)) = self.certificate {
                tls = tls.with_certificate(certificate, key)?;
            }
            security = security.with_tls(tls);
        }
        match (self.login, self.token) {
            (Some((user, password)), _) => Ok(security.with_password(&user, &password)),
            (None, Some(token)) => security.with_token(&token),
            (None, None) => Ok(security),
        }
    }
}

fn codec(py: Python<'_>, name: &str) -> PyResult<Codec> {
    choose(py, name, &Codec::ALL.map(|it| (it.name(), it)))
}
