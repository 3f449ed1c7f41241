//! Turns the names of a catalog into distinct GraphQL names.

use std::collections::{BTreeMap, BTreeSet};

/// The names that one scope has allocated.
#[derive(Default)]
pub(crate) struct Names(BTreeSet<String>);

impl Names {
    pub(crate) fn reserving(names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self(names.into_iter().map(Into::into).collect())
    }

    /// Allocates a valid name. It gets the suffix `_2`, `_3` and so on if it is taken.
    pub(crate) fn allocate(&mut self, wanted: &str) -> String {
        self.allocate_family(wanted, &[""])
    }

    /// Allocates a name that is free with each of these suffixes.
    pub(crate) fn allocate_family(&mut self, wanted: &str, suffixes: &[&str]) -> String {
        let base = sanitized(wanted);
        let (mut name, mut number) = (base.clone(), 1);
        while suffixes.iter().any(|suffix| self.0.contains(&format!("{name}{suffix}"))) {
            number += 1;
            name = format!("{base}_{number}");
        }
        self.0.extend(suffixes.iter().map(|suffix| format!("{name}{suffix}")));
        name
    }

    /// Allocates several names. Those that need no change come first, so that a changed name never displaces one.
    pub(crate) fn allocate_all<'n>(&mut self, names: impl Iterator<Item = &'n str>) -> Vec<String> {
        let exact = |name: &'n str| (name, sanitized(name) == name && self.0.insert(name.into()));
        let names: Vec<_> = names.map(exact).collect();
        let rest =
            |(name, is_done): (&str, _)| if is_done { name.into() } else { self.allocate(name) };
        names.into_iter().map(rest).collect()
    }
}

/// Replaces the characters that GraphQL does not allow. Names that start with two underscores are reserved for introspection.
fn sanitized(name: &str) -> String {
    let name = name.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
    match name.as_bytes() {
        [] | [b'_'] | [b'_', b'_', ..] | [b'0'..=b'9', ..] => format!("x{name}"),
        _ => name,
    }
}

/// Returns the words that stand for tables in the names of their types and mutations.
///
/// If `users` and `Users` both exist, they get `_users` and `_Users`. Otherwise, a new table could take over `createUsers`, and
/// receive the rows that were meant for the old one.
pub(crate) fn nouns(fields: &[String]) -> Vec<String> {
    let mut counts = BTreeMap::<_, usize>::new();
    for field in fields {
        *counts.entry(pascal_case(field)).or_default() += 1;
    }
    let noun = |field: &String| match pascal_case(field) {
        unique if counts[&unique] == 1 => unique,
        _ => format!("_{field}"),
    };
    fields.iter().map(noun).collect()
}

/// Converts `order_items` to `OrderItems`.
pub(crate) fn pascal_case(name: &str) -> String {
    let words = name.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    words.flat_map(|word| [word[..1].to_ascii_uppercase(), word[1..].to_owned()]).collect()
}
