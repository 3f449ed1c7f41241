//! The TLS handshake between two nodes. rustls performs it, and this module restricts what it may negotiate.

use std::cell::RefCell;
use std::io;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption, UnbufferedClientConnection};
use rustls::crypto::ring::{cipher_suite, default_provider};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::kernel::KernelConnection;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage, UnbufferedServerConnection,
};
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, Error,
    ExtractedSecrets, OtherError, ServerConfig, SignatureScheme,
};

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
        let end = match side {
            Side::Client => {
                // The key identifies the server, so no server name is sent.
                let name = ServerName::IpAddress(Ipv4Addr::UNSPECIFIED.into());
                let config = Arc::new(client(identity, accepted)?);
                UnbufferedClientConnection::new(config, name).map(End::Client)
            }
            Side::Server => {
                let config = Arc::new(server(identity, accepted)?);
                UnbufferedServerConnection::new(config).map(End::Server)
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
fn provider() -> Arc<CryptoProvider> {
    let cipher_suites = vec![cipher_suite::TLS13_AES_128_GCM_SHA256];
    Arc::new(CryptoProvider { cipher_suites, ..pyralog_tls::provider() })
}

fn client(identity: &NodeIdentity, accepted: Peers) -> Result<ClientConfig, Error> {
    let key = AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&identity.key));
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(accepted))
        .with_client_cert_resolver(Arc::new(key));
    config.resumption = Resumption::disabled();
    config.enable_secret_extraction = true;
    Ok(config)
}

fn server(identity: &NodeIdentity, accepted: Peers) -> Result<ServerConfig, Error> {
    let key = AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&identity.key));
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(accepted))
        .with_cert_resolver(Arc::new(key));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.enable_secret_extraction = true;
    Ok(config)
}

impl Peers {
    fn check(&self, shown: &CertificateDer<'_>) -> Result<(), Error> {
        let key = PeerKey::from_tls(shown).ok_or(CertificateError::BadEncoding)?;
        match self {
            Self::Only(keys) if !keys.contains(&key) => {
                let text = format!("has the key {key}, which is not accepted here");
                Err(CertificateError::Other(OtherError(Arc::new(io::Error::other(text)))).into())
            }
            Self::Any | Self::Only(_) => Ok(()),
        }
    }
}

fn check_signature(
    message: &[u8],
    shown: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = SubjectPublicKeyInfoDer::from(shown.as_ref());
    let algorithms = default_provider().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms)
}

impl ServerCertVerifier for Peers {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(shown).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_signature(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for Peers {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(shown).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, shown, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        check_signature(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
