//! Chooses among overloads, and finds the common type of values, by the rules in chapter 10 of the `PostgreSQL` manual.

use std::sync::Arc;

use pyralog_values::cast::{self, Context};
use pyralog_values::{Category, Error, Members, Result, Type};

use super::{Declaration, Pattern, built_in};
use crate::Typed;
use crate::suggestion::nearest;

pub(crate) const CAST_TEXT: &str = "cast the text, as in n::numeric or t::timestamp; TRY_CAST gives null for the values that it cannot convert";

/// Functions of other databases, and the expressions that replace them.
const EQUIVALENTS: [(&str, &str); 10] = [
    ("arg_max argmax max_by", "first_value(x ORDER BY key DESC NULLS LAST)"),
    ("arg_min argmin min_by", "first_value(x ORDER BY key)"),
    ("count_if countif", "count(*) FILTER (WHERE condition)"),
    ("date_diff datediff", "a difference of dates, or extract(epoch FROM later - earlier)"),
    ("first last", "first_value(x ORDER BY key) or last_value(x ORDER BY key)"),
    ("if iif", "CASE WHEN condition THEN a ELSE b END"),
    ("regexp_extract", "regexp_substr(text, pattern)"),
    ("strftime", "to_char(time, pattern)"),
    ("time_bucket", "date_bin(interval, time)"),
    ("arrow_typeof typeof", "pg_typeof(x)"),
];

/// The declaration that a call has chosen.
pub(crate) struct Resolved {
    pub(crate) declaration: Arc<Declaration>,
    /// One entry for each parameter.
    pub(crate) arguments: Vec<Argument>,
    pub(crate) result: Type,
}

/// The value of a parameter.
pub(crate) struct Argument {
    /// The position of the argument, or else the text of the default.
    pub(crate) value: Result<usize, String>,
    /// The type to which it is converted, if any.
    pub(crate) target: Option<Type>,
    /// Whether the value must also get the length or the scale of that type.
    pub(crate) is_exact: bool,
}

/// A declaration that can take the arguments.
struct Candidate<'a> {
    declaration: &'a Arc<Declaration>,
    /// The position of the parameter for each argument.
    positions: Vec<usize>,
    /// The type that `T` stands for.
    element: Type,
}

/// Chooses a declaration. `names` are those of the last arguments.
pub(crate) fn resolve(
    function: &str,
    declarations: &[Arc<Declaration>],
    arguments: &[Typed],
    names: &[String],
) -> Result<Resolved> {
    let mut types: Vec<_> = arguments.iter().map(|it| &it.sql_type).collect();
    let fitting = |types: &[&Type]| {
        declarations
            .iter()
            .filter_map(|it| Candidate::new(it, types, arguments, names))
            .collect::<Vec<_>>()
    };
    let mut best = fitting(&types);
    if best.is_empty() {
        // All integers of logs and files are `bigint`, whereas positions and counts are declared as `integer`.
        types.iter_mut().filter(|it| ***it == Type::BigInt).for_each(|it| *it = &Type::Integer);
        best = fitting(&types);
    }
    let known: Vec<_> = types.iter().copied().filter(|it| **it != Type::Unknown).collect();
    // The same type is assumed for the unknown arguments: first for an operator, and as a last resort for any function.
    let assumed = known
        .first()
        .filter(|first| known.iter().all(|it| it.general() == first.general()))
        .map(|it| vec![*it; types.len()]);
    let is_operator = !function.contains(char::is_alphabetic);
    if let Some(assumed) = assumed.as_ref().filter(|_| is_operator) {
        prefer(&mut best, |it| usize::from(it.exact_matches(assumed) == types.len()));
    }
    prefer(&mut best, |it| it.exact_matches(&types));
    // An overload of an extension must not make a call ambiguous that `PostgreSQL` accepts.
    let is_extension =
        |it: &Type| matches!(it, Type::Tensor(_) | Type::Mixed | Type::TimestampText);
    if !types.iter().copied().any(is_extension) {
        prefer(&mut best, |it| {
            usize::from(
                !(0..types.len()).filter_map(|position| it.exact_type(position)).any(is_extension),
            )
        });
    }
    prefer(&mut best, |candidate| {
        let is_preferred = |(position, own): &(usize, &&Type)| matches!(candidate.pattern(*position), Pattern::Exact(it) if it.general() == own.general() || it.is_preferred() && it.category() == own.category());
        types.iter().enumerate().filter(is_preferred).count()
    });
    for position in (0..types.len()).filter(|it| *types[*it] == Type::Unknown) {
        prefer(&mut best, |it| {
            usize::from(it.exact_type(position).is_some_and(|it| it.category() == Category::String))
        });
        let category = |it: &Candidate<'_>| it.exact_type(position).map(Type::category);
        if best.iter().all(|it| category(it) == category(&best[0])) {
            prefer(&mut best, |it| {
                usize::from(it.exact_type(position).is_some_and(Type::is_preferred))
            });
        }
    }
    if let Some(assumed) = &assumed {
        prefer(&mut best, |it| {
            usize::from(Candidate::new(it.declaration, assumed, arguments, names).is_some())
        });
    }
    prefer(&mut best, |it| {
        (0..types.len()).filter(|position| *it.pattern(*position) != Pattern::Any).count()
    });
    prefer(&mut best, |it| {
        usize::from(
            !it.declaration.signature.is_variadic
                && it.declaration.signature.parameters.len() == types.len(),
        )
    });
    match &best[..] {
        [] => Err(no_function(function, arguments, declarations)),
        // A field that has only been null gives null with each of them.
        [first, others @ ..]
            if others.is_empty()
                || arguments
                    .iter()
                    .any(|it| it.sql_type == Type::Unknown && it.expr.any_column_refs()) =>
        {
            Ok(first.resolved(&types))
        }
        _ => Err(Error::new("42725", format!("{} is ambiguous", describe(function, arguments)))
            .hint("cast its arguments")),
    }
}

/// Keeps the candidates with the highest score.
fn prefer<'a>(candidates: &mut Vec<Candidate<'a>>, score: impl Fn(&Candidate<'a>) -> usize) {
    let highest = candidates.iter().map(&score).max();
    candidates.retain(|it| Some(score(it)) == highest);
}

impl<'a> Candidate<'a> {
    fn new(
        declaration: &'a Arc<Declaration>,
        types: &[&Type],
        arguments: &[Typed],
        names: &[String],
    ) -> Option<Self> {
        let signature = &declaration.signature;
        let leading = signature.accepts(types.len()).then_some(types.len() - names.len())?;
        let labeled = names.iter().map(|name| {
            signature.parameter_names.iter().position(|it| it == name).filter(|it| *it >= leading)
        });
        let positions: Vec<_> = (0..leading).map(Some).chain(labeled).collect::<Option<_>>()?;
        if !names.is_empty()
            && !(0..signature.parameters.len() - signature.defaults.len())
                .all(|it| positions.contains(&it))
        {
            return None;
        }
        let mut elements = Vec::new();
        for ((own, position), argument) in types.iter().zip(&positions).zip(arguments) {
            let is_null =
                argument.expr.as_literal().is_some_and(datafusion::common::ScalarValue::is_null);
            match (signature.parameter(*position), own) {
                (Pattern::Element, _) | (Pattern::Array, Type::Unknown | Type::Mixed) => {
                    elements.push((*own, is_null));
                }
                (Pattern::Array, Type::Array(element) | Type::CatalogVector(element))
                | (Pattern::Map, Type::Map(element)) => elements.push((element, false)),
                // Only the overloads for arrays append to one.
                (Pattern::Any, Type::Array(_)) if signature.name == "||" => return None,
                (Pattern::Any, _) | (Pattern::Record, Type::Record(_)) => {}
                (Pattern::Exact(wanted), own)
                    if is_same_family(own, wanted)
                        || cast::context(own, wanted) == Some(Context::Implicit) => {}
                _ => return None,
            }
        }
        Some(Self { declaration, positions, element: common_type(elements).ok()? })
    }

    fn pattern(&self, argument: usize) -> &Pattern {
        self.declaration.signature.parameter(self.positions[argument])
    }

    fn exact_type(&self, argument: usize) -> Option<&Type> {
        if let Pattern::Exact(it) = self.pattern(argument) { Some(it) } else { None }
    }

    /// Counts the arguments that need no conversion. `T` counts only beside an array, or a function of any type would always win.
    fn exact_matches(&self, types: &[&Type]) -> usize {
        let is_array = |position: usize| {
            *self.pattern(position) == Pattern::Array && types[position].element().is_some()
        };
        let has_array = (0..types.len()).any(is_array);
        let is_exact = |(position, own): &(usize, &&Type)| match self.pattern(*position) {
            Pattern::Exact(wanted) => {
                wanted.general() == own.general() || is_same_family(own, wanted)
            }
            Pattern::Element => has_array && own.general() == self.element.general(),
            Pattern::Array => is_array(*position),
            Pattern::Record | Pattern::Map => true,
            Pattern::Any => false,
        };
        types.iter().enumerate().filter(is_exact).count()
    }

    fn resolved(&self, types: &[&Type]) -> Resolved {
        let signature = &self.declaration.signature;
        let concrete = |pattern: &Pattern| match pattern {
            Pattern::Exact(it) => Some(it.clone()),
            Pattern::Element => Some(self.element.clone()),
            Pattern::Array => Some(self.element.clone().array()),
            _ => None,
        };
        let argument = |position: usize| {
            let (pattern, first_default) = (
                signature.parameter(position),
                signature.parameters.len() - signature.defaults.len(),
            );
            let source = self
                .positions
                .get(position)
                .filter(|it| **it == position)
                .copied()
                .or_else(|| self.positions.iter().position(|it| *it == position));
            let target = match (pattern, source.map(|it| types[it])) {
                (Pattern::Exact(wanted), Some(own)) if is_same_family(own, wanted) => None,
                // A string beside a vector or a tensor has the same elements.
                (Pattern::Exact(wanted), Some(Type::Unknown))
                    if let Some(Type::Tensor(peer)) =
                        types.iter().find(|it| is_same_family(it, wanted)) =>
                {
                    Some(Type::Tensor(peer.without_shape()))
                }
                _ => concrete(pattern),
            };
            let value = source.ok_or_else(|| signature.defaults[position - first_default].clone());
            Argument { value, target, is_exact: !matches!(pattern, Pattern::Exact(_)) }
        };
        Resolved {
            declaration: Arc::clone(self.declaration),
            arguments: (0..signature.parameters.len().max(types.len())).map(argument).collect(),
            result: concrete(&signature.result).unwrap_or(Type::Unknown),
        }
    }
}

/// Returns whether both types are vectors, or both are tensors.
fn is_same_family(own: &Type, wanted: &Type) -> bool {
    matches!((own, wanted), (Type::Tensor(a), Type::Tensor(b)) if a.is_vector() == b.is_vector())
}

/// Returns the type that can hold values of all these types, or two that conflict. The flag marks a literal null.
///
/// The type has a length or a scale only if all values have the same.
pub(crate) fn common_type<'t>(
    types: impl IntoIterator<Item = (&'t Type, bool)>,
) -> Result<Type, [Type; 2]> {
    let (mut common, mut has_string) = (Type::Unknown, false);
    for (next, is_null) in types {
        has_string |= *next == Type::Unknown && !is_null;
        common = merge(&common, next).ok_or_else(|| [common.clone(), next.clone()])?;
    }
    Ok(match common {
        Type::Unknown => Type::Text,
        Type::Tensor(it) if has_string => Type::Tensor(it.without_shape()),
        other if has_string => other.general(),
        other => other,
    })
}

fn merge(first: &Type, second: &Type) -> Option<Type> {
    let converts = |from, to| cast::context(from, to) == Some(Context::Implicit);
    Some(match (first, second) {
        _ if first == second => first.clone(),
        (Type::Unknown, only) | (only, Type::Unknown) => only.clone(),
        (Type::Mixed, Type::Jsonb) | (Type::Jsonb, Type::Mixed) => Type::Jsonb,
        (Type::Mixed, _) | (_, Type::Mixed) => Type::Mixed,
        (Type::TimestampText, time) | (time, Type::TimestampText)
            if time.category() == Category::DateTime && *time != Type::Time =>
        {
            Type::TimestampTz
        }
        (Type::Array(a) | Type::CatalogVector(a), Type::Array(b) | Type::CatalogVector(b)) => {
            merge(a, b)?.array()
        }
        (Type::Map(a), Type::Map(b)) => Type::Map(Arc::new(merge(a, b)?)),
        (Type::Record(a), Type::Record(b)) => {
            // Records are converted by position, which would mix up objects whose fields differ.

            let fits = a.len() == b.len()
                && (a.is_row || b.is_row || a.iter().zip(&**b).all(|it| it.0.0 == it.1.0));
            let fields = a.iter().zip(&**b).map(|(a, b)| Some((a.0.clone(), merge(&a.1, &b.1)?)));
            Type::Record(fields.collect::<Option<Members>>().filter(|_| fits)?.row_if(a.is_row))
        }
        (Type::Tensor(a), Type::Tensor(b)) => Type::Tensor(a.common(*b)?),
        _ if first.category() != second.category() => return None,
        _ if let (Some(a), Some(b)) = (first.digits(), second.digits())
            && !(first.is_integer() && second.is_integer()) =>
        {
            if a.1 == b.1 {
                Type::decimal(a.0.max(b.0), a.1)
            } else {
                Type::Numeric
            }
        }
        _ if converts(first, second) && !converts(second, first) => second.general(),
        _ if converts(second, first) => first.general(),
        (Type::Nanoseconds { has_zone: false }, other)
        | (other, Type::Nanoseconds { has_zone: false }) => merge(&Type::Timestamp, other)?,
        (Type::Nanoseconds { .. }, other) | (other, Type::Nanoseconds { .. }) => {
            merge(&Type::TimestampTz, other)?
        }
        _ if first.category() == Category::String => Type::Text,
        _ => return None,
    })
}

fn describe(function: &str, arguments: &[Typed]) -> String {
    let types: Vec<_> = arguments.iter().map(|it| it.sql_type.to_string()).collect();
    match (function, &types[..]) {
        ("$element" | "$slice" | "$subscript", [own, ..]) => {
            format!("subscript of this kind for {own}")
        }
        _ if function.contains(char::is_alphabetic) => {
            format!("function {function}({})", types.join(", "))
        }
        (_, [left, right]) => format!("operator {left} {function} {right}"),
        _ => format!("operator {function} {}", types.join(" ")),
    }
}

/// Returns the error for a call that none of the declarations with its name accepts.
pub(crate) fn no_function(
    function: &str,
    arguments: &[Typed],
    declarations: &[Arc<Declaration>],
) -> Error {
    if declarations.is_empty() && function.contains(char::is_alphabetic) {
        let names: Vec<_> =
            built_in().names().filter(|it| it.starts_with(char::is_alphabetic)).collect();
        let equivalent = EQUIVALENTS
            .iter()
            .find(|it| it.0.split(' ').any(|it| it == function))
            .map(|it| format!("write {}", it.1));
        let hint = equivalent
            .or_else(|| nearest(function, &names).map(|it| format!("did you mean `{it}`?")));
        let error = Error::new("42883", format!("there is no function `{function}`"));
        return error.hint(
            hint.unwrap_or_else(|| "SHOW FUNCTIONS lists the available functions".to_owned()),
        );
    }
    let error = Error::new("42883", format!("there is no {}", describe(function, arguments)));
    let takes_text = |position: usize| {
        declarations
            .iter()
            .any(|it| it.signature.parameters.get(position) == Some(&Pattern::Exact(Type::Text)))
    };
    if arguments
        .iter()
        .enumerate()
        .any(|(position, it)| it.sql_type.category() == Category::String && !takes_text(position))
    {
        return error.hint(CAST_TEXT);
    }
    let list = |it: &Arc<Declaration>| {
        format!(
            "({})",
            it.signature.parameters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        )
    };
    match declarations.len() {
        1..=4 => error.hint(format!(
            "cast the arguments to {}",
            declarations.iter().map(list).collect::<Vec<_>>().join(" or ")
        )),
        _ => error.hint("cast the arguments"),
    }
}
