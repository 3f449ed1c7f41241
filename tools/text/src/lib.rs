//! Input and output of the command-line programs: decompression, legacy encodings, escaping for terminals, tables, and
//! failures with their exit codes.
#![forbid(unsafe_code)]

pub mod charset;
pub mod decompress;
pub mod exit;
pub mod table;
pub mod terminal;

use std::io::Read;

/// The unread remainder of an input.
pub type Stream = Box<dyn Read + Send>;

/// Implements `From` for the enum of a flag's values, whose variants have the same names as those of a library's enum.
#[macro_export]
macro_rules! convert_variants {
    ($from:ident => $to:ty: $($variant:ident),+) => {
        impl From<$from> for $to {
            fn from(value: $from) -> Self {
                match value {
                    $($from::$variant => Self::$variant,)+
                }
            }
        }
    };
}
