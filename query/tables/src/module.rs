//! Modules: the source code that a database stores, the routines that it defines, and the interface to their language.
//!
//! This package decides when a routine runs, in which transaction and with which rights. A [`Language`] executes it.
//! `docs/internals/decisions/0052-routines.md` gives the reasons.

pub(crate) mod syntax;

use datafusion::arrow::array::{ArrayRef, StringViewArray};
use pyralog_sql::functions::Call;
use pyralog_values::Type;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use pyralog_client::Rights;
use pyralog_engine::settings::Settings;
use serde::{Deserialize, Serialize};

use crate::catalog::Table;
use crate::cell::Bytes;
use crate::connection::Connection;
use crate::error::{Result, arrow, too_large};
use crate::limits::{BATCH_ROWS, TRIGGER_BYTES_MAX};
use crate::rows;
pub use syntax::ModuleCommand;

/// The compiler and the interpreter of modules. Dropping a future stops its work.
#[async_trait]
pub trait Language: Send + Sync {
    /// Compiles all modules, and returns the routines that the source of one defines.
    async fn routines(&self, modules: Arc<Modules>, module: &str) -> Result<Vec<Routine>>;

    /// Runs code, and returns its result as JSON.
    async fn run(&self, invocation: Invocation) -> Result<String>;

    /// Returns the implementation of a [`RoutineKind::Function`].
    async fn function(&self, modules: Arc<Modules>, name: RoutineName) -> Result<FunctionBody>;
}

/// A function that gets a call, its arguments and the number of rows, and returns the text of the result for each row.
pub type FunctionBody =
    Box<dyn Fn(&Call, &[ArrayRef], usize) -> Result<StringViewArray> + Send + Sync>;

/// The modules in one state of a database.
#[derive(Debug, Default)]
pub struct Modules {
    /// The modules by name.
    pub all: BTreeMap<String, Module>,
    /// The compiled form of all modules, which the [`Language`] stores on first use.
    pub compiled: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// The stored definition of a module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Module {
    /// The name, which is also that of its namespace.
    pub name: String,
    /// The source text.
    pub source: String,
    /// The routines that the source defines.
    pub routines: Vec<Routine>,
    /// The number of times that the module has been stored.
    pub(crate) version: i64,
    /// The account that has stored this version.
    pub(crate) author: String,
    /// The source of the previous version.
    pub(crate) previous: Option<String>,
}

/// A function of a module that the database calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routine {
    /// The name of the function.
    pub name: RoutineName,
    /// The occasions on which it is called.
    pub kind: RoutineKind,
}

/// The qualified name of a routine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RoutineName {
    /// The name of the module.
    pub module: String,
    /// The name within the module.
    pub local: String,
}

/// The kind of a routine, with the options of its definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum RoutineKind {
    /// `CALL` runs it.
    Procedure,
    /// A scalar function of SQL that `returns` this SQL type.
    Function { returns: String },
    /// It runs for each row of the table `on` that one of the operations in `when` changes.
    Trigger { on: String, when: Vec<Operation> },
    /// It runs `offset` seconds after each multiple of `every` seconds since the Unix epoch.
    Job {
        every: std::num::NonZeroU32,
        #[serde(default)]
        offset: u32,
    },
    /// It runs for each record of a log.
    Transform(StreamLogs),
    /// It runs for each record of a log, and keeps a state.
    Actor(StreamLogs),
    /// It restarts other routines.
    Supervisor(Supervision),
}

/// The rules by which a supervisor restarts its children.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Supervision {
    /// The children that are restarted together.
    pub strategy: Strategy,
    /// The number of restarts within `max_seconds` above which the supervisor gives up.
    pub max_restarts: u16,
    /// The length of the sliding window.
    pub max_seconds: u32,
    /// The names of routines in the same module, in the order of their starts.
    pub children: Vec<String>,
}

/// A restart strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the variants are the strategies of Erlang/OTP")]
pub enum Strategy {
    OneForOne,
    OneForAll,
    RestForOne,
}

/// The logs of a transform or an actor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StreamLogs {
    /// The input.
    pub from: String,
    /// The output.
    pub to: String,
    /// The dead letter log, which receives the records for which the routine fails.
    pub errors: Option<String>,
    /// Whether each partition of the input has an instance of its own.
    #[serde(default)]
    pub flock: bool,
}

/// A change of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the variants are the statements of the same names")]
pub enum Operation {
    Insert,
    Update,
    Delete,
}

/// Code to run, and its environment.
pub struct Invocation {
    /// The code.
    pub work: Work,
    /// The modules of the database.
    pub modules: Arc<Modules>,
    /// A connection within the caller's transaction. The code must neither end that transaction nor select another database.
    pub connection: Connection,
    /// The rights of the code's statements.
    pub rights: Rights,
    /// The limits of the code's statements.
    pub settings: Settings,
}

/// The code of an [`Invocation`].
pub enum Work {
    /// Calls a routine. The arguments are the only row of the batch.
    Call(RoutineName, RecordBatch),
    /// Calls triggers for each row, in this order.
    Triggers(Vec<ChangedRows>),
    /// Evaluates source text.
    Program(String),
}

/// Consecutive changes of one kind to one table.
pub struct ChangedRows {
    /// The triggers to call for each row.
    pub triggers: Vec<RoutineName>,
    /// The rows before the changes, unless they are inserts.
    pub old: Option<RecordBatch>,
    /// The rows after the changes, unless they are deletes.
    pub new: Option<RecordBatch>,
}

/// A trigger in the definition of its table. A commit therefore conflicts with the concurrent creation of a trigger that it lacks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Trigger {
    pub(crate) name: RoutineName,
    pub(crate) operations: Vec<Operation>,
}

/// The changes of rows that wait for their triggers. A clone is independent.
#[derive(Clone, Default)]
pub(crate) struct TriggerQueue {
    changes: Arc<Vec<RowChange>>,
    bytes: usize,
}

#[derive(Clone)]
struct RowChange {
    table: Arc<Table>,
    operation: Operation,
    rows: [Option<Bytes>; 2],
}

impl Modules {
    pub(crate) fn new(all: BTreeMap<String, Module>) -> Arc<Self> {
        Arc::new(Self { all, compiled: OnceLock::new() })
    }

    /// Returns the routines of all modules.
    pub fn routines(&self) -> impl Iterator<Item = &Routine> {
        self.all.values().flat_map(|module| &module.routines)
    }

    /// Returns the supervisors that list a routine, once for each time that they do.
    pub fn supervisors_of<'a>(
        &'a self,
        child: &'a RoutineName,
    ) -> impl Iterator<Item = &'a Routine> {
        self.routines().filter(|it| it.name.module == child.module).flat_map(|routine| {
            routine.kind.children().iter().filter(|it| **it == child.local).map(move |_| routine)
        })
    }
}

impl RoutineName {
    /// Returns the name in SQL, which is unique within the database.
    #[must_use]
    pub fn in_sql(&self) -> String {
        self.local.replace('-', "_")
    }
}

impl RoutineKind {
    /// Returns whether query servers run the routine without a statement.
    #[must_use]
    pub fn is_background(&self) -> bool {
        matches!(self, Self::Job { .. } | Self::Transform(_) | Self::Actor(_) | Self::Supervisor(_))
    }

    /// Returns the logs of a transform or an actor.
    #[must_use]
    pub fn logs(&self) -> Option<&StreamLogs> {
        match self {
            Self::Transform(logs) | Self::Actor(logs) => Some(logs),
            _ => None,
        }
    }

    /// Returns whether the routine has an instance for each partition of its input.
    #[must_use]
    pub fn is_flock(&self) -> bool {
        self.logs().is_some_and(|it| it.flock)
    }

    pub(crate) fn children(&self) -> &[String] {
        if let Self::Supervisor(supervision) = self { &supervision.children } else { &[] }
    }
}

impl StreamLogs {
    /// Returns the logs that the routine writes to.
    pub fn outputs(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.to).chain(&self.errors)
    }
}

impl TriggerQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Queues a change, if its table has a trigger for it.
    pub(crate) fn push(
        &mut self,
        table: &Arc<Table>,
        old: Option<&Bytes>,
        new: Option<&Bytes>,
    ) -> Result<()> {
        let operation = match (old, new) {
            (None, _) => Operation::Insert,
            (_, Some(_)) => Operation::Update,
            _ => Operation::Delete,
        };
        if !table.triggers.iter().any(|it| it.operations.contains(&operation)) {
            return Ok(());
        }
        let row_bytes: usize = old.into_iter().chain(new).map(|it| it.len()).sum();
        self.bytes += size_of::<RowChange>() + row_bytes;
        if self.bytes > TRIGGER_BYTES_MAX {
            let mebibytes = TRIGGER_BYTES_MAX >> 20;
            let text = format!("more than {mebibytes} MiB of changed rows wait for triggers");
            return Err(too_large(text).hint("change fewer rows in one statement"));
        }
        let (table, rows) = (Arc::clone(table), [old.cloned(), new.cloned()]);
        Arc::make_mut(&mut self.changes).push(RowChange { table, operation, rows });
        Ok(())
    }

    /// Removes and decodes all changes.
    pub(crate) fn take(&mut self) -> Result<Vec<ChangedRows>> {
        let changes = std::mem::take(self).changes;
        let runs =
            changes.chunk_by(|a, b| Arc::ptr_eq(&a.table, &b.table) && a.operation == b.operation);
        let decode = |run: &[RowChange]| -> Result<ChangedRows> {
            let RowChange { table, operation, .. } = &run[0];
            let schema = Arc::new(table.schema());
            let columns: Vec<_> =
                table.visible().map(|it| (it.0, table.columns[it.0].column_type)).collect();
            let side = |side: usize| -> Result<Option<RecordBatch>> {
                let rows: Vec<_> = run.iter().filter_map(|it| it.rows[side].clone()).collect();
                if rows.is_empty() {
                    return Ok(None);
                }
                let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
                let columns = rows::decode(&rows, &columns)?;
                let batch =
                    RecordBatch::try_new_with_options(Arc::clone(&schema), columns, &options);
                batch.map(Some).map_err(arrow)
            };
            let triggers = table.triggers.iter().filter(|it| it.operations.contains(operation));
            let triggers = triggers.map(|it| it.name.clone()).collect();
            Ok(ChangedRows { triggers, old: side(0)?, new: side(1)? })
        };
        runs.flat_map(|run| run.chunks(BATCH_ROWS)).map(decode).collect()
    }
}

/// Returns the columns of the result of a procedure or a program.
pub(crate) fn result_columns() -> SchemaRef {
    Arc::new(Schema::new(vec![Type::Json.field("result")]))
}
