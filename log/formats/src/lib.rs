//! The data formats that clients and servers share: batches, ids, proofs, and sizes and times as text.
//!
//! This crate contains only plain values, and uses no file, socket, clock or thread on any platform. The log stores
//! these formats, the native protocol carries them, and clients build, read and verify them.
#![forbid(unsafe_code)]

pub mod backoff;
pub mod batch;
pub mod durability;
pub mod hex;
pub mod ids;
pub mod layout;
pub mod limits;
pub mod mark;
pub mod merkle;
pub mod partitioner;
pub mod pharaoh;
pub mod proof;
pub mod quantity;
pub mod scarab;
pub mod segment;
pub mod text;
#[cfg(feature = "time")]
pub mod time_spec;
