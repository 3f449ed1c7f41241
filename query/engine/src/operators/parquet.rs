//! Chooses the batch size of a Parquet scan from the metadata of its files, and checks their intervals.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::common::{Result, internal_err};
use datafusion::datasource::physical_plan::parquet::metadata::CachedParquetMetaData;
use datafusion::datasource::physical_plan::{FileGroup, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::parquet::file::metadata::{ParquetMetaData, RowGroupMetaData};
use futures_util::{StreamExt as _, TryFutureExt as _};

use super::Plan;
use super::batches::compact;
use super::driver::Driver;
use crate::file::intervals::{check_months, drops_months};

#[expect(clippy::unnecessary_wraps, reason = "all constructors have this signature")]
pub(super) fn driver(node: &Plan) -> Result<Option<Driver>> {
    let scan = node.downcast_ref::<DataSourceExec>();
    let scan = scan.and_then(DataSourceExec::downcast_to_file_source::<ParquetSource>);
    let Some((config, _)) = scan.filter(|it| it.0.batch_size.is_none()) else { return Ok(None) };
    // An idle partition takes over the files of others.
    let files = config.file_groups.iter().flat_map(FileGroup::iter);
    let files = files.map(|it| (it.object_meta.location.clone(), it.object_meta.clone()));
    let (files, url) =
        (Arc::new(files.collect::<BTreeMap<_, _>>()), config.object_store_url.clone());
    let table = config.file_source.table_schema().table_schema();
    let names = config.file_source.projection().map(|it| {
        it.column_indices()
            .into_iter()
            .map(|it| table.field(it).name().clone())
            .collect::<BTreeSet<_>>()
    });
    let is_read = move |name: &str| names.as_ref().is_none_or(|it| it.contains(name));
    let intervals =
        table.fields().iter().filter(|it| is_read(it.name()) && drops_months(it.data_type()));
    let intervals: Vec<_> = intervals.map(|it| it.name().clone()).collect();
    Ok(Some(Driver::new([Arc::clone(node)], move |[scan], execution| {
        // Planning has read the metadata.
        let cache = execution.runtime.cache_manager.get_file_metadata_cache();
        let widths = files.keys().filter_map(|path| {
            let cached = cache.get(path)?.file_metadata;
            let cached = cached.as_any().downcast_ref::<CachedParquetMetaData>()?;
            Some(row_bytes(cached.parquet_metadata(), &is_read))
        });
        let rows = execution.size.rows_of(widths.max().unwrap_or(0));
        let batches = execution
            .run(&scan, execution.partition, rows, |_, _| internal_err!("a scan has no input"))?;
        // The strings refer to their page, which other programs fill with up to 100 MB of wide rows.
        let batches = if rows < execution.size.rows {
            batches.map(|it| compact(&it?)).boxed()
        } else {
            batches
        };
        let store = execution.runtime.object_store(&url)?;
        let (files, intervals) = (Arc::clone(&files), intervals.clone());
        let checked = async move {
            for file in files.values().filter(|_| !intervals.is_empty()) {
                check_months(&*store, file, &intervals).await?;
            }
            Ok(batches)
        };
        Ok(checked.try_flatten_stream().boxed())
    })))
}

/// Returns the average decoded size of some columns of a row, in the row group of a file where it is largest.
pub(crate) fn row_bytes(file: &ParquetMetaData, is_read: &dyn Fn(&str) -> bool) -> usize {
    let average = |group: &RowGroupMetaData| {
        let columns = group.columns().iter().filter(|it| is_read(&it.column_path().parts()[0]));
        let columns = columns.map(|it| {
            let strings = it.unencoded_byte_array_data_bytes().unwrap_or(0);
            strings.max(it.uncompressed_size()).max(it.num_values().saturating_mul(4))
        });
        usize::try_from(columns.fold(0, i64::saturating_add) / group.num_rows().max(1)).ok()
    };
    file.row_groups().iter().filter_map(average).max().unwrap_or(0)
}
