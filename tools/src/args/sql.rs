//! Arguments of the commands that other programs implement.

use std::ffi::OsString;

use clap::Args;

/// A copy of the help text of `pyralog-query`, so that the help is available even if that program is not installed. A
/// test of `pyralog-query` keeps the copy up to date.
const HELP: &str = include_str!("sql.txt");

/// Arguments of `sql`.
#[derive(Args, Debug)]
#[command(override_help = HELP, after_help = HELP)]
pub(crate) struct SqlArgs {
    /// Arguments to pass to `pyralog-query`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENTS")]
    pub(crate) words: Vec<OsString>,
}

/// Arguments of `batuta`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog batuta run -e '(reduce + (range 101))'
  pyralog batuta repl
  pyralog batuta test tests.ba
  pyralog batuta run --help")]
pub(crate) struct BatutaArgs {
    /// run, repl or test, with its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    pub(crate) words: Vec<OsString>,
}

/// Arguments of `network`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog network help
  pyralog network quickstart
  pyralog network mirror --help")]
pub(crate) struct NetworkArgs {
    /// Command of the program pyralog-network, with its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    pub(crate) words: Vec<OsString>,
}

/// Arguments of `example`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog example shop
  pyralog sql --database shop \"SELECT status, count(*) FROM orders GROUP BY 1\"")]
pub(crate) struct ExampleArgs {
    /// The database to create; shop has users, addresses, orders, product documents and stock
    #[arg(value_parser = ["shop"])]
    name: String,
    /// Server address; several addresses are tried in order [default: setting client.servers]
    #[arg(long, short, value_name = "HOST:PORT", value_delimiter = ',')]
    server: Vec<String>,
}

impl From<ExampleArgs> for SqlArgs {
    fn from(args: ExampleArgs) -> Self {
        let servers = args.server.iter().map(|server| format!("--server={server}"));
        Self {
            words: servers
                .chain([format!("--example={}", args.name)])
                .map(OsString::from)
                .collect(),
        }
    }
}
