//! Casts each part of a list or a struct like a single value of its type, and casts text to a list.
//!
//! The other rules correct only the casts of single values. Here they analyze one for each pair of types, and a function applies the
//! result to the parts. Arrow's cast then changes only the structure.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray as _, ListBuilder, RecordBatch, StringViewBuilder, make_array,
};
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion::common::config::ConfigOptions;
use datafusion::common::scalar::copy_array_data;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, exec_err, internal_err};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{
    Cast, ColumnarValue, EmptyRelation, Expr, ExprSchemable as _, LogicalPlan, TryCast, cast,
    ident, try_cast,
};
use datafusion::optimizer::{Analyzer, AnalyzerRule};
use datafusion::physical_expr::create_physical_expr;

use super::arithmetic::exact_cast;
use super::casts::{counterpart, parts};
use super::{as_text, epochs, input_schema, project, rewrite_expressions};
use crate::function::conversion;
use crate::list_text;

/// The rule for the casts that a statement states, which runs first, or for those that coercion adds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum CastParts {
    Explicit,
    Implicit,
}

impl AnalyzerRule for CastParts {
    fn analyze(&self, plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
        let (is_explicit, mut known) = (*self == Self::Explicit, HashMap::new());
        let rewritten = plan.transform_up_with_subqueries(|node| {
            let schema = input_schema(&node);
            let rewrite = |mut expr| {
                let is_try = matches!(expr, Expr::TryCast(_));
                if let Expr::Cast(Cast { expr: value, field })
                | Expr::TryCast(TryCast { expr: value, field }) = &mut expr
                    && field.data_type().is_nested()
                    // The rules name the field of a cast that they add.
                    && (!is_explicit || field.name().is_empty())
                    && let Ok(from) = value.get_type(&schema)
                {
                    let key = (from.clone(), field.data_type().clone(), is_try);
                    if !known.contains_key(&key) {
                        let found = Caster { options, is_explicit, is_try }.of(&from, &key.1)?;
                        known.insert(key.clone(), found);
                    }
                    if let Some(Converter { result, convert }) = known[&key].clone() {
                        let name = format!(
                            "{}{self:?}_parts_as_{}",
                            if is_try { "try_" } else { "" },
                            key.1
                        );
                        let function = conversion(&name, [from, result], move |it| convert(it));
                        **value = function.call(vec![std::mem::take(value)]);
                    }
                }
                Ok(expr)
            };
            rewrite_expressions(node, rewrite).map(Transformed::yes)
        });
        Ok(rewritten?.data)
    }

    fn name(&self) -> &'static str {
        "cast_parts"
    }
}

/// Returns a function that casts values outside a plan, as `CAST` would.
pub(crate) fn explicit_cast(
    from: &DataType,
    to: &DataType,
    options: &ConfigOptions,
) -> Result<Arc<Convert>> {
    let (corrected, to) =
        (Caster { options, is_explicit: true, is_try: false }.of(from, to)?, to.clone());
    Ok(Arc::new(move |values| {
        let values =
            corrected.as_ref().map_or(Ok(Arc::clone(values)), |it| (it.convert)(values))?;
        let count = values.len();
        ColumnarValue::Array(values).cast_to(&to, None)?.into_array(count)
    }))
}

pub(crate) type Convert = dyn Fn(&ArrayRef) -> Result<ArrayRef> + Send + Sync;

#[derive(Clone)]
struct Converter {
    result: DataType,
    convert: Arc<Convert>,
}

/// Builds the converters for one kind of cast. There is none if Arrow's cast is right.
struct Caster<'a> {
    options: &'a ConfigOptions,
    is_explicit: bool,
    is_try: bool,
}

impl Caster<'_> {
    fn of(&self, from: &DataType, to: &DataType) -> Result<Option<Converter>> {
        match (from.is_nested(), to.is_nested()) {
            _ if from == to || from.is_null() || from.is_string() && to.is_string() => Ok(None),
            (true, true) => self.of_parts(from, to),
            (false, true)
                if self.is_explicit && from.is_string() && matches!(to, DataType::List(_)) =>
            {
                self.of_text(to).map(Some)
            }
            (false, false) => self.of_value(from, to),
            _ => Ok(None),
        }
    }

    fn of_value(&self, from: &DataType, to: &DataType) -> Result<Option<Converter>> {
        let columns = Arc::new(Schema::new([Arc::new(Field::new("part", from.clone(), true))]));
        let (schema, mut part) =
            (Arc::new(DFSchema::try_from(Arc::clone(&columns))?), ident("part"));
        let convert = if self.is_try { try_cast } else { cast };
        let uncorrected = convert(part.clone(), to.clone());
        if self.is_explicit && to.is_string() {
            as_text::convert(&mut part, &schema);
        }
        let value = convert(part, to.clone());
        let mut value = if self.is_explicit { exact_cast(value, &schema) } else { value };
        if self.is_explicit {
            epochs::convert(&mut value, &schema);
        }
        let rows = EmptyRelation { produce_one_row: false, schema: Arc::clone(&schema) };
        let plan = project(LogicalPlan::EmptyRelation(rows), vec![value])?;
        let plan =
            Analyzer::with_rules(super::all()).execute_and_check(plan, self.options, |_, _| {})?;
        let Some(value) = plan.expressions().pop().map(Expr::unalias) else {
            return internal_err!("the analysis has removed a cast");
        };
        if value == uncorrected {
            return Ok(None);
        }
        let value = create_physical_expr(
            &value,
            &schema,
            &ExecutionProps::new(),
            &PhysicalPlanningContext::default(),
        )?;
        let convert = move |parts: &ArrayRef| {
            let rows = RecordBatch::try_new(Arc::clone(&columns), vec![Arc::clone(parts)])?;
            value.evaluate(&rows)?.into_array(parts.len())
        };
        Ok(Some(Converter { result: to.clone(), convert: Arc::new(convert) }))
    }

    fn of_parts(&self, from: &DataType, to: &DataType) -> Result<Option<Converter>> {
        let (mut fields, mut converters) = (parts(from).to_vec(), Vec::new());
        for (index, field) in fields.iter_mut().enumerate() {
            if let Some(to) = counterpart(from, index, to)
                && let Some(Converter { result, convert }) = self.of(field.data_type(), to)?
            {
                let is_nullable = field.is_nullable() || self.is_try;
                *field = Arc::new(Field::new(field.name(), result, is_nullable));
                converters.push((index, convert));
            }
        }
        if converters.is_empty() {
            return Ok(None);
        }
        let result = with_parts(from, &fields);
        let own = result.clone();
        let convert = move |values: &ArrayRef| {
            // A slice of lists still has the elements of the other rows.
            let data = copy_array_data(&values.to_data());
            let mut children = data.child_data().to_vec();
            for (index, convert) in &converters {
                children[*index] = convert(&make_array(children[*index].clone()))?.to_data();
            }
            Ok(make_array(data.into_builder().data_type(own.clone()).child_data(children).build()?))
        };
        Ok(Some(Converter { result, convert: Arc::new(convert) }))
    }

    fn of_text(&self, to: &DataType) -> Result<Converter> {
        let (texts, is_try) = (DataType::new_list(DataType::Utf8View, true), self.is_try);
        Ok(match self.of_parts(&texts, to)? {
            None => Converter { result: texts, convert: Arc::new(move |it| split(it, is_try)) },
            Some(Converter { result, convert }) => {
                Converter { result, convert: Arc::new(move |it| convert(&split(it, is_try)?)) }
            }
        })
    }
}

/// Replaces the [`parts`] of a type.
fn with_parts(data_type: &DataType, fields: &[FieldRef]) -> DataType {
    let first = Arc::clone(&fields[0]);
    match *data_type {
        DataType::List(_) => DataType::List(first),
        DataType::LargeList(_) => DataType::LargeList(first),
        DataType::FixedSizeList(_, length) => DataType::FixedSizeList(first, length),
        DataType::Map(_, is_sorted) => DataType::Map(first, is_sorted),
        _ => DataType::Struct(fields.into()),
    }
}

fn split(texts: &ArrayRef, is_try: bool) -> Result<ArrayRef> {
    let mut lists = ListBuilder::new(StringViewBuilder::new());
    for text in compute::cast(texts, &DataType::Utf8View)?.as_string_view() {
        // `->` gives this text for a null.
        match text.filter(|it| *it != "null").map(|it| (it, list_text::split(it))) {
            Some((text, None)) if !is_try => {
                return exec_err!(
                    "the text '{text:.100}' is not a list\nwrite [x] for a list of one value, or use string_to_array"
                );
            }
            found => lists.append_option(found.and_then(|it| it.1)),
        }
    }
    Ok(Arc::new(lists.finish()))
}
