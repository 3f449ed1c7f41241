//! Runs commands as a user types them, including the code blocks of the manual.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::{Finished, Running, command};

/// Defines `pyralog`, which passes `pyralog network` to the program under test.
const PRELUDE: &str = r#"launch() { if [ "$1" = network ]; then exec "$PYRALOG_NETWORK" "${@:2}"; fi; exec "$PYRALOG" "$@"; }
pyralog() { (launch "$@"); }"#;

/// A Bash session in an empty directory.
#[derive(Debug)]
pub struct Shell {
    /// The working directory and the home directory.
    directory: TempDir,
    variables: Vec<(String, String)>,
}

impl Shell {
    /// Creates a session. `program` is the path of `pyralog-network`, and `server` is the address that commands use.
    #[must_use]
    pub fn new(program: &str, server: &str) -> Self {
        let mut shell = Self { directory: tempfile::tempdir().unwrap(), variables: Vec::new() };
        shell.set("PYRALOG_NETWORK", program);
        shell.set("PYRALOG__CLIENT__SERVERS", server);
        shell.set("PATH", &std::env::var("PATH").unwrap());
        shell
    }

    /// Sets an environment variable for later commands.
    pub fn set(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Returns the working directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Runs a script until its first failure.
    #[must_use]
    pub fn run(&self, script: &str) -> Finished {
        Finished::of(&mut self.bash(script), "")
    }

    /// Starts one `pyralog` command in the background.
    #[must_use]
    pub fn start(&self, line: &str) -> Running {
        Running::start(&mut self.bash(&line.replacen("pyralog", "launch", 1)))
    }

    fn bash(&self, script: &str) -> Command {
        let mut bash =
            command("bash", &["-euo", "pipefail", "-c", &format!("{PRELUDE}\n{script}")]);
        bash.current_dir(self.directory()).env("HOME", self.directory());
        bash.envs(self.variables.iter().cloned());
        bash
    }
}

/// Returns the code blocks of a Markdown page that are in `language`. The page must have exactly `N`.
#[must_use]
pub fn code_blocks<'a, const N: usize>(page: &'a str, language: &str) -> [&'a str; N] {
    let blocks = page.split("```").skip(1).step_by(2).filter_map(|it| it.strip_prefix(language));
    blocks.map(str::trim).collect::<Vec<_>>().try_into().unwrap()
}
