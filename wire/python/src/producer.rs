//! Producers, transactional producers and delivery results.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::pybacked::{PyBackedBytes, PyBackedStr};
use pyo3::types::PyString;
use pyralog_client::{self as native, ClientError, PartitionId, Record, Timestamp};

use crate::consumer::Consumer;
use crate::shared::Shared;

/// A key or a value. It refers to the memory of an immutable Python object, or to a copy of a `bytearray`.
enum Data {
    Bytes(PyBackedBytes),
    Text(PyBackedStr),
}

/// The value, key, headers, partition and create time of a record.
type Outgoing = (Option<Data>, Option<Data>, Option<Headers>, Option<u32>, Option<i64>);

type Headers = Vec<(PyBackedStr, Option<Data>)>;

#[pyclass(frozen, module = "pyralog._native")]
pub(crate) struct Producer(pub(crate) Shared<native::Producer>);

/// The pending result of one record. Discarding it does not cancel the record.
#[pyclass(frozen, module = "pyralog")]
pub(crate) struct Delivery {
    shared: Shared<native::Delivery>,
    /// The partition to which the record was sent.
    #[pyo3(get)]
    partition: u32,
}

#[pyclass(frozen, module = "pyralog._native")]
pub(crate) struct TransactionalProducer(pub(crate) Shared<native::TransactionalProducer>);

#[pymethods]
impl Producer {
    fn send(&self, py: Python<'_>, record: Outgoing) -> PyResult<Delivery> {
        let delivery = self.0.run(py, |state| async move {
            let mut producer = state.lock().await?;
            check_deliveries(&producer)?;
            let headers = borrow_headers(&record);
            // `send` also yields after each batch, which would cost a thread switch.
            match producer.try_send(borrow(&record, &headers)) {
                Err(ClientError::BufferFull) => producer.send(borrow(&record, &headers)).await,
                sent => sent,
            }
        })?;
        Ok(Delivery { partition: delivery.partition().get(), shared: self.0.sibling(delivery) })
    }

    fn flush(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<()> {
        self.0.run_within(
            py,
            timeout,
            |state| async move { flush(&mut *state.lock().await?).await },
        )
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.0.run(py, |state| async move {
            let mut slot = state.slot().await;
            if let Some(producer) = &mut *slot {
                flush(producer).await?;
            }
            *slot = None;
            Ok(())
        })
    }
}

#[pymethods]
impl Delivery {
    /// Wait for the acknowledgement and return the record's offset, or raise the record's error.
    ///
    /// Raises TimeoutError after `timeout` seconds. Delivery then continues.
    #[pyo3(signature = (timeout = None))]
    #[expect(clippy::doc_markdown, reason = "this is a Python docstring")]
    fn result(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<u64> {
        self.shared.run_within(py, timeout, |state| async move {
            Ok((&mut *state.lock().await?).await?.offset.get())
        })
    }

    /// Return whether the record has been acknowledged or has failed.
    fn done(&self, py: Python<'_>) -> PyResult<bool> {
        Ok(self.shared.state(py)?.try_lock().is_some_and(|delivery| delivery.outcome().is_some()))
    }
}

#[pymethods]
impl TransactionalProducer {
    fn begin(&self, py: Python<'_>) -> PyResult<()> {
        self.0.run(py, |state| async move { state.lock().await?.begin().await })
    }

    fn send(&self, py: Python<'_>, log: PyBackedStr, record: Outgoing) -> PyResult<()> {
        self.0.run(py, |state| async move {
            state.lock().await?.send(&log, borrow(&record, &borrow_headers(&record))).await
        })
    }

    fn send_offsets(&self, py: Python<'_>, consumer: &Consumer) -> PyResult<()> {
        let reader = consumer.reader(py)?;
        self.0.run(py, |state| async move {
            reader.lock().await?.send_offsets(&mut *state.lock().await?).await
        })
    }

    fn commit(&self, py: Python<'_>) -> PyResult<()> {
        self.0.run(py, |state| async move { state.lock().await?.commit().await })
    }

    fn abort(&self, py: Python<'_>) -> PyResult<()> {
        self.0.run(py, |state| async move { state.lock().await?.abort().await })
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.0.run(py, |state| async move {
            let Some(mut producer) = state.slot().await.take() else { return Ok(()) };
            producer.abort().await
        })
    }
}

impl FromPyObject<'_, '_> for Data {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        if object.is_instance_of::<PyString>() {
            return object.extract().map(Self::Text);
        }
        object.extract().map(Self::Bytes).map_err(|_| {
            PyTypeError::new_err(format!("expected bytes, str or None, not {}", object.get_type()))
        })
    }
}

impl Data {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Text(text) => text.as_bytes(),
        }
    }
}

fn borrow_headers(record: &Outgoing) -> Vec<(&str, Option<&[u8]>)> {
    let headers = record.2.iter().flatten();
    headers.map(|(name, value)| (&**name, value.as_ref().map(Data::bytes))).collect()
}

fn borrow<'a>(record: &'a Outgoing, headers: &'a [(&'a str, Option<&'a [u8]>)]) -> Record<'a> {
    let (value, key, _, partition, time) = record;
    Record {
        key: key.as_ref().map(Data::bytes),
        value: value.as_ref().map(Data::bytes),
        headers,
        create_time: time.map(Timestamp::new),
        partition: partition.map(PartitionId::new),
    }
}

async fn flush(producer: &mut native::Producer) -> Result<(), ClientError> {
    let flushed = producer.flush().await;
    check_deliveries(producer).and(flushed)
}

/// Fails if any record has ever failed. The Rust client reports a failure to one flush only. That is not enough here,
/// because that flush may be interrupted, or belong to another thread than the one that sent the record.
fn check_deliveries(producer: &native::Producer) -> Result<(), ClientError> {
    let Some(first) = producer.first_failure() else { return Ok(()) };
    let records = producer.stats().records_failed.max(1);
    Err(ClientError::Undelivered { records, first: Box::new(first.clone()) })
}
