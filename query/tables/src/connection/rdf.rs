//! Runs SPARQL requests and those of the Graph Store Protocol, and loads RDF data.

use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use datafusion::catalog::streaming::StreamingTable;
use pyralog_client::Rights;
use pyralog_engine::moment::{self, Moment};
use pyralog_engine::session::Session;
use pyralog_rdf::{Environment, Format, GraphChange, LoadOptions, Request};
use tokio::sync::mpsc;

use super::attempts::Attempts;
use super::short::not_short;
use super::{Connection, CopyInput, Interface, View};
use crate::catalog::{Privilege, Table};
use crate::copy::RdfOptions;
use crate::error::{Result, fail};
use crate::execution::Outcome;
use crate::expression::Planner;
use crate::limits::{
    SCAN_BATCH_BYTES, SMALL_QUERY_BYTES_MAX, SMALL_QUERY_MEMORY_BYTES, SMALL_QUERY_STEPS_MAX,
};
use crate::model_function::{Call, spawn};
use crate::rdf::{QuadLoader, QuadReader, QuadWriter, checked_store, failure, missing_store};
use crate::storage::Isolation;
use crate::writer::Writer;

/// A request for one RDF store.
#[derive(Clone, Debug)]
pub struct RdfCommand {
    /// The name of the store.
    pub store: String,
    /// The SQL text of the time or offset at which a query or a dump reads the store.
    pub moment: Option<String>,
    /// The operation.
    pub action: Arc<RdfAction>,
}

/// An operation on an RDF store. Those that return data have the media ranges that the client accepts, best first.
#[derive(Debug)]
pub enum RdfAction {
    /// A SPARQL query.
    Query(Request, Vec<String>),
    /// A dump of one graph, or of the whole store. The name of the default graph is empty.
    Dump(Option<String>, Vec<String>),
    /// A SPARQL update. Its count is that of the added and removed triples.
    Update(Request),
    /// A change of the Graph Store Protocol. Its count is that of the created graphs.
    Change(GraphChange),
}

/// The input of a load, which arrives in pieces. An empty piece is its end.
struct Pieces {
    receiver: mpsc::Receiver<Vec<u8>>,
    current: io::Cursor<Vec<u8>>,
    has_ended: bool,
}

/// A buffer that rejects more than [`SMALL_QUERY_MEMORY_BYTES`].
struct SmallResult(Vec<u8>);

impl RdfCommand {
    /// Returns whether the command changes its store.
    #[must_use]
    pub fn is_write(&self) -> bool {
        matches!(*self.action, RdfAction::Update(_) | RdfAction::Change(_))
    }

    /// Returns the query and the accepted media types, if the command may be a short statement.
    pub(super) fn small_query(&self) -> Option<(&Request, &[String])> {
        let RdfAction::Query(request, accepted) = &*self.action else { return None };
        (request.text.len() <= SMALL_QUERY_BYTES_MAX && self.moment.is_none())
            .then_some((request, accepted))
    }
}

impl Read for Pieces {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.current.read(out)?;
        if count > 0 || out.is_empty() || self.has_ended {
            return Ok(count);
        }
        let piece = self.receiver.blocking_recv().ok_or(io::ErrorKind::BrokenPipe)?;
        (self.has_ended, self.current) = (piece.is_empty(), io::Cursor::new(piece));
        self.read(out)
    }
}

impl Write for SmallResult {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(&bytes[..bytes.len().min(SMALL_QUERY_MEMORY_BYTES - self.0.len())])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Connection {
    /// Runs a command. The first write to `out` is the count of a change, or the media type of the data that follows.
    ///
    /// # Errors
    /// Fails if the command does. The output may then be incomplete.
    pub async fn rdf_request(
        &self,
        command: &RdfCommand,
        (moment, is_short): (Option<Moment>, bool),
        rights: &Rights,
        mut out: impl Write + Clone + Send + 'static,
    ) -> Result<()> {
        if command.is_write() {
            let count = self.change_store(command, rights).await?.count.unwrap_or(0);
            return out.write_all(count.to_string().as_bytes()).map_err(|it| failure(it.into()));
        }
        let view = self.view(&mut *self.state.lock().await).await?;
        let view = view.ok_or_else(|| self.missing_database())?;
        let mut store = view.quad_reader(&command.store, moment, rights).await?;
        store.transaction.isolation = Isolation::Snapshot;
        if is_short {
            let command = command.clone();
            let parts =
                spawn(move |it| try_small_query(&command, &store, it).ok_or_else(not_short))
                    .await?;
            return parts
                .iter()
                .try_for_each(|it| out.write_all(it))
                .map_err(|it| failure(it.into()));
        }
        store.builder = Some(view.database);
        let (action, memory) = (Arc::clone(&command.action), self.databases.settings.memory);
        spawn(move |is_cancelled| {
            let environment = store.transaction.rdf_environment(memory, is_cancelled)?;
            let mut body = BufWriter::with_capacity(SCAN_BATCH_BYTES, out.clone());
            let mut begin = |media_type: &str| Ok(out.write_all(media_type.as_bytes())?);
            let written = match &*action {
                RdfAction::Query(request, accepted) => pyralog_rdf::write_result(
                    request,
                    &store,
                    environment,
                    (accepted, begin),
                    &mut body,
                ),
                RdfAction::Dump(graph, accepted) => pyralog_rdf::negotiate_dump(
                    accepted,
                    graph.as_deref(),
                )
                .and_then(|(media_type, format)| {
                    begin(media_type)?;
                    pyralog_rdf::dump(&store, graph.as_deref(), format, environment, &mut body)
                }),
                RdfAction::Update(_) | RdfAction::Change(_) => {
                    unreachable!("the command only reads")
                }
            };
            // After a failure, the buffer is discarded. The client then usually receives only the error.
            let (mut out, rest) = body.into_parts();
            written.and_then(|()| Ok(out.write_all(&rest.unwrap_or_default())?)).map_err(failure)
        })
        .await
    }

    /// Runs a command for which [`RdfCommand::is_write`] holds.
    pub(super) async fn change_store(
        &self,
        command: &RdfCommand,
        rights: &Rights,
    ) -> Result<Outcome> {
        let (planner, memory) = (
            self.databases.planner(pyralog_values::Environment::default())?,
            self.databases.settings.memory,
        );
        let privileges: &[_] = match *command.action {
            RdfAction::Change(GraphChange::Add(..)) => &[Privilege::Insert],
            _ => &[Privilege::Select, Privilege::Insert, Privilege::Delete],
        };
        let state = &mut *self.state.lock().await;
        let mut attempts = Attempts::new(self, state);
        loop {
            let mut view = attempts.begin().await?.ok_or_else(|| self.missing_database())?;
            let action = Arc::clone(&command.action);
            let change = move |store: &mut QuadWriter<'_>, environment| match &*action {
                RdfAction::Update(request) => pyralog_rdf::update(request, store, environment),
                RdfAction::Change(change) => pyralog_rdf::change_graph(change, store, environment)
                    .map(|existed| u64::from(!existed)),
                RdfAction::Query(..) | RdfAction::Dump(..) => unreachable!("the command writes"),
            };
            let result = async {
                let table = view.transaction.rdf_store(&command.store)?;
                view.database.authorize(rights, &table, privileges)?;
                view.change_quads(table, (&planner, memory), change).await
            };
            let result = result.await;
            if let Some(count) = attempts.end(view, result).await? {
                return Ok(Outcome { command: "UPDATE", count: Some(count), rows: None });
            }
        }
    }

    /// Returns the table of a call that reads an RDF store.
    pub(super) async fn rdf_provider(
        &self,
        session: &Session,
        call: Call,
        view: &View,
        rights: &Rights,
    ) -> Result<StreamingTable> {
        let (name, moment) = match moment::split(&call.object) {
            (name, Some(text)) => (name, Some(session.moment(text).await?)),
            (name, None) => (name, None),
        };
        let mut store = view.quad_reader(name, moment, rights).await?;
        // A command usually ends before it could use an image.
        store.builder = (self.interface == Interface::Server).then(|| Arc::clone(&view.database));
        store.provider(call, self.databases.settings.memory)
    }
}

/// Returns the media type and the result of a query, unless it fails under small limits.
fn try_small_query(
    command: &RdfCommand,
    store: &QuadReader,
    is_cancelled: Arc<AtomicBool>,
) -> Option<[Vec<u8>; 2]> {
    let (request, accepted) = command.small_query()?;
    let environment =
        store.transaction.rdf_environment(SMALL_QUERY_MEMORY_BYTES, is_cancelled).ok()?;
    let environment = Environment { steps: SMALL_QUERY_STEPS_MAX, ..environment };
    let (mut media_type, mut body) = (Vec::new(), SmallResult(Vec::new()));
    let begin = |it: &str| Ok(media_type.write_all(it.as_bytes())?);
    pyralog_rdf::write_result(request, store, environment, (accepted, begin), &mut body).ok()?;
    Some([media_type, body.0])
}

impl View {
    /// Returns the current or an earlier state of a store, if the user may read it.
    async fn quad_reader(
        &self,
        name: &str,
        moment: Option<Moment>,
        rights: &Rights,
    ) -> Result<QuadReader> {
        if let Some(moment) = moment {
            let earlier = self.earlier(name, &moment, rights).await?;
            let (transaction, table) = earlier.ok_or_else(|| missing_store(name))?;
            return QuadReader::open(&self.database, transaction, checked_store(table)?);
        }
        let table = self.transaction.rdf_store(name)?;
        self.database.authorize(rights, &table, &[Privilege::Select])?;
        QuadReader::open(&self.database, self.transaction.clone(), table)
    }

    /// Runs `change` on another thread, and returns its count.
    async fn change_quads(
        &mut self,
        table: Arc<Table>,
        (planner, memory): (&Arc<Planner>, usize),
        change: impl FnOnce(&mut QuadWriter<'_>, Environment) -> pyralog_rdf::Result<u64>
        + Send
        + 'static,
    ) -> Result<u64> {
        let (mut view, planner) = (self.clone(), Arc::clone(planner));
        self.transaction.release();
        let count;
        (count, *self) = spawn(move |is_cancelled| {
            let environment = view.transaction.rdf_environment(memory, is_cancelled)?;
            let writer = Writer::new(&mut view.transaction, &view.database.storage, &planner);
            let mut store = QuadWriter { writer, table };
            let count = change(&mut store, environment).map_err(failure)?;
            store.writer.finish()?;
            Ok((count, view))
        })
        .await?;
        Ok(count)
    }

    /// Runs `COPY … FROM` for a store.
    pub(super) async fn load_quads(
        &mut self,
        table: Arc<Table>,
        RdfOptions { format, graph, base }: RdfOptions,
        input: &mut impl CopyInput,
        planner: &Arc<Planner>,
    ) -> Result<Outcome> {
        let table = checked_store(table)?;
        let unknown =
            || fail("42601", "RDF data needs FORMAT turtle, trig, ntriples, nquads or rdfxml");
        let options =
            LoadOptions { format: Format::named(&format).ok_or_else(unknown)?, graph, base };
        input.start(1).await?;
        let (sender, receiver) = mpsc::channel(1);
        let pieces = Pieces { receiver, current: io::Cursor::default(), has_ended: false };
        // A load streams, so it needs no memory for intermediate results.
        let load = self.change_quads(table, (planner, 0), move |store, environment| {
            QuadLoader::load(store, (pieces, &options), environment)
        });
        // After an error in the data, the rest of the input is not read. A read must not be interrupted within a message.
        let feed = async move {
            while let Some(piece) = input.next().await? {
                if !piece.is_empty() && sender.send(piece).await.is_err() {
                    break;
                }
            }
            sender.send(Vec::new()).await.ok(); // The load reports why it has ended.
            Result::Ok(())
        };
        let (input, count) = tokio::join!(feed, load);
        Ok(Outcome { command: "COPY", count: Some(input.and(count)?), rows: None })
    }
}
