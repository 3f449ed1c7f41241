//! Databases: tables, transactions and their storage.
#![forbid(unsafe_code)]
