//! The start of a connection: TLS negotiation, the protocol version, and authentication.
//!
//! The password is sent in clear text, over TLS or loopback. A SCRAM exchange cannot be relayed to the log server: the exchange
//! signs a user name that `PostgreSQL` clients leave empty, and it authenticates one connection, whereas a client needs many.

use std::io;
use std::sync::Arc;

use datafusion::sql::sqlparser::ast::ContextModifier;
use pyralog_auth::tls::Certificates;
use pyralog_client::{ErrorCode, ErrorReply};
use pyralog_http::tls::{Peer, Stream};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use super::fields::Fields;
use super::{body, error_response, send};
use crate::limits::STARTUP_BYTES_MAX;
use crate::output::postgres::message;
use crate::server::Shared;
use crate::server::logins::Credentials;
use crate::server::session::{ConnectionSession, Variables};
use crate::server::user::{User, is_local};
use pyralog_engine::failure::Failure;

const VERSION: u32 = 3 << 16;
/// The request code of `CancelRequest`.
const CANCEL: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSS_REQUEST: u32 = 80_877_104;
/// The code of `AuthenticationCleartextPassword`.
const CLEARTEXT: u32 = 3;

/// Authenticates a client and applies its start-up parameters to `session`. Returns `None` for a rejected client or a cancel request.
pub(super) async fn greet(
    stream: TcpStream,
    shared: &Arc<Shared>,
    session: &ConnectionSession,
) -> io::Result<Option<(Box<dyn Stream>, User)>> {
    let (mut stream, peer, mut fields) = encrypt(stream, &shared.certificates).await?;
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
    let admitted = match User::admit(shared, &peer, None).await {
        Err(failure) if failure.needs_login() && (peer.is_encrypted || is_local(&peer)) => {
            let password = request_password(&mut stream).await?;
            let user = parameters.iter().find(|(name, _)| name == "user");
            let credentials = user.map(|(_, name)| Credentials { name: name.clone(), password });
            User::admit(shared, &peer, credentials).await
        }
        Err(failure) if failure.needs_login() => {
            let text = "this server accepts passwords from remote clients only over TLS";
            Err(Failure::from(ErrorReply::new(ErrorCode::TlsRequired, text)))
        }
        admitted => admitted,
    };
    match admitted.and_then(|user| configure(session, &parameters).map(|()| user)) {
        Ok(user) => Ok(Some((stream, user))),
        Err(failure) => {
            send(&mut stream, |out| error_response(out, "FATAL", &failure)).await.map(|()| None)
        }
    }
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

async fn request_password(stream: &mut Box<dyn Stream>) -> io::Result<String> {
    send(stream, |out| message(out, b'R', |out| out.extend(CLEARTEXT.to_be_bytes()))).await?;
    if stream.read_u8().await? != b'p' {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let password = Fields(body(stream, STARTUP_BYTES_MAX).await?).text();
    password.map_err(|_| io::ErrorKind::InvalidData.into())
}

/// Sets the variables of the start-up message, including those in `options=-c NAME=VALUE`.
fn configure(session: &ConnectionSession, parameters: &[(String, String)]) -> Result<(), Failure> {
    for (name, value) in parameters {
        if name != "options" {
            session.set(name, Some(value), ContextModifier::Session)?;
            continue;
        }
        for (name, value) in value.split_whitespace().filter_map(|word| word.split_once('=')) {
            let name = name.trim_start_matches("-c").trim_start_matches("--");
            session.set(name, Some(value), ContextModifier::Session)?;
        }
    }
    session.variables.change(Variables::keep_as_initial);
    Ok(())
}
