//! `INSERT INTO log`: appends the rows of a query to a log as records.
//!
//! The whole result is spooled to a temporary file before the first record is sent, so a query that fails writes
//! nothing to the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array as _, ArrayRef, AsArray as _, BinaryArray, RecordBatch, StructArray, UInt64Array,
};
use datafusion::arrow::buffer::Buffer;
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{
    DataType, Field, Int64Type, Schema, SchemaRef, TimeUnit, TimestampMicrosecondType,
};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::ipc::reader::StreamDecoder;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::common::DataFusionError;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::{SpillFile, SpillWriter};
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Insert as Parsed, ObjectName, SetExpr, Statement as SqlStatement, TableObject,
};
use futures_util::TryStreamExt as _;
use pyralog_client::{Client, Permission, Producer, ProducerConfig, Record, Timestamp};

use crate::error::external;
use crate::failure::{Failure, explain};
use crate::json;
use crate::mixed::Classes;
use crate::padded::{self, Form};
use crate::rules::{json_warnings, normalize_times, result_classes, with_json_types};
use crate::schema::{SYSTEM, headers_type};
use crate::session::{Session, Sink};
use crate::statement::dotted;

/// A parsed `INSERT` statement.
pub(crate) struct Insert {
    pub(crate) log: String,
    /// The column list, which is empty if the statement has none.
    pub(crate) columns: Vec<String>,
    /// The query that produces the rows.
    pub(crate) query: Statement,
}

impl Insert {
    /// Returns the statement as an `INSERT` into a log, or `None` if it is another kind of statement.
    ///
    /// # Errors
    /// Fails if the statement has an unsupported clause, or has `VALUES` without a column list.
    pub(crate) fn of(statement: &Statement, session: &Session) -> Result<Option<Self>, Failure> {
        let Statement::Statement(statement) = statement else { return Ok(None) };
        let SqlStatement::Insert(insert) = &**statement else { return Ok(None) };
        let Parsed { table: TableObject::TableName(table), columns, source: Some(query), .. } =
            insert
        else {
            return Ok(None);
        };
        if session.view_names().any(|it| it.eq_ignore_ascii_case(&dotted(table))) {
            return Err(Failure::usage(format!("`{table}` is a view, which is read-only")));
        }
        // Any additional clause, such as `ON CONFLICT`, makes the formatted statement differ. Logs and temporary tables support
        // none of them.
        let names: Vec<String> = columns.iter().map(column_name).collect();
        let listed = columns.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let listed = if names.is_empty() { listed } else { format!("({listed}) ") };
        if insert.to_string() != format!("INSERT INTO {table} {listed}{query}") {
            let failure = Failure::usage(
                "this form of INSERT is not supported: INSERT into a log, a temporary table or an external table is append-only",
            );
            return Err(failure.hint("INSERT INTO log (a, b) VALUES …, or SELECT …"));
        }
        if session.has_table_named(&dotted(table)) {
            return Ok(None);
        }
        if names.is_empty() && matches!(&*query.body, SetExpr::Values(_)) {
            let failure = Failure::usage("INSERT with VALUES requires a column list");
            return Err(failure.hint(format!("INSERT INTO {table} (path, status) VALUES …")));
        }
        let query = Statement::Statement(Box::new(SqlStatement::Query(query.clone())));
        Ok(Some(Self { log: dotted(table), columns: names, query }))
    }
}

/// Returns the name of a listed column. A field keeps its case, also if it is `Value`.
fn column_name(column: &ObjectName) -> String {
    let lower = column.to_string().to_lowercase();
    if lower.starts_with('_') && SYSTEM.contains(&&*lower) { lower } else { dotted(column) }
}

/// A sink that writes a result to a temporary file.
pub(crate) struct Spool {
    disk: Arc<DiskManager>,
    file: Option<(Arc<dyn SpillFile>, SchemaRef)>,
    writer: Option<StreamWriter<Box<dyn SpillWriter>>>,
    rows: u64,
}

impl Spool {
    pub(crate) fn new(disk: Arc<DiskManager>) -> Self {
        Self { disk, file: None, writer: None, rows: 0 }
    }
}

fn failed(error: ArrowError) -> Failure {
    explain(&DataFusionError::from(error))
}

impl Sink for Spool {
    fn is_storage(&self) -> bool {
        true
    }

    fn begin(&mut self, schema: &SchemaRef) -> Result<(), Failure> {
        let file = self.disk.create_tmp_file("rows to insert").map_err(|error| explain(&error))?;
        let writer = file.open_writer().map_err(|error| explain(&error))?;
        self.writer = Some(StreamWriter::try_new(writer, schema).map_err(failed)?);
        self.file = Some((file, Arc::clone(schema)));
        Ok(())
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        self.rows += rows.num_rows() as u64;
        self.writer.as_mut().map_or(Ok(()), |writer| writer.write(rows).map_err(failed))
    }

    fn end(&mut self) -> Result<(), Failure> {
        let Some(mut writer) = self.writer.take() else { return Ok(()) };
        writer.finish().map_err(failed)?;
        writer.get_mut().finish().map_err(|error| explain(&error))
    }
}

impl Spool {
    /// Appends the rows to a log, and writes the number of acknowledged records to `sink`.
    ///
    /// # Errors
    /// Fails if a row cannot be converted to a record, or if a record is not acknowledged.
    pub(crate) async fn send(
        self,
        client: &Client,
        (log, names): (&str, &[String]),
        (classes, zone): (Vec<Classes>, String),
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let (file, schema) = self.file.as_ref().expect("the result was started");
        let columns = Columns::new(schema, names, classes, zone)?;
        let producer = client.producer(log, ProducerConfig::default()).await;
        let mut producer = producer.map_err(|error| explain(&external(error)))?;
        let sent = columns.send(&**file, &mut producer).await;
        let flushed = producer.flush().await.map_err(|error| explain(&external(error)));
        let count = producer.stats().records_delivered;
        if let Err(failure) = sent.and(flushed) {
            let message = format!(
                "{}; {count} of {} records were acknowledged, and further ones may be in the log",
                failure.message(),
                self.rows
            );
            return Err(failure.renamed(message));
        }
        write_count(sink, count)
    }
}

impl Session {
    /// Appends the rows of a query to a log.
    pub(crate) async fn insert(
        &mut self,
        statement: &Statement,
        insert: &Insert,
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let Some(log) = self.open_log(&insert.log, Permission::Write).await? else {
            self.require(Permission::Write, &insert.log).await?;
            return Err(self.no_log(&insert.log).await);
        };
        self.check_spelling(statement, &insert.log, &log);
        let mut rows = Spool::new(self.disk());
        let mut tables = self.find_tables(&insert.query).await?;
        let mut query = LogicalPlan::default();
        let is_field = |index: usize, name: &str| {
            !SYSTEM.contains(&insert.columns.get(index).map_or(name, |it| it))
        };
        let mut inspect = |plan: &mut LogicalPlan| {
            query = with_json_types(plan.clone(), is_field).map_err(|error| explain(&error))?;
            plan.clone_from(&query);
            Ok(true)
        };
        self.run_on(&insert.query, &mut tables, &mut inspect, &mut rows).await?;
        for warning in json_warnings(&query).map_err(|error| explain(&error))? {
            self.warn(warning);
        }
        let mut columns = query.schema().fields().iter().enumerate();
        if columns.any(|(at, it)| {
            insert.columns.get(at).unwrap_or(it.name()) == "_time" && it.data_type().is_numeric()
        }) {
            self.warn("a number in `_time` counts microseconds since 1970: convert it with to_timestamp or to_timestamp_millis".to_owned());
        }
        let classes = result_classes(&query);
        rows.send(&log.client, (&log.name, &insert.columns), (classes, self.time_zone()), sink)
            .await
    }
}

/// Writes a result with one row and the single column `count`.
pub(crate) fn write_count(sink: &mut dyn Sink, count: u64) -> Result<(), Failure> {
    let schema = Arc::new(Schema::new(vec![Field::new("count", DataType::UInt64, false)]));
    sink.begin(&schema)?;
    let count: ArrayRef = Arc::new(UInt64Array::from(vec![count]));
    sink.write(&RecordBatch::try_new(schema, vec![count]).map_err(failed)?)?;
    sink.end()
}

/// The mapping from result columns to the parts of a record.
struct Columns {
    /// The indexes of the system columns, in the order of [`SYSTEM`].
    system: [Option<usize>; SYSTEM.len()],
    /// The indexes of the other columns, which become the fields of a JSON object.
    fields: Vec<usize>,
    /// The JSON field names of `fields`.
    names: Vec<String>,
    /// The classes of all result columns.
    classes: Vec<Classes>,
    /// The zone of a `_time` without an offset.
    zone: String,
}

impl Columns {
    fn new(
        schema: &SchemaRef,
        names: &[String],
        classes: Vec<Classes>,
        zone: String,
    ) -> Result<Self, Failure> {
        let shown: Vec<&str> = if names.is_empty() {
            schema.fields().iter().map(|field| field.name().as_str()).collect()
        } else {
            names.iter().map(String::as_str).collect()
        };
        if shown.len() != schema.fields().len() {
            let (names, values) = (shown.len(), schema.fields().len());
            let message =
                format!("INSERT has {names} target column(s), but each row has {values} value(s)");
            return Err(Failure::usage(message));
        }
        let mut columns =
            Self { system: [None; 6], fields: Vec::new(), names: Vec::new(), classes, zone };
        let mut seen = BTreeSet::new();
        for (index, name) in shown.into_iter().enumerate() {
            if !seen.insert(name) {
                return Err(Failure::usage(format!(
                    "the column `{name}` is specified more than once"
                )));
            }
            if let Some(part) = SYSTEM.iter().position(|system| *system == name) {
                columns.system[part] = Some(index);
                continue;
            }
            // A JSON field that is named like a system column has a trailing underscore, as it does in queries.
            let is_field_of = |system: &&str| name.strip_suffix('_') == Some(*system);
            let field = SYSTEM.into_iter().find(is_field_of).unwrap_or(name);
            columns.fields.push(index);
            columns.names.push(field.to_owned());
        }
        let [_, offset, .., value] = columns.system;
        if offset.is_some() {
            let failure =
                Failure::usage("`_offset` cannot be inserted, because the log assigns offsets");
            return Err(
                failure.hint("to copy records, use SELECT _time, _key, _headers, value FROM …")
            );
        }
        match (value, columns.fields.is_empty()) {
            (Some(_), false) => {
                let failure = Failure::usage(
                    "`value` sets the whole record value, and cannot be combined with field columns",
                );
                Err(failure.hint("rename it with AS to store it as a field, or combine it only with `_key`, `_time`, `_headers` and `_partition`"))
            }
            (None, true) => Err(Failure::usage("the records have no value")
                .hint("add the column `value`, or at least one field column")),
            _ => Ok(columns),
        }
    }

    /// Sends the rows of a spool file to the producer.
    async fn send(&self, file: &dyn SpillFile, producer: &mut Producer) -> Result<(), Failure> {
        let mut chunks = file.read_stream().map_err(|error| explain(&error))?;
        let mut decoder = StreamDecoder::new();
        while let Some(chunk) = chunks.try_next().await.map_err(|error| explain(&error))? {
            let mut chunk = Buffer::from(chunk);
            while let Some(rows) = decoder.decode(&mut chunk).map_err(failed)? {
                self.records(&rows).map_err(failed)?.send(producer).await?;
            }
        }
        decoder.finish().map_err(failed)
    }

    /// Converts rows to records.
    fn records(&self, rows: &RecordBatch) -> Result<Records, ArrowError> {
        let column = |index| Form::Text.array(rows.schema_ref().field(index), rows.column(index));
        let part = |part: usize, kind: &DataType| {
            self.system[part].map(|index| strict_cast(&column(index)?, kind)).transpose()
        };
        let bytes =
            |part: usize| self.system[part].map(|index| as_bytes(&column(index)?)).transpose();
        let time = DataType::Timestamp(TimeUnit::Microsecond, Some(self.zone.as_str().into()));
        let times = |index| strict_cast(&normalize_times(&column(index)?)?, &time);
        Ok(Records {
            rows: rows.num_rows(),
            partitions: part(0, &DataType::Int64)?,
            times: self.system[2].map(times).transpose()?,
            keys: bytes(3)?,
            headers: part(4, &headers_type(true))?,
            values: if self.fields.is_empty() { bytes(5)? } else { Some(self.objects(rows)?) },
        })
    }

    /// Encodes the field columns as one JSON object per row. Null fields are omitted.
    fn objects(&self, rows: &RecordBatch) -> Result<ArrayRef, ArrowError> {
        let (mut columns, mut classes) = (Vec::new(), Vec::new());
        for (&index, name) in self.fields.iter().zip(&self.names) {
            let (field, mut values) =
                (rows.schema_ref().field(index), Arc::clone(rows.column(index)));
            if padded::char_length(field).is_some() {
                values = Form::Text.array(field, &values)?;
            }
            columns.push((Arc::new(Field::new(name, values.data_type().clone(), true)), values));
            classes.push(self.classes[index].clone().within(name));
        }
        let objects: ArrayRef = Arc::new(StructArray::from(columns));
        Ok(Arc::new(BinaryArray::from(json::encode(&objects, &classes.into_iter().collect())?)))
    }
}

/// Casts a column. A value that cannot be converted is an error instead of null.
fn strict_cast(column: &ArrayRef, kind: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(column, kind, &CastOptions { safe: false, ..CastOptions::default() })
}

/// Converts a column to bytes. Values that are not binary are formatted as text.
fn as_bytes(column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    use DataType::{Binary, BinaryView, FixedSizeBinary, LargeBinary, Utf8};
    match column.data_type() {
        Binary | BinaryView | FixedSizeBinary(_) | LargeBinary => strict_cast(column, &Binary),
        _ => strict_cast(&strict_cast(column, &Utf8)?, &Binary),
    }
}

/// A batch of records in columnar form. A part is `None` if the statement does not supply it.
struct Records {
    rows: usize,
    partitions: Option<ArrayRef>,
    times: Option<ArrayRef>,
    keys: Option<ArrayRef>,
    headers: Option<ArrayRef>,
    values: Option<ArrayRef>,
}

impl Records {
    async fn send(&self, producer: &mut Producer) -> Result<(), Failure> {
        fn at(column: Option<&ArrayRef>, row: usize) -> Option<&ArrayRef> {
            column.filter(|column| column.is_valid(row))
        }
        fn bytes(column: Option<&ArrayRef>, row: usize) -> Option<&[u8]> {
            at(column, row).map(|column| column.as_binary::<i32>().value(row))
        }
        for row in 0..self.rows {
            let partition = at(self.partitions.as_ref(), row)
                .map(|column| column.as_primitive::<Int64Type>().value(row));
            let partition = partition.map(|number| {
                let number = u32::try_from(number);
                number.map_err(|_| {
                    Failure::usage("`_partition` must be a partition number, starting at 0")
                })
            });
            let time = at(self.times.as_ref(), row)
                .map(|column| column.as_primitive::<TimestampMicrosecondType>().value(row));
            let entries = at(self.headers.as_ref(), row).map(|column| column.as_map().value(row));
            let headers: Vec<_> = entries
                .iter()
                .flat_map(|entries| {
                    let (names, values) = (
                        entries.column(0).as_string::<i32>(),
                        entries.column(1).as_binary::<i32>(),
                    );
                    names.iter().flatten().zip(values)
                })
                .collect();
            let record = Record {
                key: bytes(self.keys.as_ref(), row),
                value: bytes(self.values.as_ref(), row),
                headers: &headers,
                create_time: time.map(Timestamp::new),
                partition: partition.transpose()?.map(Into::into),
            };
            producer.send_detached(record).await.map_err(|error| explain(&external(error)))?;
        }
        Ok(())
    }
}
