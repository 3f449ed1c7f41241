//! Tracks the cells of delimited text whose values have another text, such as `True` and `1.234,5`.
//!
//! The format of a column is detected in the first rows of each file. Only inference sees all cells of all files, so it may then
//! [revise](Spelling::revise) these formats.

use std::collections::BTreeSet;

use super::cells::lenient_number;
use super::notation::{ColumnFormat, Notation};

/// What inference has found in the cells of one column.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the findings are independent")]
pub(crate) struct Spelling {
    /// Whether a cell is read as a value, although it is not written like one in JSON.
    pub(crate) is_converted: bool,
    /// Whether the cells may be meant as text, like versions, or as something other than their type.
    pub(crate) is_doubtful: bool,
    /// Whether a cell of a table is a formatted number, which a table does not convert.
    pub(super) has_unconverted: bool,
    /// The warning for the column in one of the files.
    pub(super) warning: Option<String>,
    /// A number such as `3.10`.
    pub(crate) trailing_zero: Option<String>,
    /// Whether the table also has files that are not delimited text.
    pub(crate) is_beside_json: bool,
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
    /// Returns the spelling of a column whose cells all have decimal commas.
    pub(crate) fn with_decimal_commas() -> Self {
        let conversions = [(b';', Some(Notation::DecimalComma))].into();
        Self { is_converted: true, conversions, ..Self::default() }
    }

    /// Adds the findings for other rows. The examples do not depend on the order of the calls.
    pub(super) fn add(&mut self, other: &Self) {
        self.is_converted |= other.is_converted;
        self.is_doubtful |= other.is_doubtful;
        self.has_unconverted |= other.has_unconverted;
        self.warning = self.warning.take().max(other.warning.clone());
        self.trailing_zero = self.trailing_zero.take().max(other.trailing_zero.clone());
        self.conversions.extend(&other.conversions);
        self.lacks_notation |= other.lacks_notation;
        self.stray_point = self.stray_point.take().max(other.stray_point.clone());
    }

    /// Returns the notation of the converted numbers, unless the files disagree.
    fn notation(&self) -> Option<Notation> {
        let all = self.conversions.iter().filter_map(|it| it.1);
        let mut numeric = all.filter(|it| *it != Notation::Boolean && self.stray_point.is_none());
        numeric.next().filter(|first| numeric.all(|it| it == *first))
    }

    pub(crate) fn has_decimal_commas(&self) -> bool {
        self.notation() == Some(Notation::DecimalComma)
    }

    /// Returns a name that identifies the results of [`Self::number`].
    pub(crate) fn notation_name(&self) -> &'static str {
        match self.notation() {
            Some(Notation::DecimalComma) => "decimal_commas",
            Some(_) => "decimal_points",
            None => "plain_notation",
        }
    }

    /// Returns the number that a cell with this text is converted to.
    pub(crate) fn number(&self, text: &str) -> Option<String> {
        self.notation().and_then(|it| it.token(text)).or_else(|| Some(lenient_number(text)?.into()))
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
