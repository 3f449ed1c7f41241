//! Every dependency must be available under a licence that lets users ship Pyralog without publishing their own code.

use crate::assert_no_violations;
use crate::tree::cargo_metadata;

const PERMISSIVE: [&str; 13] = [
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "bzip2-1.0.6",
    "CC0-1.0",
    "ISC",
    "MIT",
    "MIT-0",
    "Unicode-3.0",
    "Zlib",
];

/// Crates that are allowed although their licence is not on the permissive list. MPL-2.0 covers only the files of
/// `bitmaps` and `foca`, which glommio and Pyralog use unmodified. `jsonpath-rust` has the MIT licence in a file, and
/// does not name it in its manifest.
const EXCEPTIONS: [(&str, &str); 3] =
    [("bitmaps", "MPL-2.0+"), ("foca", "MPL-2.0"), ("jsonpath-rust", "unknown")];

/// Evaluates an SPDX expression as an `AND` of `OR` lists, ignoring parentheses. An expression with any other nesting
/// may be wrongly rejected, but is never wrongly accepted.
fn is_permissive(expression: &str) -> bool {
    let expression = expression.replace('/', " OR ").replace(['(', ')'], "");
    let has_choice = |list: &str| list.split(" OR ").any(|it| PERMISSIVE.contains(&it.trim()));
    expression.split(" AND ").all(has_choice)
}

#[test]
fn dependencies_have_permissive_licenses() {
    let metadata = cargo_metadata(&["--filter-platform", "host-tuple"]);
    let packages = metadata["packages"].as_array().unwrap();
    assert!(packages.len() > 100, "only {} packages were found", packages.len());
    let licensed = packages.iter().map(|package| {
        (package["name"].as_str().unwrap(), package["license"].as_str().unwrap_or("unknown"))
    });
    let rejected = licensed.filter(|it| !is_permissive(it.1) && !EXCEPTIONS.contains(it));
    assert_no_violations(
        &rejected.map(|(name, license)| format!("{name}: {license}")).collect::<Vec<_>>(),
    );
}

#[test]
fn a_copyleft_license_is_rejected_unless_there_is_a_choice() {
    assert!(is_permissive("GPL-3.0 OR MIT") && is_permissive("(MIT OR Zlib) AND ISC"));
    assert!(!is_permissive("GPL-3.0") && !is_permissive("(MIT OR Zlib) AND GPL-3.0"));
}
