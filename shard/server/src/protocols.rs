//! The Kafka, Redis and HTTP listeners. Each connects a codec from `wire/` to the Service.

pub(crate) mod http;
pub(crate) mod kafka;
pub(crate) mod redis;
