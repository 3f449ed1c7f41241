//! Figures measured in rounds. Each round adds one sample per figure, and two figures are compared by the median of
//! their per-round ratios.

use std::path::Path;

use pyralog_formats::quantity::many;
use pyralog_text::exit::Failure;
use serde::Serialize;

use crate::bench::OutputFormat;
use crate::statistics::{median, spread};
use crate::summary;

/// A measured quantity, with one sample per round.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Figure {
    /// The name of the measurement.
    name: &'static str,
    /// The unit of the samples.
    unit: &'static str,
    /// The samples, in round order.
    samples: Vec<f64>,
    /// The name of the baseline figure that this figure is compared with.
    #[serde(skip_serializing_if = "Option::is_none")]
    against: Option<&'static str>,
    /// The performance target, as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    aim: Option<&'static str>,
}

/// The figures collected so far, identified by name.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    all: Vec<Figure>,
}

impl Figures {
    /// Adds one round's sample to the figure `name`.
    pub(crate) fn add(&mut self, name: &'static str, unit: &'static str, sample: f64) {
        if let Some(figure) = self.all.iter_mut().find(|figure| figure.name == name) {
            figure.samples.push(sample);
            return;
        }
        let samples = vec![sample];
        self.all.push(Figure { name, unit, samples, against: None, aim: None });
    }

    /// Sets a figure's baseline and performance target.
    pub(crate) fn set_baseline_and_target(
        &mut self,
        name: &str,
        against: Option<&'static str>,
        aim: Option<&'static str>,
    ) {
        for figure in self.all.iter_mut().filter(|figure| figure.name == name) {
            (figure.against, figure.aim) = (against, aim);
        }
    }

    /// Returns the median of the per-round ratios of `figure` to its baseline.
    fn ratio(&self, figure: &Figure) -> Option<f64> {
        let other = self.all.iter().find(|other| Some(other.name) == figure.against)?;
        let ratios = figure.samples.iter().zip(&other.samples).map(|(ours, theirs)| ours / theirs);
        median(&ratios.collect::<Vec<f64>>())
    }

    fn line(&self, figure: &Figure) -> Option<String> {
        let middle = median(&figure.samples)?;
        let spread = spread(&figure.samples).unwrap_or_default() * 100.0;
        let compared = match (self.ratio(figure), figure.against) {
            (Some(ratio), Some(against)) => format!("   {ratio:.2} x {against}"),
            _ => String::new(),
        };
        let aim = figure.aim.map_or_else(String::new, |aim| format!("   (aim: {aim})"));
        let Figure { name, unit, .. } = figure;
        let middle = many(middle);
        Some(format!("{name:<28} {middle:>10} {unit:<10} spread {spread:>3.0} %{compared}{aim}"))
    }

    /// Prints the figures, one per line or as one JSON document.
    ///
    /// # Errors
    /// Fails if writing to standard output fails.
    pub(crate) fn show(&self, parent: &Path, form: OutputFormat) -> Result<(), Failure> {
        if form == OutputFormat::Json {
            let document = serde_json::json!({ "figures": self.all });
            return summary::print(&document.to_string());
        }
        let lines: Vec<String> = self.all.iter().filter_map(|figure| self.line(figure)).collect();
        let place = parent.display();
        summary::print(&format!("{}\n\nfiles in {place}; medians over rounds", lines.join("\n")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_taken_round_by_round() {
        let mut figures = Figures::default();
        for (ours, theirs) in [(2.0, 1.0), (30.0, 10.0), (400.0, 100.0)] {
            figures.add("theirs", "us", theirs);
            figures.add("ours", "us", ours);
        }
        figures.set_baseline_and_target("ours", Some("theirs"), Some("at most 4 x"));
        let ours = figures.all.iter().find(|figure| figure.name == "ours").unwrap();
        assert_eq!(figures.ratio(ours), Some(3.0));
        let line = figures.line(ours).unwrap();
        assert!(line.contains("3.00 x theirs") && line.contains("(aim: at most 4 x)"), "{line}");
    }
}
