//! Connecting to a server, and what its errors mean for the exit code and for the user.

use std::io;
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{ClientConfig, ClientError, ErrorCode, Security, Tls};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::args::{ClientArgs, DurabilityArg};
use crate::credentials::Credentials;
use crate::exit::{Failure, Status};
use crate::output::Output;
use crate::quantity::{duration_exact, parse_duration};
use crate::session::Session;
use crate::settings::{ClientTls, Settings};
use crate::stopwatch::{Stopwatch, pause};

/// After this time a command says that it waits for a server. A server that was started in the line before is ready sooner, and a
/// user who mistyped the address learns of it.
const SILENT_WAIT: Duration = Duration::from_secs(1);

/// Time between two attempts to connect to a server that does not listen yet: too short for the user to notice.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);

/// The extra time in which a request that has timed out can report its own, more specific error.
const TIMEOUT_GRACE: Duration = Duration::from_secs(1);

/// A connection and the settings it was made with.
#[derive(Debug)]
pub(crate) struct Connected {
    /// The client.
    pub(crate) client: Client,
    /// The settings of this run.
    pub(crate) settings: Settings,
    /// Where it was looked for servers.
    pub(crate) servers: Vec<String>,
    /// How the client was made.
    pub(crate) config: ClientConfig,
    /// How it has said who it is.
    pub(crate) security: Security,
}

/// Connects to the server that the flags or settings name. If it does not listen yet, waits as long as `--timeout` says, so that a
/// script can start it in the line before.
///
/// # Errors
/// If the flags or settings are wrong (exit code 2) or no server answers (3).
pub(crate) fn connect(session: &Session, args: &ClientArgs) -> Result<Connected, Failure> {
    let credentials = Credentials::find(&servers(&session.settings()?, args)?)?;
    connect_as(session, args, credentials.as_ref())
}

/// The servers that the flags or settings name.
pub(crate) fn servers(settings: &Settings, args: &ClientArgs) -> Result<Vec<String>, Failure> {
    let servers = if args.server.is_empty() { &settings.servers } else { &args.server };
    servers.iter().try_for_each(|server| check_address(server)).map(|()| servers.clone())
}

/// As [`connect`], with these credentials and no others.
pub(crate) fn connect_as(
    session: &Session,
    args: &ClientArgs,
    credentials: Option<&Credentials>,
) -> Result<Connected, Failure> {
    let settings = session.settings()?;
    let timeout = match &args.timeout {
        Some(text) => parse_duration(text)
            .map_err(|error| Failure::usage(format!("--timeout {text}: {error}")))?,
        None => settings.timeout,
    };
    if timeout.is_zero() {
        return Err(Failure::usage("--timeout 0: a server needs time to answer; 1s is short"));
    }
    if session.is_brief && args.timeout.is_some() {
        exit_after(timeout, session.output);
    }
    let servers = servers(&settings, args)?;
    let mut security = encryption(&settings.tls, args).map_err(|error| explain(&error))?;
    if let Some(Credentials { user, password }) = credentials {
        security = security.with_password(user, password);
    }
    let config = ClientConfig {
        name: concat!("pyralog/", env!("CARGO_PKG_VERSION")).to_owned(),
        connect_timeout: timeout,
        request_timeout: timeout,
        ..ClientConfig::default()
    };
    show_warnings(session.output);
    let client = await_server(session.output, &servers, &config, &security)?.with_bounded_reads();
    Ok(Connected { client, settings, servers, config, security })
}

/// Ends the process with exit code 3 if the command is still running after `timeout`.
fn exit_after(timeout: Duration, output: Output) {
    std::thread::spawn(move || {
        pause(timeout + TIMEOUT_GRACE);
        let text = format!(
            "the command did not finish within {}; a change may still take effect",
            duration_exact(timeout)
        );
        output.failure(&Failure::new(Status::Unavailable, text).hint("try a longer --timeout"));
        std::process::exit(Status::Unavailable as i32);
    });
}

/// TLS as the flags and settings want it, or plain text.
fn encryption(settings: &ClientTls, args: &ClientArgs) -> Result<Security, ClientError> {
    let shown = match (&settings.certificate, &settings.key) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => {
            let problem = "set both client.certificate and client.key, or neither".to_owned();
            return Err(ClientError::Config { setting: "client.key", problem });
        }
    };
    let mut tls = match args.ca.as_ref().or(settings.ca.as_ref()) {
        Some(ca) => Tls::trusting(ca)?,
        None if settings.is_on || shown.is_some() => Tls::trusting_system()?,
        None => return Ok(Security::default()),
    };
    if let Some((certificate, key)) = shown {
        tls = tls.with_certificate(certificate, key)?;
    }
    Ok(Security::default().with_tls(tls))
}

fn await_server(
    output: Output,
    servers: &[String],
    config: &ClientConfig,
    security: &Security,
) -> Result<Client, Failure> {
    let waiting = Stopwatch::start();
    let mut has_told = output.json();
    loop {
        let error = match Client::connect_with(servers.to_vec(), config.clone(), security.clone()) {
            Ok(client) => return Ok(client),
            Err(error) => error,
        };
        if !may_come(&error) || waiting.elapsed() + ATTEMPT_PAUSE >= config.connect_timeout {
            return Err(explain(&error));
        }
        if !has_told && waiting.elapsed() >= SILENT_WAIT {
            has_told = true;
            let (most, servers) = (duration_exact(config.connect_timeout), servers.join(", "));
            output.note(&format!("waiting up to {most} for a server at {servers} (--timeout)"));
        }
        pause(ATTEMPT_PAUSE);
    }
}

/// Whether a server that is starting or stopping causes this error.
fn may_come(error: &ClientError) -> bool {
    match error {
        ClientError::Connect { source, .. } => source.kind() == io::ErrorKind::ConnectionRefused,
        // That kind is a refusal in the TLS handshake.
        ClientError::Disconnected { source, .. } => source.kind() != io::ErrorKind::InvalidData,
        error => error.reply().is_some_and(|reply| reply.is(ErrorCode::ShuttingDown)),
    }
}

/// Prints the warnings of the client's connections, such as a detour around a firewall.
fn show_warnings(output: Output) {
    if output.json() {
        return;
    }
    let shown = tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .with_ansi(false)
        .with_level(false)
        .with_target(false)
        .without_time()
        .log_internal_errors(false)
        .finish()
        .with(Targets::new().with_target("pyralog_client::hub", Level::WARN));
    // Err: an earlier connection of this command has done it.
    shown.try_init().ok();
}

/// The failure of a command that a client error ended: exit code, message and what to do.
pub(crate) fn explain(error: &ClientError) -> Failure {
    let message = error.to_string();
    let status = match error {
        ClientError::Config { .. } | ClientError::Name(_) | ClientError::NotVerifiable { .. } => {
            Status::Usage
        }
        ClientError::Server(reply) if reply.is(ErrorCode::InvalidConfig) => Status::Usage,
        ClientError::Unverified { .. } => Status::VerificationFailed,
        _ if error.is_unavailable() => Status::Unavailable,
        _ => Status::Failure,
    };
    let failure = Failure::new(status, message);
    match cause_of(error) {
        // Errors of TLS say what to do.
        ClientError::Connect { source, .. } if source.kind() == io::ErrorKind::InvalidData => failure,
        ClientError::Connect { source, .. } => failure.hint(match source.kind() {
            io::ErrorKind::ConnectionRefused => {
                "start a server with `pyralog serve`, or name another one with --server HOST:PORT"
            }
            _ => "check the address that --server, or the setting client.servers, names",
        }),
        ClientError::UnknownLog { name } => failure.hint(format!(
            "`pyralog log list` shows what is there; `pyralog log create {name}` makes it"
        )),
        ClientError::LogReplaced { .. } => {
            failure.hint("run the command again: it opens the log that has the name now")
        }
        ClientError::OutOfRange { .. } => {
            failure.hint("--from earliest starts at the oldest record")
        }
        ClientError::Unverified { .. } => failure.hint(
            "nothing of these records was written if every batch is verified; docs/concepts/proofs.md says what it means, \
             `pyralog audit` finds out more, and the server's data is evidence: keep a copy",
        ),
        ClientError::Timeout { .. } => failure.hint("--timeout 30s waits longer"),
        ClientError::NoIds { .. } => {
            failure.hint("name all obelisk nodes with --server A:7400,B:7400: any of them will do")
        }
        ClientError::SlotConflict { .. } => {
            failure.hint("ids.slots of the servers of a cluster must be disjoint")
        }
        ClientError::MixedClusters { .. } => {
            failure.hint("servers of one cluster have the same server.cluster_id")
        }
        error => match error.reply().and_then(|reply| advice(reply.code()?)) {
            Some(hint) => failure.hint(hint),
            None => failure,
        },
    }
}

/// The cause of a failed batch or lease: the hint is about that.
fn cause_of(error: &ClientError) -> &ClientError {
    match error {
        ClientError::Undelivered { first, .. } => cause_of(first),
        ClientError::NumbersLost { source, .. } => cause_of(source),
        ClientError::NoIds { last: Some(last), .. } if !last.is_unavailable() => cause_of(last),
        error => error,
    }
}

/// What to do about a refusal that says nothing about how commands are called.
fn advice(code: ErrorCode) -> Option<&'static str> {
    match code {
        ErrorCode::NoSpace => Some(
            "`pyralog log truncate`, `log delete` and `log alter --retention-size` work on a full disk",
        ),
        ErrorCode::LoginRequired => Some(
            "run `pyralog login NAME`, or set PYRALOG_TOKEN, or PYRALOG_USER and PYRALOG_PASSWORD",
        ),
        ErrorCode::LoginFailed => Some(
            "`pyralog login NAME` saves another password; on the server's machine `pyralog user recover NAME` sets one",
        ),
        ErrorCode::TlsRequired => Some(
            "add --ca FILE, with a copy of the authority that `pyralog tls show` names on the server",
        ),
        ErrorCode::ShuttingDown => Some("run the command again when the server is back"),
        ErrorCode::UnknownCounter => Some(
            "`pyralog obelisk list` shows what is there; a counter lives on the server that it was \
             created on",
        ),
        ErrorCode::WrongRole => {
            Some("`pyralog serve --role all` does both; --server HOST:PORT names another server")
        }
        _ => None,
    }
}

/// `host:port`, so that a mistake is usage and not an unavailable server.
pub(crate) fn check_address(server: &str) -> Result<(), Failure> {
    let valid = server
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if let Some((_, address)) = server.split_once("://") {
        let address = address.trim_end_matches('/');
        return Err(Failure::usage(format!(
            "server {server:?}: write {address:?}, without a scheme"
        )));
    }
    if valid {
        return Ok(());
    }
    Err(Failure::usage(format!("server {server:?}: expected host:port, such as 127.0.0.1:7400")))
}

impl From<DurabilityArg> for pyralog_client::Durability {
    fn from(level: DurabilityArg) -> Self {
        match level {
            DurabilityArg::Synced => Self::Synced,
            DurabilityArg::Written => Self::Written,
            DurabilityArg::Memory => Self::Memory,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pyralog_client::ErrorReply;

    use super::*;

    fn refused(code: ErrorCode) -> ClientError {
        ClientError::Server(ErrorReply::new(code, "words of the server"))
    }

    fn unreachable(kind: io::ErrorKind) -> ClientError {
        ClientError::Connect { address: "a:1".to_owned(), source: Arc::new(kind.into()) }
    }

    #[test]
    fn the_exit_code_follows_the_cause_wherever_it_was_met() {
        let wrapped = |error: ClientError| {
            let source = Box::new(error.clone());
            let after = Duration::from_secs(1);
            [
                error.clone(),
                ClientError::Undelivered { records: 2, first: Box::new(error.clone()) },
                ClientError::NoIds { after, last: Some(Box::new(error)) },
                ClientError::NumbersLost { counter: "c".to_owned(), at_most: 1, source },
            ]
        };
        for (error, status, hint) in [
            (refused(ErrorCode::NoSpace), Status::Failure, "full disk"),
            (refused(ErrorCode::WrongRole), Status::Failure, "--role all"),
            (refused(ErrorCode::ShuttingDown), Status::Unavailable, ""),
            (unreachable(io::ErrorKind::ConnectionRefused), Status::Unavailable, ""),
        ] {
            for error in wrapped(error) {
                let failure = explain(&error);
                assert_eq!(failure.status(), status, "{error:?}");
                assert!(failure.advice().unwrap_or_default().contains(hint), "{failure:?}");
            }
        }
    }

    #[test]
    fn only_a_server_that_may_come_is_awaited() {
        assert!(may_come(&unreachable(io::ErrorKind::ConnectionRefused)));
        assert!(may_come(&refused(ErrorCode::ShuttingDown)));
        for other in [unreachable(io::ErrorKind::TimedOut), refused(ErrorCode::UnsupportedVersion)]
        {
            assert!(!may_come(&other), "{other:?}");
        }
    }

    #[test]
    fn an_address_needs_a_host_and_a_port() {
        for good in ["localhost:7400", "10.0.0.7:1", "[::1]:7400"] {
            assert_eq!(check_address(good), Ok(()), "{good}");
        }
        for bad in ["", "localhost", ":7400", "host:port", "host:70000", "http://localhost:7400"] {
            let failure = check_address(bad).unwrap_err();
            assert_eq!(failure.status(), Status::Usage, "{bad}");
        }
    }
}
