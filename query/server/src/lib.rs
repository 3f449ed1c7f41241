//! The library of `pyralog-query`: output formats, and the query server with its protocols and its console.
#![forbid(unsafe_code)]

pub mod graphql;
pub mod limits;
pub mod output;

mod arguments;
mod server;

pub use pyralog_engine::bridge::Bridge;
pub use pyralog_engine::failure::{Failure, Status};
pub use pyralog_engine::prql;
pub use pyralog_engine::session::{Session, Sink, parse};
pub use pyralog_engine::settings::Settings;
pub use server::{FlockSecret, FlockSettings, Listening, Runtimes, ServerSettings, serve};
