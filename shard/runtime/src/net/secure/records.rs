//! The TLS 1.3 record layer (RFC 8446, section 5), used between nodes after the handshake.
//!
//! rustls has a record layer too, but it copies received bytes four times and allocates for each record. Decision 16
//! (`docs/internals/decisions`) has the measured difference. This module uses the interface that rustls provides for
//! kernel TLS.
//!
//! ```text
//! | 23, 3, 3, length: u16 | content, type: u8, zeros | tag |      what lies between the header and the tag is encrypted
//! 0                       5                          length - 11
//! ```

use std::io::IoSlice;

use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rustls::crypto::cipher::{self, Iv, make_tls13_aad};
use rustls::{
    AlertDescription, ConnectionTrafficSecrets, ContentType, Error, InvalidMessage, PeerMisbehaved,
};

pub(super) const HEADER_BYTES: usize = 5;

/// Maximum content length of a record in bytes.
const CONTENT_BYTES_MAX: usize = 1 << 14;

/// Maximum number of bytes after the record header.
const BODY_BYTES_MAX: usize = CONTENT_BYTES_MAX + 256;

/// Maximum length of a record in bytes.
pub(super) const RECORD_BYTES_MAX: usize = HEADER_BYTES + BODY_BYTES_MAX;

/// Number of records encrypted with one key: half of the safe limit for AES-GCM (RFC 8446, section 5.5).
const RECORDS_PER_KEY: u64 = 1 << 23;

/// Maximum number of consecutive records without data, as in rustls. Without a limit, a peer could keep a core busy
/// with empty records.
const IDLE_RECORDS_MAX: u32 = 32;

/// The `KeyUpdate` message, which announces that the sender's next record uses the next key. The byte after it
/// specifies whether the peer must update its key too.
const KEY_UPDATE: [u8; 4] = [24, 0, 0, 1];

/// The level of an alert that is not an error.
const WARNING: u8 = 1;

/// The sequence number of the next record and the key for that record.
type Secrets = (u64, ConnectionTrafficSecrets);

/// A function that derives the next key.
type NextKey = Box<dyn FnMut() -> Result<Secrets, Error>>;

/// The current key of one direction, and the state from which its later keys are derived. A sequence number is never
/// reused with the same key.
struct Cipher {
    key: LessSafeKey,
    iv: Iv,
    record: u64,
    next: NextKey,
}

impl Cipher {
    fn new((record, secrets): Secrets, next: NextKey) -> Self {
        let (key, iv) = extract_key_and_iv(&secrets);
        Self { key, iv, record, next }
    }

    fn change_key(&mut self) -> Result<(), Error> {
        let (record, secrets) = (self.next)()?;
        (self.key, self.iv) = extract_key_and_iv(&secrets);
        self.record = record;
        Ok(())
    }

    fn nonce(&self) -> Nonce {
        Nonce::assume_unique_for_key(cipher::Nonce::new(&self.iv, self.record).0)
    }
}

fn extract_key_and_iv(secrets: &ConnectionTrafficSecrets) -> (LessSafeKey, Iv) {
    let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else {
        unreachable!("no other cipher is offered or accepted")
    };
    let key =
        UnboundKey::new(&AES_128_GCM, key.as_ref()).expect("the key is valid for this cipher");
    let iv = <[u8; NONCE_LEN]>::try_from(iv.as_ref()).expect("the IV has the length of a nonce");
    (LessSafeKey::new(key), Iv::from(iv))
}

/// The encryptor of outgoing records.
pub(super) struct RecordEncryptor {
    cipher: Cipher,
    records_per_key: u64,
}

impl RecordEncryptor {
    pub(super) fn new(secrets: Secrets, next: NextKey) -> Self {
        Self { cipher: Cipher::new(secrets, next), records_per_key: RECORDS_PER_KEY }
    }

    /// Encrypts a prefix of `parts` into TLS records and appends them to `out`. Stops once the records hold at least
    /// `most` bytes. Returns the number of bytes consumed from `parts`.
    pub(super) fn seal(
        &mut self,
        parts: &[IoSlice<'_>],
        most: usize,
        out: &mut Vec<u8>,
    ) -> Result<usize, Error> {
        let mut parts = parts.iter().map(|part| &**part).filter(|part| !part.is_empty());
        let mut part = parts.next().unwrap_or_default();
        let mut sealed = 0;
        while !part.is_empty() && sealed < most {
            if self.cipher.record >= self.records_per_key {
                self.change_key(out)?;
            }
            let start = reserve_record_header(out);
            let mut room = CONTENT_BYTES_MAX;
            while room > 0 && !part.is_empty() {
                let (now, later) = part.split_at(part.len().min(room));
                out.extend_from_slice(now);
                room -= now.len();
                part = if later.is_empty() { parts.next().unwrap_or_default() } else { later };
            }
            sealed += CONTENT_BYTES_MAX - room;
            self.finish(ContentType::ApplicationData, start, out)?;
        }
        Ok(sealed)
    }

    /// Appends a `close_notify` alert.
    pub(super) fn close(mut self, out: &mut Vec<u8>) -> Result<(), Error> {
        let start = reserve_record_header(out);
        out.extend_from_slice(&[WARNING, AlertDescription::CloseNotify.into()]);
        self.finish(ContentType::Alert, start, out)
    }

    /// Handles the peer's request for a key update. Keeps the current key if it has not encrypted any record yet.
    pub(super) fn renew_key(&mut self, out: &mut Vec<u8>) -> Result<(), Error> {
        if self.cipher.record == 0 { Ok(()) } else { self.change_key(out) }
    }

    /// Appends a `KeyUpdate` message and switches to the next key.
    fn change_key(&mut self, out: &mut Vec<u8>) -> Result<(), Error> {
        let start = reserve_record_header(out);
        out.extend_from_slice(&KEY_UPDATE);
        out.push(0);
        self.finish(ContentType::Handshake, start, out)?;
        self.cipher.change_key()
    }

    /// Encrypts the record that starts at `start`.
    fn finish(&mut self, kind: ContentType, start: usize, out: &mut Vec<u8>) -> Result<(), Error> {
        out.push(kind.into());
        let body = start + HEADER_BYTES;
        let header = make_tls13_aad(out.len() - body + self.cipher.key.algorithm().tag_len());
        out[start..body].copy_from_slice(&header);
        let nonce = self.cipher.nonce();
        let key = &self.cipher.key;
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(header), &mut out[body..]);
        let tag = tag.map_err(|_| Error::EncryptError)?;
        self.cipher.record += 1;
        out.extend_from_slice(tag.as_ref());
        Ok(())
    }
}

/// Reserves space for a record header and returns its offset.
fn reserve_record_header(out: &mut Vec<u8>) -> usize {
    let start = out.len();
    out.resize(start + HEADER_BYTES, 0);
    start
}

/// The content of a decrypted record.
#[derive(Debug, Eq, PartialEq)]
pub(super) enum RecordContent {
    /// Application data of this length in bytes.
    Data(usize),
    /// The peer has updated its key, and may request that this side update its key too.
    KeyChanged {
        /// Whether the peer requests a key update from this side.
        update_requested: bool,
    },
    /// The peer has closed the stream with `close_notify`.
    Closed,
}

/// The decryptor of incoming records.
pub(super) struct RecordDecryptor {
    cipher: Cipher,
    /// Number of records since the last record that had data.
    idle_records: u32,
}

impl RecordDecryptor {
    pub(super) fn new(secrets: Secrets, next: NextKey) -> Self {
        Self { cipher: Cipher::new(secrets, next), idle_records: 0 }
    }

    /// Decrypts the record at `start` into the front of `received`. Returns the record's length and content, or `None`
    /// if the record is incomplete. After an error, the sequence number does not advance, and `received` is overwritten
    /// up to the end of the record.
    pub(super) fn open(
        &mut self,
        received: &mut [u8],
        start: usize,
    ) -> Result<Option<(usize, RecordContent)>, Error> {
        let Some(&header) = received[start..].first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let len = usize::from(u16::from_be_bytes([header[3], header[4]]));
        if ContentType::from(header[0]) != ContentType::ApplicationData || len > BODY_BYTES_MAX {
            return Err(Error::InvalidMessage(InvalidMessage::InvalidContentType));
        }
        let body = start + HEADER_BYTES;
        let Some(received) = received.get_mut(..body + len) else { return Ok(None) };
        let nonce = self.cipher.nonce();
        let opened = self.cipher.key.open_within(nonce, Aad::from(header), received, body..);
        let plain = opened.map_err(|_| Error::DecryptError)?;
        let Some(end) = plain.iter().rposition(|byte| *byte != 0) else {
            return Err(PeerMisbehaved::IllegalTlsInnerPlaintext.into());
        };
        let content = match (ContentType::from(plain[end]), &plain[..end]) {
            (ContentType::ApplicationData, data) => RecordContent::Data(data.len()),
            (ContentType::Alert, [_, code]) => match AlertDescription::from(*code) {
                AlertDescription::CloseNotify => RecordContent::Closed,
                alert => return Err(Error::AlertReceived(alert)),
            },
            (ContentType::Handshake, [update @ .., wants_ours @ 0..=1]) if update == KEY_UPDATE => {
                RecordContent::KeyChanged { update_requested: *wants_ours == 1 }
            }
            _ => {
                return Err(InvalidMessage::UnexpectedMessage(
                    "expected application data, an alert or a key update",
                )
                .into());
            }
        };
        self.idle_records = match content {
            RecordContent::Data(1..) => 0,
            _ if self.idle_records == IDLE_RECORDS_MAX => {
                return Err(PeerMisbehaved::TooManyEmptyFragments.into());
            }
            _ => self.idle_records + 1,
        };
        match content {
            RecordContent::KeyChanged { .. } => self.cipher.change_key()?,
            RecordContent::Data(_) | RecordContent::Closed => self.cipher.record += 1,
        }
        Ok(Some((HEADER_BYTES + len, content)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::secure::handshake::{Handshake, HandshakeOutcome, Peers};
    use crate::net::{NodeIdentity, Side};

    /// Performs a handshake in memory and returns both ends.
    fn agree() -> (HandshakeOutcome, HandshakeOutcome) {
        let end = |side| Handshake::new(side, &NodeIdentity::ephemeral(), Peers::Any).unwrap();
        let (mut client, mut server) = (end(Side::Client), end(Side::Server));
        let (mut there, mut back) = (Vec::new(), Vec::new());
        while client.advance(&mut back, &mut there).unwrap()
            | server.advance(&mut there, &mut back).unwrap()
        {}
        (client.finish().unwrap(), server.finish().unwrap())
    }

    /// Decrypts all records in `sealed`.
    fn open_all(
        opener: &mut RecordDecryptor,
        mut sealed: &mut [u8],
    ) -> (Vec<u8>, Vec<RecordContent>) {
        let (mut data, mut contents) = (Vec::new(), Vec::new());
        while let Some((len, content)) = opener.open(sealed, 0).unwrap() {
            if let RecordContent::Data(count) = content {
                data.extend_from_slice(&sealed[..count]);
            } else {
                contents.push(content);
            }
            sealed = &mut sealed[len..];
        }
        assert!(sealed.is_empty());
        (data, contents)
    }

    #[test]
    fn keys_change_before_they_wear_out() {
        let (mut client, mut server) = agree();
        client.encryptor.records_per_key = 3;
        let bytes: Vec<u8> = (0..=250).cycle().take(CONTENT_BYTES_MAX * 7 + 5).collect();
        let (first, second) = bytes.split_at(40_000);
        let mut sealed = Vec::new();
        let parts = [IoSlice::new(first), IoSlice::new(&[]), IoSlice::new(second)];
        assert_eq!(client.encryptor.seal(&parts, usize::MAX, &mut sealed).unwrap(), bytes.len());
        client.encryptor.close(&mut sealed).unwrap();
        let (data, contents) = open_all(&mut server.decryptor, &mut sealed);
        assert!(data == bytes);
        // Each key encrypts up to three data records, followed by a `KeyUpdate` or `close_notify`.
        let changed = RecordContent::KeyChanged { update_requested: false };
        assert_eq!(
            contents,
            [changed, RecordContent::KeyChanged { update_requested: false }, RecordContent::Closed]
        );
    }

    #[test]
    fn a_peer_gets_the_key_it_wants_and_no_work_for_nothing() {
        let (mut client, mut server) = agree();
        let mut ask = || {
            let mut sealed = Vec::new();
            let start = reserve_record_header(&mut sealed);
            sealed.extend_from_slice(&[&KEY_UPDATE[..], &[1]].concat());
            client.encryptor.finish(ContentType::Handshake, start, &mut sealed).unwrap();
            client.encryptor.cipher.change_key().unwrap();
            server.decryptor.open(&mut sealed, 0)
        };
        for _ in 0..IDLE_RECORDS_MAX {
            assert_eq!(
                ask().unwrap().unwrap().1,
                RecordContent::KeyChanged { update_requested: true }
            );
        }
        assert_eq!(ask(), Err(PeerMisbehaved::TooManyEmptyFragments.into()));

        let mut sealed = Vec::new();
        server.encryptor.seal(&[IoSlice::new(b"old key")], 1, &mut sealed).unwrap();
        server.encryptor.renew_key(&mut sealed).unwrap();
        let len = sealed.len();
        server.encryptor.renew_key(&mut sealed).unwrap();
        assert_eq!(
            sealed.len(),
            len,
            "one key update satisfies all requests until the next record"
        );
        server.encryptor.seal(&[IoSlice::new(b", new key")], 1, &mut sealed).unwrap();
        assert_eq!(open_all(&mut client.decryptor, &mut sealed).0, b"old key, new key");
    }

    #[test]
    fn a_record_that_was_changed_left_out_or_repeated_is_refused_for_good() {
        let (mut client, mut server) = agree();
        let mut seal = |text: &[u8]| {
            let mut sealed = Vec::new();
            client.encryptor.seal(&[IoSlice::new(text)], 1, &mut sealed).unwrap();
            sealed
        };
        let (first, second) = (seal(b"first"), seal(b"second"));
        assert_eq!(
            server.decryptor.open(&mut second.clone(), 0),
            Err(Error::DecryptError),
            "left out"
        );
        let mut changed = first.clone();
        changed[7] ^= 1;
        assert_eq!(server.decryptor.open(&mut changed, 0), Err(Error::DecryptError));
        assert!(server.decryptor.open(&mut changed, 0).is_err(), "its header is overwritten");
        for end in 0..first.len() {
            assert_eq!(server.decryptor.open(&mut first[..end].to_vec(), 0), Ok(None));
        }
        assert!(server.decryptor.open(&mut first.clone(), 0).unwrap().is_some());
        assert_eq!(
            server.decryptor.open(&mut first.clone(), 0),
            Err(Error::DecryptError),
            "repeated"
        );
        assert!(server.decryptor.open(&mut second.clone(), 0).unwrap().is_some());
    }
}
