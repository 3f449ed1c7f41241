//! `INSERT` into an external table: converts the rows, and decides where and how they are written so that the table reads them.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::FieldRef;
use datafusion::catalog::TableProvider;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::logical_expr::{Expr, LogicalPlanBuilder};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use pyralog_sql::ast::{Insert, ObjectName};
use pyralog_sql::syntax::dotted;
use pyralog_sql::{Binder, Bound, NoCatalog, Options, Typed};
use pyralog_values::cast::Context;
use pyralog_values::{Category, Type};

use super::columns::{DEFAULT, declared};
use super::values::Converter;
use super::{ExternalTable, default_pattern, file_schema};
use crate::export::{Encoding, TableFiles};
use crate::failure::{Failure, Status};
use crate::file::computed;
use crate::insert::source;
use crate::session::{Session, Sink};

impl Session {
    /// Adds the rows of a statement to the files of an external table.
    pub(crate) async fn insert_external(
        &mut self,
        table: &dyn TableProvider,
        insert: &Insert,
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let table: &ExternalTable =
            table.downcast_ref().ok_or_else(|| Failure::usage("the table is read-only"))?;
        let (query, files, fields) = (source(insert)?.1, table.new_files()?, table.schema.fields());
        table.warnings.iter().for_each(|it| self.warn(it.clone()));
        let mut listed =
            insert.columns.iter().map(|it| table.position(it)).collect::<Result<Vec<_>, _>>()?;
        if insert.columns.is_empty() {
            listed.extend(0..fields.len());
        }
        // An assignment would round a value to a type that the user has not chosen.
        let is_assigned = |it: &Type| table.is_declared || it.category() == Category::String;
        let targets = listed
            .iter()
            .map(|at| Some(declared(&fields[*at])).filter(|it| is_assigned(&it.sql_type)));
        let (bound, tables) = self.bind_query(query, &targets.collect::<Vec<_>>()).await?;
        if bound.columns.len() != listed.len()
            || (1..listed.len()).any(|at| listed[..at].contains(&listed[at]))
        {
            let text =
                format!("INSERT needs {} different column(s), and a value for each", listed.len());
            return Err(Failure::usage(text).with_sqlstate("42601"));
        }
        let is_moved =
            |(at, it): (usize, &(String, Type))| fields.find(&it.0).is_some_and(|it| it.0 != at);
        if insert.columns.is_empty() && bound.columns.iter().enumerate().any(is_moved) {
            self.warn(
                "INSERT matches the columns by position, although their names have another order"
                    .to_owned(),
            );
        }
        let converter =
            Converter { is_declared: table.is_declared, environment: self.environment() };
        let (inputs, mut values) = (bound.plan.schema().columns(), Vec::new());
        for (at, field) in fields.iter().enumerate() {
            let value = match listed.iter().position(|it| *it == at) {
                Some(at) => Typed::new(inputs[at].clone().into(), bound.columns[at].1.clone()),
                None => default(field, converter)?,
            };
            let is_required = !field.is_nullable() || files.partitions.contains(field.name());
            values.push(stored(value, field, converter, is_required).alias(format!("stored {at}")));
        }
        let plan = LogicalPlanBuilder::from(bound.plan).project(values)?.build()?;
        let columns = fields.iter().map(|it| (it.name().clone(), Type::of_field(it))).collect();
        Box::pin(self.add_files(Bound { plan, columns }, &tables, files, sink)).await
    }
}

impl ExternalTable {
    fn position(&self, column: &ObjectName) -> Result<usize, Failure> {
        let (name, fields) = (dotted(column), self.schema.fields());
        let found = fields
            .find(&name)
            .map(|it| it.0)
            .or_else(|| fields.iter().position(|it| it.name().eq_ignore_ascii_case(&name)));
        found.ok_or_else(|| {
            Failure::usage(format!("there is no column `{name}`")).with_sqlstate("42703")
        })
    }

    fn new_files(&self) -> Result<TableFiles, Failure> {
        let (directory, options): (&ListingTableUrl, _) =
            (&self.files.table_paths()[0], self.files.options());
        let name = match directory.get_glob() {
            Some(pattern) => pattern.to_string(),
            None => default_pattern(options)?,
        };
        if !directory.is_collection()
            || name.matches('*').count() != 1
            || name.contains(['?', '[', '/'])
        {
            return Err(Failure::usage("INSERT cannot add files to the location of this table")
                .hint("use a directory such as 'sales/', or a pattern such as 'sales/*.csv'"));
        }
        let mut writer = HashMap::new();
        writer.extend(
            self.layout
                .as_ref()
                .map(|it| ("format.compression".to_owned(), it.compression.to_string())),
        );
        // Inferred columns keep the representation of the earlier files, and Arrow files cannot differ in it.
        let is_parquet = options.format.get_ext() == "parquet";
        let stored = (!self.is_declared || !is_parquet).then(|| Arc::new(file_schema(&self.files)));
        let encoding = match self.layout.as_ref().map(|it| &it.csv) {
            Some(Some(csv)) if csv.terminator.is_some_and(|it| !b"\r\n".contains(&it)) => {
                return Err(Failure::usage(
                    "INSERT ends each row with a line break, so its table cannot have another terminator",
                ));
            }
            Some(Some(csv)) => Encoding::Csv(Box::new(csv.clone())),
            Some(None) => Encoding::Json,
            None => Encoding::Columnar(Arc::clone(&options.format), stored),
        };
        let partitions = options.table_partition_cols.iter().map(|it| it.0.clone()).collect();
        Ok(TableFiles { directory: directory.clone(), name, encoding, options: writer, partitions })
    }
}

/// Returns the value of a column that the statement omits.
fn default(column: &FieldRef, converter: Converter) -> Result<Typed, Failure> {
    let Some(text) = column.metadata().get(DEFAULT) else {
        return Ok(Typed::null(Type::of_field(column)));
    };
    let parsed =
        Parser::new(&PostgreSqlDialect {}).try_with_sql(text).and_then(|mut it| it.parse_expr());
    let mut binder = Binder::new(
        &NoCatalog,
        Options { environment: converter.environment, ..Options::default() },
    );
    let value = binder.expression(&parsed.map_err(|it| Failure::usage(it.to_string()))?)?;
    Ok(binder.convert(value, &declared(column), Context::Assignment)?)
}

fn stored(value: Typed, column: &FieldRef, converter: Converter, is_required: bool) -> Expr {
    let (Typed { expr, sql_type }, to, name) = (value, declared(column), column.name().clone());
    let function = computed(format!("store {name}"), to.sql_type.field(""), move |values| {
        if is_required && values[0].null_count() > 0 {
            return Err(Failure::new(
                Status::Failure,
                format!("the column `{name}` cannot be null"),
            )
            .with_sqlstate("23502"));
        }
        converter
            .convert(&values[0], &sql_type, &to)
            .map_err(|it| Failure::from(it).within(&format!("column `{name}`")))
    });
    function.call(vec![expr])
}
