//! Counts the instructions of the append path with callgrind. Unlike timings, the counts do not depend on noise on the
//! host.
//!
//! The partition runs in the simulator, because valgrind does not support `io_uring`. Only the code that a server core
//! would execute is counted. This includes `Partition::append` (validation, sessions, the copy into the write group,
//! sealing, the index). It also includes the writer's calls of the state machine's `poll` and `written` (the commit
//! mark, the checksum chain, the tail, the responses). The simulated disk and task scheduling are excluded. The result
//! is the difference between two runs with different numbers of appends, so the cost of opening the partition cancels
//! out.
//!
//! `tools/task bench.instructions` builds this benchmark with the same settings as the baseline, counts, and compares.

#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a benchmark fails by panicking, like a test")]

mod appends;
mod counting;

use std::process::ExitCode;

use appends::WORKLOADS;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        [counting::APPENDS, shape, count] => {
            let shape = WORKLOADS
                .iter()
                .find(|known| known.name == shape)
                .expect("the shape name is in WORKLOADS");
            shape.run(count.parse().unwrap());
            ExitCode::SUCCESS
        }
        _ if arguments.contains(&"--count") => counting::count(arguments.contains(&"--write")),
        _ => {
            for shape in WORKLOADS {
                shape.run(1);
                println!("{:<22} runs", shape.name);
            }
            println!(
                "no instructions were counted: use tools/task bench.instructions to count them"
            );
            ExitCode::SUCCESS
        }
    }
}
