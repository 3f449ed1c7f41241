//! The encoding stages of a batch. A batch is built once and stamped with its producer session when it is first sent.
//! Every attempt within that session sends identical bytes.
//!
//! Invariant: bytes that are shared are never modified, because an abandoned connection may still be sending them for
//! an earlier attempt. If such a batch needs a new stamp, the stamp is written into a copy.

use std::sync::Arc;

use pyralog_formats::batch::{Session, restamp};

/// The encoding stage of a batch. `B` is the value that is encoded into the bytes, normally a batch builder.
#[derive(Debug)]
pub(crate) enum Stage<B> {
    /// The batch has not been encoded or sent yet.
    Built(B),
    /// The encoded bytes, as they were last sent.
    Stamped(Arc<Vec<u8>>),
    /// A temporary state that exists only inside [`Stage::bytes`].
    Nothing,
}

impl<B> Stage<B> {
    /// Returns the bytes to send for a `Send` command from `dispatch`. `stamp` is the stamp in that command. If the
    /// batch is being sent for the first time, `finish` encodes it.
    ///
    /// # Panics
    /// Panics if a batch is sent for the first time without a stamp. The dispatcher never emits such a command.
    pub(crate) fn bytes(
        &mut self,
        stamp: Option<Session>,
        finish: impl FnOnce(B, Session) -> Vec<u8>,
    ) -> Arc<Vec<u8>> {
        let bytes = match (std::mem::replace(self, Self::Nothing), stamp) {
            (Self::Built(builder), Some(session)) => Arc::new(finish(builder, session)),
            (Self::Stamped(mut bytes), Some(session)) => {
                let stamped = restamp(Arc::make_mut(&mut bytes).as_mut_slice(), session);
                stamped.expect("an encoded batch can be restamped");
                bytes
            }
            (Self::Stamped(bytes), None) => bytes,
            (Self::Built(_) | Self::Nothing, _) => {
                unreachable!("the dispatcher stamps a batch when it first sends it")
            }
        };
        *self = Self::Stamped(Arc::clone(&bytes));
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pyralog_formats::batch::{Batch, BuilderConfig, Record, RowsBuilder};
    use pyralog_formats::ids::SessionId;

    fn session(id: u64) -> Session {
        Session { id: SessionId::new(id), epoch: 0, first_sequence: 0 }
    }

    fn built() -> Stage<RowsBuilder> {
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        builder.push(&Record { value: Some(b"hello"), ..Record::default() }).unwrap();
        Stage::Built(builder)
    }

    fn finish(mut builder: RowsBuilder, session: Session) -> Vec<u8> {
        builder.finish(Some(session)).unwrap()
    }

    fn session_of(bytes: &[u8]) -> Option<Session> {
        Batch::parse(bytes).unwrap().verify_unsealed().unwrap().header().session
    }

    #[test]
    fn attempts_of_one_session_are_the_same_bytes() {
        let mut stage = built();
        let first = stage.bytes(Some(session(1)), finish);
        let second = stage.bytes(None, finish);
        assert!(Arc::ptr_eq(&first, &second));
        assert_eq!(session_of(&first), Some(session(1)));
    }

    #[test]
    fn bytes_on_their_way_keep_their_stamp() {
        let mut stage = built();
        let flying = stage.bytes(Some(session(1)), finish);
        let again = stage.bytes(Some(session(2)), finish);
        assert_eq!(session_of(&flying), Some(session(1)));
        assert_eq!(session_of(&again), Some(session(2)));
    }
}
