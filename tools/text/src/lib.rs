//! Input and output of the command-line programs: decompression, legacy encodings, escaping for terminals, tables, and
//! failures with their exit codes.
#![forbid(unsafe_code)]

pub mod charset;
pub mod exit;
pub mod table;
pub mod terminal;
pub mod unpack;

use std::io::Read;

/// The unread remainder of an input.
pub type Stream = Box<dyn Read + Send>;
