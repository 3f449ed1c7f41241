//! Parses inline commands, which a user types as one line.

use pyralog_kv::request::CommandParseError;
use pyralog_wire::resp::write_command;

use crate::limits::LINE_BYTES_MAX;

/// Parses an inline command, which is typed as one line. Returns the command encoded as a RESP array, and the length of
/// the line.
pub(crate) fn read_inline(input: &[u8]) -> Result<(Vec<u8>, usize), CommandParseError> {
    let Some(end) = input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
        return Err(match input.len() {
            len @ ..LINE_BYTES_MAX => CommandParseError::Incomplete(len + 1),
            _ => CommandParseError::Protocol("too big inline request".to_owned()),
        });
    };
    let (mut line, mut words) = (input[..end].trim_ascii(), Vec::new());
    while !line.is_empty() {
        let word = inline_word(&mut line);
        words.push(word.ok_or_else(|| {
            CommandParseError::Protocol("unbalanced quotes in request".to_owned())
        })?);
        line = line.trim_ascii_start();
    }
    let mut command = Vec::new();
    write_command(&mut command, &words);
    Ok((command, end + 1))
}

/// Removes the first word from `line` and returns it. The word may end with a quoted part, which may contain escapes.
fn inline_word(line: &mut &[u8]) -> Option<Vec<u8>> {
    let (mut word, mut quote) = (Vec::new(), None);
    loop {
        let Some(&byte) = line.split_off_first() else { return quote.is_none().then_some(word) };
        match (quote, byte) {
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, _) if byte.is_ascii_whitespace() => return Some(word),
            (Some(quote), _) if byte == quote => {
                return line.first().is_none_or(u8::is_ascii_whitespace).then_some(word);
            }
            (Some(b'"'), b'\\') => word.push(escaped(line)?),
            (Some(_), b'\\') if line.starts_with(b"'") => word.push(*line.split_off_first()?),
            _ => word.push(byte),
        }
    }
}

fn escaped(line: &mut &[u8]) -> Option<u8> {
    let digit = |byte: &u8| u8::try_from(char::from(*byte).to_digit(16)?).ok();
    if let [b'x', high, low, rest @ ..] = *line
        && let (Some(high), Some(low)) = (digit(high), digit(low))
    {
        *line = rest;
        return Some(high << 4 | low);
    }
    Some(match *line.split_off_first()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typed_line_may_have_quotes_and_escapes() {
        let (command, len) = read_inline(b" set 'it\\'s' k\"\\x41\\n\"\r\nrest").unwrap();
        assert_eq!(
            (&command[..], len),
            (&b"*3\r\n$3\r\nset\r\n$4\r\nit's\r\n$3\r\nkA\n\r\n"[..], 24)
        );
        assert!(matches!(read_inline(b"get \"a\"b\n"), Err(CommandParseError::Protocol(_))));
    }
}
