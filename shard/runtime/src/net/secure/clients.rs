//! TLS with certificates for ordinary clients, on a port that also accepts plaintext.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::net::Shutdown;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection};

use super::{HANDSHAKE_BYTES_MAX, OPERATION, RustlsSocket};
use crate::error::IoError;
use crate::net::{Socket, Stream, on_address};
use crate::{backend, time};

/// The first byte of every TLS connection. It identifies TLS unambiguously: native frames start with `P`, and a Kafka
/// request that started with this byte would be longer than 350 MiB.
const HANDSHAKE_RECORD: u8 = 0x16;

impl Stream {
    /// Waits for the client's first byte. If the byte starts a TLS handshake, completes the handshake. Otherwise
    /// returns the stream with that byte still unread. If the future is dropped midway, the connection is closed.
    ///
    /// # Errors
    /// Returns `TimedOut` if the handshake takes longer than `time_max`, or `Other` if the handshake fails. Also fails
    /// if the connection is broken.
    ///
    /// # Panics
    /// Panics if called a second time, or if the stream is already encrypted.
    pub async fn accept_tls(
        self,
        config: Arc<ServerConfig>,
        time_max: Duration,
    ) -> Result<Self, IoError> {
        let address = self.peer_addr()?;
        let failed = |error: io::Error| on_address(OPERATION, address, &error);
        let Socket::Plain(stream) = self.socket else {
            panic!("accept_tls was already called, or the connection is already encrypted");
        };
        let mut first = [0];
        let count = poll_fn(|context| stream.poll_read(context, &mut first)).await;
        let first = (count.map_err(failed)? > 0).then_some(first[0]);
        if first != Some(HANDSHAKE_RECORD) {
            return Ok(Self { socket: Socket::Peeked(stream, Cell::new(first)), side: self.side });
        }
        let deadline = time::now() + time_max;
        // Box the future, because rustls holds kilobytes of state during the handshake.
        let agreeing = Box::pin(async {
            let tls = ServerConnection::new(config).map_err(io::Error::other)?;
            RustlsSocket::handshake(stream.clone(), tls.into(), &[HANDSHAKE_RECORD]).await
        });
        match time::timeout_at(deadline, agreeing).await {
            Ok(Ok(socket)) => Ok(Self { socket: Socket::Rustls(Rc::new(socket)), side: self.side }),
            Ok(Err(error)) => {
                // Wait until the client closes the connection or the deadline passes.
                time::timeout_at(deadline, linger(&stream)).await.ok();
                Err(failed(error))
            }
            Err(_elapsed) => Err(failed(io::ErrorKind::TimedOut.into())),
        }
    }

    /// Returns whether the stream is encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        matches!(self.socket, Socket::Secure(_) | Socket::Rustls(_))
    }

    /// Returns the verified certificate, in DER, that the client presented to [`Stream::accept_tls`].
    #[must_use]
    pub fn peer_certificate(&self) -> Option<&[u8]> {
        match &self.socket {
            Socket::Plain(_) | Socket::Peeked(..) | Socket::Secure(_) => None,
            Socket::Rustls(socket) => socket.certificate.as_deref(),
        }
    }
}

/// Reads and discards the client's remaining data. Closing a socket with unread bytes could keep the client from
/// receiving the TLS alert that explains the failure.
async fn linger(stream: &backend::Stream) -> io::Result<()> {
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
