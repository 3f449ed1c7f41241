//! Reads source text into forms, which are ordinary values. Lists and symbols remember their position.

pub(crate) mod infix;

use std::sync::Arc;

use crate::error::{Error, Location, Result, Source, error};
use crate::memory::Cells;
use crate::meter::{Meter, Metered};
use crate::number;
use crate::regex::Regex;
use crate::value::{CHARACTER_NAMES, List, Map, Symbol, Value};

/// The first line of a source with the infix syntax.
const INFIX_HEADER: &str = "#lang infix";

/// The highest numbered parameter of a `#(…)` function.
const LAMBDA_PARAMETERS_MAX: usize = 20;

/// The prefixes that wrap the next form. Longer prefixes come first.
const PREFIXES: [(&str, &str); 4] =
    [("'", "quote"), ("`", "syntax-quote"), ("~@", "unquote-splicing"), ("~", "unquote")];

/// The unread part of a source.
pub(crate) struct Reader {
    source: Arc<Source>,
    at: usize,
    is_infix: bool,
    /// Whether forms get positions. Those of the standard library do not, so that errors point at its callers.
    has_locations: bool,
}

impl Reader {
    pub(crate) fn new(source: Source) -> Self {
        let is_infix =
            source.text.lines().next().is_some_and(|line| line.trim_end() == INFIX_HEADER);
        let at = if is_infix { INFIX_HEADER.len() } else { 0 };
        Self { source: Arc::new(source), at, is_infix, has_locations: true }
    }

    pub(crate) fn without_locations(source: Source) -> Self {
        Self { has_locations: false, ..Self::new(source) }
    }

    /// Reads the next top-level form and its position. `namespace` qualifies keywords such as `::name`.
    pub(crate) fn next(
        &mut self,
        namespace: &str,
        meter: &mut Meter,
    ) -> Result<Option<(Value, Option<Location>)>> {
        let source = Arc::clone(&self.source);
        let mut parser =
            Parser { text: &source.text, reader: self, namespace, meter, lambda: None };
        if parser.peek()?.is_none() {
            return Ok(None);
        }
        let location = parser.location();
        let form = if parser.reader.is_infix { parser.statement() } else { parser.form() };
        Ok(Some((form.map_err(|error| error.at(location.as_ref()))?, location)))
    }
}

/// The state while one top-level form is read.
struct Parser<'a> {
    text: &'a str,
    reader: &'a mut Reader,
    namespace: &'a str,
    meter: &'a mut Meter,
    /// The parameters that the enclosing `#(…)` has used so far.
    lambda: Option<Lambda>,
}

#[derive(Default)]
struct Lambda {
    parameters: usize,
    is_variadic: bool,
}

impl Metered for Parser<'_> {
    fn meter(&mut self) -> &mut Meter {
        self.meter
    }
}

impl<'a> Parser<'a> {
    /// Reads an infix statement, which ends before the next form in the first column.
    fn statement(&mut self) -> Result<Value> {
        let (location, mut forms) = (self.location(), Cells::default());
        loop {
            forms.push(self.form()?);
            if self.peek()?.is_none() || self.text[..self.reader.at].ends_with('\n') {
                return infix::translate(&forms, location.as_ref(), self.meter);
            }
        }
    }

    fn form(&mut self) -> Result<Value> {
        let first =
            self.peek()?.ok_or_else(|| error!(Incomplete, "a form is missing at the end"))?;
        let location = self.location();
        let form = self.nested(|parser| parser.dispatch(first, location.clone()));
        form.map_err(|error| error.at(location.as_ref()))
    }

    fn dispatch(&mut self, first: char, location: Option<Location>) -> Result<Value> {
        let list = |forms: Vec<Value>| Value::List(List::located(forms.into(), location.clone()));
        if let Some((_, name)) = PREFIXES.iter().find(|(prefix, _)| self.accept(prefix)) {
            return Ok(list(vec![Value::symbol(name), self.form()?]));
        }
        match first {
            '(' => {
                let form = list(self.forms(')')?.into_vec());
                let is_propagated = self.rest().starts_with('!') && token_len(self.rest()) == 1;
                self.reader.at += usize::from(is_propagated);
                Ok(if is_propagated { list(vec![Value::symbol("batuta/?"), form]) } else { form })
            }
            '[' => Ok(Value::Vector(self.forms(']')?.into())),
            '{' => self.map(),
            '"' => self.string(),
            '\\' => self.character(),
            ')' | ']' | '}' => Err(error!(Syntax, "unexpected {first}")),
            '@' => Err(error!(Syntax, "there is no @, because all values are immutable")),
            '^' => Err(error!(Syntax, "there is no metadata; annotate a type with `name :: Type`")),
            '#' if self.rest().starts_with("#{") => {
                self.reader.at += 1;
                let forms = self.forms('}')?;
                Map::from_keys(forms.iter(), self.meter).map(Value::Set)
            }
            '#' if self.rest().starts_with("#(") => self.lambda().map(list),
            '#' if self.accept("#\"") => self.regex(),
            _ => self.atom(location),
        }
    }

    /// Reads the forms of a collection, from its opening bracket.
    fn forms(&mut self, close: char) -> Result<Cells> {
        let mut forms = Cells::default();
        self.reader.at += 1;
        while self.peek()?.ok_or_else(|| error!(Incomplete, "the closing {close} is missing"))?
            != close
        {
            forms.push(self.form()?);
        }
        self.reader.at += 1;
        Ok(forms)
    }

    fn map(&mut self) -> Result<Value> {
        let forms = self.forms('}')?;
        let count = forms.len();
        if count % 2 == 1 {
            return Err(error!(Syntax, "a map needs a value for each key"));
        }
        let map = Map::from_cells(forms, self.meter)?;
        if 2 * map.len() < count {
            return Err(error!(Syntax, "the map has a duplicate key"));
        }
        Ok(Value::Map(map))
    }

    /// Reads `#(…)`, and returns the elements of its `fn` form.
    fn lambda(&mut self) -> Result<Vec<Value>> {
        if self.lambda.replace(Lambda::default()).is_some() {
            return Err(error!(Syntax, "#(…) cannot be nested; use fn"));
        }
        self.reader.at += 1;
        let body = self.form()?;
        let Lambda { parameters, is_variadic } = self.lambda.take().unwrap_or_default();
        let numbered = (1..=parameters).map(|number| Value::symbol(&format!("%{number}")));
        let rest = ["&", "%&"].into_iter().filter(|_| is_variadic).map(Value::symbol);
        Ok(vec![
            Value::symbol("batuta/fn"),
            Value::vector(numbered.chain(rest).collect::<Vec<_>>()),
            body,
        ])
    }

    fn string(&mut self) -> Result<Value> {
        let mut text = String::new();
        self.reader.at += 1;
        loop {
            let rest = self.rest();
            let plain = rest.find(['"', '\\']).ok_or_else(unterminated)?;
            self.meter.write(&mut text, &rest[..plain])?;
            self.reader.at += plain;
            if self.accept("\"") {
                return Ok(text.into());
            }
            let invalid = || error!(Syntax, "invalid escape sequence").at(self.location().as_ref());
            let (c, len) = unescape(self.rest()).ok_or_else(invalid)?;
            text.push(c);
            self.reader.at += len;
        }
    }

    fn regex(&mut self) -> Result<Value> {
        let (rest, mut is_escaped) = (self.rest(), false);
        let is_end = |c: char| {
            let is_end = c == '"' && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_end
        };
        let len = rest.find(is_end).ok_or_else(unterminated)?;
        self.reader.at += len + 1;
        Regex::compile(&rest[..len], self.meter)
    }

    fn character(&mut self) -> Result<Value> {
        let rest = &self.rest()[1..];
        let first = rest.chars().next().ok_or_else(|| error!(Syntax, "a character is missing"))?;
        let name = &rest[..token_len(rest).max(first.len_utf8())];
        self.reader.at += 1 + name.len();
        let named = CHARACTER_NAMES.iter().find(|(_, known)| *known == name).map(|(c, _)| *c);
        let numbered =
            || char::from_u32(hex_unit(name.strip_prefix('u').filter(|it| it.len() == 4)?)?.into());
        let c = if name.len() == first.len_utf8() { Some(first) } else { named.or_else(numbered) };
        c.map(Value::from).ok_or_else(|| error!(Syntax, "unknown character \\{name:.40}"))
    }

    fn atom(&mut self, location: Option<Location>) -> Result<Value> {
        let token = &self.rest()[..token_len(self.rest())];
        self.reader.at += token.len();
        self.meter.scan(token)?;
        let unsigned = token.strip_prefix(['+', '-']).unwrap_or(token);
        let name = match token {
            "nil" => return Ok(Value::Nil),
            "true" | "false" => return Ok(Value::from(token == "true")),
            "##Inf" => return Ok(Value::from(f64::INFINITY)),
            "##-Inf" => return Ok(Value::from(f64::NEG_INFINITY)),
            "##NaN" => return Ok(Value::from(f64::NAN)),
            "::" => token,
            "→" => "->",
            ":" => return Err(error!(Syntax, "a keyword needs a name")),
            _ if unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '#') => {
                let number = parse_number(token, self.meter)?;
                return number.ok_or_else(|| error!(Syntax, "invalid literal {token:.40}"));
            }
            _ if token.starts_with("::") => {
                return Ok(Value::keyword(&format!("{}/{}", self.namespace, &token[2..])));
            }
            _ if token.starts_with(':') => return Ok(Value::keyword(&token[1..])),
            _ => self.lambda.as_mut().map_or(token, |lambda| lambda.note(token)),
        };
        Symbol::checked(name, location)
    }

    /// Skips whitespace, comments and discarded forms, and returns the next character.
    fn peek(&mut self) -> Result<Option<char>> {
        loop {
            let rest = self.rest().trim_start_matches(is_space);
            self.reader.at = self.text.len() - rest.len();
            self.meter.charge(1)?;
            if rest.starts_with(';') || rest.starts_with("#!") {
                self.reader.at += rest.find('\n').unwrap_or(rest.len());
            } else if rest.starts_with("#|") {
                let unclosed = || error!(Incomplete, "the closing |# is missing");
                let len = block_comment_len(rest)
                    .ok_or_else(|| unclosed().at(self.location().as_ref()))?;
                self.reader.at += len;
            } else if self.accept("#_") {
                self.nested(Self::form)?;
            } else {
                return Ok(rest.chars().next());
            }
        }
    }

    fn accept(&mut self, prefix: &str) -> bool {
        let is_next = self.rest().starts_with(prefix);
        self.reader.at += if is_next { prefix.len() } else { 0 };
        is_next
    }

    fn rest(&self) -> &'a str {
        &self.text[self.reader.at..]
    }

    fn location(&self) -> Option<Location> {
        let Reader { source, at, has_locations, .. } = &*self.reader;
        has_locations.then(|| Location { source: Arc::clone(source), offset: *at })
    }
}

impl Lambda {
    /// Records the use of a symbol if it is a parameter, and returns its canonical name.
    fn note<'a>(&mut self, token: &'a str) -> &'a str {
        let token = if token == "%" { "%1" } else { token };
        let number = token.strip_prefix('%').and_then(|digits| digits.parse().ok());
        let number = number.filter(|number| *number <= LAMBDA_PARAMETERS_MAX);
        self.parameters = self.parameters.max(number.unwrap_or(0));
        self.is_variadic |= token == "%&";
        token
    }
}

/// Decodes the escape sequence at the start of `text`, which is the same in Batuta and JSON. Returns it with its length.
pub(crate) fn unescape(text: &str) -> Option<(char, usize)> {
    let c = match text.strip_prefix('\\')?.chars().next()? {
        c @ ('"' | '\\' | '/') => c,
        'n' => '\n',
        't' => '\t',
        'r' => '\r',
        'b' => '\u{8}',
        'f' => '\u{c}',
        _ => {
            let unit = |at: usize| hex_unit(text.get(at..at + 6)?.strip_prefix("\\u")?);
            let c = char::decode_utf16([unit(0)?, unit(6).unwrap_or(0)]).next()?.ok()?;
            return Some((c, 6 * c.len_utf16()));
        }
    };
    Some((c, 2))
}

fn hex_unit(digits: &str) -> Option<u16> {
    u16::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+'))
}

fn parse_number(token: &str, meter: &mut Meter) -> Result<Option<Value>> {
    let token = token.replace('_', "");
    let (sign, body) = token.split_at(usize::from(token.starts_with(['+', '-'])));
    let mut integer = |sign: &str, digits: &str, radix: u32| {
        let is_unsigned = !digits.starts_with(['+', '-']) && (2..=36).contains(&radix);
        if is_unsigned {
            number::parse_integer(&format!("{sign}{digits}"), radix, meter)
        } else {
            Ok(None)
        }
    };
    if let Some((numerator, denominator)) = body.split_once('/') {
        let parts = integer(sign, numerator, 10)?.zip(integer("", denominator, 10)?);
        return parts.map(|(a, b)| number::divide(&a, &b, meter)).transpose();
    }
    if let Some((radix, digits)) = body.split_once(['r', 'R']) {
        return integer(sign, digits, radix.parse().unwrap_or(0));
    }
    let whole = body.strip_suffix('N').unwrap_or(body);
    match whole.split_at_checked(2) {
        Some(("0x" | "0X" | "#x", digits)) => integer(sign, digits, 16),
        Some(("#o", digits)) => integer(sign, digits, 8),
        Some(("#b", digits)) => integer(sign, digits, 2),
        _ if let Some(digits) = token.strip_suffix('M') => {
            Value::from_decimal(digits, meter).map(Some)
        }
        _ if body.contains(['.', 'e', 'E']) => Ok(token.parse::<f64>().ok().map(Value::from)),
        _ => integer(sign, whole, if whole.starts_with('0') { 8 } else { 10 }),
    }
}

fn block_comment_len(text: &str) -> Option<usize> {
    let (mut at, mut depth) = (2, 1_usize);
    while depth > 0 {
        (at, depth) = match text.as_bytes().get(at..at + 2)? {
            b"#|" => (at + 2, depth + 1),
            b"|#" => (at + 2, depth - 1),
            _ => (at + 1, depth),
        };
    }
    Some(at)
}

fn token_len(text: &str) -> usize {
    text.find(is_delimiter).unwrap_or(text.len())
}

/// Returns whether the character ends a symbol or a number.
pub(crate) fn is_delimiter(c: char) -> bool {
    is_space(c)
        || matches!(c, '(' | ')' | '[' | ']' | '{' | '}' | '"' | ';' | '`' | '~' | '@' | '^' | '\\')
}

fn is_space(c: char) -> bool {
    c.is_whitespace() || c == ','
}

fn unterminated() -> Error {
    error!(Incomplete, "the closing \" is missing")
}
