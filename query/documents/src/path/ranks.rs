//! Makes the filters of a path exact for 64-bit integers, which the library compares as doubles.
//!
//! A query only selects locations, so the large numbers of the document and the path can be replaced with others that have the
//! same order and that doubles distinguish.

use std::ops::Range;

use serde_json::{Number, Value};

/// The smallest magnitude at which doubles lack integers.
const LARGE: f64 = 9_007_199_254_740_992.0;

/// The text of a path that has a filter.
pub(super) struct FilterText {
    text: String,
    /// The large literals and their positions.
    literals: Vec<(Range<usize>, Number)>,
}

impl FilterText {
    /// `syntax` is the text with blanks in place of its strings.
    pub(super) fn new(text: &str, syntax: &str) -> Self {
        let (mut literals, mut start) = (Vec::new(), 0);
        for word in syntax.split(|it| " \t\r\n=<>!&|?,()[]".contains(it)) {
            let number = word.parse().ok().filter(is_large);
            literals.extend(number.map(|it| (start..start + word.len(), it)));
            start += word.len() + 1;
        }
        Self { text: text.to_owned(), literals }
    }

    /// Replaces the large numbers of a document, and returns the path to use for it. Returns `None` if the document has none.
    pub(super) fn rank(&self, document: &mut Value) -> Option<String> {
        let mut numbers = Vec::new();
        collect_large(document, &mut numbers);
        if numbers.is_empty() {
            return None;
        }
        let literals = self.literals.iter().map(|it| &it.1);
        let mut magnitudes: Vec<_> =
            numbers.iter().map(|it| &**it).chain(literals).map(magnitude).collect();
        magnitudes.sort_unstable();
        let replacement = |number: &Number| {
            let rank = magnitudes.partition_point(|it| *it < magnitude(number));
            let ranked = f64::from_bits(LARGE.to_bits() + rank as u64);
            Number::from_f64(ranked.copysign(double(number))).expect("it is finite")
        };
        for number in numbers {
            *number = replacement(number);
        }
        let mut text = self.text.clone();
        for (range, literal) in self.literals.iter().rev() {
            text.replace_range(range.clone(), &replacement(literal).to_string());
        }
        Some(text)
    }
}

fn double(number: &Number) -> f64 {
    number.as_f64().unwrap_or_default()
}

fn is_large(number: &Number) -> bool {
    double(number).abs() >= LARGE
}

/// Returns a key that sorts like the magnitude of a large number.
#[expect(
    clippy::cast_possible_truncation,
    reason = "beyond the range of integers, the bits of the double decide"
)]
fn magnitude(number: &Number) -> (u64, u128) {
    let integer = number.as_i128().unwrap_or(double(number) as i128);
    (double(number).abs().to_bits(), integer.unsigned_abs())
}

fn collect_large<'a>(value: &'a mut Value, numbers: &mut Vec<&'a mut Number>) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|it| collect_large(it, numbers)),
        Value::Object(members) => members.values_mut().for_each(|it| collect_large(it, numbers)),
        Value::Number(number) if is_large(number) => numbers.push(number),
        _ => {}
    }
}
