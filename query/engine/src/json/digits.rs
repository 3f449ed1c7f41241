//! Decides whether the numbers of a field are doubles or exact decimals.
//!
//! JSON does not distinguish the two. A number is exact if no program would print it for a double.

use datafusion::arrow::datatypes::DECIMAL128_MAX_PRECISION;
use serde::{Deserialize, Serialize};

use super::kind::Kind;
use crate::mixed::significant_digits;

/// The digits that every double preserves.
const SHORT_DIGITS_MAX: usize = f64::DIGITS as usize;

/// The digits that identify every double.
const DOUBLE_DIGITS_MAX: usize = 17;

/// The most decimal places of amounts of money. Computed doubles have more, even milliseconds since 1970.
const AMOUNT_PLACES_MAX: u8 = 3;

/// The digits before the point of a [`Kind::Small`].
const SMALL_DIGITS: u8 = 16;

/// Upper bounds on the digits of numbers of the type [`Kind::Float`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digits {
    /// The digits before the point, or the maximum for `NaN` and the infinities.
    pub(crate) whole: u8,
    pub(crate) places: u8,
    pub(crate) length: Length,
}

/// The significant digits of a number, in comparison with those of a double.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Length {
    /// At most [`SHORT_DIGITS_MAX`].
    #[default]
    Short,
    /// More, but the number is a text of a double.
    Double,
    /// A double would lose a digit.
    Exact,
}

impl Digits {
    /// Returns the digits of a number.
    #[inline]
    pub(crate) fn of(token: &[u8]) -> Self {
        let count = |len: usize| u8::try_from(len).unwrap_or(u8::MAX);
        let unsigned = token.strip_prefix(b"-").unwrap_or(token);
        let whole = unsigned.iter().take_while(|it| it.is_ascii_digit()).count();
        match &unsigned[whole..] {
            [b'.', fraction @ ..]
                if whole + fraction.len() <= SHORT_DIGITS_MAX
                    && fraction.iter().all(u8::is_ascii_digit) =>
            {
                Self { whole: count(whole), places: count(fraction.len()), length: Length::Short }
            }
            _ => str::from_utf8(token)
                .ok()
                .and_then(Self::of_text)
                .unwrap_or(Self { whole: u8::MAX, ..Self::default() }),
        }
    }

    fn of_text(text: &str) -> Option<Self> {
        let count = |len: i64| u8::try_from(len.max(0)).unwrap_or(u8::MAX);
        let written @ (_, digits, magnitude) = &significant_digits(text)?;
        let places = count(i64::try_from(digits.len()).ok()? - magnitude);
        let double = text.parse::<f64>().ok()?;
        let is_written_as = |text: String| significant_digits(&text).as_ref() == Some(written);
        let length = match digits.len() {
            ..=SHORT_DIGITS_MAX => Length::Short,
            // Some libraries print a last digit that is neither the shortest nor the nearest.
            ..=DOUBLE_DIGITS_MAX if !(1..10).contains(&places) => Length::Double,
            len if is_written_as(format!("{double:e}"))
                || is_written_as(format!("{double:.*e}", len - 1)) =>
            {
                Length::Double
            }
            _ => Length::Exact,
        };
        Some(Self { whole: count(*magnitude), places, length })
    }

    /// Returns the bounds that hold the numbers of both.
    #[inline]
    pub(crate) fn widened(self, other: Self) -> Self {
        Self {
            whole: self.whole.max(other.whole),
            places: self.places.max(other.places),
            length: self.length.max(other.length),
        }
    }

    /// Returns the type of a column that has these numbers and small integers.
    pub(crate) fn kind(self) -> Kind {
        let fits =
            self.whole.max(SMALL_DIGITS).saturating_add(self.places) <= DECIMAL128_MAX_PRECISION;
        match self.length {
            Length::Exact if fits => Kind::Decimal(self.places),
            Length::Exact => Kind::Mixed,
            Length::Double if fits && (1..=AMOUNT_PLACES_MAX).contains(&self.places) => {
                Kind::Decimal(self.places)
            }
            _ => Kind::Float,
        }
    }
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    quickcheck! {
        fn the_usual_texts_of_a_double_are_not_exact(bits: u64, small: i32) -> bool {
            [f64::from_bits(bits), f64::from(small) / 7.0].into_iter().all(|it| {
                let texts = [format!("{it}"), format!("{it:e}"), format!("{it:.16e}"), format!("{it:.18e}"), format!("{it:.20}")];
                texts.iter().all(|text| Digits::of(text.as_bytes()).length < Length::Exact)
            })
        }
    }
}
