//! Parquet and Arrow files as tables. `DataFusion` reads them, but we select the files, because it has other rules for patterns
//! and hidden files.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use datafusion::catalog::Session;
use datafusion::common::{Result, exec_err};
use datafusion::datasource::TableProvider;
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::file_format::parquet::ParquetFormat;
use datafusion::datasource::listing::{
    ListingOptions, ListingTable, ListingTableConfig, ListingTableUrl,
};
use datafusion::execution::SessionState;
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _};
use pyralog_values::Type;

use super::location::{FileLocation, is_pattern};
use super::{BINARY, check_omitted, extension};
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
    let footers = if format == "parquet" { None } else { merged_footers(&files).await? };
    let mut schema = match footers {
        Some(schema) => schema,
        None => schema_of(&*reader, &listing.store, &listing.objects, state).await?,
    };
    if files.len() > 1 {
        // A column that is required in one file may be missing from another.
        schema.fields = schema.fields.iter().map(|it| (**it).clone().with_nullable(true)).collect();
    }
    let config = ListingTableConfig::new_with_multi_paths(listing.urls)
        .with_listing_options(ListingOptions::new(reader).with_file_extension(listing.suffix))
        .with_schema(Arc::new(schema));
    Ok(Some(Arc::new(ListingTable::try_new(config)?)))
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

/// Returns the columns of all files. Their only metadata is their SQL type.
pub(super) async fn schema_of(
    reader: &dyn FileFormat,
    store: &Arc<dyn ObjectStore>,
    files: &[ObjectMeta],
    state: &dyn Session,
) -> Result<Schema> {
    let parquet = ParquetFormat::new()
        .with_options(state.default_table_options().parquet)
        .with_skip_metadata(false);
    let reader = if reader.get_ext() == "parquet" { &parquet } else { reader };
    if let Ok(schema) = reader.infer_schema(state, store, files).await {
        let fields: Fields = schema.fields().iter().map(|it| typed(it, &stored_type(it))).collect();
        // The type of a column with metadata depends on whether all files have it.
        if files.len() == 1 || fields.iter().all(|it| it.metadata().is_empty()) {
            return Ok(Schema::new(fields));
        }
    }
    // The writers may have chosen different encodings of a type.
    let reads: Vec<_> =
        files.chunks(1).map(|file| reader.infer_schema(state, store, file)).collect();
    let schemas: Vec<_> =
        stream::iter(reads).buffered(state.config().target_partitions()).try_collect().await?;
    let plain = |it: &Arc<Schema>| match &*reader.get_ext() {
        "parquet" => Schema::new(it.fields().iter().map(with_plain_encoding).collect::<Fields>()),
        _ => Schema::clone(it),
    };
    merge(&schemas.iter().map(plain).collect::<Vec<_>>())
}

/// Returns the type of a column of a file. Earlier releases have another key for mixed values and timestamps in strings.
pub(super) fn stored_type(field: &Field) -> Type {
    match field
        .metadata()
        .get("pyralog.text")
        .filter(|_| field.data_type().is_string())
        .map(String::as_str)
    {
        Some("mixed") => Type::Mixed,
        Some("times") => Type::TimestampText,
        _ => Type::of_field(field),
    }
}

fn typed(field: &Field, sql_type: &Type) -> Field {
    let plain = field.clone().with_metadata(HashMap::new());
    if Type::of_field(&plain) == *sql_type { plain } else { sql_type.tag(plain) }
}

/// Merges schemas. If the files disagree about the meaning of a text column, it gets the most general one.
fn merge(schemas: &[Schema]) -> Result<Schema> {
    let mut types = HashMap::<&String, Type>::new();
    for field in schemas.iter().flat_map(Schema::fields) {
        let own = stored_type(field);
        let common = match types.get(field.name()) {
            Some(known) if *known != own => {
                let general = [Type::Mixed, Type::TimestampText]
                    .into_iter()
                    .find(|it| [known, &own].contains(&it));
                general.unwrap_or(Type::Unknown)
            }
            _ => own,
        };
        types.insert(field.name(), common);
    }
    let untyped = |it: &Schema| {
        Schema::new(
            it.fields()
                .iter()
                .map(|it| Field::clone(it).with_metadata(HashMap::new()))
                .collect::<Fields>(),
        )
    };
    let merged = Schema::try_merge(schemas.iter().map(untyped))?;
    let fields = merged.fields().iter().map(|field| match &types[field.name()] {
        Type::Unknown => Field::clone(field),
        common => typed(field, common),
    });
    Ok(Schema::new(fields.collect::<Fields>()))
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
