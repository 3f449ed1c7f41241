//! The functions and operators of `json` and `jsonb`, and those that read text, mixed values, records and arrays as JSON.

mod building;
mod selection;

use std::borrow::Cow;

use pyralog_documents::{Edit, Jsonb, elements, members, next_token};
use pyralog_values::json::{self, Style};
use pyralog_values::{Category, Datum, Error, Result, Type, mixed};

use super::documents::rejected;
use super::{Arguments, Functions};
use selection::{content, string, type_name};

pub(super) fn declare(all: &mut Functions) {
    selection::declare(all);
    building::declare(all);
    for own in ["json", "jsonb"] {
        declare_readers(all, own);
    }
    declare_tests(all);
    declare_changes(all);
    all.row("json_strip_nulls(json) json", |it| Ok(without_nulls(it.text(0)).into()));
    all.row("jsonb_strip_nulls(jsonb) jsonb", |it| canonical(&without_nulls(it.text(0))));
    all.row("jsonb_pretty(jsonb) text", |it| Ok(pretty(it.text(0)).into()));
}

/// Declares the functions that take a document apart.
fn declare_readers(all: &mut Functions, own: &str) {
    for (name, result, body) in [
        (
            "typeof",
            "text".to_owned(),
            (|it| Ok(type_name(it).into())) as for<'a> fn(&'a str) -> Result<Datum<'a>>,
        ),
        ("array_elements", format!("setof {own}"), |it| Ok(items(it)?.into_iter().collect())),
        ("array_elements_text", "setof text".to_owned(), |it| {
            Ok(items(it)?.into_iter().map(content).collect())
        }),
        ("object_keys", "setof text".to_owned(), |it| {
            Ok(pairs(it)?.map(|it| string(it.0)).collect())
        }),
        ("each", format!("setof (key text, value {own})"), |it| {
            Ok(pairs(it)?.map(|it| vec![Datum::from(string(it.0)), it.1.into()]).collect())
        }),
        ("each_text", "setof (key text, value text)".to_owned(), |it| {
            Ok(pairs(it)?.map(|it| vec![Datum::from(string(it.0)), content(it.1).into()]).collect())
        }),
    ] {
        all.row(&format!("{own}_{name}({own}) {result}"), move |it| body(it.text(0))).is_partial =
            name != "typeof";
    }
    declare_lenient(all, &format!("{own}_typeof"), own);
    all.row(&format!("{own}_array_length({own}) int4"), |it| {
        Ok(i64::try_from(items(it.text(0))?.len()).ok().into())
    })
    .partial();
    if own == "jsonb" {
        declare_lenient(all, "jsonb_array_length", own);
    }
}

/// Lets a function of one document take text and the fields of logs.
fn declare_lenient(all: &mut Functions, name: &str, own: &str) {
    let to = if own == "json" { Type::Json } else { Type::Jsonb };
    for source in ["text", "mixed", "record", "T[]"] {
        let (name, to) = (name.to_owned(), to.clone());
        all.rewrite(&format!("{name}({source}) any"), move |binder, mut it| {
            let document = binder.cast(it.remove(0), &to)?;
            binder.call(&name, vec![document])
        });
    }
}

fn declare_tests(all: &mut Functions) {
    let has_keys = |it: &Arguments<'_>| {
        let document = parse(it.text(0))?;
        Result::<Vec<_>>::Ok(texts(&it[1]).flatten().map(|key| document.has_key(key)).collect())
    };
    all.row("@>(jsonb, jsonb) bool", |it| {
        Ok(parse(it.text(0))?.contains(&*it.compiled(it.text(1), || parse(it.text(1)))?).into())
    });
    all.row("<@(jsonb, jsonb) bool", |it| {
        Ok(parse(it.text(1))?.contains(&parse(it.text(0))?).into())
    });
    all.row("?(jsonb, text) bool", |it| Ok(parse(it.text(0))?.has_key(it.text(1)).into()));
    all.row("?|(jsonb, text[]) bool", move |it| Ok(has_keys(it)?.contains(&true).into()));
    all.row("?&(jsonb, text[]) bool", move |it| Ok((!has_keys(it)?.contains(&false)).into()));
    all.sql("jsonb_contains(jsonb, jsonb) bool", "$1 @> $2");
    all.sql("jsonb_contained(jsonb, jsonb) bool", "$1 <@ $2");
    all.alias("jsonb_exists", "?");
    all.alias("jsonb_exists_any", "?|");
    all.alias("jsonb_exists_all", "?&");
    // The documents of logs and collections are text or `json`.
    for (operator, operand) in
        [("?", "text"), ("?|", "text[]"), ("?&", "text[]"), ("@>", "jsonb"), ("<@", "jsonb")]
    {
        for source in ["json", "text", "mixed", "record"] {
            all.rewrite(&format!("{operator}({source}, {operand}) bool"), move |binder, mut it| {
                it[0] = binder.cast(it[0].clone(), &Type::Jsonb)?;
                binder.call(operator, it)
            });
        }
    }
}

fn declare_changes(all: &mut Functions) {
    for name in ["||", "jsonb_concat"] {
        all.row(&format!("{name}(jsonb, jsonb) jsonb"), |it| {
            text_of(&parse(it.text(0))?.concat(parse(it.text(1))?))
        });
    }
    for name in ["-", "jsonb_delete"] {
        all.row(&format!("{name}(jsonb, text) jsonb"), |it| without_keys(it.text(0), [it.text(1)]))
            .partial();
        all.row(&format!("{name}(jsonb, text[]) jsonb"), |it| {
            without_keys(it.text(0), texts(&it[1]).flatten())
        })
        .partial();
        all.row(&format!("{name}(jsonb, int4) jsonb"), |it| {
            items(it.text(0))?;
            edit(it.text(0), &Datum::from_iter([it[1].int().to_string()]), Edit::Remove)
        })
        .partial();
    }
    all.row("#-(jsonb, text[]) jsonb", |it| edit(it.text(0), &it[1], Edit::Remove)).partial();
    all.alias("jsonb_delete_path", "#-");
    let parameters =
        "jsonb_in jsonb, path text[], replacement jsonb, create_if_missing bool = true";
    all.row(&format!("jsonb_set({parameters}) jsonb"), |it| set(it, it.text(2))).partial();
    all.row("jsonb_insert(jsonb, text[], jsonb, insert_after bool = false) jsonb", |it| {
        edit(
            it.text(0),
            &it[1],
            if it[3].bool() { Edit::InsertAfter } else { Edit::InsertBefore }(parse(it.text(2))?),
        )
    })
    .partial();
    let parameters = format!("{parameters}, null_value_treatment text = 'use_json_null'");
    all.row_with_nulls(&format!("jsonb_set_lax({parameters}) jsonb"), |it| match (&it[2], it[4].non_null().map(Datum::text)) {
        _ if [0, 1, 3].iter().any(|at| it[*at].is_null()) => Ok(Datum::Null),
        (Datum::Text(value), Some(_)) => set(it, value),
        (_, Some("use_json_null")) => set(it, "null"),
        (_, Some("delete_key")) => edit(it.text(0), &it[1], Edit::Remove),
        (_, Some("return_target")) => Ok(it.text(0).into()),
        (_, Some("raise_exception")) => Err(Error::new("22004", "JSON value must not be null")),
        _ => Err(invalid("null_value_treatment must be delete_key, return_target, use_json_null or raise_exception")),
    })
    .partial();
}

/// Returns the text that a function reads as JSON for an argument that is not null. That of a string type may be invalid.
pub(super) fn document<'a>(arguments: &Arguments<'a>, position: usize) -> Cow<'a, str> {
    match &arguments.call.types[position] {
        // A string that contains an encoded document stands for that document.
        Type::Mixed
            if let text = mixed::text(arguments.text(position))
                && text.starts_with(['{', '[']) =>
        {
            text.into()
        }
        Type::Mixed => mixed::json(arguments.text(position)),
        own if own.category() == Category::String
            || matches!(own, Type::Json | Type::Jsonb | Type::Xml) =>
        {
            arguments.text(position).into()
        }
        own => {
            let mut out = String::new();
            json::write(
                own,
                &arguments[position],
                arguments.environment(),
                Style::Export,
                &mut out,
            );
            out.into()
        }
    }
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new("22023", message)
}

fn parse(json: &str) -> Result<Jsonb> {
    Jsonb::parse(json).map_err(rejected)
}

fn text_of(value: &Jsonb) -> Result<Datum<'static>> {
    value.to_text().map(Datum::from).map_err(rejected)
}

fn canonical(json: &str) -> Result<Datum<'static>> {
    text_of(&parse(json)?)
}

fn texts<'a>(list: &'a Datum<'_>) -> impl Iterator<Item = Option<&'a str>> {
    list.list().iter().map(|it| it.non_null().map(Datum::text))
}

fn items(json: &str) -> Result<Vec<&str>> {
    elements(json).ok_or_else(|| {
        invalid(format!("expected a JSON array, but the value is of type {}", type_name(json)))
    })
}

fn pairs(json: &str) -> Result<impl Iterator<Item = (&str, &str)>> {
    members(json).ok_or_else(|| {
        invalid(format!("expected a JSON object, but the value is of type {}", type_name(json)))
    })
}

fn without_keys<'a>(json: &str, keys: impl IntoIterator<Item = &'a str>) -> Result<Datum<'static>> {
    let mut document = parse(json)?;
    keys.into_iter().try_for_each(|key| document.remove_key(key)).map_err(rejected)?;
    text_of(&document)
}

fn set(arguments: &Arguments<'_>, value: &str) -> Result<Datum<'static>> {
    edit(
        arguments.text(0),
        &arguments[1],
        if arguments[3].bool() { Edit::Set } else { Edit::Replace }(parse(value)?),
    )
}

fn edit(json: &str, path: &Datum<'_>, edit: Edit) -> Result<Datum<'static>> {
    if !json.starts_with(['[', '{']) {
        return Err(invalid("a scalar has no path to change"));
    }
    let path = texts(path)
        .collect::<Option<Vec<_>>>()
        .ok_or_else(|| Error::new("22004", "a path cannot contain null"))?;
    let mut document = parse(json)?;
    document.edit(&path, edit).map_err(rejected)?;
    text_of(&document)
}

/// Returns the brackets and scalars of valid JSON, each with its key if it starts a member.
fn tokens(mut rest: &str) -> impl Iterator<Item = (Option<&str>, &str)> {
    std::iter::from_fn(move || {
        let token = Some(next_token(&mut rest)).filter(|it| !it.is_empty())?;
        Some(if rest.trim_ascii_start().starts_with(':') {
            (Some(token), next_token(&mut rest))
        } else {
            (None, token)
        })
    })
}

fn needs_comma(before: &str, token: &str) -> bool {
    !before.is_empty() && !before.ends_with(['[', '{']) && !matches!(token, "]" | "}")
}

fn without_nulls(json: &str) -> String {
    let mut out = String::new();
    for (key, token) in tokens(json).filter(|it| !matches!(it, (Some(_), "null"))) {
        out.push_str(if needs_comma(&out, token) { "," } else { "" });
        out.extend(key.into_iter().flat_map(|it| [it, ":"]).chain([token]));
    }
    out
}

fn pretty(json: &str) -> String {
    let (mut out, mut depth) = (String::new(), 0);
    for (key, token) in tokens(json) {
        depth -= usize::from(matches!(token, "]" | "}"));
        out.push_str(if needs_comma(&out, token) { "," } else { "" });
        out.push_str(if out.is_empty() { "" } else { "\n" });
        out.extend(
            std::iter::repeat_n("    ", depth)
                .chain(key.into_iter().flat_map(|it| [it, ": "]))
                .chain([token]),
        );
        depth += usize::from(matches!(token, "[" | "{"));
    }
    out
}
