//! The advice for the errors of `DataFusion` and Arrow, which can be recognized only by their text.

pub(super) const CAST_NUMBER: &str =
    "convert a number to a time first, with to_timestamp or to_timestamp_millis";
pub(super) const CAST_TEXT: &str = "cast the text, as in n::DOUBLE, t::TIMESTAMP or b::BOOLEAN; TRY_CAST gives null for the values that it cannot convert";

const DECLARE_TEXT: &str =
    "declare the column as TEXT; in CSV, format.null_value can name the text that stands for null";
const OTHER_UNIT: &str = "use TIMESTAMP(6) for a time after 2261; for a number that does not count seconds, use to_timestamp_millis, to_timestamp_micros or to_timestamp_nanos";
const LARGER_INTEGERS: &str = "use CAST(… AS DECIMAL(38, 0)) to compute with larger integers";

/// The parts of a message, in lower case, and its hint. The first entry whose parts all occur applies.
const HINTS: [(&[&str], &str); 25] = [
    (
        &["unable to cast to date32"],
        "a value is not a date: use TRY_CAST(… AS DATE), which reads more forms",
    ),
    (&["invalid timezone \","], "cast the text to TIMESTAMP first, which reads more forms"),
    (
        &["found mixed partition values"],
        "move the files that are not in the directory of a partition, or query the path with a pattern",
    ),
    (&[": column `", "cannot cast"], DECLARE_TEXT),
    (&[": column `", "error parsing"], DECLARE_TEXT),
    (
        &["fail to merge schema"],
        "the files differ in the type of a column: declare it in an external table",
    ),
    (
        &["nested identifiers", "outerreferencecolumn"],
        "write the field as a subscript, as in s['name']",
    ),
    (
        &["cannot access field", "type utf8"],
        "in `a.b`, the table `a` has no column `b`, and its column `a` is text; for a JSON field, write a['b']",
    ),
    (&["unnest should be rewritten"], "give the `unnest` an alias, and sort by that name"),
    (&["cannot infer common", "int64", "timestamp"], CAST_NUMBER),
    (&["non-boolean predicate", "utf8"], CAST_TEXT),
    (&["overflow happened"], LARGER_INTEGERS),
    (&["out of range int64"], LARGER_INTEGERS),
    (
        &["using format", "input contains invalid characters"],
        "the format is a strftime pattern, such as '%Y-%m-%d %H:%M:%S'",
    ),
    (&["arithmetic expression", "utf8"], CAST_TEXT),
    (&["utf8view", "boolean"], CAST_TEXT),
    (&["unsupported cast from struct", ") to utf8"], "write to_json(x)::TEXT"),
    (
        &["cannot access field", "type list("],
        "the field is a list in some or all records: select an item first, as in x[1]['name'], or write x ->> 'name'",
    ),
    (
        &["comparison operation list("],
        "a list can be compared only with a list: cast it to TEXT, or compare its items with ANY",
    ),
    (
        &["cannot cast string"],
        "use TRY_CAST, which gives null for the values that it cannot convert",
    ),
    (&["cannot cast timestamp(s) value"], OTHER_UNIT),
    (&["cannot cast timestamp(µs) value"], OTHER_UNIT),
    (
        &["error parsing timestamp from '1", "error parsing date"],
        "if the text is a number, cast it to BIGINT first; a mixed column can be cast to TIMESTAMP",
    ),
    (
        &["overflow converting", "nanosecond"],
        "cast the text to TIMESTAMP(6), which holds all years",
    ),
    (
        &["unnest() can only be applied"],
        "a CSV cell, or a field that has only been null, is text: cast it to a list, as in tags::TEXT[]",
    ),
];

pub(super) fn find(message: &str) -> Option<&'static str> {
    let message = message.to_lowercase();
    HINTS.iter().find(|it| it.0.iter().all(|part| message.contains(part))).map(|it| it.1)
}
