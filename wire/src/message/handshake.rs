//! The handshake messages. Their layouts are frozen for all protocol versions, because the handshake negotiates the
//! version.

use pyralog_formats::ids::Timestamp;
use rkyv::{Archive, Deserialize, Serialize};

/// The first message of a client. It is sent in a version 1 frame.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Hello {
    /// The oldest protocol version that the client supports.
    pub protocol_min: u16,
    /// The newest protocol version that the client supports.
    pub protocol_max: u16,
    /// The client's [`crate::limits::fingerprint`], or 0 if it has none. A mismatch is reported but not rejected,
    /// because [`ConnectionLimits`] contains every limit that matters to a client.
    pub limits_fingerprint: u32,
    /// Name of the client's program or library, for logs and statistics.
    pub client: String,
    /// Version of the client's program or library.
    pub client_version: String,
}

/// The server's response to an accepted [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Welcome {
    /// The version that both sides use from the next frame on.
    pub protocol: u16,
    /// The shard that serves this connection.
    pub shard: u16,
    /// [`crate::limits::fingerprint`] of the server.
    pub limits_fingerprint: u32,
    /// The id of the node.
    pub node: u64,
    /// The id of the cluster.
    pub cluster: u64,
    /// The server's time when it responded.
    pub server_time: Timestamp,
    /// The limits and credit that apply to this connection.
    pub limits: ConnectionLimits,
    /// Version of the server's program.
    pub server_version: String,
    /// The listening address of each shard, in shard order.
    pub shards: Vec<ShardAddress>,
}

/// The listening address of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct ShardAddress {
    /// Index of the shard on its node.
    pub shard: u16,
    /// The port of the shard's own listener. Connections to this port are always served by this shard.
    pub port: u16,
    /// The host name or IP address. If it is empty, use the host that the client connected to.
    pub host: String,
}

/// The limits that a server enforces on a connection, and the credit that it grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConnectionLimits {
    /// Largest body of a request, in bytes.
    pub body_bytes_max: u32,
    /// Largest payload of a request or response, in bytes.
    pub payload_bytes_max: u32,
    /// Largest batch, header and padding included, in bytes.
    pub batch_bytes_max: u32,
    /// The largest effective `bytes_max` of a fetch. Larger values are clamped to it.
    pub fetch_bytes_max: u32,
    /// The largest effective `wait_ms` of a fetch. Larger values are clamped to it.
    pub wait_ms_max: u32,
    /// The idle time in milliseconds after which the server closes a connection that has no request in flight.
    pub idle_ms_max: u32,
    /// The maximum number of requests in flight.
    pub credit_requests: u32,
    /// The maximum total frame size (header, body and payload) of the requests in flight, in bytes. A single request is
    /// always allowed.
    pub credit_bytes: u64,
}
