//! Tests of the built binary as users and scripts run it: commands, output and exit codes.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod accounts;
mod audit_state;
mod backup;
mod bench;
mod cluster;
mod compacted_backup;
mod compression;
mod conditional;
mod encryption;
mod first_hour;
mod groups;
mod hostile_receipts;
mod http;
mod inputs;
mod inspect;
mod installation;
mod kv;
mod leases;
mod levels;
mod lifecycle;
mod limits;
mod logs;
mod members;
mod migration;
mod models;
mod outcomes;
#[expect(dead_code, reason = "the tests of clusters need more of it")]
mod process;
mod proofs;
mod proven_backup;
mod public;
mod reading;
mod records;
mod restore;
mod roots;
mod schemas;
mod sequences;
mod serving;
mod settings;
mod sql;
mod tamper;
mod tiering;
mod tls;
mod tour;
mod usage;
mod verify;
