//! The functions of `docs/models/documents.md`: `JSONPath`, JSON Patch, JSON Schema and `XPath`.

use pyralog_documents::limits::STACK_BYTES;
use pyralog_documents::{DocumentError, FUNCTIONS, Function, Output};
use pyralog_values::{Datum, Error, Result, Type, check_interrupt};

use super::{Arguments, Functions};

pub(super) fn declare(all: &mut Functions) {
    pyralog_documents::interrupt_with(|| check_interrupt().is_err());
    for function in FUNCTIONS {
        let Function { name, result, .. } = function;
        let lists = if name.starts_with("xpath") {
            &["any, any", "any, any, any"][..]
        } else {
            &["any, any"]
        };
        for parameters in lists {
            all.batch(&format!("{name}({parameters}) {result}"), move |call, arguments, rows| {
                stacker::grow(STACK_BYTES, || {
                    call.map_rows(arguments, rows, &|it| evaluate(function, it))
                })
            })
            .partial();
        }
    }
}

/// Converts an error of a document. An interruption becomes the error that has caused it.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(super) fn rejected(error: DocumentError) -> Error {
    let code = match error {
        DocumentError::Interrupted if let Err(cause) = check_interrupt() => return cause,
        DocumentError::Invalid { input: "operand", .. } => "22023",
        DocumentError::Invalid { .. } => "22P02",
        _ => "54000",
    };
    Error::new(code, error.to_string())
}

fn evaluate(function: Function, arguments: &Arguments<'_>) -> Result<Datum<'static>> {
    if arguments.iter().any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    check_interrupt()?;
    let text = |(at, own): (usize, &Type)| match own {
        Type::Mixed => pyralog_values::mixed::text(arguments.text(at)).into(),
        Type::Array(_) if at == 2 => namespaces(&arguments[at]).into(),
        _ => super::json::document(arguments, at),
    };
    let texts: Vec<std::borrow::Cow<'_, str>> =
        arguments.call.types.iter().enumerate().map(text).collect();
    let texts: Vec<&str> = texts.iter().map(AsRef::as_ref).collect();
    let named = |error| {
        let is_interrupted = error == DocumentError::Interrupted;
        let error = rejected(error);
        if is_interrupted {
            error
        } else {
            Error::new(error.code, format!("{}: {error}", function.name))
        }
    };
    let program = texts[function.program];
    let compiled = arguments.compiled(program, || (function.compile)(program).map_err(named))?;
    Ok(match compiled(&texts).map_err(named)? {
        Output::Text(text) => text.into(),
        Output::Boolean(value) => value.into(),
        Output::List(items) => items.into_iter().collect(),
    })
}

/// Converts `PostgreSQL`'s pairs of a prefix and a URI to a JSON object. Any other array gives null, which is invalid.
fn namespaces(pairs: &Datum<'_>) -> String {
    let member = |pair: &Datum<'_>| match pair {
        Datum::List(pair) if let [Datum::Text(prefix), Datum::Text(uri)] = &pair[..] => {
            Some((prefix.to_string(), uri.to_string()))
        }
        _ => None,
    };
    pairs
        .list()
        .iter()
        .map(member)
        .collect::<Option<serde_json::Value>>()
        .unwrap_or_default()
        .to_string()
}
