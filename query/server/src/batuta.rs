//! `pyralog batuta`: Batuta's command line, with the functions for queries. It connects when a program first runs a statement.

use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser as _;
use pyralog_batuta::cli::{self, Extension};
use pyralog_batuta::{Cancellation, Error, ErrorKind, Host, Meter, Result, Value};
use pyralog_query::output::plain;
use pyralog_query::{Bridge, Failure};
use pyralog_routines::{DatabaseHost, Privileges};
use pyralog_tables::Databases;

use crate::args::Args;
use crate::client::LocalSession;

// A doc comment would replace the description of the command.
#[derive(clap::Args)]
#[command(next_help_heading = "Queries")]
struct Options {
    /// Use the tables of this database
    #[arg(long, global = true, value_name = "NAME")]
    database: Option<String>,
    /// Server address; several addresses are tried in order [default: setting client.servers]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    server: Vec<String>,
}

/// The host functions for statements.
struct Client {
    options: Options,
    cancellation: Cancellation,
    connected: Option<Connected>,
}

struct Connected {
    host: DatabaseHost,
    databases: Arc<Databases>,
    bridge: Bridge,
}

pub(crate) fn main() -> ExitCode {
    cli::main_with(std::env::args_os().skip(1), |options: Options, limits| {
        let interpreter = pyralog_routines::interpreter(limits);
        let client = Client { options, cancellation: interpreter.cancellation(), connected: None };
        (interpreter, Box::new(client) as _)
    })
}

impl Client {
    fn connect(&self) -> Result<Connected, Failure> {
        let servers = self.options.server.iter().map(|it| format!("--server={it}"));
        let settings = Args::parse_from([String::new()].into_iter().chain(servers)).settings()?;
        let bridge = crate::bridge(&settings)?;
        let LocalSession { engine, connection, databases } =
            LocalSession::new(&settings, &bridge, self.options.database.clone())?;
        let (runtime, cancellation) = (bridge.handle(), self.cancellation.clone());
        let host = DatabaseHost::new(
            runtime,
            (connection, engine),
            settings,
            Privileges::All,
            cancellation,
        );
        Ok(Connected { host, databases, bridge })
    }
}

impl Host for Client {
    fn call(&mut self, name: &str, arguments: &[Value], meter: &mut Meter) -> Result<Value> {
        let connected = match self.connected.take() {
            Some(connected) => connected,
            None => self.connect().map_err(|it| stop(&it))?,
        };
        let host = &mut self.connected.insert(connected).host;
        let result = host.call(name, arguments, meter);
        host.take_warnings().for_each(|it| eprintln!("warning: {}", plain(&it)));
        result
    }
}

impl Extension for Client {
    fn recover(&mut self) {
        self.connected.iter_mut().for_each(|it| it.host.recover());
    }

    fn finish(&mut self) -> Result<()> {
        self.recover();
        let Some(Connected { host, databases, bridge }) = self.connected.take() else {
            return Ok(());
        };
        let is_open = host.is_in_transaction();
        drop(host);
        let closed = bridge.run_last(databases.close());
        pyralog_engine::remove_encrypted_files();
        closed.map_err(|it| stop(&it))?;
        if is_open {
            return Err(Error::new(ErrorKind::Host, "the open transaction was rolled back"));
        }
        Ok(())
    }
}

fn stop(failure: &Failure) -> Error {
    Error::new(ErrorKind::Host, failure.message())
}
