//! The native, Kafka, Redis and HTTP protocols. Each connects a codec from `wire/` to the Service.

pub(crate) mod http;
pub(crate) mod kafka;
pub(crate) mod native;
pub(crate) mod redis;
