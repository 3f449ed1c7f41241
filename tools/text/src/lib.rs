//! Text input and output: decompression, legacy encodings, byte order marks, and escaping of control characters for
//! terminals.
#![forbid(unsafe_code)]

pub mod charset;
pub mod terminal;
pub mod unpack;

use std::io::Read;

/// The unread remainder of an input.
pub type Stream = Box<dyn Read + Send>;
