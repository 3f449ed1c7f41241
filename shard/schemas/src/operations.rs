//! Evaluates schema registry requests against the registry's state, without I/O.

mod settings;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::limits::{
    REGISTRY_BYTES_MAX, SCHEMA_BYTES_MAX, SCHEMA_REFERENCES_MAX, SCHEMA_VERSIONS_MAX,
};
use crate::request::{RegistryError, RegistryRequest};
use crate::schema::{CompatibilityCheck, CompatibilityLevel, Format, ResolvedSchema, Schema};
use crate::state::{Change, Key, Mode, Reference, State, Version, Versions};

/// The result of evaluating a request.
#[derive(Debug)]
pub enum Outcome {
    /// A response that needs no change to the registry.
    Known(Value),
    /// Changes to write, and the response to send afterwards.
    Changed(Vec<Change>, Value),
    /// A compatibility check that must run first, and the action that follows it.
    Compared(CompatibilityCheck, AfterCheck),
}

/// The action to take after a compatibility check.
#[derive(Debug)]
pub enum AfterCheck {
    /// Returns the result of the check to the client.
    Respond,
    /// Writes the change and sends the response, if the check found no problem.
    Change(Change, Value),
}

/// A schema in the JSON format of a request body.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SentSchema {
    schema: String,
    schema_type: Option<Format>,
    references: Option<Vec<Reference>>,
    /// The id to register the schema with. Only allowed in [`Mode::Import`].
    id: Option<u32>,
    version: Option<i64>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// Evaluates a request against `state`.
///
/// # Errors
/// Fails if the request is invalid, or names something that does not exist.
pub fn evaluate_request(state: &State, asked: &RegistryRequest) -> Result<Outcome, RegistryError> {
    let path: Vec<&str> = asked.path.iter().map(String::as_str).collect();
    let document = match (asked.method.as_str(), &*path) {
        ("GET", ["schemas", "types"]) => json!(Format::ALL),
        ("GET", ["schemas", "ids", id, rest @ ..]) => by_id(state, asked, (id, rest))?,
        ("GET", ["subjects"]) => {
            let prefix = asked.options.get("subjectPrefix").map_or("", String::as_str);
            let subjects = state.subjects.iter().filter(|(subject, versions)| {
                subject.starts_with(prefix) && visible_versions(versions, asked).next().is_some()
            });
            page(asked, subjects.map(|(subject, _)| json!(subject)).collect())
        }
        ("POST", ["subjects", subject]) => look_up(state, asked, subject)?,
        ("DELETE", ["subjects", subject]) => return delete_subject(state, asked, subject),
        ("GET", ["subjects", subject, "versions"]) => {
            let versions = visible_versions(versions(state, subject)?, asked);
            let numbers: Vec<_> = versions.map(|(number, _)| json!(number)).collect();
            if numbers.is_empty() {
                return Err(no_subject(subject));
            }
            page(asked, numbers)
        }
        ("POST", ["subjects", subject, "versions"]) => return register(state, asked, subject),
        ("GET", ["subjects", subject, "versions", number, rest @ ..]) => {
            let (number, version) = find(state, asked, (subject, number))?;
            match rest {
                [] => describe_version(state, asked, (subject, number, version))?,
                ["schema"] => json!(text(state, asked, &version.schema)?),
                ["referencedby"] => json!(state.referrers(subject, number)),
                _ => return Err(no_path()),
            }
        }
        ("DELETE", ["subjects", subject, "versions", number]) => {
            return delete_version(state, asked, (subject, number));
        }
        ("POST", ["compatibility", "subjects", subject, "versions", rest @ ..]) => {
            return compare(state, asked, (subject, rest));
        }
        (_, ["config", rest @ ..]) => return settings::configure(state, asked, rest),
        (_, ["mode", rest @ ..]) => return settings::change_mode(state, asked, rest),
        _ => return Err(no_path()),
    };
    Ok(Outcome::Known(document))
}

impl AfterCheck {
    /// Returns the changes to write and the response to send afterwards, given the `problems` that the check found.
    ///
    /// # Errors
    /// Fails if the new schema is invalid, or if the request registers it and it is incompatible.
    pub fn apply_check_result(
        self,
        asked: &RegistryRequest,
        problems: Result<Vec<String>, String>,
    ) -> Result<(Vec<Change>, Value), RegistryError> {
        let problems = problems.map_err(invalid)?;
        match self {
            Self::Respond if asked.is_option_set("verbose") => {
                let document =
                    json!({ "is_compatible": problems.is_empty(), "messages": problems });
                Ok((Vec::new(), document))
            }
            Self::Respond => Ok((Vec::new(), json!({ "is_compatible": problems.is_empty() }))),
            Self::Change(change, document) if problems.is_empty() => Ok((vec![change], document)),
            Self::Change(..) => {
                let text = format!(
                    "the schema is incompatible with an earlier one: {}",
                    problems.join("; ")
                );
                Err(RegistryError::new(409, 409, text))
            }
        }
    }
}

/// Handles `/schemas/ids/{id}` and its subpaths.
fn by_id(
    state: &State,
    asked: &RegistryRequest,
    (id, rest): (&str, &[&str]),
) -> Result<Value, RegistryError> {
    let known = id.parse().ok().and_then(|id| state.schemas.get(&id));
    let schema = &known.ok_or_else(|| missing(40403, format!("no schema has id {id}")))?.schema;
    let versions = || {
        let subjects = state.subjects.iter();
        subjects.flat_map(|(subject, versions)| {
            let same = visible_versions(versions, asked)
                .filter(|(_, version)| version.schema.id == schema.id);
            same.map(move |(number, _)| (subject, number))
        })
    };
    Ok(match rest {
        [] => Value::Object(schema_fields(state, asked, schema)?),
        ["schema"] => json!(text(state, asked, schema)?),
        ["subjects"] => {
            let mut subjects: Vec<_> = versions().map(|(subject, _)| json!(subject)).collect();
            subjects.dedup();
            page(asked, subjects)
        }
        ["versions"] => {
            let pairs = versions()
                .map(|(subject, number)| json!({ "subject": subject, "version": number }));
            page(asked, pairs.collect())
        }
        _ => return Err(no_path()),
    })
}

/// Handles `POST /subjects/{subject}`, which looks up a schema in the subject.
fn look_up(state: &State, asked: &RegistryRequest, subject: &str) -> Result<Value, RegistryError> {
    let (schema, _) = read_schema(&asked.body)?;
    let versions = versions(state, subject)?;
    if visible_versions(versions, asked).next().is_none() {
        return Err(no_subject(subject));
    }
    let found =
        visible_versions(versions, asked).filter(|(_, it)| it.schema.identity == schema.identity);
    let (number, version) = found
        .last()
        .ok_or_else(|| missing(40403, format!("subject {subject:?} does not have this schema")))?;
    describe_version(state, asked, (subject, number, version))
}

/// Handles `POST /subjects/{subject}/versions`, which registers a schema.
fn register(
    state: &State,
    asked: &RegistryRequest,
    subject: &str,
) -> Result<Outcome, RegistryError> {
    let (schema, sent) = read_schema(&asked.body)?;
    let versions = state.subjects.get(subject);
    let current = || versions.into_iter().flatten().filter(|(_, it)| !it.is_deleted);
    let same = current().find(|(_, it)| it.schema.identity == schema.identity);
    if let Some((_, version)) = same.filter(|(_, it)| sent.id.is_none_or(|id| id == it.schema.id)) {
        return Ok(Outcome::Known(json!({ "id": version.schema.id })));
    }
    let mode = may_change(state, subject)?;
    let known = state.id_of(&schema);
    let last = versions.and_then(|versions| versions.keys().next_back());
    let (id, number) = match (mode, sent.id) {
        (Mode::Import, Some(id)) => {
            let others = state.schemas.get(&id);
            if id == 0 || others.is_some_and(|it| it.schema.identity != schema.identity) {
                let text = format!("id {id} belongs to another schema");
                return Err(RegistryError::unprocessable(42207, text));
            }
            let number = sent.version.and_then(|version| u32::try_from(version).ok());
            (id, number.filter(|number| *number > 0))
        }
        (_, Some(_)) => {
            let text =
                format!("a schema id can be specified only while the mode of {subject} is IMPORT");
            return Err(RegistryError::unprocessable(42205, text));
        }
        (_, None) => (known.unwrap_or(state.highest_id + 1), None),
    };
    let number = number.unwrap_or(last.map_or(1, |last| last + 1));
    check_capacity(state, &schema, versions.map_or(0, Versions::len))?;
    let schema = Arc::new(Schema { id, ..schema });
    let level = if mode == Mode::Import { CompatibilityLevel::None } else { state.level(subject) };
    let others = current().rev().take(level.versions_to_check()).map(|(number, version)| {
        resolve_references(state, &version.schema).map(|others| (*number, others))
    });
    let others = others.collect::<Result<_, _>>()?;
    let check = CompatibilityCheck { new: resolve_references(state, &schema)?, others, level };
    let change = Change::version(subject, number, &Version { schema, is_deleted: false });
    Ok(Outcome::Compared(check, AfterCheck::Change(change, json!({ "id": id }))))
}

/// Handles `POST /compatibility/subjects/{subject}/versions`, with or without a version number.
fn compare(
    state: &State,
    asked: &RegistryRequest,
    (subject, rest): (&str, &[&str]),
) -> Result<Outcome, RegistryError> {
    let (schema, _) = read_schema(&asked.body)?;
    let level = state.level(subject);
    let others: Vec<_> = match rest {
        [number] => vec![find(state, asked, (subject, number))?],
        [] => {
            let versions = state.subjects.get(subject).into_iter().flatten().rev();
            let current = versions.filter(|(_, it)| !it.is_deleted).take(level.versions_to_check());
            current.map(|(number, version)| (*number, version)).collect()
        }
        _ => return Err(no_path()),
    };
    let others = others.into_iter().map(|(number, version)| {
        resolve_references(state, &version.schema).map(|others| (number, others))
    });
    let others = others.collect::<Result<_, _>>()?;
    let new = resolve_references(state, &Arc::new(schema))?;
    Ok(Outcome::Compared(CompatibilityCheck { new, others, level }, AfterCheck::Respond))
}

/// Soft-deletes all versions of a subject. With `permanent=true`, permanently deletes a subject that is already
/// soft-deleted.
fn delete_subject(
    state: &State,
    asked: &RegistryRequest,
    subject: &str,
) -> Result<Outcome, RegistryError> {
    may_change(state, subject)?;
    let versions = versions(state, subject)?;
    let current: Vec<_> = versions.iter().filter(|(_, it)| !it.is_deleted).collect();
    if asked.is_option_set("permanent") {
        if !current.is_empty() {
            let text = format!(
                "subject {subject:?} must be soft-deleted before it can be deleted with \
                 permanent=true"
            );
            return Err(missing(40405, text));
        }
        let mut changes: Vec<_> =
            versions.keys().map(|number| Change::forget(subject, *number)).collect();
        changes.push(Change::highest_id(state.highest_id));
        return Ok(Outcome::Changed(changes, json!(versions.keys().collect::<Vec<_>>())));
    }
    let Some((last, _)) = current.last() else {
        let text = format!(
            "subject {subject:?} is already soft-deleted: use permanent=true to delete it \
             permanently"
        );
        return Err(missing(40404, text));
    };
    for (number, _) in &current {
        check_unreferenced(state, subject, **number)?;
    }
    let mut changes = vec![Change::delete(subject, **last)];
    let own = Some(subject.to_owned());
    if state.levels.contains_key(&own) {
        changes.push(Change { key: Key::Config { subject: own.clone(), magic: 0 }, value: None });
    }
    if state.modes.contains_key(&own) {
        changes.push(Change { key: Key::Mode { subject: own, magic: 0 }, value: None });
    }
    let numbers: Vec<_> = current.iter().map(|(number, _)| number).collect();
    Ok(Outcome::Changed(changes, json!(numbers)))
}

fn delete_version(
    state: &State,
    asked: &RegistryRequest,
    (subject, number): (&str, &str),
) -> Result<Outcome, RegistryError> {
    may_change(state, subject)?;
    let (number, version) = match number.parse() {
        // A lookup by number must also find soft-deleted versions.
        Ok(number) => {
            let version = versions(state, subject)?.get(&number);
            (number, version.ok_or_else(|| no_version(subject, number))?)
        }
        Err(_) => find(state, asked, (subject, number))?,
    };
    let changes = match (asked.is_option_set("permanent"), version.is_deleted) {
        (true, true) => {
            vec![Change::forget(subject, number), Change::highest_id(state.highest_id)]
        }
        (true, false) => {
            let text = format!(
                "version {number} of {subject:?} must be soft-deleted before it can be deleted \
                 with permanent=true"
            );
            return Err(missing(40407, text));
        }
        (false, true) => {
            let text = format!(
                "version {number} of {subject:?} is already soft-deleted: use permanent=true to \
                 delete it permanently"
            );
            return Err(missing(40406, text));
        }
        (false, false) => {
            check_unreferenced(state, subject, number)?;
            let schema = Arc::clone(&version.schema);
            vec![Change::version(subject, number, &Version { schema, is_deleted: true })]
        }
    };
    Ok(Outcome::Changed(changes, json!(number)))
}

fn read_schema(body: &Value) -> Result<(Schema, SentSchema), RegistryError> {
    let mut sent: SentSchema =
        serde_json::from_value(body.clone()).map_err(|error| invalid(error.to_string()))?;
    if let Some((field, _)) = sent.others.iter().find(|(_, value)| !value.is_null()) {
        return Err(invalid(format!("the field {field} is not supported: omit it")));
    }
    let len = sent.schema.len();
    if len > SCHEMA_BYTES_MAX {
        return Err(invalid(format!(
            "its size is {len} bytes, but the limit is {SCHEMA_BYTES_MAX}"
        )));
    }
    let (text, references) = (std::mem::take(&mut sent.schema), sent.references.take());
    let format = sent.schema_type.unwrap_or_default();
    Ok((Schema::new(format, text, references.unwrap_or_default()), sent))
}

/// Collects a schema and all the schemas that it references, directly or indirectly.
pub(crate) fn resolve_references(
    state: &State,
    schema: &Arc<Schema>,
) -> Result<ResolvedSchema, RegistryError> {
    let mut parts: Vec<(String, Arc<Schema>)> = Vec::new();
    // A stack of the schemas that remain to be added. An entry's flag is set once the schemas that it references have
    // been pushed above it. Each schema is therefore added after the schemas that it references.
    let mut open = vec![(String::new(), Arc::clone(schema), false)];
    while let Some((name, schema, is_ready)) = open.pop() {
        if !is_ready && parts.iter().any(|(known, _)| *known == name) {
            continue;
        }
        if is_ready {
            parts.push((name, schema));
            continue;
        }
        open.push((name, Arc::clone(&schema), true));
        for Reference { name, subject, version } in schema.references.iter().rev() {
            let found = state.subjects.get(subject).and_then(|versions| versions.get(version));
            let found = found.ok_or_else(|| {
                invalid(format!(
                    "it refers to version {version} of {subject:?}, which does not exist"
                ))
            })?;
            open.push((name.clone(), Arc::clone(&found.schema), false));
        }
        if open.len() + parts.len() > SCHEMA_REFERENCES_MAX {
            return Err(invalid(format!("it refers to more than {SCHEMA_REFERENCES_MAX} schemas")));
        }
    }
    Ok(ResolvedSchema(parts))
}

/// Filters `versions` by the query parameters. Returns live versions by default, all versions with `deleted`, and only
/// soft-deleted versions with `deletedOnly`.
fn visible_versions<'s>(
    versions: &'s Versions,
    asked: &RegistryRequest,
) -> impl Iterator<Item = (u32, &'s Version)> + use<'s> {
    let only_deleted = asked.is_option_set("deletedOnly");
    let all = asked.is_option_set("deleted");
    let versions = versions.iter().map(|(number, version)| (*number, version));
    versions.filter(
        move |(_, version)| {
            if only_deleted { version.is_deleted } else { all || !version.is_deleted }
        },
    )
}

fn versions<'s>(state: &'s State, subject: &str) -> Result<&'s Versions, RegistryError> {
    state.subjects.get(subject).ok_or_else(|| no_subject(subject))
}

/// Looks up a version by its number, or the latest version for `latest` and `-1`.
fn find<'s>(
    state: &'s State,
    asked: &RegistryRequest,
    (subject, number): (&str, &str),
) -> Result<(u32, &'s Version), RegistryError> {
    let versions = versions(state, subject)?;
    if matches!(number, "latest" | "-1") {
        return visible_versions(versions, asked).last().ok_or_else(|| no_subject(subject));
    }
    let wanted = u32::from_str(number).ok().filter(|number| *number > 0).ok_or_else(|| {
        let text =
            format!("{number:?} is not a valid version: expected a positive integer or latest");
        RegistryError::unprocessable(42202, text)
    })?;
    let found = visible_versions(versions, asked).find(|(number, _)| *number == wanted);
    found.ok_or_else(|| no_version(subject, wanted))
}

/// Applies the query parameters `offset` and `limit` to `list`.
fn page(asked: &RegistryRequest, list: Vec<Value>) -> Value {
    let number = |name: &str| asked.options.get(name).and_then(|value| value.parse().ok());
    let limit = number("limit").unwrap_or(usize::MAX);
    list.into_iter().skip(number("offset").unwrap_or(0)).take(limit).collect()
}

/// Returns the text of a schema in the requested `format`.
fn text(
    state: &State,
    asked: &RegistryRequest,
    schema: &Arc<Schema>,
) -> Result<String, RegistryError> {
    match asked.options.get("format").map(String::as_str) {
        Some("serialized") if schema.format == Format::Protobuf => {
            resolve_references(state, schema)?.serialized().map_err(invalid)
        }
        _ => Ok(schema.text.clone()),
    }
}

/// Returns the JSON fields of a schema, in the format in which clients send it.
fn schema_fields(
    state: &State,
    asked: &RegistryRequest,
    schema: &Arc<Schema>,
) -> Result<Map<String, Value>, RegistryError> {
    let mut fields = Map::new();
    fields.insert("schema".to_owned(), json!(text(state, asked, schema)?));
    // The `schemaType` field is omitted for Avro, because clients that predate the other formats do not know the field.
    if !schema.format.is_avro() {
        fields.insert("schemaType".to_owned(), json!(schema.format));
    }
    if !schema.references.is_empty() {
        fields.insert("references".to_owned(), json!(schema.references));
    }
    Ok(fields)
}

fn describe_version(
    state: &State,
    asked: &RegistryRequest,
    (subject, number, version): (&str, u32, &Version),
) -> Result<Value, RegistryError> {
    let mut fields = schema_fields(state, asked, &version.schema)?;
    fields.insert("subject".to_owned(), json!(subject));
    fields.insert("version".to_owned(), json!(number));
    fields.insert("id".to_owned(), json!(version.schema.id));
    Ok(Value::Object(fields))
}

fn may_change(state: &State, subject: &str) -> Result<Mode, RegistryError> {
    match state.mode(subject) {
        Mode::ReadOnly => {
            let text = format!("subject {subject:?} is read-only: set its mode to READWRITE");
            Err(RegistryError::unprocessable(42205, text))
        }
        mode => Ok(mode),
    }
}

fn check_unreferenced(state: &State, subject: &str, version: u32) -> Result<(), RegistryError> {
    match state.referrers(subject, version).first() {
        Some(id) => {
            let text =
                format!("the schema with id {id} refers to version {version} of {subject:?}");
            Err(RegistryError::unprocessable(42206, text))
        }
        None => Ok(()),
    }
}

fn check_capacity(state: &State, schema: &Schema, versions: usize) -> Result<(), RegistryError> {
    let text = if versions >= SCHEMA_VERSIONS_MAX {
        format!(
            "the subject has reached the limit of {versions} versions: permanently delete some \
             versions"
        )
    } else if state.bytes + schema.memory_bytes() > REGISTRY_BYTES_MAX {
        let bytes = state.bytes;
        format!("the registry is full ({bytes} bytes): permanently delete some subjects")
    } else {
        return Ok(());
    };
    Err(RegistryError::new(507, 507, text))
}

fn invalid(why: impl fmt::Display) -> RegistryError {
    RegistryError::unprocessable(42201, format!("the schema is invalid: {why}"))
}

fn missing(code: u32, message: impl Into<String>) -> RegistryError {
    RegistryError::new(404, code, message)
}

fn no_subject(subject: &str) -> RegistryError {
    missing(40401, format!("there is no subject {subject:?}"))
}

fn no_version(subject: &str, version: u32) -> RegistryError {
    missing(40402, format!("subject {subject:?} has no version {version}"))
}

fn no_path() -> RegistryError {
    missing(404, "the registry has no such path: see docs/clients/kafka.md")
}
