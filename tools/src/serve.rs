//! `pyralog serve`: starts the server, prints its addresses, and stops it on a signal.

mod connect_hints;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use pyralog_formats::quantity::bytes_human;
use pyralog_seq::pharaoh::Role;
use pyralog_shard::{DataConfig, DataDirError, Server, ServerConfig, StartError};
use pyralog_text::exit::{Failure, Status};
use serde_json::{Value, json};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::args::ServeArgs;
use crate::output::{Output, TextStyle};
use crate::session::Session;
use crate::settings::Settings;

/// Runs the server until it is asked to stop.
///
/// # Errors
/// Fails if the settings are invalid (exit code 2), or if the server cannot start or stops unexpectedly (exit code 1).
pub(crate) fn run(mut session: Session, args: ServeArgs) -> Result<(), Failure> {
    pyralog_runtime::install_file_size_signal_handler();
    session.flag("data-dir", "server.data_dir", args.data_dir);
    session.flag("listen", "server.listen", args.listen);
    session.flag("http", "http.listen", args.http);
    session.flag("kafka", "kafka.listen", args.kafka);
    session.flag("redis", "redis.listen", args.redis);
    session.flag("insecure", "server.insecure", args.insecure.then(|| "true".to_owned()));
    session.flag("shards", "server.shards", args.shards);
    session.flag("memory-only", "server.memory_only", args.memory_only.then(|| "true".to_owned()));
    session.flag("max-memory", "server.max_memory", args.max_memory);
    session.flag("evict", "redis.evict", args.evict);
    session.flag("role", "server.role", args.role);
    session.flag("name", "server.node_name", args.name);
    session.flag("log-level", "observability.log_level", args.log_level);
    session.flag("log-format", "observability.log_format", args.log_format);
    let settings = session.settings()?;
    let output = session.output;
    start_logging(&settings, output)?;
    for finding in crate::settings::check(&settings, crate::host::facts()) {
        tracing::warn!("{}", finding.message);
    }

    // Register the signals before the server starts, so that a signal during startup is not lost.
    let signals = Signals::new([SIGINT, SIGTERM])
        .map_err(|error| Failure::failed(format!("cannot handle signals: {error}")))?;
    let server = Server::start(settings.server.clone()).map_err(|error| explain(&error))?;
    let has_certificate = server.certificates().current().is_some();
    if let Some(warning) = settings.server.exposure_warning(server.had_accounts(), has_certificate)
    {
        tracing::warn!("{warning}");
    }
    let announced = announce(output, &settings.server, &server, args.ready_file.as_deref());
    if let Err(failure) = announced {
        // Stop the server. Report the error from announcing readiness, and ignore any shutdown error.
        server.shutdown().ok();
        return Err(failure);
    }
    stop_on_signal(output, signals, &server)?;
    server.join().map_err(|error| Failure::failed(error.to_string()))?;
    if !output.json() {
        output.note("stopped; all acknowledged writes are safe");
    }
    Ok(())
}

/// Sends structured logs to standard error, so that standard output carries only the addresses.
fn start_logging(settings: &Settings, output: Output) -> Result<(), Failure> {
    let level: LevelFilter =
        settings.log_level.parse().expect("the setting accepts only valid log levels");
    // Drop log lines that cannot be written. By default, `tracing_subscriber` would report the failure on standard
    // error, and that write would panic.
    let builder = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(io::stderr)
        .log_internal_errors(false);
    // The Raft library logs every step at `info`, which is too verbose. The server logs the relevant events itself.
    let of_library =
        if level == LevelFilter::TRACE { level } else { level.min(LevelFilter::ERROR) };
    let shown = Targets::new().with_default(level).with_target("openraft", of_library);
    let started = if settings.log_format == "json" {
        builder.json().finish().with(shown).try_init()
    } else {
        builder.with_ansi(output.stderr_color()).with_target(false).finish().with(shown).try_init()
    };
    started.map_err(|error| Failure::failed(format!("cannot start logging: {error}")))
}

/// Converts a startup error to a `Failure`, with a hint on how to fix it.
fn explain(error: &StartError) -> Failure {
    let message = format!("cannot start: {error}");
    match error {
        StartError::Config(_) => Failure::usage(message),
        StartError::Listen { .. } => Failure::failed(message).hint(
            "stop the process that listens there, or use --listen 127.0.0.1:0 to select free \
                 ports",
        ),
        StartError::Http(_) => Failure::failed(message).hint(
            "use --http off to run without metrics, or --http 127.0.0.1:0 to select a free \
                 port",
        ),
        StartError::DataDir(DataDirError::WrongCluster { .. }) => Failure::failed(message)
            .hint("server.cluster_id sets the expected cluster; 0 accepts the stored cluster id"),
        StartError::DataDir(DataDirError::WrongNode { .. }) => Failure::failed(message)
            .hint("server.node_id sets the expected node; 0 accepts the stored node id"),
        StartError::Tls(_) => Failure::failed(message).hint(
            "correct the tls.* settings, or remove them and run `pyralog tls init` to write \
                 new files",
        ),
        StartError::Runtime(_) => Failure::failed(message)
            .hint("`pyralog doctor` checks the kernel, io_uring and resource limits"),
        _ => Failure::failed(message),
    }
}

/// Announces that the server is ready and prints its addresses, as text or JSON. Also writes the ready file, if one was
/// requested.
fn announce(
    output: Output,
    config: &ServerConfig,
    server: &Server,
    ready_file: Option<&Path>,
) -> Result<(), Failure> {
    let ready = ready_json(config, server);
    if let Some(path) = ready_file {
        write_ready(path, &ready)?;
    }
    if output.json() {
        return output.line(&ready.to_string());
    }
    let addresses = server.addresses();
    let strong = |text: &str| output.paint(TextStyle::Strong, text);
    let faint = |text: &str| output.paint(TextStyle::Faint, text);
    output.line(&format!(
        "{} {}  node {} ({})",
        strong("pyralog"),
        env!("CARGO_PKG_VERSION"),
        config.node_name,
        server.node_id()
    ))?;
    output.line(&format!("{}     {}", faint("data"), data_line(config)))?;
    let shards = format!("{} {}", addresses.shards.len(), plural(addresses.shards.len()));
    output.line(&format!("{}   {shards}", faint("shards")))?;
    output.line(&format!("{}     {}", faint("role"), role_line(config.role, server)))?;
    output.line(&format!("{} {}", faint("promises"), durability_guarantee_line(config)))?;
    for line in server.recovery() {
        output.line(&format!("{} {line}", output.paint(TextStyle::Caution, "recovery")))?;
    }
    output.line(&format!("{}     Ctrl-C or SIGTERM; repeat to stop immediately", faint("stop")))?;
    let ports: Vec<String> = addresses.shards.iter().map(ToString::to_string).collect();
    output.line(&format!("listening native {}", addresses.listen))?;
    output.line(&format!("listening shards {}", ports.join(" ")))?;
    if let Some(nodes) = addresses.nodes {
        output.line(&format!("listening nodes {nodes}"))?;
    }
    if let Some(http) = addresses.http {
        output.line(&format!("listening http http://{http}/metrics"))?;
        output.line(&records_line(config, server, http))?;
    }
    for line in protocol_lines(config, server) {
        output.line(&line)?;
    }
    for line in connect_hints::lines(config, server) {
        output.line(&line)?;
    }
    output.line("ready")
}

/// Returns the lines that show the addresses for Kafka and Redis clients.
fn protocol_lines(config: &ServerConfig, server: &Server) -> Vec<String> {
    let line = |name: &str, address: Option<SocketAddr>| {
        let Some(address) = address else {
            return format!(
                "not listening {name}: the port is in use; --{name} 127.0.0.1:0 selects a free \
                 port"
            );
        };
        let open = match (address.ip().is_loopback() || server.had_accounts(), config.insecure) {
            (true, _) => "",
            (false, true) => ", open to anyone who can reach it",
            (false, false) => ", closed until you run `pyralog user add`",
        };
        format!("listening {name} {address}{open}")
    };
    let (addresses, mut lines) = (server.addresses(), Vec::new());
    // An obelisk node of a cluster does not open these ports.
    if config.role == Role::Obelisk && addresses.kafka.or(addresses.redis).is_none() {
        return lines;
    }
    if let Some(kafka) = &config.kafka {
        lines.push(line("kafka", addresses.kafka));
        let told = kafka.describe_advertised(config.shards);
        lines.extend(addresses.kafka.map(|_| format!("Kafka clients are directed to {told}")));
    }
    lines.extend(config.redis.map(|_| line("redis", addresses.redis)));
    lines
}

/// Returns the line that shows who can read and write records over HTTP.
fn records_line(config: &ServerConfig, server: &Server, http: SocketAddr) -> String {
    let is_open = serves_records(config, server);
    match (http.ip().is_loopback() || (is_open && server.had_accounts()), is_open) {
        (true, _) => format!("listening records http://{http}/logs"),
        (false, true) => format!(
            "listening records http://{http}/logs, open to anyone who can reach it: there are no accounts"
        ),
        (false, false) => {
            "other hosts cannot access records over HTTP; to allow it, set up accounts and TLS, or use --insecure".to_owned()
        }
    }
}

fn serves_records(config: &ServerConfig, server: &Server) -> bool {
    let is_guarded = server.had_accounts() && server.certificates().current().is_some();
    config.http_config().is_some_and(|http| http.serves_records() || is_guarded)
}

/// Returns the line that shows the node's role, cluster and id slots.
fn role_line(role: Role, server: &Server) -> String {
    let (cluster, slots) = (server.cluster_id(), server.slots());
    let work = match role {
        Role::All => "stores records, issues ids and counters",
        Role::Pyramid => "stores records",
        Role::Obelisk => "issues ids and counters, stores no records",
    };
    format!("{role}: {work}; cluster {cluster}, slots {slots}")
}

/// Describes the guarantee that an acknowledgement from this server gives.
fn durability_guarantee_line(config: &ServerConfig) -> &'static str {
    match (&config.data, config.role) {
        (DataConfig::MemoryOnly { .. }, _) => "memory: all data is lost when this process exits",
        (DataConfig::Dir(_), Role::Obelisk) => {
            "ids are never issued twice; whether counter values can repeat depends on the \
             counter's mode"
        }
        (DataConfig::Dir(_), _) => {
            "synced unless a log sets another durability: an acknowledged record survives power \
             loss"
        }
    }
}

fn plural(shards: usize) -> &'static str {
    if shards == 1 { "executor" } else { "executors" }
}

fn data_line(config: &ServerConfig) -> String {
    match &config.data {
        DataConfig::Dir(path) => absolute(path).display().to_string(),
        DataConfig::MemoryOnly { max_memory } => {
            format!("in memory, at most {} of records and keys", bytes_human(*max_memory))
        }
    }
}

/// Returns the absolute form of `path`, or `path` unchanged if the current directory no longer exists.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn ready_json(config: &ServerConfig, server: &Server) -> Value {
    let addresses = server.addresses();
    let shards: Vec<String> = addresses.shards.iter().map(ToString::to_string).collect();
    let data_dir = match &config.data {
        DataConfig::Dir(path) => Some(absolute(path).display().to_string()),
        DataConfig::MemoryOnly { .. } => None,
    };
    json!({
        "event": "listening",
        "version": env!("CARGO_PKG_VERSION"),
        "pid": std::process::id(),
        "node": server.node_id(),
        "cluster": server.cluster_id(),
        "role": config.role.to_string(),
        "slots": server.slots().to_string(),
        "listen": addresses.listen.to_string(),
        "shards": shards,
        "nodes": addresses.nodes.map(|nodes| nodes.to_string()),
        "http": addresses.http.map(|http| http.to_string()),
        "redis": addresses.redis.map(|redis| redis.to_string()),
        "kafka": addresses.kafka.map(|kafka| kafka.to_string()),
        "http_records": serves_records(config, server),
        "data_dir": data_dir,
        "recovery": server.recovery(),
    })
}

/// Writes the ready file under a temporary name and renames it, so that a waiting process never reads a partial file.
fn write_ready(path: &Path, ready: &Value) -> Result<(), Failure> {
    let mut beside = path.as_os_str().to_owned();
    beside.push(".tmp");
    std::fs::write(&beside, format!("{ready}\n"))
        .and_then(|()| std::fs::rename(&beside, path))
        .map_err(|error| {
            Failure::failed(format!("cannot write the ready file {}: {error}", path.display()))
        })
}

/// Handles SIGINT and SIGTERM. The first signal starts a graceful shutdown, and the second terminates the process.
fn stop_on_signal(output: Output, mut signals: Signals, server: &Server) -> Result<(), Failure> {
    let stopper = server.stopper();
    let watch = move || {
        for (count, signal) in signals.forever().enumerate() {
            let name = if signal == SIGINT { "Ctrl-C" } else { "SIGTERM" };
            if count == 0 {
                output.note(&format!(
                    "{name}: finishing accepted requests and shutting down; repeat to stop \
                     immediately"
                ));
                stopper.stop();
            } else {
                output.note("stopped immediately; the next start recovers from disk");
                std::process::exit(Status::Failure as i32);
            }
        }
    };
    std::thread::Builder::new()
        .name("signals".to_owned())
        .spawn(watch)
        .map(drop)
        .map_err(|error| Failure::failed(format!("cannot handle signals: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ready_file_is_whole_or_absent() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ready.json");
        write_ready(&path, &json!({ "listen": "127.0.0.1:1" })).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "{\"listen\":\"127.0.0.1:1\"}\n");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        let missing = write_ready(&dir.path().join("no/ready"), &json!({})).unwrap_err();
        assert!(missing.message().contains("ready file"), "{missing}");
    }
}
