//! The start of a client connection: the optional TLS handshake, and the rule for which clients must use TLS.

use std::pin::pin;
use std::rc::Rc;

use futures_util::future::{Either, select};
use pyralog_auth::tls::Subject;
use pyralog_kafka::limits::IDLE_MAX;
use pyralog_runtime::net::{Peers, Stream};
use pyralog_runtime::time;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::access::audit;
use crate::connection::accept::{refuse, send_and_close};
use crate::connection::{Connection, ListenerKind};
use crate::metrics::Counter;
use crate::shard::{Phase, Shard};

/// Performs a TLS handshake, and authenticates the peer with its key or certificate. The inter-node port always requires
/// a handshake, and other ports perform one only if the client starts it. Returns `None` if the handshake fails.
pub(super) async fn secure(
    shard: &Rc<Shard>,
    connection: &Connection,
    stream: Stream,
) -> Option<Stream> {
    let links = shard
        .core
        .cluster
        .as_ref()
        .map(|it| &it.links)
        .filter(|_links| connection.port == ListenerKind::Nodes);
    let Some(links) = links else {
        let stream = accept(shard, stream, connection.port).await?;
        let name = stream.peer_certificate().and_then(|it| Subject::from_der(it)?.common_name);
        if let Some(name) = name {
            connection.principal.authenticate_by_certificate(name);
            audit::certificate_login(shard, &connection.principal);
        }
        return Some(stream);
    };
    match stream.secure(links.identity(), Peers::Any).await {
        Ok(stream) => {
            connection.set_peer_key(links, stream.peer_key()?);
            Some(stream)
        }
        Err(error) => {
            shard.core.metrics.add(Counter::ConnectionsFailed, 1);
            tracing::info!(%error, "refused a connection to the inter-node port");
            None
        }
    }
}

/// Returns the stream to serve, encrypted or plain. Returns `None` if the handshake failed, plain text was rejected, or
/// the core is stopping. A node without a certificate returns immediately, without reading.
pub(super) async fn accept(shard: &Shard, stream: Stream, port: ListenerKind) -> Option<Stream> {
    let certificate =
        shard.connections.certificates.current().filter(|_| port != ListenerKind::Nodes);
    let Some(certificate) = certificate else { return Some(stream) };
    let peer = stream.peer_addr().ok()?; // An error means that the peer has disconnected.
    let complain = |problem: &str| {
        shard.core.metrics.add(Counter::ConnectionsFailed, 1);
        if shard.connections.error_log_limiter.is_due(&peer.to_string(), time::now()) {
            tracing::info!(%peer, "refused a client: {problem}");
        }
    };
    let time_max = shard.core.config.limits.handshake_timeout;
    // Kafka and Redis clients get a longer timeout, because they may connect long before their first request.
    let patience = if port == ListenerKind::Clients { time_max } else { IDLE_MAX };
    let accepting = time::timeout(patience, stream.accept_tls(certificate.rustls(), time_max));
    let stream = match select(
        Box::pin(accepting),
        pin!(shard.core.lifecycle.reached(Phase::Quiesced)),
    )
    .await
    {
        Either::Left((Ok(accepted), _)) => accepted.map_err(|it| complain(&it.to_string())).ok()?,
        Either::Left((Err(_), _)) | Either::Right(_) => return None,
    };
    if stream.is_encrypted()
        || shard.core.config.insecure
        || !shard.connections.certificates.are_required_of(peer.ip())
    {
        return Some(stream);
    }
    let text = "this server requires TLS for connections from other hosts";
    complain(text);
    shard.core.metrics.failed(None, ErrorCode::TlsRequired.number());
    // A Kafka client gets no response, because its protocol has no error for missing TLS. Kafka clients themselves
    // suggest enabling TLS when their first request gets no response.
    if port == ListenerKind::Clients {
        Box::pin(refuse(stream, &ErrorReply::new(ErrorCode::TlsRequired, text))).await;
    } else if port == ListenerKind::Redis {
        Box::pin(send_and_close(stream, format!("-ERR {text}\r\n").as_bytes())).await;
    }
    None
}
