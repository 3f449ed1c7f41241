//! A Zarr store as a table with a row for each array.
//!
//! The table is a view. Its source has a *handle* for each array, which is the number of the array as bytes, and its column `tensor`
//! is a call that reads the array of a handle. [`pushdown`] moves that call to where the column is used, and gives it the subscript.

mod chunks;
mod pushdown;

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray as _, ListArray, ListBuilder, RecordBatch, StringViewArray, StringViewBuilder,
};
use datafusion::arrow::datatypes::Int64Type;
use datafusion::common::TableReference;
use datafusion::datasource::{MemTable, TableProvider, ViewTable, provider_as_source};
use datafusion::logical_expr::{LogicalPlanBuilder, ident, lit};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pyralog_tensor::TensorType;
use pyralog_zarr::limits::{METADATA_BYTES_MAX, NODES_MAX};
use pyralog_zarr::{ARRAY_2, ATTRIBUTES_2, Array, GROUP_2, NODE_3, Node};

use super::computed;
use super::location::FileLocation;
use crate::bridge::wait_for;
use crate::failure::{Failure, Status};
use crate::limits::ZARR_REQUESTS_MAX;
use crate::session::Session;
use crate::tensors::{self, Budget};
use chunks::ChunkReader;
use datafusion::arrow::array::{Array as _, LargeBinaryArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::DataType;
pub(crate) use pushdown::push_down_slices;
use pyralog_values::Type;

/// The start of the name of the function that reads arrays. Its arguments are a handle, and the pattern and integers of a subscript.
const READ: &str = "read_zarr ";

/// The pattern of the subscript that selects a whole array.
const WHOLE: &str = "...";

/// An array in a store.
struct StoredArray {
    name: String,
    directory: FileLocation,
    array: Box<Array>,
    metadata: MetadataFile,
}

/// The file that describes an array or a group, and its version before it was read.
struct MetadataFile {
    location: FileLocation,
    version: Option<String>,
}

impl MetadataFile {
    /// Fails if the store has been replaced. Its chunks may then belong to either version, or be missing and read as fill values.
    async fn check_unchanged(&self) -> Result<(), Failure> {
        if self.location.version().await? == self.version {
            return Ok(());
        }
        let text = format!("{} has changed while the query was reading the store", self.location);
        Err(Failure::new(Status::Failure, text).hint("run the query again"))
    }
}

/// Returns the table of the store at a path or URL, whose metadata it reads.
pub(crate) async fn table(
    store: &str,
    session: &Session,
) -> Result<Arc<dyn TableProvider>, Failure> {
    let (root, budget) =
        (FileLocation::named(store, &session.context().runtime_env())?, Budget::of(session));
    let all = arrays(root, &budget).await?;
    let rows = rows(&all)?;
    // With one row in a batch, a scan holds one tensor at a time.
    let batches = (0..rows.num_rows()).map(|row| rows.slice(row, 1)).collect();
    let source = provider_as_source(Arc::new(MemTable::try_new(rows.schema(), vec![batches])?));
    let (result, memory) = (Type::Tensor(TensorType::ANY).field(""), session.settings().memory);
    let read = computed(format!("{READ}{store}"), result, move |arguments| {
        read(&all, arguments, ChunkReader::new(&budget, memory))
    });
    let tensor = read.call(vec![ident("handle"), lit(WHOLE)]).alias("tensor");
    let columns = ["name", "dtype", "shape", "dimensions", "attributes"].map(ident);
    let plan = LogicalPlanBuilder::scan(TableReference::bare(store), source, None)?;
    let plan = plan.project(columns.into_iter().chain([tensor]))?;
    Ok(Arc::new(ViewTable::new(plan.build()?, None)))
}

/// Returns the arrays of a store, sorted by name. It lists only the directories of groups, and never those of chunks.
async fn arrays(root: FileLocation, budget: &Budget) -> Result<Vec<StoredArray>, Failure> {
    let (mut all, mut level, mut visited) = (Vec::new(), vec![(String::new(), root)], 0);
    let (memory, mut root_group) = (budget.reservation(), None);
    while !level.is_empty() {
        let read = |(name, directory): (String, FileLocation)| async move {
            let node = node(&directory).await.map_err(|it| it.within(&directory.to_string()))?;
            Ok::<_, Failure>((name, directory, node))
        };
        let mut nodes =
            stream::iter(std::mem::take(&mut level)).map(read).buffered(ZARR_REQUESTS_MAX).boxed();
        while let Some((name, directory, node)) = nodes.try_next().await? {
            match node {
                Some((Node::Array(array), metadata)) => {
                    memory.try_grow(array.attributes.len())?;
                    all.push(StoredArray { name, directory, array, metadata });
                }
                Some((Node::Group, metadata)) => {
                    root_group.get_or_insert(metadata);
                    for child in directory.directories().await? {
                        let path =
                            if name.is_empty() { child.clone() } else { format!("{name}/{child}") };
                        level.push((path, directory.join(&child)?));
                        visited += 1;
                    }
                }
                None if name.is_empty() => {
                    return Err(Failure::new(
                        Status::Failure,
                        format!("there is no Zarr store {directory}"),
                    )
                    .hint(format!(
                        "a store is a directory with the file {NODE_3}, {ARRAY_2} or {GROUP_2}"
                    )));
                }
                None => {}
            }
            if visited > NODES_MAX {
                let text = format!("a Zarr store can have {NODES_MAX} groups and arrays");
                return Err(Failure::new(Status::Failure, text)
                    .with_sqlstate("54000")
                    .hint("name one of its groups"));
            }
        }
    }
    if let Some(metadata) = root_group {
        metadata.check_unchanged().await?;
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(all)
}

async fn node(directory: &FileLocation) -> Result<Option<(Node, MetadataFile)>, Failure> {
    for file in [NODE_3, ARRAY_2, GROUP_2] {
        let location = directory.join(file)?;
        let version @ Some(_) = location.version().await? else { continue };
        let Some(document) = location.read_if_exists(METADATA_BYTES_MAX).await? else { continue };
        let mut attributes = None;
        if file == ARRAY_2 {
            attributes = directory.join(ATTRIBUTES_2)?.read_if_exists(METADATA_BYTES_MAX).await?;
        }
        let node = Node::parse(file, &document, attributes.as_deref())?;
        return Ok(Some((node, MetadataFile { location, version })));
    }
    Ok(None)
}

fn rows(all: &[StoredArray]) -> Result<RecordBatch, Failure> {
    let texts = |text: fn(&StoredArray) -> &str| -> ArrayRef {
        Arc::new(StringViewArray::from_iter_values(all.iter().map(text)))
    };
    let shapes = all.iter().map(|it| Some(it.array.shape.iter().map(|it| i64::try_from(*it).ok())));
    let mut dimensions = ListBuilder::new(StringViewBuilder::new());
    dimensions.extend(all.iter().map(|it| it.array.dimensions.clone()));
    let handles = LargeBinaryArray::from_iter_values((0..all.len()).map(usize::to_le_bytes));
    Ok(RecordBatch::try_from_iter_with_nullable([
        ("name", texts(|it| &it.name), false),
        ("dtype", texts(|it| &it.array.dtype), false),
        (
            "shape",
            Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(shapes)) as ArrayRef,
            false,
        ),
        ("dimensions", Arc::new(dimensions.finish()) as ArrayRef, true),
        ("attributes", texts(|it| &it.array.attributes), false),
        ("handle", Arc::new(handles) as ArrayRef, true),
    ])?)
}

/// Evaluates the function [`READ`]. The rows of a call share one reader, because they often need the same chunks.
fn read(
    all: &[StoredArray],
    arguments: &[ArrayRef],
    mut reader: ChunkReader,
) -> Result<ArrayRef, Failure> {
    let (handles, patterns) =
        (arguments[0].as_binary::<i64>(), cast(&arguments[1], &DataType::Utf8View)?);
    let columns = arguments[2..]
        .iter()
        .map(|it| cast(it, &DataType::Int64))
        .collect::<Result<Vec<_>, _>>()?;
    let mut used = BTreeSet::new();
    let read_row = |row: usize| {
        if arguments.iter().any(|it| it.is_null(row)) {
            return Ok(None);
        }
        let integers: Vec<i64> =
            columns.iter().map(|it| it.as_primitive::<Int64Type>().value(row)).collect();
        let position = usize::from_le_bytes(
            handles.value(row).try_into().expect("a handle is a position in the list"),
        );
        let stored = &all[position];
        used.insert(position);
        let tensor = reader.read(stored, patterns.as_string_view().value(row), &integers);
        tensor.map(Some).map_err(|it| it.within(&stored.directory.to_string()))
    };
    let tensors = tensors::collect((0..handles.len()).map(read_row));
    used.into_iter().try_for_each(|it| wait_for(all[it].metadata.check_unchanged()))?;
    tensors
}
