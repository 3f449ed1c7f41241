//! TLS for ordinary clients, with certificates, on a port that also takes plain text.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::net::Shutdown;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;

use super::handshake::Handshake;
use super::{HANDSHAKE_BYTES_MAX, OPERATION, agree};
use crate::error::IoError;
use crate::net::{Socket, Stream, on_address};
use crate::{body, time};

/// The first byte of every TLS connection. Our frames begin with `P`, and a request of Kafka that began with it would be
/// longer than 350 MiB.
const HANDSHAKE_RECORD: u8 = 0x16;

impl Stream {
    /// Waits for the client's first byte. If it begins a TLS handshake, resolves when that is done; otherwise returns the
    /// stream with the byte still to be read. Dropped midway, the connection is closed.
    ///
    /// `config` must allow TLS 1.3 only, send no tickets, and have `enable_secret_extraction`.
    ///
    /// # Errors
    /// `TimedOut` if the handshake lasts longer than `time_max`; `Other` if it fails; or the connection broke.
    ///
    /// # Panics
    /// If it was called before, or the stream is encrypted.
    pub async fn accept_tls(
        self,
        config: Arc<ServerConfig>,
        time_max: Duration,
    ) -> Result<Self, IoError> {
        let address = self.peer_addr()?;
        let failed = |error: io::Error| on_address(OPERATION, address, &error);
        let Socket::Plain(stream) = self.socket else {
            panic!("the connection has begun already");
        };
        let mut first = [0];
        let count = poll_fn(|context| stream.poll_read(context, &mut first)).await;
        let first = (count.map_err(failed)? > 0).then_some(first[0]);
        if first != Some(HANDSHAKE_RECORD) {
            return Ok(Self { socket: Socket::Peeked(stream, Cell::new(first)), side: self.side });
        }
        let deadline = time::now() + time_max;
        // On the heap: rustls keeps kilobytes until there are keys.
        let agreeing = Box::pin(async {
            let tls = Handshake::with_client(config).map_err(io::Error::other)?;
            agree(stream.clone(), tls, vec![HANDSHAKE_RECORD]).await
        });
        match time::timeout_at(deadline, agreeing).await {
            Ok(Ok(mut socket)) => {
                // Many clients just close. Their protocols notice a request that was cut.
                socket.reading.get_mut().must_close = false;
                Ok(Self { socket: Socket::Secure(Rc::new(socket)), side: self.side })
            }
            Ok(Err(error)) => {
                // Whatever comes first: the client has closed, or the time is over.
                time::timeout_at(deadline, linger(&stream)).await.ok();
                Err(failed(error))
            }
            Err(_elapsed) => Err(failed(io::ErrorKind::TimedOut.into())),
        }
    }

    /// Whether the stream is encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        matches!(self.socket, Socket::Secure(_))
    }

    /// The certificate that the client has shown to [`Stream::accept_tls`], in DER. It is verified.
    #[must_use]
    pub fn peer_certificate(&self) -> Option<&[u8]> {
        match &self.socket {
            Socket::Plain(_) | Socket::Peeked(..) => None,
            Socket::Secure(socket) => socket.shown.as_deref(),
        }
    }
}

/// Drops what the client still sends. Closing a socket with unread bytes could destroy the alert that tells the client why.
async fn linger(stream: &body::Stream) -> io::Result<()> {
    stream.shutdown(Shutdown::Write)?;
    let (mut total, mut scratch) = (0, [0; 512]);
    while total < HANDSHAKE_BYTES_MAX {
        match poll_fn(|context| stream.poll_read(context, &mut scratch)).await? {
            0 => break,
            count => total += count,
        }
    }
    Ok(())
}
