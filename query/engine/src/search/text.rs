//! The SQL functions of full-text search: `match`, `bm25` and `snippet`.
//!
//! They are ordinary functions of a row's text. A table provider that has an index may recognize two kinds of filters:
//!
//! - For a [`TextSearch`], it may omit rows that do not match. The plan evaluates the filter again.
//! - For a [`StatisticsRequest`], it may supply the statistics of some rows, and must then return exactly the other rows.

mod statistics;

use pyralog_sql::Typed;
use pyralog_sql::functions::Functions;
use pyralog_values::Type;
use std::borrow::Cow;
use std::cell::OnceCell;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, BooleanArray, Float64Array, StringViewArray,
};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{DataFusionError, Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use pyralog_search::SearchError;
use pyralog_search::text::{Scorer, SnippetStyle, Statistics, TextQuery, Tokenizer, any_word};

use crate::error::external;
use crate::failure::Failure;
use statistics::Collection;
pub use statistics::StatisticsRequest;
pub(crate) use statistics::{bind_collections, count_collections, has_scores};

/// The position of the number of words among the arguments of `snippet`. All other arguments are texts.
const WORDS_ARGUMENT: usize = 3;

/// A filter of the form `match(operand, constant [, constant])`.
#[derive(Debug, PartialEq)]
pub struct TextSearch<'e> {
    /// The searched text, as an expression over the columns of the scan.
    pub operand: &'e Expr,
    /// The query. An index can serve it only if it has the same [tokenizer](TextQuery::tokenizer).
    pub query: TextQuery,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct TextFunction {
    kind: FunctionKind,
    signature: Signature,
}

#[derive(Debug, PartialEq, Eq, Hash)]
enum FunctionKind {
    Match,
    Snippet,
    /// `bm25` as the statement has it. The analyzer finds its collection, and the physical planner counts that.
    Score,
    ScoreIn(Box<Collection>),
    ScoreWith(Statistics),
}

/// The arguments of a call. A constant is an array of one value.
struct Arguments {
    arrays: Vec<ArrayRef>,
    rows: usize,
}

/// Declares the functions. Bytes and JSON are searched as they are, because a cast would hide the column from its index.
pub(crate) fn declare(all: &mut Functions) {
    all.row("any_word(text) text", |row| Ok(any_word(row.text(0)).into()));
    for text in ["text", "bytea", "json", "jsonb"] {
        for rest in ["text", "text, text", "text, text, int8", "text, text, int8, text, text"] {
            let mut add = |name, result: Type, kind: fn() -> FunctionKind| {
                let signature = format!("{name}({text}, {rest}) {}", result.internal_name());
                let declared = all.rewrite(&signature, move |_, arguments| {
                    Ok(Typed::new(
                        kind().function().call(arguments.into_iter().map(|it| it.expr).collect()),
                        result.clone(),
                    ))
                });
                if name == "bm25" {
                    declared.stable();
                }
            };
            add("snippet", Type::Text, || FunctionKind::Snippet);
            if !rest.contains("int8") {
                add("match", Type::Boolean, || FunctionKind::Match);
                add("bm25", Type::Double, || FunctionKind::Score);
            }
        }
    }
}

/// Returns the functions that need only their arguments, so that any server can call them.
pub(crate) fn local_functions() -> [ScalarUDF; 2] {
    [FunctionKind::Match, FunctionKind::Snippet].map(FunctionKind::function)
}

impl<'e> TextSearch<'e> {
    /// Returns the searches among the filters of a scan. Every wanted row satisfies all of them.
    pub fn among(filters: &'e [Expr]) -> impl Iterator<Item = Self> {
        filters.iter().filter_map(|filter| {
            let (FunctionKind::Match, arguments) = FunctionKind::of(filter)? else { return None };
            // The filter reports an invalid query.
            Some(Self { operand: arguments.first()?, query: constant_query(arguments).ok()?? })
        })
    }
}

/// Returns the search that a call of `bm25` scores, and the statistics of its collection.
pub(super) fn scored_search(expr: &Expr) -> Option<(TextSearch<'_>, &Statistics)> {
    let (FunctionKind::ScoreWith(statistics), arguments) = FunctionKind::of(expr)? else {
        return None;
    };
    Some((
        TextSearch { operand: arguments.first()?, query: constant_query(arguments).ok()?? },
        statistics,
    ))
}

impl FunctionKind {
    fn of(expr: &Expr) -> Option<(&Self, &[Expr])> {
        let Expr::ScalarFunction(call) = expr else { return None };
        Some((&call.func.inner().downcast_ref::<TextFunction>()?.kind, &call.args))
    }

    fn function(self) -> ScalarUDF {
        // A score also depends on the other rows, so it must not be stored in a view or a generated column.
        let is_local = matches!(self, Self::Match | Self::Snippet);
        let volatility = if is_local { Volatility::Immutable } else { Volatility::Stable };
        TextFunction { kind: self, signature: Signature::variadic_any(volatility) }.into()
    }
}

impl ScalarUDFImpl for TextFunction {
    fn name(&self) -> &'static str {
        match self.kind {
            FunctionKind::Match => "match",
            FunctionKind::Snippet => "snippet",
            _ => "bm25",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(match self.kind {
            FunctionKind::Match => DataType::Boolean,
            FunctionKind::Snippet => DataType::Utf8View,
            _ => DataType::Float64,
        })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_constant = call.args.iter().all(|it| matches!(it, ColumnarValue::Scalar(_)));
        let arrays = call.args.iter().map(|it| match it {
            ColumnarValue::Scalar(value) => value.to_array(),
            ColumnarValue::Array(array) => Ok(Arc::clone(array)),
        });
        let rows = if is_constant { 1 } else { call.number_rows };
        let arguments = Arguments { arrays: arrays.collect::<Result<_>>()?, rows };
        let result: ArrayRef = match &self.kind {
            FunctionKind::Match => Arc::new(
                arguments.map::<_, BooleanArray>(|text, query, _| Ok(query.matches(text)))?,
            ),
            FunctionKind::Snippet => {
                Arc::new(arguments.map::<_, StringViewArray>(|text, query, row| {
                    query.snippet(text, arguments.style(row))
                })?)
            }
            FunctionKind::ScoreWith(statistics) => {
                // The query is a constant.
                let scorer = OnceCell::new();
                Arc::new(arguments.map::<_, Float64Array>(|text, query, _| {
                    Ok(scorer.get_or_init(|| Scorer::new(query.clone(), statistics)).score(text))
                })?)
            }
            FunctionKind::Score | FunctionKind::ScoreIn(_) => {
                return exec_err!("bm25 is only available in a query");
            }
        };
        if is_constant {
            return ScalarValue::try_from_array(&result, 0).map(ColumnarValue::Scalar);
        }
        Ok(ColumnarValue::Array(result))
    }
}

impl Arguments {
    /// Computes a value from the text, the query and the number of each row that has no null argument.
    fn map<T, A: FromIterator<Option<T>>>(
        &self,
        compute: impl Fn(&str, &TextQuery, usize) -> Result<T, SearchError>,
    ) -> Result<A> {
        let (texts, mut parsed) = (Texts::of(&self.arrays[0])?, None);
        let values = (0..self.rows).map(|row| {
            let has_null = self.arrays[1..]
                .iter()
                .any(|it| it.data_type().is_null() || it.is_null(row % it.len()));
            let Some(text) = texts.get(row % texts.len()).filter(|_| !has_null) else {
                return Ok(None);
            };
            let written = (self.text(1, row).unwrap_or_default(), self.text(2, row));
            let query = match &mut parsed {
                Some((last, query)) if *last == written => query,
                other => &mut other.insert((written, parse(written.0, written.1)?)).1,
            };
            compute(&text, query, row).map(Some)
        });
        values.collect::<Result<A, SearchError>>().map_err(failure)
    }

    fn text(&self, argument: usize, row: usize) -> Option<&str> {
        let array = self.arrays.get(argument)?;
        Some(array.as_string_view().value(row % array.len()))
    }

    fn style(&self, row: usize) -> SnippetStyle<'_> {
        let default = SnippetStyle::default();
        let words = self.arrays.get(WORDS_ARGUMENT).map_or(default.words, |array| {
            array.as_primitive::<Int64Type>().value(row % array.len()).try_into().unwrap_or(0)
        });
        let marker = |offset| self.text(WORDS_ARGUMENT + offset, row);
        SnippetStyle {
            words,
            start: marker(1).unwrap_or(default.start),
            end: marker(2).unwrap_or(default.end),
        }
    }
}

/// An array of strings or of bytes, as the text functions read it. Bytes that are not UTF-8 separate words.
#[derive(Debug)]
pub struct Texts(ArrayRef);

impl Texts {
    /// Wraps an array without copying its values.
    ///
    /// # Errors
    /// Fails if the array cannot be cast to text.
    pub fn of(array: &ArrayRef) -> Result<Self> {
        let is_binary = array.data_type().is_binary();
        Ok(Self(cast(array, if is_binary { &DataType::BinaryView } else { &DataType::Utf8View })?))
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn get(&self, row: usize) -> Option<Cow<'_, str>> {
        self.0.is_valid(row).then(|| match self.0.as_string_view_opt() {
            Some(texts) => texts.value(row).into(),
            None => String::from_utf8_lossy(self.0.as_binary_view().value(row)),
        })
    }

    /// Returns the text of each row, or `None` for a null.
    pub fn rows(&self) -> impl Iterator<Item = Option<Cow<'_, str>>> {
        (0..self.len()).map(|row| self.get(row))
    }
}

pub(super) fn failure(error: SearchError) -> DataFusionError {
    external(Failure::from(error))
}

fn parse(query: &str, tokenizer: Option<&str>) -> Result<TextQuery, SearchError> {
    TextQuery::parse(query, tokenizer.map_or(Ok(Tokenizer::default()), str::parse)?)
}

/// Returns the query of a call in an optimized plan, or `None` if it or the tokenizer is null.
fn constant_query(arguments: &[Expr]) -> Result<Option<TextQuery>> {
    let texts = arguments.iter().skip(1).map(|it| it.as_literal()?.try_as_str());
    match texts.collect::<Option<Vec<_>>>().as_deref() {
        Some([Some(query)]) => parse(query, None).map(Some).map_err(failure),
        Some([Some(query), tokenizer @ Some(_)]) => {
            parse(query, *tokenizer).map(Some).map_err(failure)
        }
        Some(_) => Ok(None),
        None => plan_err!("the query and the tokenizer of bm25 must be constants or parameters"),
    }
}
