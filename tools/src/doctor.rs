//! `pyralog doctor`: checks this machine and recommends changes.
//!
//! `facts` collects the system information, pure functions in `checks` evaluate it, and this module prints the results.
//! Every verdict can therefore be tested without a machine that triggers it.

mod checks;
mod facts;
mod probe;

use pyralog_formats::quantity::counted;
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use crate::args::DoctorArgs;
use crate::output::{Output, TextStyle};
use crate::session::Session;

use checks::{DoctorCheckResult, Level};

/// Runs `doctor`.
///
/// # Errors
/// Fails with exit code 1 if a check fails, which means that the server would not start or could not meet its
/// guarantees.
pub(crate) fn run(mut session: Session, args: DoctorArgs) -> Result<(), Failure> {
    session.flag("data-dir", "server.data_dir", args.data_dir);
    let settings = session.settings()?;
    let facts = facts::collect(&settings, args.read_only);
    let verdicts = checks::run_all_checks(&facts);
    print(session.output, &verdicts)?;
    let failed = verdicts.iter().filter(|verdict| verdict.level == Level::Fail).count();
    match failed {
        0 => Ok(()),
        count => Err(Failure::failed(format!("{} failed", counted(count as u64, "check")))),
    }
}

fn print(output: Output, verdicts: &[DoctorCheckResult]) -> Result<(), Failure> {
    if output.json() {
        let checks: Vec<Value> = verdicts
            .iter()
            .map(|verdict| {
                json!({
                    "check": verdict.check,
                    "level": verdict.level.word(),
                    "found": verdict.found,
                    "advice": verdict.advice,
                })
            })
            .collect();
        return output.document(&Value::Array(checks));
    }
    for verdict in verdicts {
        let tone = match verdict.level {
            Level::Ok => TextStyle::Good,
            Level::Warn => TextStyle::Caution,
            Level::Fail => TextStyle::Bad,
            Level::Skip => TextStyle::Faint,
        };
        let word = output.paint(tone, &format!("{:<4}", verdict.level.word()));
        output.line(&format!("{word}  {:<14} {}", verdict.check, verdict.found))?;
        if let Some(advice) = &verdict.advice {
            output.line(&format!("      {:<14} {}", "", output.paint(TextStyle::Code, advice)))?;
        }
    }
    Ok(())
}
