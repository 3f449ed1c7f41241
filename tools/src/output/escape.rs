//! Escapes untrusted text so that it is safe to print on a terminal.

use std::borrow::Cow;

pub(crate) use pyralog_text::terminal::plain;
use pyralog_text::terminal::{is_seen, push};

/// Escapes program output that may contain untrusted names. Newlines, tabs and the colours of [`super::TextStyle`] are
/// preserved.
pub(super) fn visible(text: &str) -> Cow<'_, str> {
    if text.chars().all(|c| is_seen(c) || c == '\n') {
        return Cow::Borrowed(text);
    }
    let (mut shown, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(c) = rest.chars().next() {
        let kept = colour(rest);
        if kept > 0 {
            shown.push_str(&rest[..kept]);
            rest = &rest[kept..];
            continue;
        }
        push(c, matches!(c, '\n' | '\t'), &mut shown);
        rest = &rest[c.len_utf8()..];
    }
    Cow::Owned(shown)
}

/// Returns the length in bytes of the `TextStyle` colour sequence that `text` starts with, or 0 if it starts with none.
fn colour(text: &str) -> usize {
    const CODES: [&str; 7] = ["0", "1", "2", "32", "33", "36", "1;31"];
    let Some((code, _)) = text.strip_prefix("\u{1b}[").and_then(|rest| rest.split_once('m')) else {
        return 0;
    };
    if CODES.contains(&code) { code.len() + 3 } else { 0 }
}

/// Wraps `text` at word boundaries to at most `width` columns where possible. Text between backticks is a command to
/// copy, so it is never split.
pub(super) fn wrapped(text: &str, width: Option<u16>) -> Cow<'_, str> {
    let Some(width) = width.map(usize::from) else { return Cow::Borrowed(text) };
    if text.lines().all(|line| columns(line) <= width) {
        return Cow::Borrowed(text);
    }
    let lines = text.split('\n').map(|line| wrapped_line(line, width));
    Cow::Owned(lines.collect::<Vec<_>>().join("\n"))
}

fn wrapped_line(line: &str, width: usize) -> String {
    let (mut shown, mut used, mut is_code) = (String::with_capacity(line.len()), 0, false);
    for (index, word) in line.split(' ').enumerate() {
        let length = columns(word);
        if index > 0 && !is_code && used + 1 + length > width {
            shown.push('\n');
            used = 0;
        } else if index > 0 {
            shown.push(' ');
            used += 1;
        }
        shown.push_str(word);
        used += length;
        is_code ^= word.matches('`').count() % 2 == 1;
    }
    shown
}

/// Returns the number of characters in `line`, excluding colour sequences.
fn columns(line: &str) -> usize {
    let (mut count, mut rest) = (0, line);
    while let Some(c) = rest.chars().next() {
        let colour = colour(rest);
        count += usize::from(colour == 0);
        rest = &rest[if colour == 0 { c.len_utf8() } else { colour }..];
    }
    count
}

/// Escapes a message that may contain untrusted names. A newline is preserved only if the next line is indented,
/// because the program indents its own continuation lines.
pub(super) fn message(text: &str) -> String {
    let mut lines = text.split('\n');
    let first = lines.next().unwrap_or_default();
    lines.fold(plain(first), |shown, line| {
        let end = if line.starts_with("  ") { "\n" } else { "\\u{a}" };
        format!("{shown}{end}{}", plain(line))
    })
}

/// Returns equivalent JSON in which every character that a terminal could interpret is escaped.
pub(super) fn json_text(text: &str) -> Cow<'_, str> {
    if text.chars().all(|c| is_seen(c) || c == '\n') {
        return Cow::Borrowed(text);
    }
    // In valid JSON, the characters to escape occur only inside strings, where `\u` escapes are allowed. None of them
    // needs a UTF-16 surrogate pair.
    let escaped = |c: char| match c {
        '\n' => c.to_string(),
        c if is_seen(c) => c.to_string(),
        c => format!("\\u{:04x}", u32::from(c)),
    };
    Cow::Owned(text.chars().map(escaped).collect())
}

/// Escapes record data for a terminal. Newlines and tabs are preserved; other control characters and invalid UTF-8
/// bytes are printed as numeric escapes.
pub(super) fn for_terminal(bytes: &[u8]) -> Cow<'_, [u8]> {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        chunk.valid().chars().for_each(|c| push(c, matches!(c, '\n' | '\t'), &mut shown));
        shown.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    Cow::Owned(shown.into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_cannot_imitate_our_own_output() {
        assert_eq!(plain("Bericht über 1 % \"Müll\" \\ 報告"), "Bericht über 1 % \"Müll\" \\ 報告");
        assert_eq!(
            plain("a\nb\x1b[2J\u{202e}c\u{2028}d"),
            "a\\u{a}b\\u{1b}[2J\\u{202e}c\\u{2028}d"
        );
    }

    #[test]
    fn only_our_colours_reach_the_terminal() {
        let ours = "\u{1b}[1;31merror:\u{1b}[0m a\n\tb";
        assert_eq!(visible(ours), ours);
        assert_eq!(
            visible("\u{1b}[8mhidden\u{1b}[2J\r\u{9b}2J"),
            "\\u{1b}[8mhidden\\u{1b}[2J\\u{d}\\u{9b}2J"
        );
        assert_eq!(visible("\u{1b}"), "\\u{1b}");
    }

    #[test]
    fn a_name_in_a_message_cannot_begin_a_line() {
        assert_eq!(message("2 settings are wrong:\n  a\n  b"), "2 settings are wrong:\n  a\n  b");
        assert_eq!(message("no file x\nerror: y"), "no file x\\u{a}error: y");
    }

    #[test]
    fn long_lines_end_between_words_and_commands_stay_whole() {
        let text = "\u{1b}[1;31merror:\u{1b}[0m one two `pyralog log list` three";
        assert_eq!(wrapped(text, None), text);
        assert_eq!(wrapped(text, Some(39)), text);
        let shown = "\u{1b}[1;31merror:\u{1b}[0m one two `pyralog log list`\nthree";
        assert_eq!(wrapped(text, Some(38)), shown);
        let shown = "\u{1b}[1;31merror:\u{1b}[0m one\ntwo\n`pyralog log list`\nthree";
        assert_eq!(wrapped(text, Some(10)), shown);
    }

    #[test]
    fn json_stays_what_it_is() {
        let value = serde_json::json!({ "key": "a\u{9b}2J\u{202e}b\u{7f}\n\u{1b}" });
        let text = value.to_string();
        let shown = json_text(&text);
        assert!(shown.chars().all(is_seen), "{shown}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&shown).unwrap(), value);
    }

    #[test]
    fn records_on_a_terminal_control_nothing() {
        let shown = for_terminal(b"a\tb\r\n\x1b]0;title\x07\xff\n");
        assert_eq!(&*shown, b"a\tb\\u{d}\n\\u{1b}]0;title\\u{7}\\xff\n");
    }
}
