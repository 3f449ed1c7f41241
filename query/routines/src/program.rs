//! Compiles the modules of a database, on top of the library for queries and routines.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use pyralog_batuta::{Cancellation, Host, Interpreter, Limits, Meter, Source, Task, Value};
use pyralog_engine::bridge::internal_error;
use pyralog_engine::failure::Failure;
use pyralog_tables::module::{Modules, Routine, RoutineName};
use tokio::task::spawn_blocking;

use crate::values::{failure, field, host_error, json};
use crate::{host, stream};

/// The start of the global name under which `defproc` and similar macros describe a routine.
const ROUTINE_PREFIX: &str = "routine:";

static LIBRARY: LazyLock<Interpreter> = LazyLock::new(|| {
    let functions = [&host::FUNCTIONS[..], &[stream::EMIT]].concat();
    let texts = [
        include_str!("library/queries.ba"),
        include_str!("library/routines.ba"),
        include_str!("library/categories.ba"),
    ];
    Interpreter::with_library(&functions, &texts).expect("the library is valid")
});

/// Creates an interpreter that has the forms for queries, routines and categories. A [`DatabaseHost`](crate::DatabaseHost) executes
/// its statements.
#[must_use]
pub fn interpreter(limits: Limits) -> Interpreter {
    LIBRARY.fork(limits, Cancellation::default())
}

/// The compiled modules of a database.
pub(crate) struct Program {
    pub(crate) interpreter: Interpreter,
    /// The map that describes each routine.
    definitions: BTreeMap<RoutineName, Value>,
}

/// The host that loads modules. It has no functions, so that every process compiles the same program.
struct Loader<'a> {
    modules: &'a Modules,
    loaded: BTreeSet<String>,
}

/// Cancels a program when it is dropped.
struct CancelOnDrop(Cancellation);

impl Program {
    /// Returns the program of these modules, and compiles it on first use.
    pub(crate) async fn of(modules: &Arc<Modules>) -> Result<Arc<Self>, Failure> {
        if modules.compiled.get().is_none() {
            let modules = Arc::clone(modules);
            on_thread(move |cancellation| -> Result<(), Failure> {
                let program = Arc::new(Self::compile(&modules, cancellation)?);
                modules.compiled.get_or_init(|| Box::new(program));
                Ok(())
            })
            .await?;
        }
        let program = modules.compiled.get().and_then(|it| it.downcast_ref::<Arc<Self>>());
        Ok(Arc::clone(program.expect("only this function stores a program")))
    }

    fn compile(modules: &Modules, cancellation: Cancellation) -> Result<Self, Failure> {
        let mut interpreter = LIBRARY.fork(Limits::default(), cancellation);
        let mut loader = Loader { modules, loaded: BTreeSet::new() };
        let text =
            modules.all.keys().fold("(require".to_owned(), |text, it| text + " '" + it) + ")";
        interpreter.eval(Source::new("modules", text), &mut loader).map_err(failure)?;
        if let Some(name) = modules.all.keys().find(|it| !loader.loaded.contains(*it)) {
            return Err(invalid(format!("the name of the module `{name}` is that of a namespace")));
        }
        let mut definitions = BTreeMap::new();
        for name in interpreter.names() {
            let Some((module, local)) = name.split_once(ROUTINE_PREFIX) else { continue };
            let module = module.trim_end_matches('/');
            if !modules.all.contains_key(module) {
                return Err(invalid(format!("`{local}` is outside the namespace of its module")));
            }
            let routine = RoutineName { module: module.to_owned(), local: local.to_owned() };
            definitions.insert(routine, interpreter.get(&name).unwrap_or_default());
        }
        Ok(Self { interpreter, definitions })
    }

    /// Returns the routines of a module.
    pub(crate) fn routines(&self, module: &str) -> Result<Vec<Routine>, Failure> {
        let names = self.definitions.keys().filter(|it| it.module == module);
        let routine = |name: &RoutineName| -> Result<Routine, Failure> {
            let options = self.part(name, "options")?;
            let options = json(&options, &mut Meter::new(Limits::default())).map_err(failure)?;
            let kind = serde_json::from_str::<serde_json::Value>(&options)
                .and_then(serde_json::from_value)
                .map_err(|it| invalid(format!("`{}` has invalid options: {it}", name.local)))?;
            Ok(Routine { name: name.clone(), kind })
        };
        names.map(routine).collect()
    }

    /// Returns the `function`, the `options` or the initial `state` of a routine.
    pub(crate) fn part(&self, name: &RoutineName, part: &str) -> Result<Value, Failure> {
        let value = self.definitions.get(name).and_then(|it| field(it, part));
        value.cloned().ok_or_else(|| invalid(format!("the routine `{}` is missing", name.local)))
    }

    pub(crate) fn task(&self, cancellation: Cancellation) -> Task {
        self.interpreter.task().with_cancellation(cancellation)
    }
}

impl Host for Loader<'_> {
    fn call(
        &mut self,
        name: &str,
        arguments: &[Value],
        meter: &mut Meter,
    ) -> pyralog_batuta::Result<Value> {
        host::Isolated("the top level of a module").call(name, arguments, meter)
    }

    fn module(&mut self, namespace: &str) -> pyralog_batuta::Result<Source> {
        let module = self.modules.all.get(namespace);
        let module = module.ok_or_else(|| host_error(format!("there is no module {namespace}")))?;
        self.loaded.insert(module.name.clone());
        Ok(Source::new(&module.name, &module.source))
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Runs a program on a thread that may block. Dropping the future sets the flag that `work` receives.
pub(crate) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce(Cancellation) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let guard = CancelOnDrop(Cancellation::default());
    let cancellation = guard.0.clone();
    spawn_blocking(move || work(cancellation)).await.unwrap_or_else(|_| Err(internal_error()))
}

fn invalid(text: String) -> Failure {
    Failure::usage(text).with_sqlstate("42P13")
}
