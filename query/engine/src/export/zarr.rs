//! Writes a result as a Zarr store, one array at a time.

use std::cmp::Reverse;
use std::sync::Arc;

use datafusion::arrow::array::{Array as _, AsArray as _, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::Value;
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStoreExt as _, PutMode, PutPayload};
use pyralog_objects::check_conditional_writes;
use pyralog_tensor::Tensor;
use pyralog_zarr::{ATTRIBUTES_2, NamedArray, StoreWriter, is_metadata};

use super::safetensors::{is_named_tensor, texts};
use super::staging::STAGING_PREFIX;
use super::{Export, relative};
use crate::bridge::wait_for;
use crate::error::external;
use crate::failure::{Failure, Status};
use crate::limits::{EXPORT_BLOCK_BYTES, ZARR_REQUESTS_MAX};
use crate::session::Sink;
use crate::tensors::Budget;

/// The object with which a `COPY` excludes others from its target.
const CLAIM: &str = ".pyralog-writing";

/// Writes the rows of a result to the staging directory.
pub(super) struct StoreSink<'a> {
    writer: StoreWriter,
    uploads: Uploads<'a>,
    rows: usize,
}

/// The files that will be uploaded together.
struct Uploads<'a> {
    export: &'a Export,
    budget: Budget,
    files: Vec<(String, Vec<u8>)>,
}

impl<'a> StoreSink<'a> {
    pub(super) fn new(export: &'a Export, writer: StoreWriter, budget: Budget) -> Self {
        Self { writer, uploads: Uploads { export, budget, files: Vec::new() }, rows: 0 }
    }

    /// Writes the remaining files, and returns the number of arrays.
    pub(super) fn finish(mut self) -> Result<usize, Failure> {
        self.writer.groups().try_for_each(|(path, bytes)| self.uploads.add(path, bytes))?;
        self.uploads.flush().map(|()| self.rows)
    }
}

impl Sink for StoreSink<'_> {
    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure> {
        match &schema.fields()[..] {
            [name, tensor, others @ ..]
                if is_named_tensor(name, tensor)
                    && others
                        .iter()
                        .all(|it| ["dimensions", "attributes"].contains(&&**it.name())) =>
            {
                Ok(())
            }
            _ => Err(Failure::usage("a Zarr store needs two columns: a name and a tensor")
                .hint("only columns named `dimensions` and `attributes` can follow them")),
        }
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        let position = |name: &str| {
            (2..rows.num_columns()).find(|it| rows.schema_ref().field(*it).name() == name)
        };
        let dimensions = position("dimensions")
            .map(|it| cast(rows.column(it), &DataType::new_list(DataType::Utf8, true)));
        let (names, dimensions) = (texts(rows, 0), dimensions.transpose()?);
        let attributes = position("attributes").map(|it| texts(rows, it));
        for (row, (name, tensor)) in names.iter().zip(rows.column(1).as_binary::<i64>()).enumerate()
        {
            let null = || Failure::new(Status::Failure, "a Zarr store cannot hold a null");
            let (name, tensor) =
                name.zip(tensor.map(Tensor::decode).transpose()?).ok_or_else(null)?;
            let dimensions = dimensions
                .as_ref()
                .filter(|it| it.is_valid(row))
                .map(|it| it.as_list::<i32>().value(row));
            let array = NamedArray {
                name,
                tensor,
                dimensions: dimensions.as_ref().map(|it| it.as_string::<i32>().iter().collect()),
                attributes: attributes
                    .as_ref()
                    .filter(|it| it.is_valid(row))
                    .map(|it| it.value(row)),
            };
            self.writer.add(array, |path, bytes| self.uploads.add(path, bytes))?;
        }
        self.rows += rows.num_rows();
        Ok(())
    }
}

impl Uploads<'_> {
    fn add(&mut self, path: String, bytes: Vec<u8>) -> Result<(), Failure> {
        self.files.push((path, bytes));
        let is_full = self.files.len() >= ZARR_REQUESTS_MAX
            || self.files.iter().map(|it| it.1.capacity()).sum::<usize>() >= EXPORT_BLOCK_BYTES;
        if is_full { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.budget.check_time()?;
        let Export { store, local, encoded, finished, .. } = self.export;
        let directory = if local.is_some() { finished } else { encoded };
        let put = |(path, bytes): (String, Vec<u8>)| async move {
            Ok(store.put(&join(directory, &path)?, bytes.into()).await?)
        };
        let done: Result<_> = wait_for(try_join_all(self.files.drain(..).map(put)));
        Ok(done.map(drop)?)
    }
}

impl Export {
    /// Checks that the target in an object store has no objects, except for `own`. A store has many objects, so readers would see a
    /// replacement in part, and take its missing chunks for fill values.
    pub(super) async fn check_vacant(&self, own: Option<&str>) -> Result<()> {
        let paths = self.paths(&self.finished).await?;
        match paths.iter().find(|it| !it.starts_with(STAGING_PREFIX) && Some(&***it) != own) {
            Some(path) => Err(occupied(path)),
            None => Ok(()),
        }
    }

    /// Moves a store to its target in an object store. The metadata comes last, so that readers find only complete arrays.
    pub(super) async fn publish_objects(&self) -> Result<()> {
        check_conditional_writes(&*self.store, &join(&self.encoded, CLAIM)?).await?;
        let claim = join(&self.finished, CLAIM)?;
        match self.store.put_opts(&claim, PutPayload::new(), PutMode::Create.into()).await {
            Err(object_store::Error::AlreadyExists { .. }) => return Err(occupied(CLAIM)),
            claimed => claimed?,
        };
        let moved = self.move_objects().await;
        // The claim has no effect on readers.
        self.store.delete(&claim).await.ok();
        moved
    }

    async fn move_objects(&self) -> Result<()> {
        self.check_vacant(Some(CLAIM)).await?;
        let mut paths = self.paths(&self.encoded).await?;
        // The chunks come first, then the nodes from the deepest up, and the attributes of each before it.
        let stage = |path: &String| {
            is_metadata(path)
                .then(|| (Reverse(path.matches('/').count()), !path.ends_with(ATTRIBUTES_2)))
        };
        paths.sort_by_key(stage);
        let stages: Vec<_> =
            paths.chunk_by(|a, b| stage(a) == stage(b)).map(<[String]>::to_vec).collect();
        for paths in stages {
            let rename = |path: String| {
                let (store, from, to) = (
                    Arc::clone(&self.store),
                    join(&self.encoded, &path),
                    join(&self.finished, &path),
                );
                async move { Result::<()>::Ok(store.rename(&from?, &to?).await?) }
            };
            stream::iter(paths)
                .map(rename)
                .buffer_unordered(ZARR_REQUESTS_MAX)
                .try_collect::<()>()
                .await?;
        }
        Ok(())
    }

    async fn paths(&self, directory: &ObjectPath) -> Result<Vec<String>> {
        Ok(self
            .list(directory)
            .await?
            .iter()
            .map(|it| relative(&it.location, directory).to_owned())
            .collect())
    }
}

fn occupied(path: &str) -> DataFusionError {
    let text = format!(
        "the target has the object `{path}`, and a Zarr store in an object store cannot be replaced atomically"
    );
    external(Failure::usage(text).hint("write to a new path, or delete the objects first"))
}

/// Returns a writer with the options of a `COPY` statement.
pub(super) fn writer(options: Vec<(String, Value)>) -> Result<StoreWriter> {
    let mut writer = StoreWriter::default();
    for (key, value) in options {
        let (key, value) = (key.to_lowercase(), value.to_string().to_lowercase());
        writer
            .set(key.trim_start_matches("format."), value.trim_matches('\''))
            .map_err(|it| external(Failure::from(it)))?;
    }
    Ok(writer)
}

fn join(directory: &ObjectPath, path: &str) -> Result<ObjectPath> {
    Ok(ObjectPath::parse(format!("{directory}/{path}"))?)
}
