//! Lua 5.1 scripts, which Redis job queues and locks rely on. Each partition creates its interpreter when it runs its
//! first script.

mod budget;
mod libraries;
mod packing;
mod patterns;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use mlua::{
    Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, Variadic, VmState,
};
use pyralog_formats::hex::to_hex;
use pyralog_wire::message::AskSpace;
use pyralog_wire::resp::{DEPTH_MAX, Reply};

use crate::arguments::{Args, CommandError, integer, lower, refuse, truncate_to_integer};
use crate::commands::{Command, CommandResult, CommandRouting, Keys, Merge, reads};
use crate::limits::{COMMAND_BYTES_MAX, REPLY_BYTES_MAX, SCRIPT_BYTES_MAX, SCRIPTS_MAX};
use crate::owner::CommandContext;
use crate::reply::ReplyWriter;
use budget::{ScriptBudget, is_out_of_memory, out_of_memory};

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
    /// The compiled scripts, by SHA-1 digest.
    known: BTreeMap<String, Function>,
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
            let text = if text.starts_with(b"#!") { [b"--", text].concat() } else { text.to_vec() };
            let script = lua
                .load(text)
                .set_name("@user_script")
                .set_environment(environment.clone())
                .into_function();
            known.insert(
                name.clone(),
                script.map_err(|error| match error {
                    mlua::Error::SyntaxError { .. } => {
                        CommandError::with_err_code(format_args!("Error compiling script: {error}"))
                    }
                    error => error.into(),
                })?,
            );
        }
        Ok(name)
    }

    fn find(&self, name: &[u8]) -> Option<(&Interpreter, &Function)> {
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
        let [aborted, inspected, searching, hooked] = [budget; 4].map(Rc::clone);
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
        // A library call counts as one instruction however long it takes, so the budget is also checked each time a
        // function returns.
        let triggers = HookTriggers::new().every_nth_instruction(100).on_returns();
        lua.set_global_hook(triggers, move |_, _| hooked.check().map(|()| VmState::Continue))?;
        Ok(Self { lua, environment, runner, known: BTreeMap::new() })
    }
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
    let CommandContext {
        table,
        channels,
        scripts,
        settings,
        config,
        place,
        asked,
        waiters,
        answers,
        out,
        ..
    } = call;
    let scripts = scripts.as_deref_mut().ok_or(NESTED)?;
    scripts.budget.start();
    // Lua 5.1 does not collect garbage when an allocation fails.
    if let Some(Interpreter { lua, .. }) = &scripts.interpreter
        && lua.used_memory() > SCRIPT_BYTES_MAX / 4
    {
        lua.gc_collect().map_err(CommandError::exceeded)?;
    }
    let name = if is_named { words[1].to_vec() } else { scripts.load(words[1])?.into_bytes() };
    let (interpreter, script) = scripts
        .find(&name)
        .ok_or(CommandError::of("NOSCRIPT No matching script. Please use EVAL."))?;
    let Interpreter { lua, runner, .. } = interpreter;
    let (mut replies, asked) =
        (ReplyWriter::default(), AskSpace { may_write: may_write && asked.may_write, ..*asked });
    let mut inner = CommandContext {
        table,
        out: &mut replies,
        channels,
        scripts: None,
        settings,
        config,
        place: *place,
        asked,
        waiters,
        answers,
        wait: None,
    };
    let list = |words: Args<'_>| {
        lua.create_sequence_from(words.iter().map(|word| mlua::BString::from(*word)))
    };
    let ended = lua.scope(|scope| {
        let dispatch = scope.create_function_mut(|lua, words: Variadic<Value>| {
            dispatch(lua, &mut inner, &scripts.budget, &words)
        })?;
        runner.call::<(bool, Value)>((script, list(keys)?, list(arguments)?, dispatch))
    });
    let done = ended.map_err(CommandError::from).and_then(|ended| match ended {
        (true, value) | (false, value @ Value::Table(_)) => write(out, &value, DEPTH_MAX - 1),
        (false, Value::Error(error)) => Err((*error).into()),
        (false, other) => refuse(format_args!("{:.1000}", other.to_string()?)),
    });
    scripts.budget.outcome().and(done)
}

/// Implements `redis.pcall`: executes a command on behalf of a script.
fn dispatch(
    lua: &Lua,
    call: &mut CommandContext<'_>,
    budget: &ScriptBudget,
    values: &[Value],
) -> mlua::Result<Value> {
    let bytes = values.iter().filter_map(Value::as_string).map(|text| text.as_bytes().len());
    if bytes.sum::<usize>() > COMMAND_BYTES_MAX {
        let text = format_args!("a command has at most {COMMAND_BYTES_MAX} bytes");
        return Err(budget.exceed(CommandError::exceeded(text)));
    }
    let words = values.iter().map(|value| match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Integer(number) => Some(number.to_string().into_bytes()),
        Value::Number(number) => Some(number.to_string().into_bytes()),
        _ => None,
    });
    call.out.bytes.clear();
    match words.collect::<Option<Vec<_>>>().filter(|words| !words.is_empty()) {
        Some(words) => {
            let words: Vec<_> = words.iter().map(Vec::as_slice).collect();
            if let Some(limit) = call.run(&words, true) {
                return Err(budget.exceed(limit));
            }
        }
        None => call.out.error("ERR Lua redis lib command arguments must be strings or integers"),
    }
    to_lua(lua, Reply::read(&mut &call.out.bytes[..]).unwrap_or(Reply::Null))
}

fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    Ok(match reply {
        Reply::Null => Value::Boolean(false),
        Reply::Status(text) => Value::Table(lua.create_table_from([("ok", text)])?),
        Reply::Error(text) => Value::Table(lua.create_table_from([("err", text)])?),
        Reply::Integer(number) => Value::Integer(number),
        Reply::Bytes(bytes) => Value::String(lua.create_string(bytes)?),
        Reply::List(replies) => {
            let list = lua.create_table()?;
            for reply in replies {
                list.raw_push(to_lua(lua, reply)?)?;
            }
            Value::Table(list)
        }
    })
}

fn write(out: &mut ReplyWriter, value: &Value, depth: usize) -> CommandResult {
    match value {
        _ if out.is_too_long() => {}
        Value::Boolean(true) => out.integer(1),
        Value::Integer(number) => out.integer(*number),
        Value::Number(number) => out.integer(truncate_to_integer(*number)),
        Value::String(text) => out.bulk(text.as_bytes()),
        Value::Table(table) => match (table.raw_get("err")?, table.raw_get("ok")?) {
            (Value::String(text), _) => out.error(&text.to_string_lossy()),
            (_, Value::String(text)) => out.status(&text.to_string_lossy()),
            _ => {
                let depth = depth
                    .checked_sub(1)
                    .ok_or(CommandError::limit("ERR reached lua stack limit"))?;
                let len = (1..=REPLY_BYTES_MAX)
                    .take_while(|at| table.raw_get::<Value>(*at).is_ok_and(|it| !it.is_nil()))
                    .count();
                out.list(len);
                (1..=len).try_for_each(|at| write(out, &table.raw_get(at)?, depth))?;
            }
        },
        _ => out.null(),
    }
    Ok(())
}
