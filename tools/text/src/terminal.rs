//! Escapes untrusted text so that it is safe to print on a terminal.

/// Returns whether a character is displayed in place and has no other effect on a terminal.
#[must_use]
pub fn is_seen(c: char) -> bool {
    let hides = matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
    !c.is_control() && !hides
}

/// Appends `c` to `shown`. The character is written as a Unicode escape unless it is visible or `is_kept` is set.
pub fn push(c: char, is_kept: bool, shown: &mut String) {
    if is_kept || is_seen(c) {
        shown.push(c);
    } else {
        shown.extend(c.escape_unicode());
    }
}

/// Escapes untrusted `text` for display. Characters that move the cursor, break the line or change the text direction
/// become Unicode escapes, so the text cannot pose as the program's own output.
#[must_use]
pub fn plain(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    text.chars().for_each(|c| push(c, false, &mut shown));
    shown
}
