//! Connects to a server, and maps client errors to exit codes and hints.

use std::io;
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{ClientConfig, ClientError, ErrorCode, Security, Tls};
use pyralog_formats::quantity::{duration_exact, parse_duration};
use pyralog_text::exit::{Failure, Status};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::args::{ClientArgs, DurabilityArg};
use crate::credentials::Credentials;
use crate::output::Output;
use crate::session::Session;
use crate::settings::{ClientTls, Settings};
use crate::stopwatch::{Stopwatch, pause};

/// Delay before a command reports that it is waiting for a server. The delay is longer than a server needs to start, so
/// scripts see no notice. It is still short enough that a user who mistyped the address gets feedback.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Backoff between attempts to connect to a server that is not listening yet. It is too short for a user to notice.
const CONNECT_BACKOFF: Duration = Duration::from_millis(50);

/// The time for which the command keeps running after its timeout. This lets a request that has timed out report its
/// own, more specific error.
const TIMEOUT_GRACE: Duration = Duration::from_secs(1);

/// A connected client and the settings that it was created with.
#[derive(Debug)]
pub(crate) struct Connected {
    /// The client.
    pub(crate) client: Client,
    /// The effective settings of this command.
    pub(crate) settings: Settings,
    /// The server addresses given for the connection.
    pub(crate) servers: Vec<String>,
    /// The client's configuration.
    pub(crate) config: ClientConfig,
    /// The client's TLS settings and credentials.
    pub(crate) security: Security,
}

/// Connects to the server specified by the flags or settings. If the server is not listening yet, retries until
/// `--timeout` elapses, so that a script can run a command right after starting the server.
///
/// # Errors
/// Fails with exit code 2 if the flags or settings are invalid, or 3 if no server responds.
pub(crate) fn connect(session: &Session, args: &ClientArgs) -> Result<Connected, Failure> {
    let credentials = Credentials::find(&servers(&session.settings()?, args)?)?;
    connect_as(session, args, credentials.as_ref())
}

/// Returns the validated server addresses from the flags or settings.
pub(crate) fn servers(settings: &Settings, args: &ClientArgs) -> Result<Vec<String>, Failure> {
    let servers = if args.server.is_empty() { &settings.servers } else { &args.server };
    servers.iter().try_for_each(|server| check_address(server)).map(|()| servers.clone())
}

/// Returns the value of `--timeout`, or else of the setting.
pub(crate) fn timeout(settings: &Settings, args: &ClientArgs) -> Result<Duration, Failure> {
    let Some(text) = &args.timeout else { return Ok(settings.timeout) };
    parse_duration(text).map_err(|error| Failure::usage(format!("--timeout {text}: {error}")))
}

/// Connects like [`connect`], but uses only the given credentials.
pub(crate) fn connect_as(
    session: &Session,
    args: &ClientArgs,
    credentials: Option<&Credentials>,
) -> Result<Connected, Failure> {
    let settings = session.settings()?;
    let timeout = timeout(&settings, args)?;
    if timeout.is_zero() {
        return Err(Failure::usage(
            "--timeout 0: the timeout must be greater than zero; even 1s is short",
        ));
    }
    if session.has_overall_timeout && args.timeout.is_some() {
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
        // If the command has started to print, it already has its result and is only waiting for a slow pipe or a
        // pager.
        if crate::output::has_printed() {
            return;
        }
        let text = format!(
            "the command did not finish within {}; a change may still take effect",
            duration_exact(timeout)
        );
        output.failure(&Failure::new(Status::Unavailable, text).hint("try a longer --timeout"));
        std::process::exit(Status::Unavailable as i32);
    });
}

/// Returns the TLS configuration from the flags and settings, or plaintext if they do not enable TLS.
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
        None if settings.is_enabled || shown.is_some() => Tls::trusting_system()?,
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
        if !is_transient_connect_error(&error)
            || waiting.elapsed() + CONNECT_BACKOFF >= config.connect_timeout
        {
            return Err(explain(&error));
        }
        if !has_told && waiting.elapsed() >= WAIT_NOTICE_DELAY {
            has_told = true;
            let (most, servers) = (duration_exact(config.connect_timeout), servers.join(", "));
            output.note(&format!("waiting up to {most} for a server at {servers} (--timeout)"));
        }
        pause(CONNECT_BACKOFF);
    }
}

/// Returns whether a server that is starting or stopping could cause this error.
fn is_transient_connect_error(error: &ClientError) -> bool {
    match error {
        ClientError::Connect { source, .. } => source.kind() == io::ErrorKind::ConnectionRefused,
        // `InvalidData` means that the TLS handshake was rejected.
        ClientError::Disconnected { source, .. } => source.kind() != io::ErrorKind::InvalidData,
        error => error.code() == Some(ErrorCode::ShuttingDown),
    }
}

/// Prints the client's connection warnings. An example is the warning that requests are forwarded because a core's port
/// is unreachable.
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
    // This fails only if an earlier connection of this command has already installed the subscriber.
    shown.try_init().ok();
}

/// Converts a client error into a command failure with an exit code, a message and a hint.
pub(crate) fn explain(error: &ClientError) -> Failure {
    let message = error.to_string();
    let status = match error {
        ClientError::Config { .. } | ClientError::Name(_) | ClientError::NotVerifiable { .. } => {
            Status::Usage
        }
        ClientError::Server(reply) if reply.is(ErrorCode::InvalidConfig) => Status::Usage,
        ClientError::Unverified { .. } => Status::VerificationFailed,
        _ if error.code() == Some(ErrorCode::LeaseLost) => Status::LeaseLost,
        _ if error.is_unavailable() => Status::Unavailable,
        _ => Status::Failure,
    };
    let failure = Failure::new(status, message);
    match cause_of(error) {
        // TLS errors already include a remedy.
        ClientError::Connect { source, .. } if source.kind() == io::ErrorKind::InvalidData => {
            failure
        }
        ClientError::Connect { source, .. } => failure.hint(match source.kind() {
            io::ErrorKind::ConnectionRefused => {
                "start a server with `pyralog serve`, or specify another server with --server \
                 HOST:PORT"
            }
            _ => "check the address in --server or in the setting client.servers",
        }),
        ClientError::UnknownLog { name } => failure.hint(format!(
            "`pyralog log list` lists the existing logs; `pyralog log create {name}` creates this \
             one"
        )),
        ClientError::LogReplaced { .. } => {
            failure.hint("run the command again to use the new log with this name")
        }
        ClientError::OutOfRange { .. } => {
            failure.hint("--from earliest starts at the oldest record")
        }
        ClientError::Unverified { .. } => failure.hint(
            "with --verify every, none of the affected records were output. Run `pyralog audit` \
             for details, and keep a copy of the server's data as evidence; see \
             docs/concepts/proofs.md",
        ),
        ClientError::Timeout { .. } => failure.hint("use --timeout 30s to wait longer"),
        ClientError::NoIds { .. } => failure
            .hint("list all obelisk nodes with --server A:7400,B:7400: any of them can issue ids"),
        ClientError::SlotConflict { .. } => {
            failure.hint("the servers of a cluster must have disjoint ids.slots")
        }
        ClientError::MixedClusters { .. } => {
            failure.hint("all servers of a cluster must have the same server.cluster_id")
        }
        error => match error.reply().and_then(|reply| hint_for_error_code(reply.code()?)) {
            Some(hint) => failure.hint(hint),
            None => failure,
        },
    }
}

/// Returns the underlying cause of a failed batch or lease, which determines the hint.
fn cause_of(error: &ClientError) -> &ClientError {
    match error {
        ClientError::Undelivered { first, .. } => cause_of(first),
        ClientError::NumbersLost { source, .. } => cause_of(source),
        ClientError::NoIds { last: Some(last), .. } if !last.is_unavailable() => cause_of(last),
        error => error,
    }
}

/// Returns a command-line hint for a server error code, because the server's messages do not mention commands.
fn hint_for_error_code(code: ErrorCode) -> Option<&'static str> {
    match code {
        ErrorCode::NoSpace => Some(
            "`pyralog log truncate`, `log delete` and, for a log on disk, `log alter --retention-size` free space",
        ),
        ErrorCode::LoginRequired => Some(
            "run `pyralog login NAME`, or set PYRALOG_TOKEN, or PYRALOG_USER and PYRALOG_PASSWORD",
        ),
        ErrorCode::LoginFailed => Some(
            "save a different password with `pyralog login NAME`, or reset it with `pyralog user \
             recover NAME` on the server's host",
        ),
        ErrorCode::TlsRequired => Some(
            "add --ca FILE with a copy of the CA certificate; `pyralog tls show` on the server prints its path",
        ),
        ErrorCode::ShuttingDown => Some("run the command again when the server is back"),
        ErrorCode::UnknownKind => Some("a server runs an older release: upgrade all nodes first"),
        ErrorCode::UnknownCounter => Some(
            "`pyralog obelisk list` lists the counters; a counter exists only on the server where \
             it was created",
        ),
        ErrorCode::WrongRole => Some(
            "start the server with `pyralog serve --role all` to serve both logs and \
                 counters, or specify another server with --server HOST:PORT",
        ),
        _ => None,
    }
}

/// Checks that `server` has the form `host:port`, so that a typo is reported as a usage error and not as an unavailable
/// server.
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

pyralog_text::convert_variants! {
    DurabilityArg => pyralog_client::Durability: Synced, Written, Memory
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
            (refused(ErrorCode::NoSpace), Status::Failure, "free space"),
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
        assert!(is_transient_connect_error(&unreachable(io::ErrorKind::ConnectionRefused)));
        assert!(is_transient_connect_error(&refused(ErrorCode::ShuttingDown)));
        for other in [unreachable(io::ErrorKind::TimedOut), refused(ErrorCode::UnsupportedVersion)]
        {
            assert!(!is_transient_connect_error(&other), "{other:?}");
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
