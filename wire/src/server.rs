//! The server side of a connection, as a state machine without I/O. It handles the handshake, request admission and
//! replies.
//!
//! The caller does the I/O, and owns the receive buffer and the outbox (the output buffer). It passes received bytes to
//! [`ServerConnection::receive`], or to [`ServerConnection::receive_head`] to receive large payloads into a separate
//! buffer. It then executes the returned [`ServerStep`], and reports the bytes written to the socket with
//! [`ServerConnection::flushed`].
//!
//! A request is admitted only if the credit allows it *and* the outbox has room for its reply
//! (`outbox_bytes + reserved_bytes <= outbox_bytes_max`). Otherwise the step is [`ServerStep::Pause`], the caller stops
//! reading, and TCP applies backpressure to the client. A slow reader therefore uses no memory beyond its own outbox. A
//! fetch reserves room for its payload only when data is available ([`ServerConnection::reserve_reply`]), not while it
//! waits at the tail.
//!
//! A client that exceeds its credit gets no error. The server only stops reading from it.

mod config;
mod reply_size;

pub use config::ServerConfig;
use config::negotiate_version;
use reply_size::reply_bytes_max;

use crate::error::{ErrorCode, ErrorDetail, ErrorReply};
use crate::frame::{Correlation, Decoded, Frame, FrameDecoder, FrameLimits, Head};
use crate::in_flight::{Credit, RequestKey, RequestsInFlight};
use crate::kind::Kind;
use crate::limits::{PROTOCOL_VERSION_MAX, PROTOCOL_VERSION_MIN, SMALL_REPLY_BYTES_MAX};
use crate::message::{Hello, ReadError, Request, Response, Welcome, encode_error, encode_response};

/// Identifies an admitted request within its connection, until the caller replies to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestToken(RequestKey);

impl RequestToken {
    /// Recreates a token from the number that [`RequestToken::get`] returned.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(RequestKey::new(number))
    }

    /// Returns the token's number, for use in tickets and in messages between cores.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

/// An admitted request. Its fields are in range, and it holds credit until it gets a reply.
#[derive(Clone, Debug, PartialEq)]
pub struct Admitted {
    /// The token to pass to [`ServerConnection::reply`].
    pub token: RequestToken,
    /// The client's correlation id, for tracing.
    pub correlation: Correlation,
    /// The decoded request.
    pub request: Request,
    /// The length of the payload in bytes.
    pub payload_len: u32,
}

/// The action that the caller must take after passing in received bytes.
#[derive(Clone, Debug, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "most steps are requests, and boxing would allocate for each one"
)]
pub enum ServerStep<'b> {
    /// More input is needed. Call again when the buffer holds at least `at_least` bytes.
    NeedMore {
        /// The length that the buffer must reach.
        at_least: usize,
    },
    /// Stop reading and keep the buffer. Try again when [`ServerConnection::may_read`] returns `true`, which can happen
    /// after a reply, a flush or the Welcome message.
    Pause,
    /// Remove this many bytes from the buffer. An error reply may have been appended to the outbox.
    Consumed(usize),
    /// The client sent a Hello. Remove the consumed bytes and call [`ServerConnection::welcome`].
    Hello {
        /// The client's Hello message.
        hello: Hello,
        /// The number of bytes to remove from the buffer.
        consumed: usize,
    },
    /// Execute the request, and reply to it with its token.
    Request {
        /// The request.
        admitted: Admitted,
        /// The payload, if the whole frame was received. After [`ServerConnection::receive_head`] this slice is empty,
        /// and the next `admitted.payload_len` bytes of the stream are the payload.
        payload: &'b [u8],
        /// The number of bytes to remove from the buffer once the payload is no longer needed.
        consumed: usize,
    },
    /// Write the outbox, then close the connection. No more input is accepted.
    Close,
}

/// The error for a reply whose request is no longer in flight. Either the request already got a reply, or the
/// connection is closed. The caller must drop the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the request already got a reply, or its connection is closed")]
pub struct NotInFlight;

/// The state of a request in flight.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    kind: Kind,
    correlation: Correlation,
    /// The outbox bytes reserved for the reply.
    reserved: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Only a Hello is accepted.
    Connected,
    /// A Hello was received, and the caller has not sent the Welcome yet.
    Greeted {
        correlation: Correlation,
    },
    Open,
    /// A fatal error was sent, and nothing more will be sent.
    Failed,
}

/// The credit and outbox room that a paused frame is waiting for.
#[derive(Clone, Copy, Debug)]
struct RequiredCapacity {
    frame_bytes: u64,
    reply_bytes: u64,
}

/// The server side of a connection. It stays on the core that accepted the connection.
///
/// Invariant: `outbox_bytes + reserved_bytes <= config.outbox_bytes_max`, provided that the caller reserves room before
/// it fetches. The credit invariant of `RequestsInFlight` also holds.
#[derive(Debug)]
pub struct ServerConnection {
    config: ServerConfig,
    state: State,
    /// The negotiated protocol version. Frames may use this version or an older one.
    protocol: u16,
    in_flight: RequestsInFlight<InFlight>,
    /// The bytes that were encoded and not yet reported as flushed.
    outbox_bytes: u64,
    /// The total outbox bytes reserved for requests in flight.
    reserved_bytes: u64,
    /// The remaining payload bytes of a rejected frame, which must be skipped.
    skip_bytes: usize,
    paused: Option<RequiredCapacity>,
    /// Whether new requests are rejected. Requests in flight still get replies.
    draining: bool,
}

impl ServerConnection {
    /// Creates the state of a newly accepted connection.
    ///
    /// # Panics
    /// Panics if the configuration does not pass [`ServerConfig::check`].
    #[must_use]
    pub fn new(config: ServerConfig) -> Self {
        let checked = config.check();
        assert!(checked.is_ok(), "the server configuration is invalid: {checked:?}");
        let limits = &config.limits;
        let credit = Credit { requests: limits.credit_requests, bytes: limits.credit_bytes };
        Self {
            config,
            state: State::Connected,
            protocol: PROTOCOL_VERSION_MIN,
            in_flight: RequestsInFlight::new(credit),
            outbox_bytes: 0,
            reserved_bytes: 0,
            skip_bytes: 0,
            paused: None,
            draining: false,
        }
    }

    /// Processes the frame at the start of `bytes`, if it is complete. Error replies are appended to `out`.
    pub fn receive<'b>(&mut self, bytes: &'b [u8], out: &mut Vec<u8>) -> ServerStep<'b> {
        if let Some(step) = self.before_frame(bytes) {
            return step;
        }
        match self.decoder().next(bytes) {
            Decoded::NeedMore { at_least } => ServerStep::NeedMore { at_least },
            Decoded::Ready(frame, consumed) => self.process_frame(frame, consumed, out),
            Decoded::Bad(error) => self.fail(&error.into(), out),
        }
    }

    /// Processes the header and body at the start of `bytes`. After a [`ServerStep::Request`], the caller must consume
    /// the following `payload_len` bytes before it calls this method again.
    pub fn receive_head<'b>(&mut self, bytes: &'b [u8], out: &mut Vec<u8>) -> ServerStep<'b> {
        if let Some(step) = self.before_frame(bytes) {
            return step;
        }
        match self.decoder().next_head(bytes) {
            Decoded::NeedMore { at_least } => ServerStep::NeedMore { at_least },
            Decoded::Ready(head, consumed) => {
                self.process_frame(Frame { head, payload: &[] }, consumed, out)
            }
            Decoded::Bad(error) => self.fail(&error.into(), out),
        }
    }

    /// Responds to the Hello. This method fills in the protocol version, the limits and the fingerprint.
    ///
    /// # Panics
    /// Panics if no Hello is awaiting a response.
    pub fn welcome(&mut self, welcome: Welcome, out: &mut Vec<u8>) {
        let State::Greeted { correlation } = self.state else {
            panic!("no Hello is awaiting a response in state {:?}", self.state);
        };
        let limits_fingerprint = crate::limits::fingerprint();
        let (limits, protocol) = (self.config.limits, self.protocol);
        let welcome = Welcome { protocol, limits_fingerprint, limits, ..welcome };
        let start = out.len();
        self.state = State::Open;
        match encode_response(out, correlation, &Response::Hello(welcome), 0) {
            Ok(()) => self.queued(out.len() - start),
            Err(error) => {
                // The Welcome can be too large only if there are thousands of shards with long host names. Report the
                // error, so that the operator sees this configuration mistake.
                let reply = ErrorReply::new(ErrorCode::Internal, error.to_string());
                self.fail_with(Kind::Hello.number(), correlation, &reply, out);
            }
        }
    }

    /// Appends the response to a request to `out` and returns `Ok(true)`. The caller must then send `payload_len` bytes
    /// of payload after the response. If the response does not fit into a frame, appends an error reply without a
    /// payload instead, and returns `Ok(false)`.
    ///
    /// # Errors
    /// Fails if the request is not in flight. Nothing is appended, and the caller must drop the reply and its payload.
    ///
    /// # Panics
    /// Panics if the kind of the response differs from the kind of the request.
    pub fn reply(
        &mut self,
        token: RequestToken,
        response: &Response,
        payload_len: u32,
        out: &mut Vec<u8>,
    ) -> Result<bool, NotInFlight> {
        let request = self.release(token)?;
        let (asked, answered) = (request.kind, response.kind());
        assert!(asked == answered, "a request of kind {asked} got a response of kind {answered}");
        let start = out.len();
        match encode_response(out, request.correlation, response, payload_len) {
            Ok(()) => {
                self.queued(out.len() - start);
                self.outbox_bytes += u64::from(payload_len);
                Ok(true)
            }
            Err(error) => {
                let reply = ErrorReply::new(ErrorCode::InvalidRequest, error.to_string());
                self.queue_error_reply(request.kind.number(), request.correlation, &reply, out);
                Ok(false)
            }
        }
    }

    /// Replies to a request with an error.
    ///
    /// # Errors
    /// Fails if the request is not in flight. Nothing is appended.
    pub fn refuse(
        &mut self,
        token: RequestToken,
        error: &ErrorReply,
        out: &mut Vec<u8>,
    ) -> Result<(), NotInFlight> {
        let request = self.release(token)?;
        self.queue_error_reply(request.kind.number(), request.correlation, error, out);
        Ok(())
    }

    /// Reserves outbox room for a reply with `payload_bytes` bytes of payload. If the result is `false`, wait for a
    /// flush and try again. The reservation always succeeds if the outbox is empty and nothing else is reserved. A
    /// repeated call for the same request replaces the reservation.
    ///
    /// # Errors
    /// Fails if the request is not in flight.
    pub fn reserve_reply(
        &mut self,
        token: RequestToken,
        payload_bytes: u32,
    ) -> Result<bool, NotInFlight> {
        let (outbox, total) = (self.outbox_bytes, self.reserved_bytes);
        let request = self.in_flight.get_mut(token.0).ok_or(NotInFlight)?;
        let others = total - request.reserved;
        let wanted = u64::from(SMALL_REPLY_BYTES_MAX) + u64::from(payload_bytes);
        let fits = outbox + others + wanted <= self.config.outbox_bytes_max;
        if fits {
            request.reserved = wanted;
            self.reserved_bytes = others + wanted;
        }
        Ok(fits)
    }

    /// Reports that `bytes` bytes of the outbox were written to the socket.
    ///
    /// # Panics
    /// Panics if `bytes` exceeds the number of bytes in the outbox.
    pub fn flushed(&mut self, bytes: u64) {
        assert!(
            bytes <= self.outbox_bytes,
            "flushed {bytes} bytes, but the outbox has only {}",
            self.outbox_bytes
        );
        self.outbox_bytes -= bytes;
    }

    /// Returns whether the caller should process the buffer and read from the socket. The result is `false` while the
    /// connection is paused, and after an error.
    #[must_use]
    pub fn may_read(&self) -> bool {
        match self.state {
            State::Connected => true,
            State::Open => self.paused.is_none_or(|need| self.admits(need)),
            State::Greeted { .. } | State::Failed => false,
        }
    }

    /// Starts draining the connection. New requests are rejected with [`ErrorCode::ShuttingDown`], and requests in
    /// flight still get replies.
    pub fn drain(&mut self) {
        self.draining = true;
    }

    /// Returns whether no request is in flight and the outbox has been written. In two cases the caller waits for this
    /// condition and then closes the connection. The first is after [`ServerConnection::drain`]. The second is when the
    /// client has closed its side and the receive buffer holds no complete frame.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        let answers_due = self.in_flight.requests() > 0 && self.state != State::Failed;
        !answers_due && self.outbox_bytes == 0
    }

    /// Ends the connection with an error, for example [`ErrorCode::TimedOut`]. Requests in flight get no reply.
    pub fn fail(&mut self, error: &ErrorReply, out: &mut Vec<u8>) -> ServerStep<'static> {
        self.fail_with(0, Correlation::CONNECTION, error, out)
    }

    /// Returns whether the handshake is complete and the connection has not failed.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.state == State::Open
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

    /// Returns the number of bytes that were encoded and not yet reported as flushed, including payloads.
    #[must_use]
    pub fn outbox_bytes(&self) -> u64 {
        self.outbox_bytes
    }

    /// Returns the outbox bytes reserved for replies to requests in flight.
    #[must_use]
    pub fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes
    }

    fn decoder(&self) -> FrameDecoder {
        if self.state == State::Connected {
            return FrameDecoder::new(FrameLimits::HANDSHAKE);
        }
        let limits = &self.config.limits;
        FrameDecoder::new(FrameLimits {
            body_bytes_max: limits.body_bytes_max,
            payload_bytes_max: limits.payload_bytes_max,
            version_max: self.protocol,
            ..FrameLimits::FULL
        })
    }

    /// Returns the step that must be taken before the next frame can be decoded, if any.
    fn before_frame<'b>(&mut self, bytes: &'b [u8]) -> Option<ServerStep<'b>> {
        match self.state {
            State::Failed => return Some(ServerStep::Close),
            State::Greeted { .. } => return Some(ServerStep::Pause),
            State::Connected | State::Open => {}
        }
        if self.skip_bytes > 0 && !bytes.is_empty() {
            let skipped = self.skip_bytes.min(bytes.len());
            self.skip_bytes -= skipped;
            return Some(ServerStep::Consumed(skipped));
        }
        None
    }

    fn process_frame<'b>(
        &mut self,
        frame: Frame<'b>,
        consumed: usize,
        out: &mut Vec<u8>,
    ) -> ServerStep<'b> {
        let header = frame.head.header;
        if header.is_response() {
            let error =
                ErrorReply::new(ErrorCode::BadFlags, "a client must not send response frames");
            return self.fail(&error, out);
        }
        if header.correlation == Correlation::CONNECTION {
            return self.fail(&ErrorCode::BadCorrelation.into(), out);
        }
        if self.state == State::Connected {
            return self.process_hello(frame.head, consumed, out);
        }
        if header.kind == Kind::Hello.number() {
            return self.fail(&ErrorCode::HandshakeRepeated.into(), out);
        }
        let need = RequiredCapacity {
            frame_bytes: header.frame_len() as u64,
            reply_bytes: reply_bytes_max(header.kind),
        };
        if !self.admits(need) {
            self.paused = Some(need);
            return ServerStep::Pause;
        }
        self.paused = None;
        match self.check(frame.head) {
            Ok(request) => self.admit(request, frame, need, consumed),
            Err(error) => {
                self.skip_bytes = header.payload_len as usize - frame.payload.len();
                self.queue_error_reply(header.kind, header.correlation, &error, out);
                ServerStep::Consumed(consumed)
            }
        }
    }

    /// Decodes a Hello and negotiates the protocol version.
    fn process_hello<'b>(
        &mut self,
        head: Head<'_>,
        consumed: usize,
        out: &mut Vec<u8>,
    ) -> ServerStep<'b> {
        let (kind, correlation) = (head.header.kind, head.header.correlation);
        if kind != Kind::Hello.number() {
            return self.fail_with(kind, correlation, &ErrorCode::HandshakeRequired.into(), out);
        }
        let hello = match self.check(head) {
            Ok(Request::Hello(hello)) => hello,
            Ok(other) => unreachable!("kind {kind} was decoded as {}", other.kind()),
            Err(error) => return self.fail_with(kind, correlation, &error, out),
        };
        let Some(protocol) = negotiate_version(&hello) else {
            let (min, max) = (PROTOCOL_VERSION_MIN, PROTOCOL_VERSION_MAX);
            let text = format!(
                "the client supports protocol versions {} to {}, but the server supports {min} to \
                 {max}: use a client release that matches the server",
                hello.protocol_min, hello.protocol_max
            );
            let error = ErrorReply::new(ErrorCode::UnsupportedVersion, text)
                .with_detail(ErrorDetail::UnsupportedVersion { min, max });
            return self.fail_with(kind, correlation, &error, out);
        };
        (self.state, self.protocol) = (State::Greeted { correlation }, protocol);
        ServerStep::Hello { hello, consumed }
    }

    /// Decodes a request and validates its fields.
    fn check(&self, head: Head<'_>) -> Result<Request, ErrorReply> {
        if self.draining {
            return Err(ErrorCode::ShuttingDown.into());
        }
        let mut request = head.request().map_err(|error| match error {
            ReadError::UnknownKind { .. } => {
                ErrorReply::new(ErrorCode::UnknownKind, error.to_string())
            }
            ReadError::Malformed(_) => ErrorReply::new(ErrorCode::MalformedBody, error.to_string()),
        })?;
        request.admit(head.header.payload_len as usize, &self.config.limits)?;
        Ok(request)
    }

    fn admit<'b>(
        &mut self,
        request: Request,
        frame: Frame<'b>,
        need: RequiredCapacity,
        consumed: usize,
    ) -> ServerStep<'b> {
        let header = frame.head.header;
        let (kind, correlation) = (request.kind(), header.correlation);
        let in_flight = InFlight { kind, correlation, reserved: need.reply_bytes };
        match self.in_flight.insert(need.frame_bytes, in_flight) {
            Ok(key) => {
                self.reserved_bytes += need.reply_bytes;
                let (token, payload_len) = (RequestToken(key), header.payload_len);
                let admitted = Admitted { token, correlation, request, payload_len };
                ServerStep::Request { admitted, payload: frame.payload, consumed }
            }
            Err(_) => {
                unreachable!("no credit for {need:?}, although the credit was checked earlier")
            }
        }
    }

    fn admits(&self, need: RequiredCapacity) -> bool {
        let outbox = self.outbox_bytes + self.reserved_bytes + need.reply_bytes;
        self.in_flight.admits(need.frame_bytes) && outbox <= self.config.outbox_bytes_max
    }

    /// Removes a request in flight, and releases its credit and its outbox reservation.
    fn release(&mut self, token: RequestToken) -> Result<InFlight, NotInFlight> {
        let request = self.in_flight.remove(token.0).ok_or(NotInFlight)?;
        self.reserved_bytes -= request.reserved;
        if self.state == State::Failed {
            return Err(NotInFlight);
        }
        Ok(request)
    }

    fn fail_with(
        &mut self,
        kind: u16,
        correlation: Correlation,
        error: &ErrorReply,
        out: &mut Vec<u8>,
    ) -> ServerStep<'static> {
        if self.state != State::Failed {
            self.state = State::Failed;
            self.queue_error_reply(kind, correlation, error, out);
        }
        ServerStep::Close
    }

    fn queue_error_reply(
        &mut self,
        kind: u16,
        correlation: Correlation,
        error: &ErrorReply,
        out: &mut Vec<u8>,
    ) {
        let start = out.len();
        let encoded = encode_error(out, kind, correlation, error);
        assert!(encoded.is_ok(), "an error reply must fit into a frame: {encoded:?}");
        self.queued(out.len() - start);
    }

    fn queued(&mut self, bytes: usize) {
        self.outbox_bytes += bytes as u64;
    }
}
