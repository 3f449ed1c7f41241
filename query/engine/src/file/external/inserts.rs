//! Decides where and how an `INSERT` writes its files, so that their table reads them.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion::catalog::TableProvider;
use datafusion::common::config::CsvOptions;
use datafusion::common::parsers::CsvQuoteStyle;
use datafusion::common::{Result, plan_err};
use datafusion::datasource::file_format::csv::CsvFormat;
use datafusion::datasource::listing::{ListingTable, ListingTableConfig, ListingTableUrl};

use super::conversions::LINE;
use super::{ExternalTable, default_pattern, file_schema};
use crate::export::parquet_type;
use crate::file::layout::Layout;
use crate::mixed::Classes;

/// The external table to which an `INSERT` adds files.
pub(crate) struct InsertTarget<'a>(&'a ExternalTable);

impl<'a> InsertTarget<'a> {
    pub(crate) fn of(table: &'a dyn TableProvider) -> Option<Self> {
        table.downcast_ref().map(Self)
    }

    /// Returns whether the user has chosen the types of the columns.
    pub(crate) fn is_declared(&self) -> bool {
        self.0.is_declared
    }

    /// Returns a column of JSON files if it has mixed parts. These must be inserted as JSON text.
    pub(crate) fn mixed_column(&self, at: usize) -> Option<&'a FieldRef> {
        let json = self.0.layout.as_ref().filter(|it| it.csv.is_none())?;
        json.columns.get(at).filter(|it| Classes::of(it).mixed_as_json() != Classes::of(it))
    }

    /// Returns the directory of the new files, and their name, in which `*` stands for a unique part.
    pub(crate) fn location(&self) -> Result<(&'a ListingTableUrl, String)> {
        let directory = &self.0.files.table_paths()[0];
        let name = match directory.get_glob() {
            Some(pattern) => pattern.to_string(),
            None => default_pattern(self.0.files.options())?,
        };
        if !directory.is_collection()
            || name.matches('*').count() != 1
            || name.contains(['?', '[', '/'])
        {
            return plan_err!(
                "INSERT cannot add files to the location of this table\nuse a directory such as 'sales/', or a pattern such as 'sales/*.csv'"
            );
        }
        Ok((directory, name))
    }

    /// Returns a table that writes the files to another directory.
    pub(crate) fn redirected(&self, directory: ListingTableUrl) -> Result<Arc<dyn TableProvider>> {
        let ExternalTable { files, schema, layout, is_declared, .. } = self.0;
        let (mut options, mut stored) = (files.options().clone(), file_schema(files));
        let csv = options.format.downcast_ref::<CsvFormat>().map(CsvFormat::options);
        if csv.and_then(|it| it.terminator).is_some_and(|it| !b"\r\n".contains(&it)) {
            return plan_err!(
                "INSERT ends each row with a line break, so its table cannot have another terminator"
            );
        }
        let stored_type = |own: &DataType| match own {
            _ if options.format.get_ext() == "parquet" => parquet_type(own),
            // The writer would round an offset that has seconds.
            DataType::Timestamp(_, Some(_))
                if csv.is_some_and(|it| it.timestamp_tz_format.is_none()) =>
            {
                DataType::Utf8
            }
            _ => own.clone(),
        };
        let retyped = |it: &FieldRef| Field::clone(it).with_data_type(stored_type(it.data_type()));
        stored.fields = stored.fields.iter().map(retyped).collect();
        // A row that starts with the comment character would be skipped, and only quoted cells have escapes.
        if let Some(csv) = csv
            && csv.comment.or(csv.escape).is_some()
            && csv.quote_style == CsvQuoteStyle::Necessary
        {
            let csv = csv.clone().with_quote_style(CsvQuoteStyle::NonNumeric);
            options.format = Arc::new(CsvFormat::default().with_options(csv));
        }
        // `DataFusion` would write mixed numbers as strings, and NaN as null. We encode each row, as the only cell of CSV without quotes.
        if let Some(Layout { csv: None, compression, .. }) = layout {
            let lines =
                CsvOptions::default().with_has_header(false).with_quote_style(CsvQuoteStyle::Never);
            options.format =
                Arc::new(CsvFormat::default().with_options(lines.with_compression(*compression)));
            stored = Schema::new(vec![Field::new(LINE, DataType::Utf8, true)]);
        }
        let config = ListingTableConfig::new(directory).with_listing_options(options);
        let files = ListingTable::try_new(config.with_schema(Arc::new(stored)))?;
        Ok(Arc::new(ExternalTable {
            files,
            schema: Arc::clone(schema),
            layout: layout.clone(),
            is_declared: *is_declared,
            warnings: Vec::new(),
        }))
    }
}
