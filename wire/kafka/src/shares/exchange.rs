//! What a connection and the coordinator of share groups say to each other. These messages are ours: they travel under the numbers of
//! the requests that cause them, which connections never hand on as they came.

use crate::codec::messages;
use crate::messages::admin::AlterableConfig;
use crate::messages::shares::{AcknowledgedTopic, AcquiredRecords};

messages! {
    /// For `ShareFetch`: what a member is done with, and what it wants. Carried out in the order of the fields.
    Exchange {
        group: String [0..],
        member: String [0..],
        /// The broker that the member talks to: it has a session with each.
        broker: i32 [0..],
        acknowledged: Vec<AcknowledgedTopic> [0..],
        /// Offsets that turned out to have no records.
        gaps: Vec<Ranges> [0..],
        /// Records that were acquired and not sent.
        unsent: Vec<Ranges> [0..],
        /// Whether the member lets go of what it has from this broker.
        ends_session: bool [0..],
        records_max: i32 [0..],
        wanted: Vec<Extent> [0..],
    }

    /// Offsets of a partition, in ascending order.
    Ranges {
        topic_id: u128 [0..],
        partition: i32 [0..],
        offsets: Vec<AcquiredRecords> [0..],
    }

    /// The offsets that a partition has.
    Extent {
        topic_id: u128 [0..],
        partition: i32 [0..],
        low: i64 [0..],
        high: i64 [0..],
    }

    /// Answers an [`Exchange`].
    Exchanged {
        error_code: i16 [0..],
        lock_ms: i32 [0..],
        refused: Vec<Refused> [0..],
        acquired: Vec<Ranges> [0..],
        /// Whether records may become available without new ones being appended.
        is_busy: bool [0..],
    }

    /// A partition whose acknowledgements do not count.
    Refused {
        topic_id: u128 [0..],
        partition: i32 [0..],
        error_code: i16 [0..],
    }

    /// For `IncrementalAlterConfigs`: changes settings of a group. Those without a value go back to their default.
    ChangeSettings {
        group: String [0..],
        wanted: Vec<AlterableConfig> [0..],
        validate_only: bool [0..],
    }
}
