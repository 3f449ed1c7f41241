//! Sends commands to a partition, with retries. A payload that exceeds one request or response is
//! [transferred](pyralog_kv::transfers) in parts.

use std::rc::Rc;

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use pyralog_kv::arguments::{CommandError, refuse};
use pyralog_kv::limits::PATIENCE;
use pyralog_kv::transfers::{Download, LOST, PART_BYTES, UNSPLIT_BYTES_MAX, run_uploaded};
use pyralog_wire::message::{AskSpace, SpaceAnswered};
use pyralog_wire::resp::{Reply, write_command};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use super::{Core, Execution, RETRY_BACKOFF};

/// The outcome of sending commands to a partition: how many were executed, and their encoded replies.
pub(super) type Replies = Result<(SpaceAnswered, Vec<u8>), CommandError>;

/// The rights with which a request is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Authority {
    Client,
    /// The request concerns another database than the client's. It is not retried, so that an unavailable database does
    /// not delay the clients of the others.
    Server,
}

/// The destination of requests.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) asked: AskSpace,
    pub(super) authority: Authority,
}

pub(super) fn command(words: &[impl AsRef<[u8]>]) -> Rc<Vec<u8>> {
    let mut command = Vec::new();
    write_command(&mut command, words);
    command.into()
}

/// Sends commands to a partition for execution, on behalf of the client.
pub(super) fn send(
    core: &Rc<dyn Core>,
    asked: AskSpace,
    commands: Rc<Vec<u8>>,
) -> impl Future<Output = Replies> + use<> {
    let core = Rc::clone(core);
    async move { Target::from(asked).send(&*core, commands).await }
}

impl From<AskSpace> for Target {
    fn from(asked: AskSpace) -> Self {
        Self { asked, authority: Authority::Client }
    }
}

impl Target {
    /// Sends commands for execution.
    pub(super) async fn send(self, core: &dyn Core, mut commands: Rc<Vec<u8>>) -> Replies {
        if commands.len() > UNSPLIT_BYTES_MAX {
            commands = Box::pin(self.upload(core, &commands)).await?;
        }
        let (answered, replies) = self.exchange(core, commands).await?;
        if answered.commands > 0 {
            return Ok((answered, replies));
        }
        let download = Download::read(&replies).ok_or(LOST)?;
        let replies = Box::pin(self.download(core, download)).await.or_else(|error| {
            refuse(format_args!(
                "the reply was lost ({}); the command may have been executed",
                error.0
            ))
        })?;
        Ok((SpaceAnswered { commands: download.commands, ..answered }, replies))
    }

    /// Sends one command, and returns its reply in RESP2.
    pub(super) async fn ask(self, core: &dyn Core, words: &[&[u8]]) -> Result<Reply, CommandError> {
        let target = Self { asked: AskSpace { is_resp3: false, ..self.asked }, ..self };
        let (_, replies) = target.exchange(core, command(words)).await?;
        match Reply::read(&mut &replies[..]) {
            Some(Reply::Error(text)) => Err(CommandError::coded(text)),
            reply => Ok(reply.unwrap_or(Reply::Null)),
        }
    }

    /// Sends one request, and retries for up to `PATIENCE` while the error is `Busy`.
    async fn exchange(self, core: &dyn Core, commands: Rc<Vec<u8>>) -> Replies {
        let (Self { asked, authority }, mut deadline) = (self, None);
        loop {
            // If a blocking command waits for `PATIENCE` without an error, a leader has accepted it. A later failure
            // therefore starts a new series of retries with a new deadline.
            let accepted = deadline.as_ref().map(|_| core.sleep(PATIENCE));
            let outcome = match authority {
                Authority::Client => match core.execute(asked, &commands) {
                    Execution::Done(answered, replies) => return Ok((answered, replies)),
                    Execution::Pending(outcome) => outcome,
                },
                Authority::Server => core.ask_as_server(asked.into(), Rc::clone(&commands)),
            };
            let outcome = outcome.await;
            if asked.client != 0 && accepted.and_then(FutureExt::now_or_never).is_some() {
                deadline = None;
            }
            match outcome {
                Ok((Response::AskSpace(answered), replies)) => return Ok((answered, replies)),
                Ok(_) => return Err(ErrorReply::from(ErrorCode::Internal).into()),
                Err(error) if error.is(ErrorCode::Busy) && authority == Authority::Client => {
                    // Retries are limited by a deadline and not by a count, because a single attempt may itself take
                    // seconds.
                    let deadline = deadline.get_or_insert_with(|| core.sleep(PATIENCE));
                    if let Either::Left(_) = select(deadline, core.sleep(RETRY_BACKOFF)).await {
                        return Err(error.into());
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the target for the parts of a transfer, which never block.
    fn for_parts(self) -> Self {
        Self { asked: AskSpace { client: 0, ..self.asked }, ..self }
    }

    /// Uploads a payload. Returns the payload that executes it.
    async fn upload(self, core: &dyn Core, payload: &[u8]) -> Result<Rc<Vec<u8>>, CommandError> {
        // The ids of downloads have only 32 bits.
        let id = core.random() >> 2 | 1 << 32;
        for (offset, part) in (0..).step_by(PART_BYTES).zip(payload.chunks(PART_BYTES)) {
            let [id, offset] = [id, offset].map(|it| it.to_string());
            self.for_parts()
                .ask(core, &[b"upload", id.as_bytes(), offset.as_bytes(), part])
                .await?;
        }
        Ok(run_uploaded(id).into())
    }

    async fn download(
        self,
        core: &dyn Core,
        Download { id, len, .. }: Download,
    ) -> Result<Vec<u8>, CommandError> {
        let (mut replies, id) = (Vec::with_capacity(len as usize), id.to_string());
        while replies.len() < len as usize {
            let offset = replies.len().to_string();
            match self
                .for_parts()
                .ask(core, &[b"download", id.as_bytes(), offset.as_bytes()])
                .await?
            {
                Reply::Bytes(part) if !part.is_empty() => replies.extend(part),
                _ => return Err(LOST),
            }
        }
        Ok(replies)
    }
}
