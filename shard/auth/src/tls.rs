//! Loads the server's TLS certificate from files, and reloads it when they change.
//!
//! All listeners of a program share one [`Certificates`]. When a connection is accepted, it gets its configuration from
//! [`Certificate::rustls`]. A thread reads the files every [`CERTIFICATE_PERIOD`] and compares their contents, because
//! modification times do not reveal a retargeted symlink.

mod key;
mod x509;

use std::fmt;
use std::io::{self, Read};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use pyralog_formats::text::without_bom;
use pyralog_formats::time_spec::rfc3339;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};
use tokio::sync::watch;

use crate::limits::{CERTIFICATE_BYTES_MAX, CERTIFICATE_PERIOD, EXPIRY_WARNING_DAYS};

pub use x509::Subject;

/// The directory that `pyralog tls init` creates in a data directory.
pub const DIRECTORY: &str = "tls";
/// The file name of the CA certificate in [`DIRECTORY`].
pub const AUTHORITY_FILE: &str = "ca.pem";
/// The file name of the server certificate in [`DIRECTORY`].
pub const CERTIFICATE_FILE: &str = "server.pem";
/// The file name of the server's private key in [`DIRECTORY`].
pub const KEY_FILE: &str = "server.key";

/// The number of seconds in a day.
pub const DAY_SECONDS: u64 = 86_400;

/// The `tls.*` settings, which are paths of PEM files. If `certificate` and `key` are unset, the files in [`DIRECTORY`]
/// are used once they exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// The server certificate, followed by any intermediate CA certificates.
    pub certificate: Option<PathBuf>,
    /// The private key of the server certificate.
    pub key: Option<PathBuf>,
    /// The CAs that are trusted to sign client certificates. The CA in [`DIRECTORY`] is deliberately not the default,
    /// because its private key is stored in the same directory. Anyone with a copy of the data directory could then
    /// issue a client certificate and gain access.
    pub client_ca: Option<PathBuf>,
}

/// An error in a certificate or key file. It displays as the path and an actionable message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct TlsError {
    path: PathBuf,
    problem: String,
}

/// A certificate with its matching private key, ready for handshakes.
#[derive(Debug)]
pub struct Certificate {
    /// The file that the certificate was read from.
    pub file: PathBuf,
    /// The CA file that clients must trust, if `pyralog tls init` created the certificate.
    pub authority: Option<PathBuf>,
    /// The CA file for client certificates, if they are enabled.
    pub client_ca: Option<PathBuf>,
    /// The host names and IP addresses for which the certificate is valid.
    pub names: Vec<String>,
    /// The earliest expiry time in the certificate chain, in seconds since 1970.
    pub expires: u64,
    /// The path of the key file, if that file is world-readable.
    exposed_key: Option<PathBuf>,
    rustls: Arc<ServerConfig>,
}

impl Certificate {
    /// Loads a server's certificate, given its settings and data directory. Returns `None` if there is no certificate.
    /// Blocks on file I/O.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, or if the key does not match the certificate.
    pub fn load(config: &TlsConfig, data: Option<&Path>) -> Result<Option<Self>, TlsError> {
        Files::read(config, data)?.as_ref().map(Files::parse).transpose()
    }

    /// Returns the rustls configuration: TLS 1.3 and 1.2, without session resumption.
    #[must_use]
    pub fn rustls(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.rustls)
    }

    /// Returns the host name that clients should use for a listener at `address`, so that they accept this certificate.
    #[must_use]
    pub fn host(&self, address: IpAddr, advertised: Option<&String>) -> String {
        let is_shared = |name: &&String| *name != "localhost" && !name.contains('*');
        let named = advertised.or(self.names.iter().find(is_shared));
        named.filter(|_| !address.is_loopback()).cloned().unwrap_or(address.to_string())
    }

    /// Returns warnings that the operator should act on soon, one sentence each. `now` is in seconds since 1970.
    #[must_use]
    pub fn warnings(&self, now: u64) -> Vec<String> {
        let mut warnings = Vec::new();
        let (file, date) = (self.file.display(), date(self.expires));
        let renew = match self.authority {
            Some(_) => "renew it with `pyralog tls init`",
            None => "replace the file",
        };
        if self.expires < now + EXPIRY_WARNING_DAYS * DAY_SECONDS {
            let when = if self.expires < now { "has expired" } else { "expires" };
            warnings.push(format!("the certificate {file} {when} on {date}: {renew}"));
        }
        if self.names.is_empty() {
            warnings.push(format!(
                "the certificate {file} has no subject alternative name, so many clients reject \
                 it: replace it with one that lists the server's host names"
            ));
        }
        warnings.extend(self.exposed_key.iter().map(|key| {
            format!(
                "the key file {} has read permission for all users: run chmod 600 on it",
                key.display()
            )
        }));
        warnings
    }
}

/// A handle to the program's current certificate, if any. Clones watch the same files. The default value never has a
/// certificate.
///
/// Each access takes a read lock, which is contended only while the pointer to the certificate is replaced. Get the
/// certificate once per connection, not once per record.
#[derive(Clone, Debug, Default)]
pub struct Certificates(Option<Watched>);

#[derive(Clone, Debug)]
struct Watched {
    state: watch::Receiver<State>,
    /// Keeps the watcher thread running until the last clone is dropped.
    _alive: mpsc::Sender<()>,
}

#[derive(Debug)]
struct State {
    current: Option<Arc<Certificate>>,
    /// The error that prevents the current files from being used.
    error: Option<TlsError>,
}

impl Certificates {
    /// Loads the certificate like [`Certificate::load`], and starts a thread that watches its files. Blocks on file
    /// I/O.
    ///
    /// # Errors
    /// Fails in the same cases as `Certificate::load`. If a later reload fails, the current certificate stays in use
    /// and the error is reported in the [warnings](Self::warnings).
    pub fn watch(config: &TlsConfig, data: Option<&Path>) -> Result<Self, TlsError> {
        let mut seen = Files::read(config, data);
        let current = seen.clone()?.as_ref().map(Files::parse).transpose()?.map(Arc::new);
        let Some(place) = config.certificate.as_deref().or(data) else { return Ok(Self(None)) };
        let (sender, state) = watch::channel(State { current, error: None });
        let (alive, dropped) = mpsc::channel();
        let (config, data) = (config.clone(), data.map(Path::to_owned));
        let follow = move || {
            let mut logged = (0, Vec::new());
            loop {
                // Each warning is logged when it first appears, and then once a day.
                let due = (now() / DAY_SECONDS, sender.borrow().warnings());
                if due != logged {
                    due.1.iter().for_each(|warning| tracing::warn!("{warning}"));
                    logged = due;
                }
                if dropped.recv_timeout(CERTIFICATE_PERIOD) != Err(mpsc::RecvTimeoutError::Timeout)
                {
                    return;
                }
                let found = Files::read(&config, data.as_deref());
                if found != seen {
                    let next = sender.borrow().reloaded(found.clone());
                    sender.send_replace(next);
                    seen = found;
                }
            }
        };
        let started = std::thread::Builder::new().name("certificates".into()).spawn(follow);
        started.map_err(|error| tls_error(place, format!("cannot start a thread: {error}")))?;
        Ok(Self(Some(Watched { state, _alive: alive })))
    }

    /// Returns the certificate to use for new connections.
    #[must_use]
    pub fn current(&self) -> Option<Arc<Certificate>> {
        self.0.as_ref()?.state.borrow().current.clone()
    }

    /// Returns whether a client at this address must use TLS. It must if the server has a certificate and the client is
    /// on another host. The caller handles the exception for `--insecure`.
    #[must_use]
    pub fn are_required_of(&self, client: IpAddr) -> bool {
        !client.to_canonical().is_loopback() && self.current().is_some()
    }

    /// Returns warnings that the operator should act on soon, one sentence each.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.0.as_ref().map_or_default(|watched| watched.state.borrow().warnings())
    }
}

impl State {
    /// Returns the new state after the files have changed.
    fn reloaded(&self, found: Result<Option<Files>, TlsError>) -> Self {
        let current = self.current.clone();
        match found.and_then(|files| files.as_ref().map(Files::parse).transpose()) {
            Ok(Some(new)) => {
                let (file, expires) = (new.file.display(), date(new.expires));
                tracing::info!(%file, expires, "loaded a certificate for new connections");
                Self { current: Some(Arc::new(new)), error: None }
            }
            // Keep the current certificate, because deleting a file must not open the server to plaintext connections.
            Ok(None) => {
                let gone = |old: &Certificate| tls_error(&old.file, "the file no longer exists");
                Self { error: current.as_deref().map(gone), current }
            }
            Err(error) => Self { current, error: Some(error) },
        }
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = self.current.as_ref().map_or(Vec::new(), |it| it.warnings(now()));
        let meanwhile = match self.current {
            Some(_) => "the previous certificate stays in use",
            None => "TLS stays off",
        };
        warnings.extend(self.error.iter().map(|error| format!("{error}; {meanwhile}")));
        warnings
    }
}

/// A snapshot of the contents of the certificate, key and CA files.
#[derive(Clone, PartialEq, Eq)]
struct Files {
    certificate: File,
    key: File,
    client_ca: Option<File>,
    authority: Option<PathBuf>,
}

#[derive(Clone, PartialEq, Eq)]
struct File {
    path: PathBuf,
    bytes: Vec<u8>,
    is_public: bool,
}

impl Files {
    fn read(config: &TlsConfig, data: Option<&Path>) -> Result<Option<Self>, TlsError> {
        let (certificate, key, authority) = match (&config.certificate, &config.key, data) {
            (Some(certificate), Some(key), _) => (certificate.clone(), key.clone(), None),
            (Some(one), None, _) | (None, Some(one), _) => {
                return Err(tls_error(one, "set both tls.certificate and tls.key, or neither"));
            }
            (None, None, None) => return Ok(None),
            (None, None, Some(data)) => {
                let file = |name| data.join(DIRECTORY).join(name);
                let absent = [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory];
                if file(CERTIFICATE_FILE).metadata().is_err_and(|it| absent.contains(&it.kind())) {
                    return Ok(None);
                }
                (file(CERTIFICATE_FILE), file(KEY_FILE), Some(file(AUTHORITY_FILE)))
            }
        };
        Ok(Some(Self {
            certificate: File::read(certificate)?,
            key: File::read(key)?,
            client_ca: config.client_ca.clone().map(File::read).transpose()?,
            authority,
        }))
    }

    fn parse(&self) -> Result<Certificate, TlsError> {
        let (chain, mut subjects) = self.certificate.certificates()?;
        let provider = provider();
        let key = key::load(&self.key.bytes, &chain[0], &provider);
        let key =
            key.map_err(|it| tls_error(&self.key.path, it.explain(&self.certificate.path)))?;
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("the provider has cipher suites for TLS 1.3 and 1.2");
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(file) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(file.certificates()?.0);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
                let verifier = verifier.allow_unauthenticated().build();
                builder.with_client_cert_verifier(verifier.map_err(|it| tls_error(&file.path, it))?)
            }
        };
        let certified = SingleCertAndKey::from(CertifiedKey::new(chain, key));
        let mut rustls = builder.with_cert_resolver(Arc::new(certified));
        rustls.ignore_client_order = true;
        // Disable session resumption, because a resumed TLS session would stay valid after the trusted CAs change.
        rustls.session_storage = Arc::new(NoServerSessionStorage {});
        rustls.send_tls13_tickets = 0;
        Ok(Certificate {
            file: self.certificate.path.clone(),
            authority: self.authority.clone(),
            client_ca: self.client_ca.as_ref().map(|file| file.path.clone()),
            expires: subjects.iter().map(|subject| subject.expires).min().unwrap_or_default(),
            names: subjects.swap_remove(0).names,
            exposed_key: self.key.is_public.then(|| self.key.path.clone()),
            rustls: Arc::new(rustls),
        })
    }
}

impl File {
    fn read(path: PathBuf) -> Result<Self, TlsError> {
        let mut bytes = Vec::new();
        let mode = std::fs::OpenOptions::new().read(true).open(&path).and_then(|file| {
            (&file).take(CERTIFICATE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
            Ok(file.metadata()?.permissions().mode())
        });
        let mode = mode.map_err(|error| tls_error(&path, format!("cannot be read: {error}")))?;
        if bytes.len() as u64 > CERTIFICATE_BYTES_MAX {
            return Err(tls_error(&path, "too large for a certificate or a key"));
        }
        Ok(Self { path, bytes: without_bom(&bytes).to_vec(), is_public: mode & 0o004 != 0 })
    }

    /// Parses the certificates in the file and their subjects. Fails unless there is at least one.
    fn certificates(&self) -> Result<(Vec<CertificateDer<'static>>, Vec<Subject>), TlsError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        let mut chain = chain.unwrap_or_default();
        if chain.is_empty() {
            chain.push(self.bytes.clone().into()); // The file may hold one certificate in DER format.
        }
        match chain.iter().map(|der| Subject::from_der(der)).collect::<Option<Vec<_>>>() {
            Some(subjects) => Ok((chain, subjects)),
            None => Err(tls_error(
                &self.path,
                "expected certificates in PEM format (BEGIN CERTIFICATE): convert a PKCS #12 file \
                 with `openssl pkcs12 -nokeys -in FILE`, and others with `openssl x509 -in FILE`",
            )),
        }
    }
}

/// Returns a provider with only forward-secret AEAD cipher suites. The cipher that is fastest on servers comes first.
fn provider() -> Arc<CryptoProvider> {
    let cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        cipher_suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        cipher_suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        cipher_suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ];
    Arc::new(CryptoProvider { cipher_suites, ..pyralog_tls::provider() })
}

fn tls_error(path: &Path, problem: impl fmt::Display) -> TlsError {
    TlsError { path: path.to_owned(), problem: problem.to_string() }
}

/// Returns the current time in seconds since 1970, from the clock that is used to validate certificates.
#[must_use]
pub fn now() -> u64 {
    UnixTime::now().as_secs()
}

/// Formats a time in seconds since 1970 as a date, such as `2031-01-31`.
#[must_use]
pub fn date(seconds: u64) -> String {
    let time = rfc3339(i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000));
    time.split('T').next().unwrap_or_default().to_owned()
}
