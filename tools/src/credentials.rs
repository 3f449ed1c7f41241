//! Finds, saves and prompts for user names and passwords.
//!
//! No flag or setting accepts a secret, so secrets never appear in process listings or in `config show`.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::path::PathBuf;
use std::{env, fmt, fs};

use pyralog_formats::text::str_without_bom;
use pyralog_runtime::file::blocking;
use pyralog_runtime::rng;
use pyralog_text::exit::Failure;
use pyralog_wire::limits::PASSWORD_BYTES_MAX;
use pyralog_wire::name;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde::{Deserialize, Serialize};

use crate::limits::{CONFIG_FILE_BYTES_MAX, PASSWORD_BYTES_MIN};

/// A user name and password.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Credentials {
    pub(crate) user: String,
    pub(crate) password: String,
}

/// The content of the logins file: credentials keyed by server address.
type SavedLogins = BTreeMap<String, Credentials>;

impl Credentials {
    /// Returns the credentials from the environment, or else the saved credentials for one of `servers`.
    ///
    /// # Errors
    /// Fails if the environment variables are invalid or conflict, or the logins file cannot be read.
    pub(crate) fn find(servers: &[String]) -> Result<Option<Self>, Failure> {
        let variable = |name| env::var(name).ok().filter(|text| !text.is_empty());
        match ["PYRALOG_TOKEN", "PYRALOG_USER", "PYRALOG_PASSWORD"].map(variable) {
            [Some(token), None, None] => {
                let wrong = "PYRALOG_TOKEN is not a valid token: expected USER+LABEL~SECRET, as printed \
                     by `pyralog token add`";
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

    /// Returns the user name that is saved for one of `servers`.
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

/// Saves the credentials for `servers`, or deletes them if `kept` is `None`. Returns the path of the logins file, which
/// only its owner can read.
///
/// # Errors
/// Fails if there is no home directory or the file cannot be written.
pub(crate) fn save(servers: &[String], kept: Option<&Credentials>) -> Result<PathBuf, Failure> {
    let no_home = "cannot save the login because HOME is not set: set PYRALOG_USER and PYRALOG_PASSWORD \
         instead";
    let path = path().ok_or(Failure::failed(no_home))?;
    let mut saved = read()?;
    saved.retain(|server, _| !servers.contains(server));
    saved.extend(kept.iter().flat_map(|it| servers.iter().map(|to| (to.clone(), (*it).clone()))));
    let written = (|| {
        let folder = path.parent().unwrap_or(&path);
        blocking::create_dir_all(folder)?;
        // A temporary file is created with owner-only permissions, so the password is never exposed.
        let file = tempfile::NamedTempFile::new_in(folder)?;
        serde_json::to_writer_pretty(&file, &saved)?;
        file.as_file().sync_all()?;
        file.persist(&path).map_err(io::Error::from)
    })();
    written
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
    Ok(path)
}

/// Generates a password from 128 random bits.
pub(crate) fn generate_password() -> String {
    format!("{:016x}{:016x}", rng::entropy_u64(), rng::entropy_u64())
}

/// Reads a password from the first line of standard input. On a terminal, prompts for it with echo disabled.
///
/// # Errors
/// Fails if the password is empty, too long, or not UTF-8 text.
pub(crate) fn read_password() -> Result<String, Failure> {
    let stdin = io::stdin();
    let terminal = stdin.is_terminal().then(|| tcgetattr(&stdin).ok()).flatten();
    let set = |mode| tcsetattr(&stdin, OptionalActions::Now, &mode).ok(); // On failure, the password is echoed.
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
    let password = str_without_bom(line).trim_end_matches(['\r', '\n']);
    if (1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Ok(password.to_owned());
    }
    Err(Failure::usage(format!(
        "expected a line of 1 to {PASSWORD_BYTES_MAX} bytes with the password"
    )))
}

/// Reads a new password like [`read_password`], and enforces the minimum length.
pub(crate) fn read_new_password() -> Result<String, Failure> {
    let password = read_password()?;
    if password.len() >= PASSWORD_BYTES_MIN {
        return Ok(password);
    }
    Err(Failure::usage(format!("a password must have at least {PASSWORD_BYTES_MIN} bytes"))
        .hint("omit --password-stdin to generate a strong password"))
}

fn path() -> Option<PathBuf> {
    let variable = |name| env::var_os(name).filter(|text| !text.is_empty()).map(PathBuf::from);
    let config = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    Some(config?.join("pyralog").join("logins"))
}

fn read() -> Result<SavedLogins, Failure> {
    // An inaccessible home directory is treated as having no saved logins.
    let Some(path) = path().filter(|path| fs::metadata(path).is_ok()) else {
        return Ok(SavedLogins::new());
    };
    let failed = |problem: String| {
        Failure::usage(format!("cannot read the logins in {}: {problem}", path.display()))
            .hint("delete the file, and run `pyralog login` again")
    };
    let most = usize::try_from(CONFIG_FILE_BYTES_MAX).unwrap_or(usize::MAX);
    let bytes = blocking::read_start(&path, most).map_err(|error| failed(error.to_string()))?;
    // The parser's message is omitted, because it may quote a password.
    serde_json::from_slice(&bytes)
        .map_err(|error| failed(format!("line {} is malformed", error.line())))
}
