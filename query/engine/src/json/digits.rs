//! Decides whether the numbers of a field are doubles or exact decimals.
//!
//! JSON does not distinguish the two. A number is exact if no program would print it for a double.

use datafusion::arrow::datatypes::DECIMAL128_MAX_PRECISION;
use serde::{Deserialize, Serialize};

use super::kind::Kind;

/// The digits that every double preserves.
const SHORT_DIGITS_MAX: usize = f64::DIGITS as usize;

/// The digits that identify every double.
const DOUBLE_DIGITS_MAX: usize = 17;

/// The most decimal places of amounts of money. Computed doubles have more, even milliseconds since 1970.
const AMOUNT_PLACES_MAX: u8 = 3;

/// The most decimal places of a field whose [`Length::Rounded`] numbers count as exact. With `%.17g`, a number below ten million has more.
const FIXED_PLACES_MAX: u8 = 9;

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
    /// More, but the number is the shortest text of a double.
    Double,
    /// A double with a fixed number of digits, as `printf` writes it. Many exact numbers have such digits by chance.
    Rounded,
    /// At most [`DOUBLE_DIGITS_MAX`], but not those of the nearest double. Some libraries print such digits for a double.
    Close,
    /// A double would lose a digit.
    Exact,
}

/// Returns whether a number is what a program prints for a double, either as its shortest text or with `printf`.
#[must_use]
pub fn is_double(number: &str) -> bool {
    let is_zero = || significant_digits(number).is_none_or(|it| it.1.is_empty());
    Digits::of(number.as_bytes()).length <= Length::Rounded
        && (number.parse() != Ok(0.0_f64) || is_zero())
}

/// Returns the sign of a finite number, its digits without zeros at either end, and the position of the point among them.
fn significant_digits(text: &str) -> Option<(bool, String, i64)> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let (all, exponent) = ([whole, fraction].concat(), exponent.parse::<i32>().ok()?);
    if all.is_empty() || !all.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    let digits = all.trim_start_matches('0');
    if digits.is_empty() {
        return Some((false, String::new(), 0));
    }
    let magnitude = i64::from(exponent) + i64::try_from(digits.len()).ok()?
        - i64::try_from(fraction.len()).ok()?;
    Some((text.starts_with('-'), digits.trim_end_matches('0').to_owned(), magnitude))
}

/// Returns the integer that represents a number in a decimal of 38 digits. Returns `None` unless that is exact.
pub(super) fn scaled_digits(text: &str, places: u8) -> Option<i128> {
    let (is_negative, digits, magnitude) = significant_digits(text)?;
    let len = u8::try_from(magnitude + i64::from(places))
        .ok()
        .filter(|it| *it <= DECIMAL128_MAX_PRECISION);
    let len = len.map(usize::from).filter(|it| digits.len() <= *it)?;
    format!("{}0{digits:0<len$}", if is_negative { "-" } else { "" }).parse().ok()
}

/// Returns the position of a number's last significant digit after the point, or `None` if `text` is not a number.
pub(crate) fn fraction_digits(text: &str) -> Option<i64> {
    let (_, digits, magnitude) = significant_digits(text.trim())?;
    Some((i64::try_from(digits.len()).ok()? - magnitude).max(0))
}

impl Digits {
    /// Returns the digits of a number.
    #[inline]
    pub(crate) fn of(token: &[u8]) -> Self {
        let count = |len: usize| u8::try_from(len).unwrap_or(u8::MAX);
        let unsigned = token.strip_prefix(b"-").unwrap_or(token);
        let whole = unsigned.iter().take_while(|it| it.is_ascii_digit()).count();
        if let [b'.', fraction @ ..] = &unsigned[whole..]
            && fraction.iter().all(u8::is_ascii_digit)
        {
            let digits =
                |length| Self { whole: count(whole), places: count(fraction.len()), length };
            if whole + fraction.len() <= SHORT_DIGITS_MAX {
                return digits(Length::Short);
            } else if is_shortest_double(unsigned, fraction.len()) {
                return digits(Length::Double);
            }
        }
        let text = str::from_utf8(token).ok();
        text.and_then(Self::of_text).unwrap_or(Self { whole: u8::MAX, ..Self::default() })
    }

    fn of_text(text: &str) -> Option<Self> {
        let count = |len: i64| u8::try_from(len.max(0)).unwrap_or(u8::MAX);
        let written @ (_, digits, magnitude) = &significant_digits(text)?;
        let places = count(i64::try_from(digits.len()).ok()? - magnitude);
        let double = text.parse::<f64>().ok()?;
        let is_written_as = |text: String| significant_digits(&text).as_ref() == Some(written);
        let length = match digits.len() {
            ..=SHORT_DIGITS_MAX => Length::Short,
            _ if is_written_as(format!("{double:e}")) => Length::Double,
            len if is_written_as(format!("{double:.*e}", len - 1)) => Length::Rounded,
            len if len <= DOUBLE_DIGITS_MAX => Length::Close,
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
            Length::Close | Length::Exact if fits => Kind::Decimal(self.places),
            Length::Exact => Kind::Mixed,
            Length::Double if fits && (1..=AMOUNT_PLACES_MAX).contains(&self.places) => {
                Kind::Decimal(self.places)
            }
            Length::Rounded if fits && (1..=FIXED_PLACES_MAX).contains(&self.places) => {
                Kind::Decimal(self.places)
            }
            _ => Kind::Float,
        }
    }
}

/// Returns whether an unsigned number of 16 or 17 digits is certainly the shortest text of a double. This decides most computed
/// numbers without formatting them.
#[expect(clippy::cast_precision_loss, reason = "the power of ten and the difference are exact")]
#[expect(clippy::cast_possible_truncation, reason = "the product is below 10^18")]
fn is_shortest_double(number: &[u8], places: usize) -> bool {
    const EXACT_POWER_MAX: usize = 22;
    let mut digits = number.iter().filter(|it| **it != b'.').map(|it| i64::from(it - b'0'));
    let scaled = digits.try_fold(0_i64, |sum, digit| sum.checked_mul(10)?.checked_add(digit));
    let is_long = |it: &i64| (10_i64.pow(15)..10_i64.pow(17)).contains(it) && it % 10 != 0;
    let Some(scaled) = scaled.filter(|it| is_long(it) && places <= EXACT_POWER_MAX) else {
        return false;
    };
    let Some(double) = str::from_utf8(number).ok().and_then(|it| it.parse::<f64>().ok()) else {
        return false;
    };
    let power = (0..places).fold(1.0, |it, _| it * 10.0);
    let product = double * power;
    let (whole, error) = (product as i64, double.mul_add(power, -product));
    // These distances are in units of the last digit. Every number within `reach` of the double is a text of it.
    let distance = |to: i64| ((whole - to) as f64 + (product - whole as f64) + error).abs();
    let (shorter, reach) = (scaled - scaled % 10, (double.next_up() - double) * power / 2.0);
    distance(scaled) < 0.499 && distance(shorter).min(distance(shorter + 10)) > reach + 0.001
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    quickcheck! {
        fn the_usual_texts_of_a_double_are_not_exact(bits: u64, small: i32) -> bool {
            [f64::from_bits(bits), f64::from(small) / 7.0].into_iter().all(|it| {
                let texts = [format!("{it}"), format!("{it:e}"), format!("{it:.16e}"), format!("{it:.18e}"), format!("{it:.20}")];
                texts.iter().all(|text| Digits::of(text.as_bytes()).length < Length::Close)
            })
        }

        fn the_shortcut_agrees_with_formatting(bits: u64, point: u8) -> bool {
            let digits = (10_u64.pow(15) + bits.wrapping_mul(0x9e37_79b9_7f4a_7c15) % 10_u64.pow(17)).to_string();
            let (whole, fraction) = digits.split_at(1 + usize::from(point % 15));
            let text = format!("{whole}.{fraction}");
            Some(Digits::of(text.as_bytes())) == Digits::of_text(&text)
        }
    }
}
