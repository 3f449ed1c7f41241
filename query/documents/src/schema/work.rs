//! Bounds the work of a validation, which references can make exponential in the size of the schema.
//!
//! The validator cannot be interrupted, but it calls the function of a custom `format` whenever it enters a subschema. So every subschema
//! gets such a format. Its function counts the calls, and unwinds to end the validation, because an error would only be collected.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use boon::Format;
use serde_json::{Value, json};

use crate::error::{DocumentError, Result};
use crate::interruption::check_interruption;

const FORMAT: &str = "format";

/// The keywords whose value maps names to something else.
const MAPS: [&str; 8] = [
    "properties",
    "patternProperties",
    "$defs",
    "definitions",
    "dependencies",
    "dependentSchemas",
    "dependentRequired",
    "$vocabulary",
];

/// The format that counts.
pub(super) const STEP: Format = Format {
    name: "pyralog-step",
    func: |_| {
        let (steps, max) = STEPS.get();
        STEPS.set((steps + 1, max));
        if steps >= max {
            let quantity = "the number of steps of the validation";
            resume_unwind(Box::new(DocumentError::Limit { quantity, max }));
        }
        check_interruption().map_err(|error| resume_unwind(Box::new(error)))
    },
};

thread_local! {
    /// The steps of the current validation, and their limit.
    static STEPS: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

/// Gives every subschema the format [`STEP`]. Its own format stays only in the drafts that assert formats, which are those up to 7.
pub(super) fn add_steps(schema: &mut Value, asserts_formats: bool) {
    let members = match schema {
        Value::Array(items) => {
            return items.iter_mut().for_each(|it| add_steps(it, asserts_formats));
        }
        Value::Object(members) => members,
        _ => return,
    };
    let draft = members.get("$schema").and_then(Value::as_str);
    let asserts_formats = draft.map_or(asserts_formats, |it| it.contains("/draft-0"));
    for (keyword, value) in members.iter_mut() {
        match (keyword.as_str(), value) {
            ("const" | "enum", _) => {}
            (keyword, Value::Object(named)) if MAPS.contains(&keyword) => {
                named.values_mut().for_each(|it| add_steps(it, asserts_formats));
            }
            (_, value) => add_steps(value, asserts_formats),
        }
    }
    if members.get(FORMAT).is_none_or(Value::is_string)
        && let Some(own) = members.insert(FORMAT.to_owned(), STEP.name.into())
        && asserts_formats
        && let Value::Array(all) = members.entry("allOf").or_insert(json!([]))
    {
        all.push(json!({FORMAT: own}));
    }
}

/// Runs a validation that may enter `steps_max` subschemas.
pub(super) fn bounded<T>(steps_max: usize, validate: impl FnOnce() -> T) -> Result<T> {
    STEPS.set((0, steps_max));
    catch_unwind(AssertUnwindSafe(validate))
        .map_err(|payload| *payload.downcast().unwrap_or_else(|panic| resume_unwind(panic)))
}
