//! The limits of the language and the defaults of the sandbox, each with its unit and derivation.

use std::time::Duration;

/// The default for the steps of one call: a few seconds of work at 10 to 50 ns per step.
pub const STEPS_DEFAULT: u64 = 100_000_000;

/// The default for the memory of one call, in bytes: four times the largest append.
pub const MEMORY_BYTES_DEFAULT: usize = 64 << 20;

/// The default for the number of unfinished calls. Frames are on the heap, so this only stops runaway recursion early.
pub const DEPTH_DEFAULT: usize = 10_000;

/// The default for the running time of one call.
pub const TIME_DEFAULT: Duration = Duration::from_secs(10);

/// The steps between two checks of the limits. A check reads the clock, which costs as much as a few steps. A step allocates a
/// few KiB at most, so a program overshoots its memory limit by about 1 MiB at most.
pub const STEPS_PER_CHECK: usize = 256;

/// The steps after which a task offers its thread to other tasks: about a millisecond.
pub const STEPS_PER_SLICE: u64 = 1 << 16;

/// The bytes of text that one step copies, scans or compares.
pub const BYTES_PER_STEP: usize = 16;

/// The nesting of source code, of macro expansions, and of the values that are compared, printed or parsed. Each clause of a
/// `cond` takes two levels, so this allows hundreds of clauses.
pub const NESTING_MAX: usize = 1000;

/// The bytes of a symbol. The compiler can then treat an operation on a name as one step.
pub const SYMBOL_BYTES_MAX: usize = 256;

/// The nesting of `require`. Each level has the stack frames of an evaluation.
pub const REQUIRE_DEPTH_MAX: usize = 32;

/// The registers of a function, for its parameters, locals and intermediate values. An instruction names one with a byte.
pub const REGISTERS_MAX: usize = 256;

/// The instructions of a function. A jump names its target with two bytes.
pub const INSTRUCTIONS_MAX: usize = u16::MAX as usize;

/// The bits of an integer, and of each part of a ratio: 9,864 digits. An arithmetic operation cannot be interrupted, and the
/// slowest one on such numbers, reducing a ratio, takes about 100 ms.
pub const INTEGER_BITS_MAX: u64 = 1 << 15;

/// The places up to which a decimal or a ratio is written with all its digits. A number in `jsonb` has at most this many.
pub const DECIMAL_PLACES_MAX: usize = 16_383;

/// The digits with which a number is written if they repeat: about as many as a quotient has in `PostgreSQL`.
pub const QUOTIENT_DIGITS: usize = 20;

/// The bytes of the text of a regular expression.
pub const REGEX_BYTES_MAX: usize = 4096;

/// The bytes of a compiled regular expression: about 2,000 states.
pub const REGEX_PROGRAM_BYTES_MAX: usize = 1 << 16;

/// The capture groups of a regular expression. A search needs memory for every group in every state.
pub const REGEX_GROUPS_MAX: usize = 32;

/// The states of a regular expression times the bytes of the text to search. A search cannot be interrupted, and takes about
/// 10 ns for each such pair in the worst case, so it ends within a second.
pub const REGEX_WORK_MAX: usize = 1 << 26;

/// The calls that an error reports, from the innermost one.
pub const TRACE_CALLS_MAX: usize = 12;

const _: () = assert!(REGISTERS_MAX == u8::MAX as usize + 1);
const _: () = assert!(STEPS_PER_SLICE.is_multiple_of(STEPS_PER_CHECK as u64));
