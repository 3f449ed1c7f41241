//! Tests of client TLS: certificates, the three ports, and the error messages that users see.

use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use pyralog_auth::tls::{Subject, now};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, cipher_suite};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedCipherSuite};
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{FinishedCommand, RunningTestServer, pyralog, run, run_with};

/// An `ApiVersions` version 0 request with correlation id 7. The next constant holds the first bytes of the response,
/// without the length prefix.
const KAFKA_REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 255, 255];
const KAFKA_ANSWER: [u8; 6] = [0, 0, 0, 7, 0, 0];

/// A temporary data directory.
struct Data(TempDir);

impl Data {
    fn empty() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn with_certificate() -> Self {
        let data = Self::empty();
        data.tls(&["init"]).text();
        data
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn file(&self, name: &str) -> String {
        self.path().join("tls").join(name).to_str().unwrap().to_owned()
    }

    fn tls(&self, words: &[&str]) -> FinishedCommand {
        run(&[&["tls"], words, &["--data-dir", self.path().to_str().unwrap()]].concat())
    }
}

fn port<'s>(served: &'s RunningTestServer, name: &str) -> &'s str {
    served.ready[name].as_str().unwrap()
}

/// Sends `request` in the same write as the end of the handshake, and returns the first `len` bytes of the response.
/// The client hello is large and spans many TLS records.
fn over_tls(
    data: &Data,
    address: &str,
    cipher: SupportedCipherSuite,
    request: &[u8],
    len: usize,
) -> Vec<u8> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(data.file("ca.pem")).unwrap()).unwrap();
    #[expect(deprecated, reason = "the server also serves clients without ML-KEM")]
    let provider = CryptoProvider { cipher_suites: vec![cipher], ..ring::default_provider() };
    let builder = ClientConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    (config.alpn_protocols, config.max_fragment_size) = (vec![vec![b'x'; 250]; 80], Some(1000));
    let name = address.parse::<SocketAddr>().unwrap().ip().into();
    let mut tls = ClientConnection::new(Arc::new(config), name).unwrap();
    let mut socket = TcpStream::connect(address).unwrap();
    tls.writer().write_all(request).unwrap();
    let mut answer = Vec::new();
    while answer.len() < len {
        let mut flight = Vec::new();
        while tls.write_tls(&mut flight).unwrap() > 0 {}
        socket.write_all(&flight).unwrap();
        assert!(tls.read_tls(&mut socket).unwrap() > 0, "closed after {answer:?}");
        tls.process_new_packets().unwrap();
        tls.reader().read_to_end(&mut answer).ok(); // An error means that no more data is available yet.
    }
    answer[..len].to_vec()
}

/// Sends `request` without TLS. Returns the first `len` bytes of the response, or fewer if the server closes the
/// connection.
fn in_plain(address: &str, request: &[u8], len: u64) -> Vec<u8> {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.write_all(request).unwrap();
    let mut answer = Vec::new();
    socket.take(len).read_to_end(&mut answer).ok(); // The read fails if the server closes the connection without reading the request.
    answer
}

fn get(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").into_bytes()
}

fn metrics(served: &RunningTestServer) -> String {
    String::from_utf8(in_plain(port(served, "http"), &get("/metrics"), u64::MAX)).unwrap()
}

/// Polls until `is_there` holds. The server checks its certificate files only once per second.
fn until(mut is_there: impl FnMut() -> bool) {
    let deadline = now() + 60;
    while !is_there() {
        assert!(now() < deadline, "the server has not noticed it");
    }
}

#[test]
fn records_pass_encrypted_and_plain_on_the_same_port() {
    let data = Data::with_certificate();
    let served = RunningTestServer::start(data.path(), &[]);
    let ca = data.file("ca.pem");
    served.run(&["log", "create", "a", "--partitions", "1", "--ca", &ca]).text();
    let lines: String =
        (0..3000).map(|number| format!("{number:01000}\n")).collect::<Vec<_>>().concat();
    served.run_with(&["produce", "a", "--ca", &ca], lines.as_bytes()).text();
    assert!(served.run(&["consume", "a", "--from", "earliest", "--ca", &ca]).text() == lines);
    assert!(served.run(&["consume", "a", "--from", "earliest"]).text() == lines);
    served.run(&["id", "next", "--ca", &ca]).text();
    let backup = Data::empty();
    served.run(&["backup", backup.path().to_str().unwrap(), "--ca", &ca]).text();
    let _silent = TcpStream::connect(served.address()).unwrap();
    assert_eq!(served.stop().0, 0);
    run(&["inspect", data.path().to_str().unwrap()]).text();
}

#[test]
fn kafka_and_http_take_every_cipher_and_data_right_behind_the_handshake() {
    let data = Data::with_certificate();
    let served = RunningTestServer::start(data.path(), &["--kafka", "127.0.0.1:0"]);
    let (kafka, http) = (port(&served, "kafka"), port(&served, "http"));
    // Stalled handshakes must not block other connections.
    let _stuck = [kafka, http].map(|address| {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.write_all(&[0x16, 3, 1]).unwrap();
        socket
    });
    for cipher in [
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ] {
        assert_eq!(over_tls(&data, kafka, cipher, &KAFKA_REQUEST, 10)[4..], KAFKA_ANSWER);
        assert_eq!(over_tls(&data, http, cipher, &get("/logs"), 12), b"HTTP/1.1 200");
    }
    assert_eq!(in_plain(kafka, &KAFKA_REQUEST, 10)[4..], KAFKA_ANSWER);
    assert_eq!(in_plain(kafka, &[0x16, 3, 1, 0, 4, 9, 0, 0, 0], 1), [0x15], "an alert");
    let counted = "pyralog_connections_failed_total 1\n"; // Connections that close cleanly do not count as failed.
    until(|| metrics(&served).contains(counted));
}

#[test]
fn other_machines_need_an_account_and_tls_unless_the_server_is_insecure() {
    let (data, home) = (Data::empty(), tempfile::tempdir().unwrap());
    let names = Data::empty().tls(&["init", "--json"]).json()["names"].clone();
    let addresses = names.as_array().unwrap().iter().filter_map(|it| it.as_str()?.parse().ok());
    // A connection from the address of a network interface counts as coming from another host.
    let Some(own) = addresses.into_iter().find(|ip: &IpAddr| ip.is_ipv4() && !ip.is_loopback())
    else {
        return pyralog_skip::skip("an IPv4 address other than loopback");
    };
    let everywhere = ["--listen", "0.0.0.0:0", "--http", "0.0.0.0:0"];
    let at = |served: &RunningTestServer, name, host: IpAddr| {
        SocketAddr::new(host, port(served, name).parse::<SocketAddr>().unwrap().port()).to_string()
    };
    let from = |host, served: &RunningTestServer, words: &[&str]| {
        let mut command = pyralog(&[words, &["--server", &at(served, "listen", host)]].concat());
        command
            .env("HOME", home.path())
            .env("PYRALOG_USER", "ann")
            .env("PYRALOG_PASSWORD", "a password");
        FinishedCommand::of(command.output().unwrap())
    };
    let served =
        RunningTestServer::start(data.path(), &[&everywhere[..], &["--insecure"]].concat());
    from(own, &served, &["log", "create", "pay"]).text();
    assert_eq!(in_plain(&at(&served, "http", own), &get("/metrics"), 12), b"HTTP/1.1 200");
    served.kill();

    let served = RunningTestServer::start(data.path(), &everywhere);
    let (http, local) = (at(&served, "http", own), at(&served, "listen", [127, 0, 0, 1].into()));
    let anonymous = run(&["consume", "pay", "--server", &at(&served, "listen", own)]).failed(1);
    assert!(anonymous.contains("pyralog user add"), "{anonymous}");
    assert_eq!(in_plain(&http, &get("/metrics"), 12), b"HTTP/1.1 403");
    assert_eq!(in_plain(&http, &get("/readyz"), 12), b"HTTP/1.1 200");
    run_with(&["user", "add", "ann", "--password-stdin", "--server", &local], b"a password").text();
    assert!(from(own, &served, &["consume", "pay"]).failed(1).contains("pyralog tls init"));

    data.tls(&["init"]).text();
    let secure = ["consume", "pay", "--ca", &data.file("ca.pem")];
    until(|| from(own, &served, &secure).code == 0);
    let refusal = from(own, &served, &["status"]).failed(1);
    assert!(refusal.contains("requires TLS") && refusal.contains("--ca"), "{refusal}");
    assert_eq!(in_plain(&http, &get("/readyz"), 12), b"HTTP/1.1 200");

    let remove = ["user", "remove", "ann", "--open", "--ca", &data.file("ca.pem")];
    from(own, &served, &remove).text();
    assert!(from(own, &served, &secure).failed(1).contains("pyralog user add"));
    let cipher = cipher_suite::TLS13_AES_128_GCM_SHA256;
    assert_eq!(over_tls(&data, &http, cipher, &get("/metrics"), 12), b"HTTP/1.1 403");
}

#[test]
fn a_certificate_is_created_only_where_a_server_reads_it() {
    let home = Data::empty();
    let served = RunningTestServer::start(&home.path().join("pyralog-data"), &[]);
    assert!(home.tls(&["init"]).failed(1).contains("--data-dir"));
    assert!(!home.path().join("tls").exists());

    let elsewhere = Data::empty();
    let mut init =
        pyralog(&["tls", "init", "--set", &format!("server.listen={}", served.address())]);
    let refusal = FinishedCommand::of(init.current_dir(elsewhere.path()).output().unwrap());
    assert!(refusal.failed(1).contains("does not use"));
    assert!(elsewhere.tls(&["init"]).stderr.contains("no server has used"));
}

#[test]
fn root_leaves_the_files_to_the_owner_of_the_data_directory() {
    if !rustix::process::geteuid().is_root() {
        return pyralog_skip::skip("root");
    }
    let data = Data::empty();
    chown(data.path(), Some(65_534), Some(65_533)).unwrap();
    data.tls(&["init"]).text();
    let files = fs::read_dir(data.file("")).unwrap().map(|entry| entry.unwrap().path());
    let owner = |path| fs::metadata(path).map(|it| (it.uid(), it.gid())).unwrap();
    let owners: Vec<_> = files.chain([data.file("").into()]).map(owner).collect();
    assert_eq!(owners, [(65_534, 65_533); 5]);
}

#[test]
fn a_running_server_follows_its_files_and_keeps_what_works() {
    let (data, other) = (Data::empty(), Data::with_certificate());
    let served = RunningTestServer::start(data.path(), &[]);
    let refusal = served.run(&["status", "--ca", &other.file("ca.pem")]).failed(3);
    assert!(refusal.contains("does not speak TLS"), "{refusal}");

    let ca = data.file("ca.pem");
    let problems = || served.run(&["status", "--json", "--ca", &ca]).json()["problems"].to_string();
    let first = data.tls(&["init", "--days", "20", "--host", "a.example", "--json"]).json();
    let has = |certificate: &Value| {
        let expires = &certificate["expires_unix_seconds"];
        metrics(&served).contains(&format!("pyralog_tls_certificate_expiry_seconds {expires}\n"))
    };
    until(|| has(&first));
    assert!(problems().contains("renew it with `pyralog tls init`"));
    assert_eq!(served.status()["ready"], true);
    let doctor = run(&["doctor", "--read-only", "--data-dir", data.path().to_str().unwrap()]);
    assert!(String::from_utf8(doctor.stdout).unwrap().contains("warn  certificate"));

    fs::copy(other.file("server.key"), data.file("server.key")).unwrap();
    until(|| problems().contains("the key does not match the certificate"));
    fs::remove_file(data.file("server.key")).unwrap();
    until(|| problems().contains("cannot be read"));

    let authority = fs::read(&ca).unwrap();
    let renewed = data.tls(&["init", "--json"]).json();
    until(|| has(&renewed));
    assert_eq!(problems(), "[]");
    assert_eq!((&renewed["names"], fs::read(&ca).unwrap()), (&first["names"], authority));

    fs::set_permissions(data.file("server.key"), fs::Permissions::from_mode(0o644)).unwrap();
    until(|| problems().contains("chmod 600"));
    fs::remove_file(data.file("server.pem")).unwrap();
    until(|| problems().contains("the file no longer exists"));
}

#[test]
fn a_client_is_told_what_is_wrong_with_a_certificate() {
    let (data, other) = (Data::with_certificate(), Data::with_certificate());
    // On Linux all of 127/8 is loopback, but the certificate names only 127.0.0.1.
    let misnamed = RunningTestServer::start(other.path(), &["--listen", "127.0.0.2:0"]);
    let refusal = misnamed.run(&["status", "--ca", &other.file("ca.pem")]).failed(3);
    assert!(refusal.contains("tls init --host 127.0.0.2"), "{refusal}");
    let authority = format!("tls.client_ca={}", data.file("ca.pem"));
    let served = RunningTestServer::start(data.path(), &["--set", &authority]);
    let refusal = served.run(&["status", "--ca", &other.file("ca.pem")]).failed(3);
    assert!(refusal.contains("unknown authority"), "{refusal}");
    assert!(served.run(&["status", "--ca", "absent.pem"]).failed(2).contains("absent.pem"));

    let showing = |issuer: &Data, name: &str| {
        let certificate = format!("client.certificate={}", issuer.file(&format!("{name}.pem")));
        let key = format!("client.key={}", issuer.file(&format!("{name}.key")));
        served.run(&["whoami", "--ca", &data.file("ca.pem"), "--set", &certificate, "--set", &key])
    };
    for issuer in [&data, &other] {
        issuer.tls(&["issue", "alice", "--out", &issuer.file("")]).text();
    }
    served.run_with(&["user", "add", "alice", "--password-stdin"], b"a password\n").text();
    assert!(showing(&data, "alice").text().contains("alice"));
    assert!(
        served.run(&["log", "list", "--ca", &data.file("ca.pem")]).failed(1).contains("log in")
    );
    for (issuer, name) in [(&other, "alice"), (&data, "server")] {
        let refusal = showing(issuer, name).failed(3);
        assert!(refusal.contains("refuses the client certificate"), "{refusal}");
    }
}

#[test]
fn certificate_logins_and_registry_changes_are_audited() {
    let data = Data::with_certificate();
    let (ca, authority) = (data.file("ca.pem"), format!("tls.client_ca={}", data.file("ca.pem")));
    let served = RunningTestServer::start(data.path(), &["--set", &authority]);
    let password =
        |user| served.run_with(&["user", "add", user, "--password-stdin"], b"a password");
    password("ann").text();
    let files = |user: &str| ["pem", "key"].map(|end| data.file(&format!("{user}.{end}")));
    for user in ["ann", "bob", "eve"] {
        data.tls(&["issue", user, "--out", &data.file("")]).text();
    }
    let run_as = |user, words: &[&str]| {
        let [pem, key] = files(user);
        let [pem, key] = [format!("client.certificate={pem}"), format!("client.key={key}")];
        served.run(&[words, &["--ca", &ca, "--set", &pem, "--set", &key]].concat())
    };
    run_as("eve", &["whoami"]).failed(1);
    run_as("ann", &["user", "add", "bob", "write:schema:s"]).text();
    for subject in ["secret", "s", "s"] {
        let [pem, key] = files("bob");
        let url = format!("https://{}/subjects/{subject}/versions", port(&served, "http"));
        let mut curl = Command::new("curl");
        curl.args(["-s", "--tls-max", "1.2", "--cacert", &ca, "--cert", &pem, "--key", &key]);
        curl.args(["-H", "Content-Type: application/json", "-d", r#"{"schema":"\"int\""}"#, &url]);
        assert!(curl.output().unwrap().status.success());
    }
    let line = |line: &str| {
        let it: Value = serde_json::from_str(line).unwrap();
        let words = ["event", "account", "protocol", "request"].map(|field| it[field].as_str());
        words.into_iter().flatten().collect::<Vec<_>>().join(" ")
    };
    let expected = [
        "login_failed eve native",
        "login ann native",
        "login bob http",
        "denied bob http HTTP",
        "change bob http POST /subjects/s/versions",
    ];
    until(|| {
        let log = run_as("ann", &["consume", "_audit", "--from", "earliest"]).text();
        let lines: Vec<_> = log.lines().map(line).collect();
        assert!(lines.iter().filter(|it| it.contains("POST")).count() <= 1, "{lines:?}");
        expected.iter().all(|expected| lines.iter().any(|it| it == expected))
    });
}

/// Creates `NAME.key` and the self-signed `NAME.pem` in the formats that users bring.
const OPENSSL_FILES: &str = r"set -e
    new() { name=$1; shift; openssl req -x509 -nodes -subj /CN=a -keyout $name.key -out $name.pem $*; }
    ec='-newkey ec -pkeyopt ec_paramgen_curve'
    new named $ec:P-256 -addext subjectAltName=IP:127.0.0.1
    new misnamed $ec:P-256 -addext subjectAltName=DNS:other.example
    new rsa -newkey rsa:2048; new short -newkey rsa:1024; new ed -newkey ed25519
    new p384 $ec:P-384; new p521 $ec:P-521
    for name in keytool bom der secret other; do cp named.pem $name.pem; done
    openssl ec -in named.key -no_public | openssl pkcs8 -topk8 -nocrypt -out keytool.key
    openssl ec -in p384.key -no_public -out bare.key; cp p384.pem bare.pem
    openssl ec -in misnamed.key -no_public -out other.key
    for end in key pem; do (printf '\357\273\277'; cat named.$end) > bom.$end; done
    openssl pkey -in named.key -outform der -out der.key
    openssl pkey -in named.key -aes128 -passout pass:word -out secret.key
    openssl req -new -subj /CN=a -key named.key -out csr; cp named.key expired.key; cp named.key old.key
    openssl x509 -req -in csr -key named.key -out old.pem
    echo basicConstraints=CA:TRUE > ca; openssl x509 -req -in csr -key named.key -extfile ca -days -1 -out expired.pem";

#[test]
fn files_from_openssl_work_or_are_explained() {
    let data = Data::empty();
    if Command::new("openssl").arg("version").output().is_err() {
        return pyralog_skip::skip("openssl");
    }
    let made = Command::new("sh").args(["-c", OPENSSL_FILES]).current_dir(data.path()).output();
    assert!(made.as_ref().unwrap().status.success(), "{made:?}");
    let file = |name: &str, end: &str| format!("{}/{name}.{end}", data.path().display());
    let settings = |name| {
        [format!("tls.certificate={}", file(name, "pem")), format!("tls.key={}", file(name, "key"))]
    };
    let status = |name, trusted| {
        let [pem, key] = settings(name);
        let flags = ["--memory-only", "--set", &pem, "--set", &key];
        RunningTestServer::start(data.path(), &flags).run(&[
            "status",
            "--ca",
            &file(trusted, "pem"),
        ])
    };
    for name in ["named", "rsa", "ed", "keytool", "bare", "bom", "der"] {
        status(name, name).text();
    }
    assert!(status("misnamed", "misnamed").failed(3).contains("not valid for 127.0.0.1"));
    assert!(status("expired", "expired").failed(3).contains("has expired"));
    assert!(status("named", "misnamed").failed(3).contains("self-signed"));
    let show = |name| {
        let [pem, key] = settings(name);
        data.tls(&["show", "--set", &pem, "--set", &key])
    };
    assert!(show("old").text().contains("no subject alternative name"));
    for (name, problem) in [
        ("p521", "is not supported"),
        ("short", "is not supported"),
        ("secret", "protected by a password"),
        ("other", "does not match"),
    ] {
        assert!(show(name).failed(1).contains(problem), "{name}");
    }
}

#[test]
fn nodes_share_an_authority_and_settings_name_other_files() {
    let (first, second) = (Data::with_certificate(), Data::empty());
    second.tls(&["init", "--authority", &first.file("")]).text();
    let refusal = Data::with_certificate().tls(&["init", "--authority", &first.file("")]).failed(1);
    assert!(refusal.contains("has another authority"), "{refusal}");
    for key in [first.file("ca.key"), second.file("server.key")] {
        assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
    }
    assert!(!Path::new(&second.file("ca.key")).exists());
    assert!(second.tls(&["init"]).failed(1).contains("--authority"));
    second.tls(&["issue", "bob", "--authority", &first.file(""), "--out", &second.file("")]).text();
    let certificate = format!("tls.certificate={}", second.file("server.pem"));
    let key = |data: &Data| format!("tls.key={}", data.file("server.key"));
    let flags = ["--memory-only", "--set", &certificate, "--set"];
    let served = RunningTestServer::start(second.path(), &[&flags[..], &[&key(&second)]].concat());
    served.run(&["status", "--ca", &first.file("ca.pem")]).text();
    let serve =
        ["serve", "--listen", "127.0.0.1:0", "--http", "off", "--kafka", "off", "--redis", "off"];
    let refusal = run(&[&serve[..], &flags, &[&key(&first)]].concat()).failed(1);
    assert!(refusal.contains("the key does not match the certificate"), "{refusal}");
    assert!(first.tls(&["init", "--host", "a.example:7400"]).failed(2).contains("without a port"));
    first.tls(&["issue", "../alice"]).failed(2);
}

#[test]
fn a_certificate_names_its_user_and_no_damage_makes_its_reader_panic() {
    let data = Data::with_certificate();
    let issued = data.tls(&["issue", "alice", "--out", &data.file(""), "--json"]).json();
    let expires = issued["expires_unix_seconds"].as_u64().unwrap();
    let alice = Subject { common_name: Some("alice".into()), names: Vec::new(), expires };
    assert_eq!(Subject::from_pem(&fs::read(data.file("alice.pem")).unwrap()), Some(alice));
    let der = CertificateDer::from_pem_file(data.file("server.pem")).unwrap().to_vec();
    for place in 0..der.len() {
        assert_eq!(Subject::from_der(&der[..place]), None);
        for byte in [0, 0x80, 0x83, 0xff] {
            let mut damaged = der.clone();
            damaged[place] = byte;
            drop(Subject::from_der(&damaged));
        }
    }
}
