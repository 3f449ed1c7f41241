//! The client side of a connection, as a state machine without I/O. It handles the handshake and credit, and matches
//! replies to requests.
//!
//! The caller does the I/O. It sends the bytes that [`ClientConnection::hello`] and [`ClientConnection::send`] append
//! to its output buffer, with each payload directly after its frame. It passes received bytes to
//! [`ClientConnection::receive`], or to [`ClientConnection::receive_head`] to receive a fetch payload directly into its
//! own aligned buffer.

use crate::error::ErrorReply;
use crate::frame::{
    Correlation, Decoded, EncodeError, Frame, FrameDecoder, FrameError, FrameLimits,
};
use crate::in_flight::{Credit, RequestKey, RequestsInFlight};
use crate::kind::Kind;
use crate::limits::{
    CLIENT_TEXT_BYTES_MAX, HEADER_BYTES, PROTOCOL_VERSION_MAX, PROTOCOL_VERSION_MIN,
};
use crate::message::{
    ConnectionLimits, Hello, ReadError, Reply, Request, Response, Welcome, encode_request,
};

/// The correlation id of the Hello request. It cannot collide with the id of a later request, because the ids of later
/// requests are at least 2^32.
const HELLO: Correlation = Correlation::new(1);

/// The result of processing received bytes on the client side.
#[derive(Debug)]
pub enum ClientStep<'b> {
    /// More input is needed. Call again when the buffer holds at least `at_least` bytes.
    NeedMore {
        /// The length that the buffer must reach.
        at_least: usize,
    },
    /// The handshake is complete, and requests may be sent.
    Welcome {
        /// The server's response to the Hello.
        welcome: Welcome,
        /// The number of bytes to remove from the buffer.
        consumed: usize,
    },
    /// The reply to a request has arrived.
    Reply {
        /// The correlation id that [`ClientConnection::send`] returned for the request.
        correlation: Correlation,
        /// The response or the error.
        reply: Reply,
        /// The length of the payload in bytes.
        payload_len: u32,
        /// The payload, if the whole frame was received. After [`ClientConnection::receive_head`] this slice is empty,
        /// and the next `payload_len` bytes of the stream are the payload.
        payload: &'b [u8],
        /// The number of bytes to remove from the buffer once the payload is no longer needed.
        consumed: usize,
    },
    /// The connection has failed and must be closed. The outcome of requests in flight is unknown.
    Failed(ConnectionError),
}

/// The reason why a connection has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// The server rejected or closed the connection.
    #[error("the server ended the connection: {0}")]
    Refused(#[source] ErrorReply),
    /// The received bytes are not a valid frame.
    #[error("{}", match .0 {
        FrameError::BadMagic { found } => format!(
            "the server sent {found:#010x}, which is not a Pyralog frame: check the address and port"
        ),
        error => error.to_string(),
    })]
    Frame(#[source] FrameError),
    /// The received frame does not contain a readable message.
    #[error("the server's response cannot be read: {0}")]
    Read(#[source] ReadError),
    /// The server chose a protocol version that the client did not offer.
    #[error("the server chose protocol version {version}, which was not offered")]
    VersionNotOffered {
        /// The version that the server chose.
        version: u16,
    },
    /// The server sent a frame that is not a response.
    #[error("the server sent a request frame instead of a response: check the port")]
    NotAResponse,
    /// A reply does not match any request in flight.
    #[error("the server replied to request {correlation}, which is not in flight")]
    UnknownCorrelation {
        /// The correlation id of the reply.
        correlation: Correlation,
    },
    /// The kind of a reply differs from the kind of its request.
    #[error("the server replied to {sent} with a response of kind {received}")]
    WrongKind {
        /// The kind of the request.
        sent: Kind,
        /// The kind of the reply.
        received: u16,
    },
    /// A reply has a payload although its kind does not allow one.
    #[error("the server sent a payload with a response of kind {kind}, which must not have one")]
    UnexpectedPayload {
        /// The kind of the reply.
        kind: u16,
    },
    /// The connection was used after it had failed.
    #[error("the connection is closed: connect again")]
    Closed,
}

/// The reason why a request was not sent. The output buffer is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The connection's credit is used up. Send again after the next reply.
    #[error("too many requests or bytes are in flight: send again after the next reply")]
    NoCredit,
    /// The handshake is not complete, or the connection has failed.
    #[error("the connection is not open: wait for the handshake to complete")]
    NotOpen,
    /// The request is a Hello, which only [`ClientConnection::hello`] may send.
    #[error(
        "Hello cannot be sent as a request: the connection performs the handshake itself, once"
    )]
    Handshake,
    /// The request exceeds the server's size limits.
    #[error("{0}")]
    TooLarge(#[source] EncodeError),
    /// The server is too old to support an option of the request. Without that option, the request would have a weaker
    /// guarantee.
    #[error(
        "the server supports protocol version {spoken}, but this request needs version {needed}: \
         upgrade the server, or use the default acks and read level"
    )]
    NeedsVersion {
        /// The protocol version that the request requires.
        needed: u16,
        /// The newest protocol version that the server supports.
        spoken: u16,
    },
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Hello has not been sent yet.
    New,
    /// Hello was sent, and its response is pending.
    Greeting,
    /// The handshake is complete, and the server has announced these limits.
    Open(ConnectionLimits),
    Failed,
}

/// The client side of a connection.
///
/// Invariant: the requests in flight never exceed the credit that the server granted.
#[derive(Debug)]
pub struct ClientConnection {
    hello: Hello,
    state: State,
    /// The negotiated protocol version.
    protocol: u16,
    in_flight: RequestsInFlight<Kind>,
}

impl ClientConnection {
    /// Creates a connection. The client's name and version are sent for the server's logs, truncated to
    /// [`crate::limits::CLIENT_TEXT_BYTES_MAX`] bytes each.
    #[must_use]
    pub fn new(client: &str, client_version: &str) -> Self {
        let hello = Hello {
            protocol_min: PROTOCOL_VERSION_MIN,
            protocol_max: PROTOCOL_VERSION_MAX,
            limits_fingerprint: crate::limits::fingerprint(),
            client: truncate_client_text(client),
            client_version: truncate_client_text(client_version),
        };
        let in_flight = RequestsInFlight::new(Credit { requests: 1, bytes: 0 });
        Self { hello, state: State::New, protocol: PROTOCOL_VERSION_MIN, in_flight }
    }

    /// Appends the Hello frame to `out`. It must be the first frame sent.
    ///
    /// # Panics
    /// Panics if it was called before.
    pub fn hello(&mut self, out: &mut Vec<u8>) {
        assert!(
            matches!(self.state, State::New),
            "Hello is sent only once, but the state is {:?}",
            self.state
        );
        let encoded = encode_request(out, HELLO, &Request::Hello(self.hello.clone()), 0);
        assert!(encoded.is_ok(), "a Hello must fit into a frame: {encoded:?}");
        self.state = State::Greeting;
    }

    /// Appends a request to `out`. The caller must send `payload_len` bytes of payload directly after it.
    ///
    /// # Errors
    /// Fails if the request cannot be sent, either now or at all. `out` is then unchanged.
    pub fn send(
        &mut self,
        request: &Request,
        payload_len: u32,
        out: &mut Vec<u8>,
    ) -> Result<Correlation, SendError> {
        let State::Open(limits) = self.state else {
            return Err(SendError::NotOpen);
        };
        if matches!(request, Request::Hello(_)) {
            return Err(SendError::Handshake);
        }
        let (needed, spoken) = (request.version(), self.protocol);
        if needed > spoken {
            return Err(SendError::NeedsVersion { needed, spoken });
        }
        if payload_len > limits.payload_bytes_max {
            let (len, max) = (payload_len, limits.payload_bytes_max);
            return Err(SendError::TooLarge(EncodeError::PayloadTooLarge { len, max }));
        }
        if !self.in_flight.admits(u64::from(payload_len)) {
            return Err(SendError::NoCredit);
        }
        self.send_checked(request, payload_len, limits, out)
    }

    /// Returns whether a frame of `frame_bytes` bytes can be sent now.
    #[must_use]
    pub fn may_send(&self, frame_bytes: u64) -> bool {
        matches!(self.state, State::Open(_)) && self.in_flight.admits(frame_bytes)
    }

    /// Processes the frame at the start of `bytes`, if it is complete.
    pub fn receive<'b>(&mut self, bytes: &'b [u8]) -> ClientStep<'b> {
        match self.decoder().next(bytes) {
            _ if matches!(self.state, State::Failed) => self.fail(ConnectionError::Closed),
            Decoded::NeedMore { at_least } => ClientStep::NeedMore { at_least },
            Decoded::Ready(frame, consumed) => self.process_frame(frame, consumed),
            Decoded::Bad(error) => self.fail(ConnectionError::Frame(error)),
        }
    }

    /// Processes the header and body at the start of `bytes`. After a [`ClientStep::Reply`], the caller must consume
    /// the following `payload_len` bytes before it calls this method again.
    pub fn receive_head<'b>(&mut self, bytes: &'b [u8]) -> ClientStep<'b> {
        match self.decoder().next_head(bytes) {
            _ if matches!(self.state, State::Failed) => self.fail(ConnectionError::Closed),
            Decoded::NeedMore { at_least } => ClientStep::NeedMore { at_least },
            Decoded::Ready(head, consumed) => {
                self.process_frame(Frame { head, payload: &[] }, consumed)
            }
            Decoded::Bad(error) => self.fail(ConnectionError::Frame(error)),
        }
    }

    /// Marks the connection as failed, and returns the requests in flight in slot order. Their outcome is unknown.
    pub fn abandon(&mut self) -> Vec<Correlation> {
        self.state = State::Failed;
        let keys: Vec<RequestKey> = self.in_flight.keys().collect();
        for &key in &keys {
            self.in_flight.remove(key);
        }
        keys.into_iter().map(|key| Correlation::new(key.get())).collect()
    }

    /// Returns the server's limits and credit, or `None` if the connection is not open.
    #[must_use]
    pub fn limits(&self) -> Option<ConnectionLimits> {
        match self.state {
            State::Open(limits) => Some(limits),
            State::New | State::Greeting | State::Failed => None,
        }
    }

    /// Returns the number of requests in flight.
    #[must_use]
    pub fn requests_in_flight(&self) -> u32 {
        self.in_flight.requests()
    }

    /// Returns the total frame size of the requests in flight, in bytes.
    #[must_use]
    pub fn bytes_in_flight(&self) -> u64 {
        self.in_flight.bytes()
    }

    fn send_checked(
        &mut self,
        request: &Request,
        payload_len: u32,
        limits: ConnectionLimits,
        out: &mut Vec<u8>,
    ) -> Result<Correlation, SendError> {
        let start = out.len();
        let correlation = Correlation::new(self.in_flight.next_key().get());
        encode_request(out, correlation, request, payload_len).map_err(SendError::TooLarge)?;
        let head_len = out.len() - start;
        let body_len = head_len - HEADER_BYTES;
        if body_len > limits.body_bytes_max as usize {
            out.truncate(start);
            let (len, max) = (body_len, limits.body_bytes_max);
            return Err(SendError::TooLarge(EncodeError::BodyTooLarge { len, max }));
        }
        let frame_bytes = head_len as u64 + u64::from(payload_len);
        let Ok(key) = self.in_flight.insert(frame_bytes, request.kind()) else {
            out.truncate(start);
            return Err(SendError::NoCredit);
        };
        assert!(
            key.get() == correlation.get(),
            "request {correlation} was assigned a different key: {key:?}"
        );
        Ok(correlation)
    }

    fn decoder(&self) -> FrameDecoder {
        match self.state {
            State::New | State::Greeting => FrameDecoder::new(FrameLimits {
                body_bytes_max: FrameLimits::FULL.body_bytes_max,
                ..FrameLimits::HANDSHAKE
            }),
            State::Open(_) | State::Failed => FrameDecoder::new(FrameLimits::FULL),
        }
    }

    fn process_frame<'b>(&mut self, frame: Frame<'b>, consumed: usize) -> ClientStep<'b> {
        let header = frame.head.header;
        if !header.is_response() {
            return self.fail(ConnectionError::NotAResponse);
        }
        let reply = match frame.head.reply() {
            Ok(reply) => reply,
            Err(error) => return self.fail(ConnectionError::Read(error)),
        };
        match (reply, self.state) {
            (Reply::Refused(error), _) if header.correlation == Correlation::CONNECTION => {
                self.fail(ConnectionError::Refused(error))
            }
            (Reply::Refused(error), State::New | State::Greeting) => {
                self.fail(ConnectionError::Refused(error))
            }
            (Reply::Done(Response::Hello(welcome)), State::Greeting) => {
                self.welcomed(welcome, header.correlation, consumed)
            }
            (reply, _) => self.answered(reply, frame, consumed),
        }
    }

    fn welcomed<'b>(
        &mut self,
        welcome: Welcome,
        correlation: Correlation,
        consumed: usize,
    ) -> ClientStep<'b> {
        if correlation != HELLO {
            return self.fail(ConnectionError::UnknownCorrelation { correlation });
        }
        let version = welcome.protocol;
        if !(self.hello.protocol_min..=self.hello.protocol_max).contains(&version) {
            return self.fail(ConnectionError::VersionNotOffered { version });
        }
        let limits = welcome.limits;
        self.in_flight = RequestsInFlight::new(Credit {
            requests: limits.credit_requests,
            bytes: limits.credit_bytes,
        });
        (self.state, self.protocol) = (State::Open(limits), version);
        ClientStep::Welcome { welcome, consumed }
    }

    fn answered<'b>(&mut self, reply: Reply, frame: Frame<'b>, consumed: usize) -> ClientStep<'b> {
        let header = frame.head.header;
        let (correlation, received) = (header.correlation, header.kind);
        let Some(sent) = self.in_flight.remove(RequestKey::new(correlation.get())) else {
            return self.fail(ConnectionError::UnknownCorrelation { correlation });
        };
        if sent.number() != received {
            return self.fail(ConnectionError::WrongKind { sent, received });
        }
        let has_payload = matches!(reply, Reply::Done(_)) && sent.response_has_payload();
        if header.payload_len > 0 && !has_payload {
            return self.fail(ConnectionError::UnexpectedPayload { kind: received });
        }
        let (payload, payload_len) = (frame.payload, header.payload_len);
        ClientStep::Reply { correlation, reply, payload_len, payload, consumed }
    }

    fn fail<'b>(&mut self, error: ConnectionError) -> ClientStep<'b> {
        self.state = State::Failed;
        ClientStep::Failed(error)
    }
}

fn truncate_client_text(text: &str) -> String {
    text[..text.floor_char_boundary(CLIENT_TEXT_BYTES_MAX)].to_owned()
}
