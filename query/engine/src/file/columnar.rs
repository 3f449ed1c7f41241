//! Parquet and Arrow files as tables. `DataFusion` reads them, but we select the files, because it has other rules for patterns
//! and hidden files.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use datafusion::catalog::Session;
use datafusion::common::{Result, exec_err};
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::file_format::parquet::ParquetFormat;
use datafusion::datasource::listing::{
    ListingOptions, ListingTable, ListingTableConfig, ListingTableUrl,
};
use datafusion::datasource::{TableProvider, ViewTable, provider_as_source};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{LogicalPlanBuilder, cast, ident};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _};

use super::location::{FileLocation, is_pattern};
use super::{BINARY, check_omitted, extension};
use crate::mixed::Classes;
use crate::rules::{in_zone, map_parts, without_jsonb};
use crate::stores::is_url;

/// Returns the table if there is a Parquet or Arrow file. All files with rows must then have its format.
pub(super) async fn table(
    name: &str,
    files: &[FileLocation],
    state: &SessionState,
) -> Result<Option<Arc<dyn TableProvider>>> {
    let formats: Vec<_> = stream::iter(files).then(format_of).collect().await;
    let Some(&format) = formats.iter().flatten().next() else { return Ok(None) };
    let others = files.iter().zip(&formats).filter(|it| *it.1 != Some(format));
    let others: Vec<_> = others.map(|it| it.0.clone()).collect();
    check_omitted(name, &others).await?;
    let files = files.iter().zip(formats).filter(|it| it.1 == Some(format));
    let files: Vec<_> = files.map(|it| it.0).collect();
    let listing = Listing::new(name, &files, state).await?;
    if listing.objects.is_empty() {
        return exec_err!("{name} is empty");
    }
    let factory = state.get_file_format_factory(format).expect("both formats are built in");
    let reader = factory.create(state, &HashMap::new())?;
    let schema = if format == "parquet" {
        schema_with_classes(&listing.store, &listing.objects, state).await
    } else {
        merged_footers(&files).await?
    };
    let mut schema = match schema {
        Some(schema) => schema,
        None => schema_of(&*reader, &listing.store, &listing.objects, state).await?,
    };
    if format == "parquet" {
        schema.fields = schema.fields.iter().map(with_json_as_text).collect();
    }
    if files.len() > 1 {
        // A column that is required in one file may be missing from another.
        schema.fields = schema.fields.iter().map(|it| (**it).clone().with_nullable(true)).collect();
    }
    let config = ListingTableConfig::new_with_multi_paths(listing.urls)
        .with_listing_options(ListingOptions::new(reader).with_file_extension(listing.suffix))
        .with_schema(Arc::new(schema));
    let zone = state.config_options().execution.time_zone.as_deref();
    with_usual_types(Arc::new(ListingTable::try_new(config)?), zone).map(Some)
}

/// The URLs and the suffix with which `DataFusion` finds exactly the files of a table.
struct Listing {
    urls: Vec<ListingTableUrl>,
    suffix: String,
    store: Arc<dyn ObjectStore>,
    /// The files that are not empty.
    objects: Vec<ObjectMeta>,
}

impl Listing {
    async fn new(name: &str, files: &[&FileLocation], state: &SessionState) -> Result<Self> {
        let mut urls = files.iter().map(|it| it.url()).collect::<Result<Vec<_>>>()?;
        let store = state.runtime_env().object_store(&urls[0])?;
        let (mut suffix, mut objects) = (extension(&files[0].to_string()), Vec::new());
        // The URL of a remote directory saves two requests for each file.
        let is_remote = is_url(name) && !is_pattern(name);
        let directory = is_remote.then(|| ListingTableUrl::parse(name)).transpose()?;
        if let Some(it) = &directory {
            objects = it.list_all_files(state, &*store, &suffix).await?.try_collect().await?;
        }
        let listed: BTreeSet<_> = objects.iter().map(|it: &ObjectMeta| &it.location).collect();
        if listed == urls.iter().map(ListingTableUrl::prefix).collect() {
            urls = Vec::from_iter(directory);
        } else {
            suffix.clear();
            objects = try_join_all(urls.iter().map(|it| store.head(it.prefix()))).await?;
        }
        objects.retain(|it| it.size > 0);
        Ok(Self { urls, suffix, store, objects })
    }
}

/// Returns the columns of Parquet files with their classes of text and their UUIDs, unless the metadata of two files conflicts.
pub(super) async fn schema_with_classes(
    store: &Arc<dyn ObjectStore>,
    files: &[ObjectMeta],
    state: &dyn Session,
) -> Option<Schema> {
    let reader = ParquetFormat::new()
        .with_options(state.default_table_options().parquet)
        .with_skip_metadata(false);
    Some(only_types(&schema_of(&reader, store, files, state).await.ok()?))
}

/// Returns the columns of all files.
async fn schema_of(
    reader: &dyn FileFormat,
    store: &Arc<dyn ObjectStore>,
    files: &[ObjectMeta],
    state: &dyn Session,
) -> Result<Schema> {
    if let Ok(schema) = reader.infer_schema(state, store, files).await
        && (files.len() == 1 || !schema.fields().iter().any(depends_on_each_file))
    {
        return Ok(Arc::unwrap_or_clone(schema));
    }
    common_schema(reader, store, files, state).await
}

/// Returns the columns of files whose writers may have chosen different encodings of a type.
pub(super) async fn common_schema(
    reader: &dyn FileFormat,
    store: &Arc<dyn ObjectStore>,
    files: &[ObjectMeta],
    state: &dyn Session,
) -> Result<Schema> {
    let mut schemas = Vec::new();
    for file in files.chunks(1) {
        let schema = reader.infer_schema(state, store, file).await?;
        let fields: Fields = schema.fields().iter().map(with_plain_encoding).collect();
        schemas.push(Schema::new_with_metadata(fields, schema.metadata().clone()));
    }
    merge(&schemas)
}

/// Returns whether a merged column would have other classes if a file had plain text in it.
fn depends_on_each_file(field: &FieldRef) -> bool {
    Classes::of(field) != Classes::of(field).beside(&Classes::default(), field.data_type())
}

/// Merges schemas. A column has the common one of its classes of text, whose metadata would otherwise conflict.
fn merge(schemas: &[Schema]) -> Result<Schema> {
    let mut columns = HashMap::<&String, Vec<_>>::new();
    for field in schemas.iter().flat_map(Schema::fields) {
        let value = (Classes::of(field), field.data_type().clone());
        columns.entry(field.name()).or_default().push(value);
    }
    columns.retain(|_, values| values.iter().any(|it| it.0 != Classes::default()));
    let classes: HashMap<_, _> =
        columns.iter().map(|(name, it)| (*name, Classes::common(it))).collect();
    let mark = |field: &FieldRef| {
        classes.get(field.name()).map_or_else(|| Arc::clone(field), |it| it.mark(field))
    };
    let marked = schemas.iter().map(|schema| {
        let fields: Fields = schema.fields().iter().map(mark).collect();
        Schema::new_with_metadata(fields, schema.metadata().clone())
    });
    Ok(Schema::try_merge(marked)?)
}

/// Returns a field without dictionaries, and with one type each for all texts and all lists of variable length.
pub(super) fn with_plain_encoding(field: &FieldRef) -> FieldRef {
    fn plain(data_type: &DataType) -> DataType {
        match data_type {
            DataType::Utf8 | DataType::LargeUtf8 => DataType::Utf8View,
            DataType::Dictionary(_, values) => plain(values),
            DataType::List(item) | DataType::LargeList(item) => {
                DataType::new_list(plain(item.data_type()), true)
            }
            DataType::Map(entries, is_sorted) => {
                DataType::Map(with_plain_encoding(entries), *is_sorted)
            }
            DataType::Struct(all) => {
                DataType::Struct(all.iter().map(with_plain_encoding).collect())
            }
            other => other.clone(),
        }
    }
    Arc::new((**field).clone().with_data_type(plain(field.data_type())))
}

async fn format_of(file: &FileLocation) -> Option<&'static str> {
    let extension = extension(&file.to_string());
    // Hive and Athena write Parquet files without an extension.
    if extension.is_empty() {
        let end = file.size().await.ok()??;
        let marks =
            [file.read(0..end.min(4)).await.ok()?, file.read(end.checked_sub(4)?..end).await.ok()?];
        return (marks == [b"PAR1"; 2]).then_some("parquet");
    }
    let format = if extension.starts_with('p') { "parquet" } else { "arrow" };
    BINARY.contains(&&*extension).then_some(format)
}

/// Returns the common schema of Arrow files, if all are remote and have a footer.
async fn merged_footers(files: &[&FileLocation]) -> Result<Option<Schema>> {
    let mut merged = Schema::empty();
    for file in files {
        let Some(schema) = file.arrow_schema().await? else { return Ok(None) };
        merged = merge(&[merged, schema])?;
    }
    Ok(Some(merged))
}

/// Removes the metadata of a schema and its columns, except the classes of text and the type UUID.
fn only_types(schema: &Schema) -> Schema {
    let fields = schema.fields().iter().map(|own| {
        let mut field = Classes::of(own).written().mark((**own).clone());
        field
            .metadata_mut()
            .extend(own.metadata().clone().into_iter().filter(|it| it.1 == "arrow.uuid"));
        field
    });
    Schema::new(fields.collect::<Vec<_>>())
}

/// Removes Parquet's type JSON at any depth. A query treats it as text, and could export other text with that type.
pub(super) fn with_json_as_text(field: &FieldRef) -> FieldRef {
    let mut plain = Field::clone(field);
    if let Some(nested) = map_parts(field.data_type(), with_json_as_text) {
        plain.set_data_type(nested);
    } else if field.extension_type_name() == Some("arrow.json") {
        plain.metadata_mut().clear();
    }
    Arc::new(plain)
}

/// Applies [`without_jsonb`], and [`in_zone`] if a zone is set. Unpacks a dictionary of text whose keys may be too narrow for the values of
/// several files.
fn with_usual_types(
    table: Arc<dyn TableProvider>,
    zone: Option<&str>,
) -> Result<Arc<dyn TableProvider>> {
    let usual = |own: &DataType| match (own, zone) {
        (DataType::Dictionary(key, values), _)
            if key.primitive_width() < Some(4) && values.is_string() =>
        {
            Some(DataType::Utf8View)
        }
        (_, Some(zone)) => Some(without_jsonb(&in_zone(own, zone))).filter(|it| it != own),
        (_, None) => Some(without_jsonb(own)).filter(|it| it != own),
    };
    let schema = table.schema();
    if schema.fields().iter().all(|it| usual(it.data_type()).is_none()) {
        return Ok(table);
    }
    let columns = schema.fields().iter().map(|field| match usual(field.data_type()) {
        Some(to) => cast(ident(field.name()), to).alias(field.name()),
        None => ident(field.name()),
    });
    let scan = LogicalPlanBuilder::scan("file", provider_as_source(table), None)?;
    Ok(Arc::new(ViewTable::new(scan.project(columns)?.build()?, None)))
}
