//! Authentication with raw Ed25519 public keys (RFC 7250), between peers that need no certificate authority.

use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};

/// The DER encoding of an Ed25519 `SubjectPublicKeyInfo` before the key (RFC 8410).
const KEY_PREFIX: [u8; 12] =
    [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// Decides which public keys a peer may have.
pub trait AcceptedKeys: fmt::Debug + Send + Sync + 'static {
    /// # Errors
    /// Fails if the key is not accepted.
    fn check(&self, key: [u8; 32]) -> Result<(), CertificateError>;
}

/// Encodes a public key for use in place of a certificate.
#[must_use]
pub fn encode(key: &[u8; 32]) -> CertificateDer<'static> {
    [&KEY_PREFIX[..], key].concat().into()
}

/// Returns the public key that a peer has presented, or `None` if it is not an Ed25519 key.
#[must_use]
pub fn decode(certificate: &CertificateDer<'_>) -> Option<[u8; 32]> {
    certificate.strip_prefix(&KEY_PREFIX)?.try_into().ok()
}

/// Returns a name that a client does not send. The key alone identifies the server.
#[must_use]
pub fn no_server_name() -> ServerName<'static> {
    ServerName::IpAddress(Ipv4Addr::UNSPECIFIED.into())
}

/// Returns a client configuration for TLS 1.3 without resumption.
///
/// # Errors
/// Fails if the provider has no cipher suite for TLS 1.3.
pub fn client(
    provider: CryptoProvider,
    own: Arc<CertifiedKey>,
    accepted: impl AcceptedKeys,
) -> Result<ClientConfig, Error> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier(accepted)))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Returns a server configuration for TLS 1.3 without resumption. Clients must authenticate.
///
/// # Errors
/// Fails if the provider has no cipher suite for TLS 1.3.
pub fn server(
    provider: CryptoProvider,
    own: Arc<CertifiedKey>,
    accepted: impl AcceptedKeys,
) -> Result<ServerConfig, Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(Verifier(accepted)))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(own)));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

#[derive(Debug)]
struct Verifier<A>(A);

impl<A: AcceptedKeys> Verifier<A> {
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        Ok(self.0.check(decode(certificate).ok_or(CertificateError::BadEncoding)?)?)
    }
}

/// Defines the methods that both verifier traits have.
macro_rules! signature_methods {
    () => {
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
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = SubjectPublicKeyInfoDer::from(certificate.as_ref());
            let algorithms = crate::provider().signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl<A: AcceptedKeys> ServerCertVerifier for Verifier<A> {
    signature_methods!();

    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(certificate).map(|()| ServerCertVerified::assertion())
    }
}

impl<A: AcceptedKeys> ClientCertVerifier for Verifier<A> {
    signature_methods!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(certificate).map(|()| ClientCertVerified::assertion())
    }
}
