//! The supported Kafka APIs and versions, and the framing of requests and responses.
//!
//! ```text
//! request   length i32 | api i16 | version i16 | correlation i32 | client | tagged fields | message
//! answer    length i32 | correlation i32 | tagged fields | message
//! ```

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::codec::{Field, Malformed, Reader, Writer};

/// A Kafka API (request type) and its supported versions.
#[derive(Debug, PartialEq)]
pub(crate) struct Api {
    pub(crate) key: i16,
    pub(crate) versions: RangeInclusive<i16>,
    /// The first flexible version, which uses varints and tagged fields.
    flexible: i16,
    /// The version of requests to the coordinator. A coordinator of the previous release must be able to read it.
    pub(crate) internal: i16,
}

macro_rules! apis {
    ($($name:ident = $key:literal, $min:literal..=$max:literal, $flexible:literal $(, internal $internal:literal)?;)+) => {
        $(pub(crate) const $name: Api =
            Api { key: $key, versions: $min..=$max, flexible: $flexible, internal: [$($internal,)? $max][0] };)+
        /// All supported APIs.
        pub(crate) const ALL: &[Api] = &[$($name,)+];
    };
}

apis! {
    PRODUCE = 0, 3..=13, 9;
    FETCH = 1, 4..=18, 12;
    LIST_OFFSETS = 2, 1..=11, 6;
    METADATA = 3, 0..=13, 9;
    OFFSET_COMMIT = 8, 2..=10, 8, internal 9;
    OFFSET_FETCH = 9, 1..=10, 6, internal 9;
    FIND_COORDINATOR = 10, 0..=6, 3;
    JOIN_GROUP = 11, 0..=9, 6;
    HEARTBEAT = 12, 0..=4, 4;
    LEAVE_GROUP = 13, 0..=5, 4;
    SYNC_GROUP = 14, 0..=5, 4;
    DESCRIBE_GROUPS = 15, 0..=6, 5, internal 5;
    LIST_GROUPS = 16, 0..=5, 3;
    SASL_HANDSHAKE = 17, 0..=1, 2;
    API_VERSIONS = 18, 0..=5, 3;
    CREATE_TOPICS = 19, 2..=7, 5;
    DELETE_TOPICS = 20, 1..=6, 4;
    DELETE_RECORDS = 21, 0..=2, 2;
    INIT_PRODUCER_ID = 22, 0..=5, 2;
    OFFSET_FOR_LEADER_EPOCH = 23, 2..=4, 4;
    ADD_PARTITIONS_TO_TXN = 24, 0..=5, 3, internal 3;
    ADD_OFFSETS_TO_TXN = 25, 0..=4, 3;
    END_TXN = 26, 0..=5, 3, internal 4;
    WRITE_TXN_MARKERS = 27, 1..=2, 1, internal 1;
    TXN_OFFSET_COMMIT = 28, 0..=6, 3, internal 4;
    DESCRIBE_ACLS = 29, 1..=3, 2;
    CREATE_ACLS = 30, 1..=3, 2;
    DELETE_ACLS = 31, 1..=3, 2;
    DESCRIBE_CONFIGS = 32, 1..=4, 4;
    ALTER_CONFIGS = 33, 0..=2, 2;
    DESCRIBE_LOG_DIRS = 35, 1..=5, 2;
    SASL_AUTHENTICATE = 36, 0..=2, 2;
    CREATE_PARTITIONS = 37, 0..=3, 2;
    DELETE_GROUPS = 42, 0..=3, 2, internal 2;
    ELECT_LEADERS = 43, 0..=2, 2;
    INCREMENTAL_ALTER_CONFIGS = 44, 0..=1, 1;
    ALTER_PARTITION_REASSIGNMENTS = 45, 0..=1, 0;
    LIST_PARTITION_REASSIGNMENTS = 46, 0..=0, 0;
    OFFSET_DELETE = 47, 0..=0, 1;
    DESCRIBE_CLIENT_QUOTAS = 48, 0..=1, 1;
    DESCRIBE_USER_SCRAM_CREDENTIALS = 50, 0..=0, 0;
    DESCRIBE_CLUSTER = 60, 0..=2, 0;
    DESCRIBE_TRANSACTIONS = 65, 0..=0, 0;
    LIST_TRANSACTIONS = 66, 0..=2, 0, internal 1;
    CONSUMER_GROUP_HEARTBEAT = 68, 0..=1, 0;
    CONSUMER_GROUP_DESCRIBE = 69, 0..=1, 0;
    LIST_CONFIG_RESOURCES = 74, 0..=1, 0;
    DESCRIBE_TOPIC_PARTITIONS = 75, 0..=0, 0;
    SHARE_GROUP_HEARTBEAT = 76, 1..=1, 0;
    SHARE_GROUP_DESCRIBE = 77, 1..=1, 0;
    SHARE_FETCH = 78, 1..=2, 0;
    SHARE_ACKNOWLEDGE = 79, 1..=2, 0;
    DESCRIBE_SHARE_GROUP_OFFSETS = 90, 0..=1, 0;
    ALTER_SHARE_GROUP_OFFSETS = 91, 0..=0, 0;
    DELETE_SHARE_GROUP_OFFSETS = 92, 0..=0, 0;
}

impl Api {
    pub(crate) fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible
    }
}

/// The header of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestHead {
    pub(crate) api: &'static Api,
    pub(crate) version: i16,
    correlation: i32,
}

impl RequestHead {
    /// Parses the header of a request frame that has no length prefix. Returns it with a reader for the message.
    ///
    /// # Errors
    /// Fails if the header is malformed or its API key is not supported.
    pub(crate) fn read(frame: Bytes) -> Result<(Self, Reader), Malformed> {
        let mut reader = Reader::new(frame, 0, false);
        let (key, version) = (i16::read(&mut reader)?, i16::read(&mut reader)?);
        let api = ALL.iter().find(|api| api.key == key);
        let api = api.ok_or(Malformed("unknown API key"))?;
        let head = Self { api, version, correlation: i32::read(&mut reader)? };
        Option::<String>::read(&mut reader)?; // Skips the client id.
        let mut reader = reader.of_version(version, api.is_flexible(version));
        if head.is_supported_version() {
            reader.skip_tagged()?;
        }
        Ok((head, reader))
    }

    /// Returns the client id from the header of a request frame.
    pub(crate) fn client(frame: Bytes) -> Result<String, Malformed> {
        let mut reader = Reader::new(frame, 0, false);
        i64::read(&mut reader)?; // Skips the API key, version and correlation id.
        Ok(Option::<String>::read(&mut reader)?.unwrap_or_default())
    }

    /// Creates a header for the internal version of `api`.
    pub(crate) fn of(api: &'static Api) -> Self {
        Self { api, version: api.internal, correlation: 0 }
    }

    /// Encodes a request to another core, in the internal version and without a length prefix.
    pub(crate) fn encode_internal_request(
        api: &'static Api,
        message: &impl Field,
    ) -> (Self, Vec<u8>) {
        let head = Self::of(api);
        (head, head.request(message))
    }

    /// Encodes a request without a length prefix.
    pub(crate) fn request(&self, message: &impl Field) -> Vec<u8> {
        let mut frame = Vec::new();
        for number in [self.api.key, self.version, 0, 0, -1] {
            frame.extend(number.to_be_bytes());
        }
        let mut writer = Writer::new(frame, self.version, self.api.is_flexible(self.version));
        writer.no_tagged();
        message.write(&mut writer);
        writer.finish()
    }

    /// Decodes the message in the response to [`RequestHead::request`].
    pub(crate) fn decode_response<A: Field>(
        &self,
        frame: impl Into<Bytes>,
    ) -> Result<A, Malformed> {
        let is_flexible = self.api.is_flexible(self.version);
        let mut reader = Reader::new(frame.into(), self.version, is_flexible);
        i64::read(&mut reader)?; // Skips the length and correlation id.
        reader.skip_tagged()?;
        A::read(&mut reader)
    }

    pub(crate) fn is_supported_version(&self) -> bool {
        self.api.versions.contains(&self.version)
    }

    /// Encodes the response frame.
    pub(crate) fn encode_response(&self, message: &impl Field) -> Vec<u8> {
        self.encode_response_buffers(message).concat()
    }

    /// Encodes the response frame as several buffers, so that large record data is not copied.
    pub(crate) fn encode_response_buffers(&self, message: &impl Field) -> Vec<Bytes> {
        let mut frame = vec![0; 4];
        frame.extend_from_slice(&self.correlation.to_be_bytes());
        let is_flexible = self.api.is_flexible(self.version);
        // The `ApiVersions` response header is never flexible, because clients parse it before they know the server's
        // versions.
        if is_flexible && *self.api != API_VERSIONS {
            frame.push(0);
        }
        let mut writer = Writer::new(frame, self.version, is_flexible);
        message.write(&mut writer);
        let len = i32::try_from(writer.len() - 4).expect("the size of a response is limited");
        writer.in_pieces(&len.to_be_bytes())
    }

    /// Returns a copy of this header with a different version.
    pub(crate) fn in_version(self, version: i16) -> Self {
        Self { version, ..self }
    }
}
