//! TLS to another query server, whose certificate must have the fingerprint from its authenticated heartbeats. The servers
//! therefore need no common certificate authority, and their certificates need not name their addresses.

use std::io;
use std::sync::Arc;

use pyralog_auth::tls::Certificate;
use pyralog_formats::text::without_bom;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

#[derive(Debug)]
struct PinnedCertificate {
    fingerprint: String,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Returns the fingerprint of a listener's certificate. If its file is unreadable, no certificate has the result.
pub(in crate::server) fn fingerprint(certificate: &Certificate) -> String {
    let text = std::fs::read(&certificate.file).unwrap_or_default();
    CertificateDer::from_pem_slice(without_bom(&text)).map_or_default(|it| hash(&it))
}

fn hash(certificate: &CertificateDer<'_>) -> String {
    blake3::hash(certificate).to_string()
}

/// Performs the handshake with a server whose certificate has this fingerprint.
pub(super) async fn connect(
    stream: TcpStream,
    fingerprint: &str,
) -> io::Result<TlsStream<TcpStream>> {
    let (provider, fingerprint) = (pyralog_tls::provider(), fingerprint.to_owned());
    let algorithms = provider.signature_verification_algorithms;
    let config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedCertificate { fingerprint, algorithms }))
        .with_no_client_auth();
    let name = ServerName::from(stream.peer_addr()?.ip());
    Box::pin(TlsConnector::from(Arc::new(config)).connect(name, stream)).await
}

impl ServerCertVerifier for PinnedCertificate {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if hash(certificate) == self.fingerprint {
            return Ok(ServerCertVerified::assertion());
        }
        Err(Error::General("the certificate is not the one that the server has announced".into()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
