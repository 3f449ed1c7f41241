//! Reports a test that cannot run on this machine.
#![forbid(unsafe_code)]

use std::io::Write as _;

/// Reports that the calling test is skipped because the machine lacks `requirement`. The caller then returns.
///
/// # Panics
/// Panics if `CI=true`, because a skipped test would go unnoticed in CI.
pub fn skip(requirement: &str) {
    let thread = std::thread::current();
    let line = format!("SKIPPED {}: it requires {requirement}", thread.name().unwrap_or("a test"));
    assert!(std::env::var_os("CI").is_none_or(|value| value != "true"), "{line}");
    // The harness captures `eprintln!` and discards it when the test passes.
    writeln!(std::io::stderr(), "{line}").expect("standard error is open");
}
