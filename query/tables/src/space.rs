//! A Redis space as a table of its current values.
//!
//! The rows come from commands on the space, not from its log: the log of an in-memory space has no values, and the server
//! already applies expiry, eviction and deletion.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use async_trait::async_trait;
use datafusion::arrow::array::{ArrayRef, RecordBatch, StringViewArray, TimestampMicrosecondArray};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{
    BinaryExpr, Expr, Operator, TableProviderFilterPushDown, TableType,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use futures_util::{TryStreamExt as _, stream};
use pyralog_client::{ClientError, Reply, Space};
use pyralog_engine::error::external;
use serde_json::Value;

use crate::catalog::{Column, Fill, Model, Table};
use crate::column_type::ColumnType;
use crate::error::{Result, arrow, conflict};
use crate::limits::{SPACE_BATCH_KEYS, SPACE_READS_MAX};

/// The columns of every space.
pub(crate) static DEFINITION: LazyLock<Table> = LazyLock::new(|| {
    let texts = ["key", "value", "_type"].map(|name| (name, ColumnType::Text));
    let columns = texts.into_iter().chain([("expires_at", ColumnType::TimestampTz)]);
    let columns = columns.map(|(name, column_type)| Column {
        name: Some(name.to_owned()),
        column_type,
        is_required: false,
        fill: Fill::Null,
    });
    Table { model: Model::Keyspace, columns: columns.collect(), ..Table::default() }
});

/// A read of some keys of a space.
#[derive(Clone, Debug)]
pub(crate) struct SpaceScan {
    space: Space,
    schema: SchemaRef,
    /// The wanted keys, if the query lists them.
    keys: Option<BTreeSet<Vec<u8>>>,
    /// The start of all wanted keys.
    prefix: String,
}

/// A key with its type, its value as text, and its expiry time in microseconds.
struct SpaceEntry {
    key: Vec<u8>,
    kind: String,
    value: Option<String>,
    expires_us: Option<i64>,
}

#[async_trait]
impl TableProvider for SpaceScan {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> datafusion::common::Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    async fn scan(
        &self,
        _: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _: Option<usize>,
    ) -> datafusion::common::Result<Arc<dyn ExecutionPlan>> {
        let (keys, prefix) =
            (filters.iter().find_map(listed_keys), filters.iter().find_map(prefix));
        let scan = Self { keys, prefix: prefix.unwrap_or_default().to_owned(), ..self.clone() };
        let (schema, streams) = (Arc::clone(&self.schema), vec![Arc::new(scan) as _]);
        Ok(Arc::new(StreamingTableExec::try_new(schema, streams, projection, [], false, None)?))
    }
}

impl PartitionStream for SpaceScan {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let (keys, cursor) =
            (self.keys.iter().flatten().cloned(), self.keys.is_none().then_some(0));
        let start = (self.clone(), keys.collect::<Vec<_>>(), cursor);
        let batches = stream::try_unfold(start, |(scan, mut keys, mut cursor)| async move {
            while let Some(at) = cursor.filter(|_| keys.is_empty()) {
                let page = scan.space.scan(scan.prefix.as_bytes(), at).await?;
                (keys, cursor) = (page.keys, page.next);
            }
            if keys.is_empty() {
                return Result::Ok(None);
            }
            let entries = scan.read(keys.split_off(keys.len().saturating_sub(SPACE_BATCH_KEYS)));
            Ok(Some((scan.batch(&entries.await?)?, (scan, keys, cursor))))
        });
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches.map_err(external)))
    }
}

impl SpaceScan {
    pub(crate) fn new(space: Space) -> Self {
        let schema = Arc::new(DEFINITION.schema());
        Self { space, schema, keys: None, prefix: String::new() }
    }

    /// Reads the keys that exist. Each is first read as a string, and again if it has another type.
    async fn read(&self, keys: Vec<Vec<u8>>) -> Result<Vec<SpaceEntry>> {
        let mut unread: Vec<_> = keys.into_iter().map(|key| (key, "string".to_owned())).collect();
        let mut entries = Vec::new();
        for _ in 0..SPACE_READS_MAX {
            let commands: Vec<_> =
                unread.iter().flat_map(|(key, kind)| commands(key, kind)).collect();
            let replies =
                self.space.read(&commands.iter().map(Vec::as_slice).collect::<Vec<_>>()).await?;
            for ((key, expected), replies) in
                std::mem::take(&mut unread).into_iter().zip(replies.chunks(3))
            {
                match replies {
                    [Reply::Status(kind), ..] if kind == "none" => {}
                    [_, Reply::Integer(-2), _] | [.., Reply::Null] => {} // It has just been deleted.
                    [Reply::Status(kind), _, value]
                        if *kind != expected || is_of_other_type(value) =>
                    {
                        unread.push((key, kind.clone()));
                    }
                    [Reply::Error(text), ..]
                    | [_, Reply::Error(text), _]
                    | [.., Reply::Error(text)] => {
                        return Err(ClientError::Command { text: text.clone() }.into());
                    }
                    [_, Reply::Integer(expires_ms), value] => entries.push(SpaceEntry {
                        key,
                        value: to_text(&expected, value),
                        kind: expected,
                        expires_us: (*expires_ms >= 0).then(|| expires_ms.saturating_mul(1000)),
                    }),
                    _ => return Err(ClientError::Unexpected { expected: "an expiry time" }.into()),
                }
            }
            if unread.is_empty() {
                return Ok(entries);
            }
        }
        Err(conflict())
    }

    fn batch(&self, entries: &[SpaceEntry]) -> Result<RecordBatch> {
        let texts = |text: fn(&SpaceEntry) -> Option<&str>| {
            Arc::new(entries.iter().map(text).collect::<StringViewArray>()) as ArrayRef
        };
        let times: TimestampMicrosecondArray = entries.iter().map(|it| it.expires_us).collect();
        let columns = vec![
            texts(|it| str::from_utf8(&it.key).ok()),
            texts(|it| it.value.as_deref()),
            texts(|it| Some(&it.kind)),
            Arc::new(times.with_timezone("UTC")),
        ];
        RecordBatch::try_new(Arc::clone(&self.schema), columns).map_err(arrow)
    }
}

/// Returns the commands for the type, the expiry time and the value of a key, if it has the type `kind`.
fn commands<'k>(key: &'k [u8], kind: &str) -> [Vec<&'k [u8]>; 3] {
    let value: Vec<&[u8]> = match kind {
        "string" => vec![b"get", key],
        "hash" => vec![b"hgetall", key],
        "list" => vec![b"lrange", key, b"0", b"-1"],
        "set" => vec![b"smembers", key],
        "zset" => vec![b"zrange", key, b"0", b"-1", b"withscores"],
        _ => vec![b"exists", key],
    };
    [vec![b"type", key], vec![b"pexpiretime", key], value]
}

fn is_of_other_type(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("WRONGTYPE"))
}

/// Returns a string as it is, and a collection as JSON. Returns `None` for a stream, and for bytes that are not UTF-8.
fn to_text(kind: &str, reply: &Reply) -> Option<String> {
    let items = match reply {
        Reply::Bytes(bytes) => return String::from_utf8(bytes.clone()).ok(),
        Reply::List(items) => items,
        _ => return None,
    };
    let items: Vec<_> = items.iter().map(|item| to_text(kind, item)).collect::<Option<_>>()?;
    if matches!(kind, "list" | "set") {
        return Some(Value::from(items).to_string());
    }
    let members = items.as_chunks().0.iter().map(|[name, value]| {
        let score = value.parse().ok().filter(|_| kind == "zset").map(Value::Number);
        (name.clone(), score.unwrap_or_else(|| value.as_str().into()))
    });
    Some(Value::Object(members.collect()).to_string())
}

fn is_key(expr: &Expr) -> bool {
    matches!(expr, Expr::Column(column) if column.name == "key")
}

fn literal(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str()?
}

/// Returns the keys that can satisfy a condition, if it lists them.
fn listed_keys(condition: &Expr) -> Option<BTreeSet<Vec<u8>>> {
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            Some(&listed_keys(left)? | &listed_keys(right)?)
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) if is_key(left) => {
            Some([literal(right)?.into()].into())
        }
        Expr::InList(list) if !list.negated && is_key(&list.expr) => {
            list.list.iter().map(|it| literal(it).map(Into::into)).collect()
        }
        _ => None,
    }
}

/// Returns the start of the keys that can satisfy a `LIKE` condition.
fn prefix(condition: &Expr) -> Option<&str> {
    let Expr::Like(like) = condition else { return None };
    let is_plain =
        !like.negated && !like.case_insensitive && matches!(like.escape_char, None | Some('\\'));
    literal(&like.pattern)
        .filter(|_| is_plain && is_key(&like.expr))?
        .split(['%', '_', '\\'])
        .next()
}
