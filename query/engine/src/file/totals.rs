//! Recognizes the rows of totals that spreadsheets add to a table.

use super::cells::Row;
use super::dialect::has_number;

/// The labels with which such a row begins.
const LABELS: [&str; 11] = [
    "total",
    "totals",
    "grand total",
    "subtotal",
    "sum",
    "summe",
    "gesamt",
    "totale",
    "totaal",
    "итого",
    "合計",
];

/// The sums of the columns of a file.
#[derive(Default)]
pub(super) struct Totals {
    rows: usize,
    /// For each column, the sum of all rows, and that of the rows since the last total.
    sums: Vec<[f64; 2]>,
    /// The label of a row that has been recognized.
    skipped: Option<String>,
    /// The label of the last row with numbers, if only its label suggests a total.
    doubtful: Option<String>,
}

impl Totals {
    /// Returns whether a row has the label of a total, and the sum of a column. Otherwise adds its `numbers` to the sums.
    pub(super) fn is_total(
        &mut self,
        row: &Row<'_>,
        numbers: impl Iterator<Item = Option<f64>> + Clone,
    ) -> bool {
        let first = row.cells.iter().map(|cell| cell.trim()).find(|cell| !cell.is_empty());
        let label = first.filter(|it| is_label(it));
        let is_sum = |(number, sums): (Option<f64>, &[f64; 2])| {
            number.is_some_and(|it| {
                it != 0.0 && sums.iter().any(|sum| (sum - it).abs() <= it.abs() * 1e-9)
            })
        };
        // The second row of a file can equal the first by chance.
        if label.is_some() && self.rows > 1 && numbers.clone().zip(&self.sums).any(is_sum) {
            self.sums.iter_mut().for_each(|it| it[1] = 0.0);
            (self.skipped, self.doubtful) = (label.map(str::to_owned), None);
            return true;
        }
        if (label.is_some() || self.doubtful.is_some()) && has_number(row) {
            self.doubtful = label.map(str::to_owned);
        }
        self.rows += 1;
        self.sums.resize(self.sums.len().max(row.cells.len()), [0.0; 2]);
        for (sums, number) in self.sums.iter_mut().zip(numbers) {
            *sums = sums.map(|it| it + number.unwrap_or(0.0));
        }
        false
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let skipped = self
            .skipped
            .iter()
            .map(|it| format!("a row of totals that begins with {it:?} is skipped"));
        skipped.chain(self.doubtful.iter().map(|it| {
            format!("the last row begins with {it:?} and is read as data; if it has totals, exclude it with WHERE")
        }))
    }
}

fn is_label(cell: &str) -> bool {
    let word = cell.trim_end_matches(':');
    LABELS.iter().any(|it| {
        it.len() == word.len() && it.chars().eq(word.chars().flat_map(char::to_lowercase))
    })
}
