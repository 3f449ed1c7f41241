//! Hints for misspelled names.

/// Formats a list of names. A long list is truncated.
#[must_use]
pub fn listed(names: &[&str]) -> String {
    const SHOWN: usize = 12;
    let shown: Vec<String> = names.iter().take(SHOWN).map(|name| format!("`{name}`")).collect();
    let more = if names.len() > SHOWN { ", …" } else { "" };
    format!("{}{more}", shown.join(", "))
}

/// Returns the name that is most similar to `wanted`, if any is similar enough.
#[must_use]
pub fn nearest<'a>(wanted: &str, names: &[&'a str]) -> Option<&'a str> {
    let lower = wanted.to_lowercase();
    let scored = names.iter().map(|name| {
        let name = name.trim_start_matches('_').to_lowercase();
        strsim::jaro_winkler(lower.trim_start_matches('_'), &name)
    });
    let best = scored.zip(names).max_by(|(a, _), (b, _)| a.total_cmp(b));
    best.filter(|(score, _)| *score > 0.84).map(|(_, name)| *name)
}
