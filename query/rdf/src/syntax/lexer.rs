//! Splits a request into the tokens of SPARQL 1.1, section 19.8.

const SYMBOLS: [&str; 26] = [
    "^^", "&&", "||", "!=", "<=", ">=", "{", "}", "(", ")", "[", "]", ".", ",", ";", "=", "<", ">",
    "!", "+", "-", "*", "/", "|", "^", "?",
];

/// The characters that a backslash can escape in a prefixed name.
const LOCAL_ESCAPES: &str = "_~.-!$&'()*+,;=/?#@%";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    Iri(String),
    /// A prefix and a local name.
    Prefixed(&'a str, String),
    Blank(&'a str),
    Variable(&'a str),
    String(String),
    Language(&'a str),
    /// A lexical form, which may have a sign, and its datatype.
    Number(&'a str, &'static str),
    /// A keyword, an operator or a punctuation mark.
    Word(&'a str),
    End,
}

/// A token and its length in bytes, or the reason why the text is invalid.
type Lexed<'a> = Result<(Token<'a>, usize), &'static str>;

/// Returns the text after any white space and comments.
pub(super) fn skip_space(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches([' ', '\t', '\r', '\n', '\u{feff}']);
        if !text.starts_with('#') {
            return text;
        }
        text = text.trim_start_matches(|it| it != '\n' && it != '\r');
    }
}

/// Returns the token at the start of a text.
pub(super) fn token(text: &str) -> Lexed<'_> {
    let Some(first) = text.chars().next() else { return Ok((Token::End, 0)) };
    let rest = &text[first.len_utf8()..];
    let starts_name = |it: char| is_name_start(it) || it.is_ascii_digit();
    match first {
        '"' | '\'' => return string(text),
        '<' if let Some(iri) = iri(rest) => return iri,
        '?' | '$' if rest.starts_with(starts_name) => {
            let name = take(rest, |it| is_name_part(it) && it != '-');
            return Ok((Token::Variable(name), 1 + name.len()));
        }
        '_' if rest.strip_prefix(':').is_some_and(|it| it.starts_with(starts_name)) => {
            let label = &text[..2 + dotted_name(&text[2..]).len()];
            return Ok((Token::Blank(label), label.len()));
        }
        '@' => {
            let tag = take(rest, |it| it.is_ascii_alphanumeric() || it == '-');
            let lexed = is_language(tag).then_some((Token::Language(tag), 1 + tag.len()));
            return lexed.ok_or("invalid language tag");
        }
        _ => {}
    }
    if let Some(number) = number(text) {
        return Ok(number);
    }
    let prefix = if is_name_start(first) && first != '_' { dotted_name(text) } else { "" };
    if let Some(rest) = text[prefix.len()..].strip_prefix(':') {
        let (local, len) = local_name(rest);
        return Ok((Token::Prefixed(prefix, local), prefix.len() + 1 + len));
    }
    let keyword = take(text, |it| it.is_ascii_alphanumeric() || it == '_');
    let word = SYMBOLS.into_iter().find(|it| text.starts_with(it)).unwrap_or(keyword);
    if word.is_empty() { Err("unexpected character") } else { Ok((Token::Word(word), word.len())) }
}

/// Returns whether a language tag is well-formed. The parsers of RDF data apply the same check, so a dump can be loaded again.
pub(crate) fn is_language(tag: &str) -> bool {
    oxrdf::Literal::new_language_tagged_literal("", tag).is_ok()
}

/// Returns whether a character can begin a name. XML has the same rule.
pub(crate) fn is_name_start(letter: char) -> bool {
    matches!(letter, 'A'..='Z' | 'a'..='z' | '_' | '\u{c0}'..='\u{d6}' | '\u{d8}'..='\u{f6}'
        | '\u{f8}'..='\u{2ff}' | '\u{370}'..='\u{37d}' | '\u{37f}'..='\u{1fff}'
        | '\u{200c}'..='\u{200d}' | '\u{2070}'..='\u{218f}' | '\u{2c00}'..='\u{2fef}'
        | '\u{3001}'..='\u{d7ff}' | '\u{f900}'..='\u{fdcf}' | '\u{fdf0}'..='\u{fffd}'
        | '\u{10000}'..='\u{effff}')
}

pub(crate) fn is_name_part(letter: char) -> bool {
    is_name_start(letter)
        || matches!(letter, '0'..='9' | '-' | '\u{b7}' | '\u{300}'..='\u{36f}' | '\u{203f}' | '\u{2040}')
}

/// Returns the longest start of a text whose characters satisfy a condition.
fn take(text: &str, accepts: impl Fn(char) -> bool) -> &str {
    &text[..text.find(|it| !accepts(it)).unwrap_or(text.len())]
}

fn dotted_name(text: &str) -> &str {
    take(text, |it| is_name_part(it) || it == '.').trim_end_matches('.')
}

/// Returns a local name without its backslashes, and its length in the text.
fn local_name(text: &str) -> (String, usize) {
    let (mut name, mut len, mut dots) = (String::new(), 0, 0);
    loop {
        let mut letters = text[len..].chars();
        let letter = match letters.next() {
            Some('\\')
                if let Some(it) = letters.next().filter(|it| LOCAL_ESCAPES.contains(*it)) =>
            {
                name.push(it);
                (len, dots) = (len + 2, 0);
                continue;
            }
            Some('%') if letters.take(2).filter(char::is_ascii_hexdigit).count() == 2 => '%',
            Some(it) if is_name_start(it) || it.is_ascii_digit() || it == ':' => it,
            Some(it) if len > 0 && (is_name_part(it) || it == '.') => it,
            _ => break,
        };
        name.push(letter);
        (len, dots) = (len + letter.len_utf8(), if letter == '.' { dots + 1 } else { 0 });
    }
    name.truncate(name.len() - dots);
    (name, len - dots)
}

fn number(text: &str) -> Option<(Token<'_>, usize)> {
    let digits = |at: usize| take(&text[at..], |it| it.is_ascii_digit()).len();
    let sign = |at: usize| usize::from(text[at..].starts_with(['+', '-']));
    let integer_end = sign(0) + digits(sign(0));
    let has_point = text[integer_end..].starts_with('.');
    let fraction = if has_point { digits(integer_end + 1) } else { 0 };
    if integer_end == sign(0) && fraction == 0 {
        return None;
    }
    let end = integer_end + usize::from(has_point) + fraction;
    let exponent = text[end..].starts_with(['e', 'E']).then(|| end + 1 + sign(end + 1));
    let (len, datatype) = match exponent {
        Some(at) if digits(at) > 0 => (at + digits(at), "xsd:double"),
        _ if fraction > 0 => (end, "xsd:decimal"),
        _ => (integer_end, "xsd:integer"),
    };
    Some((Token::Number(&text[..len], datatype), len))
}

/// Reads the rest of an IRI. Returns `None` if the preceding `<` is an operator.
fn iri(text: &str) -> Option<Lexed<'_>> {
    let content = take(text, |it| it > ' ' && !"<>\"{}|^`".contains(it));
    let token = |iri| (Token::Iri(iri), content.len() + 2);
    text[content.len()..].starts_with('>').then(|| unescape(content).map(token))
}

fn string(text: &str) -> Lexed<'_> {
    let bytes = text.as_bytes();
    let is_long = bytes.starts_with(&[bytes[0]; 3]);
    let quotes = &bytes[..if is_long { 3 } else { 1 }];
    let mut end = quotes.len();
    loop {
        match bytes.get(end) {
            Some(b'\\') => end += 2,
            Some(_) if bytes[end..].starts_with(quotes) => break,
            Some(byte) if is_long || !b"\r\n".contains(byte) => end += 1,
            _ => return Err("unterminated string"),
        }
    }
    Ok((Token::String(unescape(&text[quotes.len()..end])?), end + quotes.len()))
}

fn unescape(mut text: &str) -> Result<String, &'static str> {
    let mut result = String::with_capacity(text.len());
    while let Some((before, escape)) = text.split_once('\\') {
        let code_point = |len| {
            let digits = escape.get(1..len).filter(|it: &&str| !it.starts_with('+'))?;
            Some((char::from_u32(u32::from_str_radix(digits, 16).ok()?)?, len))
        };
        let decoded = match escape.chars().next() {
            Some('u') => code_point(5),
            Some('U') => code_point(9),
            Some('t') => Some(('\t', 1)),
            Some('b') => Some(('\u{8}', 1)),
            Some('n') => Some(('\n', 1)),
            Some('r') => Some(('\r', 1)),
            Some('f') => Some(('\u{c}', 1)),
            Some(it @ ('"' | '\'' | '\\')) => Some((it, 1)),
            _ => None,
        };
        let (letter, len) = decoded.ok_or("invalid escape sequence")?;
        result.push_str(before);
        result.push(letter);
        text = &escape[len..];
    }
    Ok(result + text)
}
