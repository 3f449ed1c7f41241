//! Writes a result as a Safetensors file. The header lists all tensors before their data, so the result is held in memory.

use std::sync::Arc;

use datafusion::arrow::array::StringViewArray;
use datafusion::arrow::array::{ArrayRef, AsArray as _, RecordBatch};
use datafusion::arrow::datatypes::Field;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryReservation;
use object_store::{ObjectStoreExt as _, WriteMultipart};
use pyralog_sql::Bound;
use pyralog_tensor::Tensor;
use pyralog_tensor::safetensors;
use pyralog_values::{Category, Environment, Type};

use super::cell_texts;
use super::{Export, STAGED_FILE};
use crate::failure::{Failure, Status};
use crate::found::Tables;
use crate::limits::EXPORT_BLOCK_BYTES;
use crate::session::{Session, Sink};
use crate::tensors::Budget;

/// The names and the tensors of each batch of a result.
struct NamedTensors {
    batches: Vec<(StringViewArray, ArrayRef)>,
    memory: MemoryReservation,
}

pub(super) fn is_named_tensor(name: &Field, tensor: &Field) -> bool {
    Type::of_field(name).category() == Category::String
        && matches!(Type::of_field(tensor), Type::Tensor(_))
}

/// Returns the values of a column of a result as text.
pub(super) fn texts(rows: &RecordBatch, at: usize) -> StringViewArray {
    cell_texts(
        rows.column(at),
        &Type::of_field(rows.schema_ref().field(at)),
        &Environment::of_schema(rows.schema_ref()),
    )
}

impl Sink for NamedTensors {
    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure> {
        match &schema.fields()[..] {
            [name, tensor] if is_named_tensor(name, tensor) => Ok(()),
            _ => Err(Failure::usage("a Safetensors file needs two columns: a name and a tensor")),
        }
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        self.memory.try_grow(rows.get_array_memory_size())?;
        self.batches.push((texts(rows, 0), Arc::clone(rows.column(1))));
        Ok(())
    }
}

impl Export {
    /// Stages the result of a query. Returns the number of tensors.
    pub(super) async fn stage_safetensors(
        &self,
        session: &mut Session,
        query: &Bound,
        tables: &Tables,
    ) -> Result<u64, Failure> {
        let mut rows =
            NamedTensors { batches: Vec::new(), memory: Budget::of(session).reservation() };
        session.execute(query, tables, &mut rows).await?;
        let mut all = Vec::new();
        for (names, values) in &rows.batches {
            for (name, value) in names.iter().zip(values.as_binary::<i64>()) {
                let null =
                    || Failure::new(Status::Failure, "a Safetensors file cannot hold a null");
                all.push(name.zip(value.map(Tensor::decode).transpose()?).ok_or_else(null)?);
            }
        }
        let header = safetensors::header(&mut all).map_err(Failure::from)?;
        let parts = [&header[..]].into_iter().chain(all.iter().map(|it| it.1.data()));
        self.upload(parts.collect()).await?;
        Ok(all.len() as u64)
    }

    async fn upload(&self, parts: Vec<&[u8]>) -> Result<()> {
        let path = self.encoded.clone().join(STAGED_FILE);
        let mut upload = WriteMultipart::new(self.store.put_multipart(&path).await?);
        for part in parts {
            for block in part.chunks(EXPORT_BLOCK_BYTES) {
                upload.wait_for_capacity(2).await?;
                upload.write(block);
            }
        }
        upload.finish().await?;
        Ok(())
    }
}
