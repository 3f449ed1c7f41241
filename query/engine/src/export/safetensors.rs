//! Writes a result as a Safetensors file. The header lists all tensors before their data, so the result is held in memory.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::LogicalPlan;
use object_store::{ObjectStoreExt as _, WriteMultipart};
use pyralog_tensor::safetensors;

use super::{Export, STAGED_FILE};
use crate::failure::{Failure, Status};
use crate::found::Tables;
use crate::limits::EXPORT_BLOCK_BYTES;
use crate::session::{Session, Sink, Stopped};
use crate::tensors::{self, Budget, TensorColumn};

/// The names and the tensors of each batch of a result.
struct NamedTensors {
    batches: Vec<[ArrayRef; 2]>,
    memory: MemoryReservation,
}

impl Sink for NamedTensors {
    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure> {
        match &schema.fields()[..] {
            [name, tensor]
                if name.data_type().is_string()
                    && tensors::type_of(tensor.data_type()).is_some() =>
            {
                Ok(())
            }
            _ => Err(Failure::usage("a Safetensors file needs two columns: a name and a tensor")),
        }
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        self.memory.try_grow(rows.get_array_memory_size())?;
        self.batches.push([cast(rows.column(0), &DataType::Utf8)?, Arc::clone(rows.column(1))]);
        Ok(())
    }
}

impl Export {
    /// Stages the result of a query. Returns the number of records that were read from logs, and the number of tensors.
    pub(super) async fn stage_safetensors(
        &self,
        session: &Session,
        query: LogicalPlan,
    ) -> Result<(usize, usize), Stopped> {
        let mut rows =
            NamedTensors { batches: Vec::new(), memory: Budget::of(session).reservation() };
        let read = session.execute(query, &Tables::new(), &mut rows).await?;
        let mut all = Vec::new();
        for [names, values] in &rows.batches {
            let values = TensorColumn::of(values).expect("the schema has been checked");
            for (name, value) in names.as_string::<i32>().iter().zip(values.values()) {
                let null =
                    || Failure::new(Status::Failure, "a Safetensors file cannot hold a null");
                all.push(name.zip(value?).ok_or_else(null)?);
            }
        }
        let header = safetensors::header(&mut all).map_err(Failure::from)?;
        let parts = [&header[..]].into_iter().chain(all.iter().map(|it| it.1.data()));
        self.upload(parts.collect()).await.map_err(Stopped::Execution)?;
        Ok((read, all.len()))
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
