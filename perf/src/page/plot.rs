//! Renders line charts as SVG that needs no script.

use std::fmt::Write as _;

use pyralog_formats::quantity::{many, ns_human};

use crate::table::escape;

/// The width of the plot area. `HEIGHT` is its height, and `LEFT` is the margin for labels on its left.
const WIDTH: f64 = 640.0;
const HEIGHT: f64 = 200.0;
const LEFT: f64 = 60.0;

/// The number of available colours.
pub(super) const HUES: usize = 8;

/// The scale of an axis.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Axis {
    /// A linear scale of seconds, from 0 to the given value.
    Seconds(f64),
    /// A linear scale of items per second, from 0 to the given value.
    Rate(f64),
    /// A logarithmic scale of nanoseconds, between the given bounds.
    Latency(f64, f64),
    /// A quantile scale up to the given number of nines. Each nine takes the same distance: 90 % to 99 % is as wide as
    /// 99 % to 99.9 %.
    Nines(f64),
}

/// One line of a plot.
pub(super) struct Line {
    /// The name shown in the legend.
    pub(super) name: String,
    /// The index of the line's colour.
    pub(super) hue: usize,
    /// True if the line is dashed.
    pub(super) is_dashed: bool,
    /// The points, in the units of the axes.
    pub(super) points: Vec<(f64, f64)>,
}

/// Returns 1, 2 and 5 times every power of ten that an axis can need.
fn round_numbers() -> impl Iterator<Item = f64> {
    (-3..15).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(power)))
}

impl Axis {
    /// Returns a latency axis that covers the y values of all `lines`.
    pub(super) fn around(lines: &[Line]) -> Self {
        let heights = || lines.iter().flat_map(|line| &line.points).map(|point| point.1);
        let (least, most) = (heights().fold(f64::MAX, f64::min), heights().fold(1.0, f64::max));
        let low = round_numbers().take_while(|number| *number <= least.min(most)).last();
        let high = round_numbers().find(|number| *number > most);
        Self::Latency(low.unwrap_or(1.0), high.unwrap_or(1e15))
    }

    /// Returns the position of `value` on the axis, from 0 to 1.
    fn relative_position(self, value: f64) -> f64 {
        let place = match self {
            Self::Seconds(most) | Self::Rate(most) => value / most,
            Self::Latency(low, high) => (value / low).ln() / (high / low).ln(),
            Self::Nines(nines) => -(1.0 - value).log10() / nines,
        };
        if place.is_nan() { 0.0 } else { place.clamp(0.0, 1.0) }
    }

    /// Returns the tick values with their labels.
    fn ticks(self) -> Vec<(f64, String)> {
        let even = |most: f64| {
            let step = round_numbers().find(|step| *step >= 1.0 && most / step <= 5.0);
            let step = step.unwrap_or(most);
            (0..=5_u8).map(move |number| f64::from(number) * step).filter(move |at| *at <= most)
        };
        match self {
            Self::Seconds(most) => even(most).map(|at| (at, format!("{at} s"))).collect(),
            Self::Rate(most) => even(most).map(|at| (at, many(at))).collect(),
            Self::Latency(low, high) => {
                let within = round_numbers().filter(|number| (low..=high).contains(number));
                let every = if high / low > 1e3 { 3 } else { 1 };
                within.step_by(every).map(|at| (at, ns_human(at))).collect()
            }
            Self::Nines(nines) => [0.5_f64, 0.9, 0.99, 0.999, 0.9999, 0.99999]
                .into_iter()
                .zip(["p50", "p90", "p99", "p99.9", "p99.99", "p99.999"])
                .filter(|(quantile, _)| -(1.0 - quantile).log10() <= nines)
                .map(|(quantile, name)| (quantile, name.to_owned()))
                .collect(),
        }
    }
}

/// Renders `lines` as an HTML figure with a title and a legend.
pub(super) fn figure(title: &str, x: Axis, y: Axis, lines: &[Line]) -> String {
    let mut svg = String::new();
    for (value, label) in y.ticks() {
        let at = (1.0 - y.relative_position(value)) * HEIGHT;
        write!(
            svg,
            "<path d=\"M0 {at:.1}H{WIDTH}\"/><text x=\"-6\" y=\"{:.1}\" text-anchor=\"end\">{label}</text>",
            at + 4.0
        )
        .expect("writing to a String cannot fail");
    }
    for (value, label) in x.ticks() {
        let at = x.relative_position(value) * WIDTH;
        write!(
            svg,
            "<path d=\"M{at:.1} 0V{HEIGHT}\"/><text x=\"{at:.1}\" y=\"{}\" text-anchor=\"middle\">{label}</text>",
            HEIGHT + 16.0
        )
        .expect("writing to a String cannot fail");
    }
    let mut legend = String::new();
    for line in lines {
        let class = format!("h{}{}", line.hue % HUES, if line.is_dashed { " dashed" } else { "" });
        let places = line.points.iter().map(|(at, height)| {
            format!(
                "{:.1} {:.1}",
                x.relative_position(*at) * WIDTH,
                (1.0 - y.relative_position(*height)) * HEIGHT
            )
        });
        let mut places: Vec<_> = places.collect();
        if let [one] = &places[..] {
            // Repeat the single point, because a zero-length line with round caps is drawn as a dot.
            places.push(one.clone());
        }
        let places = places.join(" ");
        write!(svg, "<polyline class=\"{class}\" points=\"{places}\"/>")
            .expect("writing to a String cannot fail");
        write!(legend, " <span class=\"{class}\">{}</span>", escape(&line.name))
            .expect("writing to a String cannot fail");
    }
    format!(
        "<figure><figcaption><b>{title}</b>{legend}</figcaption><svg viewBox=\"-{LEFT} -8 {} {}\" role=\"img\" \
         aria-label=\"{title}\">{svg}</svg></figure>",
        WIDTH + LEFT + 20.0,
        HEIGHT + 30.0
    )
}
