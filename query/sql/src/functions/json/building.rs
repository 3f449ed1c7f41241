//! The functions that convert SQL values to JSON. Their spacing is that of `PostgreSQL`, because `json` keeps its text.

use pyralog_documents::{elements, members};
use pyralog_values::json::{self, Style};
use pyralog_values::{Datum, Environment, Error, Result, Type};

use super::canonical;
use crate::functions::arrays::{element, joined, leaves};
use crate::functions::{Arguments, Functions};

/// The texts around an object, between its members, and between a key and its value.
type Spacing = [&'static str; 4];

const BUILT: Spacing = ["{", "}", ", ", " : "];
const AGGREGATED: Spacing = ["{ ", " }", ", ", " : "];

pub(super) fn declare(all: &mut Functions) {
    for own in ["json", "jsonb"] {
        all.row(&format!("to_{own}(any) {own}"), |it| finish(it, argument(it, 0))).stable();
        for parameters in ["", "any..."] {
            all.row_with_nulls(&format!("{own}_build_array({parameters}) {own}"), |it| {
                finish(
                    it,
                    list(&(0..it.len()).map(|at| argument(it, at)).collect::<Vec<_>>(), ", ")?,
                )
            })
            .stable();
            all.row_with_nulls(&format!("{own}_build_object({parameters}) {own}"), |it| {
                flat_object(it, it.call.types.iter().zip(it.iter()).collect(), BUILT)
            })
            .stable()
            .partial();
        }
        let name = format!("{own}_object");
        for parameters in ["text[]", "text[][]"] {
            all.row(&format!("{name}({parameters}) {own}"), |it| {
                if it[0].list().iter().any(|it| matches!(it, Datum::List(pair) if pair.len() != 2))
                {
                    return Err(Error::new("2202E", "array must have two columns"));
                }
                let (own, items) = leaves(&it.call.types[0], &it[0]);
                flat_object(it, items.into_iter().map(|it| (own, it)).collect(), BUILT)
            })
            .partial();
        }
        // The text of a literal determines its dimensions.
        all.rewrite(&format!("{name}(text) {own}"), move |binder, mut it| {
let is_nested = matches!(it[0].literal(), Some(Datum::Text(text)) if text.trim_start().strip_prefix('{').is_some_and(|it| it.trim_start().starts_with('{')));
let array = binder.cast(it.remove(0), &if is_nested { Type::Text.array() } else { Type::Text }.array())?;
binder.call(&name, vec![array])
});
        all.row(&format!("{own}_object(text[], text[]) {own}"), |it| {
            if it[0].list().len() != it[1].list().len() {
                return Err(Error::new("2202E", "mismatched array dimensions"));
            }
            let pairs = it[0].list().iter().zip(it[1].list());
            flat_object(
                it,
                pairs.flat_map(|(key, value)| [(&Type::Text, key), (&Type::Text, value)]).collect(),
                BUILT,
            )
        })
        .partial();
    }
    all.row("row_to_json(record, bool = false) json", lines).stable();
    all.row("array_to_json(T[], bool = false) json", lines).stable();
    all.row("$json_agg(T[]) json", |it| {
        let own = element(&it.call.types[0]);
        let separator = |item: &Datum<'_>| if matches!(item, Datum::List(_)) { "\n " } else { "" };
        let item = |(at, item)| {
            [if at > 0 { separator(item) } else { "" }, &to_json(own, item, it.environment())]
                .concat()
        };
        finish(it, list(&it[0].list().iter().enumerate().map(item).collect::<Vec<_>>(), ", ")?)
    })
    .stable();
    all.row("$json_object_agg(T[]) json", |it| {
        let Type::Record(fields) = element(&it.call.types[0]) else { return Ok(Datum::Null) };
        flat_object(
            it,
            it[0]
                .list()
                .iter()
                .flat_map(|pair| fields.iter().map(|it| &it.1).zip(pair.list()))
                .collect(),
            AGGREGATED,
        )
    })
    .stable();
}

fn to_json(own: &Type, value: &Datum<'_>, environment: &Environment) -> String {
    let mut out = String::new();
    if value.is_null() {
        out.push_str("null");
    } else {
        json::write(own, value, environment, Style::Function, &mut out);
    }
    out
}

fn argument(arguments: &Arguments<'_>, position: usize) -> String {
    to_json(&arguments.call.types[position], &arguments[position], arguments.environment())
}

fn finish(arguments: &Arguments<'_>, json: String) -> Result<Datum<'static>> {
    if arguments.call.result == Type::Jsonb { canonical(&json) } else { Ok(json.into()) }
}

fn list(items: &[impl AsRef<str>], separator: &str) -> Result<String> {
    Ok(format!("[{}]", joined(items, separator)?))
}

/// Returns the object whose keys and values alternate in a list.
#[expect(clippy::needless_pass_by_value, reason = "each caller collects the list")]
fn flat_object(
    arguments: &Arguments<'_>,
    items: Vec<(&Type, &Datum<'_>)>,
    [open, close, comma, colon]: Spacing,
) -> Result<Datum<'static>> {
    let member = |pair: &[(&Type, &Datum<'_>)]| match pair {
        [(_, Datum::Null), _] => Err(Error::new("22004", "the key of an object must not be null")),
        [(Type::Json | Type::Jsonb, _) | (_, Datum::List(_)), _] => {
            Err(super::invalid("key value must be scalar, not array, composite, or json"))
        }
        [key, value] => {
            let [key, value] = [key, value].map(|it| to_json(it.0, it.1, arguments.environment()));
            let mut out = String::new();
            json::quote(&super::string(&key), &mut out);
            out.extend([colon, &value]);
            Ok(out)
        }
        _ => Err(super::invalid("an object needs an even number of keys and values")),
    };
    let members = items.chunks(2).map(member).collect::<Result<Vec<_>>>()?;
    finish(arguments, [open, &joined(&members, comma)?, close].concat())
}

/// Converts a record or an array. If the second argument holds, each of its parts has its own line.
fn lines<'a>(arguments: &Arguments<'a>) -> Result<Datum<'a>> {
    let json = argument(arguments, 0);
    if !arguments[1].bool() {
        return Ok(json.into());
    }
    Ok(match members(&json) {
        Some(all) => format!(
            "{{{}}}",
            joined(&all.map(|it| [it.0, ":", it.1].concat()).collect::<Vec<_>>(), ",\n ")?
        ),
        None => list(&elements(&json).unwrap_or_default(), ",\n ")?,
    }
    .into())
}
