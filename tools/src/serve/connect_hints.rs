//! Example commands for connecting to a server that has accounts and a certificate.

use std::net::SocketAddr;

use pyralog_shard::{Server, ServerConfig};

/// Returns an example command for each client program that can reach the server. Returns no lines if the server has no
/// accounts or no certificate.
pub(super) fn lines(config: &ServerConfig, server: &Server) -> Vec<String> {
    let certificate = server.certificates().current().filter(|_| server.had_accounts());
    let Some(certificate) = certificate else { return Vec::new() };
    let addresses = server.addresses();
    let at = |address: SocketAddr| {
        let (host, port) =
            (certificate.host(address.ip(), config.advertised.as_ref()), address.port());
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    };
    // If the server has no certificate authority of its own, clients rely on their system trust store.
    let ca =
        certificate.authority.as_deref().map(|file| super::absolute(file).display().to_string());
    let with = |flag: &str| ca.as_ref().map_or_default(|file| format!(" {flag}'{file}'"));
    let tls = if ca.is_some() { with("--ca ") } else { " --set client.tls=true".to_owned() };
    let copy = if ca.is_some() { "; other hosts need a copy of ca.pem" } else { "" };
    let mut lines = vec![
        format!("to connect, set PYRALOG_USER and PYRALOG_PASSWORD{copy}:"),
        format!("  pyralog whoami --server {}{tls}", at(addresses.listen)),
    ];
    lines.extend(addresses.kafka.map(|kafka| {
        format!(
            "  kcat -L -b {} -X security.protocol=sasl_ssl{} -X sasl.mechanism=SCRAM-SHA-256 \
             -X sasl.username=\"$PYRALOG_USER\" -X sasl.password=\"$PYRALOG_PASSWORD\"",
            at(kafka),
            with("-X ssl.ca.location="),
        )
    }));
    lines.extend(addresses.redis.map(|redis| {
        format!(
            "  REDISCLI_AUTH=\"$PYRALOG_PASSWORD\" redis-cli -h {} -p {} --tls{} --user \"$PYRALOG_USER\"",
            certificate.host(redis.ip(), config.advertised.as_ref()),
            redis.port(),
            with("--cacert "),
        )
    }));
    lines.extend(addresses.http.map(|http| {
        format!(
            "  curl{} -u \"$PYRALOG_USER:$PYRALOG_PASSWORD\" https://{}/logs",
            with("--cacert "),
            at(http)
        )
    }));
    lines
}
