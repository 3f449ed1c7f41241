//! Values as JSON: in stored properties, in parameters and in results.
//!
//! JSON has no temporal values and no NaN or infinity. A result shows them as strings. Stored properties must keep their types,
//! so they use an object with one member, such as `{"$date": "2026-03-01"}` or `{"$float": "NaN"}`.

use serde_json::{Map, Number, Value as Json, json};

use super::{Name, Properties, Value, to_float, truncate};
use crate::error::{Error, Result};
use crate::reader::{GraphReader, all_readable};
use crate::store::Node;

/// The members that mark a temporal value. Without the `$`, each is the name of its constructor.
const TEMPORAL_TAGS: [&str; 6] =
    ["$date", "$time", "$localtime", "$datetime", "$localdatetime", "$duration"];
const FLOAT_TAG: &str = "$float";

impl Value {
    /// Parses JSON.
    ///
    /// # Errors
    /// Fails if the text is not JSON, or if the value exceeds a limit.
    pub fn from_json(text: &str) -> Result<Self> {
        Self::convert(parse(text)?)
    }

    fn convert(json: Json) -> Result<Self> {
        Ok(match json {
            Json::Null => Self::Null,
            Json::Bool(value) => value.into(),
            Json::Number(number) => number.as_i64().map_or(number.as_f64().into(), Self::Integer),
            Json::String(text) => text.into(),
            Json::Array(items) => Self::try_list(items.into_iter().map(Self::convert))?,
            Json::Object(members) => match Self::tagged(&members) {
                Some(value) => value?,
                None => Self::try_map(entries(members))?,
            },
        })
    }

    fn tagged(members: &Map<String, Json>) -> Option<Result<Self>> {
        let (tag, text) = members.iter().next().filter(|_| members.len() == 1)?;
        let text = text.as_str()?;
        if tag == FLOAT_TAG {
            return Some(text.parse().map(Self::Float).map_err(Error::argument));
        }
        TEMPORAL_TAGS.contains(&&**tag).then(|| Self::temporal(&tag[1..], text))
    }

    /// Parses stored properties. A member that is null is not a property.
    ///
    /// # Errors
    /// Fails if the text is not a JSON object.
    pub fn parse_properties(text: &str) -> Result<Properties> {
        let Json::Object(members) = parse(text)? else {
            return Err(Error::argument("properties must be a JSON object"));
        };
        entries(members).filter(|it| !matches!(it, Ok((_, Self::Null)))).collect()
    }

    /// Returns properties as the JSON that [`Self::parse_properties`] reads.
    #[must_use]
    pub fn format_properties(properties: &Properties) -> String {
        stored_object(properties).to_string()
    }

    fn stored(&self) -> Json {
        match self {
            Self::Float(number) if !number.is_finite() => json!({ FLOAT_TAG: self.to_text() }),
            Self::Temporal(value) => {
                json!({ format!("${}", value.0.type_name().to_lowercase()): self.to_text() })
            }
            Self::List(items) => items.iter().map(Self::stored).collect(),
            Self::Map(entries) => stored_object(entries),
            _ => self.scalar(),
        }
    }

    fn scalar(&self) -> Json {
        match self {
            Self::Boolean(value) => (*value).into(),
            Self::Integer(number) => (*number).into(),
            Self::Float(number) if let Some(number) = Number::from_f64(*number) => number.into(),
            _ => self.to_text().into(),
        }
    }

    /// Returns a text that is the same for equal property values, such as 1 and 1.0. An index on a property stores it.
    #[must_use]
    pub fn index_key(&self) -> String {
        match self {
            Self::Float(number)
                if let Some(integer) = truncate(*number)
                    && to_float(integer)
                        .partial_cmp(number)
                        .is_some_and(std::cmp::Ordering::is_eq) =>
            {
                integer.to_string()
            }
            Self::List(items) => {
                format!("[{}]", items.iter().map(Self::index_key).collect::<Vec<_>>().join(","))
            }
            Self::Map(entries) => {
                let entries = entries
                    .iter()
                    .map(|(key, value)| format!("{}:{}", Json::from(&**key), value.index_key()));
                format!("{{{}}}", entries.collect::<Vec<_>>().join(","))
            }
            _ => self.stored().to_string(),
        }
    }
}

impl Node {
    /// Parses stored labels.
    ///
    /// # Errors
    /// Fails if the text is not a JSON array of strings.
    pub fn parse_labels(text: &str) -> Result<Vec<Name>> {
        let labels: Vec<String> = serde_json::from_str(text)
            .map_err(|_| Error::argument("labels must be a JSON array of strings"))?;
        let mut node = Self::default();
        node.add_labels(labels.into_iter().map(Name::from));
        Ok(node.labels)
    }

    /// Returns the labels as the JSON that [`Self::parse_labels`] reads.
    #[must_use]
    pub fn format_labels(&self) -> String {
        self.labels.iter().map(|it| &**it).collect::<Json>().to_string()
    }
}

impl GraphReader<'_> {
    /// Appends a value as a result shows it. Of a deleted node or relationship, only the id is left.
    pub(crate) fn write_json(&self, value: &Value, out: &mut Vec<u8>) -> Result<()> {
        self.budget.check()?;
        super::check_size(out.len())?;
        match value {
            Value::List(items) => {
                return enclose(out, *b"[]", items.iter(), |out, it| self.write_json(it, out));
            }
            Value::Map(entries) => {
                return enclose(out, *b"{}", entries.iter(), |out, (key, value)| {
                    out.extend(format!("{}:", Json::from(&**key)).bytes());
                    self.write_json(value, out)
                });
            }
            Value::Node(_) | Value::Relationship(_) | Value::Path(_) => {
                return self.write_json(&self.describe(value)?, out);
            }
            _ => out.extend(value.scalar().to_string().bytes()),
        }
        Ok(())
    }

    /// Returns the map that stands for a node, relationship or path in a result.
    fn describe(&self, value: &Value) -> Result<Value> {
        let mut members = Vec::new();
        match *value {
            Value::Node(id) => {
                members.push(("id", id.into()));
                if let Some(node) = self.find_node(id)? {
                    let labels = Value::list(node.labels.iter().cloned().map(Value::String))?;
                    let properties = Value::map(all_readable(node.properties.clone())?)?;
                    members.extend([("labels", labels), ("properties", properties)]);
                }
            }
            Value::Relationship(id) => {
                members.push(("id", id.into()));
                if let Some(edge) = self.find_edge(id)? {
                    members.extend([
                        ("type", Value::String(edge.kind)),
                        ("src", edge.source.into()),
                        ("dst", edge.target.into()),
                        ("properties", Value::map(all_readable(edge.properties)?)?),
                    ]);
                }
            }
            _ => members.extend([
                ("nodes", value.path_nodes()?),
                ("relationships", value.path_relationships()?),
            ]),
        }
        Value::map(members.into_iter().map(|(key, value)| (key.into(), value)))
    }
}

/// Appends items between two brackets, separated by commas.
fn enclose<T>(
    out: &mut Vec<u8>,
    [open, close]: [u8; 2],
    items: impl Iterator<Item = T>,
    write: impl Fn(&mut Vec<u8>, T) -> Result<()>,
) -> Result<()> {
    out.push(open);
    for (index, item) in items.enumerate() {
        out.extend((index > 0).then_some(b','));
        write(out, item)?;
    }
    out.push(close);
    Ok(())
}

fn parse(text: &str) -> Result<Json> {
    serde_json::from_str(text)
        .map_err(|error| Error::argument(format_args!("invalid JSON: {error}")))
}

fn entries(members: Map<String, Json>) -> impl Iterator<Item = Result<(Name, Value)>> {
    members.into_iter().map(|(key, value)| Ok((key.into(), Value::convert(value)?)))
}

fn stored_object(properties: &Properties) -> Json {
    properties.iter().map(|(key, value)| (&**key, value.stored())).collect()
}
