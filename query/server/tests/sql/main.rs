//! Statements against a real server: golden cases, the manual, and the program as scripts use it.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod accounts;
mod actors;
mod cases;
mod cell_text;
mod copies;
mod databases;
mod distributed;
mod durability;
mod export;
mod external;
mod features;
mod file_references;
mod files;
mod grants;
mod graphql;
mod graphs;
mod http;
mod iceberg;
mod inference;
mod json_values;
mod loads;
mod manual;
mod materialized;
mod memory;
mod neighbors;
mod optimizer;
mod padding;
mod parsers;
mod postgres;
mod program;
mod prql;
mod rdf;
mod registry;
mod rewrites;
mod routines;
mod rpc;
mod schemas;
mod server;
mod shared_cache;
mod short;
mod tensors;
mod text_indexes;
mod wide_rows;
mod zarr;
