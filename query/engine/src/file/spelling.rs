//! Tracks the cells of delimited text that are converted to values with another text, such as `True` and `1.234,5`.
//!
//! The notation of a column is detected in the first rows of each file. Only inference sees all cells, so it finds the columns in
//! which a conversion can mislead.

/// What inference has found in the cells of one column. Each finding has an example.
#[derive(Clone, Debug, Default)]
pub(super) struct Spelling {
    /// A boolean that is not in lower case.
    pub(super) has_capitals: bool,
    /// A number, and the other text that it is converted to.
    pub(super) converted: Option<(String, String)>,
    /// A formatted number that stays text.
    pub(super) unconverted: Option<String>,
    /// A number with a decimal point among those with a decimal comma.
    pub(super) stray_point: Option<String>,
    /// Whether the column has values of several types, so that a statement sees their text.
    pub(super) is_mixed: bool,
}

impl Spelling {
    /// Adds the findings for other rows. The examples do not depend on the order of the calls.
    pub(super) fn add(&mut self, other: &Self) {
        self.has_capitals |= other.has_capitals;
        self.converted = self.converted.take().max(other.converted.clone());
        self.unconverted = self.unconverted.take().max(other.unconverted.clone());
        self.stray_point = self.stray_point.take().max(other.stray_point.clone());
    }

    /// Returns whether cells such as `True` must stay as they are, because other cells make their column text.
    pub(super) fn keeps_booleans(&self) -> bool {
        self.has_capitals && self.is_mixed
    }

    /// Returns the warning for the column. With `may_be_parsed`, the statement may pass it to a text function after its conversion.
    pub(super) fn warning(&self, may_be_parsed: bool) -> Option<String> {
        if let Some(cell) = &self.stray_point {
            return Some(format!(
                "has decimal commas, but also {cell:?}, whose point is read as a decimal point; other points may be read as grouping thousands"
            ));
        }
        let (cell, number) = self.converted.as_ref().filter(|_| self.is_mixed)?;
        let problem = match &self.unconverted {
            Some(text) => {
                format!("but {text:?} stays text; the notation of numbers is detected in each file")
            }
            None if may_be_parsed => {
                "also by text functions; to parse it, pass the column to them directly".to_owned()
            }
            None => return None,
        };
        Some(format!("has {cell:?}, which is read as {number}, {problem}"))
    }
}
