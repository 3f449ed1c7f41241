//! Sends one request to a witness over HTTP or HTTPS.

use std::error::Error;
use std::sync::Arc;

use http_body_util::{BodyExt as _, Limited};
use hyper::header::HOST;
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::note::NOTE_BYTES_MAX;

type HttpError = Box<dyn Error + Send + Sync>;

/// The `add-checkpoint` URL of a witness.
pub(crate) struct WitnessUrl {
    uri: Uri,
    tls: Option<TlsConnector>,
}

impl WitnessUrl {
    /// Parses the URL prefix of a witness. HTTPS trusts the certificate authorities of the system.
    pub(crate) fn new(prefix: &str) -> Result<Self, HttpError> {
        let uri: Uri = format!("{}/add-checkpoint", prefix.trim_end_matches('/')).parse()?;
        let tls = match uri.scheme_str() {
            Some("http") => None,
            Some("https") => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                let builder =
                    ClientConfig::builder_with_provider(Arc::new(pyralog_tls::provider()));
                let builder =
                    builder.with_safe_default_protocol_versions()?.with_root_certificates(roots);
                Some(Arc::new(builder.with_no_client_auth()).into())
            }
            _ => return Err("expected a URL that starts with http:// or https://".into()),
        };
        Ok(Self { uri, tls })
    }

    /// Returns the status and the body of the response. The caller must apply a timeout.
    pub(crate) async fn post(&self, body: String) -> Result<(StatusCode, String), HttpError> {
        let authority = self.uri.authority().ok_or("the URL has no host")?;
        let request = Request::post(self.uri.path()).header(HOST, authority.as_str()).body(body)?;
        let host = authority.host().trim_matches(['[', ']']);
        let port = authority.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let stream = TcpStream::connect((host, port)).await?;
        match &self.tls {
            Some(tls) => {
                exchange(tls.connect(host.to_owned().try_into()?, stream).await?, request).await
            }
            None => exchange(stream, request).await,
        }
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<String>,
) -> Result<(StatusCode, String), HttpError> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let response = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, NOTE_BYTES_MAX).collect().await?.to_bytes();
        Ok((head.status, String::from_utf8_lossy(&body).into_owned()))
    };
    // The connection ends when the sender is dropped. Its errors also fail the response.
    tokio::join!(response, connection).0
}
