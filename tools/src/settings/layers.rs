//! Merges the layers of settings. Keeps the origin of each value and a list of the problems found.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use pyralog_seq::pharaoh::SlotSet;

use super::key::{self, KEYS, Key};
use super::toml_file;
use super::value::Value;
use crate::limits::SUGGESTION_DISTANCE_MAX;

/// The prefix of environment variables that set a key.
pub(crate) const ENV_PREFIX: &str = "PYRALOG__";

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The built-in default.
    Default,
    /// A line of a TOML file. Lines are numbered from 1.
    File { path: String, line: usize },
    /// An environment variable.
    Env(String),
    /// A `--set` argument.
    Set,
    /// A flag, such as `--data-dir`.
    Flag(&'static str),
}

impl Origin {
    /// Returns the precedence of this origin. A higher rank overrides a lower one.
    fn rank(&self) -> u8 {
        match self {
            Self::Default => 0,
            Self::File { .. } => 1,
            Self::Env(_) => 2,
            Self::Set => 3,
            Self::Flag(_) => 4,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { path, line } => write!(f, "{path}:{line}"),
            Self::Env(name) => write!(f, "environment variable {name}"),
            Self::Set => f.write_str("--set"),
            Self::Flag(name) => write!(f, "--{name}"),
        }
    }
}

/// An invalid setting and the reason why it is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// The source of the invalid setting.
    pub(crate) origin: Origin,
    /// A description of the problem.
    pub(crate) message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.origin, self.message)
    }
}

/// The unparsed value that one layer gives for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RawSettingValue {
    /// Text that is parsed according to the key's kind.
    Text(String),
    /// A TOML number or boolean, as written in the file.
    Bare(String),
    /// A TOML array of strings.
    List(Vec<String>),
}

/// The value and origin of each key. Invariant: every value matches the kind of its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Layers {
    values: BTreeMap<&'static str, (Value, Origin)>,
    problems: Vec<Problem>,
}

impl Default for Layers {
    /// Returns layers that contain only the defaults.
    fn default() -> Self {
        let values = KEYS.iter().map(|key| {
            let value = key
                .kind
                .parse(key.default)
                .expect("the test `defaults_parse` checks that every default parses");
            (key.name, (value, Origin::Default))
        });
        Self { values: values.collect(), problems: Vec::new() }
    }
}

/// Defines an accessor for each kind of value. Reading a key as a different kind is a bug in this crate.
macro_rules! typed {
    ($($kind:ident -> $type:ty: $value:pat => $found:expr;)*) => {$(
        pub(super) fn $kind(&self, name: &str) -> $type {
            match &self.values[name].0 {
                $value => $found,
                other => panic!("{name} is {other:?}, not of kind {}", stringify!($kind)),
            }
        }
    )*};
}

impl Layers {
    /// Applies the settings of a TOML file. `path` is used only in messages.
    pub(crate) fn file(&mut self, path: &str, text: &str) {
        for entry in toml_file::read(path, text) {
            match entry {
                Ok((name, raw, origin)) => self.put(&name, &raw, origin),
                Err(problem) => self.problems.push(problem),
            }
        }
    }

    /// Applies the variables whose names start with [`ENV_PREFIX`], in name order.
    pub(crate) fn environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        let ours: BTreeMap<String, String> =
            variables.into_iter().filter(|(name, _)| name.starts_with(ENV_PREFIX)).collect();
        for (variable, text) in ours {
            let name = variable[ENV_PREFIX.len()..].to_ascii_lowercase().replace("__", ".");
            self.put(&name, &RawSettingValue::Text(text), Origin::Env(variable));
        }
    }

    /// Applies one `section.key=value` argument of `--set`.
    pub(crate) fn assignment(&mut self, assignment: &str) {
        match assignment.split_once('=') {
            Some((name, text)) => {
                self.put(name.trim(), &RawSettingValue::Text(text.trim().to_owned()), Origin::Set);
            }
            None => self.problems.push(Problem {
                origin: Origin::Set,
                message: format!("expected section.key=value, found {assignment:?}"),
            }),
        }
    }

    /// Applies the value of a flag.
    pub(crate) fn flag_value(&mut self, flag: &'static str, name: &str, text: String) {
        self.put(name, &RawSettingValue::Text(text), Origin::Flag(flag));
    }

    /// Returns the problems found so far, in the order in which they were found.
    pub(crate) fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// Iterates over the keys with their values and origins, in table order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static Key, &Value, &Origin)> {
        KEYS.iter().map(|key| {
            let (value, origin) = &self.values[key.name];
            (key, value, origin)
        })
    }

    /// Returns the origin of a key's value.
    ///
    /// # Panics
    /// Panics if the key does not exist.
    pub(crate) fn origin(&self, name: &str) -> &Origin {
        &self.values[name].1
    }

    /// Returns whether a key was set by a file, the environment or a flag.
    ///
    /// # Panics
    /// Panics if the key does not exist.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        *self.origin(name) != Origin::Default
    }

    typed! {
        text -> &str: Value::Text(text) => text;
        address -> Option<SocketAddr>: Value::Address(address) => *address;
        integer -> u64: Value::Integer(number) => *number;
        flag -> bool: Value::Flag(flag) => *flag;
        size -> u64: Value::Size(bytes) => *bytes;
        duration -> Duration: Value::Duration(duration) => *duration;
        slots -> SlotSet: Value::Slots(slots) => *slots;
        choice -> &'static str: Value::Choice(word) => word;
        list -> &[String]: Value::List(items) => items;
    }

    /// Returns an integer setting as a narrower type. The key's bounds must fit in that type.
    pub(super) fn number<T: TryFrom<u64>>(&self, name: &str) -> T {
        let Ok(number) = T::try_from(self.integer(name)) else {
            panic!("the bounds of {name} do not fit in the requested integer type");
        };
        number
    }

    fn put(&mut self, name: &str, raw: &RawSettingValue, origin: Origin) {
        let Some(key) = key::find(name) else {
            self.problems.push(Problem { origin, message: unknown_key_message(name) });
            return;
        };
        match parsed(key, raw) {
            // Comparing ranks makes the result independent of the order in which layers are applied.
            Ok(value) if origin.rank() >= self.values[key.name].1.rank() => {
                self.values.insert(key.name, (value, origin));
            }
            Ok(_) => {}
            Err(expected) => {
                let shown = match raw {
                    RawSettingValue::Text(text) | RawSettingValue::Bare(text) => text.clone(),
                    RawSettingValue::List(items) => format!("{items:?}"),
                };
                let message = format!("{} = {shown}: {expected}", key.name);
                self.problems.push(Problem { origin, message });
            }
        }
    }
}

fn parsed(key: &Key, raw: &RawSettingValue) -> Result<Value, String> {
    use super::value::{Kind, list_value};
    match (key.kind, raw) {
        (Kind::List { items_min, items_max }, RawSettingValue::List(items)) => {
            list_value(items.clone(), items_min..=items_max)
        }
        (_, RawSettingValue::List(_)) => {
            Err(format!("expected {}, not a list", key.kind.describe()))
        }
        (Kind::Integer { .. } | Kind::Flag | Kind::Size { .. }, RawSettingValue::Bare(text)) => {
            key.kind.parse(text)
        }
        (Kind::Duration { .. }, RawSettingValue::Bare(text)) => {
            Err(format!("a duration needs a unit: write \"{text}ms\" or \"{text}s\""))
        }
        (kind, RawSettingValue::Bare(_)) => Err(format!("expected {} in quotes", kind.describe())),
        (kind, RawSettingValue::Text(text)) => kind.parse(text),
    }
}

/// Returns the error message for an unknown key. It suggests the most similar known key, if there is one.
fn unknown_key_message(name: &str) -> String {
    let distance = |key: &&Key| {
        // A correct key name in the wrong section is treated like a small typo.
        let same_leaf = name.rsplit('.').next() == Some(key.leaf());
        if same_leaf { 1 } else { strsim::damerau_levenshtein(name, key.name) }
    };
    let nearest =
        KEYS.iter().min_by_key(distance).filter(|key| distance(key) <= SUGGESTION_DISTANCE_MAX);
    match nearest {
        Some(key) => format!("unknown setting {name:?}; did you mean {:?}?", key.name),
        None => {
            format!("unknown setting {name:?}; `pyralog config print-default` lists all of them")
        }
    }
}

#[cfg(test)]
mod tests;
