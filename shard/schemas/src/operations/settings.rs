//! The settings of the registry and of its subjects: the compatibility level and the mode.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Outcome, missing, no_path, no_subject};
use crate::request::{RegistryError, RegistryRequest};
use crate::schema::CompatibilityLevel;
use crate::state::{Change, Key, Mode, State};

/// Handles `/config`, globally or for one subject.
pub(super) fn configure(
    state: &State,
    asked: &RegistryRequest,
    rest: &[&str],
) -> Result<Outcome, RegistryError> {
    let subject = subject_of(rest)?;
    let known = state.levels.get(&subject).copied();
    let key = Key::Config { subject: subject.clone(), magic: 0 };
    match asked.method.as_str() {
        "GET" => {
            let known = known.or_else(|| match &subject {
                Some(subject) if asked.is_option_set("defaultToGlobal") => {
                    Some(state.level(subject))
                }
                Some(_) => None,
                None => Some(CompatibilityLevel::default()),
            });
            let level = known.ok_or_else(|| {
                missing(40408, "the subject has no compatibility level of its own")
            })?;
            Ok(Outcome::Known(json!({ "compatibilityLevel": level })))
        }
        "PUT" => {
            let level: CompatibilityLevel = setting(&asked.body, "compatibility", 42203)?;
            let value = json!({ "subject": subject, "compatibilityLevel": level });
            let changes = vec![Change { key, value: Some(value) }];
            Ok(Outcome::Changed(changes, json!({ "compatibility": level })))
        }
        "DELETE" => {
            let level = known.or(subject.is_none().then(CompatibilityLevel::default));
            let level = level.ok_or_else(|| no_subject(rest.first().unwrap_or(&"")))?;
            let changes = vec![Change { key, value: None }];
            Ok(Outcome::Changed(changes, json!({ "compatibilityLevel": level })))
        }
        _ => Err(no_path()),
    }
}

/// Handles `/mode`, globally or for one subject.
pub(super) fn change_mode(
    state: &State,
    asked: &RegistryRequest,
    rest: &[&str],
) -> Result<Outcome, RegistryError> {
    let subject = subject_of(rest)?;
    let known = state.modes.get(&subject).copied();
    let key = Key::Mode { subject: subject.clone(), magic: 0 };
    match asked.method.as_str() {
        "GET" => {
            let known = known.or_else(|| match &subject {
                Some(subject) if asked.is_option_set("defaultToGlobal") => {
                    Some(state.mode(subject))
                }
                Some(_) => None,
                None => Some(Mode::default()),
            });
            let mode = known.ok_or_else(|| missing(40409, "the subject has no mode of its own"))?;
            Ok(Outcome::Known(json!({ "mode": mode })))
        }
        "PUT" => {
            let mode: Mode = setting(&asked.body, "mode", 42204)?;
            let mut subjects = state.subjects.iter().filter(|(name, versions)| {
                subject.as_ref().is_none_or(|subject| subject == *name)
                    && versions.values().any(|version| !version.is_deleted)
            });
            if mode == Mode::Import && !asked.is_option_set("force") && subjects.next().is_some() {
                let text = "schemas already exist: use force=true to import more alongside them";
                return Err(RegistryError::unprocessable(42205, text));
            }
            let value = json!({ "subject": subject, "mode": mode });
            Ok(Outcome::Changed(vec![Change { key, value: Some(value) }], json!({ "mode": mode })))
        }
        "DELETE" => {
            let mode = known.or(subject.is_none().then(Mode::default));
            let mode = mode.ok_or_else(|| no_subject(rest.first().unwrap_or(&"")))?;
            Ok(Outcome::Changed(vec![Change { key, value: None }], json!({ "mode": mode })))
        }
        _ => Err(no_path()),
    }
}

fn subject_of(rest: &[&str]) -> Result<Option<String>, RegistryError> {
    match rest {
        [] => Ok(None),
        [subject] => Ok(Some((*subject).to_owned())),
        _ => Err(no_path()),
    }
}

/// Parses the field `name` of a settings request. Fails if any other field is set.
fn setting<T: DeserializeOwned>(body: &Value, name: &str, code: u32) -> Result<T, RegistryError> {
    let fields = body.as_object().into_iter().flatten();
    let mut others = fields.filter(|(field, value)| *field != name && !value.is_null());
    if let Some((field, _)) = others.next() {
        let text = format!("the setting {field} is not supported: only {name} can be set");
        return Err(RegistryError::unprocessable(code, text));
    }
    let value = body.get(name).and_then(Value::as_str).unwrap_or_default().to_ascii_uppercase();
    serde_json::from_value(json!(value))
        .map_err(|error| RegistryError::unprocessable(code, format!("{name}: {error}")))
}
