//! The limits of a ledger. They decide which blocks are valid, so all members must have the same ones.

use pyralog_formats::limits::{HEADERS_PER_RECORD_MAX, VALUE_BYTES_MAX};

/// The members that have stake or are unbonding. The votes of a round grow with the square of this number.
pub const MEMBERS_MAX: usize = 64;

/// The present and former members. The state keeps the outbox offsets of former members, in case they return.
pub const MEMBERSHIPS_MAX: usize = 1024;

/// The stake of one member. Three times the total stake must fit in 64 bits.
pub const STAKE_MAX: u64 = 1_000_000_000_000_000;

/// The bytes of the name of a member.
pub const NAME_BYTES_MAX: usize = 64;

/// The bytes of an address: a DNS name, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 253 + 6;

/// The open votes of one member. A further vote replaces the oldest one.
pub const VOTES_MAX: usize = 8;

/// The partitions whose checkpoints one member can publish.
pub const CHECKPOINTS_MAX: usize = 128;

/// The bytes of the source of a rule: about 400 lines. The state can hold one open vote for a rule from each member.
pub const RULE_BYTES_MAX: usize = 16 << 10;

/// The bytes of the key, the value and the headers of a record. This is Kafka's default limit.
pub const RECORD_BYTES_MAX: usize = 1 << 20;

/// The headers of a record. The ledger adds two.
pub const HEADERS_MAX: usize = HEADERS_PER_RECORD_MAX - 2;

/// The bytes of the headers of a record: half of the server's limit, which leaves room for the added headers.
pub const HEADER_BYTES_MAX: usize = 128 << 10;

/// The latest create time, in microseconds: the end of the year 9999.
pub const TIME_US_MAX: i64 = 253_402_300_799_999_999;

/// The encoded bytes of the submissions in one section of a bundle. The largest record fits.
pub const SECTION_BYTES_MAX: usize = RECORD_BYTES_MAX + (4 << 10);

/// The records in a bundle. About this many records of 256 bytes fill a section.
pub const RECORDS_PER_BUNDLE_MAX: usize = 4096;

/// The actions in a bundle. Each one costs every member up to two signature checks.
pub const ACTIONS_PER_BUNDLE_MAX: usize = 128;

/// The encoded bytes of the bundles in a block. With its verdicts and its signatures, a block must fit in one record.
pub const BLOCK_BYTES_MAX: usize = VALUE_BYTES_MAX - (512 << 10);

/// The bytes after which a response to a member that is catching up takes no further block.
pub const TRANSFER_BYTES: usize = 4 << 20;

/// The blocks in such a response. Checking their signatures takes less than a second with the most members.
pub const TRANSFER_BLOCKS_MAX: u64 = 256;

/// The bytes of a message. The largest one is a response that is almost full before it takes the largest block.
pub const FRAME_BYTES_MAX: usize = TRANSFER_BYTES + VALUE_BYTES_MAX + (4 << 10);

const _: () = assert!(STAKE_MAX.checked_mul(3 * MEMBERS_MAX as u64).is_some());
const _: () = assert!(3 * SECTION_BYTES_MAX < BLOCK_BYTES_MAX);
// A snapshot of the state must fit in one record.
const _: () = assert!(
    MEMBERS_MAX * (RULE_BYTES_MAX + 256 * CHECKPOINTS_MAX + 384 * VOTES_MAX + 72 * MEMBERS_MAX)
        + 512 * MEMBERSHIPS_MAX
        < VALUE_BYTES_MAX
);
