//! The table function `SPARQL(store, 'query')`, and `COPY store TO 'file'`.
//!
//! A dump is a table of lines, which the engine writes as CSV without quotes. It thus gets the engine's staging, compression and
//! object stores.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, StringViewBuilder};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::streaming::StreamingTable;
use datafusion::sql::parser::{CopyToSource, Statement};
use datafusion::sql::sqlparser::ast::Value;
use pyralog_rdf::{Environment, Error, Format, Request};

use super::{QuadReader, external, failure};
use crate::dialect::table_name;
use crate::error::{Result, arrow, fail};
use crate::limits::{BATCH_ROWS, SCAN_BATCH_BYTES};
use crate::model_function::{BatchSender, Call, Evaluation, provider};

/// The function of a dump. Its query is the name of a format, optionally followed by a space and the name of a graph.
const DUMP: &str = "rdf dump";

/// Collects rows of text into batches.
struct TextRows {
    schema: SchemaRef,
    columns: Vec<StringViewBuilder>,
    count: usize,
    bytes: usize,
    output: BatchSender,
}

/// Splits a text into rows at its line feeds.
struct Lines<'a> {
    rows: &'a mut TextRows,
    line: Vec<u8>,
}

impl QuadReader {
    /// Returns the result of a call as a table of text columns. A scan can use `memory` bytes of the statement's pool.
    pub(crate) fn provider(self, call: Call, memory: usize) -> Result<StreamingTable> {
        let (is_dump, request) = (call.function == DUMP, Request::new(call.query));
        let names = if is_dump {
            vec!["line".to_owned()]
        } else {
            let environment = self.transaction.rdf_environment(memory, Arc::default())?;
            pyralog_rdf::columns(&request, environment).map_err(failure)?
        };
        let fields = names.into_iter().map(|name| Field::new(name, DataType::Utf8View, true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        provider(Arc::clone(&schema), move |Evaluation { memory: pool, is_cancelled, output }| {
            let reserve = Box::new(move |bytes| pool.try_resize(bytes).is_ok());
            let environment =
                Environment { reserve, ..self.transaction.rdf_environment(memory, is_cancelled)? };
            let columns = schema.fields().iter().map(|_| StringViewBuilder::new()).collect();
            let mut rows =
                TextRows { schema: Arc::clone(&schema), columns, count: 0, bytes: 0, output };
            let result = if is_dump {
                self.dump_lines(&request.text, environment, &mut rows)
            } else {
                pyralog_rdf::select(&request, &self, environment, |row| rows.push(row))
            };
            result.and_then(|()| rows.flush()).map_err(failure)
        })
    }

    fn dump_lines(
        &self,
        arguments: &str,
        environment: Environment,
        rows: &mut TextRows,
    ) -> pyralog_rdf::Result<()> {
        let (format, graph) = arguments.split_once(' ').unzip();
        let format = Format::named(format.unwrap_or(arguments));
        let format = format.ok_or_else(|| Error::Unsupported("this format".into()))?;
        pyralog_rdf::dump(self, graph, format, environment, Lines { rows, line: Vec::new() })
    }
}

impl TextRows {
    fn push(&mut self, row: &mut dyn Iterator<Item = Option<&str>>) -> pyralog_rdf::Result<()> {
        for (column, value) in self.columns.iter_mut().zip(row) {
            self.bytes += value.map_or(0, str::len);
            column.append_option(value);
        }
        self.count += 1;
        if self.count == BATCH_ROWS || self.bytes > SCAN_BATCH_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> pyralog_rdf::Result<()> {
        let columns = self.columns.iter_mut().map(|it| Arc::new(it.finish()) as ArrayRef).collect();
        self.bytes = 0;
        let options =
            RecordBatchOptions::new().with_row_count(Some(std::mem::take(&mut self.count)));
        let batch = RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options);
        if self.output.send(batch.map_err(arrow).map_err(external)?) {
            Ok(())
        } else {
            Err(Error::Cancelled)
        }
    }
}

impl Write for Lines<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|it| *it == b'\n') {
            self.line.extend_from_slice(part);
            // CSV would write an empty row as two quotes, so an empty line becomes the start of the next row.
            if let [line @ .., b'\n'] = &self.line[..]
                && !line.is_empty()
            {
                let line = str::from_utf8(line).map_err(io::Error::other)?;
                self.rows.push(&mut [Some(line)].into_iter()).map_err(io::Error::other)?;
                self.line.clear();
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether a call reads an RDF store.
pub(crate) fn is_rdf_call(call: &Call) -> bool {
    ["sparql", DUMP].contains(&&*call.function)
}

/// Rewrites a `COPY … TO` in an RDF format to one of the lines of a dump. Other statements stay as they are.
pub(crate) fn rewrite_dump(statement: &mut Statement) -> Result<()> {
    let Statement::CopyTo(copy) = statement else { return Ok(()) };
    let format = copy.stored_as.clone();
    let mut query = format.unwrap_or_else(|| pyralog_engine::format_extension(&copy.target));
    if Format::named(&query).is_none() {
        return Ok(());
    }
    let is_file = Path::new(&copy.target).extension().is_some()
        && !copy.target.ends_with('/')
        && copy.partitioned_by.is_empty();
    let (CopyToSource::Relation(store), true) = (&mut copy.source, is_file) else {
        let text = "an RDF format needs an RDF store and one file: COPY store TO 'name.nq'";
        return Err(fail("42601", text));
    };
    let is_graph = |key: &str| key.trim_start_matches("format.").eq_ignore_ascii_case("graph");
    if let Some((_, graph)) = copy.options.extract_if(.., |it| is_graph(&it.0)).last() {
        let graph = graph.into_string().unwrap_or_default();
        query.extend([" ", if graph.eq_ignore_ascii_case("default") { "" } else { &graph }]);
    }
    if let Some((key, _)) =
        copy.options.iter().find(|it| !it.0.to_lowercase().ends_with("compression"))
    {
        return Err(fail(
            "42601",
            format!("the options of a dump are graph and compression, not {key}"),
        ));
    }
    let call = Call { function: DUMP.to_owned(), object: table_name(store)?, query };
    *store = call.table_name().into();
    copy.stored_as = Some("csv".to_owned());
    for (key, value) in [("format.has_header", "false"), ("format.quote_style", "never")] {
        copy.options.push((key.to_owned(), Value::SingleQuotedString(value.to_owned())));
    }
    Ok(())
}
