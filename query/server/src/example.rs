//! The example databases of `pyralog example`. Each is a SQL script that creates the database and fills it in one transaction.

use std::io;

use clap::ValueEnum;
use pyralog_query::output::{Format, Printer};
use pyralog_query::{Failure, Settings};

use crate::args::Args;

/// An example database.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Example {
    /// Users, addresses, orders, product documents, stock, a social graph and an ontology
    Shop,
}

impl Example {
    /// Creates the database.
    ///
    /// # Errors
    /// Fails without a change if the database exists.
    pub(crate) fn load(self, args: &Args, settings: &Settings) -> Result<(), Failure> {
        let (name, script) = match self {
            Self::Shop => ("shop", include_str!("example/shop.sql")),
        };
        let mut discard = Printer::new(io::sink(), Format::Csv, None, None);
        crate::statements(args, settings, script, &mut discard)?;
        if args.json {
            println!("{}", serde_json::json!({ "database": name }));
        } else {
            println!("created the database {name}; open it with `pyralog sql --database {name}`");
        }
        Ok(())
    }
}
