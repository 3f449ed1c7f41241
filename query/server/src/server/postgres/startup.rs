//! The beginning of a connection: TLS, the version, and the login.

use std::io;
use std::sync::Arc;

use pyralog_auth::tls::Certificates;
use pyralog_client::{ErrorCode, ErrorReply};
use pyralog_http::tls::{Peer, Stream};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use super::fields::Fields;
use super::{body, complain, send};
use crate::limits::STARTUP_BYTES_MAX;
use crate::output::message;
use crate::server::Shared;
use crate::server::logins::Credentials;
use crate::server::user::{User, is_local};
use pyralog_engine::failure::Failure;

const VERSION: u32 = 3 << 16;
/// The first number of a connection that ends the query of another one.
const CANCEL: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSS_REQUEST: u32 = 80_877_104;
/// The number of `AuthenticationCleartextPassword`.
const CLEARTEXT: u32 = 3;

/// The connection of a client that has logged in; `None` if it was refused or wanted something else.
pub(super) async fn greet(
    stream: TcpStream,
    shared: &Arc<Shared>,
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
            // The newest that is spoken here, and no options that are unknown.
            let spoken = [VERSION, 0].map(u32::to_be_bytes).concat();
            send(&mut stream, |out| message(out, b'v', |out| out.extend(spoken))).await?;
        }
        _ => return Ok(None),
    }
    let admitted = match User::admit(shared, &peer, None).await {
        Err(failure) if failure.needs_login() && (peer.is_encrypted || is_local(&peer)) => {
            let password = ask_password(&mut stream).await?;
            let credentials = user_name(fields).map(|name| Credentials { name, password });
            User::admit(shared, &peer, credentials).await
        }
        Err(failure) if failure.needs_login() => {
            let text = "this server takes passwords of other machines only over TLS";
            Err(Failure::from(ErrorReply::new(ErrorCode::TlsRequired, text)))
        }
        admitted => admitted,
    };
    match admitted {
        Ok(user) => Ok(Some((stream, user))),
        Err(failure) => {
            send(&mut stream, |out| complain(out, "FATAL", &failure)).await.map(|()| None)
        }
    }
}

/// Answers requests for encryption, and returns the first other message.
///
/// Nothing is read ahead here: plain bytes behind the request must not count as encrypted (CVE-2021-23214).
async fn encrypt(
    mut stream: TcpStream,
    certificates: &Certificates,
) -> io::Result<(Box<dyn Stream>, Peer, Fields)> {
    // A client asks once for each kind of encryption.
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

async fn ask_password(stream: &mut Box<dyn Stream>) -> io::Result<String> {
    send(stream, |out| message(out, b'R', |out| out.extend(CLEARTEXT.to_be_bytes()))).await?;
    if stream.read_u8().await? != b'p' {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let password = Fields(body(stream, STARTUP_BYTES_MAX).await?).text();
    password.map_err(|_| io::ErrorKind::InvalidData.into())
}

/// The parameter `user` of the first message.
fn user_name(mut fields: Fields) -> Option<String> {
    loop {
        let (name, value) = (fields.text().ok()?, fields.text().ok()?);
        if name == "user" {
            return Some(value);
        }
    }
}
