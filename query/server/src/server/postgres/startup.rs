//! The start of a connection: TLS negotiation, the protocol version, and authentication.
//!
//! By default the client sends its password, over TLS or loopback. A SCRAM exchange is relayed to the log server instead.

use std::io;
use std::sync::Arc;

use datafusion::sql::sqlparser::ast::ContextModifier;
use pyralog_auth::tls::Certificates;
use pyralog_client::{ErrorCode, ErrorReply};
use pyralog_http::tls::{Peer, Stream};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::fields::Fields;
use super::{Stop, body, error_response, send};
use crate::limits::{CONNECTIONS_MAX, STARTING_CONNECTIONS_MAX, STARTUP_BYTES_MAX};
use crate::output::postgres::message;
use crate::server::Shared;
use crate::server::logins::Credentials;
use crate::server::session::{ConnectionSession, Variables};
use crate::server::user::{User, is_local};
use pyralog_engine::failure::{Failure, Status};

const VERSION: u32 = 3 << 16;
/// The request code of `CancelRequest`.
const CANCEL: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSS_REQUEST: u32 = 80_877_104;
/// The code of `AuthenticationCleartextPassword`.
const CLEARTEXT: u32 = 3;
/// The codes of `AuthenticationSASL`, `AuthenticationSASLContinue` and `AuthenticationSASLFinal`.
const SASL: [u32; 3] = [10, 11, 12];

/// The room for the connections of a listener.
pub(in crate::server) struct Capacity {
    /// A client gets this far even if all sessions are in use, so that it can cancel a query, or receive its error over TLS.
    starting: Semaphore,
    sessions: Semaphore,
}

impl Capacity {
    pub(in crate::server) fn new() -> Arc<Self> {
        let starting = Semaphore::new(STARTING_CONNECTIONS_MAX);
        Arc::new(Self { starting, sessions: Semaphore::new(CONNECTIONS_MAX) })
    }
}

async fn reject<T>(stream: &mut impl Stream, failure: &Failure) -> io::Result<Option<T>> {
    send(stream, |out| error_response(out, "FATAL", failure)).await.map(|()| None)
}

fn too_many_clients() -> Failure {
    let text = format!("too many clients: this server accepts {CONNECTIONS_MAX} connections");
    Failure::new(Status::Unavailable, text).with_sqlstate("53300")
}

/// Authenticates a client and applies its start-up parameters to `session`. Returns `None` for a rejected client or a cancel request.
pub(super) async fn greet<'a>(
    mut stream: TcpStream,
    shared: &Arc<Shared>,
    session: &ConnectionSession,
    capacity: &'a Capacity,
) -> io::Result<Option<(Box<dyn Stream>, User, SemaphorePermit<'a>)>> {
    let Ok(starting) = capacity.starting.try_acquire() else {
        return reject(&mut stream, &too_many_clients()).await;
    };
    let (mut stream, peer, mut fields) = encrypt(stream, &shared.certificates).await?;
    drop(starting);
    match fields.long() {
        Ok(CANCEL) => {
            if let (Ok(process), Ok(secret)) = (fields.long(), fields.long()) {
                shared.queue.stop_with(u64::from(process) << 32 | u64::from(secret));
            }
            return Ok(None);
        }
        Ok(VERSION) => {}
        Ok(version) if version >> 16 == VERSION >> 16 => {
            // `NegotiateProtocolVersion`: the newest supported version, and no unrecognized options.
            let supported = [VERSION, 0].map(u32::to_be_bytes).concat();
            send(&mut stream, |out| message(out, b'v', |out| out.extend(supported))).await?;
        }
        _ => return Ok(None),
    }
    let parameters: Vec<_> =
        std::iter::from_fn(|| Some((fields.text().ok()?, fields.text().ok()?))).collect();
    let name = parameters.iter().find(|(name, _)| name == "user").map_or("", |(_, name)| name);
    let Ok(permit) = capacity.sessions.try_acquire() else {
        return reject(&mut stream, &too_many_clients()).await;
    };
    let admitted = async {
        let user = authenticate(&mut stream, shared, &peer, name).await?;
        configure(session, &parameters)?;
        if let Some((_, name)) = parameters.iter().find(|it| it.0 == "database" && !it.1.is_empty())
        {
            session.tables(shared).select_existing(name).await?;
        }
        Ok(user)
    };
    match admitted.await {
        Ok(user) => Ok(Some((stream, user, permit))),
        Err(Stop::Disconnected(error)) => Err(error),
        Err(Stop::Failed(failure)) => reject(&mut stream, &failure).await,
    }
}

/// Authenticates a client as the account `name`, unless the log server has no accounts.
async fn authenticate(
    stream: &mut Box<dyn Stream>,
    shared: &Arc<Shared>,
    peer: &Peer,
    name: &str,
) -> Result<User, Stop> {
    match User::admit(shared, peer, None).await {
        Err(failure) if failure.needs_login() => {}
        admitted => return Ok(admitted?),
    }
    if shared.postgres_scram {
        let mut first = request(stream, SASL[0], b"SCRAM-SHA-256\0\0").await?;
        first.text()?; // The name of the only mechanism.
        let relay = shared.logins.begin_scram(name, &first.value()?.unwrap_or_default()).await?;
        let proof = request(stream, SASL[1], relay.challenge()).await?.0;
        let (last, login) = shared.logins.finish_scram(relay, name, &proof).await?;
        send_authentication(stream, SASL[2], &last).await?;
        return Ok(User::new(shared, peer, login)?);
    }
    if !peer.is_encrypted && !is_local(peer) {
        let text = "this server accepts passwords from remote clients only over TLS";
        return Err(Failure::from(ErrorReply::new(ErrorCode::TlsRequired, text)).into());
    }
    let password = request(stream, CLEARTEXT, &[]).await?.text()?;
    Ok(User::admit(shared, peer, Some(Credentials { name: name.to_owned(), password })).await?)
}

/// Handles requests for encryption, and returns the first other message.
///
/// Nothing is read ahead here: plaintext after the request must not count as encrypted (CVE-2021-23214).
async fn encrypt(
    mut stream: TcpStream,
    certificates: &Certificates,
) -> io::Result<(Box<dyn Stream>, Peer, Fields)> {
    // A client sends one request for each kind of encryption.
    for _ in 0..3 {
        let first = body(&mut stream, STARTUP_BYTES_MAX).await?;
        match Fields(first.clone()).long() {
            Ok(SSL_REQUEST) if certificates.current().is_some() => {
                send(&mut stream, |out| out.push(b'S')).await?;
                let (mut stream, peer) = pyralog_http::tls::accept(certificates, stream).await?;
                let first = body(&mut stream, STARTUP_BYTES_MAX).await?;
                return Ok((stream, peer, Fields(first)));
            }
            Ok(SSL_REQUEST | GSS_REQUEST) => send(&mut stream, |out| out.push(b'N')).await?,
            _ => {
                let peer = Peer { address: stream.peer_addr()?, is_encrypted: false, name: None };
                return Ok((Box::new(stream), peer, Fields(first)));
            }
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

/// Sends an authentication request, and returns the client's response.
async fn request(stream: &mut Box<dyn Stream>, code: u32, data: &[u8]) -> io::Result<Fields> {
    send_authentication(stream, code, data).await?;
    if stream.read_u8().await? != b'p' {
        return Err(io::ErrorKind::InvalidData.into());
    }
    body(stream, STARTUP_BYTES_MAX).await.map(Fields)
}

async fn send_authentication(stream: &mut impl Stream, code: u32, data: &[u8]) -> io::Result<()> {
    send(stream, |out| message(out, b'R', |out| out.extend(code.to_be_bytes().iter().chain(data))))
        .await
}

/// Sets the variables of the start-up message, including those in `options=-c NAME=VALUE`.
fn configure(session: &ConnectionSession, parameters: &[(String, String)]) -> Result<(), Failure> {
    for (name, value) in parameters {
        match name.as_str() {
            "database" => {}
            "user" => session.variables.change(|it| it.show(name, value, ContextModifier::Session)),
            "options" => set_options(session, value)?,
            _ => session.set(name, Some(value), ContextModifier::Session)?,
        }
    }
    session.variables.change(Variables::keep_as_initial);
    Ok(())
}

/// Applies options of the forms `-c NAME=VALUE` and `--NAME=VALUE`. A backslash escapes a space.
fn set_options(session: &ConnectionSession, options: &str) -> Result<(), Failure> {
    // A text of the protocol cannot contain a zero byte.
    for word in options.replace("\\ ", "\0").split_whitespace().filter(|it| *it != "-c") {
        let word = word.replace('\0', " ");
        let setting = word.strip_prefix("--").or(word.strip_prefix("-c")).unwrap_or(&word);
        let (name, value) = setting
            .split_once('=')
            .ok_or_else(|| Failure::usage(format!("the option {word:?} is not supported")))?;
        session.set(&name.replace('-', "_"), Some(value), ContextModifier::Session)?;
    }
    Ok(())
}
