//! Runs SPARQL requests, and loads RDF data.

use std::io::{self, BufWriter, Read, Write};
use std::rc::Rc;
use std::sync::Arc;

use pyralog_client::Rights;
use pyralog_rdf::{Budget, LoadOptions, Request};
use tokio::sync::mpsc;

use super::attempts::Attempts;
use super::{Connection, CopyInput, View};
use crate::catalog::{Privilege, Table};
use crate::error::Result;
use crate::execution::Outcome;
use crate::expression::Planner;
use crate::limits::SCAN_BATCH_BYTES;
use crate::rdf::{QuadReader, QuadWriter, spawn};
use crate::storage::Isolation;
use crate::writer::Writer;

/// A SPARQL request for one store.
#[derive(Clone, Debug)]
pub struct SparqlCommand {
    /// The name of the store.
    pub store: String,
    /// The query or update.
    pub request: Request,
    /// For a query, the media types of the result in the order of preference. An update has `None`.
    pub accepted: Option<Vec<String>>,
}

/// The input of a load, which arrives in pieces. An empty piece is its end.
struct Pieces {
    receiver: mpsc::Receiver<Vec<u8>>,
    current: io::Cursor<Vec<u8>>,
    has_ended: bool,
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

impl Connection {
    /// Runs a query, and writes the media type of its result and then the result. Each is a separate write.
    ///
    /// # Errors
    /// Fails if the query does. The output may then be incomplete.
    pub async fn sparql_query(
        &self,
        command: SparqlCommand,
        rights: &Rights,
        mut out: impl Write + Clone + Send + 'static,
    ) -> Result<()> {
        let view = self.view(&mut *self.state.lock().await).await?;
        let View { database, mut transaction } = view.ok_or_else(|| self.missing_database())?;
        let table = transaction.rdf_store(&command.store)?;
        database.authorize(rights, &table, &[Privilege::Select])?;
        transaction.isolation = Isolation::Snapshot;
        let evaluate = move |budget: &Budget| {
            let (store, accepted) =
                (Rc::new(QuadReader { transaction, table }), command.accepted.unwrap_or_default());
            let mut body = BufWriter::with_capacity(SCAN_BATCH_BYTES, out.clone());
            let begin = |media_type: &str| out.write_all(media_type.as_bytes());
            let written = pyralog_rdf::write_result(
                &command.request,
                (store, budget),
                &accepted,
                begin,
                &mut body,
            );
            // After a failure, the buffer is discarded. The client then usually receives only the error.
            let (mut out, rest) = body.into_parts();
            written.and_then(|()| Ok(out.write_all(&rest.unwrap_or_default())?))
        };
        spawn(self.databases.settings.memory, evaluate).await
    }

    pub(super) async fn sparql_update(
        &self,
        command: &SparqlCommand,
        rights: &Rights,
    ) -> Result<Outcome> {
        let (planner, state) =
            (self.databases.planner(&"UTC".into())?, &mut *self.state.lock().await);
        let mut attempts = Attempts::new(self, state);
        loop {
            let mut view = attempts.begin().await?.ok_or_else(|| self.missing_database())?;
            let result = async {
                let (table, request) =
                    (view.transaction.rdf_store(&command.store)?, command.request.clone());
                view.database.authorize(
                    rights,
                    &table,
                    &[Privilege::Select, Privilege::Insert, Privilege::Delete],
                )?;
                let change = move |store: &mut QuadWriter<'_>, budget: &Budget| {
                    pyralog_rdf::update(&request, store, budget)
                };
                view.change_quads(table, (&planner, self.databases.settings.memory), change).await
            };
            let result = result.await;
            if let Some(count) = attempts.end(view, result).await? {
                return Ok(Outcome { command: "UPDATE", count: Some(count), rows: None });
            }
        }
    }
}

impl View {
    /// Runs `change` on another thread, and returns its number of changed quads.
    async fn change_quads(
        &mut self,
        table: Arc<Table>,
        (planner, memory): (&Arc<Planner>, usize),
        change: impl FnOnce(&mut QuadWriter<'_>, &Budget) -> pyralog_rdf::Result<u64> + Send + 'static,
    ) -> Result<u64> {
        let (mut view, planner) = (self.clone(), Arc::clone(planner));
        self.transaction.release();
        let count;
        // No foreign key involves a store, so the writer has nothing to finish.
        (count, *self) = spawn(memory, move |budget| {
            let writer = Writer::new(&mut view.transaction, &view.database.storage, &planner);
            let count = change(&mut QuadWriter { writer, table }, budget)?;
            Ok((count, view))
        })
        .await?;
        Ok(count)
    }

    /// Runs `COPY` for a store.
    pub(super) async fn load_quads(
        &mut self,
        table: Arc<Table>,
        options: LoadOptions,
        input: &mut impl CopyInput,
        planner: &Arc<Planner>,
    ) -> Result<Outcome> {
        input.start(1).await?;
        let (sender, receiver) = mpsc::channel(1);
        let pieces = Pieces { receiver, current: io::Cursor::default(), has_ended: false };
        let load = self.change_quads(table, (planner, 0), move |store, _| {
            pyralog_rdf::load(pieces, &options, store)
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
