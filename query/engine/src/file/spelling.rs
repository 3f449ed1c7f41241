//! Tracks the cells of delimited text whose values have another text, such as `True` and `1.234,5`.
//!
//! The format of a column is detected in the first rows of each file. Only inference sees all cells of all files, so it may then
//! [revise](Spelling::revise) these formats.

use std::collections::BTreeSet;

use super::notation::{ColumnFormat, Notation};

/// What inference has found in the cells of one column.
#[derive(Clone, Debug, Default)]

pub(super) struct Spelling {
    /// Whether a cell is a code such as `007`. The numbers beside it are codes too.
    pub(super) has_codes: bool,
    /// A number such as `1.9`, and one such as `1.10`.
    pub(super) versions: [Option<String>; 2],
    /// Whether a cell of a table is a formatted number, which a table does not convert.
    pub(super) has_unconverted: bool,
    /// The warning for the column in one of the files.
    pub(super) warning: Option<String>,
    /// The formats of the files in which a cell is converted, each with the file's delimiter.
    pub(super) conversions: BTreeSet<(u8, Option<Notation>)>,
    /// Whether a file has no notation for the column.
    pub(super) lacks_notation: bool,
    /// A number with a decimal point among those with a decimal comma.
    pub(super) stray_point: Option<String>,
}

/// The changes to the detected formats of a column.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Revision {
    /// Whether cells such as `True` stay as they are, because other cells make their column text.
    keeps_booleans: bool,
    /// The cell that rules out decimal commas.
    stray_point: Option<String>,
    /// The conversions that also apply to the files without a notation.
    shared: BTreeSet<(u8, Option<Notation>)>,
}

impl Spelling {
    /// Adds the findings for other rows. The examples do not depend on the order of the calls.
    pub(super) fn add(&mut self, other: &Self) {
        self.has_codes |= other.has_codes;
        self.has_unconverted |= other.has_unconverted;
        self.warning = self.warning.take().max(other.warning.clone());
        for (own, other) in self.versions.iter_mut().zip(&other.versions) {
            *own = own.take().max(other.clone());
        }
        self.conversions.extend(&other.conversions);
        self.lacks_notation |= other.lacks_notation;
        self.stray_point = self.stray_point.take().max(other.stray_point.clone());
    }

    /// Returns a warning if the cells may be versions, of which `1.1` and `1.10` would be one number. A program that writes numbers either
    /// gives them all the same places, or omits their trailing zeros.
    pub(super) fn version_warning(&self) -> Option<String> {
        let [Some(short), Some(long)] = &self.versions else { return None };
        Some(format!(
            "has {short:?} and {long:?}, which are compared as numbers; if they are versions, use CAST(COLUMN AS TEXT)"
        ))
    }

    /// Returns the changes that make a cell have the same value in all rows of all files.
    pub(super) fn revise(&self, is_mixed: bool) -> Revision {
        let has = |notation| self.conversions.iter().any(|it| it.1 == Some(notation));
        // Elsewhere, a shared notation would change no value, and would only cost another pass.
        let is_shared = self.lacks_notation && (is_mixed || has(Notation::DecimalComma));
        let shared =
            self.conversions.iter().filter(|it| is_shared && it.1 != Some(Notation::Boolean));
        Revision {
            keeps_booleans: is_mixed && has(Notation::Boolean),
            stray_point: self.stray_point.clone(),
            shared: shared.copied().collect(),
        }
    }
}

impl Revision {
    /// Changes the format that was detected in a file with this delimiter.
    pub(super) fn apply(&self, format: &mut ColumnFormat, delimiter: u8) {
        format.notation.take_if(|it| *it == Notation::Boolean && self.keeps_booleans);
        if format.notation.is_none() {
            format.is_numeric |= !self.shared.is_empty();
            // A file with another delimiter may come from a country with the other decimal mark.
            let fitting = self.shared.iter().filter(|it| it.0 == delimiter || !format.has_marks);
            let notations: BTreeSet<_> = fitting.filter_map(|it| it.1).collect();
            if notations.len() == 1 || !format.has_marks {
                format.notation = notations.first().copied();
                format.warning.take_if(|_| format.notation.is_some());
            }
        }
        if let Some(cell) = &self.stray_point
            && format.notation.take_if(|it| *it == Notation::DecimalComma).is_some()
        {
            format.warning = Some(format!(
                "is text, because it has decimal commas, but also {cell:?}; for numbers, parse it with replace(), and cast the result"
            ));
        }
    }
}
