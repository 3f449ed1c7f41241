//! Arguments of `sql`, which are passed on to `pyralog-query`.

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
