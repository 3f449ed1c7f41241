//! The TLS handshake between two nodes. rustls performs it, and this module restricts what it may negotiate.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use pyralog_tls::raw_keys::{self, AcceptedKeys};
use rustls::client::UnbufferedClientConnection;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite;
use rustls::kernel::KernelConnection;
use rustls::pki_types::CertificateDer;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{CertificateError, CommonState, Error, ExtractedSecrets, OtherError};

use super::records::{HEADER_BYTES, RecordDecryptor, RecordEncryptor};
use crate::net::{NodeIdentity, PeerKey, Side};

/// The keys with which a peer may authenticate.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Peers {
    /// Accepts any key. [`Stream::peer_key`](crate::net::Stream::peer_key) returns the key, and the caller decides what
    /// the peer may do.
    Any,
    /// Only the listed keys.
    Only(Vec<PeerKey>),
}

/// One end of a TLS handshake. It performs no I/O.
pub(super) struct Handshake {
    end: End,
    /// Number of received bytes that rustls may process. rustls gets one TLS record at a time. If it got more, it would
    /// also decrypt the data that a client sends right after its last handshake message.
    offered: usize,
}

enum End {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// The result of a completed handshake.
pub(super) struct HandshakeOutcome {
    pub(super) peer_certificate: Option<CertificateDer<'static>>,
    pub(super) encryptor: RecordEncryptor,
    pub(super) decryptor: RecordDecryptor,
}

impl Handshake {
    pub(super) fn new(side: Side, identity: &NodeIdentity, accepted: Peers) -> Result<Self, Error> {
        let key = Arc::clone(&identity.key);
        let end = match side {
            Side::Client => {
                let mut config = raw_keys::client(provider(), key, accepted)?;
                config.enable_secret_extraction = true;
                let name = raw_keys::no_server_name();
                UnbufferedClientConnection::new(Arc::new(config), name).map(End::Client)
            }
            Side::Server => {
                let mut config = raw_keys::server(provider(), key, accepted)?;
                config.enable_secret_extraction = true;
                UnbufferedServerConnection::new(Arc::new(config)).map(End::Server)
            }
        };
        Ok(Self { end: end?, offered: 0 })
    }

    /// Consumes as much of `received` as possible. Appends the outgoing bytes to `out`, even on failure. Returns
    /// whether the handshake needs more input.
    pub(super) fn advance(
        &mut self,
        received: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Result<bool, Error> {
        loop {
            match self.step(received, out) {
                Ok(true) => {}
                Ok(false) if !self.state().is_handshaking() => return Ok(false),
                Ok(false) => {
                    let Some(&[_, _, _, high, low, ..]) = received.get(self.offered..) else {
                        return Ok(true);
                    };
                    self.offered += HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
                }
                Err(error) => {
                    // Run one more step, which encodes the alert for the peer, if there is one, and then fails again.
                    self.step(received, out).ok();
                    return Err(error);
                }
            }
        }
    }

    /// Runs one step, and returns whether another step is possible without more input.
    fn step(&mut self, received: &mut Vec<u8>, out: &mut Vec<u8>) -> Result<bool, Error> {
        let len = self.offered.min(received.len());
        let (used, more) = match &mut self.end {
            End::Client(tls) => {
                handle_tls_status(tls.process_tls_records(&mut received[..len]), out)
            }
            End::Server(tls) => {
                handle_tls_status(tls.process_tls_records(&mut received[..len]), out)
            }
        };
        self.offered -= used;
        received.drain(..used);
        more
    }

    fn state(&self) -> &CommonState {
        match &self.end {
            End::Client(tls) => tls,
            End::Server(tls) => tls,
        }
    }

    /// Returns the negotiated keys. The handshake must be complete.
    pub(super) fn finish(self) -> Result<HandshakeOutcome, Error> {
        let peer_certificate = self.state().peer_certificates().and_then(<[_]>::first).cloned();
        let (encryptor, decryptor) = match self.end {
            End::Client(tls) => ciphers(tls.dangerous_into_kernel_connection()?),
            End::Server(tls) => ciphers(tls.dangerous_into_kernel_connection()?),
        };
        Ok(HandshakeOutcome { peer_certificate, encryptor, decryptor })
    }
}

/// Handles the status of one rustls step. Returns the number of received bytes consumed and whether another step is
/// possible.
fn handle_tls_status<D>(
    status: UnbufferedStatus<'_, '_, D>,
    out: &mut Vec<u8>,
) -> (usize, Result<bool, Error>) {
    let more = status.state.and_then(|state| match state {
        ConnectionState::EncodeTlsData(mut data) => {
            let start = out.len();
            if let Err(EncodeError::InsufficientSize(short)) = data.encode(&mut []) {
                out.resize(start + short.required_size, 0);
                data.encode(&mut out[start..])
                    .expect("the buffer has the size that rustls requested");
            }
            Ok(true)
        }
        ConnectionState::TransmitTlsData(data) => {
            data.done(); // The encoded data is sent before any later TLS record.
            Ok(true)
        }
        ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => Ok(false),
        state => Err(Error::General(format!("unexpected state {state:?} during the handshake"))),
    });
    (status.discard, more)
}

fn ciphers<D: 'static>(
    (secrets, connection): (ExtractedSecrets, KernelConnection<D>),
) -> (RecordEncryptor, RecordDecryptor) {
    let connection = Rc::new(RefCell::new(connection));
    let other = Rc::clone(&connection);
    (
        RecordEncryptor::new(
            secrets.tx,
            Box::new(move || connection.borrow_mut().update_tx_secret()),
        ),
        RecordDecryptor::new(secrets.rx, Box::new(move || other.borrow_mut().update_rx_secret())),
    )
}

/// Returns a provider with one cipher suite, which suffices because all nodes run this program.
fn provider() -> CryptoProvider {
    let cipher_suites = vec![cipher_suite::TLS13_AES_128_GCM_SHA256];
    CryptoProvider { cipher_suites, ..pyralog_tls::provider() }
}

impl AcceptedKeys for Peers {
    fn check(&self, key: [u8; 32]) -> Result<(), CertificateError> {
        let key = PeerKey(key);
        match self {
            Self::Only(keys) if !keys.contains(&key) => {
                let text = format!("has the key {key}, which is not accepted here");
                Err(CertificateError::Other(OtherError(Arc::new(io::Error::other(text)))))
            }
            Self::Any | Self::Only(_) => Ok(()),
        }
    }
}
