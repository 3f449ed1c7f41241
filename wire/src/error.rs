//! Protocol errors: their stable numbers, their retry guidance, and the reply that carries them.
//!
//! Error numbers are never reused. The server sends a message and a [`Retry`] with each code, so a client can report
//! the error and decide whether to retry even if it does not recognize the code.

use core::fmt;
use pyralog_formats::ids::{Epoch, Offset};
use rkyv::{Archive, Deserialize, Serialize};

use crate::frame::FrameError;
use crate::limits::{BUSY_RETRY, MESSAGE_BYTES_MAX};

/// The way in which a client may retry a request after an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Retry {
    /// The request was not executed, and retrying it unchanged will not help.
    Never = 0,
    /// The request was not executed, and may be resent immediately. If the error's detail requires a certain order of
    /// requests, resend in that order.
    Same = 1,
    /// The request was not executed. Refresh the metadata or reconnect, then resend it.
    AfterRefresh = 2,
    /// The request was not executed. Wait, then resend it. The error's detail may specify the delay.
    AfterDelay = 3,
    /// The request may have been executed. Retrying is safe for reads, and for appends with a producer session.
    UnknownOutcome = 4,
}

impl Retry {
    /// All variants, in numeric order.
    pub const ALL: [Self; 5] =
        [Self::Never, Self::Same, Self::AfterRefresh, Self::AfterDelay, Self::UnknownOutcome];

    /// Returns the number that is sent on the wire.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Converts a wire number. An unknown number maps to the most cautious variant, [`Retry::UnknownOutcome`].
    #[must_use]
    pub const fn from_number(number: u8) -> Self {
        match number {
            0 => Self::Never,
            1 => Self::Same,
            2 => Self::AfterRefresh,
            3 => Self::AfterDelay,
            _ => Self::UnknownOutcome,
        }
    }

    /// Returns whether resending the same request can succeed.
    #[must_use]
    pub const fn is_retryable(self) -> bool {
        !matches!(self, Self::Never)
    }
}

macro_rules! codes {
    ($($(#[doc = $doc:literal])+ $name:ident = $number:literal, $retry:ident, $text:literal;)+) => {
        /// The stable number of an error.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u16)]
        #[non_exhaustive]
        pub enum ErrorCode { $($(#[doc = $doc])+ $name = $number,)+ }

        impl ErrorCode {
            /// All codes, in numeric order.
            pub const ALL: &[ErrorCode] = &[$(ErrorCode::$name,)+];

            /// Returns the code with this number, or `None` if this build does not define it.
            #[must_use]
            pub const fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$name),)+ _ => None }
            }

            /// Returns the name that the documentation uses for this code.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)+ }
            }

            /// Returns how a client may retry after this error.
            #[must_use]
            pub const fn retryability(self) -> Retry {
                match self { $(Self::$name => Retry::$retry,)+ }
            }

            /// Returns the default message, which describes the error and its remedy in general terms.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)+ }
            }
        }
    };
}

codes! {
    /// The first bytes are not a valid frame. The connection is closed.
    BadMagic = 100, Never,
        "not a Pyralog frame: this port accepts only the native protocol";
    /// A frame uses a version that was not negotiated, or Hello offers no version that the server supports. The
    /// connection is closed.
    UnsupportedVersion = 101, Never,
        "the client and the server have no protocol version in common: use a client release that \
         matches the server";
    /// A frame sets undefined flags or reserved bits. The connection is closed.
    BadFlags = 102, Never,
        "the frame sets flags that this protocol version does not define";
    /// The header or body was corrupted in transit. The connection is closed.
    BadChecksum = 103, AfterRefresh,
        "the frame was corrupted in transit: reconnect and resend";
    /// The body or payload exceeds the connection's limits. The connection is closed.
    FrameTooLarge = 104, Never,
        "the frame exceeds the server's size limit: send smaller batches";
    /// The first frame was not a Hello. The connection is closed.
    HandshakeRequired = 105, Never,
        "the first frame of a connection must be Hello";
    /// The client sent a second Hello. The connection is closed.
    HandshakeRepeated = 106, Never,
        "the handshake was already completed on this connection";
    /// A frame or the handshake took too long, or the connection was idle for too long. The connection is closed.
    TimedOut = 107, AfterRefresh,
        "the connection timed out waiting for a complete frame: reconnect, and ping when idle";
    /// The server has reached its connection limit. The connection is closed.
    TooManyConnections = 108, AfterDelay,
        "the server has reached its connection limit: wait, or share connections";
    /// A request has correlation id 0, which is reserved for connection errors. The connection is closed.
    BadCorrelation = 109, Never,
        "the correlation id is 0, which is reserved for connection errors";
    /// The server has a certificate, and does not accept plaintext from other hosts. The connection is closed.
    TlsRequired = 110, Never,
        "the server requires TLS for clients on other hosts: connect with TLS, and trust the \
         server's certificate authority";

    /// The server does not support this kind of request.
    UnknownKind = 200, Never,
        "the server does not support this kind of request: the server may be older than the client";
    /// The body is not a valid message of the frame's kind.
    MalformedBody = 201, Never,
        "the frame's body is not a valid message for its request kind: the client has a bug";
    /// The request has a payload although its kind allows none, or lacks a required payload.
    BadPayload = 202, Never,
        "the request has an unexpected payload, or lacks a required payload";
    /// A field of the request is out of range.
    InvalidRequest = 203, Never,
        "a field of the request is out of range";
    /// The name is not a valid log name.
    InvalidName = 204, Never,
        "the name is not a valid log name";
    /// A field of the configuration is out of range.
    InvalidConfig = 205, Never,
        "a field of the configuration is out of range";
    /// The batch failed validation.
    InvalidBatch = 206, Never,
        "the batch is invalid and was not appended";
    /// The batch is larger than allowed.
    BatchTooLarge = 207, Never,
        "the batch exceeds the server's size limit: send smaller batches";
    /// The log cannot provide the requested durability.
    DurabilityUnavailable = 208, Never,
        "the log cannot provide the requested durability: request a lower durability, or use a \
         log with durable storage";
    /// Only cluster nodes may send this request, and only on the inter-node port.
    NodesOnly = 209, Never,
        "only cluster nodes may send this request, and only on the inter-node port";
    /// The server requires authentication, and the connection has not logged in or its login has ended.
    LoginRequired = 210, Never,
        "the server requires authentication: log in";
    /// The name or password is wrong, or the account has expired. The error does not reveal which.
    LoginFailed = 211, Never,
        "wrong name or password, or the account has expired";
    /// The account lacks a permission.
    Denied = 212, Never,
        "the account lacks a permission that this request requires";
    /// The server has no accounts, so everything is allowed without a login.
    NoAccounts = 213, Never,
        "the server has no accounts: connect without logging in";
    /// The change conflicts with the existing accounts.
    AccountRefused = 214, Never,
        "the change conflicts with the existing accounts";
    /// The user has reached the quota for connections or stored bytes.
    OverQuota = 215, Never,
        "the account has reached its quota: reduce its usage, or have an admin raise the quota";

    /// No log has this name or id.
    UnknownLog = 300, AfterRefresh,
        "no such log: create it, or list the logs";
    /// The log has no such partition.
    UnknownPartition = 301, AfterRefresh,
        "the log has no such partition";
    /// A log with this name already exists.
    LogExists = 302, Never,
        "a log with this name already exists: use it, or choose another name";
    /// The server has reached its limit of logs or partitions.
    TooManyLogs = 303, Never,
        "the server has reached its limit of logs or partitions: delete some logs";
    /// The offset is outside the partition's range of offsets.
    OffsetOutOfRange = 304, Never,
        "the offset is outside the partition's range of offsets";
    /// Another shard or node owns the partition.
    NotOwner = 305, AfterRefresh,
        "another shard owns the partition: refresh the metadata";
    /// The log ends before records that the client has already written or read.
    RecordsLost = 306, Never,
        "records that this client has written or read were lost: the log now ends before them";

    /// No counter has this name.
    UnknownCounter = 310, Never,
        "no such counter: create it, or list the counters";
    /// A counter with this name already exists with a different configuration.
    CounterExists = 311, Never,
        "a counter with this name already exists with a different configuration: use it, or \
         choose another name";
    /// The server has reached its limit of counters.
    TooManyCounters = 312, Never,
        "the server has reached its limit of counters";
    /// The node's role does not serve this request.
    WrongRole = 313, AfterRefresh,
        "a node with this role does not serve this request: send it to a node with the other role";
    /// The log has no key index.
    KeysNotIndexed = 314, Never,
        "the log has no key index: create the log with a key index, or alter the log to add one";
    /// The log has no proofs.
    NotProvable = 315, Never,
        "the log has no proofs: they can be enabled only when a log is created";
    /// No published Merkle tree has the requested size, or the tree does not contain the offset.
    NotInTree = 316, AfterDelay,
        "no published Merkle tree has the requested size or contains the requested offset: \
         request the newest checkpoint";

    /// The node does not belong to a cluster.
    NotClustered = 320, Never,
        "the node does not belong to a cluster: create one with `pyralog cluster init`";
    /// No member of the cluster has this id.
    UnknownNode = 321, Never,
        "no such member of the cluster: see `pyralog cluster status`";
    /// The node is not allowed to join the cluster.
    JoinRefused = 322, Never,
        "the join request was rejected: the node may not join the cluster";
    /// The replica is in a different epoch.
    WrongEpoch = 323, Never,
        "the replica is in a different epoch than the request";
    /// The batches do not start at the end of the replica's log.
    OutOfTurn = 324, Same,
        "the batches do not start at the offset where the log of the replica ends";
    /// The leader lacks records that are committed on the replica.
    LacksFinalRecords = 325, Never,
        "the leader lacks records that are committed on the replica: choose another leader";

    /// The member was removed from the consumer group.
    MemberFenced = 330, Never,
        "this member was removed from the consumer group: join again";
    /// The consumer group cannot accept the member.
    GroupRefused = 331, Never,
        "the consumer group is full, or its members use Kafka's classic protocol";
    /// The transaction cannot be committed, for example because it has timed out. None of its records are readable.
    TransactionAborted = 332, Never,
        "the transaction cannot be committed: abort it, then repeat it in a new transaction";

    /// The lease has expired, or was released or broken. A fenced append with this error has appended nothing.
    LeaseLost = 340, Never,
        "the lease has expired, or was released or broken: stop the work that it protects";
    /// The lease or the cluster has reached its limit of holders and waiters.
    TooManyLeases = 341, Never,
        "too many clients hold or wait for leases";

    /// The sequence number is higher than expected, so an earlier batch is missing.
    SequenceGap = 400, Same,
        "an earlier batch of the producer session is missing: resend from the expected sequence \
         number";
    /// The server has no state for the producer session.
    UnknownSession = 401, Never,
        "the producer session is unknown to the server: open a new one";
    /// A newer epoch of the producer session exists.
    SessionFenced = 402, Never,
        "a newer producer has taken over the producer session: stop this producer";
    /// The batch is a duplicate, but it is so old that its offsets are no longer stored.
    DuplicateTooOld = 403, Never,
        "the batch is a duplicate, but the server no longer stores the offsets of the original \
         append";
    /// The partition does not end at the offset that a conditional append expects. Nothing was appended.
    ConditionFailed = 412, Never,
        "the partition does not end at the expected offset: read the new records, then try again";

    /// The server has reached a memory or load limit.
    Busy = 500, AfterDelay,
        "the server is at its limit for memory or load: wait and retry";
    /// The server is shutting down.
    ShuttingDown = 501, AfterRefresh,
        "the server is shutting down: reconnect later, or connect to another node";
    /// The request exceeded the server's deadline. It may still be executed.
    DeadlineExceeded = 502, UnknownOutcome,
        "the request timed out, but it may still be executed";

    /// The node's clock went backwards or jumped. The node issues no ids until its clock can be trusted again.
    ClockAstray = 503, AfterDelay,
        "the node's clock is unreliable: use another node, or correct the clock";

    /// The disk is full. Nothing was appended.
    NoSpace = 600, AfterDelay,
        "the server's disk is full: free some disk space, then retry";
    /// A write or sync failed. The partition accepts no appends until the server restarts.
    StorageFailed = 601, UnknownOutcome,
        "a disk write or sync failed, and the partition accepts no appends until the server \
         restarts";
    /// The requested records are corrupt on disk.
    DataDamaged = 602, Never,
        "the requested records are corrupt on disk: skip them, or restore a copy";
    /// Reading from disk failed.
    ReadFailed = 603, AfterDelay,
        "reading from disk failed: retry, and see the server's log";

    /// A counter's file is shorter than it was before, so the counter would issue some numbers a second time.
    CounterBehind = 604, Never,
        "the counter's file is shorter than it was before, so numbers could repeat: restore the \
         newer file, or raise the counter";

    /// The server has a bug.
    Internal = 900, UnknownOutcome,
        "internal server error: see the server's log and report the problem";
}

impl ErrorCode {
    /// Returns the number that is sent on the wire.
    #[must_use]
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// Returns whether the server closes the connection after this error, regardless of the request.
    #[must_use]
    pub const fn closes(self) -> bool {
        self.number() < 200
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Machine-readable values that accompany an error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorDetail {
    /// None.
    #[default]
    None,
    /// The partition's range of offsets, for [`ErrorCode::OffsetOutOfRange`].
    OffsetOutOfRange {
        /// The oldest offset of the partition.
        low: Offset,
        /// The offset after the last committed record.
        high: Offset,
    },
    /// The range of corrupt records, for [`ErrorCode::DataDamaged`].
    DataDamaged {
        /// The offset of the first corrupt record.
        first: Offset,
        /// The offset after the last corrupt record. A reader can resume there.
        next: Offset,
    },
    /// The delay for [`ErrorCode::Busy`], [`ErrorCode::NoSpace`] and other errors that are retried after a delay.
    RetryAfter {
        /// Milliseconds to wait.
        ms: u64,
    },
    /// The owner of the partition, for [`ErrorCode::NotOwner`].
    NotOwner {
        /// The index of the owning shard.
        shard: u16,
    },
    /// The expected sequence number, for [`ErrorCode::SequenceGap`].
    SequenceGap {
        /// The sequence number that the server expects next.
        expected: u64,
    },
    /// The replica's epoch, for [`ErrorCode::WrongEpoch`].
    WrongEpoch {
        /// The current epoch of the replica.
        current: Epoch,
    },
    /// The expected offset, for [`ErrorCode::OutOfTurn`].
    OutOfTurn {
        /// The offset that the replica expects next.
        expected: Offset,
    },
    /// The divergence of the two logs, for [`ErrorCode::LacksFinalRecords`].
    LacksFinalRecords {
        /// The offset up to which the logs of the leader and the replica are identical.
        agreed: Offset,
        /// The offset up to which records are committed on the replica.
        committed: Offset,
    },
    /// The actual end of the partition, for [`ErrorCode::ConditionFailed`].
    ConditionFailed {
        /// The offset at which the partition ended. All records below it are committed.
        end: Offset,
    },
    /// The supported protocol versions, for [`ErrorCode::UnsupportedVersion`].
    UnsupportedVersion {
        /// The oldest version that the server supports.
        min: u16,
        /// The newest version that the server supports.
        max: u16,
    },
}

impl ErrorDetail {
    /// Returns the two numbers that are sent on the wire. An unused number is zero.
    #[must_use]
    pub const fn numbers(self) -> (u64, u64) {
        match self {
            Self::None => (0, 0),
            Self::OffsetOutOfRange { low, high } => (low.get(), high.get()),
            Self::DataDamaged { first, next } => (first.get(), next.get()),
            Self::RetryAfter { ms } => (ms, 0),
            Self::NotOwner { shard } => (shard as u64, 0),
            Self::SequenceGap { expected } => (expected, 0),
            Self::WrongEpoch { current } => (current.get(), 0),
            Self::OutOfTurn { expected } => (expected.get(), 0),
            Self::ConditionFailed { end } => (end.get(), 0),
            Self::LacksFinalRecords { agreed, committed } => (agreed.get(), committed.get()),
            Self::UnsupportedVersion { min, max } => (min as u64, max as u64),
        }
    }

    /// Interprets the two wire numbers for `code`. Out-of-range numbers yield no detail.
    fn from_numbers(code: ErrorCode, a: u64, b: u64) -> Self {
        let (first, second) = (Offset::new(a), Offset::new(b));
        match code {
            ErrorCode::OffsetOutOfRange => Self::OffsetOutOfRange { low: first, high: second },
            ErrorCode::DataDamaged => Self::DataDamaged { first, next: second },
            ErrorCode::NotOwner => match u16::try_from(a) {
                Ok(shard) => Self::NotOwner { shard },
                Err(_) => Self::None,
            },
            ErrorCode::SequenceGap => Self::SequenceGap { expected: a },
            ErrorCode::WrongEpoch => Self::WrongEpoch { current: Epoch::new(a) },
            ErrorCode::OutOfTurn => Self::OutOfTurn { expected: first },
            ErrorCode::ConditionFailed => Self::ConditionFailed { end: first },
            ErrorCode::LacksFinalRecords => {
                Self::LacksFinalRecords { agreed: first, committed: second }
            }
            ErrorCode::UnsupportedVersion => match (u16::try_from(a), u16::try_from(b)) {
                (Ok(min), Ok(max)) => Self::UnsupportedVersion { min, max },
                _ => Self::None,
            },
            code if code.retryability() == Retry::AfterDelay => Self::RetryAfter { ms: a },
            _ => Self::None,
        }
    }

    /// Returns whether this detail is valid for `code`.
    fn belongs_to(self, code: ErrorCode) -> bool {
        let (a, b) = self.numbers();
        self == Self::None || self == Self::from_numbers(code, a, b)
    }
}

/// The reason why a request was rejected or failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ErrorReply {
    /// The number of the [`ErrorCode`]. A newer server may send a number that this build does not define.
    pub number: u16,
    /// The way in which the client may retry.
    pub retry: Retry,
    /// A human-readable description of the error and its remedy, at most [`MESSAGE_BYTES_MAX`] bytes long.
    pub message: String,
    /// Machine-readable values that accompany the error.
    pub detail: ErrorDetail,
}

/// Returns a `Busy` error with a retry delay.
#[must_use]
pub fn busy(reason: &str) -> ErrorReply {
    let ms = u64::try_from(BUSY_RETRY.as_millis()).unwrap_or(u64::MAX);
    ErrorReply::new(ErrorCode::Busy, format!("{reason}: try again in {ms} ms"))
        .with_detail(ErrorDetail::RetryAfter { ms })
}

impl ErrorReply {
    /// Creates an error with `message`, or with the code's default message if `message` is empty. A message that is too
    /// long is truncated.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.is_empty() {
            message.push_str(code.text());
        }
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        let (number, retry) = (code.number(), code.retryability());
        Self { number, retry, message, detail: ErrorDetail::None }
    }

    /// Attaches a detail to the error.
    ///
    /// # Panics
    /// Panics if the detail is not valid for the error code, because the receiver could not decode it.
    #[must_use]
    pub fn with_detail(mut self, detail: ErrorDetail) -> Self {
        let fits = self.code().is_some_and(|code| detail.belongs_to(code));
        assert!(fits, "error {} cannot carry {detail:?}", self.number);
        self.detail = detail;
        self
    }

    /// Returns the error code, or `None` if this build does not define it.
    #[must_use]
    pub const fn code(&self) -> Option<ErrorCode> {
        ErrorCode::from_number(self.number)
    }

    /// Returns whether the error has the given code.
    #[must_use]
    pub const fn is(&self, code: ErrorCode) -> bool {
        self.number == code.number()
    }
}

impl From<ErrorCode> for ErrorReply {
    /// Creates an error with the code's default message.
    fn from(code: ErrorCode) -> Self {
        Self::new(code, code.text())
    }
}

impl From<FrameError> for ErrorReply {
    fn from(error: FrameError) -> Self {
        let code = match error {
            FrameError::BadMagic { .. } => ErrorCode::BadMagic,
            FrameError::UnsupportedVersion { .. } => ErrorCode::UnsupportedVersion,
            FrameError::BadFlags { .. } => ErrorCode::BadFlags,
            FrameError::BodyTooLarge { .. } | FrameError::PayloadTooLarge { .. } => {
                ErrorCode::FrameTooLarge
            }
            FrameError::BadChecksum { .. } => ErrorCode::BadChecksum,
        };
        let reply = Self::new(code, error.to_string());
        match error {
            FrameError::UnsupportedVersion { min, max, .. } => {
                reply.with_detail(ErrorDetail::UnsupportedVersion { min, max })
            }
            _ => reply,
        }
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code() {
            Some(code) => write!(f, "{} ({code}, {})", self.message, self.number),
            None => write!(f, "{} (error {})", self.message, self.number),
        }
    }
}

/// The wire form of an [`ErrorReply`], used as the body of an error reply or as part of a response. The layout is
/// frozen for all versions. Details are encoded as two plain numbers, so that clients can also decode replies with
/// unknown codes.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ErrorBody {
    code: u16,
    retry: u8,
    has_detail: bool,
    detail_a: u64,
    detail_b: u64,
    message: String,
}

impl From<&ErrorReply> for ErrorBody {
    fn from(reply: &ErrorReply) -> Self {
        let (detail_a, detail_b) = reply.detail.numbers();
        Self {
            code: reply.number,
            retry: reply.retry.number(),
            has_detail: reply.detail != ErrorDetail::None,
            detail_a,
            detail_b,
            message: reply.message.clone(),
        }
    }
}

impl From<ErrorBody> for ErrorReply {
    fn from(body: ErrorBody) -> Self {
        let detail = match ErrorCode::from_number(body.code) {
            Some(code) if body.has_detail => {
                ErrorDetail::from_numbers(code, body.detail_a, body.detail_b)
            }
            _ => ErrorDetail::None,
        };
        let mut message = body.message;
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Self { number: body.code, retry: Retry::from_number(body.retry), message, detail }
    }
}
