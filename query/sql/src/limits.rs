//! The limits of statements, each with its unit and derivation.

/// The rows between two checks for an interruption. A slow function takes about a millisecond for them.
pub const INTERRUPT_ROWS: usize = 256;

/// The digits that the type of a sum has beyond those of its values. It cannot overflow in fewer than 10^13 rows.
pub const SUM_DIGITS: u8 = 13;

/// The dimensions of an array that `array_fill` creates. `PostgreSQL` has the same limit.
pub const ARRAY_DIMENSIONS_MAX: usize = 6;

/// The operators and keywords in a chain. It allows 4,000 comparisons joined by `OR`.
pub const OPERATORS_MAX: usize = 8192;

/// The joins and set operations in a statement.
pub const RELATIONS_MAX: usize = 2048;

/// The grouping sets of one `GROUP BY`, as in `PostgreSQL`. That is a `CUBE` of 12 elements.
pub const GROUPING_SETS_MAX: usize = 4096;

/// The parameters of a statement. The protocol of `PostgreSQL` counts them in 16 bits.
pub const PARAMETERS_MAX: usize = 65_535;

/// The nodes that a statement may gain because `coalesce`, `BETWEEN` and the like repeat an operand. Nesting doubles them.
pub const REPEATED_NODES_MAX: usize = 1 << 20;

/// The views within views. A deeper nesting is most likely a cycle.
pub const VIEW_DEPTH_MAX: usize = 64;

/// The length of a `varchar`, as in `PostgreSQL`.
pub const VARCHAR_LENGTH_MAX: u32 = 10_485_760;

/// The length of a `char(n)`. Its blanks are not stored, so a batch of short values could otherwise need gigabytes.
pub const CHAR_LENGTH_MAX: u32 = 10_240;

/// The free stack with which the binder enters an expression or a query, in bytes. Unoptimized frames take up to 100 KiB.
pub const STACK_BYTES_MIN: usize = 1 << 20;

/// The levels of parentheses and subqueries. Generated statements reach a few dozen.
pub const NESTING_MAX: usize = 200;
