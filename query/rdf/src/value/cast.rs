//! The casts of SPARQL 1.1, section 17.5, and those to the other datatypes whose values are known.

use super::number::{Number, is_numeric};
use super::time::{DURATIONS, INSTANTS};
use super::{Typed, Value};
use crate::budget::Meter;
use crate::term::{STRING, Term};

/// Returns whether a name in XML Schema is that of a cast.
pub(crate) fn is_cast_target(name: &str) -> bool {
    is_numeric(name)
        || ["string", "boolean"].contains(&name)
        || INSTANTS.iter().any(|it| it.0 == name)
        || DURATIONS.iter().any(|it| it.0 == name)
}

/// Casts a term to the datatype with this name in XML Schema.
pub(crate) fn cast(term: &Term, target: &str, meter: &Meter) -> Option<Value> {
    let mut value = Value::Term(term.clone()).typed(meter);
    if target == "string" {
        return to_string(term, value).map(|text| Term::string(&text).into());
    }
    if term.datatype() == STRING {
        value = Typed::parse(term.text().trim_matches([' ', '\t', '\r', '\n']), target, meter)?;
    }
    match value {
        Typed::Boolean(_) | Typed::Number(_) if target == "boolean" => {
            value.effective_boolean().map(Value::Boolean)
        }
        Typed::Boolean(it) => to_number(&Number::Small(it.into()), target, meter),
        Typed::Number(it) => to_number(&it, target, meter),
        Typed::Instant(it) => Some(it.cast(target)?.term().into()),
        Typed::Duration(it) => Some(it.cast(target)?.term().into()),
        _ => None,
    }
}

fn to_string(term: &Term, value: Typed) -> Option<String> {
    Some(match value {
        Typed::Blank(_) => return None,
        Typed::Boolean(it) => it.to_string(),
        Typed::Number(it) => {
            let size = it.to_double().abs();
            let is_plain = !it.is_binary() || size == 0.0 || (1e-6..1e6).contains(&size);
            if is_plain { it.plain() } else { it.term().text().to_owned() }
        }
        Typed::Instant(it) => it.term().text().to_owned(),
        Typed::Duration(it) => it.term().text().to_owned(),
        Typed::Iri(_) | Typed::Text(_) | Typed::Other(_) => term.text().to_owned(),
    })
}

fn to_number(number: &Number, target: &str, meter: &Meter) -> Option<Value> {
    Some(match target {
        "double" => Number::Double(number.to_double()).into(),
        "float" => Number::Float(number.to_float()).into(),
        "decimal" => Number::parse(&number.plain(), target, meter)?.into(),
        _ => {
            let text = Number::integer(number.exact()?.with_scale(0)).plain();
            Number::parse(&text, target, meter)?;
            Term::new(&text, &["xsd:", target].concat()).into()
        }
    })
}
