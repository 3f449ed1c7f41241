//! The native protocol: frames, messages and the sans-I/O connection.
//!
//! A connection carries *frames*. A frame consists of a 32-byte header, a small rkyv body and a payload of batches. The
//! batches have their own checksums and are never copied into a message. A decoder returns the payload as a slice of
//! the receive buffer. An encoder writes only the header and body, and the caller sends the payload. This crate does
//! not use sockets or clocks. `docs/internals/protocol.md` is the specification for writing a client in another
//! language.
//!
//! On the server, decoding an append costs one CRC over about 60 bytes, one `bytecheck` over 13 bytes, and no
//! allocation. This crate does not read the payload. The log verifies the payload in its single pass over the batches.
//!
//! - [`frame`]: the header, whole-frame and header-first decoding.
//! - [`message`]: all requests and responses, and their encoding as bodies. [`kind`] assigns their numbers.
//! - [`error`]: the stable error codes, their retry guidance, and the error reply.
//! - [`server`] and [`client`]: the two sides of a connection, as state machines.
//! - [`service`]: the same requests for other threads of the server, without a connection.
//! - [`positions`]: the format in which consumer groups store their committed offsets.
//! - [`fields`]: the field encoding of the coordinators' stored state and of Kafka messages.
//! - [`rights`] and [`scram`]: authorization and password authentication.
//! - [`limits`]: all limits, and their fingerprint, which is compared in the handshake.
//!
//! This example runs both sides of a connection, with vectors in place of sockets:
//!
//! ```
//! use pyralog_formats::ids::Timestamp;
//! use pyralog_wire::client::{ClientConnection, ClientStep};
//! use pyralog_wire::message::{Ping, Pong, Reply, Welcome};
//! use pyralog_wire::server::{ServerConfig, ServerConnection, ServerStep};
//! use pyralog_wire::{Request, Response};
//!
//! let config = ServerConfig::default();
//! let mut client = ClientConnection::new("example", "1.0");
//! let mut server = ServerConnection::new(config);
//! let (mut up, mut down) = (Vec::new(), Vec::new());
//!
//! client.hello(&mut up);
//! let ServerStep::Hello { hello, consumed } = server.receive(&up, &mut down) else { panic!() };
//! assert_eq!(hello.client, "example");
//! up.drain(..consumed);
//! let welcome = Welcome {
//!     protocol: 0, // this, fingerprint and limits are filled in by the machine
//!     shard: 0,
//!     limits_fingerprint: 0,
//!     node: 1,
//!     cluster: 1,
//!     server_time: Timestamp::new(0),
//!     limits: config.limits,
//!     server_version: "0.1.0".to_owned(),
//!     shards: Vec::new(),
//! };
//! server.welcome(welcome, &mut down);
//! let ClientStep::Welcome { consumed, .. } = client.receive(&down) else { panic!() };
//! server.flushed(down.drain(..consumed).len() as u64);
//!
//! let sent = client.send(&Ping { token: 7 }.into(), 0, &mut up).unwrap();
//! let ServerStep::Request { admitted, .. } = server.receive(&up, &mut down) else { panic!() };
//! assert_eq!(admitted.request, Request::Ping(Ping { token: 7 }));
//! let pong = Response::Ping(Pong { token: 7, server_time: Timestamp::new(0) });
//! assert!(server.reply(admitted.token, &pong, 0, &mut down).unwrap());
//! let ClientStep::Reply { correlation, reply, .. } = client.receive(&down) else { panic!() };
//! assert_eq!((correlation, reply), (sent, Reply::Done(pong)));
//! ```
#![forbid(unsafe_code)]

pub mod access;
pub mod client;
pub mod config;
pub mod error;
pub mod fields;
pub mod frame;
pub mod in_flight;
pub mod kind;
pub mod limits;
pub mod message;
pub mod name;
pub mod positions;
mod quorums;
mod raw;
pub mod resp;
pub mod rights;
pub mod scram;
pub mod server;
pub mod service;
pub mod slab;

pub use config::{Compaction, Integrity, LogChanges, LogConfig, LogOptions, LogStorage, Retention};
pub use error::{ErrorCode, ErrorDetail, ErrorReply, Retry};
pub use frame::{Correlation, Decoded, Frame, FrameDecoder, FrameError, FrameHeader, Head};
pub use kind::Kind;
pub use message::{Request, Response, encode_error, encode_request, encode_response};
pub use quorums::{Quorums, ReplicationMode};
pub use service::Service;
