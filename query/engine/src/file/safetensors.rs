//! Safetensors files as a table with a row for each tensor. The data of a tensor is read only if a statement needs it.

use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray as _, ListArray, RecordBatch, StringViewArray, UInt32Array,
};
use datafusion::arrow::datatypes::{Int64Type, UInt32Type};
use datafusion::common::{Result, TableReference};
use datafusion::datasource::{MemTable, TableProvider, ViewTable, provider_as_source};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool};
use datafusion::logical_expr::{LogicalPlanBuilder, ident};
use pyralog_tensor::safetensors::{self, Entry, PREFIX_BYTES};
use pyralog_tensor::{Tensor, TensorType};
use pyralog_values::Type;

use super::computed;
use super::location::FileLocation;
use crate::bridge::wait_for;
use crate::error::external;
use crate::failure::Failure;
use crate::tensors;

/// A tensor in a file.
struct StoredTensor {
    file: FileLocation,
    name: String,
    entry: Entry,
}

/// Returns the table of some files, whose headers it reads and checks.
pub(super) async fn table(
    name: &str,
    files: &[FileLocation],
    pool: Arc<dyn MemoryPool>,
) -> Result<Arc<dyn TableProvider>> {
    let mut all = Vec::new();
    for file in files {
        let entries = entries(file).await.map_err(|it| external(it.within(&file.to_string())))?;
        all.extend(entries.into_iter().map(|(name, entry)| StoredTensor {
            file: file.clone(),
            name,
            entry,
        }));
    }
    let shapes = all.iter().map(|it| Some(it.entry.shape.iter().map(|it| i64::try_from(*it).ok())));
    let columns: [(_, ArrayRef); 4] = [
        ("name", Arc::new(StringViewArray::from_iter_values(all.iter().map(|it| &it.name)))),
        (
            "dtype",
            Arc::new(StringViewArray::from_iter_values(
                all.iter().map(|it| it.entry.dtype.to_lowercase()),
            )),
        ),
        ("shape", Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(shapes))),
        ("number", Arc::new((0..).take(all.len()).collect::<UInt32Array>())),
    ];
    let rows = RecordBatch::try_from_iter(columns)?;
    // With one row in a batch, a scan holds one tensor at a time.
    let batches = (0..rows.num_rows()).map(|row| rows.slice(row, 1)).collect();
    let source = provider_as_source(Arc::new(MemTable::try_new(rows.schema(), vec![batches])?));
    let result = Type::Tensor(TensorType::ANY).field("");
    let read = computed(format!("read_tensor {name}"), result, move |columns| {
        let memory = MemoryConsumer::new("tensors").register(&pool);
        let read = |number: &u32| {
            let StoredTensor { file, name, entry } = &all[*number as usize];
            let read = || {
                let (element, range) = (entry.readable_element()?, entry.range());
                memory.try_grow(usize::try_from(range.end - range.start).unwrap_or(usize::MAX))?;
                Ok(Some(Tensor::new(element, entry.shape.clone(), wait_for(file.read(range))?)?))
            };
            read().map_err(|it: Failure| it.within(&format!("{file}: tensor `{name}`")))
        };

        tensors::collect(columns[0].as_primitive::<UInt32Type>().values().iter().map(read))
    });
    let tensor = read.call(vec![ident("number")]).alias("tensor");
    let plan = LogicalPlanBuilder::scan(TableReference::bare(name), source, None)?;
    let plan = plan.project([ident("name"), ident("dtype"), ident("shape"), tensor])?;
    Ok(Arc::new(ViewTable::new(plan.build()?, None)))
}

async fn entries(file: &FileLocation) -> Result<Vec<(String, Entry)>, Failure> {
    let size = file.size().await?.unwrap_or(0);
    let header = safetensors::header_range(&file.read(0..size.min(PREFIX_BYTES)).await?, size)?;
    Ok(safetensors::entries(&file.read(header).await?, size)?)
}
