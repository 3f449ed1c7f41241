//! The limits of certificates, each with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// Interval at which the certificate files are checked for changes. It is short enough that a new certificate takes
    /// effect before the operator runs the next command.
    pub const CERTIFICATE_PERIOD: Duration = Duration::from_secs(1), "ms";

    /// Maximum size of a certificate or key file. A system's whole bundle of trusted CAs is about a quarter of this.
    pub const CERTIFICATE_BYTES_MAX: u64 = 1 << 20, "bytes";

    /// Warnings start this many days before a certificate expires. The period is longer than an operator's holiday.
    pub const EXPIRY_WARNING_DAYS: u64 = 30, "days";
}
