//! Converts columns to JSON text, where the encoders of `DataFusion` would reject them or lose their types.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::datasource::file_format::csv::CsvFormatFactory;
use datafusion::datasource::file_format::format_as_file_type;
use datafusion::functions::core::expr_fn::named_struct;
use datafusion::logical_expr::dml::CopyTo;
use datafusion::logical_expr::{Expr, LogicalPlanBuilder, Signature, Volatility, lit};

use crate::function::scalar_function;
use crate::json;
use crate::mixed::Classes;
use crate::padded::{self, Form};
use crate::rules::result_classes;

/// Converts structs, lists and maps to JSON text, because the cells of a CSV file cannot be nested.
pub(super) fn nested_as_json(copy: &mut CopyTo) -> Result<()> {
    let columns = copy.input.schema().iter().zip(result_classes(&copy.input));
    let columns = columns.map(|((table, field), classes)| {
        let column = Expr::from((table, field));
        if !padded::value_type(field.data_type()).is_nested() {
            return column;
        }
        to_json(column, classes).alias_qualified(table.cloned(), field.name())
    });
    project(copy, columns.collect())?;
    Form::Text.plan(&mut copy.input)
}

/// Encodes the rows of a JSON file that has mixed or padded columns, whose numbers `DataFusion` would not write as numbers. The lines
/// are then written as the only column of a CSV file without quotes.
pub(super) fn rows_as_json(copy: &mut CopyTo) -> Result<()> {
    const KEEP: &str = "execution.keep_partition_by_columns";
    let keeps_partitions = copy.options.get(KEEP).is_some_and(|it| it == "true");
    let (mut columns, mut fields, mut all) = (Vec::new(), Vec::new(), Vec::new());
    for (column, classes) in copy.input.schema().iter().zip(result_classes(&copy.input)) {
        let name = column.1.name();
        let is_partition = copy.partition_by.contains(name);
        columns.extend(is_partition.then(|| Expr::from(column)));
        if keeps_partitions || !is_partition {
            // A struct would drop the metadata of a `char(n)`.
            let value = match padded::char_length(column.1) {
                Some(_) => Form::Text.expr(column.into(), column.1)?,
                None => column.into(),
            };
            fields.extend([lit(name), value]);
            all.push(classes.within(name));
        }
    }
    let classes: Classes = all.into_iter().collect();
    if !classes.has_numbers()
        && !copy.input.schema().fields().iter().any(|it| Form::Text.changes(it))
    {
        return Ok(());
    }
    columns.push(to_json(named_struct(fields), classes).alias("__line"));
    copy.file_type = format_as_file_type(Arc::new(CsvFormatFactory::new()));
    let options =
        [("format.has_header", "false"), ("format.quote_style", "never"), (KEEP, "false")];
    copy.options.extend(options.map(|(name, value)| (name.to_owned(), value.to_owned())));
    project(copy, columns)?;
    Form::Text.plan(&mut copy.input)
}

fn project(copy: &mut CopyTo, columns: Vec<Expr>) -> Result<()> {
    let input = LogicalPlanBuilder::from(Arc::clone(&copy.input));
    copy.input = Arc::new(input.project(columns)?.build()?);
    Ok(())
}

fn to_json(value: Expr, classes: Classes) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    scalar_function("to_json", signature, Some(DataType::Utf8), move |values| {
        Ok(Arc::new(json::encode(&values[0], &classes)?))
    })
    .call(vec![value])
}
