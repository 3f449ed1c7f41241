//! `INSERT INTO log`: appends the rows of a query to a log as records.
//!
//! The whole result is spooled to a temporary file before the first record is sent, so a query that fails writes
//! nothing to the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Int64Array, RecordBatch, new_null_array};
use datafusion::arrow::buffer::Buffer;
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type, Schema, SchemaRef};
use datafusion::arrow::ipc::reader::StreamDecoder;
use datafusion::arrow::ipc::writer::StreamWriter;
use datafusion::execution::{SpillFile, SpillWriter};
use futures_util::TryStreamExt as _;
use pyralog_client::{LogProperty, Permission, Producer, ProducerConfig, Record, Timestamp};
use pyralog_formats::time_spec::event_time;
use pyralog_http::json_line::{self, KeyPath};
use pyralog_sql::ast::{Insert, ObjectName, Query, SetExpr, TableObject};
use pyralog_sql::syntax::dotted;
use pyralog_values::cast::Context;
use pyralog_values::{Environment, Type};

use crate::export::{cell_texts, json_objects};
use crate::failure::Failure;
use crate::schema::SYSTEM;
use crate::session::{Session, Sink};

/// Returns the table and the query of a statement.
///
/// # Errors
/// Fails if it has any further clause, such as `ON CONFLICT`.
pub(crate) fn source(insert: &Insert) -> Result<(&ObjectName, &Query), Failure> {
    let listed = insert.columns.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let listed = if listed.is_empty() { listed } else { format!("({listed}) ") };
    match (&insert.table, &insert.source) {
        (TableObject::TableName(table), Some(query)) if insert.to_string() == format!("INSERT INTO {table} {listed}{query}") => Ok((table, query)),
        _ => Err(Failure::usage("this form of INSERT is not supported: INSERT into a log, a temporary table or an external table is append-only")
            .hint("INSERT INTO log (a, b) VALUES …, or SELECT …")),
    }
}

/// Returns the name of a listed column. A field keeps its case, also if it is `Value`.
fn column_name(column: &ObjectName) -> String {
    let lower = column.to_string().to_lowercase();
    if lower.starts_with('_') && SYSTEM.contains(&&*lower) { lower } else { dotted(column) }
}

impl Session {
    /// Appends the rows of a query to a log, and writes the number of acknowledged records to `sink`.
    pub(crate) async fn insert_into_log(
        &mut self,
        insert: &Insert,
        sink: &mut dyn Sink,
    ) -> Result<(), Failure> {
        let (table, query) = source(insert)?;
        let (name, mut names) =
            (dotted(table), insert.columns.iter().map(column_name).collect::<Vec<_>>());
        if names.is_empty() && matches!(&*query.body, SetExpr::Values(_)) {
            let failure = Failure::usage("INSERT with VALUES requires a column list");
            return Err(failure.hint(format!("INSERT INTO {table} (path, status) VALUES …")));
        }
        let Some(log) = self.open_log(&name, Permission::Write).await? else {
            self.require(Permission::Write, &name).await?;
            return Err(self.no_log(&name).await);
        };
        let (bound, tables) = self.bind_query(query, &[]).await?;
        if names.is_empty() {
            names.extend(bound.columns.iter().map(|it| it.0.clone()));
        }
        let columns = Columns::new(
            &names,
            bound.columns.iter().map(|it| it.1.clone()).collect(),
            self.environment(),
        )?;
        let properties = log.client.log_properties(&log.name).await?;
        let time_field = LogProperty::time_field(&properties)
            .map(str::parse)
            .transpose()
            .map_err(Failure::usage)?;
        let file = self.disk().create_tmp_file("rows to insert")?;
        let writer = StreamWriter::try_new(file.open_writer()?, &record_schema())?;
        let mut spool = Spool { columns, time_field, writer, rows: 0 };
        self.execute(&bound, &tables, &mut spool).await?;
        spool.writer.finish()?;
        spool.writer.get_mut().finish()?;

        let mut producer = log.client.producer(&log.name, ProducerConfig::default()).await?;
        let sent = send_file(&*file, &mut producer).await;
        let flushed = producer.flush().await.map_err(Failure::from);
        let count = producer.stats().records_delivered;
        if let Err(failure) = sent.and(flushed) {
            let message = format!(
                "{}; {count} of {} records were acknowledged, and further ones may be in the log",
                failure.message(),
                spool.rows
            );
            return Err(failure.renamed(message));
        }
        write_count(sink, count)
    }
}

/// Writes a result with one row and the single column `count`.
pub(crate) fn write_count(sink: &mut dyn Sink, count: u64) -> Result<(), Failure> {
    let schema = Arc::new(Schema::new(vec![Type::BigInt.field("count")]));
    sink.begin(&schema)?;
    let count: ArrayRef =
        Arc::new(Int64Array::from(vec![i64::try_from(count).unwrap_or(i64::MAX)]));
    sink.write(&RecordBatch::try_new(schema, vec![count])?)?;
    sink.end()
}

/// A sink that converts rows to records, and writes them to a temporary file.
struct Spool {
    columns: Columns,
    /// The field that the log has declared as the time of its events.
    time_field: Option<KeyPath>,
    writer: StreamWriter<Box<dyn SpillWriter>>,
    rows: usize,
}

impl Sink for Spool {
    fn begin(&mut self, _: &SchemaRef) -> Result<(), Failure> {
        Ok(())
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        self.rows += rows.num_rows();
        let mut parts = self.columns.parts(rows)?;
        if let Some(field) = &self.time_field {
            parts[1] = event_times(field, &parts[1], &parts[4])?;
        }
        Ok(self.writer.write(&RecordBatch::try_new(record_schema(), parts)?)?)
    }
}

/// Reads a number as `produce` does, whose magnitude gives its unit.
fn unix_time(number: &str) -> Result<i64, Failure> {
    // The text of a large float has an exponent.
    let time = event_time(number).or_else(|| event_time(&number.parse::<f64>().ok()?.to_string()));
    time.ok_or_else(|| {
        Failure::usage(format!("`_time` is {number}, which is not a Unix time from 1973 to 2286"))
            .with_sqlstate("22008")
            .hint("convert it with to_timestamp or to_timestamp_micros")
    })
}

/// Takes each missing time from a field of the value.
fn event_times(field: &KeyPath, times: &ArrayRef, values: &ArrayRef) -> Result<ArrayRef, Failure> {
    let rows = times.as_primitive::<Int64Type>().iter().zip(values.as_binary::<i32>());
    let times = rows.map(|row| {
        let (None, Some(value)) = row else { return Ok(row.0) };
        json_line::record(value, None).map_err(|error| error.to_string())?;
        Ok(field.time(value)?.map(Timestamp::get))
    });
    let times = times.collect::<Result<Int64Array, String>>().map_err(|problem| {
        Failure::usage(problem)
            .with_sqlstate("22007")
            .hint("the log takes its times from a JSON field, unless a row has `_time`")
    })?;
    Ok(Arc::new(times))
}

/// Returns the columns of the temporary file: the partition, the time, the key, the headers and the value.
fn record_schema() -> SchemaRef {
    let types =
        [Type::BigInt, Type::BigInt, Type::Bytea, Type::Map(Arc::new(Type::Bytea)), Type::Bytea];
    Arc::new(Schema::new(types.map(|it| it.field("")).to_vec()))
}

/// The mapping from result columns to the parts of a record.
struct Columns {
    /// The indexes of the system columns, in the order of [`SYSTEM`].
    system: [Option<usize>; SYSTEM.len()],
    /// The indexes of the other columns, which become the fields of a JSON object, and the names of these fields.
    fields: Vec<(usize, String)>,
    types: Vec<Type>,
    environment: Environment,
}

impl Columns {
    fn new(names: &[String], types: Vec<Type>, environment: Environment) -> Result<Self, Failure> {
        if names.len() != types.len() {
            let message = format!(
                "INSERT has {} target column(s), but each row has {} value(s)",
                names.len(),
                types.len()
            );
            return Err(Failure::usage(message));
        }
        let mut columns = Self { system: [None; 6], fields: Vec::new(), types, environment };
        let mut seen = BTreeSet::new();
        for (index, name) in names.iter().map(String::as_str).enumerate() {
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

            columns.fields.push((index, field.to_owned()));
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

    /// Returns the columns of [`record_schema`].
    fn parts(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>, Failure> {
        let (schema, environment) = (record_schema(), &self.environment);
        let parts = [0, 2, 3, 4, 5].into_iter().zip(schema.fields()).map(|(part, field)| {
            let Some(at) =
                self.system[part].filter(|it| rows.column(*it).null_count() < rows.num_rows())
            else {
                if SYSTEM[part] != "value" || self.fields.is_empty() {
                    return Ok(new_null_array(field.data_type(), rows.num_rows()));
                }
                let record = self
                    .fields
                    .iter()
                    .map(|(at, name)| (name.clone(), self.types[*at].clone()))
                    .collect();
                let columns: Vec<_> =
                    self.fields.iter().map(|it| Arc::clone(rows.column(it.0))).collect();
                return Ok(cast(&json_objects(&columns, &record, environment), &DataType::Binary)?);
            };
            let (values, own) = (rows.column(at), &self.types[at]);
            let to = |to: Type| {
                pyralog_values::cast::array(values, own, &to.into(), Context::Explicit, environment)
            };
            let values = match (SYSTEM[part], own) {
                ("_time", _) if own.is_number() => {
                    let texts = cell_texts(values, own, environment);
                    let times = texts.iter().map(|it| it.map(unix_time).transpose());
                    Arc::new(times.collect::<Result<Int64Array, _>>()?)
                }
                ("_time", _) => to(Type::TimestampTz)?,
                ("_partition", _) => to(Type::BigInt)?,
                ("_headers", Type::Map(it)) if matches!(**it, Type::Text | Type::Bytea) => {
                    Arc::clone(values)
                }
                ("_headers", _) => to(Type::Map(Arc::new(Type::Text)))?,
                (_, Type::Bytea) => Arc::clone(values),
                _ => Arc::new(cell_texts(values, own, environment)),
            };
            Ok::<_, Failure>(cast(&values, field.data_type())?)
        });
        parts.collect()
    }
}

async fn send_file(file: &dyn SpillFile, producer: &mut Producer) -> Result<(), Failure> {
    let (mut chunks, mut decoder) = (file.read_stream()?, StreamDecoder::new());
    while let Some(chunk) = chunks.try_next().await? {
        let mut chunk = Buffer::from(chunk);
        while let Some(records) = decoder.decode(&mut chunk)? {
            send(&records, producer).await?;
        }
    }
    Ok(decoder.finish()?)
}

async fn send(records: &RecordBatch, producer: &mut Producer) -> Result<(), Failure> {
    for row in 0..records.num_rows() {
        let part = |at: usize| Some(records.column(at)).filter(|it| it.is_valid(row));
        let number = |at| part(at).map(|it| it.as_primitive::<Int64Type>().value(row));
        let bytes = |at| part(at).map(|it| it.as_binary::<i32>().value(row));
        let partition = number(0).map(u32::try_from).transpose();
        let partition = partition.map_err(|_| {
            Failure::usage("`_partition` must be a partition number, starting at 0")
        })?;
        let entries = part(3).map(|it| it.as_map().value(row));
        let headers = entries.iter().flat_map(|it| {
            it.column(0).as_string_view().iter().flatten().zip(it.column(1).as_binary::<i32>())
        });
        let headers: Vec<_> = headers.collect();
        let (create_time, partition) = (number(1).map(Timestamp::new), partition.map(Into::into));
        producer
            .send_detached(Record {
                key: bytes(2),
                value: bytes(4),
                headers: &headers,
                create_time,
                partition,
            })
            .await?;
    }
    Ok(())
}
