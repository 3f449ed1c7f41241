//! Quotes and reads identifiers as `PostgreSQL` does.

/// The keywords that need quotes as the name of a column, a function or a type.
const KEYWORDS: &str = "all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean both case cast char
    character check coalesce collate collation column concurrently constraint create cross current_catalog current_date
    current_role current_schema current_time current_timestamp current_user dec decimal default deferrable desc distinct do
    else end except exists extract false fetch float for foreign freeze from full grant greatest group grouping having
    ilike in initially inner inout int integer intersect interval into is isnull join lateral leading least left like limit
    localtime localtimestamp national natural nchar none normalize not notnull null nullif numeric offset on only or order
    out outer overlaps overlay placing position precision primary real references returning right row select session_user
    setof similar smallint some substring symmetric table tablesample then time timestamp to trailing treat trim true union
    unique user using values varchar variadic verbose when where window with xmlattributes xmlconcat xmlelement xmlexists
    xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable";

/// Returns a name as SQL, with quotes only if it needs them.
pub(super) fn quote(name: &str) -> String {
    let is_plain = name.starts_with(|it: char| !it.is_ascii_digit())
        && name.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '_'))
        && !KEYWORDS.split_whitespace().any(|it| it == name);
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

/// Converts the parts of a name that have no quotes to lower case.
pub(super) fn folded(name: &str) -> String {
    let parts = name.split('"').enumerate();
    let parts =
        parts.map(|(at, it)| if at % 2 == 0 { it.to_ascii_lowercase() } else { it.to_owned() });
    parts.collect::<Vec<_>>().join("\"")
}

/// Splits SQL text such as `public."Orders"` into a schema and a name.
pub(super) fn split_name(text: &str) -> (&str, String) {
    let is_schema = |it: &str| matches!(it, super::SCHEMA | "pg_catalog" | "information_schema");
    let qualified = text.split_once('.').map(|(schema, name)| (schema.trim_matches('"'), name));
    let (schema, name) = qualified.filter(|it| is_schema(it.0)).unwrap_or((super::SCHEMA, text));
    let quoted = name.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    (schema, quoted.map_or_else(|| name.to_lowercase(), |it| it.replace("\"\"", "\"")))
}
