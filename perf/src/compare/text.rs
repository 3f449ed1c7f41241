//! Formats a comparison as text.

use std::fmt;

use pyralog_formats::quantity::{counted, percent, ratio};

use super::{CeilingComparison, Comparison, MeasureComparison, Verdict};
use crate::display;
use crate::statistics::PAIRS_MIN;
use crate::table::Table;

impl Comparison {
    /// Returns a titled table for each scenario, and one for the ceilings.
    pub(crate) fn tables(&self) -> Vec<(String, Table)> {
        let head = |spread| Table::new(&["", "first", "second", "ratio", spread, ""]);
        let of_scenario = |scenario: &super::ScenarioComparison| {
            let pairs = scenario.measures.iter().map(|compared| compared.paired.pairs).max();
            let title =
                format!("{} ({})", scenario.name, counted(pairs.unwrap_or(0) as u64, "pair"));
            (title, head("95 % interval").with(scenario.measures.iter().map(row)))
        };
        let ceilings = head("spread").with(self.ceilings.iter().map(ceiling_row));
        let ceilings =
            Some(("ceilings".to_owned(), ceilings)).filter(|(_, table)| !table.is_empty());
        self.scenarios.iter().map(of_scenario).chain(ceilings).collect()
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "first   {}\nsecond  {}", self.first, self.second)?;
        for (title, table) in self.tables() {
            writeln!(f, "\n{title}\n{table}")?;
        }
        if !self.warnings.is_empty() {
            writeln!(f)?;
        }
        self.warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))
    }
}

fn row(compared: &MeasureComparison) -> [String; 6] {
    let paired = &compared.paired;
    let interval = if paired.pairs < PAIRS_MIN {
        String::new()
    } else {
        format!("{} .. {}", ratio(paired.low), ratio(paired.high))
    };
    let verdict = match compared.verdict {
        Verdict::TooFewRepetitions => compared.verdict.word().to_owned(),
        verdict if paired.p < 0.001 => format!("{} (p < 0.001)", verdict.word()),
        verdict => format!("{} (p {:.3})", verdict.word(), paired.p),
    };
    [
        compared.measure.to_string(),
        compared.measure.format_value(compared.first),
        compared.measure.format_value(compared.second),
        ratio(paired.ratio),
        interval,
        verdict,
    ]
}

fn ceiling_row(moved: &CeilingComparison) -> [String; 6] {
    let unit = moved.name.unit();
    [
        display::ceiling(moved.name).to_owned(),
        display::quantity(moved.first, unit),
        display::quantity(moved.second, unit),
        ratio(moved.ratio),
        moved.spread.map_or_default(percent),
        String::new(),
    ]
}
