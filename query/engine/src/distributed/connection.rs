//! The messages between two query servers.
//!
//! ```text
//! header length: u32 | body length: u32 | header: JSON | body: a plan, or rows in the Arrow IPC format
//! ```
//!
//! Both servers run the same program, so the format has no version.

use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::bridge::streams::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter, split,
};
use crate::failure::{Failure, Status};
use crate::limits::PEER_MESSAGE_BYTES_MAX;

/// A connection to another query server. After a call has failed or has been dropped, its direction is unusable.
pub struct PeerConnection {
    pub(super) reader: MessageReader,
    pub(super) writer: MessageWriter,
}

pub(super) struct MessageReader(BufReader<Box<dyn AsyncRead + Send + Unpin>>);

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
    /// Wraps a stream.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let (reader, writer) = split(stream);
        Self {
            reader: MessageReader(BufReader::new(Box::new(reader))),
            writer: MessageWriter(BufWriter::new(Box::new(writer))),
        }
    }

    /// Sends a message of a handshake.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub async fn send(&mut self, body: &[u8]) -> io::Result<()> {
        self.writer.send(&(), body).await
    }

    /// Receives a message of a handshake.
    ///
    /// # Errors
    /// Fails if the connection is closed, or if the message has more than `bytes_max` bytes.
    pub async fn receive(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        self.reader.receive_within(bytes_max).await.map(|((), body)| body)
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
        self.receive_within(PEER_MESSAGE_BYTES_MAX).await
    }

    async fn receive_within<T: DeserializeOwned>(
        &mut self,
        bytes_max: usize,
    ) -> io::Result<(T, Vec<u8>)> {
        let lengths = [self.0.read_u32_le().await? as usize, self.0.read_u32_le().await? as usize];
        check_length(lengths.iter().sum(), bytes_max)?;
        let [mut header, mut body] = lengths.map(|length| vec![0; length]);
        self.0.read_exact(&mut header).await?;
        self.0.read_exact(&mut body).await?;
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
