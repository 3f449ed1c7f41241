//! The listeners and open connections of one core.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use pyralog_auth::tls::Certificates;
use pyralog_runtime::net::Listener;
use pyralog_wire::limits::CREDIT_REQUESTS_MAX;
use pyralog_wire::message::Welcome;
use pyralog_wire::server::ServerConfig as ProtocolConfig;
use pyralog_wire::slab::GenerationalSlab;

use super::ListenerKind;
use super::driver::Responder;
use super::error_log_limiter::ClientErrorLogLimiter;
use crate::config::ServerLimits;
use crate::metrics::Counter;
use crate::ownership::shard_number;
use crate::shard::Shard;

type OpenConnections = RefCell<GenerationalSlab<Rc<dyn Responder>>>;

/// The connection state of one core.
#[derive(Debug)]
pub(crate) struct Connections {
    /// The certificates that the node presents to TLS clients.
    pub(crate) certificates: Certificates,
    /// The listeners that were bound at startup, held here until they start accepting.
    pub(crate) listeners: RefCell<Vec<(ListenerKind, Listener)>>,
    pub(crate) error_log_limiter: ClientErrorLogLimiter,
    /// The number of excess connections that are being sent an error.
    pub(super) refusing: Cell<usize>,
    limits: ServerLimits,
    /// The native, Kafka and Redis connections. Each protocol has its own connection limit.
    open: [OpenConnections; 3],
}

impl Connections {
    pub(crate) fn new(limits: ServerLimits, certificates: Certificates) -> Self {
        Self {
            certificates,
            listeners: RefCell::default(),
            error_log_limiter: ClientErrorLogLimiter::default(),
            refusing: Cell::new(0),
            limits,
            open: Default::default(),
        }
    }

    /// Returns the number of open connections with the protocol of `port`. Clients and nodes share the native protocol.
    pub(crate) fn count(&self, port: ListenerKind) -> usize {
        self.of(port).borrow().len()
    }

    /// Returns the number of open connections of all protocols.
    pub(crate) fn count_all(&self) -> usize {
        self.open.iter().map(|open| open.borrow().len()).sum()
    }

    /// Calls `visit` with each open connection. It may close them, because each one is removed only when its task runs.
    pub(crate) fn for_each(&self, visit: impl Fn(&dyn Responder)) {
        for open in &self.open {
            open.borrow().iter().for_each(|responder| visit(&**responder));
        }
    }

    /// Closes the Kafka connections, because the node has lost contact with the majority of its cluster. Their requests
    /// would otherwise wait for a quorum until the clients time out.
    pub(crate) fn disconnect_kafka_clients(&self) {
        for responder in self.of(ListenerKind::Kafka).borrow().iter() {
            if responder.connection().is_serving() {
                responder.connection().close_immediately();
            }
        }
    }

    /// Forgets all connections, which breaks their reference cycles with the core.
    pub(crate) fn clear(&self) {
        self.open.iter().map(RefCell::take).for_each(drop);
    }

    /// Returns the limits of the native protocol for a connection to the given port.
    pub(crate) fn protocol_config(&self, port: ListenerKind) -> ProtocolConfig {
        let mut config = ProtocolConfig::default();
        if port == ListenerKind::Nodes {
            // Grant the maximum credit, because an inter-node connection carries the requests of many clients, some
            // of which wait for new records.
            config.limits.credit_requests = CREDIT_REQUESTS_MAX;
            return config;
        }
        let idle_ms = self.limits.idle_timeout.as_millis();
        config.limits.idle_ms_max = u32::try_from(idle_ms).unwrap_or(u32::MAX);
        config.limits.credit_requests = self.limits.credit_requests;
        config.limits.credit_bytes = self.limits.credit_bytes;
        config.outbox_bytes_max = self.limits.outbox_bytes_max;
        config
    }

    /// Builds the response to a `Hello`. The protocol state machine fills in the negotiated values.
    pub(crate) fn welcome(&self, shard: &Shard, port: ListenerKind) -> Welcome {
        let is_node = port == ListenerKind::Nodes;
        Welcome {
            protocol: 0,
            shard: if is_node { shard_number(shard.core.index) } else { shard.core.number() },
            limits_fingerprint: 0,
            node: shard.core.identity.node_id,
            cluster: shard.core.identity.cluster_id,
            server_time: shard.core.wall(),
            limits: self.protocol_config(port).limits,
            server_version: env!("CARGO_PKG_VERSION").into(),
            shards: if is_node {
                shard.listening.borrow().for_nodes.clone()
            } else {
                shard.advertised_shard_addresses()
            },
        }
    }

    fn of(&self, port: ListenerKind) -> &OpenConnections {
        match port {
            ListenerKind::Clients | ListenerKind::Nodes => &self.open[0],
            ListenerKind::Kafka => &self.open[1],
            ListenerKind::Redis => &self.open[2],
        }
    }
}

/// A guard that keeps a connection in [`Connections`] until the connection's task ends or panics.
pub(super) struct Registration {
    shard: Rc<Shard>,
    responder: Rc<dyn Responder>,
    key: u64,
}

impl Registration {
    pub(super) fn new(shard: &Rc<Shard>, responder: Rc<dyn Responder>) -> Self {
        shard.core.metrics.add(Counter::Connections, 1);
        let open = shard.connections.of(responder.connection().port);
        let key = open.borrow_mut().insert(Rc::clone(&responder));
        Self { shard: Rc::clone(shard), responder, key }
    }

    pub(super) fn shard(&self) -> &Rc<Shard> {
        &self.shard
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let connection = self.responder.connection();
        if std::thread::panicking() {
            self.shard.core.metrics.add(Counter::ConnectionPanics, 1);
            tracing::error!(peer = connection.peer(), "a connection panicked and was closed");
            connection.close_immediately();
        }
        self.shard.connections.of(connection.port).borrow_mut().remove(self.key);
        self.shard.core.notify_capacity_released();
    }
}
