//! The record type that applications pass to a producer.

use pyralog_formats::ids::{PartitionId, Timestamp};

/// A record to send. It borrows its data, which is copied once into the open batch.
///
/// ```
/// use pyralog_client::Record;
///
/// let headers: [(&str, Option<&[u8]>); 1] = [("trace", Some(b"7f"))];
/// let record = Record::keyed(b"user-17", b"{\"login\":true}").with_headers(&headers);
/// assert_eq!(record.key, Some(&b"user-17"[..]));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Record<'a> {
    /// The key, or `None` for a record without a key.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The headers, in order. Header keys may repeat.
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
    /// The create time. `None` uses the current time.
    pub create_time: Option<Timestamp>,
    /// The destination partition. `None` lets the partitioner choose.
    pub partition: Option<PartitionId>,
}

impl<'a> Record<'a> {
    /// Creates a record without a key.
    #[must_use]
    pub const fn new(value: &'a [u8]) -> Self {
        Self { key: None, value: Some(value), headers: &[], create_time: None, partition: None }
    }

    /// Creates a record with a key.
    #[must_use]
    pub const fn keyed(key: &'a [u8], value: &'a [u8]) -> Self {
        Self { key: Some(key), ..Self::new(value) }
    }

    /// Creates a tombstone, a record that marks `key` as deleted.
    #[must_use]
    pub const fn tombstone(key: &'a [u8]) -> Self {
        Self { key: Some(key), value: None, headers: &[], create_time: None, partition: None }
    }

    /// Returns the record with these headers.
    #[must_use]
    pub const fn with_headers(self, headers: &'a [(&'a str, Option<&'a [u8]>)]) -> Self {
        Self { headers, ..self }
    }

    /// Returns the record with this create time.
    #[must_use]
    pub const fn created_at(self, time: Timestamp) -> Self {
        Self { create_time: Some(time), ..self }
    }

    /// Returns the record with an explicit partition, which overrides the partitioner.
    #[must_use]
    pub const fn to_partition(self, partition: PartitionId) -> Self {
        Self { partition: Some(partition), ..self }
    }
}

/// Converts a value such as `"text"`, `b"bytes"`, `&string` or `&vector` into a record without a key.
impl<'a, V: AsRef<[u8]> + ?Sized> From<&'a V> for Record<'a> {
    fn from(value: &'a V) -> Self {
        Self::new(value.as_ref())
    }
}

/// Converts a `(key, value)` pair into a record.
impl<'a, K: AsRef<[u8]> + ?Sized, V: AsRef<[u8]> + ?Sized> From<(&'a K, &'a V)> for Record<'a> {
    fn from((key, value): (&'a K, &'a V)) -> Self {
        Self::keyed(key.as_ref(), value.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_are_records() {
        let hello = Record::new(b"hello");
        assert_eq!(Record::from("hello"), hello);
        assert_eq!(Record::from(b"hello"), hello);
        assert_eq!(Record::from(&"hello".to_owned()), hello);
        assert_eq!(Record::from(("user", &b"hello"[..])), Record::keyed(b"user", b"hello"));
    }
}
