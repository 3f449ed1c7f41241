//! Lua 5.1 scripts, which Redis job queues and locks rely on. Each partition creates its interpreter when it runs its
//! first script.

mod budget;
mod conversion;
mod libraries;
mod packing;
mod patterns;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use mlua::{
    Either, Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, Variadic,
    VmState,
};
use pyralog_formats::hex::to_hex;
use pyralog_wire::message::AskSpace;
use pyralog_wire::resp::DEPTH_MAX;

use crate::arguments::{Args, CommandError, integer, lower, printable_argument, refuse};
use crate::commands::{self, Command, CommandResult, CommandRouting, Effect, Keys, Merge, reads};
use crate::limits::{SCRIPT_BYTES_MAX, SCRIPTS_MAX, TRANSFER_BYTES_MAX};
use crate::owner::CommandContext;
use crate::reply::ReplyWriter;
use budget::{ScriptBudget, is_out_of_memory, out_of_memory};
use conversion::{ScriptResult, to_lua};

/// The scripting commands. They require only the read permission, because each command that a script calls is
/// authorized separately.
pub(crate) const COMMANDS: &[Command] = &[
    reads("eval", -3, Keys::Counted(2), |call, words| {
        call.atomically(words, |call, words| run(call, words, false, true))
    }),
    reads("evalsha", -3, Keys::Counted(2), |call, words| {
        call.atomically(words, |call, words| run(call, words, true, true))
    }),
    reads("eval_ro", -3, Keys::Counted(2), |call, words| run(call, words, false, false)),
    reads("evalsha_ro", -3, Keys::Counted(2), |call, words| run(call, words, true, false)),
    reads("script", -2, Keys::None, manage).with_routing(CommandRouting::AllPartitions(Merge::Any)),
];

const NESTED: CommandError = CommandError::of("ERR This command is not allowed from script");

pub(crate) struct Scripts {
    pub(crate) budget: Rc<ScriptBudget>,
    interpreter: Option<Interpreter>,
}

struct Interpreter {
    lua: Lua,
    environment: Table,
    runner: Function,
    budget: Rc<ScriptBudget>,
    /// The compiled scripts, by SHA-1 digest.
    known: BTreeMap<String, (Function, ScriptFlags)>,
}

/// The declarations in a first line such as `#!lua flags=no-writes`.
#[derive(Clone, Copy, Default)]
struct ScriptFlags {
    is_declared: bool,
    is_read_only: bool,
    allows_oom: bool,
}

impl ScriptFlags {
    fn parse(script: &[u8]) -> Result<Self, CommandError> {
        let Some(rest) = script.strip_prefix(b"#!") else { return Ok(Self::default()) };
        let line = rest.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let unexpected = |what, word| refuse(format_args!("{what}: {}", printable_argument(word)));
        if words.next() != Some(b"lua") {
            return unexpected("Unexpected engine in script shebang", line);
        }
        let mut flags = Self { is_declared: true, ..Self::default() };
        for option in words {
            let Some(names) = option.strip_prefix(b"flags=") else {
                return unexpected("Unknown lua shebang option", option);
            };
            for name in names.split(|byte| *byte == b',') {
                match name {
                    b"no-writes" => flags.is_read_only = true,
                    b"allow-oom" => flags.allows_oom = true,
                    b"" | b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
                    _ => return unexpected("Unexpected flag in script shebang", name),
                }
            }
        }
        Ok(flags)
    }
}

impl From<mlua::Error> for CommandError {
    fn from(error: mlua::Error) -> Self {
        if is_out_of_memory(&error) {
            return out_of_memory();
        }
        let text = error.to_string();
        Self::with_err_code(format_args!(
            "Error running script: {:.1000}",
            text.lines().next().unwrap_or_default()
        ))
    }
}

fn sha1(text: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, text);
    to_hex(digest.as_ref())
}

impl Scripts {
    pub(crate) fn new(clock: fn() -> Duration) -> Self {
        Self { budget: Rc::new(ScriptBudget::new(clock)), interpreter: None }
    }

    /// Returns the number of cached scripts, and the memory of the interpreter in bytes.
    pub(crate) fn counts(&self) -> [usize; 2] {
        self.interpreter.as_ref().map_or([0; 2], |it| [it.known.len(), it.lua.used_memory()])
    }

    /// Compiles a script unless it is already cached. Returns its SHA-1 digest.
    fn load(&mut self, text: &[u8]) -> Result<String, CommandError> {
        self.budget.start();
        let loaded = self.compile(text);
        self.budget.outcome().and(loaded)
    }

    fn compile(&mut self, text: &[u8]) -> Result<String, CommandError> {
        if self.interpreter.is_none() {
            self.interpreter = Some(Interpreter::new(&self.budget)?);
        }
        let (Interpreter { lua, environment, known, .. }, name) =
            (self.interpreter.as_mut().expect("it was just created"), sha1(text));
        if !known.contains_key(&name) {
            if text.starts_with(b"\x1B") {
                return refuse("Error compiling script: Lua bytecode is not accepted");
            }
            if known.len() >= SCRIPTS_MAX || lua.used_memory() > SCRIPT_BYTES_MAX / 2 {
                known.clear();
                lua.gc_collect()?;
            }
            // A first line such as `#!lua` becomes a comment.
            let flags = ScriptFlags::parse(text)?;
            let text = if flags.is_declared { [b"--", text].concat() } else { text.to_vec() };
            let script = lua
                .load(text)
                .set_name("@user_script")
                .set_environment(environment.clone())
                .into_function();
            known.insert(
                name.clone(),
                script.map(|script| (script, flags)).map_err(|error| match error {
                    mlua::Error::SyntaxError { .. } => {
                        CommandError::with_err_code(format_args!("Error compiling script: {error}"))
                    }
                    error => error.into(),
                })?,
            );
        }
        Ok(name)
    }

    fn find(&self, name: &[u8]) -> Option<(&Interpreter, &(Function, ScriptFlags))> {
        let interpreter = self.interpreter.as_ref()?;
        Some((
            interpreter,
            interpreter.known.get(&str::from_utf8(name).ok()?.to_ascii_lowercase())?,
        ))
    }
}

impl Interpreter {
    fn new(budget: &Rc<ScriptBudget>) -> mlua::Result<Self> {
        let lua =
            Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        let native = libraries::all(&lua, budget)?;
        native.set("struct", packing::library(&lua, budget)?)?;
        let [aborted, inspected, searching] = [budget; 3].map(Rc::clone);
        let abort =
            move |_: &Lua, text: String| Err::<(), _>(aborted.exceed(CommandError::exceeded(text)));
        native.set("abort", lua.create_function(abort)?)?;
        let inspect = move |_: &Lua, error: Value| {
            inspected.inspect(&error);
            inspected.check()
        };
        native.set("inspect", lua.create_function(inspect)?)?;
        native.set("seed", (budget.clock)().subsec_nanos())?;
        native
            .set("sha1", lua.create_function(|_, text: LuaString| Ok(sha1(&text.as_bytes())))?)?;
        let ends_soon =
            move |_: &Lua, (text, pattern, at, name): (LuaString, LuaString, usize, String)| {
                let is_late = || searching.check().is_err();
                Ok(patterns::ends_soon(&text.as_bytes(), &pattern.as_bytes(), at, &name, &is_late))
            };
        native.set("ends_soon", lua.create_function(ends_soon)?)?;
        let (environment, runner) =
            lua.load(include_str!("scripts/sandbox.lua")).set_name("@sandbox").call(native)?;
        lua.set_memory_limit(SCRIPT_BYTES_MAX)?;
        check_budget_often(&lua, budget, false)?;
        Ok(Self { lua, environment, runner, budget: Rc::clone(budget), known: BTreeMap::new() })
    }
}

/// Makes scripts check their budget every 100 instructions. A library call counts as one instruction however long it takes, so a
/// script that is `closely` watched also checks whenever a function returns. That doubles its cost, so it begins only once the script
/// has run for long.
fn check_budget_often(lua: &Lua, budget: &Rc<ScriptBudget>, closely: bool) -> mlua::Result<()> {
    let triggers =
        HookTriggers { on_returns: closely, ..HookTriggers::new().every_nth_instruction(100) };
    let budget = Rc::clone(budget);
    lua.set_global_hook(triggers, move |lua, _| {
        budget.check()?;
        if budget.has_run_long() != closely {
            check_budget_often(lua, &budget, !closely)?;
        }
        Ok(VmState::Continue)
    })
}

fn manage(call: &mut CommandContext<'_>, words: Args<'_>) -> CommandResult {
    let scripts = call.scripts.as_deref_mut().ok_or(NESTED)?;
    match (&*lower(words[1]), &words[2..]) {
        (b"load", [text]) => call.out.bulk(scripts.load(text)?),
        (b"exists", names) => {
            call.out.list(names.len());
            for name in names {
                call.out.integer(scripts.find(name).is_some());
            }
        }
        (b"flush", [] | [_]) => {
            scripts.interpreter = None;
            call.out.ok();
        }
        (b"kill", []) => {
            return Err(CommandError::of("NOTBUSY No scripts in execution right now."));
        }
        _ => return Err(CommandError::subcommand(words)),
    }
    Ok(())
}

fn run(
    call: &mut CommandContext<'_>,
    words: Args<'_>,
    is_named: bool,
    may_write: bool,
) -> CommandResult {
    let count =
        usize::try_from(integer(words[2])?).or(refuse("Number of keys can't be negative"))?;
    let parts = words[3..].split_at_checked(count);
    let (keys, arguments) =
        parts.ok_or(CommandError::of("ERR Number of keys can't be greater than number of args"))?;
    let scripts = call.scripts.take().ok_or(NESTED)?;
    let budget = call.table.budget;
    let done = prepare(scripts, words[1], is_named).and_then(|(interpreter, (script, flags))| {
        let is_read_only = !may_write || flags.is_read_only;
        if flags.allows_oom {
            // Such a script may exceed the limit of the space by an eighth, so that memory stays bounded.
            let configured = call.config.memory_bytes / u64::from(call.place.partitions);
            call.table.budget = call.settings.within_share(configured) / 8 * 9;
        } else if flags.is_declared && !is_read_only {
            call.check_room()?;
        }
        interpreter.execute(call, script, [keys, arguments], is_read_only)
    });
    let outcome = scripts.budget.outcome();
    (call.scripts, call.table.budget) = (Some(scripts), budget);
    outcome.and(done)
}

/// Starts the timer, and returns the script that has the text or the digest `word`.
fn prepare<'s>(
    scripts: &'s mut Scripts,
    word: &[u8],
    is_named: bool,
) -> Result<(&'s Interpreter, &'s (Function, ScriptFlags)), CommandError> {
    scripts.budget.start();
    // Lua 5.1 does not collect garbage when an allocation fails.
    if let Some(Interpreter { lua, .. }) = &scripts.interpreter
        && lua.used_memory() > SCRIPT_BYTES_MAX / 4
    {
        lua.gc_collect().map_err(CommandError::exceeded)?;
    }
    let name = if is_named { word.to_vec() } else { scripts.load(word)?.into_bytes() };
    scripts.find(&name).ok_or(CommandError::of("NOSCRIPT No matching script. Please use EVAL."))
}

impl Interpreter {
    /// Runs a script with its keys and arguments, and writes its result.
    fn execute(
        &self,
        call: &mut CommandContext<'_>,
        script: &Function,
        [keys, arguments]: [Args<'_>; 2],
        is_read_only: bool,
    ) -> CommandResult {
        let Self { lua, runner, budget, .. } = self;
        let list = |words: Args<'_>| lua.create_sequence_from(words.iter().map(LuaString::wrap));
        let (out, asked) = (std::mem::replace(call.out, ReplyWriter::large()), call.asked);
        call.asked = AskSpace { may_write: asked.may_write && !is_read_only, ..asked };
        let ended = lua.scope(|scope| {
            let dispatch =
                scope.create_function_mut(|lua, (is_resp3, words): (bool, Variadic<Value>)| {
                    (call.out.is_resp3, call.out.start) = (is_resp3, 0);
                    call.out.bytes.clear();
                    dispatch(call, budget, &words, is_read_only)?;
                    to_lua(lua, &mut &call.out.bytes[..])
                })?;
            runner.call::<(bool, Value, bool)>((script, list(keys)?, list(arguments)?, dispatch))
        });
        (*call.out, call.asked, call.wait) = (out, asked, None);
        match ended? {
            (true, value, is_resp3) | (false, value @ Value::Table(_), is_resp3) => {
                ScriptResult { out: call.out, budget, is_resp3 }.write(&value, DEPTH_MAX - 1)
            }
            (false, Value::Error(error), _) => Err((*error).into()),
            (false, other, _) => refuse(format_args!("{:.1000}", other.to_string()?)),
        }
    }
}

/// Implements `redis.pcall`: executes a command on behalf of a script, and writes its reply.
fn dispatch(
    call: &mut CommandContext<'_>,
    budget: &ScriptBudget,
    values: &[Value],
    is_read_only: bool,
) -> mlua::Result<()> {
    let words = values.iter().map(|value| match value {
        Value::String(text) => Some(Either::Left(text.as_bytes())),
        Value::Integer(number) => Some(Either::Right(number.to_string())),
        Value::Number(number) => Some(Either::Right(number.to_string())),
        _ => None,
    });
    let words = words.collect::<Option<Vec<_>>>();
    let words: Option<Vec<_>> =
        words.as_ref().map(|all| all.iter().map(AsRef::<[u8]>::as_ref).collect());
    if words.iter().flatten().map(|word| word.len()).sum::<usize>() > TRANSFER_BYTES_MAX {
        let text = format_args!("a command has at most {TRANSFER_BYTES_MAX} bytes");
        return Err(budget.exceed(CommandError::exceeded(text)));
    }
    let problem = match words.as_deref() {
        None => "Lua redis lib command arguments must be strings or integers",
        Some([]) => "Please specify at least one argument for this redis lib call",
        Some(words) => match commands::find(words, false) {
            Ok(command) if is_read_only && command.effect > Effect::Reads => {
                "Write commands are not allowed from read-only scripts."
            }
            Err(error) if error.0.starts_with("ERR wrong number") => {
                "Wrong number of args calling Redis command from script"
            }
            Err(error) if !error.is_limit() => "Unknown Redis command called from script",
            _ => return call.run(words, true).map_or(Ok(()), |limit| Err(budget.exceed(limit))),
        },
    };
    call.out.error(&format!("ERR {problem}"));
    Ok(())
}
