//! Repository rules that lints cannot check. Run them with `cargo test -p pyralog --test tidy`.
//!
//! Each rule is a pure function from text to violations. One test shows that the rule can fail, and another applies it
//! to the repository. A violation names the file, the line and the rule.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod dependencies;
mod docs;
mod licenses;
mod sources;
mod tree;

/// Asserts that `complaints` is empty. On failure, prints one violation per line.
fn assert_no_violations(complaints: &[String]) {
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}
