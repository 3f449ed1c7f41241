//! The text of a decimal number, and the key that sorts like its value. Neither needs an allocation.

/// The number `whole`.`fraction` × 10^`exponent`.
pub(crate) struct Digits<'a> {
    pub(super) is_negative: bool,
    pub(super) whole: &'a [u8],
    pub(super) fraction: &'a [u8],
    pub(super) exponent: i64,
}

impl<'a> Digits<'a> {
    /// Splits a finite number that has no blanks around it.
    pub(crate) fn scan(text: &'a str) -> Option<Self> {
        let digits =
            |text: &'a str| text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
        let (whole, rest) = digits(text.strip_prefix(['-', '+']).unwrap_or(text));
        let (fraction, rest) = rest.strip_prefix('.').map_or(("", rest), digits);
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let exponent = match rest.strip_prefix(['e', 'E']).map(str::parse::<i32>) {
            None if rest.is_empty() => 0,
            Some(Ok(exponent)) => exponent,
            Some(Err(error)) if *error.kind() == std::num::IntErrorKind::PosOverflow => i32::MAX,
            Some(Err(error)) if *error.kind() == std::num::IntErrorKind::NegOverflow => i32::MIN,
            _ => return None,
        };
        let (whole, fraction) = (whole.as_bytes(), fraction.as_bytes());
        Some(Self {
            is_negative: text.starts_with('-'),
            whole,
            fraction,
            exponent: exponent.into(),
        })
    }

    pub(super) fn all(&self) -> impl DoubleEndedIterator<Item = u8> {
        self.whole.iter().chain(self.fraction).copied()
    }

    /// Returns the number of leading zeros, and the position of the point after the first other digit. Returns `None` for 0.
    pub(super) fn significant(&self) -> Option<(usize, i64)> {
        let zeros = self.all().position(|it| it != b'0')?;
        Some((
            zeros,
            self.exponent + i64::try_from(self.whole.len()).ok()? - i64::try_from(zeros).ok()?,
        ))
    }

    /// Appends the key of a number, `NaN` or `Infinity`. Appends nothing and returns `false` for other text.
    ///
    /// A key is a byte for the sign, 5 for the magnitude, the significant digits and a terminator. A negative number inverts them.
    pub(crate) fn write_key(text: &str, out: &mut Vec<u8>) -> bool {
        let Some(digits) = Digits::scan(text) else {
            let class =
                [("-Infinity", 1), ("Infinity", 5), ("NaN", 6)].into_iter().find(|it| it.0 == text);
            out.extend(class.map(|it| it.1));
            return class.is_some();
        };
        let Some((leading, magnitude)) = digits.significant() else {
            out.push(3);
            return true;
        };
        let (class, mask) = if digits.is_negative { (2, u8::MAX) } else { (4, 0) };
        let end = digits.whole.len() + digits.fraction.len()
            - digits.all().rev().take_while(|it| *it == b'0').count();
        out.push(class);
        out.extend((magnitude + (1 << 39)).to_be_bytes()[3..].iter().map(|it| it ^ mask));
        out.extend(digits.all().take(end).skip(leading).chain([0]).map(|it| it ^ mask));
        true
    }
}
