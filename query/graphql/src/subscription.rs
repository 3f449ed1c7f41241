//! Turns the records of a log or a change feed into the responses of a subscription.
//!
//! A record is decoded once for all subscriptions, and no statement runs for it. Events therefore have no relations, and filters
//! only test for equality.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use apollo_compiler::Name;
use chrono::{DateTime, SecondsFormat};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::cursor;
use crate::input::Input;
use crate::request::{Operation, Selection};
use crate::response::{Error, Response, Result, Writer};
use crate::scalar::Scalar;
use crate::schema::{Action, Root, Schema};
use crate::statement::Parameter;

/// The JSON text of each column, by its name in SQL.
type Row = BTreeMap<String, Box<RawValue>>;

/// A validated subscription.
pub struct Subscription {
    /// The position of the first event.
    pub start: Start,
    name: Name,
    key: Name,
    root: Root,
    members: Vec<(Name, Member)>,
    /// The operations in lower case, or `None` for all.
    operations: Option<Vec<String>>,
    /// Some columns, each with the JSON texts of which it must have one.
    filter: Vec<(String, BTreeSet<String>)>,
    /// The columns that are selected or filtered.
    columns: Vec<String>,
}

/// The position at which a subscription starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// The oldest record.
    Earliest,
    /// The next record that is appended.
    Latest,
    /// The position of a cursor.
    At(Position),
}

/// A position in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// An identifier that no other log has had, even one with the same name.
    pub log: String,
    /// The next offset of each partition.
    pub next: Vec<u64>,
}

/// A record that subscriptions share.
#[derive(Debug)]
pub struct Event {
    /// The offset.
    pub offset: u64,
    partition: u32,
    time_us: i64,
    /// The key and the value.
    content: [Option<String>; 2],
    record: OnceLock<Row>,
    change: OnceLock<Option<Change>>,
}

/// The value of a record in a change feed.
#[derive(Debug, Deserialize)]
struct Change {
    op: String,
    table: String,
    before: Option<Row>,
    after: Option<Row>,
}

/// A field of an event or of one of its rows.
enum Member {
    Constant(String),
    Cursor,
    Operation,
    Before(Vec<(Name, Member)>),
    /// The row after a change, or the record of a log.
    After(Vec<(Name, Member)>),
    Column(String, Scalar),
}

impl Operation<'_> {
    /// Returns the subscription that this operation is.
    ///
    /// # Errors
    /// Fails if it is not a subscription, or if an argument is invalid.
    pub fn subscription(&self) -> Result<Subscription> {
        let [field] = &self.fields[..] else {
            return Err(Error::input("a subscription has one field"));
        };
        let (root, arguments) = (self.schema.root(&field.name)?, &field.arguments);
        let entity = &self.schema.entities[root.entity];
        let start = match (arguments.text("after"), arguments.text("from")) {
            (Some(text), _) => {
                cursor::decode(text).map(|(log, next)| Start::At(Position { log, next }))?
            }
            (None, Some("EARLIEST")) => Start::Earliest,
            (None, _) => Start::Latest,
        };
        let operations = arguments.get("op").map(|list| {
            list.items().iter().map(|it| it.to_string().trim_matches('"').to_lowercase()).collect()
        });
        let mut filter = Vec::new();
        for (name, values) in arguments.get("where").map_or(&[][..], Input::members) {
            let column = entity.column(name)?;
            let values =
                if *values == Input::Null { std::slice::from_ref(values) } else { values.items() };
            let texts = values.iter().map(|it| json_text(column.scalar, it));
            filter.push((column.name.clone(), texts.collect::<Result<_>>()?));
        }
        let members = members(&field.fields, |it| {
            let column = |it: &Selection| {
                entity.column(&it.name).map(|it| Member::Column(it.name.clone(), it.scalar))
            };
            Ok(match &*it.name {
                "cursor" => Member::Cursor,
                "op" => Member::Operation,
                "before" => Member::Before(members(&it.fields, column)?),
                _ => Member::After(members(&it.fields, column)?),
            })
        })?;
        let (name, key) = (field.name.clone(), field.key.clone());
        let columns = filter.iter().map(|it| it.0.clone()).chain(column_names(&members)).collect();
        Ok(Subscription {
            start,
            name,
            key,
            root: root.clone(),
            members,
            operations,
            filter,
            columns,
        })
    }
}

impl Subscription {
    /// Returns the name of the log that has the events.
    #[must_use]
    pub fn log(&self) -> &str {
        if let Action::Changes(log) = &self.root.action { log } else { &self.root.source }
    }

    /// Returns a function that tests whether a later schema still has the field and the columns of this subscription.
    pub fn availability(&self) -> impl Fn(&Schema) -> bool + Send + Sync + use<> {
        let (name, Root { source, action, .. }) = (self.name.clone(), self.root.clone());
        let columns = self.columns.clone();
        move |schema| {
            schema.root(&name).is_ok_and(|root| {
                let known = &schema.entities[root.entity].table.columns;
                (&root.source, &root.action) == (&source, &action)
                    && columns.iter().all(|name| known.iter().any(|it| it.name == *name))
            })
        }
    }

    /// Returns whether a changed row lacks a column of this subscription. The change then precedes the creation of that
    /// column, or follows its renaming or removal.
    #[must_use]
    pub fn misses_column(&self, event: &Event) -> bool {
        let change = (self.root.action != Action::Records).then(|| event.change()).flatten();
        let change = change.filter(|it| it.table == self.root.source);
        let row = change.and_then(|it| it.after.as_ref().or(it.before.as_ref()));
        row.is_some_and(|row| self.columns.iter().any(|name| !row.contains_key(name)))
    }

    /// Returns the response for an event, unless the filter excludes it. `position` is the position after the event.
    #[must_use]
    pub fn respond(&self, event: &Event, position: &Position) -> Option<Response> {
        let (operation, before, after) = if self.root.action == Action::Records {
            ("insert", None, Some(event.record()))
        } else {
            // Several tables can share a feed.
            let change = event.change().filter(|it| it.table == self.root.source)?;
            (&*change.op, change.before.as_ref(), change.after.as_ref())
        };
        if operation == "end" {
            let text = "the change feed was dropped here, so later changes may be missing: read the table again";
            return Some(Response::failed(Error::new("FeedInterrupted", text)));
        }
        let matches = |row: &Row| {
            self.filter
                .iter()
                .all(|(name, texts)| row.get(name).is_some_and(|it| texts.contains(it.get())))
        };
        let is_wanted =
            self.operations.as_ref().is_none_or(|all| all.iter().any(|it| it == operation));
        if !is_wanted || operation != "truncate" && !before.into_iter().chain(after).any(matches) {
            return None;
        }
        let mut out = Writer::default();
        let written = out.object([(self.key.as_str(), ())].into_iter(), |out, ()| {
            out.object(keyed(&self.members), |out, member| match member {
                Member::Cursor => {
                    let json = serde_json::json!([position.log, position.next]).to_string();
                    out.raw(cursor::encode(json.as_bytes()).as_bytes())
                }
                Member::Operation => {
                    out.raw(format!("\"{}\"", operation.to_uppercase()).as_bytes())
                }
                Member::Before(members) => write_row(members, before, out),
                Member::After(members) => write_row(members, after, out),
                Member::Constant(json) | Member::Column(json, _) => out.raw(json.as_bytes()),
            })
        });
        Some(written.map_or_else(Response::failed, |()| out.finish()))
    }
}

impl Event {
    /// Creates the event for a record with this key and value. One that is not UTF-8 counts as null.
    #[must_use]
    pub fn new(partition: u32, offset: u64, time_us: i64, content: [Option<&[u8]>; 2]) -> Self {
        let content = content.map(|it| str::from_utf8(it?).ok().map(str::to_owned));
        Self {
            offset,
            partition,
            time_us,
            content,
            record: OnceLock::new(),
            change: OnceLock::new(),
        }
    }

    /// Returns the approximate size in memory, before the event is decoded.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.content.iter().flatten().map(String::len).sum::<usize>()
    }

    /// Returns the change that the record describes. Other producers may have appended records that describe none.
    fn change(&self) -> Option<&Change> {
        let decode = || {
            let change: Change = serde_json::from_str(self.content[1].as_ref()?).ok()?;
            matches!(&*change.op, "insert" | "update" | "delete" | "truncate" | "end")
                .then_some(change)
        };
        self.change.get_or_init(decode).as_ref()
    }

    fn record(&self) -> &Row {
        self.record.get_or_init(|| {
            let [key, value] = self.content.each_ref().map(Option::as_deref);
            let time = DateTime::from_timestamp_micros(self.time_us);
            let columns: [(_, Value); 5] = [
                ("partition", self.partition.into()),
                ("offset", self.offset.into()),
                ("time", time.map(|it| it.to_rfc3339_opts(SecondsFormat::AutoSi, true)).into()),
                ("key", key.into()),
                ("value", value.into()),
            ];
            let columns = columns.map(|(name, it)| (name, to_raw_value(&it).ok()));
            let json = ("json", value.and_then(|it| serde_json::from_str(it).ok()));
            columns
                .into_iter()
                .chain([json])
                .filter_map(|(name, it)| Some((name.to_owned(), it?)))
                .collect()
        })
    }
}

fn members(
    fields: &[Selection],
    plan: impl Fn(&Selection) -> Result<Member>,
) -> Result<Vec<(Name, Member)>> {
    let member = |it: &Selection| {
        it.constant.clone().map_or_else(|| plan(it), |json| Ok(Member::Constant(json)))
    };
    fields.iter().map(|field| Ok((field.key.clone(), member(field)?))).collect()
}

fn column_names(members: &[(Name, Member)]) -> Vec<String> {
    let names = members.iter().flat_map(|(_, member)| match member {
        Member::Before(inner) | Member::After(inner) => column_names(inner),
        Member::Column(name, _) => vec![name.clone()],
        _ => Vec::new(),
    });
    names.collect()
}

fn keyed(members: &[(Name, Member)]) -> impl Iterator<Item = (&str, &Member)> {
    members.iter().map(|(key, member)| (key.as_str(), member))
}

fn write_row<'a>(
    members: &'a [(Name, Member)],
    row: Option<&Row>,
    out: &mut Writer<'a>,
) -> Result<()> {
    let Some(row) = row else { return out.raw(b"null") };
    out.object(keyed(members), |out, member| match member {
        Member::Column(name, scalar) => {
            out.scalar(*scalar, row.get(name).map_or("null", |it| it.get()).as_bytes())
        }
        Member::Constant(json) => out.raw(json.as_bytes()),
        _ => out.raw(b"null"),
    })
}

/// Returns the text that a value has in an event.
fn json_text(scalar: Scalar, input: &Input) -> Result<String> {
    let value: Value = match scalar.parameter(input)? {
        Parameter::Null => {
            return Err(Error::input("the filter of a subscription cannot have null"));
        }
        Parameter::Boolean(value) => value.into(),
        Parameter::Integer(value) => value.into(),
        Parameter::Text(text) if scalar != Scalar::Uuid => text.into(),
        Parameter::Text(text) if text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) => {
            text.to_lowercase().into()
        }
        Parameter::Text(_) => {
            return Err(Error::input("a UUID must have groups of 8, 4, 4, 4 and 12 digits"));
        }
    };
    Ok(value.to_string())
}
