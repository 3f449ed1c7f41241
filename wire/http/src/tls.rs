//! The certificate that a program shows to its clients: reading it from files, and reading it again when they change.
//!
//! All listeners of a program share one [`Certificates`]. Those on Tokio accept with [`Listener`] or
//! [`Certificates::accept`]; the cores take [`Certificate::rustls`]. A thread reads the files every [`CERTIFICATE_PERIOD`] and
//! compares their contents, because times of modification miss a link that was pointed elsewhere.

mod listener;
mod x509;

use std::fmt;
use std::io::{self, Read};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use tokio::sync::watch;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::crypto::ring::{cipher_suite, default_provider};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::{Error, RootCertStore, ServerConfig, version};

use crate::limits::{CERTIFICATE_BYTES_MAX, CERTIFICATE_PERIOD, EXPIRY_WARNING_DAYS};
use crate::moment::rfc3339;

pub use listener::{Listener, Peer, Stream, refuse_plain};
pub use x509::Subject;

/// The folder that `pyralog tls init` makes in a data directory.
pub const FOLDER: &str = "tls";
/// The certificate of the authority in [`FOLDER`].
pub const AUTHORITY_FILE: &str = "ca.pem";
/// The certificate of the server in [`FOLDER`].
pub const CERTIFICATE_FILE: &str = "server.pem";
/// The key of the server in [`FOLDER`].
pub const KEY_FILE: &str = "server.key";

/// Seconds of a day.
pub const DAY_SECONDS: u64 = 86_400;

/// The settings `tls.*`: PEM files. Without `certificate` and `key`, those in [`FOLDER`] are used once they exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// The certificate of the server, followed by those of intermediate authorities.
    pub certificate: Option<PathBuf>,
    /// Its private key.
    pub key: Option<PathBuf>,
    /// The authorities of client certificates. There is no default: the authority in [`FOLDER`] lies beside its key, and a copy of
    /// the data directory must not let anybody in.
    pub client_ca: Option<PathBuf>,
}

/// A file cannot be used. Displays as a sentence that says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsError {
    path: PathBuf,
    problem: String,
}

impl fmt::Display for TlsError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.path.display(), self.problem)
    }
}

impl std::error::Error for TlsError {}

/// A certificate whose key matches it, ready for handshakes.
#[derive(Debug)]
pub struct Certificate {
    /// The file that it was read from.
    pub file: PathBuf,
    /// The file that clients have to trust, if `pyralog tls init` made the certificate.
    pub authority: Option<PathBuf>,
    /// The authorities of client certificates, if clients may show one.
    pub client_ca: Option<PathBuf>,
    /// The host names and addresses for which it is valid.
    pub names: Vec<String>,
    /// When the first certificate of its chain expires, in seconds since 1970.
    pub expires: u64,
    /// The file of its key, if every user of the machine can read that.
    exposed_key: Option<PathBuf>,
    rustls: Arc<ServerConfig>,
}

impl Certificate {
    /// Reads the certificate of a server with these settings and this data directory; `None` if it has none. Blocks.
    ///
    /// # Errors
    /// If a file cannot be read or is not what it should be, or the key belongs to another certificate.
    pub fn load(config: &TlsConfig, data: Option<&Path>) -> Result<Option<Self>, TlsError> {
        Files::read(config, data)?.as_ref().map(Files::parse).transpose()
    }

    /// The settings for handshakes: TLS 1.3, without resumption.
    #[must_use]
    pub fn rustls(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.rustls)
    }

    /// The host that clients should name to reach a listener at this address, so that they accept this certificate.
    #[must_use]
    pub fn host(&self, address: IpAddr, advertised: Option<&String>) -> String {
        let is_shared = |name: &&String| *name != "localhost" && !name.contains('*');
        let named = advertised.or(self.names.iter().find(is_shared));
        named.filter(|_| !address.is_loopback()).cloned().unwrap_or(address.to_string())
    }

    /// What the operator should do soon, a sentence each. `now` is in seconds since 1970.
    #[must_use]
    pub fn warnings(&self, now: u64) -> Vec<String> {
        let mut warnings = Vec::new();
        let (file, date) = (self.file.display(), date(self.expires));
        let renew = match self.authority {
            Some(_) => "`pyralog tls init` renews it",
            None => "replace the file",
        };
        if self.expires < now + EXPIRY_WARNING_DAYS * DAY_SECONDS {
            let when = if self.expires < now { "has expired" } else { "expires" };
            warnings.push(format!("the certificate {file} {when} on {date}: {renew}"));
        }
        warnings.extend(self.exposed_key.iter().map(|key| {
            format!("every user of this machine can read {}: run chmod 600 on it", key.display())
        }));
        warnings
    }
}

/// The certificate that a program has now, if any. Clones follow the same files; the default never has a certificate.
///
/// Asking takes a read lock that is contended only while a pointer is replaced. Do it per connection, not per record.
#[derive(Clone, Debug, Default)]
pub struct Certificates(Option<Watched>);

#[derive(Clone, Debug)]
struct Watched {
    state: watch::Receiver<State>,
    /// The thread ends when the last clone is dropped.
    _alive: mpsc::Sender<()>,
}

#[derive(Debug)]
struct State {
    current: Option<Arc<Certificate>>,
    /// Why the files are not in use as they are now.
    refused: Option<TlsError>,
}

impl Certificates {
    /// Reads the certificate as [`Certificate::load`] does, and starts a thread that follows its files. Blocks.
    ///
    /// # Errors
    /// As there. Later errors keep the certificate that is in use, and become [warnings](Self::warnings).
    pub fn watch(config: &TlsConfig, data: Option<&Path>) -> Result<Self, TlsError> {
        let mut seen = Files::read(config, data);
        let current = seen.clone()?.as_ref().map(Files::parse).transpose()?.map(Arc::new);
        let Some(place) = config.certificate.as_deref().or(data) else { return Ok(Self(None)) };
        let (sender, state) = watch::channel(State { current, refused: None });
        let (alive, dropped) = mpsc::channel();
        let (config, data) = (config.clone(), data.map(Path::to_owned));
        let follow = move || {
            let mut logged = (0, Vec::new());
            loop {
                // Each warning is logged when it appears, and then once a day.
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
                    let next = sender.borrow().after(found.clone());
                    sender.send_replace(next);
                    seen = found;
                }
            }
        };
        let started = std::thread::Builder::new().name("certificates".into()).spawn(follow);
        started.map_err(|error| refused(place, format!("cannot start a thread: {error}")))?;
        Ok(Self(Some(Watched { state, _alive: alive })))
    }

    /// The certificate for new connections.
    #[must_use]
    pub fn current(&self) -> Option<Arc<Certificate>> {
        self.0.as_ref()?.state.borrow().current.clone()
    }

    /// Whether a client at this address must use TLS: there is a certificate, and the client is on another machine. The
    /// caller makes the exception for `--insecure`.
    #[must_use]
    pub fn are_required_of(&self, client: IpAddr) -> bool {
        !client.to_canonical().is_loopback() && self.current().is_some()
    }

    /// What the operator should do soon, a sentence each.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.0.as_ref().map(|watched| watched.state.borrow().warnings()).unwrap_or_default()
    }
}

impl State {
    /// The state after the files have changed.
    fn after(&self, found: Result<Option<Files>, TlsError>) -> Self {
        let current = self.current.clone();
        match found.and_then(|files| files.as_ref().map(Files::parse).transpose()) {
            Ok(Some(new)) => {
                let (file, expires) = (new.file.display(), date(new.expires));
                tracing::info!(%file, expires, "loaded a certificate for new connections");
                Self { current: Some(Arc::new(new)), refused: None }
            }
            // A file that disappears must not open the server to plain text.
            Ok(None) => {
                let gone = |old: &Certificate| refused(&old.file, "the file is gone");
                Self { refused: current.as_deref().map(gone), current }
            }
            Err(error) => Self { current, refused: Some(error) },
        }
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = self.current.as_ref().map_or(Vec::new(), |it| it.warnings(now()));
        let meanwhile = match self.current {
            Some(_) => "the previous certificate stays in use",
            None => "TLS stays off",
        };
        warnings.extend(self.refused.iter().map(|error| format!("{error}; {meanwhile}")));
        warnings
    }
}

/// The files of a certificate at one moment.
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
                return Err(refused(one, "set both tls.certificate and tls.key, or neither"));
            }
            (None, None, None) => return Ok(None),
            (None, None, Some(data)) => {
                let file = |name| data.join(FOLDER).join(name);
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
        let key = PrivateKeyDer::from_pem_slice(&self.key.bytes).map_err(|_| {
            refused(&self.key.path, "expected a private key in PEM format, without a password")
        })?;
        let provider = provider();
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])
            .expect("the ciphers are those of TLS 1.3");
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(file) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(file.certificates()?.0);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
                let verifier = verifier.allow_unauthenticated().build();
                builder.with_client_cert_verifier(verifier.map_err(|it| refused(&file.path, it))?)
            }
        };
        let mut rustls = builder.with_single_cert(chain, key).map_err(|error| {
            let file = self.certificate.path.display();
            let problem = match error {
                Error::InconsistentKeys(_) => format!("this is not the key of {file}"),
                error => format!("cannot be used with {file}: {error}"),
            };
            refused(&self.key.path, problem)
        })?;
        rustls.ignore_client_order = true;
        // A resumed session would outlive a change of the authorities.
        rustls.session_storage = Arc::new(NoServerSessionStorage {});
        rustls.send_tls13_tickets = 0;
        rustls.enable_secret_extraction = true; // for the record layer of the cores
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
        let mode = mode.map_err(|error| refused(&path, format!("cannot be read: {error}")))?;
        if bytes.len() as u64 > CERTIFICATE_BYTES_MAX {
            return Err(refused(&path, "too large for a certificate or a key"));
        }
        Ok(Self { path, bytes, is_public: mode & 0o004 != 0 })
    }

    /// The certificates in it, at least one, and what each says.
    fn certificates(&self) -> Result<(Vec<CertificateDer<'static>>, Vec<Subject>), TlsError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        let chain = chain.unwrap_or_default();
        match chain.iter().map(|der| Subject::from_der(der)).collect::<Option<Vec<_>>>() {
            Some(subjects) if !subjects.is_empty() => Ok((chain, subjects)),
            _ => Err(refused(&self.path, "expected certificates in PEM format")),
        }
    }
}

/// All ciphers of TLS 1.3, first the one that is fastest on servers.
fn provider() -> Arc<CryptoProvider> {
    let cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    Arc::new(CryptoProvider { cipher_suites, ..default_provider() })
}

fn refused(path: &Path, problem: impl fmt::Display) -> TlsError {
    TlsError { path: path.to_owned(), problem: problem.to_string() }
}

/// Seconds since 1970, by the clock that certificates are checked with.
#[must_use]
pub fn now() -> u64 {
    UnixTime::now().as_secs()
}

/// The day of a time in seconds since 1970, such as `2031-01-31`.
#[must_use]
pub fn date(seconds: u64) -> String {
    let time = rfc3339(i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000));
    time.split('T').next().unwrap_or_default().to_owned()
}
