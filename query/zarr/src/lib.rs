//! The Zarr format, versions 2 and 3. This package does no I/O, and depends on neither Arrow nor the query engine.
//!
//! A store is a tree of groups and arrays. An array is a metadata document and a grid of chunks, each of which is a file or a part of a
//! shard. To read a slice, parse the [`Node`], get the [`Slice`] from its [`Layout`], and fetch, decode and copy each [`Part`].
//!
//! `docs/models/tensors.md` is the manual, and `docs/internals/decisions/0035-zarr.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod limits;

mod blosc;
mod codec;
mod document;
mod layout;
mod metadata;
mod slice;
mod writer;

use std::fmt::Display;

use pyralog_tensor::TensorError;

pub use layout::Layout;
pub use metadata::{ARRAY_2, ATTRIBUTES_2, Array, GROUP_2, NODE_3, Node};
pub use slice::{Part, Slice};
pub use writer::{NamedArray, StoreWriter, check_replaceable, is_metadata};

fn corrupt(reason: impl Display) -> TensorError {
    TensorError { code: "22P04", message: format!("not valid Zarr data: {reason}") }
}

fn unsupported(feature: impl Display) -> TensorError {
    TensorError { code: "0A000", message: format!("{feature} is not supported") }
}

fn too_large(message: String) -> TensorError {
    TensorError { code: "54000", message }
}
