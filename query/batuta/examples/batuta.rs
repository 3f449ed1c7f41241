//! The command `pyralog batuta` as a program of its own, which builds without the query engine.

/// The allocator of `pyralog-query`, so that measurements of this program apply to that one.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    pyralog_batuta::cli::main(std::env::args_os())
}
