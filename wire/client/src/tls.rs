//! TLS for client connections: trusted certificate authorities, client certificates, and errors that suggest a remedy.

mod verifier;

use std::io::{self, IoSlice};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use pyralog_formats::text::without_bom;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, Error, StreamOwned,
};

use crate::error::ClientError;
use crate::host::Stream;
use verifier::ServerVerifier;

/// The number of bytes received or sent per system call. Without this buffer, rustls makes at least one call per 16 KiB
/// TLS record.
const BUFFER_BYTES: usize = 128 << 10;

/// The TLS settings of a client. The certificate of each server must be valid for the host name or address that the
/// client uses to reach it.
///
/// ```no_run
/// use pyralog_client::{Client, ClientConfig, ClientError, Security, Tls};
///
/// async fn connect() -> Result<Client, ClientError> {
///     let security = Security::default().with_tls(Tls::trusting("ca.pem")?);
///     Client::connect_with(["logs.example.org:7400"], ClientConfig::default(), security).await
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Tls(Arc<ClientConfig>);

// The configuration is immutable and stores no TLS sessions.
impl RefUnwindSafe for Tls {}
impl UnwindSafe for Tls {}

impl Tls {
    /// Trusts only the certificate authorities in a PEM file, such as the `ca.pem` from `pyralog tls init`. The file
    /// may also hold the server's own self-signed certificate. Blocks while it reads the file.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] if the file cannot be read or contains no certificate.
    pub fn trusting(authorities: impl AsRef<Path>) -> Result<Self, ClientError> {
        Self::new(certificates("client.ca", authorities.as_ref())?)
    }

    /// Trusts the certificate authorities of the operating system, or those in the file named by `SSL_CERT_FILE`.
    /// Blocks while it reads them.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] if no certificate authority is found.
    pub fn trusting_system() -> Result<Self, ClientError> {
        Self::new(rustls_native_certs::load_native_certs().certs)
    }

    fn new(authorities: Vec<CertificateDer<'static>>) -> Result<Self, ClientError> {
        let provider = Arc::new(pyralog_tls::provider());
        let verifier =
            ServerVerifier::new(authorities, Arc::clone(&provider)).ok_or_else(|| {
                ClientError::config("client.ca", "no usable certificate authority was found")
            })?;
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the default cipher suites support the default protocol versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        config.resumption = Resumption::disabled();
        Ok(Self(Arc::new(config)))
    }

    /// Presents this client certificate to servers that request one. Its common name is the account name. Both files
    /// must be in PEM format. Blocks while it reads them.
    ///
    /// # Errors
    /// Returns [`ClientError::Config`] if a file cannot be read or the key does not match the certificate.
    pub fn with_certificate(
        mut self,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, ClientError> {
        let (certificate, path) = (certificate.as_ref(), key.as_ref());
        let chain = certificates("client.certificate", certificate)?;
        let refused =
            |text| ClientError::config("client.key", format!("{}: {text}", path.display()));
        let key = PrivateKeyDer::from_pem_slice(&read_pem("client.key", path)?).map_err(|_| {
            refused("expected a private key in PEM format, without a password".to_owned())
        })?;
        let key =
            CertifiedKey::from_der(chain, key, self.0.crypto_provider()).map_err(|error| {
                let certificate = certificate.display();
                refused(match error {
                Error::InconsistentKeys(_) => {
                    format!("the key does not match the certificate {certificate}")
                }
                Error::InvalidCertificate(_) => {
                    format!("{certificate} is not an X.509 version 3 certificate: issue a new one")
                }
                _ => "the key is not supported: use RSA with 2048, 3072 or 4096 bits, ECDSA with \
                      P-256 or P-384, or Ed25519; if keytool created an ECDSA key, convert it with \
                      `openssl ec -text -in FILE`"
                    .to_owned(),
            })
            })?;
        Arc::make_mut(&mut self.0).client_auth_cert_resolver =
            Arc::new(SingleCertAndKey::from(key));
        Ok(self)
    }

    /// Performs the TLS handshake on a blocking connection to `address` (`host:port`). It is for programs that use the
    /// same settings for servers of other protocols.
    ///
    /// # Errors
    /// Fails if the host name is invalid or the handshake fails.
    pub fn secure_blocking(
        &self,
        address: &str,
        mut stream: std::net::TcpStream,
    ) -> io::Result<impl io::Read + io::Write + Send + use<>> {
        let connection = ClientConnection::new(Arc::clone(&self.0), server_name(address)?);
        let mut connection = connection.map_err(io::Error::other)?;
        while connection.is_handshaking() {
            connection.complete_io(&mut stream)?;
        }
        Ok(StreamOwned::new(connection, stream))
    }

    /// Performs the TLS handshake on a connection to `address` (`host:port`).
    pub(crate) async fn secure(
        &self,
        address: &str,
        stream: TcpStream,
    ) -> io::Result<Box<dyn Stream>> {
        let name = server_name(address)?;
        let stream = BufReader::with_capacity(BUFFER_BYTES, stream);
        let connecting = Box::pin(TlsConnector::from(Arc::clone(&self.0)).connect(name, stream));
        let mut stream = connecting.await.map_err(explain)?;
        stream.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES));
        Ok(Box::new(stream))
    }
}

impl Stream for TlsStream<BufReader<TcpStream>> {
    fn poll_read(&mut self, cx: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>> {
        // Flush the pending TLS records, because a write can complete before the socket has accepted them. The
        // connection's task always reads after it writes, so a flush here is sufficient. If the flush fails, the read
        // reports the error.
        drop(Pin::new(&mut *self).poll_flush(cx));
        let mut space = ReadBuf::new(space);
        ready!(AsyncRead::poll_read(Pin::new(self), cx, &mut space)).map_err(explain)?;
        Poll::Ready(Ok(space.filled().len()))
    }

    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(self).poll_write_vectored(cx, parts)
    }
}

fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
    name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

fn certificates(
    setting: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, ClientError> {
    let problem = match CertificateDer::pem_slice_iter(&read_pem(setting, path)?).collect() {
        Ok(found) if !Vec::is_empty(&found) => return Ok(found),
        Ok(_) => "expected certificates in PEM format".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(ClientError::config(setting, format!("{}: {problem}", path.display())))
}

/// Reads a text file, without the byte order mark that Windows editors put at its start.
fn read_pem(setting: &'static str, path: &Path) -> Result<Vec<u8>, ClientError> {
    let bytes = std::fs::read(path)
        .map_err(|error| ClientError::config(setting, format!("{}: {error}", path.display())))?;
    Ok(without_bom(&bytes).to_vec())
}

/// Replaces a known TLS error with an `InvalidData` error that suggests a remedy. Other errors, including socket
/// errors, are returned unchanged.
fn explain(error: io::Error) -> io::Error {
    let text = match error.get_ref().and_then(|source| source.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => {
            "the server's certificate is from an unknown authority: run `pyralog tls show` on the \
             server to find its CA file, and pass that file with --ca FILE"
                .to_owned()
        }
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            expected,
            ..
        })) => {
            let name = expected.to_str();
            format!(
                "the server's certificate is not valid for {name}: use a name that `pyralog tls show` lists on the server, \
                 or run `pyralog tls init --host {name}` there"
            )
        }
        Some(Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYetContext { .. },
        )) => {
            "the server's certificate has expired, or a clock is wrong: run `pyralog tls init` on \
             the server to renew the certificate"
                .to_owned()
        }
        Some(Error::InvalidCertificate(CertificateError::Other(_))) => {
            "the server's certificate cannot be verified: if it is self-signed, pass the \
             certificate itself with --ca FILE; if it has X.509 version 1, issue a new one with \
             subject alternative names"
                .to_owned()
        }
        Some(Error::AlertReceived(
            alert @ (AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate),
        )) => format!(
            "the server refuses the client certificate ({alert:?}): run `pyralog tls issue USER` \
             on the server to create a new one"
        ),
        Some(Error::InvalidMessage(_)) => {
            "the server does not speak TLS: run `pyralog tls init` there, or connect without TLS"
                .to_owned()
        }
        _ => return error,
    };
    io::Error::new(io::ErrorKind::InvalidData, text)
}
