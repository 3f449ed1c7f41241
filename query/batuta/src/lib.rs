//! Batuta: a sandboxed Lisp with Clojure's syntax and immutable data.
//!
//! An [`Interpreter`] reads source text, expands macros, compiles each form to bytecode for a register machine, and runs it. A
//! [`Task`] calls a compiled function, on any thread. A program reaches the outside only through the functions that its [`Host`]
//! provides, and every operation counts against its [`Limits`].
//!
//! ```
//! use pyralog_batuta::{Interpreter, Limits, NoHost, Source, Value};
//!
//! let mut interpreter = Interpreter::new(Limits::default());
//! let source = Source::new("total.ba", "(fn [prices] (reduce + prices))");
//! let total = interpreter.eval(source, &mut NoHost)?;
//!
//! let prices = Value::Vector(vec![Value::Int(3), Value::Int(4)].into());
//! assert_eq!(interpreter.task().call(&total, [prices], &mut NoHost)?.as_int()?, 7);
//! # Ok::<(), pyralog_batuta::Error>(())
//! ```
//!
//! `docs/reference/batuta.md` describes the language, and `docs/internals/decisions/0050-batuta.md` the design.
#![forbid(unsafe_code)]

mod annotation;
mod builtins;
mod bytecode;
#[cfg(feature = "cli")]
pub mod cli;
mod compiler;
mod decimal;
mod error;
mod interpreter;
mod json;
mod library;
pub mod limits;
mod machine;
mod memory;
mod meter;
mod namespace;
mod number;
mod reader;
mod regex;
mod task;
mod value;

pub use error::{Error, ErrorKind, Location, Result, Source};
pub use interpreter::Interpreter;
pub use json::JsonReader;
pub use meter::{Cancellation, Limits, Meter};
pub use task::{Host, NoHost, Progress, Task};
pub use value::{Char, Elements, Float, Handle, List, Map, Symbol, Text, Value, Vector};
