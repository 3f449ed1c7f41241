//! Finds the first nodes of a match without visiting all nodes.
//!
//! Without an index, a scan that runs again for further rows builds a hash table of its nodes. A `MATCH` for each of many rows
//! is then a hash join, instead of taking quadratic time.

use std::sync::Arc;

use hashbrown::HashMap;

use super::Context;
use crate::error::{Error, Result};
use crate::plan::{Scan, SeekKey};
use crate::value::{Value, truncate};

/// The ids of nodes by the key of a property's value.
pub(super) type SeekTable = HashMap<Vec<u8>, Vec<i64>>;

/// The memory of a node in a [`SeekTable`], apart from its key.
const ENTRY_BYTES: usize = 128;

impl Context<'_> {
    /// Returns the ids of at least the wanted nodes in ascending order, or `None` if all nodes must be visited.
    pub(super) fn seek(&self, scan: &Scan, row: &mut [Value]) -> Result<Option<Vec<i64>>> {
        let (mut found, mut unindexed) = (None, None);
        for seek in &scan.seeks {
            let Some(values) = self.list(&seek.values, row)? else { return Ok(Some(Vec::new())) };
            found = match &seek.key {
                SeekKey::Id => Some(self.existing_nodes(&values)?),
                SeekKey::Relationship => Some(self.ends(&values)?),
                SeekKey::Property(key) => {
                    let labels = scan.labels.iter();
                    let mut answers = labels.map(|it| self.reader.store.seek(it, key, &values));
                    let answer = answers.find_map(Result::transpose).transpose()?;
                    unindexed.get_or_insert((key, values));
                    answer
                }
            };
            if found.is_some() {
                break;
            }
        }
        if let Some((key, values)) = unindexed.filter(|_| found.is_none() && !self.is_updating)
            && let Some(table) = self.seek_table(scan, key)?
        {
            let keys: std::collections::BTreeSet<_> = values.iter().map(Value::key).collect();
            found = Some(keys.iter().filter_map(|it| table.get(it)).flatten().copied().collect());
        }
        if let Some(ids) = &mut found {
            ids.sort_unstable();
            ids.dedup();
        }
        Ok(found)
    }

    fn existing_nodes(&self, values: &[Value]) -> Result<Vec<i64>> {
        let mut ids = Vec::new();
        for value in values {
            self.budget().check()?;
            let id = match value {
                Value::Integer(id) => Some(*id),
                other => other.as_float().and_then(truncate),
            };
            if let Some(id) = id {
                ids.extend(self.reader.find_node(id)?.map(|_| id));
            }
        }
        Ok(ids)
    }

    fn ends(&self, values: &[Value]) -> Result<Vec<i64>> {
        let [Value::Relationship(id)] = values else { return Ok(Vec::new()) };
        Ok(self.reader.find_edge(*id)?.into_iter().flat_map(|it| [it.source, it.target]).collect())
    }

    /// Returns the table for a scan, unless this is its first run.
    fn seek_table(&self, scan: &Scan, key: &str) -> Result<Option<Arc<SeekTable>>> {
        let mut tables = self.scratch.seek_tables.borrow_mut();
        let Some(known) = tables.get_mut(&scan.slot) else {
            tables.insert(scan.slot, None);
            return Ok(None);
        };
        if known.is_none() {
            let mut table = SeekTable::new();
            self.reader.scan::<Error>(scan.labels.first(), &mut |id| {
                let value = self.reader.node_property(id, key)?;
                if !value.is_null() {
                    self.budget().reserve(ENTRY_BYTES + value.bytes())?;
                    table.entry(value.key()).or_default().push(id);
                }
                Ok(())
            })?;
            *known = Some(Arc::new(table));
        }
        Ok(known.clone())
    }
}
