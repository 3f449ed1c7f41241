//! The SQL types of vectors and tensors. A type states what is known about its values before a statement runs.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::element::Element::{self, F16, F32, I8};
use crate::error::{Result, TensorError, error};
use crate::limits::{DIMENSIONS_MAX, ELEMENTS_MAX, RANK_MAX};

/// The length of an axis, or `None` if it can differ between values.
pub type Length = Option<usize>;

const VARIABLE: u32 = u32::MAX;

/// A type such as `vector(3)`, `tensor<f32>[?,768]` or `tensor`. Its lengths are within the limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TensorType {
    is_vector: bool,
    element: Option<Element>,
    rank: Option<u8>,
    lengths: [u32; RANK_MAX],
}

impl TensorType {
    /// The type of all tensors.
    pub const ANY: Self =
        Self { is_vector: false, element: None, rank: None, lengths: [VARIABLE; RANK_MAX] };
    /// The type `vector`, with any number of dimensions.
    pub const VECTOR: Self =
        Self { is_vector: true, element: Some(F32), rank: Some(1), ..Self::ANY };

    /// Returns a tensor type. `None` stands for any element type or any rank.
    ///
    /// # Errors
    /// Fails if the shape exceeds a limit.
    pub fn new(element: Option<Element>, shape: Option<&[Length]>) -> Result<Self> {
        let mut lengths = [VARIABLE; RANK_MAX];
        let Some(shape) = shape else { return Ok(Self { element, ..Self::ANY }) };
        let rank = u8::try_from(shape.len()).ok().filter(|_| shape.len() <= RANK_MAX);
        let rank = rank.ok_or_else(too_many_axes)?;
        let count =
            shape.iter().flatten().fold(1, |all: usize, it| all.saturating_mul(*it.max(&1)));
        if count > ELEMENTS_MAX {
            let shape = shape_text(shape);
            let text =
                format!("a tensor can have {ELEMENTS_MAX} elements, but its shape is {shape}");
            return Err(error("54000", text));
        }
        for (stored, length) in lengths.iter_mut().zip(shape) {
            *stored = length.and_then(|it| it.try_into().ok()).unwrap_or(VARIABLE);
        }
        Ok(Self { is_vector: false, element, rank: Some(rank), lengths })
    }

    /// Returns a vector type. A number of dimensions that no vector has is left open.
    #[must_use]
    pub fn vector(element: Element, dimensions: Length) -> Self {
        let mut lengths = [VARIABLE; RANK_MAX];
        let dimensions = dimensions.filter(|it| (1..=DIMENSIONS_MAX).contains(it));
        lengths[0] = dimensions.and_then(|it| it.try_into().ok()).unwrap_or(VARIABLE);
        Self { element: Some(element), lengths, ..Self::VECTOR }
    }

    /// Parses the name of a type in lower case. Returns `None` if it is neither a vector nor a tensor type.
    ///
    /// `tensor<f32>[3,?]` can also be written as `tensor(f32, axes, 3, any)`, which an SQL parser accepts as a custom type.
    #[must_use]
    pub fn parse(text: &str) -> Option<Result<Self>> {
        let (name, rest) = text.split_at(text.find(['(', '<', '[']).unwrap_or(text.len()));
        if !["vector", "halfvec", "tensor"].contains(&name) || text.ends_with(")[]") {
            return None;
        }
        let rest = rest.replace('[', " axes ").replace('?', "any");
        let words = rest.split(['(', ')', '<', '>', ']', ',', ' ']).filter(|it| !it.is_empty());
        let words: Vec<_> = words.collect();
        let parsed =
            if name == "tensor" { parse_tensor(&words) } else { parse_vector(name, &words) };
        Some(parsed.unwrap_or_else(|| {
            let forms = "vector(n), vector(n, f16), vector(n, i8) or tensor<f32>[n, ?]";
            Err(error("22023", format!("the type {text} is invalid: use a form such as {forms}")))
        }))
    }

    /// Returns whether this is a vector type.
    #[must_use]
    pub fn is_vector(self) -> bool {
        self.is_vector
    }

    /// Returns the name without modifiers.
    #[must_use]
    pub fn name(self) -> &'static str {
        match (self.is_vector, self.element) {
            (true, Some(F16)) => "halfvec",
            (true, _) => "vector",
            (false, _) => "tensor",
        }
    }

    /// Returns the type of the elements, if all values have the same.
    #[must_use]
    pub fn element(self) -> Option<Element> {
        self.element
    }

    /// Returns the lengths of the axes, if all values have the same rank.
    #[must_use]
    pub fn shape(self) -> Option<Vec<Length>> {
        let lengths = self.lengths[..self.rank?.into()].iter();
        Some(lengths.map(|it| (*it != VARIABLE).then_some(*it as usize)).collect())
    }

    /// Returns the length of the first axis.
    #[must_use]
    pub fn dimensions(self) -> Length {
        (self.lengths[0] != VARIABLE).then_some(self.lengths[0] as usize)
    }

    /// Returns the type with the same elements and any shape.
    #[must_use]
    pub fn without_shape(self) -> Self {
        Self { rank: self.is_vector.then_some(1), lengths: Self::ANY.lengths, ..self }
    }

    /// Returns whether values of this type can have a shape.
    #[must_use]
    pub fn admits(self, shape: &[usize]) -> bool {
        let fits = |(own, found): (&u32, &usize)| *own == VARIABLE || *own as usize == *found;
        self.rank.is_none_or(|rank| usize::from(rank) == shape.len())
            && self.lengths.iter().zip(shape).all(fits)
    }

    /// Returns the type of a cast to this type: what this type leaves open is taken from the source.
    #[must_use]
    pub fn refined(self, source: Self) -> Self {
        let (element, rank) = (self.element.or(source.element), self.rank.or(source.rank));
        let mut refined = Self { element, rank, ..self };
        for (own, other) in refined.lengths.iter_mut().zip(source.lengths) {
            if *own == VARIABLE && rank == source.rank {
                *own = other;
            }
        }
        match element {
            Some(element) if self.is_vector => Self::vector(element, refined.dimensions()),
            _ => Self::new(element, refined.shape().as_deref()).unwrap_or(self),
        }
    }

    /// Returns the type to which values of both types convert implicitly. As in pgvector, `vector` converts to `halfvec`.
    #[must_use]
    pub fn common(self, other: Self) -> Option<Self> {
        let element = match [self.element, other.element] {
            _ if self.is_vector != other.is_vector => return None,
            [own, other] if own == other => own,
            both if self.is_vector => Some(if both.contains(&Some(F16)) { F16 } else { F32 }),
            _ => None,
        };
        let rank = self.rank.filter(|_| self.rank == other.rank);
        let is_shared = |axis: usize| rank.is_some() && self.lengths[axis] == other.lengths[axis];
        let lengths =
            std::array::from_fn(|it| if is_shared(it) { self.lengths[it] } else { VARIABLE });
        Some(Self { element, rank, lengths, ..self })
    }
}

impl fmt::Display for TensorType {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())?;
        if self.is_vector {
            return match (self.dimensions(), self.element) {
                (Some(dimensions), Some(I8)) => write!(formatter, "({dimensions}, i8)"),
                (Some(dimensions), _) => write!(formatter, "({dimensions})"),
                (None, Some(I8)) => formatter.write_str("(i8)"),
                (None, _) => Ok(()),
            };
        }
        match (self.element, self.shape()) {
            (None, None) => Ok(()),
            (element, shape) => {
                let shape = shape.as_deref().map_or_default(shape_text);
                write!(formatter, "<{}>{shape}", element.map_or("any", Element::name))
            }
        }
    }
}

impl From<TensorType> for String {
    fn from(tensor_type: TensorType) -> Self {
        tensor_type.to_string()
    }
}

impl TryFrom<String> for TensorType {
    type Error = TensorError;

    fn try_from(text: String) -> Result<Self> {
        Self::parse(&text).ok_or_else(|| error("22023", format!("{text} is not a tensor type")))?
    }
}

pub(crate) fn too_many_axes() -> TensorError {
    error("54000", format!("a tensor can have {RANK_MAX} axes"))
}

/// Formats a shape as `[3,?]`.
pub(crate) fn shape_text<L: Copy + Into<Length>>(shape: &[L]) -> String {
    let lengths = shape.iter().map(|it| (*it).into().map_or("?".to_owned(), |it| it.to_string()));
    format!("[{}]", lengths.collect::<Vec<_>>().join(","))
}

fn parse_vector(name: &str, modifiers: &[&str]) -> Option<Result<TensorType>> {
    let (element, lengths) = match modifiers {
        _ if name == "halfvec" => (F16, modifiers),
        [lengths @ .., last] if let Some(it @ (F32 | F16 | I8)) = Element::named(last) => {
            (it, lengths)
        }
        _ => (F32, modifiers),
    };
    let dimensions = match lengths {
        [] => None,
        [dimensions] => Some(dimensions.parse().ok()?),
        _ => return None,
    };
    Some(match dimensions {
        Some(found) if !(1..=DIMENSIONS_MAX).contains(&found) => {
            Err(error("22023", format!("the type {name} has 1 to {DIMENSIONS_MAX} dimensions")))
        }
        _ => Ok(TensorType::vector(element, dimensions)),
    })
}

fn parse_tensor(modifiers: &[&str]) -> Option<Result<TensorType>> {
    let [element, rest @ ..] = modifiers else { return Some(Ok(TensorType::ANY)) };
    let element = if *element == "any" { None } else { Some(Element::named(element)?) };
    let length =
        |word: &&str| if *word == "any" { Some(None) } else { word.parse().ok().map(Some) };
    let shape = match rest {
        [] => None,
        ["axes", lengths @ ..] => Some(lengths.iter().map(length).collect::<Option<Vec<_>>>()?),
        _ => return None,
    };
    Some(TensorType::new(element, shape.as_deref()))
}
