//! Names and passwords: where a command finds them, and how people type them.
//!
//! No flag and no setting takes a secret, so none shows in a list of processes or in `config show`.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::path::PathBuf;
use std::{env, fmt, fs};

use pyralog_runtime::file::blocking;
use pyralog_runtime::rng;
use pyralog_wire::limits::PASSWORD_BYTES_MAX;
use pyralog_wire::name;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde::{Deserialize, Serialize};

use crate::exit::Failure;
use crate::limits::{CONFIG_FILE_BYTES_MAX, PASSWORD_BYTES_MIN};

/// A name and its password.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Credentials {
    pub(crate) user: String,
    pub(crate) password: String,
}

/// The file of logins: credentials by the address of their server.
type Saved = BTreeMap<String, Credentials>;

impl Credentials {
    /// Those of the environment, or else those that were saved for one of these servers.
    ///
    /// # Errors
    /// If the variables do not fit together, or the file cannot be read.
    pub(crate) fn find(servers: &[String]) -> Result<Option<Self>, Failure> {
        let variable = |name| env::var(name).ok().filter(|text| !text.is_empty());
        match ["PYRALOG_TOKEN", "PYRALOG_USER", "PYRALOG_PASSWORD"].map(variable) {
            [Some(token), None, None] => {
                let wrong =
                    "PYRALOG_TOKEN is no token: `pyralog token add` prints USER+LABEL~SECRET";
                let (user, password) = name::split_token(&token).ok_or(Failure::usage(wrong))?;
                Ok(Some(Self { user: user.to_owned(), password: password.to_owned() }))
            }
            [None, Some(user), Some(password)] => Ok(Some(Self { user, password })),
            [None, None, None] => {
                let mut saved = read()?;
                Ok(servers.iter().find_map(|server| saved.remove(server)))
            }
            _ => Err(Failure::usage(
                "set either PYRALOG_TOKEN, or PYRALOG_USER and PYRALOG_PASSWORD",
            )),
        }
    }

    /// The name that was saved for one of these servers.
    pub(crate) fn saved_user(servers: &[String]) -> Result<Option<String>, Failure> {
        let mut saved = read()?;
        Ok(servers.iter().find_map(|server| saved.remove(server)).map(|found| found.user))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Keeps credentials for these servers, or forgets theirs. Returns the file, which only its owner may read.
///
/// # Errors
/// If there is no home, or the file cannot be written.
pub(crate) fn save(servers: &[String], kept: Option<&Credentials>) -> Result<PathBuf, Failure> {
    let no_home = "HOME is not set, so no login is saved: set PYRALOG_USER and PYRALOG_PASSWORD";
    let path = path().ok_or(Failure::failed(no_home))?;
    let mut saved = read()?;
    saved.retain(|server, _| !servers.contains(server));
    saved.extend(kept.iter().flat_map(|it| servers.iter().map(|to| (to.clone(), (*it).clone()))));
    let written = (|| {
        let folder = path.parent().unwrap_or(&path);
        blocking::create_dir_all(folder)?;
        // A temporary file is private from the start.
        let file = tempfile::NamedTempFile::new_in(folder)?;
        serde_json::to_writer_pretty(&file, &saved)?;
        file.as_file().sync_all()?;
        file.persist(&path).map_err(io::Error::from)
    })();
    written
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
    Ok(path)
}

/// A password of 128 random bits.
pub(crate) fn draw_password() -> String {
    format!("{:016x}{:016x}", rng::entropy_u64(), rng::entropy_u64())
}

/// The first line of standard input. A terminal is asked for it, and does not show it.
///
/// # Errors
/// If it is too short or too long, or no text.
pub(crate) fn read_password() -> Result<String, Failure> {
    let stdin = io::stdin();
    let terminal = stdin.is_terminal().then(|| tcgetattr(&stdin).ok()).flatten();
    let set = |mode| tcsetattr(&stdin, OptionalActions::Now, &mode).ok(); // Err: it is shown then
    if let Some(mut hidden) = terminal.clone() {
        hidden.local_modes = (hidden.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
        set(hidden);
        eprint!("password: ");
    }
    let mut line = Vec::new();
    let read = stdin.lock().take(PASSWORD_BYTES_MAX as u64 + 8).read_until(b'\n', &mut line);
    terminal.and_then(set);
    read.map_err(|error| Failure::failed(format!("cannot read the password: {error}")))?;
    let line = str::from_utf8(&line).ok().filter(|line| !line.contains('\0'));
    let line = line.ok_or(Failure::usage("the password is not UTF-8: save it in that encoding"))?;
    let password = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if (1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Ok(password.to_owned());
    }
    Err(Failure::usage(format!(
        "expected a line of 1 to {PASSWORD_BYTES_MAX} bytes with the password"
    )))
}

/// As [`read_password`], for one that is to be set.
pub(crate) fn read_new_password() -> Result<String, Failure> {
    let password = read_password()?;
    if password.len() >= PASSWORD_BYTES_MIN {
        return Ok(password);
    }
    Err(Failure::usage(format!("a password has at least {PASSWORD_BYTES_MIN} bytes"))
        .hint("without --password-stdin a good one is made"))
}

fn path() -> Option<PathBuf> {
    let variable = |name| env::var_os(name).filter(|text| !text.is_empty()).map(PathBuf::from);
    let config = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    Some(config?.join("pyralog").join("logins"))
}

fn read() -> Result<Saved, Failure> {
    // A home that cannot be looked into has no logins of ours.
    let Some(path) = path().filter(|path| fs::metadata(path).is_ok()) else {
        return Ok(Saved::new());
    };
    let failed = |problem: String| {
        Failure::usage(format!("cannot read the logins in {}: {problem}", path.display()))
            .hint("delete the file, and run `pyralog login` again")
    };
    let most = usize::try_from(CONFIG_FILE_BYTES_MAX).unwrap_or(usize::MAX);
    let bytes = blocking::read_start(&path, most).map_err(|error| failed(error.to_string()))?;
    // Not the parser's words: they may quote a password.
    serde_json::from_slice(&bytes)
        .map_err(|error| failed(format!("line {} is damaged", error.line())))
}
