//! The limits of sessions and flocks, each with its unit and derivation.

use std::time::Duration;

/// Unread messages in each direction of a session. The longest run of sends to a remote actor must fit.
pub const SESSION_MESSAGES_MAX: usize = 8;

/// Sessions that wait to be opened on one remote member: one for each connection of a listener.
pub const SESSIONS_WAITING_MAX: usize = 256;

/// Members of a flock. Every member reads all frames, so the traffic grows with the square of this number.
pub const MEMBERS_MAX: usize = 64;

/// The interval at which a member announces itself.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The time after which a member without a heartbeat is removed: five intervals, so that a failover of the transport removes nobody.
pub const MEMBER_TIMEOUT: Duration = Duration::from_secs(10);
