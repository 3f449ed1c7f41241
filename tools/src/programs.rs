//! `pyralog sql`, `batuta` and `network`: finds the program that implements the command, and replaces this process with it.
//!
//! These programs are separate so that `pyralog` stays small; see `docs/internals/decisions/0018-queries.md`. They receive the
//! settings through the same environment variables that `pyralog` accepts, and parse their own arguments.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use pyralog_formats::quantity::{duration_exact, size_exact};
use pyralog_text::exit::Failure;

use crate::args::{BatutaArgs, ColorWhen, GlobalArgs, NetworkArgs, SqlArgs};
use crate::credentials::Credentials;
use crate::session::Session;
use crate::settings::Settings;

/// Another program of Pyralog.
struct Program {
    name: &'static str,
    /// The hint for a user who lacks the program.
    installation: &'static str,
}

const QUERY: Program = Program {
    name: "pyralog-query",
    installation: "build it with `cargo build --release -p pyralog-query`, which takes 40 to 80 minutes on two cores",
};

const NETWORK: Program = Program {
    name: "pyralog-network",
    installation: "install it with `cargo install --locked --path replication/network`",
};

/// Replaces this process with the query program. Returns only on failure.
///
/// # Errors
/// Fails if the settings are invalid or the query program is not found.
pub(crate) fn sql(session: &Session, global: &GlobalArgs, args: SqlArgs) -> Result<(), Failure> {
    let mut command = with_settings(&QUERY, session, &args.words)?;
    command.args(global.json.then_some("--json"));
    command.args(match global.color {
        ColorWhen::Auto => None,
        ColorWhen::Always => Some("--color=always"),
        ColorWhen::Never => Some("--color=never"),
    });
    Err(replace_process(command.args(args.words)))
}

/// Returns a program with the settings and the saved login in its environment. `words` are its arguments.
fn with_settings(
    program: &Program,
    session: &Session,
    words: &[OsString],
) -> Result<Command, Failure> {
    let settings = session.settings()?;
    let mut command = Command::new(find(program)?);
    command
        .env("PYRALOG__CLIENT__SERVERS", settings.servers.join(","))
        .env("PYRALOG__CLIENT__TIMEOUT", duration_exact(settings.timeout))
        .env("PYRALOG__QUERY__MAX_MEMORY", size_exact(settings.query.memory))
        .env("PYRALOG__QUERY__MAX_TIME", duration_exact(settings.query.time))
        .env("PYRALOG__QUERY__MAX_ROWS", settings.query.rows.to_string())
        .env("PYRALOG__QUERY__MAX_BYTES", size_exact(settings.query.bytes))
        .env("PYRALOG__QUERY__MAX_QUERIES", settings.query.queries.to_string())
        .env("PYRALOG__QUERY__FILE_ROOTS", settings.query.file_roots.join(","))
        .env("PYRALOG__QUERY__ICEBERG_ROOTS", settings.query.iceberg_roots.join(","))
        .env("PYRALOG__QUERY__ICEBERG_SOURCES", settings.query.iceberg_sources.join(","))
        .env("PYRALOG__QUERY__SHARED_CACHE", &settings.query.shared_cache)
        .env("PYRALOG__QUERY__NICE", settings.query.nice.to_string())
        .env("PYRALOG__QUERY__DISTRIBUTE_RECORDS", settings.query.distribute_records.to_string())
        .envs(
            settings.server.advertised.as_ref().map(|name| ("PYRALOG__SERVER__ADVERTISED", name)),
        );
    let (client, server) = (&settings.tls, &settings.server);
    let files = [
        ("PYRALOG__CLIENT__CA", client.ca.as_deref()),
        ("PYRALOG__CLIENT__CERTIFICATE", client.certificate.as_deref()),
        ("PYRALOG__CLIENT__KEY", client.key.as_deref()),
        ("PYRALOG__QUERY__FLOCK_SECRET", settings.query.flock_secret.as_deref()),
        ("PYRALOG__TLS__CERTIFICATE", server.tls.certificate.as_deref()),
        ("PYRALOG__TLS__KEY", server.tls.key.as_deref()),
        ("PYRALOG__SERVER__DATA_DIR", server.data.path()),
    ];
    command.env("PYRALOG__CLIENT__TLS", client.is_enabled.to_string());
    command.envs(files.into_iter().filter_map(|(variable, path)| Some((variable, path?))));
    if let Some(Credentials { user, password }) = Credentials::find(&servers(&settings, words))? {
        command
            .env("PYRALOG_USER", user)
            .env("PYRALOG_PASSWORD", password)
            .env_remove("PYRALOG_TOKEN");
    }
    Ok(command)
}

/// Replaces this process with Batuta's command line in the query program. Returns only on failure.
///
/// # Errors
/// Fails if the settings are invalid or the query program is not found.
pub(crate) fn batuta(session: &Session, args: BatutaArgs) -> Result<(), Failure> {
    Err(replace_process(
        with_settings(&QUERY, session, &args.words)?.arg("--batuta").args(args.words),
    ))
}

/// Replaces this process with the network program. Returns only on failure.
///
/// # Errors
/// Fails if the settings are invalid or the network program is not found.
pub(crate) fn network(session: &Session, args: NetworkArgs) -> Result<(), Failure> {
    let mut command = with_settings(&NETWORK, session, &args.words)?;
    // Its quickstart starts servers.
    command.envs(env::current_exe().map(|path| ("PYRALOG", path)));
    Err(replace_process(command.args(args.words)))
}

fn replace_process(command: &mut Command) -> Failure {
    let error = command.exec();
    Failure::failed(format!("cannot start {}: {error}", command.get_program().display()))
}

/// Returns the servers that a program will connect to, so that it receives their saved login.
fn servers(settings: &Settings, words: &[OsString]) -> Vec<String> {
    let mut words = words.iter().filter_map(|word| word.to_str()).take_while(|word| *word != "--");
    let mut named = Vec::new();
    while let Some(word) = words.next() {
        let list = match word {
            "--server" | "-s" => words.next(),
            _ => word.strip_prefix("--server=").or(word.strip_prefix("-s")),
        };
        named.extend(list.into_iter().flat_map(|list| list.split(',')).map(str::to_owned));
    }
    if named.is_empty() { settings.servers.clone() } else { named }
}

/// Searches for a program in the directory of this executable, then on `PATH`.
fn find(Program { name, installation }: &Program) -> Result<PathBuf, Failure> {
    let beside = env::current_exe().ok().and_then(|path| Some(path.parent()?.to_owned()));
    let path = env::var_os("PATH").unwrap_or_default();
    let folders = beside.into_iter().chain(env::split_paths(&path));
    folders.map(|folder| folder.join(name)).find(|program| program.is_file()).ok_or_else(|| {
        let text =
            format!("the program {name} was not found in the directory of this program or on PATH");
        Failure::failed(text).hint(*installation)
    })
}
