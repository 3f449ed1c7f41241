//! The options with which a statement reads text files, and the warnings that it gets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::layout::Layout;
use super::spelling::{Revision, Spelling};
use crate::bridge::SharedCell;
use crate::json::Kind;
use crate::limits::WARNINGS_MAX;
use crate::schema::RecordSchema;

/// The warnings that a session has not reported yet.
pub type Warnings = SharedCell<BTreeSet<String>>;

/// The options of one pass over text files.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadOptions {
    pub(super) needs: Needs,
    /// What a table states about the files. Without it, everything is detected.
    pub(super) layout: Option<Arc<Layout>>,
    /// The spellings of the columns of delimited text, by name.
    pub(super) spellings: SharedCell<BTreeMap<String, Spelling>>,
    pub(super) revisions: SharedCell<BTreeMap<String, Revision>>,
    pub(super) warnings: Warnings,
    /// The name and the columns of the delimited file that was opened first.
    pub(super) first_header: SharedCell<Option<(String, Vec<String>)>>,
}

/// The part of delimited text that a pass needs. Converting cells to JSON costs more than splitting them.
#[derive(Clone, Debug, Default)]
pub(super) enum Needs {
    #[default]
    Everything,
    /// The types of all rows.
    TypesOfRows,
    /// Only the rows that give a column a new type.
    Types,
    /// Only the columns with these names.
    Columns(Arc<BTreeSet<String>>),
}

impl ReadOptions {
    /// Revises the formats of the columns after a pass of inference. Returns whether this changes how cells are read.
    pub(super) fn revise_formats(&self, schema: &RecordSchema) -> bool {
        let revise = |(name, kind): (String, Kind)| {
            // An earlier revision may be the reason why the column is no longer mixed.
            let is_mixed =
                matches!(kind, Kind::Mixed) || self.revisions.read(|all| all.contains_key(&name));
            let revision = self.spelling(&name)?.revise(is_mixed);
            (revision != Revision::default()).then_some((name, revision))
        };
        let columns = schema.fields.types(&|_| false).named.into_iter();
        let (mut revised, mut is_changed) = (columns.filter_map(revise).collect(), false);
        self.revisions.change(|all| {
            std::mem::swap(all, &mut revised);
            is_changed = *all != revised;
        });
        if is_changed {
            // With its new format, such a cell may be a number.
            self.spellings.change(|all| all.values_mut().for_each(|it| it.has_codes = false));
        }
        is_changed
    }

    /// Returns the spelling of a column, if it occurs in delimited text.
    pub(super) fn spelling(&self, column: &str) -> Option<Spelling> {
        self.spellings.read(|all| all.get(column).cloned())
    }

    /// Returns the warning for a column whose cells may be versions.
    pub(super) fn version_warning(&self, column: &str) -> Option<String> {
        self.spellings.read(|all| all.get(column)?.version_warning())
    }

    /// Returns the name and the columns of the file that was opened first, which may be this one.
    pub(super) fn first_header(&self, file: &str, columns: &[String]) -> (String, Vec<String>) {
        let own = || (file.to_owned(), columns.to_vec());
        self.first_header.change(|first| _ = first.get_or_insert_with(own));
        self.first_header.read(Clone::clone).unwrap_or_else(own)
    }

    /// Warns if a file and the first one each have a column that the other lacks. Their first rows may then be data.
    pub(super) fn compare_header(&self, file: &str, columns: &[String]) {
        let (other, known) = self.first_header(file, columns);
        let [known, columns] = [&known, columns].map(BTreeSet::from_iter);
        if !known.is_subset(&columns) && !columns.is_subset(&known) {
            let [a, b] = [other.as_str().min(file), other.as_str().max(file)];
            self.warn([format!(
                "{a} and {b} have different headers; columns are matched by name, and a first row without numbers is a header"
            )]);
        }
    }

    /// Adds warnings, up to their limit.
    pub(super) fn warn(&self, texts: impl IntoIterator<Item = String>) {
        self.warnings.change(|all| {
            all.extend(texts.into_iter().take(WARNINGS_MAX.saturating_sub(all.len())));
        });
    }
}
