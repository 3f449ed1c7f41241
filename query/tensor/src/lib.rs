//! Vectors with the semantics of pgvector, and tensors with those of `NumPy`.
//!
//! A vector is a [`Tensor`] with one axis and finite elements, so both share one encoding. This package does no I/O, and depends on
//! neither Arrow nor the query engine.
//!
//! `docs/models/tensors.md` is the manual, and `docs/internals/decisions/0034-tensors.md` gives the reasons for the design.
#![forbid(unsafe_code)]

pub mod limits;
pub mod safetensors;
pub mod vector;

mod element;
mod error;
mod operation;
mod shape;
mod tensor;
mod tensor_type;
mod text;
mod total;

pub use element::{Element, Number};
pub use error::{Result, TensorError};
pub use operation::{ElementFunction, Operation, Operator, Reduction};
pub use shape::AxisSlice;
pub use tensor::Tensor;
pub use tensor_type::{Length, TensorType};
pub use total::Total;
