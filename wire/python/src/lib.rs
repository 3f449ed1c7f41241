//! The extension module `pyralog._native`, a thin layer over `pyralog-client`.
//!
//! The public API, with its defaults and docstrings, is the Python code in `pyralog/`. This crate holds the state that
//! must stay consistent across threads and interrupts. [`shared`] explains how calls wait.
#![forbid(unsafe_code)]

mod client;
mod consumer;
mod error;
mod producer;
mod receipts;
mod shared;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use crate::client::Client;
    #[pymodule_export]
    use crate::consumer::{Consumer, Record};
    #[pymodule_export]
    use crate::producer::{Delivery, Producer, TransactionalProducer};
    #[pymodule_export]
    use crate::receipts::verify_receipt;
    #[pymodule_export]
    use crate::shared::{cache_process_id, forget_process_id};
}
