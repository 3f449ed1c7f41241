//! The messages between two query servers.
//!
//! ```text
//! header length: u32 | body length: u32 | header: JSON | body: empty, or rows in the Arrow IPC format
//! ```
//!
//! Both servers run the same program, so the format has no version. In a [session](super::protocol), the header is a `Result`.

use std::io;

use futures_util::FutureExt as _;
use pyralog_actors::session::Transport;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::bridge::streams::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
    BufWriter, split,
};
use crate::failure::{Failure, Status};
use crate::limits::PEER_MESSAGE_BYTES_MAX;

/// A connection to another query server. After a call has failed or has been dropped, its direction is unusable.
pub struct PeerConnection {
    pub(super) reader: MessageReader,
    pub(super) writer: MessageWriter,
}

pub(super) struct MessageReader {
    stream: BufReader<Box<dyn AsyncRead + Send + Unpin>>,
    bytes_max: usize,
}

pub(super) struct MessageWriter(BufWriter<Box<dyn AsyncWrite + Send + Unpin>>);

/// The parts of a [`Failure`] that another server reports to the user.
#[derive(Serialize, Deserialize)]
pub(super) struct RemoteFailure {
    message: String,
    hint: Option<String>,
    sqlstate: String,
    is_unavailable: bool,
}

impl PeerConnection {
    /// Wraps a stream whose messages have at most `bytes_max` bytes until the other server is authenticated.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static, bytes_max: usize) -> Self {
        let (reader, writer) = split(stream);
        Self {
            reader: MessageReader { stream: BufReader::new(Box::new(reader)), bytes_max },
            writer: MessageWriter(BufWriter::new(Box::new(writer))),
        }
    }

    /// Accepts plans and rows from now on.
    #[must_use]
    pub fn authenticated(mut self) -> Self {
        self.reader.bytes_max = PEER_MESSAGE_BYTES_MAX;
        self
    }

    /// Fails the current step of the other server. Its error wraps `failure`.
    pub async fn fail(mut self, failure: &Failure) {
        // The other server closes the connection after this message. Unread data would reset it earlier.
        if self.writer.send(&Err::<(), RemoteFailure>(failure.into()), &[]).await.is_ok() {
            while self.reader.receive::<IgnoredAny>().await.is_ok() {}
        }
    }
}

impl Transport for PeerConnection {
    type Error = io::Error;

    async fn write<T: Serialize + Sync>(&mut self, message: &T) -> io::Result<()> {
        self.writer.send(&Ok::<_, RemoteFailure>(message), &[]).await
    }

    async fn read<T: DeserializeOwned + Send>(&mut self) -> io::Result<T> {
        let (message, _) = self.reader.receive::<Result<T, RemoteFailure>>().await?;
        message.map_err(|remote| io::Error::other(Failure::from(remote)))
    }

    async fn closed(&mut self) -> io::Error {
        // Only a failure can arrive in such a step. The call may be dropped, so it consumes nothing until it has a result.
        let failure = match self.reader.stream.fill_buf().await {
            Ok(_) => self.read::<IgnoredAny>().now_or_never().and_then(Result::err),
            Err(error) => Some(error),
        };
        failure.unwrap_or_else(|| io::Error::other("it has ended its part of the query"))
    }
}

impl MessageWriter {
    pub(super) async fn send(&mut self, header: &impl Serialize, body: &[u8]) -> io::Result<()> {
        let header = serde_json::to_vec(header)?;
        check_length(header.len() + body.len(), PEER_MESSAGE_BYTES_MAX)?;
        for part in [&header, body] {
            self.0.write_u32_le(part.len().try_into().expect("it is within the limit")).await?;
        }
        self.0.write_all(&header).await?;
        self.0.write_all(body).await?;
        self.0.flush().await
    }
}

impl MessageReader {
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<(T, Vec<u8>)> {
        let Self { stream, bytes_max } = self;
        let lengths = [stream.read_u32_le().await? as usize, stream.read_u32_le().await? as usize];
        check_length(lengths.iter().sum(), *bytes_max)?;
        let [mut header, mut body] = lengths.map(|length| vec![0; length]);
        stream.read_exact(&mut header).await?;
        stream.read_exact(&mut body).await?;
        Ok((serde_json::from_slice(&header)?, body))
    }
}

fn check_length(bytes: usize, bytes_max: usize) -> io::Result<()> {
    if bytes > bytes_max {
        let text = format!("a message of {bytes} bytes exceeds the limit of {bytes_max}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(())
}

impl From<&Failure> for RemoteFailure {
    fn from(failure: &Failure) -> Self {
        Self {
            message: failure.message().to_owned(),
            hint: failure.advice().map(str::to_owned),
            sqlstate: failure.sqlstate().unwrap_or_default().to_owned(),
            is_unavailable: failure.status() == Status::Unavailable,
        }
    }
}

impl From<RemoteFailure> for Failure {
    fn from(remote: RemoteFailure) -> Self {
        let status = if remote.is_unavailable { Status::Unavailable } else { Status::Failure };
        let failure = Self::new(status, remote.message).with_sqlstate(&remote.sqlstate);
        remote.hint.into_iter().fold(failure, Self::hint)
    }
}
