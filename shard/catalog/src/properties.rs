//! The properties of logs: named settings for which `LogConfig` has no field.

use pyralog_formats::ids::LogId;
use pyralog_wire::message::LogProperty;

use super::{Catalog, Command};

impl Command {
    /// Makes this command, which creates a log, also set the log's properties. Without properties, the command stays
    /// readable by earlier releases.
    #[must_use]
    pub fn with_properties(self, properties: &[LogProperty]) -> Self {
        match properties {
            [] => self,
            _ => Self::WithProperties(Box::new(self), properties.to_vec()),
        }
    }

    /// Returns the command without its change of properties.
    #[must_use]
    pub fn without_properties(&self) -> &Self {
        match self {
            Self::WithProperties(command, _) => command,
            command => command,
        }
    }
}

impl Catalog {
    /// Returns the properties of a log.
    #[must_use]
    pub fn properties(&self, id: LogId) -> &[LogProperty] {
        self.properties.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Returns the value of one property of a log.
    #[must_use]
    pub fn property(&self, id: LogId, name: &str) -> Option<&str> {
        self.properties(id).iter().find(|it| it.name == name).map(|it| &*it.value)
    }

    pub(super) fn set_properties(&mut self, id: LogId, properties: &[LogProperty]) {
        match properties {
            [] => self.properties.remove(&id),
            _ => self.properties.insert(id, properties.to_vec()),
        };
    }
}

#[cfg(test)]
mod tests {
    use pyralog_formats::ids::Timestamp;
    use pyralog_wire::LogConfig;

    use super::*;
    use crate::{decode, encode};

    const LOG: LogId = LogId::new(1);

    fn properties(value: &str) -> Vec<LogProperty> {
        vec![LogProperty { name: "flush.ms".to_owned(), value: value.to_owned() }]
    }

    fn create() -> Command {
        Command::create("a".to_owned(), LogConfig::default(), Timestamp::ZERO, None)
    }

    #[test]
    fn properties_change_with_their_log_and_survive_a_snapshot() {
        let alter = |config| Command::Alter { id: LOG, config };
        let mut catalog = Catalog::default();
        for (command, value) in [
            (create().with_properties(&properties("1")), Some("1")),
            (create().with_properties(&properties("rejected")), Some("1")),
            (alter(LogConfig::memory()).with_properties(&properties("rejected")), Some("1")),
            (alter(LogConfig::default()).with_properties(&properties("2")), Some("2")),
            (alter(LogConfig::internal()), Some("2")),
            (Command::WithProperties(Box::new(alter(LogConfig::default())), Vec::new()), None),
            (alter(LogConfig::default()).with_properties(&properties("3")), Some("3")),
            (Command::Delete { id: LOG }, None),
        ] {
            catalog.apply(&decode(&encode(&command).unwrap()).unwrap()).ok(); // Two are rejected.
            assert_eq!(catalog.property(LOG, "flush.ms"), value, "{command:?}");
            assert_eq!(Catalog::restore(&catalog.save().unwrap()).unwrap(), catalog);
        }
    }

    #[test]
    fn only_commands_with_properties_have_the_new_format_and_they_do_not_nest() {
        assert_eq!(encode(&create().with_properties(&[])).unwrap()[0], 3);
        let once = create().with_properties(&properties("1"));
        assert_eq!(encode(&once).unwrap()[0], 9);
        assert!(decode(&encode(&once.with_properties(&properties("2"))).unwrap()).is_err());
    }
}
