//! The functions of SPARQL 1.1, section 17.4.

use std::fmt::Write as _;
use std::ops::RangeInclusive;

use sha2::Digest;

use super::{Evaluator, Row};
use crate::syntax::lexer::is_language;
use crate::term::{RDF, STRING, Term, datatype_iri, resolve_iri};
use crate::value::cast::cast;
use crate::value::number::{Number, Rounding};
use crate::value::time::{Field, Instant};
use crate::value::{Typed, Value, append};

pub(crate) const COMPARISONS: [(&str, Function); 6] = [
    ("=", Function::Equal),
    ("!=", Function::NotEqual),
    ("<", Function::Less),
    ("<=", Function::LessOrEqual),
    (">", Function::Greater),
    (">=", Function::GreaterOrEqual),
];

/// The names of the functions, and their numbers of arguments.
pub(crate) const FUNCTIONS: [(&str, Function, RangeInclusive<usize>); 52] = [
    ("BOUND", Function::Bound, 1..=1),
    ("IF", Function::If, 3..=3),
    ("COALESCE", Function::Coalesce, 0..=usize::MAX),
    ("sameTerm", Function::SameTerm, 2..=2),
    ("isIRI", Function::IsIri, 1..=1),
    ("isURI", Function::IsIri, 1..=1),
    ("isBLANK", Function::IsBlank, 1..=1),
    ("isLITERAL", Function::IsLiteral, 1..=1),
    ("isNUMERIC", Function::IsNumeric, 1..=1),
    ("STR", Function::Str, 1..=1),
    ("LANG", Function::Lang, 1..=1),
    ("DATATYPE", Function::Datatype, 1..=1),
    ("IRI", Function::Iri, 1..=1),
    ("URI", Function::Iri, 1..=1),
    ("BNODE", Function::BlankNode, 0..=1),
    ("STRDT", Function::StrDt, 2..=2),
    ("STRLANG", Function::StrLang, 2..=2),
    ("UUID", Function::Uuid, 0..=0),
    ("STRUUID", Function::StrUuid, 0..=0),
    ("STRLEN", Function::StrLen, 1..=1),
    ("SUBSTR", Function::Substr, 2..=3),
    ("UCASE", Function::UpperCase, 1..=1),
    ("LCASE", Function::LowerCase, 1..=1),
    ("STRSTARTS", Function::StrStarts, 2..=2),
    ("STRENDS", Function::StrEnds, 2..=2),
    ("CONTAINS", Function::Contains, 2..=2),
    ("STRBEFORE", Function::StrBefore, 2..=2),
    ("STRAFTER", Function::StrAfter, 2..=2),
    ("ENCODE_FOR_URI", Function::EncodeForUri, 1..=1),
    ("CONCAT", Function::Concat, 0..=usize::MAX),
    ("LANGMATCHES", Function::LangMatches, 2..=2),
    ("REGEX", Function::Regex, 2..=3),
    ("REPLACE", Function::Replace, 3..=4),
    ("ABS", Function::Abs, 1..=1),
    ("ROUND", Function::Round(Rounding::Nearest), 1..=1),
    ("CEIL", Function::Round(Rounding::Up), 1..=1),
    ("FLOOR", Function::Round(Rounding::Down), 1..=1),
    ("RAND", Function::Rand, 0..=0),
    ("NOW", Function::Now, 0..=0),
    ("YEAR", Function::Field(Field::Year), 1..=1),
    ("MONTH", Function::Field(Field::Month), 1..=1),
    ("DAY", Function::Field(Field::Day), 1..=1),
    ("HOURS", Function::Field(Field::Hours), 1..=1),
    ("MINUTES", Function::Field(Field::Minutes), 1..=1),
    ("SECONDS", Function::Field(Field::Seconds), 1..=1),
    ("TIMEZONE", Function::Field(Field::Offset), 1..=1),
    ("TZ", Function::Field(Field::Zone), 1..=1),
    ("MD5", Function::Md5, 1..=1),
    ("SHA1", Function::Sha1, 1..=1),
    ("SHA256", Function::Sha256, 1..=1),
    ("SHA384", Function::Sha384, 1..=1),
    ("SHA512", Function::Sha512, 1..=1),
];

/// An operator or a function.
#[derive(Clone, Copy, PartialEq, Eq)]
#[rustfmt::skip]
pub(crate) enum Function {
    Or, And, Not, Equal, NotEqual, Less, LessOrEqual, Greater, GreaterOrEqual, In, NotIn, Bound, If, Coalesce,
    SameTerm, IsIri, IsBlank, IsLiteral, IsNumeric, Str, Lang, Datatype, Iri, BlankNode, StrDt, StrLang, Uuid, StrUuid,
    StrLen, Substr, UpperCase, LowerCase, StrStarts, StrEnds, Contains, StrBefore, StrAfter, EncodeForUri, Concat, LangMatches,
    Regex, Replace, Plus, Negate, Abs, Round(Rounding), Rand, Now, Field(Field), Md5, Sha1, Sha256, Sha384, Sha512,
    /// The second argument is the name of the datatype in XML Schema.
    Cast,
}

impl Function {
    pub(crate) fn is_volatile(self) -> bool {
        matches!(self, Self::BlankNode | Self::Uuid | Self::StrUuid | Self::Rand)
    }
}

impl Evaluator<'_> {
    /// Applies a function to the values of its arguments.
    pub(super) fn apply(&self, function: Function, terms: &[Term], row: &Row) -> Option<Value> {
        let typed = || Value::Term(terms[0].clone()).typed(self.meter);
        let simple = |index: usize| simple(&terms[index]);
        let literal = || terms.first().filter(|it| it.is_literal());
        let random = || self.meter.random(self.meter.next_serial(), "random");
        Some(match function {
            Function::SameTerm => (terms[0] == terms[1]).into(),
            Function::IsIri => terms[0].is_iri().into(),
            Function::IsBlank => terms[0].is_blank().into(),
            Function::IsLiteral => terms[0].is_literal().into(),
            Function::IsNumeric => typed().number().is_some().into(),
            Function::Str if terms[0].is_blank() => return None,
            Function::Str => Term::string(terms[0].text()).into(),
            Function::Lang => Term::string(literal()?.language().unwrap_or("")).into(),
            Function::Datatype => Term::resource(&datatype_iri(literal()?.datatype())).into(),
            Function::Iri if terms[0].is_iri() => terms[0].clone().into(),
            Function::Iri => resolve_iri(simple(0)?, self.base).ok()?.into(),
            Function::BlankNode if terms.is_empty() => {
                self.meter.blank_node(self.meter.next_serial(), "").into()
            }
            Function::BlankNode => self.meter.blank_node(row.serial, simple(0)?).into(),
            Function::StrDt => {
                let is_valid =
                    terms[1].is_iri() && terms[1].text().strip_prefix(RDF) != Some("langString");
                Term::typed(simple(0).filter(|_| is_valid)?, terms[1].text()).into()
            }
            Function::StrLang => {
                Term::tagged(simple(0)?, simple(1).filter(|it| is_language(it))?).into()
            }
            Function::Uuid => Term::resource(&format!("urn:uuid:{}", uuid(random()))).into(),
            Function::StrUuid => Term::string(&uuid(random())).into(),
            Function::LangMatches => language_matches(simple(0)?, simple(1)?).into(),
            Function::Plus => typed().number()?.into(),
            Function::Negate => typed().number()?.negate().into(),
            Function::Abs => typed().number()?.abs().into(),
            Function::Round(rounding) => typed().number()?.round(rounding).into(),
            Function::Rand => {
                // These bits are a number from 1 to 2.
                let bits = 1.0_f64.to_bits() | u64::try_from(random() >> 76).ok()?;
                Number::Double(f64::from_bits(bits) - 1.0).into()
            }
            Function::Now => Instant::from_unix(self.meter.environment.time_us).term().into(),
            Function::Field(field) => match typed() {
                Typed::Instant(instant) => instant.field(field)?,
                _ => return None,
            },
            Function::Md5 => hash::<md5::Md5>(simple(0)?),
            Function::Sha1 => hash::<sha1::Sha1>(simple(0)?),
            Function::Sha256 => hash::<sha2::Sha256>(simple(0)?),
            Function::Sha384 => hash::<sha2::Sha384>(simple(0)?),
            Function::Sha512 => hash::<sha2::Sha512>(simple(0)?),
            Function::Cast => cast(&terms[0], terms[1].text(), self.meter)?,
            Function::Concat => self.concat(terms)?.into(),
            _ => return self.apply_to_text(function, terms),
        })
    }

    /// Applies a function whose first argument is a string with or without a language.
    fn apply_to_text(&self, function: Function, terms: &[Term]) -> Option<Value> {
        let first = terms.first().filter(|it| it.is_text())?;
        let text = first.text();
        let similar = |text: &str| Value::Term(Term::new(text, first.datatype()));
        let second = || {
            Some(&terms[1])
                .filter(|it| [STRING, first.datatype()].contains(&it.datatype()))
                .map(Term::text)
        };
        let flags = |index: usize| terms.get(index).map_or(Some(""), simple);
        let regex =
            |flags| self.meter.defer(self.regexes.get(simple(&terms[1])?, flags, text.len()))?;
        let nothing = || Value::Term(Term::string(""));
        Some(match function {
            Function::StrLen => Number::Small(text.chars().count().try_into().ok()?).into(),
            Function::Substr => {
                let position = |term: &Term| {
                    let number = Value::Term(term.clone()).typed(self.meter).number()?;
                    Some(number.round(Rounding::Nearest).to_double())
                };
                let start = position(&terms[1])?;
                let end =
                    terms.get(2).map_or(Some(f64::INFINITY), |it| Some(start + position(it)?))?;
                let letters = text.chars().zip(1_u32..).map(|(letter, at)| (letter, f64::from(at)));
                let letters = letters.take_while(|it| it.1 < end).filter(|it| it.1 >= start);
                similar(&letters.map(|it| it.0).collect::<String>())
            }
            Function::UpperCase => similar(&text.to_uppercase()),
            Function::LowerCase => similar(&text.to_lowercase()),
            Function::StrStarts => text.starts_with(second()?).into(),
            Function::StrEnds => text.ends_with(second()?).into(),
            Function::Contains => text.contains(second()?).into(),
            Function::StrBefore => {
                text.split_once(second()?).map_or_else(nothing, |it| similar(it.0))
            }
            Function::StrAfter => {
                text.split_once(second()?).map_or_else(nothing, |it| similar(it.1))
            }
            Function::EncodeForUri => Term::string(&self.meter.defer(encode_for_uri(text))?).into(),
            Function::Regex => self.meter.defer(regex(flags(2)?)?.is_match(text))?.into(),
            Function::Replace => {
                let replaced = regex(flags(3)?)?.replace(text, simple(&terms[2])?, self.meter);
                similar(&self.meter.defer(replaced)??)
            }
            _ => unreachable!("the callers evaluate the other functions"),
        })
    }

    fn concat(&self, terms: &[Term]) -> Option<Term> {
        let mut text = String::new();
        for term in terms {
            self.meter.defer(append(&mut text, term.is_text().then(|| term.text())?))?;
        }
        let datatype = terms.first().map(Term::datatype);
        let common = datatype.filter(|first| terms.iter().all(|it| it.datatype() == *first));
        Some(Term::new(&text, common.unwrap_or(STRING)))
    }
}

/// Returns the text of a string without a language.
fn simple(term: &Term) -> Option<&str> {
    (term.datatype() == STRING).then(|| term.text())
}

/// Matches by the basic filtering of RFC 4647, section 3.3.1.
fn language_matches(tag: &str, range: &str) -> bool {
    match tag.split_at_checked(range.len()) {
        _ if range == "*" => !tag.is_empty(),
        Some((start, rest)) => {
            start.eq_ignore_ascii_case(range) && (rest.is_empty() || rest.starts_with('-'))
        }
        None => false,
    }
}

/// Formats random bits as a UUID of version 4.
fn uuid(bits: u128) -> String {
    let mut text = format!("{:032x}", (bits & !((0xf << 76) | (3 << 62))) | (4 << 76) | (2 << 62));
    for position in [20, 16, 12, 8] {
        text.insert(position, '-');
    }
    text
}

fn encode_for_uri(text: &str) -> crate::Result<String> {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
            encoded.push(byte.into());
        } else {
            append(&mut encoded, &format!("%{byte:02X}"))?;
        }
    }
    Ok(encoded)
}

fn hash<D: Digest>(text: &str) -> Value {
    let mut digits = String::new();
    for byte in D::digest(text) {
        write!(digits, "{byte:02x}").expect("a string accepts any text");
    }
    Term::string(&digits).into()
}
