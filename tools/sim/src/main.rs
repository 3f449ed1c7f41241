//! `pyralog-sim`: runs simulations, shrinks failing scenarios and prints what happened.
#![forbid(unsafe_code)]

mod args;
mod report;
mod seed_search;

use std::process::ExitCode;

use clap::Parser;

use args::Args;

fn main() -> ExitCode {
    let args = Args::parse();
    let outcome = match args.single() {
        Some(seed) => seed_search::run_one_seed(&args, seed),
        None => seed_search::search_seeds(&args),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(problem) => {
            eprintln!("pyralog-sim: {problem}");
            ExitCode::from(2)
        }
    }
}
