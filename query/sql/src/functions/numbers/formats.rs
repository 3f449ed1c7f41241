//! `to_char` of a number, and `to_number` (section 9.8 of the `PostgreSQL` manual), in the locale C.

use std::iter::repeat_n;

use pyralog_values::{Datum, Error, Numeric, Result, Type};

use crate::functions::Functions;

/// The patterns. One that starts with another precedes it.
const PATTERNS: [&str; 19] = [
    "9", "0", ".", ",", "B", "C", "D", "EEEE", "FM", "G", "L", "MI", "PL", "PR", "RN", "SG", "S",
    "TH", "V",
];

const ROMAN: [(i64, &str); 13] = [
    (1000, "M"),
    (900, "CM"),
    (500, "D"),
    (400, "CD"),
    (100, "C"),
    (90, "XC"),
    (50, "L"),
    (40, "XL"),
    (10, "X"),
    (9, "IX"),
    (5, "V"),
    (4, "IV"),
    (1, "I"),
];

#[derive(Clone, Copy, PartialEq)]
enum Part {
    /// A pattern in upper case, and whether it was written in lower case. `D` is `.`, and `G` is `,`.
    Pattern(&'static str, bool),
    Literal(char),
}

/// A parsed template.
#[derive(Default)]
struct Template {
    parts: Vec<Part>,
    /// The patterns that occur.
    used: Vec<&'static str>,
    /// The digits before the point, after it, and after `V`.
    whole: usize,
    fraction: usize,
    shift: usize,
    /// The digits before the first `0`, if that precedes the point.
    first_zero: Option<usize>,
    /// The digits after the point up to the last `0`, which `FM` keeps.
    kept: usize,
    /// The digits before `S`.
    before_sign: usize,
}

pub(super) fn declare(all: &mut Functions) {
    for own in ["int4", "int8", "numeric", "float4", "float8"] {
        all.row(&format!("to_char({own}, text) text"), |it| {
            it.compiled(it.text(1), || Template::parse(it.text(1)))?
                .write(&it[0], &it.call.types[0])
                .map(Datum::from)
        });
    }
    all.row("to_number(text, text) numeric", |it| {
        let template = it.compiled(it.text(1), || Template::parse(it.text(1)))?;
        if it.text(1).is_empty() {
            Ok(Datum::Null)
        } else {
            template.read(it.text(0)).map(Datum::from)
        }
    })
    .partial();
}

impl Template {
    fn parse(mut rest: &str) -> Result<Self> {
        let (mut template, mut is_quoted) = (Self::default(), false);
        while let Some(first) = rest.chars().next() {
            let starts =
                |it: &&str| rest.starts_with(*it) || rest.starts_with(&it.to_ascii_lowercase());
            if !is_quoted && let Some(pattern) = PATTERNS.into_iter().find(starts) {
                template.push(
                    match pattern {
                        "D" => ".",
                        "G" => ",",
                        other => other,
                    },
                    first.is_lowercase(),
                )?;
                rest = &rest[pattern.len()..];
                continue;
            }
            let escaped = rest
                .strip_prefix('\\')
                .and_then(|it| it.chars().next())
                .filter(|it| is_quoted || *it == '"');
            rest = &rest[first.len_utf8() + escaped.map_or(0, char::len_utf8)..];
            is_quoted ^= first == '"';
            template
                .parts
                .extend((first != '"').then_some(Part::Literal(escaped.unwrap_or(first))));
        }
        Ok(template)
    }

    fn push(&mut self, pattern: &'static str, is_lower: bool) -> Result<()> {
        let excluded: &[&str] = match pattern {
            "9" | "0" | "PL" | "MI" | "SG" if self.has("EEEE") => &["EEEE"],
            "9" | "0" => &["PR"],
            "." => &[".", "V", "EEEE"],
            "V" => &[".", "EEEE"],
            "S" | "PR" => &["S", "PL", "MI", "SG", "PR", "EEEE"],
            "PL" | "MI" | "SG" => &["S"],
            "EEEE" => &["EEEE", "B", "FM", "S", "PR", "MI", "PL", "SG", "RN", "V"],
            _ => &["EEEE"],
        };
        if let Some(other) = excluded.iter().find(|it| self.has(it)) {
            return Err(Error::new("42601", format!("cannot use \"{pattern}\" after \"{other}\"")));
        }
        match pattern {
            "9" if self.has("V") => self.shift += 1,
            "9" | "0" if self.has(".") => {
                self.fraction += 1;
                self.kept = if pattern == "0" { self.fraction } else { self.kept };
            }
            "9" | "0" => {
                self.first_zero = self.first_zero.or((pattern == "0").then_some(self.whole));
                self.whole += 1;
            }
            "S" => self.before_sign = if self.has(".") { usize::MAX } else { self.whole },
            _ => {}
        }
        if !self.has(pattern) {
            self.used.push(pattern);
        }
        self.parts.push(Part::Pattern(pattern, is_lower));
        Ok(())
    }

    fn has(&self, pattern: &str) -> bool {
        self.used.contains(&pattern)
    }

    fn write(&self, value: &Datum<'_>, sql_type: &Type) -> Result<String> {
        let number = match value {
            Datum::Int(it) => Numeric::from(*it),
            Datum::Float(it) => Numeric::from_f64(*it),
            other => other.numeric().clone(),
        };
        let count = |it: usize| {
            i16::try_from(it).map_err(|_| Error::new("54000", "the template has too many digits"))
        };
        let (places, factor) =
            (count(self.fraction)?, format!("1e{}", count(self.shift)?).parse::<Numeric>()?);
        if self.has("EEEE") {
            return self.scientific(value, &number);
        }
        let (text, fraction) = match value {
            Datum::Float(it) if it.is_finite() => {
                // A float shows no more digits than its type guarantees.
                let (float, digits) = (
                    it * factor.to_f64(),
                    if *sql_type == Type::Real { f32::DIGITS } else { f64::DIGITS },
                );
                let fraction = self
                    .fraction
                    .min((digits as usize).saturating_sub(format!("{:.0}", float.abs()).len()));
                (format!("{float:.fraction$}"), fraction)
            }
            _ => (number.mul(&factor)?.round(places.into()).to_string(), self.fraction),
        };
        let (digits, is_negative) = text.strip_prefix('-').map_or((&*text, false), |it| (it, true));
        Ok(self.fill(digits, fraction, is_negative))
    }

    /// Returns the character for each digit and the point. `None` is a position that `FM` omits.
    fn cells(&self, digits: &str, places: usize) -> Vec<Option<char>> {
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let Some(unused) = (self.whole + self.shift).checked_sub(whole.len()) else {
            return repeat_n('#', self.whole + self.shift)
                .chain(['.'])
                .chain(repeat_n('#', places))
                .map(Some)
                .collect();
        };
        let shown = if self.has("FM") {
            fraction.trim_end_matches('0').len().max(self.kept)
        } else {
            places
        };
        let hides_zero = whole == "0" && self.first_zero.is_none() && shown > 0;
        let mut cells: Vec<_> =
            (0..unused).map(|at| self.first_zero.filter(|it| *it <= at).map(|_| '0')).collect();
        cells.extend(whole.chars().map(|it| (!hides_zero).then_some(it)));
        cells.extend(digits.contains('.').then_some(Some('.')));
        cells.extend(fraction.chars().enumerate().map(|(at, it)| (at < shown).then_some(it)));
        cells
    }

    /// Fills the template with an unsigned number that has been rounded to `places`.
    fn fill(&self, digits: &str, places: usize, is_negative: bool) -> String {
        let (blank, sign) =
            (if self.has("FM") { "" } else { " " }, if is_negative { "-" } else { "+" });
        // These signs are next to the digits, wherever their patterns are.
        let (before, after) = match () {
            () if self.has("MI") || self.has("SG") => ("", ""),
            () if self.has("S") => {
                if self.before_sign >= self.whole {
                    ("", sign)
                } else {
                    (sign, "")
                }
            }
            () if self.has("PR") => {
                if is_negative {
                    ("<", ">")
                } else {
                    (blank, blank)
                }
            }
            () => (if is_negative { sign } else { blank }, ""),
        };
        let cells = self.cells(digits, places);
        let (first, count) = (
            cells.iter().position(Option::is_some),
            self.whole + self.shift + usize::from(self.has(".")) + places,
        );
        let (mut out, mut at) = (String::new(), 0_usize);
        let cased =
            |text: &str, is_lower| if is_lower { text.to_lowercase() } else { text.to_owned() };
        for part in &self.parts {
            match *part {
                Part::Literal(it) => out.push(it),
                Part::Pattern("RN", is_lower) => {
                    out.push_str(&cased(&roman(digits, is_negative, 15 * blank.len()), is_lower));
                }
                Part::Pattern("9" | "0" | "." | "TH", _) if self.has("RN") => {}
                Part::Pattern("9" | "0" | ".", _) => {
                    // The text ends with the last digit that a float has, unless the other positions are omitted anyway.
                    let Some(cell) = cells.get(at) else {
                        if self.has("FM") {
                            continue;
                        }
                        break;
                    };
                    out.push_str(if first == Some(at) { before } else { "" });
                    out.extend(cell.or(blank.chars().next()));
                    at += 1;
                    out.push_str(if at == count { after } else { "" });
                }
                Part::Pattern(",", _) => out.push_str(
                    if cells[..at].last().is_some_and(|it| it.is_some_and(|it| it != '.')) {
                        ","
                    } else {
                        blank
                    },
                ),
                Part::Pattern("L", _) => out.push(' '),
                Part::Pattern("MI", _) => out.push_str(if is_negative { sign } else { blank }),
                Part::Pattern("PL", _) => out.push_str(if is_negative { blank } else { sign }),
                Part::Pattern("SG", _) => out.push_str(sign),
                Part::Pattern("TH", is_lower)
                    if !is_negative
                        && !self.has(".")
                        && !cells.contains(&Some('#'))
                        && digits.starts_with(char::is_numeric) =>
                {
                    let suffix = match digits.as_bytes() {
                        [.., b'1', _] => "TH",
                        [.., last @ b'1'..=b'3'] => ["ST", "ND", "RD"][usize::from(last - b'1')],
                        _ => "TH",
                    };
                    out.push_str(&cased(suffix, is_lower));
                }
                Part::Pattern(..) => {}
            }
        }
        out
    }

    fn scientific(&self, value: &Datum<'_>, number: &Numeric) -> Result<String> {
        let places = self.fraction;
        if !number.is_finite() {
            return Ok(format!(" {}.{}", "#".repeat(self.whole), "#".repeat(places + 4)));
        }
        let (mantissa, exponent) = if let Datum::Float(float) = value {
            let text = format!("{float:.places$e}");
            text.split_once('e').map_or_default(|it| (it.0.to_owned(), it.1.parse().unwrap_or(0)))
        } else {
            let digits = number.abs().to_string().replace('.', "");
            let digits = digits.trim_start_matches('0');
            let exponent = if digits.is_empty() {
                0
            } else {
                i64::try_from(digits.len()).unwrap_or(0) - 1 - i64::from(number.scale())
            };
            // Only the next digit affects the rounding.
            let (first, rest) =
                digits[..digits.len().min(places + 2)].split_at(usize::from(!digits.is_empty()));
            let mantissa: Numeric =
                format!("{}0{first}.{rest}", if number.is_negative() { "-" } else { "" })
                    .parse()?;
            (mantissa.round(i32::try_from(places).unwrap_or(0)).to_string(), exponent)
        };
        Ok(format!("{}{mantissa}e{exponent:+03}", if number.is_negative() { "" } else { " " }))
    }

    /// Each part consumes about one character, and a digit pattern skips one that it cannot use.
    fn read(&self, text: &str) -> Result<Numeric> {
        if let Some(pattern) = ["EEEE", "RN"].into_iter().find(|it| self.has(it)) {
            return Err(Error::unsupported(format!("\"{pattern}\" for input")));
        }
        let (mut input, mut digits, mut sign) = (text.chars().peekable(), String::new(), None);
        let is_sign = |it: &char| matches!(it, '+' | '-');
        let is_filler = |it: &char| !it.is_ascii_digit() && !".,+-".contains(*it);
        for part in &self.parts {
            match *part {
                Part::Pattern("9" | "0" | ".", _) => {
                    input.next_if_eq(&' ');
                    let has_digits = |digits: &str| !matches!(digits, "" | ".");
                    if sign.is_none() && !has_digits(&digits) && *part != Part::Pattern(".", false)
                    {
                        sign = input.next_if(|it| is_sign(it) || *it == '<' && self.has("PR"));
                    }
                    let places = digits.split_once('.').map(|it| it.1.len());
                    match input.next() {
                        Some('0'..='9') if places == Some(self.fraction) => continue,
                        Some(digit @ '0'..='9') => digits.push(digit),
                        Some('.') if self.has(".") && places.is_none() => digits.push('.'),
                        other => {
                            let has_sign = ["MI", "PL", "SG"].iter().any(|it| self.has(it));
                            sign = sign
                                .or(other
                                    .filter(|it| is_sign(it) && has_sign && has_digits(&digits)));
                            continue;
                        }
                    }
                    if sign.is_none() && self.has("S") && has_digits(&digits) {
                        sign = input.next_if(is_sign);
                    }
                }
                Part::Pattern(",", _) if !self.has("FM") => _ = input.next_if_eq(&','),
                Part::Pattern("L", _) => _ = input.next_if(is_filler),
                Part::Pattern("TH", _) if !self.has(".") => {
                    _ = input.next_if(is_filler).and_then(|_| input.next_if(is_filler));
                }
                Part::Pattern(own @ ("MI" | "PL" | "SG"), _) => match input
                    .next_if(|it| *it == '-' && own != "PL" || *it == '+' && own != "MI")
                {
                    None => _ = input.next_if(is_filler),
                    found => sign = found,
                },
                Part::Pattern(..) => {}
                Part::Literal(_) => _ = input.next(),
            }
        }
        let number: Numeric =
            format!("{}{digits}", if matches!(sign, Some('-' | '<')) { '-' } else { ' ' })
                .parse()?;
        let number = number.fit(
            (self.whole + self.shift + self.fraction).try_into().unwrap_or(u16::MAX),
            number.scale().try_into().unwrap_or(0),
        )?;
        if self.has("V") {
            number.mul(
                &Numeric::from(10)
                    .power(&Numeric::from(-i64::try_from(self.shift).unwrap_or(0)))?,
            )
        } else {
            Ok(number)
        }
    }
}

fn roman(digits: &str, is_negative: bool, width: usize) -> String {
    let Some(mut rest) =
        digits.parse::<i64>().ok().filter(|it| !is_negative && (1..4000).contains(it))
    else {
        return "#".repeat(15);
    };
    let mut numeral = String::new();
    for (value, letters) in ROMAN {
        while rest >= value {
            numeral.push_str(letters);
            rest -= value;
        }
    }
    format!("{numeral:>width$}")
}
