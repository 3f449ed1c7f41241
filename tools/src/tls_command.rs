//! `pyralog tls`: manages a small certificate authority (CA) in the data directory, and the certificates that it signs.

use std::fs::Permissions;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pyralog_auth::tls::{
    AUTHORITY_FILE, CERTIFICATE_FILE, Certificate, DAY_SECONDS, DIRECTORY, KEY_FILE, Subject,
    TlsConfig, date, now,
};
use pyralog_runtime::file::blocking;
use pyralog_shard::{DataDirError, ServerConfig, data_dir};
use pyralog_text::exit::Failure;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use serde_json::json;

use crate::args::{TlsCommand, TlsInitArgs, TlsIssueArgs};
use crate::limits::AUTHORITY_DAYS;
use crate::output::{Output, TextStyle, plain};
use crate::session::Session;

/// The file name of the CA's private key, which is stored next to the CA certificate.
const AUTHORITY_KEY_FILE: &str = "ca.key";

/// The time by which a certificate's validity is backdated, for clients whose clocks are slow.
const CLOCK_SKEW_SECONDS: u64 = 3600;

/// The maximum length of a common name (RFC 5280, appendix A).
const USER_BYTES_MAX: usize = 64;

const KEY_MODE: u32 = 0o600;
const CERTIFICATE_MODE: u32 = 0o644;

#[derive(Clone, Copy)]
struct FileOwner {
    user: u32,
    group: u32,
}

/// Runs one of the `tls` commands.
///
/// # Errors
/// Fails if a name or a setting is invalid (exit code 2), or if a file cannot be read or written (exit code 1).
pub(crate) fn run(mut session: Session, command: &TlsCommand) -> Result<(), Failure> {
    let place = match command {
        TlsCommand::Init(args) => &args.place,
        TlsCommand::Issue(args) => &args.place,
        TlsCommand::Show(args) => &args.place,
    };
    session.flag("data-dir", "server.data_dir", place.data_dir.clone());
    let (server, output) = (session.settings()?.server, session.output);
    let data = server.data.path().map(|data| std::path::absolute(data).unwrap_or(data.into()));
    let folder = || {
        let none = Failure::usage("a memory-only server has no directory for certificates").hint(
            "create the certificates with a data directory, then set tls.certificate and \
                 tls.key",
        );
        data.as_ref().map(|data| data.join(DIRECTORY)).ok_or(none)
    };
    match command {
        TlsCommand::Init(args) => {
            let folder = folder()?;
            let is_used = check_data_dir(folder.parent().unwrap_or(&folder), &server, args)?;
            init(&folder, &server, args)?;
            show(output, &TlsConfig::default(), data.as_deref())?;
            if !is_used {
                output.caution(
                    "warning:",
                    "no server has used this data directory yet; the certificate applies only to \
                     a server that starts with it",
                );
            }
            print_tls_next_steps(output, &folder, &server);
            Ok(())
        }
        TlsCommand::Issue(args) => issue(output, &folder()?, args),
        TlsCommand::Show(_) => show(output, &server.tls, data.as_deref()),
    }
}

/// Returns whether a server has used the directory `data`. Fails if no server will read a certificate there.
fn check_data_dir(data: &Path, server: &ServerConfig, args: &TlsInitArgs) -> Result<bool, Failure> {
    let hint =
        "pass the server's data directory with --data-dir; `pyralog serve` prints it at startup";
    let wrong = |error: DataDirError| Failure::failed(error.to_string()).hint(hint);
    if data_dir::identity_of(data).map_err(wrong)?.is_some() {
        return Ok(true);
    }
    if data.exists() {
        data_dir::refuse_foreign(data).map_err(wrong)?;
    }
    // The default directory is relative, so it is wrong wherever the server was not started.
    let is_taken = |error: io::Error| error.kind() == io::ErrorKind::AddrInUse;
    if args.place.data_dir.is_none() && TcpListener::bind(server.listen).is_err_and(is_taken) {
        let text = format!("the server on {} does not use {}", server.listen, data.display());
        return Err(Failure::failed(text).hint(hint));
    }
    Ok(false)
}

/// Creates or renews the server certificate. The certificate file is written last, because a running server loads the
/// other files only after the certificate file exists.
fn init(folder: &Path, server: &ServerConfig, args: &TlsInitArgs) -> Result<(), Failure> {
    let before = std::fs::read(folder.join(CERTIFICATE_FILE)).unwrap_or_default();
    let before = Subject::from_pem(&before).map_or_default(|it| it.names);
    let names = names(&args.host, before, server)?;
    let own = std::fs::read_to_string(folder.join(AUTHORITY_FILE)).ok(); // `Authority::read` reports any error
    let authority = match &args.authority {
        Some(other) => Authority::read(other)?,
        None if folder.join(AUTHORITY_FILE).exists() => Authority::read(folder)?,
        None => Authority::new()?,
    };
    if own.is_some_and(|own| own != authority.pem) {
        return Err(Failure::failed(format!("{} has another authority", folder.display())).hint(
            "remove that directory to replace the authority; clients then need the new ca.pem",
        ));
    }
    let mut params = CertificateParams::new(names).map_err(not_created)?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let (pem, key) = authority.sign(params, "Pyralog server", args.days)?;
    let owner = create_folder(folder).map_err(|error| unwritable(folder, &error))?;
    // The key of an existing CA stays where its owner keeps it, because it can impersonate any user.
    if args.authority.is_none() {
        write(&folder.join(AUTHORITY_KEY_FILE), &authority.key.serialize_pem(), KEY_MODE, owner)?;
    }
    write(&folder.join(AUTHORITY_FILE), &authority.pem, CERTIFICATE_MODE, owner)?;
    write(&folder.join(KEY_FILE), &key.serialize_pem(), KEY_MODE, owner)?;
    write(&folder.join(CERTIFICATE_FILE), &pem, CERTIFICATE_MODE, owner)
}

/// Creates the certificate directory. If root runs the command, gives the new directories to the owner of the data
/// directory, or else of its nearest existing ancestor, and returns that owner. The server runs as that user.
fn create_folder(folder: &Path) -> io::Result<Option<FileOwner>> {
    let existing = folder.ancestors().skip(1).find_map(|it| Some((it, it.metadata().ok()?)));
    blocking::create_dir_all(folder)?;
    let is_root = rustix::process::geteuid().is_root();
    let Some((ancestor, metadata)) = existing.filter(|(_, it)| is_root && it.uid() != 0) else {
        return Ok(None);
    };
    let owner = FileOwner { user: metadata.uid(), group: metadata.gid() };
    for created in folder.ancestors().take_while(|it| *it != ancestor) {
        lchown(created, Some(owner.user), Some(owner.group))?;
    }
    Ok(Some(owner))
}

/// Returns the distinct host names and addresses for the server certificate, starting with the names that the user
/// gave.
fn names(
    given: &[String],
    before: Vec<String>,
    server: &ServerConfig,
) -> Result<Vec<String>, Failure> {
    if let Some(wrong) = given.iter().find(|name| host(name).is_none()) {
        return Err(Failure::usage(format!(
            "--host {wrong:?}: expected a host name or an address, without a port"
        )));
    }
    let kafka = server.kafka.as_ref().and_then(|kafka| Some(kafka.advertised.clone()?.0));
    let told = [server.advertised.clone(), server.cluster.advertised.clone(), kafka];
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    // Ignore a failure to list the interfaces. The user sees the certificate's names and can add missing addresses.
    let addresses = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip().to_be_bytes()));
        let v6 = address.as_sockaddr_in6().map(nix::sys::socket::SockaddrIn6::ip);
        let v6 = v6.filter(|ip| !ip.is_unicast_link_local()).map(IpAddr::from);
        v4.or(v6).filter(|ip| !ip.is_loopback()).map(|ip| ip.to_string())
    });
    let all = given.iter().cloned().chain(before).chain(told.into_iter().flatten());
    let all = all.chain([machine]).chain(addresses);
    let mut names = Vec::new();
    for name in all.chain(["localhost", "127.0.0.1", "::1"].map(String::from)) {
        let name = host(&name).filter(|name| !names.contains(name));
        names.extend(name);
    }
    Ok(names)
}

/// Normalizes a host name or IP address for use in a certificate. Returns `None` if `text` is neither.
fn host(text: &str) -> Option<String> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Some(address.to_string());
    }
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    text.strip_prefix("*.").unwrap_or(text).split('.').all(is_label).then(|| text.to_lowercase())
}

fn print_tls_next_steps(output: Output, folder: &Path, server: &ServerConfig) {
    if output.json() {
        return;
    }
    if server.tls.certificate.is_some() {
        return output.note("the server does not use these files while tls.certificate is set");
    }
    output.note(&format!(
        "A running server loads the certificate within a second; clients on other hosts must then \
         use TLS.\n\
         Copy only {} to those hosts. Then run:\n  pyralog status --server HOST:{} --ca ca.pem",
        folder.join(AUTHORITY_FILE).display(),
        server.listen.port()
    ));
}

fn issue(output: Output, folder: &Path, args: &TlsIssueArgs) -> Result<(), Failure> {
    let user = &args.user;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    if !(1..=USER_BYTES_MAX).contains(&user.len()) || !user.bytes().all(is_allowed) {
        return Err(Failure::usage(format!(
            "user {user:?}: expected 1 to {USER_BYTES_MAX} letters, digits or characters of -_.@"
        )));
    }
    let authority = Authority::read(args.authority.as_deref().unwrap_or(folder))?;
    let [file, key_file] = ["pem", "key"].map(|end| args.out.join(format!("{user}.{end}")));
    if let Some(taken) = [&file, &key_file].into_iter().find(|path| path.exists()) {
        return Err(Failure::failed(format!("{} already exists", taken.display()))
            .hint("remove it, or choose another directory with --out DIR"));
    }
    let mut params = CertificateParams::default();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let (pem, key) = authority.sign(params, user, args.days)?;
    blocking::create_dir_all(&args.out).map_err(|error| unwritable(&args.out, &error))?;
    write(&key_file, &key.serialize_pem(), KEY_MODE, None)?;
    write(&file, &pem, CERTIFICATE_MODE, None)?;
    let expires = Subject::from_pem(pem.as_bytes()).map_or(0, |subject| subject.expires);
    let (file, key_file) = (file.display().to_string(), key_file.display().to_string());
    if output.json() {
        let issued =
            json!({ "certificate": file, "key": key_file, "expires_unix_seconds": expires });
        return output.document(&issued);
    }
    output.line(&format!("wrote {file} and {key_file}, valid until {}", date(expires)))?;
    let ca = folder.join(pyralog_auth::tls::AUTHORITY_FILE);
    output.note(&format!(
        "the server accepts this certificate if tls.client_ca is set to {}:",
        ca.display()
    ));
    output.note(&format!(
        "  pyralog whoami --ca ca.pem --set client.certificate={file} --set client.key={key_file}"
    ));
    Ok(())
}

fn show(output: Output, config: &TlsConfig, data: Option<&Path>) -> Result<(), Failure> {
    let loaded = Certificate::load(config, data).map_err(|it| Failure::failed(it.to_string()))?;
    let certificate = loaded.ok_or_else(|| {
        Failure::failed("this server has no certificate").hint(
            "create one with `pyralog tls init`, or choose another data directory with \
                 --data-dir DIR",
        )
    })?;
    let warnings = certificate.warnings(now());
    let shown = |path: &PathBuf| path.display().to_string();
    let (authority, client_ca) = (certificate.authority.as_ref(), certificate.client_ca.as_ref());
    if output.json() {
        return output.document(&json!({
            "certificate": shown(&certificate.file),
            "names": certificate.names,
            "expires_unix_seconds": certificate.expires,
            "authority": authority.map(shown),
            "client_ca": client_ca.map(shown),
            "warnings": warnings,
        }));
    }
    let lines = [
        ("certificate", Some(shown(&certificate.file))),
        ("names", Some(certificate.names.join(" "))),
        ("expires", Some(date(certificate.expires))),
        ("authority", authority.map(shown)),
        ("client ca", client_ca.map(shown)),
    ];
    let warnings = warnings.into_iter().map(|warning| ("warning", Some(warning)));
    for (name, value) in lines.into_iter().chain(warnings) {
        let Some(value) = value else { continue };
        let name = output.paint(TextStyle::Faint, &format!("{name:<11}"));
        output.line(&format!("{name} {}", plain(&value)))?;
    }
    Ok(())
}

/// A certificate authority (CA) created by `tls init`. The CA's name is derived from its key, so signing does not
/// require parsing the CA certificate. The name also shows whether the certificate file and the key file belong
/// together.
struct Authority {
    pem: String,
    key: KeyPair,
    /// The expiry time, in Unix seconds.
    expires: u64,
}

impl Authority {
    fn new() -> Result<Self, Failure> {
        let (key, expires) = (new_key()?, now() + AUTHORITY_DAYS * DAY_SECONDS);
        let pem = Self::params(&key, expires).self_signed(&key).map_err(not_created)?.pem();
        Ok(Self { pem, key, expires })
    }

    fn read(folder: &Path) -> Result<Self, Failure> {
        let read = |name| {
            let path = folder.join(name);
            std::fs::read_to_string(&path).map_err(|error| {
                Failure::failed(format!("cannot read the certificate authority file {}: {error}", path.display()))
                    .hint("if you keep ca.pem and ca.key elsewhere, name that directory with --authority DIR; the first `pyralog tls init` creates them")
            })
        };
        let (pem, key) = (read(AUTHORITY_FILE)?, read(AUTHORITY_KEY_FILE)?);
        let refused = |problem: &str| {
            Failure::failed(format!("the certificate authority in {} {problem}", folder.display())).hint(
                "remove that directory and run `pyralog tls init` to create a new authority; to \
                 use a certificate from another authority, set tls.certificate and tls.key",
            )
        };
        match (Subject::from_pem(pem.as_bytes()), KeyPair::from_pem(&key)) {
            (Some(subject), _) if subject.expires < now() => Err(refused("has expired")),
            (Some(subject), Ok(key)) if subject.common_name == Some(Self::name(&key)) => {
                Ok(Self { pem, key, expires: subject.expires })
            }
            _ => Err(refused("is corrupt or was not created by `pyralog tls init`")),
        }
    }

    fn name(key: &KeyPair) -> String {
        format!("Pyralog authority {}", &blake3::hash(key.public_key_raw()).to_hex()[..16])
    }

    fn params(key: &KeyPair, expires: u64) -> CertificateParams {
        let mut params =
            with_name_and_validity(CertificateParams::default(), &Self::name(key), expires);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
    }

    /// Generates a key and signs a certificate for it. The certificate never expires later than the CA, so a warning
    /// about the certificate's expiry also covers the CA's expiry.
    fn sign(
        &self,
        params: CertificateParams,
        name: &str,
        days: u64,
    ) -> Result<(String, KeyPair), Failure> {
        let expires = now() - CLOCK_SKEW_SECONDS + days * DAY_SECONDS;
        let mut params = with_name_and_validity(params, name, expires.min(self.expires));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = new_key()?;
        let issuer = Issuer::new(Self::params(&self.key, self.expires), &self.key);
        Ok((params.signed_by(&key, &issuer).map_err(not_created)?.pem(), key))
    }
}

/// Generates a P-256 key. Every client supports this curve, and handshake signatures are many times faster than with
/// P-384.
fn new_key() -> Result<KeyPair, Failure> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(not_created)
}

/// Sets the common name and the validity period in `params`.
fn with_name_and_validity(
    mut params: CertificateParams,
    name: &str,
    expires: u64,
) -> CertificateParams {
    let at = |seconds| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (at(now() - CLOCK_SKEW_SECONDS), at(expires));
    params
}

/// Atomically replaces a file. It has its mode and its owner before it appears, because a server may read it at once.
fn write(path: &Path, text: &str, mode: u32, owner: Option<FileOwner>) -> Result<(), Failure> {
    let replace = || {
        let folder = path.parent().unwrap_or(Path::new("."));
        let mut file = tempfile::NamedTempFile::new_in(folder)?; // mode 600
        io::Write::write_all(&mut file, text.as_bytes())?;
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        if let Some(FileOwner { user, group }) = owner {
            fchown(file.as_file(), Some(user), Some(group))?;
        }
        file.as_file().sync_all()?;
        file.persist(path)?;
        blocking::sync_dir(folder)
    };
    replace().map_err(|error| unwritable(path, &error))
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot write {}: {error}", path.display()))
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn not_created(error: rcgen::Error) -> Failure {
    Failure::failed(format!("cannot create a certificate: {error}"))
}
