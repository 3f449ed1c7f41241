//! The command `pyralog batuta`: runs programs and tests, and starts the REPL.

mod repl;

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufWriter, IsTerminal as _, StdoutLock, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use crate::builtins::discard;
use crate::error::{Error, Result, Source, error};
use crate::{Host, Interpreter, JsonReader, Limits, Meter, NoHost, Value};

/// The extension of source files.
const EXTENSION: &str = "ba";

/// The prefix that `deftest` gives to the name of a test.
const TEST_PREFIX: &str = "test:";

/// Run programs in Batuta, a Lisp with immutable data
#[derive(Debug, Parser)]
#[command(
    name = "pyralog batuta",
    bin_name = "pyralog batuta",
    after_help = "\
Examples:
  pyralog batuta run -e '(reduce + (range 101))'
  pyralog batuta run report.ba 2026
  pyralog consume orders | pyralog batuta run --each enrich enrich.ba
  pyralog batuta test tests.ba"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    limits: LimitArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a program
    Run(RunArgs),
    /// Evaluate forms interactively, or from standard input
    Repl,
    /// Run the tests that files define with deftest
    Test {
        /// The source files
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
}

#[derive(Args, Debug)]
struct RunArgs {
    /// Evaluate this text instead of a file, and print its value
    #[arg(long, short, value_name = "TEXT", conflicts_with = "file", allow_hyphen_values = true)]
    eval: Option<String>,
    /// Then call this function for each line of JSON on standard input, and print each result except nil as JSON
    #[arg(long, value_name = "FUNCTION")]
    each: Option<String>,
    /// The source file; modules are found in its directory
    #[arg(required_unless_present = "eval")]
    file: Option<PathBuf>,
    /// The strings in *command-line-args*
    #[arg(trailing_var_arg = true)]
    arguments: Vec<String>,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Limits of each file, input, test or record")]
struct LimitArgs {
    /// The number of steps [default: unlimited]
    #[arg(long = "max-steps", global = true, value_name = "COUNT")]
    steps: Option<u64>,
    /// The running time [default: unlimited]
    #[arg(long = "max-seconds", global = true, value_name = "SECONDS", value_parser = seconds)]
    time: Option<Duration>,
    /// The memory of values, in MiB
    #[arg(long = "max-memory-mib", global = true, value_name = "MIB", default_value_t = 1024)]
    memory_mib: usize,
    /// The number of unfinished calls
    #[arg(long = "max-depth", global = true, value_name = "COUNT", default_value_t = 100_000)]
    depth: usize,
}

#[derive(Args)]
struct NoOptions {}

/// The host functions that another program adds to the command.
pub trait Extension: Host {
    /// Discards the unfinished work of an input or a test that has failed.
    fn recover(&mut self) {}

    /// Runs before the command exits.
    ///
    /// # Errors
    /// An error makes the command fail.
    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

impl Extension for NoHost {}

/// Runs the command. The first argument is the name of the program.
///
/// The exit code is 0 after success, 1 if a program or a test fails, and 2 for invalid arguments.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    main_with(arguments, |NoOptions {}, limits| (Interpreter::new(limits), Box::new(NoHost)))
}

/// Runs the command like [`main`], with further options. `start` returns the interpreter and its further host functions.
pub fn main_with<Options: Args>(
    arguments: impl IntoIterator<Item = OsString>,
    start: impl FnOnce(Options, Limits) -> (Interpreter, Box<dyn Extension>),
) -> ExitCode {
    let matches = Options::augment_args(Cli::command()).get_matches_from(arguments);
    let Cli { command, limits } = Cli::from_arg_matches(&matches).unwrap_or_else(|it| it.exit());
    let options = Options::from_arg_matches(&matches).unwrap_or_else(|it| it.exit());
    let limits = Limits {
        steps: limits.steps.unwrap_or(u64::MAX),
        memory_bytes: limits.memory_mib.saturating_mul(1 << 20),
        depth: limits.depth,
        time: limits.time.unwrap_or(Duration::MAX),
    };
    let (mut interpreter, extension) = start(options, limits);
    interpreter.declare("read-line");
    interpreter.define("*command-line-args*", Value::Nil);
    let mut session = Session { interpreter, limits, console: Console::new(extension) };
    let outcome = match command {
        Command::Run(args) => session.run(args),
        Command::Repl => repl::run(&mut session),
        Command::Test { files } => session.test(&files),
    };
    let finished = session.console.extension.finish();
    match outcome.and(finished).and_then(|()| session.console.flush()) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader of the output has exited, as `head` does.
        Err(_) if session.console.is_closed => ExitCode::SUCCESS,
        Err(error) => {
            session.console.report(&error);
            ExitCode::FAILURE
        }
    }
}

struct Session {
    interpreter: Interpreter,
    limits: Limits,
    console: Console,
}

impl Session {
    fn run(&mut self, args: RunArgs) -> Result<()> {
        if !args.arguments.is_empty() {
            let arguments: Vec<Value> = args.arguments.into_iter().map(Value::from).collect();
            self.interpreter.define("*command-line-args*", Value::list(arguments));
        }
        let source = match &args.file {
            Some(path) => self.console.open(path)?,
            None => Source::new("eval", args.eval.unwrap_or_default()),
        };
        let value = self.interpreter.eval(source, &mut self.console)?;
        match args.each {
            Some(function) => discard(&value).and_then(|()| self.transform(function)),
            None if args.file.is_some() || matches!(value, Value::Nil) => discard(&value),
            None => self.print(&value),
        }
    }

    fn transform(&mut self, function: String) -> Result<()> {
        let function = self.interpreter.eval(Source::new("--each", function), &mut self.console)?;
        let (mut task, mut json) = (self.interpreter.task(), String::new());
        let mut reader = JsonReader::default();
        let mut transform = |line: &str, console: &mut Console| {
            let record = reader.read(line, &mut Meter::new(self.limits))?.with_source(line.trim());
            let result = task.call(&function, [record], console)?;
            if matches!(result, Value::Nil) {
                return Ok(());
            }
            json.clear();
            result.write_json(&mut json, &mut Meter::new(self.limits))?;
            json.push('\n');
            console.write(&json)
        };
        for number in 1_u64.. {
            let Some(line) = self.console.read_line()? else { break };
            if !line.trim().is_empty() {
                let place =
                    |error: Error| error.within(format!("line {number} of the input"), None);
                transform(&line, &mut self.console).map_err(place)?;
            }
        }
        Ok(())
    }

    /// Loads each file into an interpreter of its own, and runs its tests in the order of their names.
    fn test(&mut self, files: &[PathBuf]) -> Result<()> {
        let (mut passed, mut failed) = (0, 0);
        for path in files {
            let mut interpreter = self.interpreter.clone();
            interpreter.eval(self.console.open(path)?, &mut self.console)?;
            for name in interpreter.names() {
                let Some(test) = name.strip_prefix(TEST_PREFIX) else { continue };
                let function = interpreter.get(&name).unwrap_or_default();
                let outcome = interpreter.task().call(&function, [], &mut self.console);
                if outcome.is_err() {
                    self.console.extension.recover();
                }
                *if outcome.is_ok() { &mut passed } else { &mut failed } += 1;
                self.console.write(&match outcome {
                    Ok(_) => format!("ok {test}\n"),
                    Err(error) => format!("FAILED {test}: {error}\n"),
                })?;
            }
        }
        self.console.write(&format!("{passed} passed, {failed} failed\n"))?;
        match (passed, failed) {
            (0, 0) => Err(error!(Panic, "the files define no tests")),
            (_, 0) => Ok(()),
            _ => Err(error!(Panic, "some tests have failed")),
        }
    }

    fn print(&mut self, value: &Value) -> Result<()> {
        let mut meter = Meter::new(self.limits);
        meter.cancellation = self.interpreter.cancellation();
        self.console.write(&(value.to_source(&mut meter)? + "\n"))
    }

    /// Makes Ctrl-C cancel the running evaluation instead of ending the process.
    fn catch_interrupts(&self) -> Result<()> {
        let flag = Arc::clone(&self.interpreter.cancellation().0);
        let handler = signal_hook::flag::register(signal_hook::consts::SIGINT, flag);
        handler.map(drop).map_err(|cause| error!(Host, "cannot handle Ctrl-C: {cause}"))
    }
}

/// The host of the command line: standard input and output, and the modules in one directory.
struct Console {
    input: Option<io::BufReader<io::Stdin>>,
    output: BufWriter<StdoutLock<'static>>,
    is_terminal: bool,
    is_closed: bool,
    modules: PathBuf,
    extension: Box<dyn Extension>,
}

impl Console {
    fn new(extension: Box<dyn Extension>) -> Self {
        let (output, is_terminal) =
            (BufWriter::new(io::stdout().lock()), io::stdout().is_terminal());
        Self {
            input: None,
            output,
            is_terminal,
            is_closed: false,
            modules: PathBuf::new(),
            extension,
        }
    }

    /// Reads a program, and makes its directory the root of modules.
    fn open(&mut self, path: &Path) -> Result<Source> {
        self.modules = path.parent().map_or_default(Path::to_owned);
        read_source(path)
    }

    fn read_line(&mut self) -> Result<Option<String>> {
        // The output is flushed before a read that can block, so that a pipeline does not hold back results.
        if self.input.as_ref().is_none_or(|input| !input.buffer().contains(&b'\n')) {
            self.flush()?;
        }
        let line = self.input.get_or_insert_with(|| io::BufReader::new(io::stdin())).lines().next();
        line.transpose().map_err(|cause| error!(Host, "cannot read standard input: {cause}"))
    }

    fn write(&mut self, text: &str) -> Result<()> {
        self.output.write_all(text.as_bytes()).map_err(|cause| self.unwritable(&cause))?;
        if self.is_terminal { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.output.flush().map_err(|cause| self.unwritable(&cause))
    }

    fn report(&mut self, error: &Error) {
        self.extension.recover();
        self.flush().ok(); // The error that is being reported matters more.
        eprintln!("error: {error}");
    }

    fn unwritable(&mut self, cause: &io::Error) -> Error {
        self.is_closed = cause.kind() == io::ErrorKind::BrokenPipe;
        error!(Host, "cannot write to standard output: {cause}")
    }
}

impl Host for Console {
    fn call(&mut self, name: &str, arguments: &[Value], meter: &mut Meter) -> Result<Value> {
        match (name, arguments) {
            ("io/write", [text]) => self.write(text.as_text()?).map(|()| Value::Nil),
            ("read-line", []) => Ok(self.read_line()?.map_or(Value::Nil, Value::from)),
            ("io/write" | "read-line", _) => {
                Err(error!(Host, "{name} is not available here with these arguments"))
            }
            _ => self.extension.call(name, arguments, meter),
        }
    }

    /// Reads `shop.orders` from `shop/orders.ba`. A name cannot lead out of the directory.
    fn module(&mut self, namespace: &str) -> Result<Source> {
        let is_plain = |part: &str| {
            !part.is_empty() && part.chars().all(|c| c.is_alphanumeric() || "-_".contains(c))
        };
        if !namespace.split('.').all(is_plain) {
            return Err(error!(Host, "{namespace} is not a valid name for a module"));
        }
        read_source(&self.modules.join(namespace.replace('.', "/")).with_extension(EXTENSION))
    }
}

fn read_source(path: &Path) -> Result<Source> {
    let name = path.display().to_string();
    let text = std::fs::read_to_string(path)
        .map_err(|cause| error!(Host, "cannot read {name}: {cause}"))?;
    Ok(Source::new(name, text))
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.ok_or_else(|| "expected a number of seconds, such as 0.5".to_owned())
}
