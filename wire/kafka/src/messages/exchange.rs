//! The internal messages between a connection and the share group coordinator. Each message reuses the API key of the
//! client request that causes it. The keys are unambiguous, because connections never forward those client requests
//! unchanged.

use crate::codec::messages;
use crate::messages::admin::AlterableConfig;
use crate::messages::shares::{AcknowledgedTopic, AcquiredRecords};

messages! {
    /// The internal request for a `ShareFetch`. It lists the records that a member has finished processing, and the
    /// partitions from which the member wants records. The fields are applied in order.
    Exchange {
        group: String [0..],
        member: String [0..],
        /// The broker that the member is connected to. A member has one share session per broker.
        broker: i32 [0..],
        acknowledged: Vec<AcknowledgedTopic> [0..],
        /// Offsets that turned out to have no records.
        gaps: Vec<Ranges> [0..],
        /// Records that were acquired but not sent.
        unsent: Vec<Ranges> [0..],
        /// Whether the member releases all records that it acquired through this broker.
        ends_session: bool [0..],
        records_max: i32 [0..],
        wanted: Vec<Extent> [0..],
    }

    /// Offset ranges of one partition, in ascending order.
    Ranges {
        topic_id: u128 [0..],
        partition: i32 [0..],
        offsets: Vec<AcquiredRecords> [0..],
    }

    /// The low and high watermarks of a partition.
    Extent {
        topic_id: u128 [0..],
        partition: i32 [0..],
        low: i64 [0..],
        high: i64 [0..],
    }

    /// The response to an [`Exchange`].
    Exchanged {
        error_code: i16 [0..],
        lock_ms: i32 [0..],
        refused: Vec<Refused> [0..],
        acquired: Vec<Ranges> [0..],
        /// Whether records may become available even if none are appended.
        is_busy: bool [0..],
    }

    /// A partition whose acknowledgements were rejected.
    Refused {
        topic_id: u128 [0..],
        partition: i32 [0..],
        error_code: i16 [0..],
    }

    /// The internal request for an `IncrementalAlterConfigs` on a group. A setting without a value is reset to its
    /// default.
    ChangeSettings {
        group: String [0..],
        wanted: Vec<AlterableConfig> [0..],
        validate_only: bool [0..],
    }
}
