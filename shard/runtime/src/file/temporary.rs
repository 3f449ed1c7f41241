//! Names of temporary files. Such a file is left behind only if the process ends while using it. A process that opens a
//! directory recognizes the leftovers of an earlier process by these names.

use std::ffi::{OsStr, OsString};

/// Name suffix of a staging file, which is later renamed to its target.
const STAGED_SUFFIX: &str = ".tmp";

/// Name prefix of a file that is used to probe a device.
const PROBE_PREFIX: &str = ".pyralog-probe-";

/// Returns the name of the staging file for the next content of the file `name`. `number` distinguishes concurrent
/// writers.
pub(crate) fn staged(name: &OsStr, number: u64) -> OsString {
    let mut staged = name.to_owned();
    staged.push(format!(".{number:016x}{STAGED_SUFFIX}"));
    staged
}

/// Returns the name of a file for probing a device.
pub(crate) fn probe(number: u64) -> String {
    format!("{PROBE_PREFIX}{number:016x}")
}

/// Returns whether `name` is the name of a file that is not needed after the process that created it has ended: a
/// staging file of [`write_small_atomic`](super::write_small_atomic) or a device probe.
#[must_use]
pub fn is_temporary(name: &str) -> bool {
    if let Some(number) = name.strip_prefix(PROBE_PREFIX) {
        return is_number(number);
    }
    let staged = name.strip_suffix(STAGED_SUFFIX).and_then(|name| name.rsplit_once('.'));
    staged.is_some_and(|(name, number)| !name.is_empty() && is_number(number))
}

/// Returns whether `text` is 16 lowercase hexadecimal digits, as used in temporary file names.
fn is_number(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_made_here_is_recognised_and_nothing_else() {
        for number in [0, 1, 0x0123_4567_89ab_cdef, u64::MAX] {
            assert!(is_temporary(&probe(number)), "{number}");
            for name in ["checkpoint", "00000000000000000042.idx", "0-4096-8192.bin"] {
                let staged = staged(OsStr::new(name), number);
                assert!(is_temporary(staged.to_str().unwrap()), "{}", staged.display());
            }
        }
        for other in [
            "next.tmp",
            "checkpoint",
            "checkpoint.tmp",
            ".0123456789abcdef.tmp",
            "0123456789abcdef.tmp",
            "checkpoint.0123456789abcde.tmp",
            "checkpoint.0123456789abcdeff.tmp",
            "checkpoint.0123456789ABCDEF.tmp",
            "checkpoint.0123456789abcdef.tmp.seg",
            "00000000000000000042.seg",
            ".pyralog-probe-",
            ".pyralog-probe-0123456789abcdeg",
        ] {
            assert!(!is_temporary(other), "{other}");
        }
    }
}
