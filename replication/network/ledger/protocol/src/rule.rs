//! Checks records with the ledger's Batuta rule. The limits count work and never time, so all members get the same result.

use std::time::Duration;

use pyralog_batuta::{
    Cancellation, ErrorKind, Interpreter, Limits, Map, Meter, NoHost, Source, Value,
};

use crate::block::{Submission, Verdict};
use crate::limits::RULE_BYTES_MAX;

/// The function that a rule must define.
const FUNCTION: &str = "accept?";

/// The limits for loading a rule. A million steps take about 30 ms.
const LIMITS: Limits =
    Limits { steps: 1_000_000, memory_bytes: 64 << 20, depth: 1000, time: Duration::MAX };

/// The steps for any record, and the additional steps for each of its bytes. With these, a full bundle takes at most about
/// two seconds.
const STEPS_PER_RECORD: u64 = 10_000;
const STEPS_PER_BYTE: u64 = 10;

/// The check that a record must pass to enter the ledger.
#[derive(Debug)]
pub struct Rule(Program);

#[derive(Debug)]
enum Program {
    Absent,
    Loaded(Box<Interpreter>, Value),
    Broken(String),
}

impl Rule {
    /// Loads a rule. Without a source, it accepts every record. If the source is invalid, it rejects every record.
    #[must_use]
    pub fn load(source: Option<&str>) -> Self {
        Self(source.map_or(Program::Absent, |it| compile(it).unwrap_or_else(Program::Broken)))
    }

    /// Returns the reason why the source is invalid.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        if let Program::Broken(error) = &self.0 { Some(error) } else { None }
    }

    /// Checks a record that `member` has submitted.
    #[must_use]
    pub fn check(&self, member: &str, record: &Submission) -> Verdict {
        let (interpreter, function) = match &self.0 {
            _ if record.is_oversized => return Verdict::TooLarge,
            Program::Absent => return Verdict::Accepted,
            Program::Broken(_) => return Verdict::RuleFailed,
            Program::Loaded(interpreter, function) => (interpreter, function),
        };
        let Some(argument) = argument(member, record) else { return Verdict::RuleFailed };
        let steps = STEPS_PER_RECORD + STEPS_PER_BYTE * record.content_bytes() as u64;
        // Each record gets a new task, so that its memory count does not depend on earlier records.
        let mut task = interpreter.fork(Limits { steps, ..LIMITS }, Cancellation::default()).task();
        match task.call(function, [argument], &mut NoHost) {
            Ok(Value::True) => Verdict::Accepted,
            Ok(_) => Verdict::Refused,
            Err(_) => Verdict::RuleFailed,
        }
    }
}

fn compile(source: &str) -> Result<Program, String> {
    if source.len() > RULE_BYTES_MAX {
        return Err(format!("the rule is longer than {RULE_BYTES_MAX} bytes"));
    }
    let mut interpreter = Interpreter::new(LIMITS);
    interpreter.eval(Source::new("rule", source), &mut NoHost).map_err(|it| it.to_string())?;
    let function = interpreter.get(FUNCTION);
    let function = function.ok_or_else(|| format!("the rule does not define `{FUNCTION}`"))?;
    // An error without a location comes from the call itself, so it would reject every record.
    let called = interpreter.task().call(&function, [Value::Map(Map::default())], &mut NoHost);
    if called.is_err_and(|it| {
        it.location().is_none() && matches!(it.kind(), ErrorKind::Type | ErrorKind::Argument)
    }) {
        return Err(format!("`{FUNCTION}` must be a function with one parameter"));
    }
    Ok(Program::Loaded(Box::new(interpreter), function))
}

/// Converts a record to a map. Returns `None` if it has bytes that are not UTF-8.
fn argument(member: &str, record: &Submission) -> Option<Value> {
    let text = |bytes: &Option<Vec<u8>>| match bytes {
        Some(bytes) => str::from_utf8(bytes).ok().map(Value::from),
        None => Some(Value::Nil),
    };
    let (mut map, mut headers, mut meter) = (Map::default(), Map::default(), Meter::new(LIMITS));
    for (name, value) in &record.headers {
        headers.insert(name.as_str().into(), text(value)?, &mut meter).ok()?;
    }
    for (name, value) in [
        ("headers", Value::Map(headers)),
        ("key", text(&record.key)?),
        ("member", member.into()),
        ("value", text(&record.value)?),
    ] {
        map.insert(Value::keyword(name), value, &mut meter).ok()?;
    }
    Some(Value::Map(map))
}
