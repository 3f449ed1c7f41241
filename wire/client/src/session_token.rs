//! Session tokens. A token describes how far a program has read and written a log, as text that another program can
//! resume from.

use std::fmt;
use std::str::FromStr;

use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::limits::PARTITIONS_MAX;

use crate::directory::{ClusterId, LogIdentity};
use crate::error::ClientError;

/// The offsets up to which a program has written and read each partition of one log. A reader that uses the token
/// ([`crate::ReadLevel::Session`]) sees at least those records, regardless of which replica responds.
///
/// The text form of a token has about 20 characters, plus a few per partition, and is at most 18 KiB long. It consists
/// of lowercase hexadecimal digits and dots, and contains no secrets.
///
/// ```
/// use pyralog_client::SessionToken;
///
/// let token: SessionToken = "5f0c.7.4b0.0.12".parse()?;
/// assert_eq!(token.to_string(), "5f0c.7.4b0.0.12");
/// # Ok::<(), pyralog_client::ClientError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionToken {
    log: LogIdentity,
    /// The offset after the last record written or read, indexed by partition.
    ends: Vec<Offset>,
}

impl SessionToken {
    /// Creates an empty token, which covers no records.
    pub(crate) const fn new(log: LogIdentity) -> Self {
        Self { log, ends: Vec::new() }
    }

    pub(crate) const fn log(&self) -> LogIdentity {
        self.log
    }

    pub(crate) fn end(&self, partition: PartitionId) -> Offset {
        self.ends.get(partition.get() as usize).copied().unwrap_or_default()
    }

    /// Updates the token to show that the program has written or read all records of `partition` below `end`.
    pub(crate) fn note(&mut self, partition: PartitionId, end: Offset) {
        let at = partition.get() as usize;
        if self.ends.len() <= at {
            self.ends.resize(at + 1, Offset::ZERO);
        }
        self.ends[at] = self.ends[at].max(end);
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:x}.{:x}", self.log.cluster.0, self.log.log.get())?;
        self.ends.iter().try_for_each(|end| write!(formatter, ".{:x}", end.get()))
    }
}

impl FromStr for SessionToken {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<Self, ClientError> {
        let wrong = || {
            let problem = "expected a token from `Producer::token`, `Consumer::token` or `pyralog produce --token`";
            ClientError::config("session token", problem)
        };
        let number = |digits: &str| u64::from_str_radix(digits, 16).map_err(|_| wrong());
        let mut numbers = text.splitn(PARTITIONS_MAX as usize + 2, '.').map(number);
        let mut next = || numbers.next().unwrap_or_else(|| Err(wrong()));
        let log = LogIdentity { cluster: ClusterId(next()?), log: LogId::new(next()?) };
        let ends = numbers.map(|end| end.map(Offset::new)).collect::<Result<_, _>>()?;
        Ok(Self { log, ends })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_comes_back_from_its_text_and_only_tokens_do() {
        let log = LogIdentity { cluster: ClusterId(u64::MAX), log: LogId::new(3) };
        let mut token = SessionToken::new(log);
        assert_eq!(token.to_string().parse::<SessionToken>().unwrap(), token);
        for partition in (0..PARTITIONS_MAX).map(PartitionId::new) {
            token.note(partition, Offset::MAX);
            token.note(partition, Offset::ZERO);
        }
        let text = token.to_string();
        assert!(text.len() <= 18 << 10, "{}", text.len());
        assert_eq!(text.parse::<SessionToken>().unwrap(), token);
        for wrong in ["", "1", "1.", "1.2.x", "g.2", "1.2.11112222333344445", &(text + ".1")] {
            assert!(wrong.parse::<SessionToken>().is_err(), "{wrong}");
        }
    }
}
