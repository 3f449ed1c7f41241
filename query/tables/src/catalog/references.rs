//! The values of foreign keys that wait for their check, and the times at which a transaction checks them.

use std::sync::Arc;

use super::Table;

/// A value of a foreign key. If any row has it, the referenced row must exist.
#[derive(Clone)]
pub(crate) struct Reference {
    pub(crate) child: Arc<Table>,
    /// The position in the child's foreign keys.
    pub(crate) key: usize,
    pub(crate) cells: Vec<u8>,
}

/// The times at which a transaction checks its foreign keys.
#[derive(Clone, Default)]
pub(crate) struct ConstraintModes {
    /// The arguments of the calls of [`Self::set`] that still have an effect.
    changes: Arc<Vec<(Option<String>, bool)>>,
    /// Whether further changes of the current statement follow, so that no key is checked yet.
    pub(crate) is_statement_open: bool,
}

impl ConstraintModes {
    /// Sets whether the keys with a name, or all keys, are immediate.
    pub(crate) fn set(&mut self, name: Option<String>, is_immediate: bool) {
        let changes = Arc::make_mut(&mut self.changes);
        changes.retain(|it| name.is_some() && it.0 != name);
        changes.push((name, is_immediate));
    }

    pub(crate) fn defers(&self, Reference { child, key, .. }: &Reference) -> bool {
        let key = &child.foreign_keys[*key];
        let change =
            self.changes.iter().rfind(|it| it.0.as_ref().is_none_or(|name| *name == key.name));
        self.is_statement_open || key.is_deferred && change.is_none_or(|it| !it.1)
    }
}
