//! The text of vectors and tensors: nested JSON arrays, in which NaN and the infinities are strings.

use std::fmt::{self, Display, LowerExp};

use crate::element::{Element, Number};
use crate::error::{Result, TensorError, error, invalid, out_of_range};
use crate::limits::{DIMENSIONS_MAX, RANK_MAX};
use crate::tensor::{Tensor, narrowed};
use crate::tensor_type::{Length, TensorType, too_many_axes};
use crate::vector;

/// Splits the text of a tensor into its shape and the texts of its elements.
struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    shape: Vec<Length>,
    /// The depth of the elements, once one has been read.
    rank: Option<usize>,
    items: Vec<&'a str>,
}

impl Tensor<'_> {
    /// Parses a value of a type. If the type leaves the elements open, they are `bool`, `i64` or `f64`.
    ///
    /// # Errors
    /// Fails if the text is malformed, or like [`Self::cast`].
    pub fn parse(text: &str, to: TensorType) -> Result<Self> {
        if to.is_vector() {
            return parse_vector(text, to);
        }
        let mut parser =
            Parser { text, rest: text, shape: Vec::new(), rank: None, items: Vec::new() };
        parser.value(0)?;
        if !parser.rest.trim_ascii().is_empty() {
            return Err(malformed(text, to));
        }
        let are_all = |is: fn(&str) -> bool| parser.items.iter().all(|it| is(it));
        let element = to.element().unwrap_or_else(|| match parser.items[..] {
            [_, ..] if are_all(|it| it.parse::<bool>().is_ok()) => Element::Bool,
            [_, ..] if are_all(|it| it.parse::<i128>().is_ok()) => Element::I64,
            _ => Element::F64,
        });
        let numbers = parser.items.iter().map(|item| match item.parse::<bool>() {
            Ok(flag) => Ok(Number::Integer(flag.into())),
            Err(_) => number(item, element, element.name()).ok_or_else(|| malformed(text, to))?,
        });
        Self::collect(element, parser.shape.iter().flatten().copied().collect(), numbers)?.cast(to)
    }

    /// Writes the part that starts at an element and has these axes.
    fn write(&self, start: usize, shape: &[usize], out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [length, inner @ ..] = shape else {
            return match (self.element(), self.get(start)) {
                (Element::Bool, number) => write!(out, "{}", number != Number::Integer(0)),
                (_, Number::Integer(integer)) => write!(out, "{integer}"),
                (Element::F64, number) => write_float(number.float(), f64::DIGITS, out),
                (_, number) => write_float(number.real(), f32::DIGITS, out),
            };
        };
        let stride: usize = inner.iter().product();
        out.write_str("[")?;
        for index in 0..*length {
            out.write_str(if index == 0 { "" } else { "," })?;
            self.write(start + index * stride, inner, out)?;
        }
        out.write_str("]")
    }
}

impl Display for Tensor<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(0, self.shape(), out)
    }
}

impl Parser<'_> {
    fn consume(&mut self, symbol: char) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(symbol).map(|rest| self.rest = rest).is_some()
    }

    fn value(&mut self, depth: usize) -> Result<()> {
        let ragged = || invalid("the rows of a tensor must have the same length");
        if !self.consume('[') {
            let (item, rest) =
                self.rest.split_at(self.rest.find([',', ']']).unwrap_or(self.rest.len()));
            let item = item.trim_ascii();
            if item.is_empty() {
                return Err(malformed(self.text, TensorType::ANY));
            }
            self.items
                .push(item.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(item));
            (self.rest, self.rank) = (rest, Some(depth));
            return if self.shape.len() == depth { Ok(()) } else { Err(ragged()) };
        }
        if self.rank.is_some_and(|rank| rank <= depth) {
            return Err(ragged());
        } else if depth == RANK_MAX {
            return Err(too_many_axes());
        }
        self.shape.resize(self.shape.len().max(depth + 1), None);
        let mut length = 0;
        while !self.consume(']') {
            if length > 0 && !self.consume(',') {
                return Err(malformed(self.text, TensorType::ANY));
            }
            self.value(depth + 1)?;
            length += 1;
        }
        if *self.shape[depth].get_or_insert(length) == length { Ok(()) } else { Err(ragged()) }
    }
}

fn parse_vector(text: &str, to: TensorType) -> Result<Tensor<'static>> {
    let items = text.trim_ascii().strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let items = items.ok_or_else(|| malformed(text, to))?.trim_ascii();
    let (element, mut numbers) = (to.element().unwrap_or(Element::F32), Vec::new());
    for item in items.split(',').filter(|_| !items.is_empty()).take(DIMENSIONS_MAX + 1) {
        let number = number(item.trim_ascii(), element, to.name());
        numbers.push(vector::finite(number.ok_or_else(|| malformed(text, to))??, to)?);
    }
    vector::collect(&numbers, to)
}

/// Parses an element. Returns `None` if it is not a number. `name` is the type in an error.
fn number(text: &str, element: Element, name: &str) -> Option<Result<Number>> {
    let float = match element {
        // Rounding to a double first could change the result.
        Element::F32 => text.parse::<f32>().ok()?.into(),
        _ if !element.is_float()
            && let Ok(integer) = text.parse() =>
        {
            return Some(Ok(Number::Integer(integer)));
        }
        _ => text.parse::<f64>().ok()?,
    };
    // A double of this size may not be the integer that the text states.
    let is_inexact = !element.is_float() && float.abs() >= 2_f64.powi(53);
    if (float.is_infinite() || is_inexact) && text.contains(|it: char| it.is_ascii_digit()) {
        return Some(Err(out_of_range(text, name)));
    }
    Some(narrowed(Number::Float(float), element, name))
}

fn malformed(text: &str, to: TensorType) -> TensorError {
    error("22P02", format!("invalid input syntax for type {}: \"{text:.100}\"", to.name()))
}

/// Writes the fewest digits that identify a float. As in `PostgreSQL`, it has an exponent if it is small or exceeds `digits` digits.
fn write_float(
    float: impl Display + LowerExp,
    digits: u32,
    out: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    let scientific = format!("{float:e}");
    match scientific.split_once('e').and_then(|it| Some((it.0, it.1.parse::<i64>().ok()?))) {
        None => write!(out, "\"{}\"", scientific.replace("inf", "Infinity")),
        Some((_, exponent)) if (-4..digits.into()).contains(&exponent) => write!(out, "{float}"),
        Some((mantissa, exponent)) => write!(out, "{mantissa}e{exponent:+03}"),
    }
}
